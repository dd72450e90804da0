//! Connection limits, timeouts and keepalive of a TCP listener.

use std::num::NonZeroU32;

use serde_json::json;

use crate::units::Duration;

/// Concurrency limits per backend, for this sidecar. Clients are queued if all backends are at their limit.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "self.queueTimeout.matches('[1-9]')",
    "message": "queueTimeout must be longer than zero",
    "refusedIf": "`queueTimeout` is zero",
})]))]
pub struct TcpBackendLimits {
    /// Maximum connections per backend. Defaults to unlimited.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_connections: Option<u32>,

    /// Maximum queued clients. Further clients are disconnected immediately.
    #[schemars(range(max = 65_536))]
    #[educe(Default = 1024)]
    pub max_queued: u32,

    /// Time in the queue after which a client is disconnected.
    #[educe(Default = Duration::from_secs(5))]
    pub queue_timeout: Duration,
}

/// Connection timeouts.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "self.connect.matches('[1-9]') && (!has(self.user) || self.user.matches('[1-9]'))",
    "message": "connect and user must be longer than zero",
    "refusedIf": "`connect` or `user` is zero",
})]))]
pub struct TcpTimeouts {
    /// Timeout for connecting to a backend, including TLS. Another backend is then tried.
    #[educe(Default = Duration::from_secs(5))]
    pub connect: Duration,

    /// Closes a connection with no traffic in either direction for this long. Pooled connections can be idle
    /// for a long time. `0s` disables the timeout.
    #[educe(Default = Duration::from_secs(3600))]
    pub idle: Duration,

    /// Sets `TCP_USER_TIMEOUT`, which closes a connection if sent data is unacknowledged for this long
    /// because the peer is dead or not reading. If unset, the kernel drops dead peers after about 15 minutes,
    /// and stalled readers are subject to `idle`.
    pub user: Option<Duration>,
}

/// TCP keepalive probes on idle connections. Durations are in whole seconds, up to 32767.
#[apply(api_object_with_defaults)]
#[derive(Copy)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "self.after.matches('[1-9]') && self.interval.matches('[1-9]')",
    "message": "after and interval must be longer than zero",
    "refusedIf": "`after` or `interval` is zero",
})]))]
pub struct TcpKeepAlive {
    /// Idle time before the first probe. Set it below the idle timeout of any firewalls and cloud load
    /// balancers on the path.
    #[educe(Default = Duration::from_secs(30))]
    pub after: Duration,

    /// Interval between unanswered probes.
    #[educe(Default = Duration::from_secs(5))]
    pub interval: Duration,

    /// Number of unanswered probes that close the connection.
    #[schemars(range(min = 1, max = 100))]
    #[educe(Default = const { NonZeroU32::new(3).unwrap() })]
    pub probes: NonZeroU32,
}
