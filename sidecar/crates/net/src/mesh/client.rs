//! Opens tunnels, and holds the settings that all of this pod's outbound calls share.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use crds::{
    config::MeshMode,
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
    units::AccountPattern,
};
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout_at},
};
use tokio_rustls::TlsConnector;

use super::{ALPN, EdgeCounters, EdgeTable, TunnelHeader, TunnelReply};
use crate::{
    AsyncTcpStream, Keepalive,
    connect_tcp::connect_tcp,
    limits::LogThrottle,
    tls::{Account, MutualTls, TrustedPeers, WorkloadIdentity, explain_handshake_error},
    tls_session::TlsSession,
};

/// How long the tunnel port may take to accept a TCP connection if plaintext is an alternative. The peer's
/// kernel answers this, so a busy sidecar does not cause a fallback.
const FALLBACK_CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// How long after startup health checks wait for the first certificate.
const IDENTITY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of pods that are remembered as having a tunnel. The oldest are forgotten first.
const MAX_CONFIRMED_PODS: usize = 8192;

/// The client side of all tunnels from this pod.
pub struct TunnelClient {
    identity: WorkloadIdentity,
    identity_deadline: Instant,
    port: u16,
    pub(super) edges: Arc<EdgeTable>,
    is_strict: AtomicBool,
    /// The mesh's Services, as `NAMESPACE/NAME`.
    services: ArcSwap<HashSet<Arc<str>>>,
    tls_by_namespace: Mutex<HashMap<String, MutualTls>>,
    confirmed_pods: Mutex<ConfirmedPods>,
    pub(super) log_throttle: LogThrottle,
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
}

/// Why no sidecar answered a tunnel.
pub(super) struct TunnelFailure {
    pub(super) reason: EdgeTransport,
    pub(super) error: io::Error,
}

impl TunnelClient {
    /// Creates a client for sidecars that accept tunnels on `port`.
    pub fn new(identity: WorkloadIdentity, port: u16, edges: Arc<EdgeTable>) -> Self {
        Self {
            identity,
            identity_deadline: Instant::now() + IDENTITY_TIMEOUT,
            port,
            edges,
            is_strict: AtomicBool::new(false),
            services: ArcSwap::default(),
            tls_by_namespace: Mutex::default(),
            confirmed_pods: Mutex::default(),
            log_throttle: LogThrottle::default(),
        }
    }

    /// Sets the mode and the Services, as `NAMESPACE/NAME`, that are called through tunnels.
    pub fn configure(&self, mode: MeshMode, services: HashSet<Arc<str>>) {
        self.services.store(Arc::new(services));
        self.is_strict.store(mode == MeshMode::Strict, Ordering::Relaxed);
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

    pub(super) fn has_service(&self, service: &str) -> bool {
        self.services.load().contains(service)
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

    /// Opens a tunnel to the sidecar at `ip`, which must be in the namespace of the header's Service. With
    /// `may_fall_back`, it gives up early enough for a plaintext connection to succeed before `deadline`.
    pub(super) async fn open(
        &self,
        ip: IpAddr,
        header: &TunnelHeader,
        mut deadline: Instant,
        may_fall_back: bool,
    ) -> Result<AnsweredTunnel, TunnelFailure> {
        let mut connect_deadline = deadline;
        if may_fall_back {
            let now = Instant::now();
            deadline = now + deadline.saturating_duration_since(now) / 2;
            connect_deadline = deadline.min(now + FALLBACK_CONNECT_TIMEOUT);
        }
        let address = SocketAddr::new(ip, self.port);
        let connected =
            timeout_at(connect_deadline, connect_tcp(&address.into(), address, None, false)).await;
        let socket =
            connected.unwrap_or_else(|_| Err(timed_out("no response"))).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::ConnectionRefused => self.failure(
                        EdgeTransport::Refused,
                        &error,
                        "; check that the pod has a meshed sidecar",
                    ),
                    _ => {
                        self.failure(EdgeTransport::Blocked, &error, "; check that NetworkPolicies allow it")
                    }
                }
            })?;
        let answered = timeout_at(deadline, self.handshake(socket, ip, header)).await;
        answered
            .unwrap_or_else(|_| Err(timed_out("the peer accepted the connection but did not answer")))
            .map_err(|error| self.failure(EdgeTransport::HandshakeFailed, &error, ""))
    }

    async fn handshake(
        &self,
        socket: AsyncTcpStream,
        ip: IpAddr,
        header: &TunnelHeader,
    ) -> io::Result<AnsweredTunnel> {
        Keepalive::default().enable(&socket)?;
        let namespace = header.service.split('/').next().unwrap_or_default();
        let connector = TlsConnector::from(self.tls_config(namespace)?);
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
        Ok(AnsweredTunnel { session, server, reply: reply.ok_or_else(|| invalid("the reply is unknown"))? })
    }

    fn tls_config(&self, namespace: &str) -> io::Result<Arc<ClientConfig>> {
        let mut configs = self.tls_by_namespace.lock();
        let tls = configs.entry(namespace.to_owned()).or_insert_with(|| {
            let trusted = TrustedPeers::Accounts(vec![AccountPattern::for_namespace(namespace)]);
            MutualTls::new(self.identity.clone(), trusted, ALPN)
        });
        tls.client_config().map_err(io::Error::other)
    }

    fn failure(&self, reason: EdgeTransport, error: &io::Error, remedy: &str) -> TunnelFailure {
        // Callers take `PermissionDenied` for a denial by the peer's rules, not for one by a local firewall.
        let kind = match error.kind() {
            io::ErrorKind::PermissionDenied => io::ErrorKind::NetworkUnreachable,
            kind => kind,
        };
        let message = format!("no mesh tunnel on port {}: {error}{remedy}", self.port);
        TunnelFailure { reason, error: io::Error::new(kind, message) }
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
