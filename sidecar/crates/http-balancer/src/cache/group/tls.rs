//! Authenticates members to each other. A member sees signed requests and supplies bodies, so with workload
//! identities, both sides require their own ServiceAccount, or one that the configuration names.

use std::{net::SocketAddr, sync::Arc};

use crds::{config, units::AccountPattern};
use sidecar_base::problem::Problem;
use sidecar_net::{
    Socket, Stream, TcpOptions, connect_tcp,
    tls::{
        CertificateNames, ClientPolicy, MutualTls, ReloadablePeerTls, TlsStore, TrustedPeers,
        WorkloadIdentity, accept_peer, connect_peer,
    },
};

use super::protocol::MemberError;

#[derive(Debug)]
pub(crate) enum GroupTls {
    Identity(MutualTls, Box<TrustedAccounts>),
    Files(Arc<ReloadablePeerTls>),
}

#[derive(Debug)]
pub(crate) struct TrustedAccounts {
    own: WorkloadIdentity,
    /// Replaces the sidecar's own account as that of the members.
    members: Option<AccountPattern>,
    readers: Vec<AccountPattern>,
}

impl GroupTls {
    pub(super) fn new(group: &config::CacheGroup, store: &TlsStore) -> Result<Self, Problem> {
        let own = store.identity().clone();
        match &group.certificate {
            Some(files) => store.load_peer_tls(files).map(Self::Files),
            None => Ok(Self::Identity(
                MutualTls::new(own.clone(), TrustedPeers::AnyAccount, &[]),
                Box::new(TrustedAccounts {
                    own,
                    members: group.member_account.clone(),
                    readers: group.readers.clone(),
                }),
            )),
        }
    }

    /// The caller must limit the time that this takes.
    pub(super) async fn connect(&self, address: SocketAddr) -> Result<Stream, MemberError> {
        let config = match self {
            Self::Identity(tls, _) => tls.client_config().map_err(MemberError::Failed)?,
            Self::Files(files) => Arc::clone(&files.current().client_config),
        };
        let socket = Socket::Tcp(connect_tcp(address, TcpOptions::default()).await?);
        self.check_account(connect_peer(config, socket).await?, TrustedAccounts::is_member)
    }

    pub(crate) async fn accept(&self, socket: Socket) -> Result<Stream, MemberError> {
        let config = match self {
            Self::Identity(tls, _) => tls.server_config().map_err(MemberError::Failed)?,
            Self::Files(files) => Arc::clone(&files.current().server_config),
        };
        self.check_account(accept_peer(config, socket).await?, TrustedAccounts::may_read)
    }

    /// Returns the policy that open connections must still meet.
    pub(crate) fn client_policy(&self) -> ClientPolicy {
        match self {
            Self::Identity(tls, _) => tls.client_policy(),
            Self::Files(files) => files.current().client_policy.clone(),
        }
    }

    /// Returns `false` if the peer of an open connection may no longer read.
    pub(crate) fn admits(&self, peer: Option<&CertificateNames>) -> bool {
        self.is_trusted(peer, TrustedAccounts::may_read)
    }

    /// Returns `true` if the peer has the members' ServiceAccount. Certificate files name none.
    pub(super) fn has_member_account(&self, peer: Option<&CertificateNames>) -> bool {
        matches!(self, Self::Identity(..)) && self.is_trusted(peer, TrustedAccounts::is_member)
    }

    fn check_account(&self, stream: Stream, check: AccountCheck) -> Result<Stream, MemberError> {
        let is_trusted = self.is_trusted(stream.peer_identity().as_ref(), check);
        if is_trusted { Ok(stream) } else { Err(MemberError::OtherAccount) }
    }

    fn is_trusted(&self, peer: Option<&CertificateNames>, check: AccountCheck) -> bool {
        let Self::Identity(_, accounts) = self else { return true };
        peer.and_then(parse_account).is_some_and(|(namespace, name)| check(accounts, namespace, name))
    }
}

/// Takes a namespace and the name of a ServiceAccount.
type AccountCheck = fn(&TrustedAccounts, &str, &str) -> bool;

impl TrustedAccounts {
    fn is_member(&self, namespace: &str, name: &str) -> bool {
        match &self.members {
            Some(members) => members.matches(namespace, name),
            None => self.own.account().is_some_and(|own| own.namespace == namespace && own.name == name),
        }
    }

    fn may_read(&self, namespace: &str, name: &str) -> bool {
        self.is_member(namespace, name) || self.readers.iter().any(|reader| reader.matches(namespace, name))
    }
}

/// Returns the namespace and name in a peer's SPIFFE ID, whose trust domain the handshake has checked.
fn parse_account(peer: &CertificateNames) -> Option<(&str, &str)> {
    let [id] = &peer.uris[..] else { return None };
    let (_, path) = id.strip_prefix("spiffe://")?.split_once('/')?;
    path.strip_prefix("ns/")?.split_once("/sa/")
}
