//! Decides why a client got no backend, and counts outcomes for the listener and on the mesh's edges.

use crds::{
    diagnosis::{Code, Outcome},
    mesh::EdgeProtocol,
};
use sidecar_core::balance::{Backend, Cause, PickHint};
use sidecar_net::mesh::CallOutcome;

use super::{
    connect::TriedBackends,
    counters::{BackendCounters, FailureCause},
    worker::TcpWorker,
};

/// Counts the outcome of a connection that `backend` has accepted.
pub(super) fn record_connected(worker: &TcpWorker, backend: &Backend<BackendCounters>, outcome: Outcome) {
    let cause = (outcome == Outcome::Interrupted).then(explain_disconnect);
    worker.counters.calls.record(outcome, cause, Some(backend), 1);
    record_on_edge(backend, outcome);
}

/// Returns the outcome of a client that got no backend, and counts it unless the connection is a health check.
pub(super) fn record_failure(
    worker: &TcpWorker,
    tried: &mut TriedBackends,
    failure: FailureCause,
    is_health_check: bool,
) -> Outcome {
    let picker = worker.picker();
    let last_error = tried.last_error.take().map(|cause| *cause);
    // A backend whose role check is denied gets no attempt, but would deny this client too.
    let backend =
        tried.last.as_ref().or_else(|| picker.backends.iter().find(|backend| backend.health().is_denied()));
    let is_denied = match &last_error {
        Some(cause) => cause.code == Code::CallsDenied,
        None => tried.last.is_none() && backend.is_some(),
    };
    let outcome = match failure {
        FailureCause::NoRoute | FailureCause::Overloaded => Outcome::Refused,
        _ if is_denied => Outcome::Denied,
        _ if tried.has_client_left => Outcome::Abandoned,
        _ => Outcome::Refused,
    };
    if is_health_check {
        return outcome;
    }
    let cause = explain(failure).or(last_error).or_else(|| picker.unavailable_cause(&PickHint::default()));
    worker.counters.calls.record(outcome, cause, backend.map(|backend| &**backend), 1);
    match backend {
        _ if matches!(failure, FailureCause::NoRoute | FailureCause::Overloaded) => {}
        Some(backend) => record_on_edge(backend, outcome),
        None => {
            if let Some(edge) = picker.unsent_mesh_edge(&PickHint::default(), EdgeProtocol::Tcp) {
                edge.record(&outcome.into());
            }
        }
    }
    outcome
}

fn record_on_edge(backend: &Backend<BackendCounters>, outcome: Outcome) {
    if let Some(peer) = &backend.tunnel {
        peer.record(
            EdgeProtocol::Tcp,
            &CallOutcome { is_encrypted: backend.tls.is_some(), ..outcome.into() },
        );
    }
}

fn explain_disconnect() -> Cause {
    let message = "the backend resets connections, or closes them without a reply";
    Cause::new(Code::ConnectionsRefused, message, "read the backend's log, and check its connection limit")
}

/// Returns `None` if the backends are the cause.
fn explain(failure: FailureCause) -> Option<Cause> {
    let (code, message, fix) = match failure {
        FailureCause::NoRoute => {
            (Code::NoRoute, "no route matches the clients' server names", "add a route for them")
        }
        FailureCause::Overloaded => return Some(Cause::for_overload()),
        FailureCause::QueueFull | FailureCause::QueueTimeout => (
            Code::CallsNotDelivered,
            "all backends are at their connection limit",
            "raise backendLimits.maxConnections, or add backends",
        ),
        _ => return None,
    };
    Some(Cause::new(code, message, fix))
}
