//! Access log settings for requests, connections and sessions.

use std::num::NonZeroU32;

use super::is_default;
use crate::{schema, units::StatusRange};

/// Maximum number of additional query parameters that a listener can redact.
pub(crate) const MAX_REDACTED_PARAMS: u32 = 16;

/// Maximum number of status codes or ranges in an access log filter.
pub(crate) const MAX_LOGGED_STATUSES: u32 = 16;

/// Logs one line to standard output per request, per health check, or both.
#[apply(api_object_with_defaults)]
pub struct AccessLog {
    /// Log format. Json writes one object per line, and Text writes space-separated `name=value` pairs. Both
    /// have the same fields.
    pub format: AccessLogFormat,

    /// Events to log: requests, health checks or both. Health check entries have `kind: Check` and no client.
    /// Defaults to `Requests`.
    #[serde(skip_serializing_if = "is_default")]
    pub of: AccessLogScope,

    /// Logs only requests whose status matches one of these codes or ranges, such as `500-599`. This excludes
    /// requests without a response. Defaults to all requests.
    #[schemars(length(max = MAX_LOGGED_STATUSES), transform = schema::atomic_list, extend("x-kubernetes-validations" = [schema::ascending_status_ranges_rule()]))]
    pub statuses: Vec<StatusRange>,

    /// Logs only failures: a status of 400 or above, a missing or truncated response, or a failed check. If
    /// `statuses` is set, both filters apply.
    #[serde(skip_serializing_if = "is_default")]
    pub errors_only: bool,

    /// Logs one in this many requests, chosen at random. Health checks, local replies, and requests with no
    /// response or a status of 500 or above are always logged.
    #[schemars(range(min = 1, max = 1_000_000))]
    #[educe(Default = NonZeroU32::MIN)]
    pub sample_one_in: NonZeroU32,

    /// Additional query parameters to redact, matched case-insensitively. Signatures, credentials, tokens,
    /// session IDs, tickets, keys and passwords are always redacted.
    #[schemars(length(max = MAX_REDACTED_PARAMS), inner(length(min = 1, max = 64)), transform = schema::atomic_list)]
    pub redact: Vec<String>,
}

/// Logs one line to standard output when a TCP connection or UDP session ends. Payloads are never logged.
#[apply(api_object_with_defaults)]
pub struct ConnectionLog {
    /// Log format. Json writes one object per line, and Text writes space-separated `name=value` pairs. Both
    /// have the same fields.
    pub format: AccessLogFormat,

    /// Logs only connections and sessions that ended abnormally. Their log lines have a `cause` field.
    #[serde(skip_serializing_if = "is_default")]
    pub errors_only: bool,

    /// Logs one in this many connections or sessions, chosen at random. Abnormal terminations are always
    /// logged.
    #[schemars(range(min = 1, max = 1_000_000))]
    #[educe(Default = NonZeroU32::MIN)]
    pub sample_one_in: NonZeroU32,
}

/// The format of access log lines.
#[apply(api_enum_with_default)]
pub enum AccessLogFormat {
    #[default]
    Json,
    Text,
}

/// Which events the access log records.
#[apply(api_enum_with_default)]
pub enum AccessLogScope {
    #[default]
    Requests,
    Checks,
    All,
}

impl AccessLogScope {
    pub fn includes_requests(self) -> bool {
        self != Self::Checks
    }

    pub fn includes_health_checks(self) -> bool {
        self != Self::Requests
    }
}
