//! Opens a new tunnel: connects to one of the peer's ports, and performs the handshake.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use crds::{mesh::EdgeTransport, units::AccountPattern};
use parking_lot::Mutex;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout, timeout_at},
};
use tokio_rustls::TlsConnector;

use super::{
    SAME_PORT_ALPN, SHARED_ALPN, SIDECAR_PORT_ALPN, TunnelHeader, TunnelReply,
    plan::{TunnelPlan, TunnelPort},
    shared::{Handshake, SharedTunnel, TunnelDriver, TunnelSet},
    tunnel::TunnelTransport,
};
use crate::{
    AsyncTcpStream, Keepalive,
    connect_tcp::{TcpOptions, connect_tcp},
    tls::{Account, MutualTls, TrustedPeers, WorkloadIdentity, explain_handshake_error},
    tls_session::TlsSession,
};

/// How long a port may take to accept a TCP connection if there is an alternative. The peer's
/// kernel answers this, so a busy sidecar does not cause a fallback.
const FALLBACK_CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// The cache of TLS configurations is emptied at this size.
const MAX_TLS_CONFIGS: usize = 1024;
/// If a ClientHello is late, the server takes the connection for plaintext and may send its application's
/// greeting. The tunnel is then opened again.
const MAX_HANDSHAKE_ATTEMPTS: usize = 3;

/// The expected server, and the ALPN protocols to offer.
type TlsConfigKey = (Option<AccountPattern>, Vec<&'static [u8]>);

pub(super) struct Dialer {
    pub(super) identity: WorkloadIdentity,
    pub(super) tunnels: Arc<TunnelSet>,
    sidecar_port: u16,
    tls_configs: Mutex<HashMap<TlsConfigKey, MutualTls>>,
}

/// A connection that needs a tunnel.
#[derive(Clone, Copy)]
pub(super) struct DialRequest<'a> {
    pub(super) ip: IpAddr,
    pub(super) plan: &'a TunnelPlan,
    pub(super) header: &'a TunnelHeader,
    pub(super) deadline: Instant,
    pub(super) reply_deadline: Option<Instant>,
    /// Whether plaintext is an alternative, so that a blocked port should not delay the call for long.
    pub(super) gives_up_early: bool,
    pub(super) may_share: bool,
}

pub(super) enum DialedTunnel {
    Shared(Arc<SharedTunnel>, TunnelPort),
    Dedicated(AnsweredTunnel),
}

/// A connection whose header a sidecar has answered.
pub(super) struct AnsweredTunnel {
    pub(super) transport: TunnelTransport,
    pub(super) server: Account,
    pub(super) reply: TunnelReply,
    pub(super) port: TunnelPort,
}

/// Why no sidecar answered a tunnel.
pub(super) struct TunnelFailure {
    pub(super) reason: EdgeTransport,
    pub(super) error: io::Error,
}

impl Dialer {
    pub(super) fn new(identity: WorkloadIdentity, sidecar_port: u16) -> Self {
        Self { identity, sidecar_port, tunnels: Arc::default(), tls_configs: Mutex::default() }
    }

    /// Calls `on_connect` when the peer has accepted the TCP connection.
    pub(super) async fn dial(
        &self,
        request: DialRequest<'_>,
        on_connect: impl Fn(),
    ) -> Result<DialedTunnel, TunnelFailure> {
        let DialRequest { plan, deadline, .. } = request;
        let connect_deadline = match request.gives_up_early {
            true => deadline.min(Instant::now() + FALLBACK_CONNECT_TIMEOUT),
            false => deadline,
        };
        let handshake_failure = |port, error| {
            TunnelFailure::new(EdgeTransport::HandshakeFailed, self.address(request, port), &error, "")
        };
        // Without a certificate, the application would get an empty connection.
        if plan.port == TunnelPort::Application {
            self.tls_config(request, plan.port).map_err(|error| handshake_failure(plan.port, error))?;
        }
        let mut attempts = 0;
        loop {
            let connected = timeout_at(connect_deadline, self.connect(request)).await;
            let (socket, port) = connected
                .map_err(|_| self.connect_timeout(request))?
                .map_err(|error| self.connect_failure(request, &error))?;
            on_connect();
            attempts += 1;
            let error = match timeout_at(deadline, self.handshake(socket, port, request)).await {
                Ok(Ok(dialed)) => return Ok(dialed),
                Ok(Err(error)) => error,
                Err(_) => no_answer(),
            };
            let may_be_greeting =
                port == TunnelPort::Application && error.kind() == io::ErrorKind::InvalidData;
            if !may_be_greeting || attempts == MAX_HANDSHAKE_ATTEMPTS {
                return Err(handshake_failure(port, error));
            }
        }
    }

    pub(super) fn address(&self, request: DialRequest<'_>, port: TunnelPort) -> SocketAddr {
        let port = if port == TunnelPort::Application { request.header.port } else { self.sidecar_port };
        SocketAddr::new(request.ip, port)
    }

