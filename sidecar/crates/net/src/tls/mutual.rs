//! Mutual TLS between peers. One certificate serves as both client and server certificate, and each side
//! verifies the other's against its CAs. Peers connect by address, so names are not checked; a caller that
//! needs more can inspect [`Stream::peer_identity`](crate::Stream::peer_identity).

use std::{io, sync::Arc, time::Duration};

use crds::config::{KeyPairFiles, KvCertificate};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::Resumption,
    pki_types::ServerName,
    server::NoServerSessionStorage,
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use sidecar_base::problem::Problem;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{
    PROVIDER,
    anchors::{ClientVerifier, TrustStore},
    client_policy::ClientPolicy,
    error::{no_certificate_error, tls_error},
    explain::explain_handshake_error,
    material::{ConfiguredPath, KeyPairPaths, TlsFileContents, TlsPaths},
    reloadable::{Reloadable, ReloadedValue},
    trust::ServerVerifier,
};
use crate::{Socket, Stream};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const PLACEHOLDER_SERVER_NAME: &str = "peer";

/// The client and server configurations for one certificate and one set of CAs.
#[derive(Clone)]
pub struct PeerTlsConfig {
    pub client_config: Arc<ClientConfig>,
    pub server_config: Arc<ServerConfig>,
    pub client_policy: ClientPolicy,
}

/// A [`PeerTlsConfig`] that is reloaded from files.
#[derive(derive_more::Debug)]
#[debug("MutualFiles({:?})", _0.primary_path())]
pub struct ReloadablePeerTls(pub(super) Reloadable<PeerTlsConfig>);

impl PeerTlsConfig {
    /// Creates the configuration for a certificate. `roots` are the CAs that sign the peers' certificates.
    pub fn new(certified: CertifiedKey, roots: RootCertStore) -> Result<Self, Problem> {
        Self::with_trust_store(certified, roots.into())
    }

    fn with_trust_store(certified: CertifiedKey, anchors: TrustStore) -> Result<Self, Problem> {
        let resolver = Arc::new(SingleCertAndKey::from(certified));
        let anchors = Arc::new(anchors);
        let verifier = Arc::new(ClientVerifier::new(Arc::clone(&anchors), true)?);
        let client_policy = verifier.policy();
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])
            .map_err(tls_error)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(resolver.clone());
        // Disable resumption: connections are long-lived, and each new one should be verified.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])
            .map_err(tls_error)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier::ChainOnly(anchors)))
            .with_client_cert_resolver(resolver);
        client.resumption = Resumption::disabled();
        Ok(Self { client_config: Arc::new(client), server_config: Arc::new(server), client_policy })
    }
}

/// Performs the client side of the handshake. Peers have no host names, so the server name that TLS requires
/// is ignored.
pub async fn connect_peer(config: Arc<ClientConfig>, socket: Socket) -> io::Result<Stream> {
    let name = ServerName::try_from(PLACEHOLDER_SERVER_NAME).map_err(io::Error::other)?;
    timeout(HANDSHAKE_TIMEOUT, TlsConnector::from(config).connect(name, socket))
        .await?
        .map(Stream::from_tls)
        .map_err(explain_handshake_error)
}

/// Performs the server side of the handshake.
pub async fn accept_peer(config: Arc<ServerConfig>, socket: Socket) -> io::Result<Stream> {
    timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(socket))
        .await?
        .map(Stream::from_tls)
        .map_err(explain_handshake_error)
}

impl ReloadablePeerTls {
    pub fn load(files: &KvCertificate) -> Result<Self, Problem> {
        let KvCertificate { certificate_file, key_file, ca_file } = files.clone();
        let pair = KeyPairFiles { certificate_file, key_file, key_password_file: None };
        let paths = TlsPaths {
            key_pair: Some(KeyPairPaths::for_top_level_fields(&pair)),
            ca: Some(ConfiguredPath::new("caFile", &ca_file)),
        };
        Reloadable::load(paths, build_peer_tls_config).map(Self)
    }

    pub fn current(&self) -> Arc<PeerTlsConfig> {
        self.0.value()
    }
}

fn build_peer_tls_config(contents: &TlsFileContents) -> Result<ReloadedValue<PeerTlsConfig>, Problem> {
    let (Some(pair), Some(anchors)) = (contents.key_pair()?, contents.trust_store()?) else {
        return Err(no_certificate_error());
    };
    Ok(ReloadedValue {
        value: PeerTlsConfig::with_trust_store(pair.certified_key, anchors)?,
        expires_at: Some(pair.expires_at),
    })
}
