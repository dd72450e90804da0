//! The response of the sidecar's `/mesh` admin endpoint: its recent traffic, by peer and Service.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::MeshCapture;
use crate::{diagnosis::OutcomeCounts, settings::MeshMode};

/// The admin path of the report. A sidecar that is not in a mesh responds with 404.
pub const MESH_PATH: &str = "/mesh";

/// One sidecar's view of the mesh.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MeshReport {
    /// The mode that the sidecar currently enforces.
    pub mode: MeshMode,
    pub capture: MeshCapture,
    /// The sidecar's ServiceAccount as `NAMESPACE/NAME`, or `None` while it has no identity.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The period that the counters cover: about a minute, or less in a new sidecar.
    pub seconds: f64,
    /// The edges that had traffic or an open connection during the period.
    pub edges: Vec<Edge>,
    /// The inbound tunnels that their callers labeled as health checks. They do not count as calls.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub health_checks: Vec<EdgeKey>,
}

/// The recent traffic between this pod and one peer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Edge {
    #[serde(flatten)]
    pub key: EdgeKey,
    #[serde(flatten)]
    pub stats: EdgeStats,
}

/// Identifies an edge within one sidecar.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EdgeKey {
    pub direction: Direction,
    /// With TLS, the peer's ServiceAccount as `NAMESPACE/NAME`. Otherwise its IP address if `service` is empty.
    pub peer: String,
    /// The called Service as `NAMESPACE/NAME`. Empty for inbound plaintext, and for a call to an address that
    /// belongs to no Service. On an inbound edge, this is the caller's own claim.
    pub service: String,
    /// The container port. An outbound edge has the Service's port if it reached no particular pod.
    pub port: u16,
    pub protocol: EdgeProtocol,
    pub transport: EdgeTransport,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Direction {
    Inbound,
    Outbound,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EdgeProtocol {
    /// Counted per request. Includes gRPC.
    Http,
    /// Counted per connection.
    Tcp,
}

/// Whether an edge is encrypted and, if it is not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EdgeTransport {
    /// Mutual TLS.
    Tls,
    /// The tunnel port refused the connection, so the peer has no meshed sidecar.
    Refused,
    /// The tunnel port did not respond, usually because of a NetworkPolicy.
    Blocked,
    /// The TLS handshake failed, or one side has no identity.
    HandshakeFailed,
    /// The Service's endpoints could not be read, so the call went to its cluster IP.
    ClusterIp,
    /// The connection did not pass through the sidecar. These are found by sampling the pod's sockets, so
    /// only `open_connections` is known and short connections can be missed.
    Bypassed,
    /// The call was not sent, because there was no backend or, in Strict mode, no tunnel.
    NoBackend,
    /// The sidecar served a caller that has no identity, or passed on a call to a pod's skipped port.
    Plaintext,
    /// The sidecar rejected a caller that has no identity.
    Rejected,
}

/// The counters of an edge.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EdgeStats {
    /// Completed requests, or attempted connections for TCP.
    pub requests: u64,
    /// The [`OutcomeCounts::failures`] among `requests`.
    pub failures: u64,
    /// How the `requests` ended.
    pub outcomes: OutcomeCounts,
    /// Calls that `allow` does not admit. They were rejected in Strict mode and served in Permissive mode. Both
    /// are included in `requests`, but the caller knows only of the rejected ones.
    pub denied: u64,
    /// The `requests` that a listener encrypted with its own `tls` settings, whatever the mesh's transport.
    pub encrypted: u64,
    /// For `Bypassed`, the highest number that a sample found.
    pub open_connections: u64,
    /// Requests per bucket of [`crate::diagnosis::LATENCY_BOUNDS_MICROS`], not cumulative. Empty for TCP.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fine_latency: Vec<u64>,
    /// Failures by gRPC method, such as `/shop.Cart/Add`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failed_methods: BTreeMap<String, u64>,
}

impl EdgeTransport {
    /// Returns `true` if the traffic was sent without encryption.
    pub fn is_plaintext(self) -> bool {
        !matches!(self, Self::Tls | Self::NoBackend | Self::Rejected)
    }
}
