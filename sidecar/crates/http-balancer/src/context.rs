//! Per-request state and client information. Each layer records its part, and the access log reads the
//! result.

use std::{
    cell::{Cell, OnceCell, RefCell},
    net::{IpAddr, SocketAddr},
    rc::Rc,
    sync::Arc,
};

use sidecar_core::balance::Backend;
use sidecar_net::{
    HopChain, Stream,
    mesh::{Caller, EdgeCounters},
    tls::{CertificateNames, ClientAuthorization, ClientPolicyId},
};

use super::{message::GrpcStatus, metrics::BackendCounters};

/// Gives access to the selected backend without depending on the upstream layer's types.
pub(super) trait HasBackend {
    fn backend(&self) -> &Backend<BackendCounters>;
}

/// The remote end of a downstream connection.
#[derive(Debug, Default)]
pub(super) struct DownstreamPeer {
    /// `None` for Unix socket clients.
    pub(super) address: Option<SocketAddr>,
    /// Identity from the client certificate that the TLS handshake verified.
    pub(super) identity: Option<CertificateNames>,
    client_id: Option<Box<str>>,
    /// The authenticated caller, if the connection arrived through a mesh tunnel.
    pub(super) mesh_caller: Option<Arc<Caller>>,
    /// Tracks whether the client's certificate is still accepted after the listener's TLS settings change.
    pub(super) cert_authorization: Rc<ClientAuthorization>,
    /// Whether the connection uses TLS.
    pub(super) is_tls: bool,
    /// Listeners of this process that the connection has already traversed, for loop detection.
    pub(super) traversed_listeners: Option<Arc<HopChain>>,
    address_string: OnceCell<String>,
}

/// The client that originated a request: the direct peer, or a client behind a trusted proxy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OriginalClient {
    /// `None` for Unix socket clients.
    pub(super) address: Option<IpAddr>,
    /// Whether the client used TLS, even if a proxy in front terminated it.
    pub(super) is_tls: bool,
}

/// State of the current request on a connection or HTTP/2 stream.
#[derive(Default)]
pub(super) struct RequestContext {
    pub(super) peer: Rc<DownstreamPeer>,
    pub(super) original_client: Cell<OriginalClient>,
    pub(super) backend: RefCell<Option<Rc<dyn HasBackend>>>,
    /// The backend of the session that the request continues, which is tried first.
    pub(super) session_backend_id: Cell<Option<u64>>,
    /// Counts the request if no backend of a Service in the mesh could be chosen.
    pub(super) unsent_mesh_edge: Cell<Option<Arc<EdgeCounters>>>,
    pub(super) attempts: Cell<u32>,
    pub(super) status: Cell<Option<u16>>,
    pub(super) grpc_status: Cell<Option<GrpcStatus>>,
    /// Whether the request failed before any backend could have processed it.
    pub(super) is_unprocessed: Cell<bool>,
    pub(super) bytes_received: Cell<u64>,
    pub(super) bytes_sent: Cell<u64>,
    pub(super) failure_cause: Cell<Option<&'static str>>,
}

impl DownstreamPeer {
    /// Creates the peer of a new connection. `address` is the client address, possibly taken from a PROXY
    /// protocol header. For `policy`, see [`ClientAuthorization::new`].
    pub(super) fn new(
        stream: &Stream,
        address: Option<SocketAddr>,
        hops: Option<Arc<HopChain>>,
        policy: Option<ClientPolicyId>,
    ) -> Self {
        let identity = stream.peer_identity();
        Self {
            traversed_listeners: hops,
            address,
            client_id: identity.as_ref().and_then(CertificateNames::client_id),
            identity,
            mesh_caller: stream.mesh_caller().cloned(),
            cert_authorization: ClientAuthorization::new(stream.peer_certificates(), policy),
            is_tls: stream.is_tls(),
            address_string: OnceCell::new(),
        }
    }

    #[cfg(test)]
    pub(super) fn with_address(address: SocketAddr) -> Self {
        Self { address: Some(address), ..Self::default() }
    }

    #[cfg(test)]
    pub(super) fn with_identity(identity: Option<CertificateNames>) -> Self {
        Self { identity, ..Self::default() }
    }

    /// Returns the identity from the client certificate, or else from the mesh tunnel. The certificate does not
    /// count if a configuration reload has since turned off its verification.
    pub(super) fn client_id(&self) -> Option<&str> {
        match &self.client_id {
            Some(id) if self.cert_authorization.is_client_cert_verification_enabled() => Some(id),
            _ => Some(self.mesh_caller.as_ref()?.client_id()),
        }
    }

    pub(super) fn as_original_client(&self) -> OriginalClient {
        OriginalClient { address: self.address.map(|address| address.ip()), is_tls: self.is_tls }
    }

    /// Returns the client's address for a log message.
    pub(super) fn describe(&self) -> &str {
        self.address_str().unwrap_or("a Unix socket")
    }

    pub(super) fn address_str(&self) -> Option<&str> {
        self.address.map(|address| self.address_string.get_or_init(|| address.to_string()).as_str())
    }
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
        self.attempts.set(0);
        self.status.set(None);
        self.grpc_status.set(None);
        self.is_unprocessed.set(false);
        self.bytes_received.set(0);
        self.bytes_sent.set(0);
        self.failure_cause.set(None);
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
}
