//! Reduces a sidecar's mesh report to the facts that status messages need. Does no I/O.

use std::collections::BTreeSet;

use crds::{
    mesh::{Direction, Edge, EdgeKey, EdgeTransport, MeshReport},
    settings::{MeshAccess, MeshCall, MeshDecision, MeshMode, MeshRulePort},
};

use super::sanitize;

/// Maximum number of plaintext calls that are kept per sidecar.
const MAX_PLAINTEXT_CALLS: usize = 16;

/// The state of the mesh in the sidecar of a meshed pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshSummary {
    /// The mode that the sidecar enforces.
    pub mode: MeshMode,
    /// Describes the recent plaintext traffic, unless the policy permits it.
    pub plaintext: Vec<String>,
    /// Describes the plaintext connections that the sidecar recently rejected.
    pub rejected: Vec<String>,
    /// Whether a call was denied, or those of an edge fail often enough to be a problem.
    pub has_failures: bool,
}

impl MeshSummary {
    pub fn new(report: &MeshReport, access: &MeshAccess) -> Self {
        let list = |keep: &dyn Fn(&Edge) -> bool| {
            let calls: BTreeSet<String> =
                report.edges.iter().filter(|edge| keep(edge)).map(|edge| describe(&edge.key)).collect();
            calls.into_iter().take(MAX_PLAINTEXT_CALLS).collect()
        };
        Self {
            mode: report.mode,
            has_failures: report
                .edges
                .iter()
                .any(|edge| edge.stats.denied > 0 || !edge.stats.outcomes.problems().is_empty()),
            plaintext: list(&|edge| edge.key.transport.is_plaintext() && !is_permitted(edge, report, access)),
            rejected: list(&|edge| edge.key.transport == EdgeTransport::Rejected),
        }
    }
}

/// Returns `true` if plaintext is expected on the edge even in Strict mode.
fn is_permitted(Edge { key, stats }: &Edge, report: &MeshReport, access: &MeshAccess) -> bool {
    if key.direction == Direction::Outbound {
        // The port is skipped, or the address is not known to be in the mesh.
        return key.transport == EdgeTransport::Plaintext
            || key.service.is_empty()
                && matches!(key.transport, EdgeTransport::Refused | EdgeTransport::Blocked);
    }
    // A Strict sidecar has closed the connections that it admitted under earlier rules.
    if key.transport == EdgeTransport::Plaintext && report.mode == MeshMode::Strict {
        return true;
    }
    let callee = report.account.as_deref().and_then(|account| account.split_once('/')).unwrap_or_default();
    let is_admitted_by_sidecar = key.transport == EdgeTransport::Plaintext && stats.denied == 0;
    let source = key.peer.parse().ok();
    match access.decide(&MeshCall { source, callee, port: key.port, ..MeshCall::default() }) {
        MeshDecision::Allow => true,
        MeshDecision::Requests(_) => is_admitted_by_sidecar,
        // Only the sidecar knows the ports' names, and the addresses that it has counted together.
        MeshDecision::Deny => {
            let mut ports =
                access.allow.iter().filter(|rule| !rule.networks.is_empty()).flat_map(|rule| &rule.ports);
            is_admitted_by_sidecar
                && (source.is_none() || ports.any(|port| matches!(port, MeshRulePort::Name(_))))
        }
    }
}

fn describe(edge: &EdgeKey) -> String {
    let cause = match edge.transport {
        EdgeTransport::Refused => "the server is not meshed",
        EdgeTransport::Blocked => "port 15472 is blocked",
        EdgeTransport::HandshakeFailed => "the handshake failed",
        EdgeTransport::ClusterIp => "its endpoints are unknown",
        _ => "bypasses the sidecar",
    };
    let target = if edge.service.is_empty() { &edge.peer } else { &edge.service };
    sanitize(&match edge.direction {
        Direction::Outbound => format!("call to {target}:{} ({cause})", edge.port),
        Direction::Inbound => format!("connection from {} to port {}", edge.peer, edge.port),
    })
}
