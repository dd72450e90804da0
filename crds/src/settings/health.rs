//! Active health checks.

use serde_json::json;

use super::{CheckSchedule, HOST_PATTERN, is_default};
use crate::{schema, units::StatusRange};

/// Active health check for each backend. The first check runs immediately and sets the initial state.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [schema::nonzero_interval_and_timeout_rule(), json!({
    "rule": "has(self.path) ? !has(self.grpc) : !has(self.lastSitePath) && (has(self.grpc) || !has(self.host))",
    "message": "lastSitePath and host need path, because they apply to HTTP checks; grpc allows host but not path",
    "refusedIf": "`lastSitePath` is set without `path`, `host` is set without `path` or `grpc`, or both `grpc` and `path` are set",
})]))]
pub struct HealthCheck {
    /// Enables active health checks. If they are disabled, a backend is only ejected temporarily after failed
    /// requests (see outlierDetection). Defaults to `true`.
    #[serde(skip_serializing_if = "is_true")]
    #[educe(Default = true)]
    pub enabled: bool,

    /// Path for an HTTP GET, which must return one of `expectedStatuses`. If unset, the check only opens a
    /// TCP connection.
    #[schemars(length(min = 1, max = 1024), regex(pattern = "^/[!-~]*$"))]
    pub path: Option<String>,

    /// Overrides `path` for the last site in failover order, for example to apply a less strict check there.
    #[schemars(length(min = 1, max = 1024), regex(pattern = "^/[!-~]*$"))]
    pub last_site_path: Option<String>,

    /// Checks the gRPC health service (`grpc.health.v1`) instead of `path`. The backend must report
    /// `SERVING`. Always uses HTTP/2.
    pub grpc: Option<GrpcCheck>,

    /// Host header of the check, for servers with virtual hosts. Defaults to the backend's address.
    #[schemars(length(min = 1, max = 259), regex(pattern = HOST_PATTERN))]
    pub host: Option<String>,

    /// If `host` is unset, uses the backend's DNS name as the Host header instead of its address.
    #[serde(skip_serializing_if = "is_default")]
    pub host_by_name: bool,

    /// Follows up to 10 redirects to the same backend. A redirect to another host counts as success.
    #[serde(skip_serializing_if = "is_default")]
    pub follow_redirects: bool,

    /// State of a backend before its first check. Up lets it receive requests, which avoids an outage at
    /// startup. With Down, it gets none, and requests wait for the check instead of failing over.
    /// Defaults to `Up`.
    #[serde(skip_serializing_if = "is_default")]
    pub initial: InitialHealth,

    /// Status codes that count as healthy, each a code or a range such as `200-299`.
    #[schemars(length(min = 1, max = 16), transform = schema::atomic_list, extend("x-kubernetes-validations" = [schema::ascending_status_ranges_rule()]))]
    #[educe(Default = vec![StatusRange::single(200)])]
    #[serde_with(skip_apply)]
    pub expected_statuses: Vec<StatusRange>,

    #[serde(flatten)]
    pub schedule: CheckSchedule,

    /// Number of consecutive failed checks that mark a backend down.
    #[schemars(range(min = 1, max = 100))]
    #[educe(Default = 3)]
    pub unhealthy_threshold: u32,

    /// Skips periodic checks while a backend is healthy, and checks it only after a failed request. Backends
    /// that are down are still checked.
    pub optimistic: bool,

    /// Panic mode: if no site has a healthy backend, uses backends of the last site that fail checks but
    /// accept connections. This prevents an outage when load makes all checks fail.
    #[educe(Default = true)]
    pub panic: bool,
}

/// A health check that calls the gRPC health service (`grpc.health.v1`) over HTTP/2. The backend must report
/// `SERVING`.
#[apply(api_object)]
#[derive(Default)]
pub struct GrpcCheck {
    /// Service to check, such as `shop.Orders`. Defaults to the whole server.
    #[schemars(length(min = 1, max = 256))]
    pub service: Option<String>,
}

fn is_true(value: &bool) -> bool {
    *value
}

/// Whether a backend is considered healthy before its first check.
#[apply(api_enum_with_default)]
pub enum InitialHealth {
    #[default]
    Up,
    Down,
}
