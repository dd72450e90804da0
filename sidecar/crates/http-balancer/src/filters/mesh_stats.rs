//! Counts a finished request on the mesh's edges: that of its caller, and that of its backend.

use crds::{diagnosis::Outcome, mesh::EdgeProtocol};
use sidecar_http_types::message::{Method, RequestHead};
use sidecar_net::mesh::CallOutcome;

use super::{Filters, outcome::FinishedCall};

pub(super) fn record(filters: &Filters, finished: &FinishedCall<'_>, outcome: Outcome) {
    let FinishedCall { context, request, started_at, is_health_check } = *finished;
    let call = || CallOutcome {
        outcome,
        is_denied: false,
        is_encrypted: false,
        // The duration of an upgraded or passed-through connection is not a latency.
        latency: (context.status.get() != Some(101)
            && !context.peer.is_passed_through.get()
            && request.is_none_or(|request| request.method != Method::Connect))
        .then(|| context.waited_since(started_at)),
        grpc_method: request.filter(|request| request.is_grpc_call).map(RequestHead::path),
    };
    if let Some(caller) = &context.peer.mesh_caller {
        let is_denied = caller.is_denied() || context.is_mesh_denied.get();
        // A caller cannot hide from the rules by posing as a probe.
        if is_denied || !is_health_check {
            caller.edge.record(&CallOutcome { is_denied, ..call() });
        }
    }
    if is_health_check {
        return;
    }
    match (&*context.backend.borrow(), &filters.unsent_mesh_edge) {
        (Some(selected), _) => {
            let backend = selected.backend();
            if let Some(peer) = &backend.tunnel {
                peer.record(
                    EdgeProtocol::Http,
                    &CallOutcome { is_encrypted: backend.tls.is_some(), ..call() },
                );
            }
        }
        (None, Some(edge)) => edge.record(&call()),
        (None, None) => {
            if let Some(edge) = context.unsent_mesh_edge.take() {
                edge.record(&call());
            }
        }
    }
}
