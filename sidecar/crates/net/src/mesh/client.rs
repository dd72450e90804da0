//! Opens tunnels, and holds the settings that all of this pod's outbound calls share.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    fmt, io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use crds::{
    config::MeshMode,
    mesh::{
        Direction, EdgeKey, EdgeProtocol, EdgeTransport,
        lookup::{LookupAnswer, LookupKey},
    },
    units::AccountPattern,
};
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;

use super::{
    ALPN, EdgeCounters, EdgeTable, Lookups, SAME_PORT_ALPN, TunnelHeader, TunnelReply, TunnelTarget,
    plan::{ConnectAction, ConnectPlan, PlanInput, TunnelPlan, TunnelPort},
};
use crate::{
    AsyncTcpStream, Keepalive,
    connect_tcp::{TcpOptions, connect_tcp},
    limits::LogThrottle,
    tls::{Account, MutualTls, TrustedPeers, WorkloadIdentity, explain_handshake_error},
    tls_session::TlsSession,
};

/// How long a port may take to accept a TCP connection if there is an alternative. The peer's
/// kernel answers this, so a busy sidecar does not cause a fallback.
const FALLBACK_CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// How long after startup health checks wait for the first certificate.
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of pods that are remembered as having a tunnel. The oldest are forgotten first.
const MAX_CONFIRMED_PODS: usize = 8192;
/// The cache of TLS configurations is emptied at this size.
const MAX_TLS_CONFIGS: usize = 1024;
/// If a ClientHello is late, the server takes the connection for plaintext and may send its application's
/// greeting. The tunnel is then opened again.
const MAX_HANDSHAKE_ATTEMPTS: usize = 3;

/// The client side of all tunnels from this pod.
pub struct TunnelClient {
    identity: WorkloadIdentity,
    identity_deadline: Instant,
    port: u16,
    pub(super) edges: Arc<EdgeTable>,
    is_strict: AtomicBool,
    /// The directory's Services, as `NAMESPACE/NAME`.
    services: ArcSwap<HashSet<Arc<str>>>,
    lookups: Arc<Lookups>,
    config_version: AtomicU64,
    tls_by_server: Mutex<HashMap<(Option<AccountPattern>, TunnelPort), MutualTls>>,
    confirmed_pods: Mutex<ConfirmedPods>,
    pub(super) log_throttle: LogThrottle,
    pub(super) fallback_log_throttle: LogThrottle,
}

/// The UIDs of the pods that have answered a tunnel. They outlive the backend, which is removed while its
/// pod is not ready.
#[derive(Default)]
struct ConfirmedPods {
    uids: HashSet<Arc<str>>,
    oldest_first: VecDeque<Arc<str>>,
}

/// A tunnel that a sidecar has answered.
pub(super) struct AnsweredTunnel {
    pub(super) session: TlsSession<AsyncTcpStream>,
    pub(super) server: Account,
    pub(super) reply: TunnelReply,
    pub(super) port: TunnelPort,
}

/// Why no sidecar answered a tunnel.
pub(super) struct TunnelFailure {
    pub(super) reason: EdgeTransport,
    pub(super) error: io::Error,
}

impl TunnelClient {
    /// Creates a client for sidecars that accept tunnels on `port`.
    pub fn new(identity: WorkloadIdentity, port: u16, edges: Arc<EdgeTable>, lookups: Arc<Lookups>) -> Self {
        Self {
            identity,
            identity_deadline: Instant::now() + IDENTITY_TIMEOUT,
            port,
            edges,
            is_strict: AtomicBool::new(false),
            services: ArcSwap::default(),
            lookups,
            config_version: AtomicU64::new(0),
            tls_by_server: Mutex::default(),
            confirmed_pods: Mutex::default(),
            log_throttle: LogThrottle::default(),
            fallback_log_throttle: LogThrottle::default(),
        }
    }

    /// Sets the mode and the directory's Services, as `NAMESPACE/NAME`.
    pub fn configure(&self, mode: MeshMode, services: HashSet<Arc<str>>) {
        self.services.store(Arc::new(services));
        self.is_strict.store(mode == MeshMode::Strict, Ordering::Relaxed);
        self.config_version.fetch_add(1, Ordering::AcqRel);
    }

    pub fn lookups(&self) -> &Arc<Lookups> {
        &self.lookups
    }

    /// Returns a number that increases whenever [`Self::plan`] may give another result.
    pub(super) fn version(&self) -> u64 {
        self.config_version.load(Ordering::Acquire) + self.lookups.version()
    }

