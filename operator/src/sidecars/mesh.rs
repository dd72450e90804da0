//! Reduces a sidecar's mesh report to the facts that status messages need. Does no I/O.

use std::collections::BTreeSet;

use crds::{
    mesh::{Direction, EdgeKey, EdgeTransport, MeshReport},
    settings::{MeshAccess, MeshMode},
};

use super::sanitize;

/// Describes a sidecar whose pod is set up for the mesh, but which serves no mesh report.
pub(crate) const OLD_SIDECAR_PROBLEM: &str =
    "the sidecar image is too old for the mesh: update injection.image and restart the pod";

/// Maximum number of plaintext calls that are kept per sidecar.
const MAX_PLAINTEXT_CALLS: usize = 16;

/// The state of the mesh in the sidecar of a meshed pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SidecarMesh {
    /// The sidecar's release has no mesh.
    Unsupported,
    Active(MeshSummary),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MeshSummary {
    /// The mode that the sidecar enforces.
    pub mode: MeshMode,
    /// Describes the recent plaintext traffic, except that to ports in `open`.
    pub plaintext: Vec<String>,
}

impl SidecarMesh {
    /// Summarizes `report`, which is `None` if the sidecar responded with 404.
    pub(crate) fn new(report: Option<&MeshReport>, access: &MeshAccess) -> Self {
        report.map_or(Self::Unsupported, |report| Self::Active(MeshSummary::new(report, access)))
    }
}

impl MeshSummary {
    pub(crate) fn new(report: &MeshReport, access: &MeshAccess) -> Self {
        let account = report.account.as_deref().and_then(|account| account.split_once('/'));
        let open = access.open_ports("", account.map_or("", |(_, name)| name));
        let edges = report.edges.iter().map(|edge| &edge.key);
        let unexpected =
            edges.filter(|edge| edge.direction == Direction::Outbound || !open.contains(&edge.port));
        let plaintext: BTreeSet<String> = unexpected.filter_map(describe_plaintext).collect();
        Self { mode: report.mode, plaintext: plaintext.into_iter().take(MAX_PLAINTEXT_CALLS).collect() }
    }
}

fn describe_plaintext(edge: &EdgeKey) -> Option<String> {
    let cause = match edge.transport {
        EdgeTransport::Tls | EdgeTransport::NoBackend | EdgeTransport::Rejected => return None,
        EdgeTransport::Plaintext => "the caller has no identity",
        EdgeTransport::Refused => "the server is not meshed",
        EdgeTransport::Blocked => "port 15472 is blocked",
        EdgeTransport::HandshakeFailed => "the handshake failed",
        EdgeTransport::ClusterIp => "its endpoints are unknown",
        EdgeTransport::Bypassed => "bypasses the sidecar",
    };
    Some(sanitize(&match edge.direction {
        Direction::Outbound => format!("call to {}:{} ({cause})", edge.service, edge.port),
        Direction::Inbound => format!("connection from {} to port {}", edge.peer, edge.port),
    }))
}
