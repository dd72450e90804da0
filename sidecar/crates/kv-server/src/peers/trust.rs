//! Peer authentication: mutual TLS, or none.

use std::{io, sync::Arc};

use rustls::{ClientConfig, ServerConfig};
use sidecar_base::problem::Problem;
use sidecar_net::{
    Socket, Stream,
    tls::{ClientPolicy, MutualTls, PeerTlsConfig, ReloadablePeerTls, accept_peer, connect_peer},
};

/// Provides the current TLS configuration for each new peer connection: the certificate to present and the
/// peers to accept.
pub(crate) trait PeerCredentials: Send + Sync {
    fn client_config(&self) -> Result<Arc<ClientConfig>, Problem>;

    fn server_config(&self) -> Result<Arc<ServerConfig>, Problem>;

    /// Returns the policy that decides which peers may stay connected. It also applies to outbound
    /// connections, because a peer uses the same certificate as client and as server.
    fn client_policy(&self) -> ClientPolicy;
}

#[derive(Clone)]
pub(crate) enum PeerTrust {
    /// Rejects all peers. This is used if the group name does not have the form `NAMESPACE/POLICY`, because
    /// no peer's certificate could then match the group.
    RejectAll,
    PlainText,
    Tls(Arc<dyn PeerCredentials>),
}

impl PeerTrust {
    pub(super) fn client_policy(&self) -> Option<ClientPolicy> {
        match self {
            Self::RejectAll => Some(ClientPolicy::reject_all()),
            Self::PlainText => None,
            Self::Tls(credentials) => Some(credentials.client_policy()),
        }
    }

    pub(super) async fn connect(&self, socket: Socket) -> io::Result<Stream> {
        match self {
            Self::RejectAll => Err(invalid_group_error()),
            Self::PlainText => Ok(socket.into()),
            Self::Tls(credentials) => {
                connect_peer(credentials.client_config().map_err(io::Error::other)?, socket).await
            }
        }
    }

    pub(super) async fn accept(&self, socket: Socket) -> io::Result<Stream> {
        match self {
            Self::RejectAll => Err(invalid_group_error()),
            Self::PlainText => Ok(socket.into()),
            Self::Tls(credentials) => {
                accept_peer(credentials.server_config().map_err(io::Error::other)?, socket).await
            }
        }
    }
}

fn invalid_group_error() -> io::Error {
    io::Error::other("no identity matches this group; set kv.group to NAMESPACE/POLICY")
}

impl PeerCredentials for PeerTlsConfig {
    fn client_config(&self) -> Result<Arc<ClientConfig>, Problem> {
        Ok(Arc::clone(&self.client_config))
    }

    fn server_config(&self) -> Result<Arc<ServerConfig>, Problem> {
        Ok(Arc::clone(&self.server_config))
    }

    fn client_policy(&self) -> ClientPolicy {
        self.client_policy.clone()
    }
}

impl PeerCredentials for MutualTls {
    fn client_config(&self) -> Result<Arc<ClientConfig>, Problem> {
        Self::client_config(self)
    }

    fn server_config(&self) -> Result<Arc<ServerConfig>, Problem> {
        Self::server_config(self)
    }

    fn client_policy(&self) -> ClientPolicy {
        Self::client_policy(self)
    }
}

impl PeerCredentials for ReloadablePeerTls {
    fn client_config(&self) -> Result<Arc<ClientConfig>, Problem> {
        self.current().client_config()
    }

    fn server_config(&self) -> Result<Arc<ServerConfig>, Problem> {
        self.current().server_config()
    }

    fn client_policy(&self) -> ClientPolicy {
        self.current().client_policy.clone()
    }
}
