//! Client-side TLS for connections to backends.

use std::{io, net::IpAddr, sync::Arc};

use crds::{
    config::{BackendTls, BackendTlsSettings, ServerCheck, TcpListener, TcpProtocol},
    units::Address,
};
use rustls::{
    ALL_VERSIONS, ClientConfig, ConfigBuilder, RootCertStore, SupportedProtocolVersion,
    client::{ClientSessionMemoryCache, ClientSessionStore, Resumption, WantsClientCert},
    pki_types::ServerName,
    sign::SingleCertAndKey,
};
use sidecar_base::problem::Problem;
use tokio_rustls::TlsConnector;

use super::{
    PROVIDER,
    anchors::TrustStore,
    error::tls_error,
    explain::{explain_handshake_error, explain_handshake_error_with_postgres_hint},
    material::{ConfiguredPath, KeyPairPaths, TlsFileContents, TlsPaths},
    peers::TrustedPeers,
    reloadable::{Reloadable, ReloadedValue},
    trust::{self, ServerVerifier},
    version::protocol_versions,
    workload::{MutualTls, WorkloadIdentity},
};
use crate::{Socket, Stream, postgres};

/// Size of each backend's TLS session cache. One entry suffices, because a backend has only one server name.
const SESSION_CACHE_SIZE: usize = 1;

/// How TLS is initiated on a backend connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum TlsStartMode {
    /// The handshake starts immediately.
    #[default]
    Immediate,
    /// The handshake starts immediately and offers PostgreSQL's ALPN protocol.
    PostgresDirect,
    /// The handshake starts after the server has accepted a PostgreSQL SSLRequest.
    PostgresSslRequest,
}

impl TlsStartMode {
    /// Returns the mode for the backends of a TCP listener.
    pub fn for_listener(listener: &TcpListener) -> Self {
        let start_tls = listener.backend_tls.as_ref().and_then(|tls| tls.start_tls);
        match (start_tls, listener.effective_protocol()) {
            (Some(TcpProtocol::Postgres), _) => Self::PostgresSslRequest,
            (None, Some(TcpProtocol::Postgres)) => Self::PostgresDirect,
            (None, None) => Self::Immediate,
        }
    }

    /// Returns the start mode for a health check with its own TLS settings. A PostgreSQL check uses
    /// SSLRequest, because all PostgreSQL versions support it.
    pub fn for_health_check(check: &ServerCheck) -> Self {
        if check.postgres.is_some() { Self::PostgresSslRequest } else { Self::Immediate }
    }
}

/// The TLS configuration for connecting to backends. Clients with the same settings compare equal.
#[derive(educe::Educe)]
#[educe(Debug, PartialEq, Eq, Hash)]
pub struct TlsClient {
    settings: BackendTls,
    start_mode: TlsStartMode,
    #[educe(Debug(ignore), PartialEq(ignore), Hash(ignore))]
    source: ClientConfigSource,
}

/// The source of a client's credentials and trusted CAs.
enum ClientConfigSource {
    Files(Box<Reloadable<ClientConfig>>),
    Identity(MutualTls),
    /// A fixed set of CAs. The caller is responsible for updating it.
    Roots(Arc<ClientConfig>),
}

/// The TLS state for one backend: its server name and session cache.
#[derive(getset::Getters)]
pub struct TlsPeer {
    #[getset(get = "pub")]
    client: Arc<TlsClient>,
    name: Result<ServerName<'static>, String>,
    sessions: Arc<dyn ClientSessionStore>,
}

impl TlsClient {
    /// Loads the configured files, using [`TlsStartMode::Immediate`].
    pub fn load(settings: &BackendTls) -> Result<Self, Problem> {
        Self::load_with_mode(settings, TlsStartMode::Immediate)
    }

    pub fn load_with_mode(settings: &BackendTls, start_mode: TlsStartMode) -> Result<Self, Problem> {
        Self::load_with_identity(&WorkloadIdentity::default(), settings, start_mode)
    }

    /// Like [`Self::load_with_mode`], but uses the sidecar's workload identity as the client certificate. The
    /// identity does not have to be issued yet.
    pub(super) fn load_with_identity(
        identity: &WorkloadIdentity,
        settings: &BackendTls,
        start_mode: TlsStartMode,
    ) -> Result<Self, Problem> {
        let BackendTlsSettings { min_version, max_version, .. } = settings.settings;
        let versions = protocol_versions(&(min_version..=max_version));
        let source = match &settings.identity {
            Some(trusted) => {
                let trusted = TrustedPeers::Accounts(trusted.accounts.clone());
                ClientConfigSource::Identity(
                    MutualTls::new(identity.clone(), trusted, &[]).with_versions(versions),
                )
            }
            None => ClientConfigSource::Files(Box::new(Self::load_files(settings, versions)?)),
        };
        Ok(Self { settings: settings.clone(), start_mode, source })
    }

    /// Creates a client that verifies the server's certificate against `roots` and its host name.
    pub fn from_roots(roots: Arc<RootCertStore>) -> Result<Self, Problem> {
        let config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let source = ClientConfigSource::Roots(Arc::new(config));
        Ok(Self { settings: BackendTls::default(), start_mode: TlsStartMode::Immediate, source })
    }

