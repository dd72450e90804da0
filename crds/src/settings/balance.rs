//! Load balancing, outlier detection and per-backend limits.

use serde_json::json;

use crate::units::Duration;

/// The load balancing algorithm for requests.
#[apply(api_enum_with_default)]
pub enum BalanceAlgorithm {
    #[default]
    Adaptive,
    LeastRequest,
    PeakEwma,
    RoundRobin,
    Random,
    HeaderHash,
    PathHash,
}

/// The load balancing algorithm for connections. LeastConnections picks the backend with the fewest
/// connections relative to its weight. TwoChoices picks the less loaded of two random backends. RoundRobin
/// rotates through all backends. Random picks a backend at random. SourceHash hashes the client address.
#[apply(api_enum_with_default)]
pub enum L4BalanceAlgorithm {
    #[default]
    LeastConnections,
    TwoChoices,
    RoundRobin,
    Random,
    SourceHash,
}

/// Whether backends in the pod's zone are preferred.
#[apply(api_enum_with_default)]
pub enum TrafficDistribution {
    #[default]
    Auto,
    PreferSameZone,
    None,
}

/// Passive health checks, which temporarily eject a backend that keeps failing while other backends succeed.
/// For HTTP, failures are 5xx responses (except 501 and throttling), connection errors, resets and timeouts;
/// requests that the application cancels are ignored. For TCP, a failure is a connection that is refused, or
/// dropped before the backend's first byte.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "self.baseEjectionTime.matches('[1-9]') && duration(self.baseEjectionTime) <= duration(self.maxEjectionTime)",
    "message": "baseEjectionTime must be longer than zero and at most maxEjectionTime",
    "refusedIf": "`baseEjectionTime` is zero, or longer than `maxEjectionTime`",
})]))]
pub struct OutlierDetection {
    /// Number of consecutive failures that eject a backend. 0 disables ejection.
    #[schemars(range(max = 1_000))]
    #[educe(Default = 5)]
    pub consecutive_errors: u32,

    /// Duration of the first ejection. Each consecutive ejection is longer by this amount.
    #[educe(Default = Duration::from_secs(30))]
    pub base_ejection_time: Duration,

    /// Maximum duration of an ejection.
    #[educe(Default = Duration::from_secs(300))]
    pub max_ejection_time: Duration,

    /// Maximum percentage of a site's usable backends that can be ejected, rounded down. For example, 50
    /// allows one ejection among two or three backends. The last backend of the last site is never ejected.
    #[schemars(range(max = 100))]
    #[educe(Default = 50)]
    pub max_ejected_percent: u32,
}

/// Concurrency limits per backend, for this sidecar. A backend at its limit is skipped. If all backends are
/// full, requests immediately get 503 with Retry-After.
#[apply(api_object_with_defaults)]
pub struct BackendLimits {
    /// Maximum in-flight requests per backend. Defaults to unlimited.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_requests: Option<u32>,

    /// Maximum open connections per backend, including idle ones. Defaults to unlimited.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_connections: Option<u32>,

    /// Per-backend limit on connections being established, and on requests waiting for those connections.
    /// Defaults to unlimited.
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_pending: Option<u32>,
}