    /// Decides how to reach `port` on a target, from the answers that have arrived so far.
    pub(super) fn plan(&self, target: &TunnelTarget, port: u16, is_own_address: bool) -> ConnectPlan {
        let ip = target.address.ip();
        let lookup =
            self.lookups.covers(ip).then(|| self.lookups.subscribe(LookupKey::Address(ip)).borrow().clone());
        let input = PlanInput {
            target,
            port,
            answer: lookup.as_ref().map_or(Some(&LookupAnswer::Unknown), |lookup| lookup.answer()),
            is_answer_current: lookup
                .as_ref()
                .is_none_or(|lookup| lookup.is_current && self.lookups.is_up_to_date()),
            cluster: &self.lookups.cluster(),
            namespace: &self.account().map(|account| account.namespace).unwrap_or_default(),
            is_member: self.has_service(&target.service),
            is_own_address,
            is_strict: self.is_strict(),
        };
        input.plan()
    }

    pub fn can_tunnel_to_cluster_ip(&self, address: SocketAddr) -> bool {
        let target = TunnelTarget { is_cluster_ip: true, ..TunnelTarget::for_address(address) };
        matches!(self.plan(&target, address.port(), false).action, ConnectAction::Tunnel(_))
    }

    /// Returns the edge for calls that reach no backend, or `None` if the Service is not in the mesh.
    pub fn unsent_edge(&self, service: &str, port: u16, protocol: EdgeProtocol) -> Option<Arc<EdgeCounters>> {
        self.has_service(service).then(|| {
            self.edges.get(EdgeKey {
                direction: Direction::Outbound,
                peer: String::new(),
                service: service.to_owned(),
                port,
                protocol,
                transport: EdgeTransport::NoBackend,
            })
        })
    }

    pub(super) fn is_strict(&self) -> bool {
        self.is_strict.load(Ordering::Relaxed)
    }

    /// Returns `true` if the Service is in the directory, or was only left out because that is too large.
    fn has_service(&self, service: &str) -> bool {
        let is_left_out_member = || {
            self.lookups.subscribe_to_service(service).is_some_and(|subscription| {
                matches!(subscription.borrow().answer(), Some(LookupAnswer::Service(record)) if record.is_member)
            })
        };
        self.services.load().contains(service) || !service.is_empty() && is_left_out_member()
    }

    pub(super) fn account(&self) -> Option<Account> {
        self.identity.account()
    }

    pub(super) async fn wait_for_identity(&self) {
        let mut changes = self.identity.subscribe();
        let issued = async { while self.account().is_none() && changes.changed().await.is_ok() {} };
        // After the deadline, the tunnel's error names the missing certificate.
        let _ = timeout_at(self.identity_deadline, issued).await;
    }

    pub(super) fn is_confirmed(&self, pod_uid: &str) -> bool {
        self.confirmed_pods.lock().uids.contains(pod_uid)
    }

    pub(super) fn confirm(&self, pod_uid: &Arc<str>) {
        let mut pods = self.confirmed_pods.lock();
        if pods.uids.insert(Arc::clone(pod_uid)) {
            pods.oldest_first.push_back(Arc::clone(pod_uid));
        }
        if pods.uids.len() > MAX_CONFIRMED_PODS
            && let Some(oldest) = pods.oldest_first.pop_front()
        {
            pods.uids.remove(&oldest);
        }
    }

    /// Opens a tunnel to the sidecar at `ip`. With `gives_up_early`, it leaves enough time for a plaintext
    /// connection to succeed before `deadline`.
    pub(super) async fn open(
        &self,
        ip: IpAddr,
        plan: &TunnelPlan,
        header: &TunnelHeader,
        mut deadline: Instant,
        gives_up_early: bool,
    ) -> Result<AnsweredTunnel, TunnelFailure> {
        let mut connect_deadline = deadline;
        if gives_up_early {
            let now = Instant::now();
            deadline = now + deadline.saturating_duration_since(now) / 2;
            connect_deadline = deadline.min(now + FALLBACK_CONNECT_TIMEOUT);
        }
        // Without a certificate, the application would get an empty connection.
        if plan.port == TunnelPort::Application
            && let Err(error) = self.tls_config(plan.server.clone(), plan.port)
        {
            return Err(TunnelFailure::new(EdgeTransport::HandshakeFailed, header.port, &error, ""));
        }
        let mut attempts = 0;
        loop {
            let connected = timeout_at(connect_deadline, self.connect(ip, plan, header)).await;
            let (socket, port) =
                connected.unwrap_or_else(|_| Err(timed_out("no response"))).map_err(|error| {
                    let (reason, remedy) = match (error.kind(), plan.port) {
                        (io::ErrorKind::ConnectionRefused, TunnelPort::Sidecar) => {
                            (EdgeTransport::Refused, "; check that the pod has a meshed sidecar")
                        }
                        (io::ErrorKind::ConnectionRefused, TunnelPort::Application) => {
                            (EdgeTransport::Refused, "; check that the application listens on its pod IP")
                        }
                        _ => (EdgeTransport::Blocked, "; check that NetworkPolicies allow it"),
                    };
                    TunnelFailure::new(reason, self.port_number(plan.port, header), &error, remedy)
                })?;
            attempts += 1;
            let error = match timeout_at(deadline, self.handshake(socket, ip, port, plan, header)).await {
                Ok(Ok(answered)) => return Ok(answered),
                Ok(Err(error)) => error,
                Err(_) => timed_out("the peer accepted the connection but did not answer"),
            };
            let may_be_greeting =
                port == TunnelPort::Application && error.kind() == io::ErrorKind::InvalidData;
            if !may_be_greeting || attempts == MAX_HANDSHAKE_ATTEMPTS {
                return Err(TunnelFailure::new(
                    EdgeTransport::HandshakeFailed,
                    self.port_number(port, header),
                    &error,
                    "",
                ));
            }
        }
    }

