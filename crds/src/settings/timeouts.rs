//! HTTP request timeouts.

use serde_json::json;

use crate::units::Duration;

/// Request timeouts of a listener. Only `total` can expire while a body is still being transferred.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "[self.connect, self.firstByte, self.idle].all(limit, limit.matches('[1-9]')) && (!has(self.total) || self.total.matches('[1-9]'))",
    "message": "connect, firstByte, idle and total must be longer than zero",
    "refusedIf": "`connect`, `firstByte`, `idle` or `total` is zero",
})]))]
pub struct HttpTimeouts {
    /// Timeout for connecting to a backend, including TLS. Another backend is then tried.
    #[educe(Default = Duration::from_secs(2))]
    pub connect: Duration,

    /// Time to wait for the response to a GET or HEAD before it may be retried on another backend. With the
    /// default of 5s, it is retried only if the backend fails a probe, so that slow queries do not run
    /// twice. See `retries.slow`.
    #[educe(Default = Duration::from_secs(5))]
    pub first_byte: Duration,

    /// Fails a request that makes no progress in either direction for this long. Also closes idle client
    /// connections. Keep it generous for object stores, which can be silent for minutes while copying or
    /// assembling an object.
    #[educe(Default = Duration::from_secs(300))]
    pub idle: Duration,

    /// Timeout for the entire request, including retries and bodies. Defaults to no timeout.
    pub total: Option<Duration>,

    /// How long an idle backend connection is kept open. Must be below the backend's own idle timeout, which
    /// is 5s for some servers. `0s` disables connection reuse.
    #[educe(Default = Duration::from_secs(3))]
    pub keep_alive: Duration,
}
