//! Chooses between a tunnel and plaintext for the connections to one pod.
//!
//! Sidecars are not discovered: a client simply tries the tunnel. In Permissive mode it falls back to
//! plaintext and retries in the background, unless the pod has answered a tunnel before. Strict mode has no
//! fallback, so stale discovery data cannot downgrade a call.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use crds::{
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
    names::{ADMIN_PORT, MESH_REDIRECT_PORT},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{
    CallOutcome, EdgeCounters, OpenEdgeGuard, Tunnel, TunnelClient, TunnelHeader, TunnelProtocol,
    TunnelReply,
    client::{AnsweredTunnel, TunnelFailure},
};
use crate::{Socket, connect_tcp::connect_tcp};

const INITIAL_RETRY_BACKOFF: Duration = Duration::from_secs(1);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(15);
const BACKGROUND_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// A backend of a Service, as discovery reports it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TunnelTarget {
    /// The Service, as `NAMESPACE/NAME`.
    pub service: Arc<str>,
    pub address: SocketAddr,
    pub pod_uid: Option<Arc<str>>,
    /// Whether the address is the Service's cluster IP, which has no tunnel port.
    pub is_cluster_ip: bool,
}

/// What is known about the tunnel to one backend.
#[derive(Debug)]
pub struct TunnelPeer {
    client: Arc<TunnelClient>,
    target: TunnelTarget,
    state: Mutex<PeerState>,
    /// The edge of the latest connection.
    edge: ArcSwapOption<EdgeCounters>,
    /// The server's account, if its rules rejected the latest tunnel to the backend's port.
    denied_by: ArcSwapOption<String>,
}

#[derive(Debug, Clone, Copy)]
enum PeerState {
    Unknown,
    Confirmed,
    Plaintext { reason: EdgeTransport, retry_at: Instant, backoff: Duration },
}

/// The tunnel that a connection takes, and what the connection carries.
#[derive(Debug, Clone, Copy)]
pub struct TunnelRoute<'a> {
    pub peer: &'a Arc<TunnelPeer>,
    pub protocol: EdgeProtocol,
    /// Neither sidecar counts a health check as a call.
    pub is_health_check: bool,
}

/// The purpose of one connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TunnelCall {
    /// The application's port. A health check may use another one than the backend's.
    pub(crate) port: u16,
    pub(crate) protocol: TunnelProtocol,
    /// How the connection's traffic is counted, or `None` for a health check.
    pub(crate) counted_as: Option<EdgeProtocol>,
    pub(crate) deadline: Instant,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Denial(String);

/// Returns `true` if the server's access rules rejected the connection, which says nothing about its health.
pub fn is_denial(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Denial>())
}

impl TunnelPeer {
    pub fn new(client: Arc<TunnelClient>, target: TunnelTarget) -> Arc<Self> {
        Arc::new(Self {
            client,
            target,
            state: Mutex::new(PeerState::Unknown),
            edge: ArcSwapOption::empty(),
            denied_by: ArcSwapOption::empty(),
        })
    }

    pub fn target(&self) -> &TunnelTarget {
        &self.target
    }

    /// Returns `true` if the backend's Service is currently part of the mesh.
    pub fn is_meshed(&self) -> bool {
        self.client.has_service(&self.target.service)
    }

    /// Waits until a starting sidecar has the certificate that a tunnel to this backend needs.
    pub async fn wait_for_identity(&self) {
        if self.is_meshed() {
            self.client.wait_for_identity().await;
        }
    }

    /// Returns `true` if existing plaintext connections may be reused. Also retries the tunnel if that is due.
    pub fn may_reuse_plaintext(self: &Arc<Self>) -> bool {
        !self.is_meshed() || self.may_fall_back() && self.plaintext_reason().is_some()
    }

    /// Counts a request or a connection on the edge of the latest connection. A failure counts as denied while
    /// the backend rejects this pod.
    pub fn record(&self, protocol: EdgeProtocol, outcome: &CallOutcome<'_>) {
        if outcome.has_failed
            && let Some(server) = self.denied_by.load_full()
        {
            let edge = self.find_edge(protocol, EdgeTransport::Tls, server.to_string());
            return edge.record(&CallOutcome { is_denied: true, ..*outcome });
        }
        match &*self.edge.load() {
            Some(edge) => edge.record(outcome),
            None if outcome.has_failed && self.is_meshed() => {
                self.find_edge(protocol, EdgeTransport::NoBackend, String::new()).record(outcome);
            }
            None => {}
        }
    }

