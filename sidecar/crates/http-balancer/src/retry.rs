//! The retry policy of a listener or a route: which requests may be sent again after a backend has received
//! them.

use std::time::{Duration, SystemTime};

use crds::config;
use sidecar_core::balance::AttemptRules;
use sidecar_http_types::message::{GrpcStatus, Method, RequestHead};

use crate::hedging::HedgePolicy;

const DEFAULT_ATTEMPTS: usize = 2;

/// The backoff grows to this multiple of its configured value.
const MAX_BACKOFF_FACTOR: u32 = 10;

/// A server's request for a longer delay than this is left to the client.
pub(super) const MAX_PUSHBACK: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct RetryPolicy {
    settings: config::RetryPolicy,
    pub(super) hedging: Option<Box<HedgePolicy>>,
}

impl RetryPolicy {
    /// Builds the policy of a route, which inherits unset fields from its listener.
    pub(super) fn new(listener: &config::HttpListener, route: Option<&config::RetryPolicy>) -> Self {
        let route = route.cloned().unwrap_or_default();
        let hedging = HedgePolicy::new(listener);
        let listener = listener.settings.retries.policy.clone();
        let settings = config::RetryPolicy {
            attempts: route.attempts.or(listener.attempts),
            codes: route.codes.or(listener.codes),
            grpc_codes: route.grpc_codes.or(listener.grpc_codes),
            methods: route.methods.or(listener.methods),
            backoff: route.backoff.or(listener.backoff),
        };
        Self { settings, hedging }
    }

    pub(super) fn has_same_settings(&self, other: &Self) -> bool {
        self.settings == other.settings
    }

    /// Returns the maximum number of retries after the first attempt.
    fn max_retries(&self) -> usize {
        self.settings.attempts.map_or(DEFAULT_ATTEMPTS, |attempts| attempts as usize)
    }

    /// Returns the limits on a request's attempts. Only a configured policy retries on a backend that has
    /// already failed the request.
    pub(super) fn attempt_rules(&self, request: &RequestHead, at_most_once: bool) -> AttemptRules {
        let is_read = matches!(request.method, Method::Get | Method::Head | Method::Options);
        let max_retries = if at_most_once { 0 } else { self.max_retries() };
        AttemptRules::for_request(is_read, max_retries, self.settings != config::RetryPolicy::default())
    }

    /// Returns `true` if the request may be retried after a broken connection, a timeout or a retryable HTTP
    /// status.
    pub(super) fn allows_retry(&self, request: &RequestHead) -> bool {
        // A gRPC client sees a broken connection, a timeout or a retryable HTTP status as UNAVAILABLE.
        request.is_grpc_call && self.is_retryable_grpc_status(GrpcStatus::UNAVAILABLE)
            || self.allows_method(request)
    }

    /// Like [`Self::allows_retry`], for a stream that the backend has reset. A gRPC client sees the reset as
    /// `status`.
    pub(super) fn allows_retry_after_reset(&self, request: &RequestHead, status: GrpcStatus) -> bool {
        request.is_grpc_call && self.is_retryable_grpc_status(status) || self.allows_method(request)
    }

    fn allows_method(&self, request: &RequestHead) -> bool {
        match &self.settings.methods {
            None => request.is_replayable(),
            Some(methods) => {
                let is_listed = methods.iter().any(|method| method.as_bytes() == request.method());
                is_listed && !request.requests_upgrade && !request.uses_connection_auth
            }
        }
    }

    /// Returns `true` if `status` is one of the configured retry codes. If no codes are configured, returns
    /// `retry_by_default`, which the caller sets if the response shows that the backend is unavailable.
    pub(super) fn is_retryable_status(&self, status: u16, retry_by_default: bool) -> bool {
        self.settings.codes.as_ref().map_or(retry_by_default, |codes| codes.contains(&status))
    }

    pub(super) fn is_retryable_grpc_status(&self, status: GrpcStatus) -> bool {
        self.settings.grpc_codes.iter().flatten().any(|code| code.number() == status.code())
    }

    /// Returns the delay before the given retry, counting from 1. `jitter` is between 0 and 1.
    pub(super) fn backoff(&self, retry: usize, jitter: f64) -> Option<Duration> {
        let base = self.settings.backoff?.as_std();
        let factor = 2u32.saturating_pow(retry.saturating_sub(1) as u32);
        Some(base.saturating_mul(factor).mul_f64(1.0 + jitter / 2.0).min(base * MAX_BACKOFF_FACTOR))
    }
}

/// Parses `grpc-retry-pushback-ms`. Returns `None` if the call must not be retried, which a negative or invalid
/// value means (gRFC A6).
pub(super) fn parse_pushback(value: &[u8]) -> Option<Duration> {
    let millis = str::from_utf8(value).ok()?.parse().ok()?;
    Some(Duration::from_millis(millis))
}

/// Parses `Retry-After` (RFC 9110, 10.2.3). A date is compared with the response's `date` if there is one,
/// because the server's clock may differ from ours.
pub(super) fn parse_retry_after(value: &[u8], date: Option<&[u8]>) -> Option<Duration> {
    let parse_date = |value| httpdate::parse_http_date(str::from_utf8(value).ok()?).ok();
    if let Some(time) = parse_date(value) {
        return time.duration_since(date.and_then(parse_date).unwrap_or_else(SystemTime::now)).ok();
    }
    // Some servers send fractions of a second.
    let seconds: f64 = str::from_utf8(value).ok()?.parse().ok()?;
    (seconds > 0.0).then(|| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn config(value: Value) -> config::RetryPolicy {
        serde_json::from_value(value).unwrap()
    }

    fn listener(retries: Value) -> config::HttpListener {
        serde_json::from_value(json!({"name": "a", "port": 1, "sites": [], "retries": retries})).unwrap()
    }

    #[test]
    fn route_inherits_unset_fields() {
        let listener = listener(json!({"attempts": 5, "codes": [500]}));
        let policy = RetryPolicy::new(&listener, Some(&config(json!({"codes": [429]}))));
        assert_eq!(policy.max_retries(), 5);
        assert!(policy.is_retryable_status(429, false) && !policy.is_retryable_status(500, true));
    }

    #[test]
    fn backoff_doubles_up_to_limit() {
        let policy = RetryPolicy::new(&listener(json!({"backoff": "100ms"})), None);
        let delays = |jitter| [1, 2, 3, 4, 5].map(|retry| policy.backoff(retry, jitter).unwrap().as_millis());
        assert_eq!(delays(0.0), [100, 200, 400, 800, 1000]);
        assert_eq!(delays(1.0), [150, 300, 600, 1000, 1000]);
        assert_eq!(RetryPolicy::new(&listener(json!({})), None).backoff(1, 0.5), None);
    }
}