    /// Creates a client that trusts the PEM certificates in `ca_bundle`, and optionally the system's CAs.
    pub fn from_ca_bundle(ca_bundle: Option<&[u8]>, use_system_roots: bool) -> Result<Self, Problem> {
        let mut trust_store = TrustStore::default();
        if let Some(text) = ca_bundle {
            trust_store.extend(TlsFileContents::from_ca_bundle(text).trust_store()?.unwrap_or_default());
        }
        match trust::system_trust_store() {
            _ if !use_system_roots => {}
            Ok(trusted) => trust_store.extend(TrustStore::clone(&trusted)),
            Err(_) if !trust_store.is_empty() => {}
            Err(error) => return Err(error),
        }
        let config =
            builder_with_verifier(ServerVerifier::ChainAndName(Arc::new(trust_store)), ALL_VERSIONS)?
                .with_no_client_auth();
        let source = ClientConfigSource::Roots(Arc::new(config));
        Ok(Self { settings: BackendTls::default(), start_mode: TlsStartMode::Immediate, source })
    }

    fn load_files(
        settings: &BackendTls,
        versions: Vec<&'static SupportedProtocolVersion>,
    ) -> Result<Reloadable<ClientConfig>, Problem> {
        let paths = TlsPaths {
            key_pair: settings.client_certificate.as_ref().map(KeyPairPaths::for_client_certificate),
            ca: settings.ca_file.as_deref().map(|path| ConfiguredPath::new("caFile", path)),
        };
        let skip_verify = settings.settings.insecure_skip_verify;
        Reloadable::load(paths, move |contents| build_config(contents, skip_verify, &versions))
    }

    /// Returns the reloadable configuration, if it is based on files.
    pub(super) fn reloadable(&self) -> Option<&Reloadable<ClientConfig>> {
        match &self.source {
            ClientConfigSource::Files(config) => Some(config),
            ClientConfigSource::Identity(_) | ClientConfigSource::Roots(_) => None,
        }
    }

    /// Returns the configuration for one connection. Workload identities never resume sessions, so that the
    /// peer is always verified.
    fn connection_config(&self, sessions: &Arc<dyn ClientSessionStore>) -> Result<ClientConfig, Problem> {
        // Cloning is cheap compared with a handshake, because the parts are reference-counted.
        let mut config = match &self.source {
            ClientConfigSource::Files(config) => ClientConfig::clone(&config.value()),
            ClientConfigSource::Identity(mutual) => {
                return Ok(ClientConfig::clone(&*mutual.client_config()?));
            }
            ClientConfigSource::Roots(config) => ClientConfig::clone(config),
        };
        config.resumption = Resumption::store(Arc::clone(sessions));
        Ok(config)
    }
}

impl TlsPeer {
    /// Creates the TLS state for a backend. `host` is the name that its address was resolved from.
    pub fn new(client: Arc<TlsClient>, address: &Address, host: Option<&str>) -> Self {
        let ip = address.ip().map(|address| address.ip());
        let name = match (&client.settings.settings.server_name, host) {
            (Some(name), _) => name.as_str().trim_end_matches('.').to_owned(),
            (None, Some(host)) => host.to_owned(),
            (None, None) => ip.map_or_else(|| "localhost".to_owned(), |ip: IpAddr| ip.to_string()),
        };
        let name = ServerName::try_from(name.clone()).map_err(|_| name);
        Self { client, name, sessions: Arc::new(ClientSessionMemoryCache::new(SESSION_CACHE_SIZE)) }
    }

    /// Creates the TLS state for a server that is known only by its host name, not by its address.
    pub fn for_host(client: Arc<TlsClient>, host: &str) -> Self {
        Self::new(client, &Address::from((IpAddr::from([0; 4]), 0)), Some(host))
    }

    /// Performs the handshake. The caller must apply a timeout. `direct_tls` skips the backend protocol's own
    /// TLS negotiation, for connections that use a different protocol.
    pub async fn handshake(
        &self,
        mut socket: Socket,
        alpn: &[&[u8]],
        direct_tls: bool,
    ) -> io::Result<Stream> {
        let name = self.name.clone().map_err(|name| {
            let message = format!("{name:?} is not a valid TLS server name: set tls.serverName");
            io::Error::new(io::ErrorKind::InvalidData, message)
        })?;
        let mut config = self.client.connection_config(&self.sessions).map_err(io::Error::other)?;
        let start_mode = if direct_tls { TlsStartMode::Immediate } else { self.client.start_mode };
        let alpn = match start_mode {
            TlsStartMode::Immediate => alpn,
            TlsStartMode::PostgresDirect => postgres::ALPN,
            TlsStartMode::PostgresSslRequest => {
                postgres::negotiate_tls(&mut socket).await?;
                &[]
            }
        };
        config.alpn_protocols = alpn.iter().map(|protocol| protocol.to_vec()).collect();
        let connected = TlsConnector::from(Arc::new(config)).connect(name, socket).await;
        let may_need_start_tls = start_mode == TlsStartMode::Immediate && alpn.is_empty();
        connected.map(Stream::from_tls).map_err(if may_need_start_tls {
            explain_handshake_error_with_postgres_hint
        } else {
            explain_handshake_error
        })
    }
}

fn builder_with_verifier(
    verifier: ServerVerifier,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Problem> {
    Ok(ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(versions)
        .map_err(tls_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier)))
}

fn build_config(
    contents: &TlsFileContents,
    skip_verify: bool,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ReloadedValue<ClientConfig>, Problem> {
    let pair = contents.key_pair()?;
    let expires = pair.as_ref().map(|pair| pair.expires_at);
    let verifier = match contents.trust_store()? {
        _ if skip_verify => ServerVerifier::Insecure,
        Some(trust_store) => ServerVerifier::ChainAndName(Arc::new(trust_store)),
        None => ServerVerifier::ChainAndName(trust::system_trust_store()?),
    };
    let builder = builder_with_verifier(verifier, versions)?;
    let config = match pair {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified_key))),
        None => builder.with_no_client_auth(),
    };
    Ok(ReloadedValue { value: config, expires_at: expires })
}
