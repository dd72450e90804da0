//! Admits the callers of this pod. For a tunnel, it authenticates the caller, reads the header and replies.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc, time::Duration};

use crds::{
    config::MeshAccess,
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
};
use tokio::{io::AsyncWriteExt, time::timeout};
use tokio_rustls::TlsAcceptor;

use super::{
    ALPN, Admission, CallAddresses, CallOutcome, Caller, EdgeTable, LocalPod, PlaintextConnection,
    SAME_PORT_ALPN, Tunnel, TunnelHeader, TunnelProtocol, TunnelReply,
    access::{AccessControl, log_rejected_plaintext},
    caller::{CallerIdentity, CallerKind},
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
}

/// A tunnel whose authenticated client waits for the reply.
pub struct TunnelRequest {
    pub header: TunnelHeader,
    pub addresses: CallAddresses,
    account: Account,
    session: TlsSession<AsyncTcpStream>,
}

impl TunnelServer {
    pub fn new(identity: WorkloadIdentity, pod: LocalPod, edges: Arc<EdgeTable>) -> Self {
        let tls = MutualTls::new(identity.clone(), TrustedPeers::AnyAccount, ALPN);
        let same_port_tls = MutualTls::new(identity.clone(), TrustedPeers::AnyAccount, SAME_PORT_ALPN);
        Self { access: AccessControl::new(identity.clone(), pod), identity, tls, same_port_tls, edges }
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

    /// Performs the handshake and reads the header. A tunnel that `is_redirected` leads only to the port that
    /// it was sent to, because that is the one that NetworkPolicies have checked.
    pub async fn accept(
        &self,
        socket: AsyncTcpStream,
        mut addresses: CallAddresses,
        is_redirected: bool,
    ) -> io::Result<TunnelRequest> {
        let open = async {
            let tls = if is_redirected { &self.same_port_tls } else { &self.tls };
            let acceptor = TlsAcceptor::from(tls.server_config().map_err(io::Error::other)?);
            let stream = acceptor.accept(socket).await.map_err(explain_handshake_error)?;
            let mut session = TlsSession::new(stream.into());
            let account = session.peer_certificates().first().and_then(Account::from_certificate);
            let account = account.filter(|_| session.alpn().is_some()).ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, "the client did not ask for a mesh tunnel (ALPN)")
            })?;
            let mut header = TunnelHeader::read(&mut session).await?;
            if is_redirected && (header.port, header.protocol) != (0, TunnelProtocol::Probe) {
                header.port = addresses.destination.port();
            }
            addresses.destination.set_port(header.port);
            Ok(TunnelRequest { header, addresses, account, session })
        };
        timeout(OPEN_TIMEOUT, open).await.map_err(|_| {
            let message = format!("the client sent no handshake or header within {OPEN_TIMEOUT:?}");
            io::Error::new(io::ErrorKind::TimedOut, message)
        })?
    }

    pub fn tunnel_admission(&self, request: &TunnelRequest) -> Admission {
        self.access.admission(Some(&request.account), &request.addresses)
    }

    pub fn plaintext_admission(&self, addresses: &CallAddresses) -> Admission {
        self.access.admission(None, addresses)
    }

    /// Waits until a plaintext caller may no longer use every protocol.
    pub async fn wait_until_restricted(&self, addresses: &CallAddresses) {
        let mut changes = self.access.rule_changes();
        while self.plaintext_admission(addresses) == Admission::Any && changes.changed().await.is_ok() {}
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
        edge.record(&CallOutcome { has_failed: true, is_denied: true, ..CallOutcome::default() });
        log_rejected_plaintext(addresses);
        socket.reset_on_close();
    }

    /// Applies the access rules. Returns `Err` with the caller if it must be rejected.
    pub fn authorize(
        &self,
        request: &TunnelRequest,
        protocol: EdgeProtocol,
    ) -> Result<Arc<Caller>, Arc<Caller>> {
        self.admit(&request.account, &request.session, &request.header, request.addresses, protocol)
    }

    /// Counts an accepted tunnel as HTTP from now on. A caller that is no longer allowed stays revoked.
    pub fn count_as_http(&self, tunnel: &mut Tunnel, header: &TunnelHeader) {
        if let Some(caller) = tunnel.caller().filter(|caller| !caller.is_revoked())
            && let Some(identity) = caller.identity()
            && let Ok(caller) =
                self.admit(&identity.account, &tunnel.session, header, caller.addresses, EdgeProtocol::Http)
        {
            tunnel.set_caller(caller);
        }
    }

    fn admit(
        &self,
        account: &Account,
        session: &TlsSession<AsyncTcpStream>,
        header: &TunnelHeader,
        addresses: CallAddresses,
        protocol: EdgeProtocol,
    ) -> Result<Arc<Caller>, Arc<Caller>> {
        let key = EdgeKey {
            direction: Direction::Inbound,
            peer: account.to_string(),
            service: header.service.clone(),
            port: header.port,
            protocol,
            transport: EdgeTransport::Tls,
        };
        let edge =
            if header.is_health_check { self.edges.record_health_check(key) } else { self.edges.get(key) };
        let kind = CallerKind::Tunnel(CallerIdentity::new(
            account,
            session.peer_certificates(),
            header.is_health_check,
        ));
        // A probe carries no bytes, so any rule for the port admits it.
        let is_unparsed = protocol != EdgeProtocol::Http && header.protocol != TunnelProtocol::Probe;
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

impl TunnelRequest {
    /// Sends the reply and closes the tunnel.
    pub async fn finish(mut self, reply: TunnelReply) -> io::Result<()> {
        self.send_reply(reply).await
    }

    /// Accepts the tunnel for an authorized caller.
    pub async fn accept(mut self, caller: Arc<Caller>) -> io::Result<Socket> {
        self.send_reply(TunnelReply::Accepted).await?;
        let open = caller.edge().track_connection();
        Ok(Socket::Tunnel(Tunnel::new(self.session, Some(caller), Some(open))))
    }

    async fn send_reply(&mut self, reply: TunnelReply) -> io::Result<()> {
        timeout(OPEN_TIMEOUT, async {
            self.session.write_u8(reply as u8).await?;
            self.session.flush().await
        })
        .await?
    }
}
