//! Per-request state. Each layer records its part, and the access log reads the result.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use sidecar_core::balance::{Backend, Cause};
use sidecar_http_types::{
    message::GrpcStatus,
    peer::{DownstreamPeer, OriginalClient},
};
use sidecar_net::mesh::EdgeCounters;

use super::metrics::BackendCounters;

/// The failure cause of a request whose client has disconnected or canceled it.
pub(super) const CLIENT_GONE: &str = "ClientGone";

/// Gives access to the selected backend without depending on the upstream layer's types.
pub(super) trait HasBackend {
    fn backend(&self) -> &Backend<BackendCounters>;
}

/// State of the current request on a connection or HTTP/2 stream.
#[derive(Default)]
pub(super) struct RequestContext {
    pub(super) peer: Rc<DownstreamPeer>,
    pub(super) original_client: Cell<OriginalClient>,
    pub(super) backend: RefCell<Option<Rc<dyn HasBackend>>>,
    /// The backend of the session that the request continues, which is tried first. Cleared if it cannot be
    /// reached, which ends the session.
    pub(super) session_backend_id: Cell<Option<u64>>,
    /// Counts the request if no backend of a Service in the mesh could be chosen.
    pub(super) unsent_mesh_edge: Cell<Option<Arc<EdgeCounters>>>,
    /// Whether the request matches none of the mesh's rules for its caller.
    pub(super) is_mesh_denied: Cell<bool>,
    pub(super) attempts: Cell<u32>,
    pub(super) status: Cell<Option<u16>>,
    pub(super) grpc_status: Cell<Option<GrpcStatus>>,
    /// Whether the latest error response of a backend says how to authenticate. Stale after other responses.
    pub(super) has_challenge: Cell<bool>,
    /// Whether the request failed before any backend could have processed it.
    pub(super) is_unprocessed: Cell<bool>,
    /// Whether the application closed a reused connection without a reply, which its callers expect and retry.
    pub(super) was_connection_stale: Cell<bool>,
    pub(super) bytes_received: Cell<u64>,
    pub(super) bytes_sent: Cell<u64>,
    pub(super) failure_cause: Cell<Option<&'static str>>,
    /// Why this sidecar, or that of the backend, had to generate the response.
    pub(super) explanation: Cell<Option<Box<Cause>>>,
    /// Whether the client left before the response headers, even if they were still written, or during a stall.
    pub(super) is_abandoned: Cell<bool>,
    /// When the client closed its side of the connection, if that was before the response headers.
    pub(super) closed_early_at: Cell<Option<Instant>>,
    /// How the cache handled the request, such as `Hit` or `Miss`.
    pub(crate) cache_result: Cell<Option<&'static str>>,
    /// Why the cache did not serve the request.
    pub(crate) cache_reason: Cell<Option<&'static str>>,
}

impl RequestContext {
    /// Creates a context that is reused for successive requests on an HTTP/1.1 connection, or for successive
    /// HTTP/2 streams.
    pub(super) fn for_peer(peer: Rc<DownstreamPeer>) -> Rc<Self> {
        Rc::new(Self { original_client: Cell::new(peer.as_original_client()), peer, ..Self::default() })
    }

    pub(super) fn clear(&self) {
        self.original_client.set(self.peer.as_original_client());
        self.backend.take();
        self.session_backend_id.set(None);
        self.unsent_mesh_edge.take();
        self.is_mesh_denied.set(false);
        self.attempts.set(0);
        self.status.set(None);
        self.grpc_status.set(None);
        self.is_unprocessed.set(false);
        self.was_connection_stale.set(false);
        self.bytes_received.set(0);
        self.bytes_sent.set(0);
        self.failure_cause.set(None);
        self.explanation.take();
        self.is_abandoned.set(false);
        self.cache_result.set(None);
        self.cache_reason.set(None);
    }

    /// Records an attempt on `backend`.
    pub(super) fn record_attempt(&self, backend: Rc<dyn HasBackend>) {
        self.attempts.set(self.attempts.get() + 1);
        self.backend.replace(Some(backend));
    }

    pub(super) fn record_status(&self, status: u16) {
        self.status.set(Some(status));
    }

    /// Returns the status that decides whether the request succeeded. For a gRPC call, this is the HTTP
    /// equivalent of its `grpc-status`.
    pub(super) fn effective_status(&self) -> Option<u16> {
        match (self.status.get(), self.grpc_status.get()) {
            (None | Some(200), Some(grpc_status)) => Some(grpc_status.http_status()),
            (status, _) => status,
        }
    }

    /// Records body sizes. `received` replaces the recorded size of the request body. `sent` is added to the
    /// recorded size of the response body.
    pub(super) fn record_body_bytes(&self, received: u64, sent: u64) {
        self.bytes_received.set(received);
        self.bytes_sent.set(self.bytes_sent.get() + sent);
    }

    /// Records why the backend's response is missing or incomplete. Only the first cause is kept.
    pub(super) fn record_failure(&self, cause: &'static str) {
        self.failure_cause.set(self.failure_cause.get().or(Some(cause)));
    }

    /// Returns how long the client has waited. It takes up to a second to confirm that a client has left.
    #[inline]
    pub(super) fn waited_since(&self, started_at: Instant) -> Duration {
        match self.closed_early_at.get() {
            Some(closed_at) if self.is_abandoned.get() => closed_at.saturating_duration_since(started_at),
            _ => started_at.elapsed(),
        }
    }

    /// Records why a sidecar has generated the response.
    pub(super) fn explain(&self, cause: Option<Cause>) {
        self.explanation.set(cause.map(Box::new));
    }
}
