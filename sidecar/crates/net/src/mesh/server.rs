//! Admits the callers of this pod. For a tunnel, it authenticates the caller, reads the header and replies.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use crds::{
    config::MeshAccess,
    diagnosis::Outcome,
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
};
use tokio::{io::AsyncWriteExt, time::timeout};
use tokio_rustls::TlsAcceptor;

use super::{
    Admission, CallAddresses, Caller, EdgeTable, LocalPod, PlaintextConnection, SAME_PORT_ALPN, SHARED_ALPN,
    SIDECAR_PORT_ALPN, Tunnel, TunnelHeader, TunnelProtocol, TunnelReply,
    access::{AccessControl, log_rejected_plaintext},
    caller::{CallerIdentity, CallerKind},
    handshake_limit::HandshakeLimit,
    shared::{Handshake, TunnelDriver, TunnelSet},
    sniff::wait_until_readable,
    tunnel::TunnelTransport,
};
use crate::{
    AsyncTcpStream, Socket,
    tls::{Account, MutualTls, TrustedPeers, WorkloadIdentity, explain_handshake_error},
    tls_session::TlsSession,
};

/// Time allowed for the handshake and the header together, and again for sending the reply.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The server side of all tunnels and redirected plaintext connections to this pod.
pub struct TunnelServer {
    identity: WorkloadIdentity,
    tls: MutualTls,
    same_port_tls: MutualTls,
    access: AccessControl,
    edges: Arc<EdgeTable>,
    pub tunnels: Arc<TunnelSet>,
    handshake_limit: HandshakeLimit,
}

/// A tunnel whose client has authenticated.
pub enum AcceptedTunnel {
    Shared(InboundTunnel),
    Dedicated(TunnelRequest),
}

/// A shared tunnel to this pod.
pub struct InboundTunnel {
    driver: Box<TunnelDriver>,
    origin: TunnelOrigin,
}

/// The facts that all requests of a tunnel have in common.
struct TunnelOrigin {
    identity: Arc<CallerIdentity>,
    addresses: CallAddresses,
    is_redirected: bool,
}

/// A connection whose authenticated client waits for the reply.
pub struct TunnelRequest {
    pub header: TunnelHeader,
    pub addresses: CallAddresses,
    identity: Arc<CallerIdentity>,
    transport: TunnelTransport,
}

impl TunnelServer {
    pub fn new(identity: WorkloadIdentity, pod: LocalPod, edges: Arc<EdgeTable>) -> Self {
        let [tls, same_port_tls] = [SIDECAR_PORT_ALPN, SAME_PORT_ALPN].map(|dedicated| {
            MutualTls::new(identity.clone(), TrustedPeers::AnyAccount, &[SHARED_ALPN, dedicated])
                .prefer_post_quantum()
        });
        let access = AccessControl::new(identity.clone(), pod);
        Self {
            access,
            identity,
            tls,
            same_port_tls,
            edges,
            tunnels: Arc::default(),
            handshake_limit: HandshakeLimit::from_memory_limit(),
        }
    }

    /// Returns the account that this pod runs as, or `None` while it has no identity.
    pub fn account(&self) -> Option<Account> {
        self.identity.account()
    }

    /// Replaces the access rules, and resets the open connections that they reject.
    pub fn set_rules(&self, rules: &MeshAccess) {
        self.access.set_rules(rules);
    }

    /// Resets the open tunnels whose CA is no longer trusted, and the unparsed ones to ports that have since been
    /// declared as HTTP. Call this periodically.
    pub fn verify_open_tunnels(&self, is_http_port: impl Fn(SocketAddr) -> bool) {
        self.access.verify_certificates(&self.tls.client_policy());
        let mut ports = BTreeMap::new();
        for caller in self.access.open_callers().iter().filter(|caller| caller.identity().is_some()) {
            let address = caller.addresses.destination;
            if *ports.entry(address).or_insert_with(|| is_http_port(address)) {
                caller.declare_http();
            }
        }
    }

