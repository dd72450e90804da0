//! Accounting for a gRPC call whose response has started. The status arrives last, so the call is counted
//! when it ends.

use std::{sync::Arc, time::Instant};

use sidecar_core::balance::{AttemptOutcome, Backend};
use sidecar_http_types::message::{GrpcStatus, RequestHead};

use super::response_class::ResponseClass;
use crate::metrics::BackendCounters;

/// Counts a gRPC call in the backend's metrics when dropped. The call counts as canceled unless a status was
/// set.
pub(crate) struct GrpcCallGuard {
    backend: Arc<Backend<BackendCounters>>,
    pub(super) status: GrpcStatus,
}

/// The client's gRPC deadline. After it, DEADLINE_EXCEEDED does not count as a backend failure.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientDeadline(Option<Instant>);

impl GrpcCallGuard {
    pub(super) fn new(backend: &Arc<Backend<BackendCounters>>) -> Self {
        Self { backend: Arc::clone(backend), status: GrpcStatus::CANCELLED }
    }
}

impl Drop for GrpcCallGuard {
    fn drop(&mut self) {
        self.backend.metrics.record_grpc_call(self.status);
    }
}

impl ClientDeadline {
    /// Starts the deadline for a request that is about to be sent, with a margin for servers that time out
    /// slightly early.
    pub(super) fn start(request: &RequestHead) -> Self {
        Self(request.grpc_timeout().map(|timeout| Instant::now() + timeout.mul_f64(0.9)))
    }

    /// Maps the status of a call to an outcome for the backend's health.
    pub(super) fn attempt_outcome(self, status: GrpcStatus) -> AttemptOutcome {
        let has_expired = || self.0.is_some_and(|deadline| Instant::now() >= deadline);
        match status {
            GrpcStatus::CANCELLED => AttemptOutcome::ClientAborted,
            GrpcStatus::DEADLINE_EXCEEDED if has_expired() => AttemptOutcome::ClientAborted,
            status => ResponseClass::from_status(status.http_status()).outcome(),
        }
    }
}