    /// Counts a plaintext connection as open. A tunnel counts itself.
    pub fn track_plaintext(&self, socket: &Socket) -> Option<OpenEdgeGuard> {
        self.edge.load().as_ref().filter(|_| socket.as_tunnel().is_none()).map(EdgeCounters::track_connection)
    }

    /// Connects to the backend for a connection whose bytes are relayed unchanged, and counts the attempt.
    pub async fn connect_for_relay(self: &Arc<Self>, is_http: bool, limit: Duration) -> io::Result<Socket> {
        let address = self.target.address;
        let call = TunnelCall {
            port: address.port(),
            protocol: if is_http { TunnelProtocol::Http } else { TunnelProtocol::Opaque },
            counted_as: Some(EdgeProtocol::Tcp),
            deadline: Instant::now() + limit,
        };
        let connect_directly = || async {
            let connected =
                timeout_at(call.deadline, connect_tcp(&address.into(), address, None, false)).await;
            connected?.map(Socket::Tcp)
        };
        let result = self.connect(call, connect_directly).await;
        self.record(
            EdgeProtocol::Tcp,
            &CallOutcome { has_failed: result.is_err(), ..CallOutcome::default() },
        );
        result
    }

    /// Connects through a tunnel, or by calling `connect_directly` if plaintext is allowed and necessary. A
    /// denial has the error kind `PermissionDenied`.
    pub(crate) async fn connect<F: Future<Output = io::Result<Socket>>>(
        self: &Arc<Self>,
        call: TunnelCall,
        connect_directly: impl Fn() -> F,
    ) -> io::Result<Socket> {
        if !self.is_meshed() {
            self.edge.store(None);
            self.denied_by.store(None);
            return connect_directly().await;
        }
        // No tunnel leads to a sidecar's own ports, and its filter leaves them open.
        if (ADMIN_PORT..=MESH_REDIRECT_PORT).contains(&call.port) {
            return connect_directly().await;
        }
        let may_fall_back = self.may_fall_back();
        if self.target.is_cluster_ip && !may_fall_back {
            let message =
                "the Service's endpoints cannot be read, and Strict mode does not call its cluster IP";
            return Err(io::Error::new(io::ErrorKind::HostUnreachable, message));
        }
        let connect_plaintext = |reason| {
            let connecting = connect_directly();
            async move {
                let socket = connecting.await?;
                self.switch_edge(call, reason, String::new());
                io::Result::Ok(socket)
            }
        };
        if let Some(reason) = may_fall_back.then(|| self.plaintext_reason()).flatten() {
            match connect_plaintext(reason).await {
                // The pod may have closed its plaintext ports, so the tunnel is worth another attempt.
                Err(error)
                    if error.kind() == io::ErrorKind::ConnectionRefused && !self.target.is_cluster_ip => {}
                result => return result,
            }
        }
        match self.open_tunnel(call, may_fall_back).await {
            Ok(answered) => self.establish(call, answered),
            // A health check has little time for its handshake, so its failure must not downgrade the calls.
            Err(TunnelFailure { reason: EdgeTransport::HandshakeFailed, .. })
                if call.counted_as.is_none() && self.may_fall_back() =>
            {
                connect_directly().await
            }
            Err(TunnelFailure { reason, error }) if may_fall_back && self.fall_back(reason, &error) => {
                match connect_plaintext(reason).await {
                    // The pod has closed its plaintext ports, so the tunnel was probably only slow.
                    Err(error)
                        if error.kind() == io::ErrorKind::ConnectionRefused
                            && reason == EdgeTransport::Blocked =>
                    {
                        let answered = self.open_tunnel(call, false).await.map_err(|_| error)?;
                        self.establish(call, answered)
                    }
                    result => result,
                }
            }
            Err(failure) => Err(failure.error),
        }
    }

    fn may_fall_back(&self) -> bool {
        !self.client.is_strict()
            && !matches!(*self.state.lock(), PeerState::Confirmed)
            && !self.target.pod_uid.as_ref().is_some_and(|uid| self.client.is_confirmed(uid))
    }