    /// Authenticates a tunnel's client. A tunnel that `is_redirected` leads only to the port that it was sent to,
    /// because that is the one that NetworkPolicies have checked.
    pub async fn accept(
        &self,
        socket: AsyncTcpStream,
        addresses: CallAddresses,
        is_redirected: bool,
    ) -> io::Result<AcceptedTunnel> {
        let open = async {
            wait_until_readable(&socket).await?;
            self.handshake_limit.run(|| self.handshake(socket, addresses, is_redirected)).await
        };
        timeout(OPEN_TIMEOUT, open).await.map_err(|_| {
            let message = format!("the client sent no handshake or header within {OPEN_TIMEOUT:?}");
            io::Error::new(io::ErrorKind::TimedOut, message)
        })?
    }

    async fn handshake(
        &self,
        socket: AsyncTcpStream,
        addresses: CallAddresses,
        is_redirected: bool,
    ) -> io::Result<AcceptedTunnel> {
        let credentials = self.identity.current();
        let tls = if is_redirected { &self.same_port_tls } else { &self.tls };
        let acceptor = TlsAcceptor::from(tls.server_config().map_err(io::Error::other)?);
        let stream = acceptor.accept(socket).await.map_err(explain_handshake_error)?;
        let (_, tls) = stream.get_ref();
        let handshake = Handshake::new(tls, credentials)?;
        self.tunnels.count_handshake();
        let identity =
            Arc::new(CallerIdentity::new(&handshake.peer, tls.peer_certificates().unwrap_or_default()));
        let origin = TunnelOrigin { identity, addresses, is_redirected };
        if tls.alpn_protocol() == Some(SHARED_ALPN) {
            let (socket, tls) = stream.into_inner();
            let driver = TunnelDriver::new(socket, tls.into(), handshake, &self.tunnels)?;
            return Ok(AcceptedTunnel::Shared(InboundTunnel { driver, origin }));
        }
        let mut session = Box::new(TlsSession::new(stream.into()));
        let header = TunnelHeader::read(&mut session).await?;
        Ok(AcceptedTunnel::Dedicated(origin.request(header, TunnelTransport::Dedicated(session))))
    }

    /// Runs a shared tunnel until it closes, and passes each of its requests to `handle`.
    pub async fn serve(
        &self,
        tunnel: InboundTunnel,
        mut handle: impl FnMut(TunnelRequest),
    ) -> io::Result<()> {
        let InboundTunnel { driver, origin } = tunnel;
        let tunnel = Arc::clone(&driver.tunnel);
        let accept = |stream, header| match tunnel.handshake.is_current(&self.identity) {
            true => handle(origin.request(header, TunnelTransport::Shared(stream))),
            // Dropping the stream refuses it, and the client tries again after a new handshake.
            false => tunnel.retire(),
        };
        driver.run(accept).await
    }

    pub fn tunnel_admission(&self, request: &TunnelRequest) -> Admission {
        self.access.admission(Some(&request.identity.account), &request.addresses)
    }

    pub fn plaintext_admission(&self, addresses: &CallAddresses) -> Admission {
        self.access.admission(None, addresses)
    }

    /// Waits until the rules accept nothing from a plaintext caller.
    pub async fn wait_until_rejected(&self, addresses: &CallAddresses) {
        let mut changes = self.access.rule_changes();
        while self.plaintext_admission(addresses) != Admission::Nothing && changes.changed().await.is_ok() {}
    }

    /// Applies the access rules to a caller without an identity. Returns `None` after rejecting it.
    pub fn admit_plaintext(
        &self,
        socket: AsyncTcpStream,
        addresses: CallAddresses,
        protocol: EdgeProtocol,
    ) -> Option<Box<PlaintextConnection>> {
        let socket = Arc::new(socket);
        let kind = CallerKind::Plaintext(Arc::downgrade(&socket));
        let edge = self.edges.get(plaintext_edge(&addresses, protocol, EdgeTransport::Plaintext));
        let caller =
            Caller::new(kind, addresses, edge, protocol != EdgeProtocol::Http, self.access.rule_changes());
        if !self.access.admit(&caller) {
            self.reject_plaintext(&socket, &addresses);
            return None;
        }
        Some(PlaintextConnection::new(socket, caller))
    }

    /// Counts and logs a rejected connection, which is reset when it is dropped.
    pub fn reject_plaintext(&self, socket: &AsyncTcpStream, addresses: &CallAddresses) {
        let edge = self.edges.get(plaintext_edge(addresses, EdgeProtocol::Tcp, EdgeTransport::Rejected));
        edge.record(&Outcome::Denied.into());
        log_rejected_plaintext(addresses);
        socket.reset_on_close();
    }