    /// Connects to the plan's port, or else to the other one. An error is that of the plan's port.
    async fn connect(&self, request: DialRequest<'_>) -> io::Result<(AsyncTcpStream, TunnelPort)> {
        let connect = |port| async move {
            let options = TcpOptions {
                delays_ack: port == TunnelPort::Application,
                is_shared_tunnel: request.may_share,
                ..TcpOptions::default()
            };
            Ok((connect_tcp(self.address(request, port), options).await?, port))
        };
        let mut first = pin!(connect(request.plan.port));
        if !request.plan.tries_both_ports {
            return first.await;
        }
        let second = connect(request.plan.port.other());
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

    pub(super) fn connect_timeout(&self, request: DialRequest<'_>) -> TunnelFailure {
        self.connect_failure(request, &io::Error::new(io::ErrorKind::TimedOut, "no response"))
    }

    fn connect_failure(&self, request: DialRequest<'_>, error: &io::Error) -> TunnelFailure {
        let (reason, remedy) = match (error.kind(), request.plan.port) {
            (io::ErrorKind::ConnectionRefused, TunnelPort::Sidecar) => {
                (EdgeTransport::Refused, "; check that the pod has a meshed sidecar")
            }
            (io::ErrorKind::ConnectionRefused, TunnelPort::Application) => {
                (EdgeTransport::Refused, "; check that the application listens on its pod IP")
            }
            _ => (EdgeTransport::Blocked, "; check that NetworkPolicies allow it"),
        };
        TunnelFailure::new(reason, self.address(request, request.plan.port), error, remedy)
    }

    async fn handshake(
        &self,
        socket: AsyncTcpStream,
        port: TunnelPort,
        request: DialRequest<'_>,
    ) -> io::Result<DialedTunnel> {
        Keepalive::MESH.enable(&socket)?;
        let credentials = self.identity.current();
        let connector = TlsConnector::from(self.tls_config(request, port)?);
        let stream =
            connector.connect(ServerName::from(request.ip), socket).await.map_err(explain_handshake_error)?;
        let handshake = Handshake::new(stream.get_ref().1, credentials)?;
        self.tunnels.count_handshake();
        if stream.get_ref().1.alpn_protocol() == Some(SHARED_ALPN) {
            let (socket, tls) = stream.into_inner();
            let driver = TunnelDriver::new(socket, tls.into(), handshake, &self.tunnels)?;
            let tunnel = Arc::clone(&driver.tunnel);
            // The streams report the driver's error.
            tokio::spawn(driver.run(|_, _| {}));
            return Ok(DialedTunnel::Shared(tunnel, port));
        }
        let mut session = Box::new(TlsSession::new(stream.into()));
        session.write_all(&request.header.encode()?).await?;
        session.flush().await?;
        let reply = TunnelReply::from_byte(session.read_u8().await?)
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the reply is unknown"))?;
        let transport = TunnelTransport::Dedicated(session);
        Ok(DialedTunnel::Dedicated(AnsweredTunnel { transport, server: handshake.peer, reply, port }))
    }

    fn tls_config(&self, request: DialRequest<'_>, port: TunnelPort) -> io::Result<Arc<ClientConfig>> {
        let dedicated = if port == TunnelPort::Application { SAME_PORT_ALPN } else { SIDECAR_PORT_ALPN };
        let alpn = if request.may_share { vec![SHARED_ALPN, dedicated] } else { vec![dedicated] };
        let mut configs = self.tls_configs.lock();
        if configs.len() >= MAX_TLS_CONFIGS {
            configs.clear();
        }
        let tls = configs.entry((request.plan.server.clone(), alpn)).or_insert_with_key(|(server, alpn)| {
            let trusted = server
                .clone()
                .map_or(TrustedPeers::AnyAccount, |server| TrustedPeers::Accounts(vec![server]));
            MutualTls::new(self.identity.clone(), trusted, alpn).prefer_post_quantum()
        });
        tls.client_config().map_err(io::Error::other)
    }
}

impl TunnelFailure {
    pub(super) fn new(reason: EdgeTransport, address: SocketAddr, error: &io::Error, remedy: &str) -> Self {
        // Callers take `PermissionDenied` for a denial by the peer's rules, not for one by a local firewall.
        let kind = match error.kind() {
            io::ErrorKind::PermissionDenied => io::ErrorKind::NetworkUnreachable,
            kind => kind,
        };
        let message = format!("no mesh tunnel on port {}: {error}{remedy}", address.port());
        Self { reason, error: io::Error::new(kind, message) }
    }
}

impl Clone for TunnelFailure {
    fn clone(&self) -> Self {
        Self { reason: self.reason, error: io::Error::new(self.error.kind(), self.error.to_string()) }
    }
}

pub(super) fn no_answer() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the peer accepted the connection but did not answer")
}
