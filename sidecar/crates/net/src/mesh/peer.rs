//! Carries out the [plan](super::plan) for the connections to one destination, and counts them.
//!
//! A client whose tunnel fails may use plaintext and retry in the background, unless the pod has answered a tunnel
//! before. Only a written Permissive mode does that for a destination that is known to be meshed. Strict mode does
//! not do it for any endpoint of the mesh's Services, so stale answers cannot downgrade a call.

use std::{io, mem::DropGuard, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use crds::{
    diagnosis::Outcome,
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
    names::{ADMIN_PORT, MESH_REDIRECT_PORT},
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    CallOutcome, ClosedPortGuard, EdgeCounters, OpenEdgeGuard, Tunnel, TunnelClient, TunnelHeader,
    TunnelProtocol, TunnelReply, TunnelTarget,
    dial::{AnsweredTunnel, DialRequest, TunnelFailure},
    plan::{ConnectAction, ConnectPlan, Membership, TunnelPlan, TunnelPort},
};
use crate::{
    ReplyHistory, Socket,
    connect_tcp::{TcpOptions, connect_tcp},
    is_local_address,
};

const INITIAL_RETRY_BACKOFF: Duration = Duration::from_secs(1);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(15);
const BACKGROUND_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the tunnel to one destination.
#[derive(Debug, getset::Getters)]
pub struct TunnelPeer {
    client: Arc<TunnelClient>,
    #[getset(get = "pub")]
    target: TunnelTarget,
    is_own_address: bool,
    /// The plan for the target's port, and the client's version when it was made.
    plan: ArcSwapOption<(u64, Arc<ConnectPlan>)>,
    state: Mutex<PeerState>,
    /// The edge of the latest connection.
    edge: ArcSwapOption<EdgeCounters>,
    /// The server's account, if its rules rejected the latest tunnel to the backend's port.
    denied_by: ArcSwapOption<String>,
    /// For relayed connections. A listener has one history for all of its backends.
    pub replies: ReplyHistory,
}

#[derive(Debug, Clone, Copy)]
enum PeerState {
    Unknown,
    /// Holds the port that worked.
    Confirmed(TunnelPort),
    Plaintext {
        reason: EdgeTransport,
        retry_at: Instant,
        backoff: Duration,
    },
}

enum TunnelOutcome {
    Open(Socket),
    Plaintext(EdgeTransport),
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
    pub(crate) may_share: bool,
    /// Replaces `deadline` once there is a shared tunnel.
    pub(crate) reply_deadline: Option<Instant>,
    pub(crate) deadline: Instant,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Denial(String);

/// Returns `true` if the server's access rules rejected the connection, which says nothing about its health.
pub fn is_denial(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Denial>())
}

/// Returns the outcome of a connection attempt that its client has waited for.
pub fn connect_outcome<T>(result: &io::Result<T>) -> Outcome {
    match result {
        Ok(_) => Outcome::Success,
        Err(error) if is_denial(error) => Outcome::Denied,
        Err(_) => Outcome::Refused,
    }
}

impl TunnelPeer {
    pub fn new(client: Arc<TunnelClient>, target: TunnelTarget) -> Arc<Self> {
        Arc::new(Self {
            client,
            is_own_address: is_local_address(target.address.ip()),
            target,
            plan: ArcSwapOption::empty(),
            state: Mutex::new(PeerState::Unknown),
            edge: ArcSwapOption::empty(),
            denied_by: ArcSwapOption::empty(),
            replies: ReplyHistory::default(),
        })
    }

    /// Returns `true` if the destination is known to be part of the mesh.
    pub fn is_meshed(&self) -> bool {
        !matches!(
            self.plan().action,
            ConnectAction::Direct | ConnectAction::Tunnel(TunnelPlan { membership: Membership::Unknown, .. })
        )
    }

    /// Returns `true` if the destination is known to be outside the mesh.
    pub(crate) fn is_direct(&self) -> bool {
        self.plan().action == ConnectAction::Direct
    }

    /// Returns `true` if the destination's sidecar also receives its plaintext connections.
    pub fn captures_plaintext(&self) -> bool {
        matches!(self.plan().action, ConnectAction::Tunnel(TunnelPlan { port: TunnelPort::Application, .. }))
    }

    /// Waits until a starting sidecar knows the backend, and has the certificate that a tunnel to it needs.
    pub async fn wait_for_identity(&self) {
        if self.is_meshed() {
            self.client.wait_for_identity().await;
        }
        self.look_up().await;
    }

    /// Returns `true` if existing plaintext connections may be reused. Also retries the tunnel if that is due.
    pub fn may_reuse_plaintext(self: &Arc<Self>) -> bool {
        match &self.plan().action {
            ConnectAction::Direct | ConnectAction::Plaintext(_) => true,
            ConnectAction::Refuse(_) => false,
            ConnectAction::Tunnel(tunnel) => {
                self.may_fall_back(tunnel)
                    && (self.plaintext_reason(tunnel).is_some() || tunnel.membership == Membership::Unknown)
            }
        }
    }

    /// Counts a request or a connection on the edge of the latest connection. A failure counts as denied while
    /// the backend rejects this pod.
    pub fn record(&self, protocol: EdgeProtocol, call: &CallOutcome<'_>) {
        if matches!(call.outcome, Outcome::Denied | Outcome::Refused | Outcome::GeneratedServerError)
            && let Some(server) = self.denied_by.load_full()
        {
            let edge = self.find_edge(protocol, EdgeTransport::Tls, server.to_string());
            return edge.record(&CallOutcome { outcome: Outcome::Denied, ..*call });
        }
        match &*self.edge.load() {
            Some(edge) => edge.record(call),
            None => self.record_without_edge(protocol, call),
        }
    }

    /// Counts a call that left the mesh, or for which no connection has been opened.
    #[cold]
    fn record_without_edge(&self, protocol: EdgeProtocol, call: &CallOutcome<'_>) {
        if let Some(edge) = self.direct_edge(protocol) {
            edge.record(call);
            // This saves further requests the table's lock. An edge that no peer holds can expire.
            if protocol == EdgeProtocol::Http {
                self.edge.store(Some(edge));
            }
        } else if call.outcome.is_failure() && !self.is_direct() {
            let transport =
                if self.is_meshed() { EdgeTransport::NoBackend } else { EdgeTransport::Plaintext };
            self.find_edge(protocol, transport, String::new()).record(call);
        }
    }

    /// Counts a plaintext connection as open. A tunnel counts itself.
    pub fn track_plaintext(&self, socket: &Socket) -> Option<OpenEdgeGuard> {
        if socket.as_tunnel().is_some() {
            return None;
        }
        Some(self.edge.load_full().or_else(|| self.direct_edge(EdgeProtocol::Tcp))?.track_connection())
    }

    /// Keeps the refusal of a destination outside the mesh in the report. Returns `None` for any other destination,
    /// and if its refusal is already being kept.
    pub fn track_closed_port(&self) -> Option<ClosedPortGuard> {
        self.direct_edge(EdgeProtocol::Tcp)?.track_closed_port()
    }

    /// Connects to the backend for a connection whose bytes are relayed unchanged. Counts only a failed
    /// attempt, because the outcome of any other depends on the reply.
    pub async fn connect_for_relay(self: &Arc<Self>, is_http: bool, limit: Duration) -> io::Result<Socket> {
        let address = self.target.address;
        let call = TunnelCall {
            port: address.port(),
            protocol: if is_http { TunnelProtocol::Http } else { TunnelProtocol::Opaque },
            counted_as: Some(EdgeProtocol::Tcp),
            may_share: true,
            reply_deadline: None,
            deadline: Instant::now() + limit,
        };
        let connect_directly = || async {
            let connected = timeout_at(call.deadline, connect_tcp(address, TcpOptions::default())).await;
            connected?.map(Socket::Tcp)
        };
        // The guard also counts an attempt that is canceled.
        let mut outcome = DropGuard::new(Outcome::Abandoned, |outcome| {
            if outcome != Outcome::Success {
                self.record(EdgeProtocol::Tcp, &outcome.into());
            }
        });
        let result = self.connect(call, connect_directly).await;
        *outcome = connect_outcome(&result);
        result
    }

    /// Connects through a tunnel, or by calling `connect_directly` if plaintext is allowed and necessary. A
    /// denial has the error kind `PermissionDenied`.
    pub(crate) async fn connect<F: Future<Output = io::Result<Socket>>>(
        self: &Arc<Self>,
        call: TunnelCall,
        connect_directly: impl Fn() -> F,
    ) -> io::Result<Socket> {
        let _ = timeout(call.deadline.saturating_duration_since(Instant::now()) / 2, self.look_up()).await;
        let plan = match call.port == self.target.address.port() {
            true => self.plan(),
            false => Arc::new(self.client.plan(&self.target, call.port, self.is_own_address)),
        };
        let reason = match &plan.action {
            ConnectAction::Direct => return connect_directly().await,
            ConnectAction::Plaintext(reason) => *reason,
            ConnectAction::Refuse(cause) => {
                if self.client.log_throttle.should_log() {
                    tracing::warn!(destination = %self.target.address, "refusing a call: {cause}");
                }
                return Err(self.record_unsent(io::Error::new(io::ErrorKind::HostUnreachable, *cause)));
            }
            ConnectAction::Tunnel(tunnel) => match self.try_tunnel(call, tunnel).await? {
                TunnelOutcome::Open(socket) => return Ok(socket),
                TunnelOutcome::Plaintext(reason) => reason,
            },
        };
        let socket = connect_directly().await.inspect_err(|_| self.end_fallback())?;
        self.switch_edge(call, reason, String::new());
        Ok(socket)
    }

    async fn look_up(&self) {
        if !self.is_own_address || !self.target.service.is_empty() {
            self.client.lookups.get_address(self.target.address.ip()).await;
        }
    }

    fn plan(&self) -> Arc<ConnectPlan> {
        let version = self.client.version();
        let cached = self.plan.load();
        if let Some((_, plan)) = cached.as_deref().filter(|(made_at, _)| *made_at == version) {
            return Arc::clone(plan);
        }
        let plan = Arc::new(self.client.plan(&self.target, self.target.address.port(), self.is_own_address));
        if cached.as_deref().is_some_and(|(_, previous)| *previous != plan) {
            self.end_fallback();
        }
        if plan.action == ConnectAction::Direct {
            *self.state.lock() = PeerState::Unknown;
            self.edge.store(None);
            self.denied_by.store(None);
        }
        self.plan.store(Some(Arc::new((version, Arc::clone(&plan)))));
        plan
    }

    async fn try_tunnel(self: &Arc<Self>, call: TunnelCall, plan: &TunnelPlan) -> io::Result<TunnelOutcome> {
        let may_fall_back = self.may_fall_back(plan);
        if let Some(reason) = may_fall_back.then(|| self.plaintext_reason(plan)).flatten() {
            return Ok(TunnelOutcome::Plaintext(reason));
        }
        let has_own_port = plan.port == TunnelPort::Sidecar;
        let TunnelFailure { reason, error } =
            match self.open_tunnel(call, plan, may_fall_back && has_own_port).await {
                Ok(answered) => return self.establish(call, answered).map(TunnelOutcome::Open),
                Err(failure) => failure,
            };
        let is_handshake = reason == EdgeTransport::HandshakeFailed;
        // Plaintext to the same port meets the same firewall and the same sidecar, so it helps only if a
        // certificate is at fault.
        let can_help = has_own_port || is_handshake && error.kind() != io::ErrorKind::TimedOut;
        // Something answered on the sidecar's port, so the address is not outside the mesh after all.
        let is_forbidden = is_handshake && !self.client.allows_downgrade();
        // A health check has little time for its handshake, so its failure must not downgrade the calls.
        let is_only_check = is_handshake && call.counted_as.is_none();
        match self.may_fall_back(plan)
            && can_help
            && !is_forbidden
            && (is_only_check || self.fall_back(reason, &error))
        {
            true => Ok(TunnelOutcome::Plaintext(reason)),
            false => Err(self.record_unsent(error)),
        }
    }

    /// Keeps a call that was never sent from being counted with earlier plaintext calls.
    fn record_unsent(&self, error: io::Error) -> io::Error {
        if !self.client.allows_downgrade() && !matches!(*self.state.lock(), PeerState::Confirmed(_)) {
            self.edge.store(None);
        }
        error
    }

    fn may_fall_back(&self, plan: &TunnelPlan) -> bool {
        let is_allowed = match plan.membership {
            Membership::Meshed => self.client.allows_downgrade(),
            Membership::Endpoint => !self.client.is_strict(),
            Membership::Unknown => true,
        };
        is_allowed
            && !matches!(*self.state.lock(), PeerState::Confirmed(_))
            && !plan.pod_uid.as_ref().is_some_and(|uid| self.client.is_confirmed(uid))
    }

    /// Returns why the tunnel is not in use, and retries it in the background if that is due.
    fn plaintext_reason(self: &Arc<Self>, plan: &TunnelPlan) -> Option<EdgeTransport> {
        let PeerState::Plaintext { reason, retry_at, backoff } = &mut *self.state.lock() else { return None };
        let now = Instant::now();
        if now >= *retry_at {
            *backoff = MAX_RETRY_BACKOFF.min(*backoff * 2);
            *retry_at = now + *backoff;
            let (peer, plan) = (Arc::clone(self), plan.clone());
            let deadline = now + BACKGROUND_RETRY_TIMEOUT;
            let port = if plan.port == TunnelPort::Application { self.target.address.port() } else { 0 };
            let call = TunnelCall {
                port,
                protocol: TunnelProtocol::Probe,
                counted_as: None,
                may_share: port != 0,
                reply_deadline: None,
                deadline,
            };
            tokio::spawn(async move { drop(peer.open_tunnel(call, &plan, false).await) });
        }
        Some(*reason)
    }

    /// Makes the next connection try the tunnel again.
    fn end_fallback(&self) {
        let mut state = self.state.lock();
        if matches!(*state, PeerState::Plaintext { .. }) {
            *state = PeerState::Unknown;
        }
    }

    /// Switches to plaintext. Returns `false` if another connection has confirmed the tunnel in the meantime.
    fn fall_back(&self, reason: EdgeTransport, error: &io::Error) -> bool {
        let mut state = self.state.lock();
        if matches!(*state, PeerState::Confirmed(_)) {
            return false;
        }
        if matches!(*state, PeerState::Unknown) && self.client.fallback_log_throttle.should_log() {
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
        plan: &TunnelPlan,
        gives_up_early: bool,
    ) -> Result<AnsweredTunnel, TunnelFailure> {
        let TunnelTarget { address, pod_uid, .. } = &self.target;
        let header = TunnelHeader {
            port: call.port,
            protocol: call.protocol,
            service: self.plan().service.to_string(),
            pod_uid: pod_uid.as_deref().map(str::to_owned),
            is_health_check: call.counted_as.is_none(),
            is_pooled: call.protocol == TunnelProtocol::Http && call.counted_as == Some(EdgeProtocol::Http),
        };
        let first_port = match *self.state.lock() {
            PeerState::Confirmed(port) if plan.tries_both_ports => port,
            _ => plan.port,
        };
        let plan = TunnelPlan { port: first_port, ..plan.clone() };
        // Leave half of the time for a plaintext connection.
        let reserved = gives_up_early.then(|| call.deadline.saturating_duration_since(Instant::now()) / 2);
        let request = DialRequest {
            ip: address.ip(),
            plan: &plan,
            header: &header,
            deadline: call.deadline - reserved.unwrap_or_default(),
            reply_deadline: call.reply_deadline,
            gives_up_early,
            may_share: call.may_share && !plan.is_cluster_ip,
        };
        let answered = self.client.pool.open(request).await;
        if call.port == address.port() {
            let denial = answered.as_ref().ok().filter(|answered| answered.reply == TunnelReply::Denied);
            self.denied_by.store(denial.map(|denial| Arc::new(denial.server.to_string())));
        }
        let answered = answered?;
        let has_worked = answered.reply == TunnelReply::Accepted && call.counted_as.is_some();
        *self.state.lock() = PeerState::Confirmed(if has_worked { answered.port } else { first_port });
        if let Some(uid) = &plan.pod_uid {
            self.client.confirm(uid);
        }
        Ok(answered)
    }

    fn establish(&self, call: TunnelCall, answered: AnsweredTunnel) -> io::Result<Socket> {
        let AnsweredTunnel { transport, server, reply, .. } = answered;
        let port = call.port;
        let edge = self.switch_edge(call, EdgeTransport::Tls, server.to_string());
        let (kind, message) = match reply {
            TunnelReply::Accepted => {
                let open = edge.as_ref().map(EdgeCounters::track_connection);
                return Ok(Socket::Tunnel(Tunnel::new(transport, None, open)));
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
            TunnelReply::Overloaded => (
                io::ErrorKind::ResourceBusy,
                format!("the sidecar of {server} is overloaded; raise its memory limit or add replicas"),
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

    /// Returns the edge of a destination that is outside the mesh, unless it is this pod or a sidecar's own port.
    fn direct_edge(&self, protocol: EdgeProtocol) -> Option<Arc<EdgeCounters>> {
        let is_sidecar_port = (ADMIN_PORT..=MESH_REDIRECT_PORT).contains(&self.target.address.port());
        (self.is_direct() && !self.is_own_address && !is_sidecar_port)
            .then(|| self.find_edge(protocol, EdgeTransport::Plaintext, String::new()))
    }

    fn find_edge(&self, protocol: EdgeProtocol, transport: EdgeTransport, peer: String) -> Arc<EdgeCounters> {
        let service = self.plan().service.to_string();
        let peer =
            if peer.is_empty() && service.is_empty() { self.target.address.ip().to_string() } else { peer };
        self.client.edges.get(EdgeKey {
            direction: Direction::Outbound,
            peer,
            service,
            port: self.target.address.port(),
            protocol,
            transport,
        })
    }
}
