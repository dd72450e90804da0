//! Load balancing, outlier detection and per-backend limits.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::units::Duration;

/// The load balancing algorithm for requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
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
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum L4BalanceAlgorithm {
    #[default]
    LeastConnections,
    TwoChoices,
    RoundRobin,
    Random,
    SourceHash,
}

/// Whether backends in the pod's zone are preferred.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "self.baseEjectionTime.matches('[1-9]') && duration(self.baseEjectionTime) <= duration(self.maxEjectionTime)",
    "message": "baseEjectionTime must be longer than zero and at most maxEjectionTime",
    "refusedIf": "`baseEjectionTime` is zero, or longer than `maxEjectionTime`",
})]))]
pub struct OutlierDetection {
    /// Number of consecutive failures that eject a backend. 0 disables ejection.
    #[schemars(range(max = 1_000))]
    pub consecutive_errors: u32,

    /// Duration of the first ejection. Each consecutive ejection is longer by this amount.
    pub base_ejection_time: Duration,

    /// Maximum duration of an ejection.
    pub max_ejection_time: Duration,

    /// Maximum percentage of a site's usable backends that can be ejected, rounded down. For example, 50
    /// allows one ejection among two or three backends. The last backend of the last site is never ejected.
    #[schemars(range(max = 100))]
    pub max_ejected_percent: u32,
}

impl Default for OutlierDetection {
    fn default() -> Self {
        Self {
            consecutive_errors: 5,
            base_ejection_time: Duration::from_secs(30),
            max_ejection_time: Duration::from_secs(300),
            max_ejected_percent: 50,
        }
    }
}

/// Concurrency limits per backend, for this sidecar. A backend at its limit is skipped. If all backends are
/// full, requests immediately get 503 with Retry-After.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackendLimits {
    /// Maximum in-flight requests per backend. Defaults to unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_requests: Option<u32>,

    /// Maximum open connections per backend, including idle ones. Defaults to unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_connections: Option<u32>,

    /// Per-backend limit on connections being established, and on requests waiting for those connections.
    /// Defaults to unlimited.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub max_pending: Option<u32>,
}