    /// Applies the access rules. Returns `Err` with the caller if it must be rejected. A tunnel that `is_undeclared`
    /// may still turn out to carry HTTP, so request rules admit it until it is [inspected](super::inspect).
    pub fn authorize(
        &self,
        request: &TunnelRequest,
        protocol: EdgeProtocol,
        is_undeclared: bool,
    ) -> Result<Arc<Caller>, Arc<Caller>> {
        // A probe carries no bytes, so any rule for the port admits it.
        let is_unparsed = protocol != EdgeProtocol::Http
            && !is_undeclared
            && request.header.protocol != TunnelProtocol::Probe;
        self.admit(&request.identity, &request.header, request.addresses, protocol, is_unparsed)
    }

    /// Counts an accepted tunnel as HTTP from now on. A caller that is no longer allowed stays revoked.
    pub fn count_as_http(&self, tunnel: &mut Tunnel, header: &TunnelHeader) {
        if let Some(caller) = tunnel.caller().filter(|caller| !caller.is_revoked())
            && let Some(identity) = caller.identity()
            && let Ok(caller) = self.admit(identity, header, caller.addresses, EdgeProtocol::Http, false)
        {
            tunnel.set_caller(caller);
        }
    }

    fn admit(
        &self,
        identity: &Arc<CallerIdentity>,
        header: &TunnelHeader,
        addresses: CallAddresses,
        protocol: EdgeProtocol,
        is_unparsed: bool,
    ) -> Result<Arc<Caller>, Arc<Caller>> {
        let key = EdgeKey {
            direction: Direction::Inbound,
            peer: identity.account.to_string(),
            service: header.service.clone(),
            port: header.port,
            protocol,
            transport: EdgeTransport::Tls,
        };
        let edge =
            if header.is_health_check { self.edges.record_health_check(key) } else { self.edges.get(key) };
        let kind =
            CallerKind::Tunnel { identity: Arc::clone(identity), is_health_check: header.is_health_check };
        let caller = Caller::new(kind, addresses, edge, is_unparsed, self.access.rule_changes());
        if self.access.admit(&caller) { Ok(caller) } else { Err(caller) }
    }
}

fn plaintext_edge(addresses: &CallAddresses, protocol: EdgeProtocol, transport: EdgeTransport) -> EdgeKey {
    EdgeKey {
        direction: Direction::Inbound,
        peer: addresses.source.ip().to_string(),
        service: String::new(),
        port: addresses.destination.port(),
        protocol,
        transport,
    }
}

impl TunnelOrigin {
    fn request(&self, mut header: TunnelHeader, transport: TunnelTransport) -> TunnelRequest {
        let mut addresses = self.addresses;
        if self.is_redirected && (header.port, header.protocol) != (0, TunnelProtocol::Probe) {
            header.port = addresses.destination.port();
        }
        addresses.destination.set_port(header.port);
        TunnelRequest { header, addresses, identity: Arc::clone(&self.identity), transport }
    }
}

impl TunnelRequest {
    /// Waits until the client gives up on the reply.
    pub async fn wait_for_cancel(&self) {
        match &self.transport {
            TunnelTransport::Shared(stream) => stream.wait_for_error().await,
            TunnelTransport::Dedicated(session) => session.transport().wait_for_error().await,
        }
    }

    /// Sends the reply and closes the connection.
    pub async fn finish(mut self, reply: TunnelReply) -> io::Result<()> {
        self.send_reply(reply).await
    }

    /// Accepts the connection for an authorized caller.
    pub async fn accept(mut self, caller: Arc<Caller>) -> io::Result<Socket> {
        self.send_reply(TunnelReply::Accepted).await?;
        let open = caller.edge.track_connection();
        Ok(Socket::Tunnel(Tunnel::new(self.transport, Some(caller), Some(open))))
    }

    async fn send_reply(&mut self, reply: TunnelReply) -> io::Result<()> {
        match &mut self.transport {
            TunnelTransport::Shared(stream) => stream.send_reply(reply),
            TunnelTransport::Dedicated(session) => {
                let send = async {
                    session.write_u8(reply.byte()).await?;
                    session.flush().await
                };
                timeout(OPEN_TIMEOUT, send).await??;
            }
        }
        Ok(())
    }
}
