//! Request rate limits of a listener.

use std::num::NonZeroU32;

use serde_json::json;

use super::HEADER_PATTERN;
use crate::units::Duration;

pub(crate) const MAX_RATE_LIMITS: u32 = 8;

/// Upper bound on a rate limit's `per`.
pub const MAX_RATE_LIMIT_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Limits the request rate, responding with 429 to excess requests. Each sidecar counts independently.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [
    json!({
        "rule": "self.name.matches('^[a-z0-9]+(-+[a-z0-9]+)*$')",
        "message": "name must consist of lower-case letters, digits and dashes",
        "refusedIf": "`name` has characters other than lower-case letters, digits and dashes",
    }),
    json!({
        "rule": "(self.scope == 'Header') == has(self.header)",
        "message": "scope: Header needs header, and header needs scope: Header",
        "refusedIf": "`scope: Header` is set without `header`, or the reverse",
    }),
    json!({
        "rule": "duration(self.per) > duration('0s') && duration(self.per) <= duration('24h')",
        "message": "per must be longer than zero, and at most 24h",
        "refusedIf": "`per` is zero or more than 24h",
    }),
]))]
pub struct RateLimit {
    /// Name of the limit in responses, metrics and errors. Unique within the listener.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// How requests are grouped. Listener: all requests together. Client: per client address, or IPv6 /64.
    /// Header: per header value. User: per authenticated client name. A sidecar tracks about 16,000 groups at
    /// a time.
    #[serde(default)]
    pub scope: RateLimitScope,

    /// Header that groups requests when `scope` is `Header`, such as `X-Tenant`. Requests that lack the
    /// header form one group.
    #[schemars(length(min = 1, max = 128), regex(pattern = HEADER_PATTERN))]
    pub header: Option<String>,

    /// Number of requests allowed per period (see `per`).
    #[schemars(range(min = 1, max = 1_000_000))]
    pub requests: NonZeroU32,

    /// Period that `requests` applies to. At most 24h.
    #[serde_inline_default(Duration::from_secs(1))]
    pub per: Duration,

    /// Maximum burst of requests after an idle period. Defaults to the value of `requests`.
    #[schemars(range(min = 1, max = 100_000))]
    pub burst: Option<NonZeroU32>,
}

/// How a rate limit groups requests.
#[apply(api_enum_with_default)]
pub enum RateLimitScope {
    #[default]
    Listener,
    Client,
    Header,
    User,
}