    /// Connects to the plan's port, or else to the other one. An error is that of the plan's port.
    async fn connect(
        &self,
        ip: IpAddr,
        plan: &TunnelPlan,
        header: &TunnelHeader,
    ) -> io::Result<(AsyncTcpStream, TunnelPort)> {
        let connect = |port| async move {
            let options = TcpOptions { delays_ack: port == TunnelPort::Application, ..TcpOptions::default() };
            Ok((connect_tcp(SocketAddr::new(ip, self.port_number(port, header)), options).await?, port))
        };
        let mut first = pin!(connect(plan.port));
        if !plan.tries_both_ports {
            return first.await;
        }
        let second = connect(plan.port.other());
        match timeout(FALLBACK_CONNECT_TIMEOUT, &mut first).await {
            Ok(Ok(connected)) => Ok(connected),
            // Some enforcers of NetworkPolicies reject packets instead of dropping them.
            Ok(Err(error)) => {
                timeout(FALLBACK_CONNECT_TIMEOUT, second).await.ok().and_then(Result::ok).ok_or(error)
            }
            Err(_) => tokio::select! {
                biased;
                result = first => result,
                Ok(connected) = second => Ok(connected),
            },
        }
    }

    fn port_number(&self, port: TunnelPort, header: &TunnelHeader) -> u16 {
        if port == TunnelPort::Application { header.port } else { self.port }
    }

    async fn handshake(
        &self,
        socket: AsyncTcpStream,
        ip: IpAddr,
        port: TunnelPort,
        plan: &TunnelPlan,
        header: &TunnelHeader,
    ) -> io::Result<AnsweredTunnel> {
        Keepalive::default().enable(&socket)?;
        let connector = TlsConnector::from(self.tls_config(plan.server.clone(), port)?);
        let stream =
            connector.connect(ServerName::from(ip), socket).await.map_err(explain_handshake_error)?;
        let mut session = TlsSession::new(stream.into());
        let invalid = |message| io::Error::new(io::ErrorKind::InvalidData, message);
        let server = session.peer_certificates().first().and_then(Account::from_certificate);
        let server = server.filter(|_| session.alpn().is_some());
        let server = server.ok_or_else(|| invalid("the peer does not serve mesh tunnels (ALPN)"))?;
        session.write_all(&header.encode()?).await?;
        session.flush().await?;
        let reply = TunnelReply::from_byte(session.read_u8().await?);
        Ok(AnsweredTunnel {
            session,
            server,
            port,
            reply: reply.ok_or_else(|| invalid("the reply is unknown"))?,
        })
    }

    fn tls_config(&self, server: Option<AccountPattern>, port: TunnelPort) -> io::Result<Arc<ClientConfig>> {
        let mut configs = self.tls_by_server.lock();
        if configs.len() >= MAX_TLS_CONFIGS {
            configs.clear();
        }
        let tls = configs.entry((server, port)).or_insert_with_key(|(server, _)| {
            let trusted = server
                .clone()
                .map_or(TrustedPeers::AnyAccount, |server| TrustedPeers::Accounts(vec![server]));
            let alpn = if port == TunnelPort::Application { SAME_PORT_ALPN } else { ALPN };
            MutualTls::new(self.identity.clone(), trusted, alpn)
        });
        tls.client_config().map_err(io::Error::other)
    }
}

impl TunnelFailure {
    fn new(reason: EdgeTransport, port: u16, error: &io::Error, remedy: &str) -> Self {
        // Callers take `PermissionDenied` for a denial by the peer's rules, not for one by a local firewall.
        let kind = match error.kind() {
            io::ErrorKind::PermissionDenied => io::ErrorKind::NetworkUnreachable,
            kind => kind,
        };
        let message = format!("no mesh tunnel on port {port}: {error}{remedy}");
        Self { reason, error: io::Error::new(kind, message) }
    }
}

fn timed_out(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, message)
}

impl fmt::Debug for TunnelClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TunnelClient").field("port", &self.port).finish_non_exhaustive()
    }
}

/// Compares by identity, since a sidecar has only one client.
impl PartialEq for TunnelClient {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for TunnelClient {}
