//! Counts a finished request on the mesh's edges: that of its caller, and that of its backend.

use std::time::Instant;

use crds::mesh::EdgeProtocol;
use sidecar_http_types::message::{Method, RequestHead};
use sidecar_net::mesh::CallOutcome;

use super::Filters;
use crate::context::RequestContext;

pub(super) fn record(
    filters: &Filters,
    context: &RequestContext,
    request: Option<&RequestHead>,
    started_at: Instant,
) {
    let outcome = || CallOutcome {
        has_failed: has_failed(context),
        is_denied: false,
        // The duration of an upgraded or passed-through connection is not a latency.
        latency: (context.status.get() != Some(101)
            && !context.peer.is_passed_through.get()
            && request.is_none_or(|request| request.method != Method::Connect))
        .then(|| started_at.elapsed()),
        grpc_method: request.filter(|request| request.is_grpc_call).map(RequestHead::path),
    };
    if let Some(caller) = &context.peer.mesh_caller {
        let mut outcome = CallOutcome { is_denied: caller.is_denied(), ..outcome() };
        if context.is_mesh_denied.get() {
            outcome.is_denied = true;
            outcome.has_failed |= caller.request_rules().is_some_and(|rules| rules.is_enforced);
        }
        caller.edge().record(&outcome);
    }
    match (&*context.backend.borrow(), &filters.unsent_mesh_edge) {
        (Some(selected), _) => {
            if let Some(peer) = &selected.backend().tunnel {
                let mut outcome = outcome();
                // Once a backend has been chosen, only the mesh can forbid the request.
                outcome.has_failed |= context.failure_cause.get() == Some("Forbidden");
                peer.record(EdgeProtocol::Http, &outcome);
            }
        }
        (None, Some(edge)) => edge.record(&outcome()),
        (None, None) => {
            if let Some(edge) = context.unsent_mesh_edge.take() {
                edge.record(&outcome());
            }
        }
    }
}

/// Returns `true` for a server error and for a missing or incomplete response, unless the client gave up.
fn has_failed(context: &RequestContext) -> bool {
    let is_interrupted = context.failure_cause.get().is_some_and(|cause| cause != "ClientGone");
    match context.effective_status() {
        Some(500..) => true,
        Some(400..500) => false,
        _ => is_interrupted,
    }
}
