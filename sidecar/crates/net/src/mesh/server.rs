//! Accepts tunnels: authenticates the caller, reads the header and sends the reply.

use std::{io, sync::Arc, time::Duration};

use crds::{
    config::MeshAccess,
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
};
use tokio::{io::AsyncWriteExt, time::timeout};
use tokio_rustls::TlsAcceptor;

use super::{ALPN, Caller, EdgeTable, Tunnel, TunnelHeader, TunnelReply, access::AccessControl};
use crate::{
    AsyncTcpStream, Socket,
    tls::{Account, MutualTls, TrustedPeers, WorkloadIdentity, explain_handshake_error},
    tls_session::TlsSession,
};

/// Time allowed for the handshake and the header together, and again for sending the reply.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The server side of all tunnels to this pod.
pub struct TunnelServer {
    identity: WorkloadIdentity,
    tls: MutualTls,
    access: AccessControl,
    edges: Arc<EdgeTable>,
}

/// A tunnel whose authenticated client waits for the reply.
pub struct TunnelRequest {
    pub header: TunnelHeader,
    account: Account,
    session: TlsSession<AsyncTcpStream>,
}

impl TunnelServer {
    pub fn new(identity: WorkloadIdentity, edges: Arc<EdgeTable>) -> Self {
        let tls = MutualTls::new(identity.clone(), TrustedPeers::AnyAccount, ALPN);
        Self { identity, tls, access: AccessControl::default(), edges }
    }

    /// Returns the account that this pod runs as, or `None` while it has no identity.
    pub fn account(&self) -> Option<Account> {
        self.identity.account()
    }

    /// Replaces the access rules, and resets the open tunnels that they reject.
    pub fn set_rules(&self, rules: &MeshAccess) {
        self.access.set_rules(rules, self.account().as_ref());
    }

    /// Resets the open tunnels whose CA is no longer trusted. Call this periodically.
    pub fn verify_open_tunnels(&self) {
        self.access.verify_certificates(&self.tls.client_policy());
    }

    /// Performs the handshake and reads the header.
    pub async fn accept(&self, socket: AsyncTcpStream) -> io::Result<TunnelRequest> {
        let open = async {
            let acceptor = TlsAcceptor::from(self.tls.server_config().map_err(io::Error::other)?);
            let stream = acceptor.accept(socket).await.map_err(explain_handshake_error)?;
            let mut session = TlsSession::new(stream.into());
            let account = session.peer_certificates().first().and_then(Account::from_certificate);
            let account = account.filter(|_| session.alpn().is_some()).ok_or_else(|| {
                io::Error::new(io::ErrorKind::InvalidData, "the client did not ask for a mesh tunnel (ALPN)")
            })?;
            Ok(TunnelRequest { header: TunnelHeader::read(&mut session).await?, account, session })
        };
        timeout(OPEN_TIMEOUT, open).await.map_err(|_| {
            let message = format!("the client sent no handshake or header within {OPEN_TIMEOUT:?}");
            io::Error::new(io::ErrorKind::TimedOut, message)
        })?
    }

    /// Applies the access rules. Returns `Err` with the caller if it must be rejected.
    pub fn authorize(
        &self,
        request: &TunnelRequest,
        protocol: EdgeProtocol,
    ) -> Result<Arc<Caller>, Arc<Caller>> {
        self.admit(&request.account, &request.session, &request.header, protocol)
    }

    /// Counts an accepted tunnel as HTTP from now on. A caller that is no longer allowed stays revoked.
    pub fn count_as_http(&self, tunnel: &mut Tunnel, header: &TunnelHeader) {
        if let Some(caller) = tunnel.caller().filter(|caller| !caller.is_revoked())
            && let Ok(caller) = self.admit(&caller.account, &tunnel.session, header, EdgeProtocol::Http)
        {
            tunnel.set_caller(caller);
        }
    }

    fn admit(
        &self,
        account: &Account,
        session: &TlsSession<AsyncTcpStream>,
        header: &TunnelHeader,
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
        let caller = Caller::new(account.clone(), session.peer_certificates(), header, edge);
        match self.account().is_some_and(|local| self.access.admit(&caller, &local)) {
            true => Ok(caller),
            false => Err(caller),
        }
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