    /// Returns why the tunnel is not in use, and retries it in the background if that is due.
    fn plaintext_reason(self: &Arc<Self>) -> Option<EdgeTransport> {
        if self.target.is_cluster_ip {
            return Some(EdgeTransport::ClusterIp);
        }
        let PeerState::Plaintext { reason, retry_at, backoff } = &mut *self.state.lock() else { return None };
        let now = Instant::now();
        if now >= *retry_at {
            *backoff = MAX_RETRY_BACKOFF.min(*backoff * 2);
            *retry_at = now + *backoff;
            let peer = Arc::clone(self);
            let deadline = now + BACKGROUND_RETRY_TIMEOUT;
            let call = TunnelCall { port: 0, protocol: TunnelProtocol::Probe, counted_as: None, deadline };
            tokio::spawn(async move { drop(peer.open_tunnel(call, false).await) });
        }
        Some(*reason)
    }

    /// Switches to plaintext. Returns `false` if another connection has confirmed the tunnel in the meantime.
    fn fall_back(&self, reason: EdgeTransport, error: &io::Error) -> bool {
        let mut state = self.state.lock();
        if matches!(*state, PeerState::Confirmed) {
            return false;
        }
        if matches!(*state, PeerState::Unknown) {
            let TunnelTarget { service, address, .. } = &self.target;
            tracing::info!(%service, backend = %address, %error, "calling a backend in plaintext");
        }
        let backoff = INITIAL_RETRY_BACKOFF;
        *state = PeerState::Plaintext { reason, retry_at: Instant::now() + backoff, backoff };
        true
    }

    async fn open_tunnel(
        &self,
        call: TunnelCall,
        may_fall_back: bool,
    ) -> Result<AnsweredTunnel, TunnelFailure> {
        let TunnelTarget { service, address, pod_uid, .. } = &self.target;
        let header = TunnelHeader {
            port: call.port,
            protocol: call.protocol,
            service: service.to_string(),
            pod_uid: pod_uid.as_deref().map(str::to_owned),
            is_health_check: call.counted_as.is_none(),
        };
        let answered = self.client.open(address.ip(), &header, call.deadline, may_fall_back).await;
        if call.port == address.port() {
            let denial = answered.as_ref().ok().filter(|answered| answered.reply == TunnelReply::Denied);
            self.denied_by.store(denial.map(|denial| Arc::new(denial.server.to_string())));
        }
        let answered = answered?;
        *self.state.lock() = PeerState::Confirmed;
        if let Some(uid) = pod_uid {
            self.client.confirm(uid);
        }
        Ok(answered)
    }

    fn establish(&self, call: TunnelCall, answered: AnsweredTunnel) -> io::Result<Socket> {
        let AnsweredTunnel { session, server, reply } = answered;
        let port = call.port;
        let edge = self.switch_edge(call, EdgeTransport::Tls, server.to_string());
        let (kind, message) = match reply {
            TunnelReply::Accepted => {
                let open = edge.as_ref().map(EdgeCounters::track_connection);
                return Ok(Socket::Tunnel(Tunnel::new(session, None, open)));
            }
            TunnelReply::Denied => {
                let local = self.client.account().map(|account| account.to_string()).unwrap_or_default();
                let message = format!(
                    "{local} may not call {server} on port {port}: add it to mesh.allow in namespace {}",
                    server.namespace
                );
                if call.counted_as.is_some() && self.client.log_throttle.should_log() {
                    tracing::warn!("{message}");
                }
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, Denial(message)));
            }
            TunnelReply::ApplicationDown => (
                io::ErrorKind::ConnectionRefused,
                format!("connection refused: the application does not listen on port {port} of its pod IP"),
            ),
            TunnelReply::WrongPod => {
                (io::ErrorKind::HostUnreachable, "the address now belongs to another pod".to_owned())
            }
        };
        Err(io::Error::new(kind, message))
    }

    fn switch_edge(
        &self,
        call: TunnelCall,
        transport: EdgeTransport,
        peer: String,
    ) -> Option<Arc<EdgeCounters>> {
        let edge = self.find_edge(call.counted_as?, transport, peer);
        self.edge.store(Some(Arc::clone(&edge)));
        Some(edge)
    }

    fn find_edge(&self, protocol: EdgeProtocol, transport: EdgeTransport, peer: String) -> Arc<EdgeCounters> {
        self.client.edges.get(EdgeKey {
            direction: Direction::Outbound,
            peer,
            service: self.target.service.to_string(),
            port: self.target.address.port(),
            protocol,
            transport,
        })
    }
}
