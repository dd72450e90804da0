//! Server-side TLS for listeners.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crds::config::{ClientCaMode, ListenerCertificate, ListenerTls, ListenerTlsSettings};
use rustls::{ContentType, ServerConfig, SupportedProtocolVersion, crypto::ring::Ticketer, server::Acceptor};
use sidecar_base::problem::Problem;
use tokio::time::timeout;
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, server::TlsStream};

use super::{
    POST_QUANTUM_PROVIDER,
    alpn_challenge::AlpnChallenge,
    anchors::{ClientVerifier, TrustStore},
    certificates::{self, CertificateResolver, NamedCertificate, NamedCertificates},
    client_policy::ClientPolicy,
    error::{no_certificate_error, tls_error},
    explain::explain_handshake_error,
    material::{ConfiguredPath, KeyPair, KeyPairPaths, TlsPaths},
    peers::TrustedPeers,
    reloadable::{Reloadable, ReloadedValue},
    self_signed,
    version::protocol_versions,
    workload::{MutualTls, WorkloadIdentity},
};
use crate::{Socket, Stream, limits::LogThrottle};

/// A client is disconnected if its handshake is not complete within this time.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Performs TLS handshakes for all listeners with the same settings.
pub struct TlsServer {
    certificate: CertificateSource,
    /// Additional certificates that are selected by SNI, each with its own files.
    pub(super) sni_certificates: NamedCertificates,
    /// The pending ACME challenge, which is served to the CA instead of the regular certificate.
    acme_challenge: AlpnChallenge,
    /// Whether a client may also start without a handshake.
    allows_plaintext: bool,
    handshake_failures: AtomicU64,
    /// Throttles the warning for rejected clients, since they may keep retrying.
    log_throttle: LogThrottle,
}

/// The source of the server's certificate and client authentication settings.
enum CertificateSource {
    Files(Reloadable<LoadedConfig>),
    /// A generated self-signed certificate. The string is its PEM encoding.
    SelfSigned(Reloadable<LoadedConfig>, String),
    /// Certificates come from ACME. There is no default certificate, and each issued one is selected by SNI.
    Acme(Reloadable<LoadedConfig>),
    Identity(MutualTls),
}

/// The configuration built from a listener's settings and the current contents of its files.
pub(super) struct LoadedConfig {
    /// The rustls configuration. Each reload gets a new ticket key and session cache, so that no session is
    /// resumed after the CAs change.
    config: Arc<ServerConfig>,
    client_policy: Option<ClientPolicy>,
}

impl TlsServer {
    /// Loads the configured files. `alpn` lists the listener's protocols in order of preference.
    pub fn load(settings: &ListenerTls, alpn: &[&[u8]]) -> Result<Self, Problem> {
        Self::load_with_identity(&WorkloadIdentity::default(), AlpnChallenge::default(), settings, alpn)
    }

    /// Like [`Self::load`], but uses the sidecar's workload identity as the certificate. The identity does
    /// not have to be issued yet.
    pub(super) fn load_with_identity(
        identity: &WorkloadIdentity,
        acme_challenge: AlpnChallenge,
        settings: &ListenerTls,
        alpn: &[&[u8]],
    ) -> Result<Self, Problem> {
        let ListenerTlsSettings { client_ca, min_version, .. } = &settings.settings;
        let ca = client_ca.as_ref().map(|ca| ConfiguredPath::new("clientCa.file", &ca.source.file));
        let mode = client_ca.as_ref().map(|ca| ca.mode).unwrap_or_default();
        let protocols = SupportedProtocols {
            versions: protocol_versions(&(*min_version..=settings.max_version)),
            alpn: alpn.iter().map(|name| name.to_vec()).collect(),
        };
        let sni_certificates = certificates::load(settings)?;
        let shared_certificates = NamedCertificates::clone(&sni_certificates);
        let certificate = match settings.certificate().ok_or_else(no_certificate_error)? {
            ListenerCertificate::Files(files) => {
                let paths = TlsPaths { key_pair: Some(KeyPairPaths::for_top_level_fields(&files)), ca };
                let config = Reloadable::load(paths, move |contents| {
                    let pair = contents.key_pair()?.ok_or_else(no_certificate_error)?;
                    build_config(Some(pair), &shared_certificates, contents.trust_store()?, mode, &protocols)
                })?;
                CertificateSource::Files(config)
            }
            ListenerCertificate::SelfSigned(settings) => {
                let (pair, pem) = self_signed::generate(&settings)?;
                let certified = Arc::new(pair.certified_key);
                let expires = pair.expires_at;
                let config = Reloadable::load(TlsPaths { key_pair: None, ca }, move |contents| {
                    let pair = KeyPair { certified_key: certified.as_ref().clone(), expires_at: expires };
                    build_config(Some(pair), &shared_certificates, contents.trust_store()?, mode, &protocols)
                })?;
                CertificateSource::SelfSigned(config, pem)
            }
            ListenerCertificate::Acme(_) => {
                let config = Reloadable::load(TlsPaths { key_pair: None, ca }, move |contents| {
                    build_config(None, &shared_certificates, contents.trust_store()?, mode, &protocols)
                })?;
                CertificateSource::Acme(config)
            }
            ListenerCertificate::Identity(trusted) => {
                let mutual = MutualTls::new(identity.clone(), TrustedPeers::Accounts(trusted.accounts), alpn);
                CertificateSource::Identity(mutual.with_versions(protocols.versions))
            }
        };
        Ok(Self {
            certificate,
            sni_certificates,
            acme_challenge,
            allows_plaintext: false,
            handshake_failures: AtomicU64::new(0),
            log_throttle: LogThrottle::default(),
        })
    }

    pub(super) fn allowing_plaintext(self) -> Self {
        Self { allows_plaintext: true, ..self }
    }

    /// Performs the server side of a handshake, with a timeout. Call this on the thread that serves the
    /// connection.
    pub async fn accept(&self, socket: Socket) -> io::Result<Stream> {
        if self.allows_plaintext && !starts_handshake(&socket).await {
            return Ok(socket.into());
        }
        self.accept_with_prefix(&[], socket).await
    }

    /// Like [`Self::accept`], for a client whose first bytes were already read. `prefix` must be shorter than
    /// a TLS record.
    pub async fn accept_with_prefix(&self, prefix: &[u8], socket: Socket) -> io::Result<Stream> {
        self.handshake(prefix, socket).await.inspect_err(|error| {
            self.handshake_failures.fetch_add(1, Ordering::Relaxed);
            if matches!(self.certificate, CertificateSource::Identity(_)) && self.log_throttle.should_log() {
                tracing::warn!(%error, "rejected a client on a listener with tls.identity");
            }
        })
    }

    async fn handshake(&self, prefix: &[u8], socket: Socket) -> io::Result<Stream> {
        let config = match &self.certificate {
            CertificateSource::Files(config)
            | CertificateSource::SelfSigned(config, _)
            | CertificateSource::Acme(config) => Arc::clone(&config.value().config),
            CertificateSource::Identity(mutual) => mutual.server_config().map_err(io::Error::other)?,
        };
        let handshake = async {
            // The ClientHello only needs to be inspected while an ACME challenge is pending.
            match self.acme_challenge.is_active() {
                false => accept_with_config(config, prefix, socket).await,
                true => Box::pin(self.accept_with_acme_challenge(config, prefix, socket)).await,
            }
        };
        match timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(accepted) => accepted.map(Stream::from_tls).map_err(explain_handshake_error),
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Performs a handshake while an ACME challenge is pending. A validation connection ends after the
    /// handshake.
    async fn accept_with_acme_challenge(
        &self,
        config: Arc<ServerConfig>,
        mut prefix: &[u8],
        socket: Socket,
    ) -> io::Result<TlsStream<Socket>> {
        let mut acceptor = Acceptor::default();
        if !prefix.is_empty() {
            acceptor.read_tls(&mut prefix)?;
        }
        let started = LazyConfigAcceptor::new(acceptor, socket).await?;
        let Some(challenge_config) = self.acme_challenge.config_for(&started.client_hello()) else {
            return started.into_stream(config).await;
        };
        started.into_stream(challenge_config).await?;
        Err(io::Error::other("served an ACME TLS-ALPN-01 challenge"))
    }

    /// Returns the current client policy, or `None` without client authentication.
    pub fn client_policy(&self) -> Option<ClientPolicy> {
        match &self.certificate {
            CertificateSource::Identity(mutual) => Some(mutual.client_policy()),
            _ => self.reloadable()?.value().client_policy.clone(),
        }
    }

    /// Returns the certificate as PEM if it is self-signed, so that clients can be configured to trust it.
    pub fn self_signed_pem(&self) -> Option<&str> {
        match &self.certificate {
            CertificateSource::SelfSigned(_, pem) => Some(pem),
            CertificateSource::Files(_) | CertificateSource::Acme(_) | CertificateSource::Identity(_) => None,
        }
    }

    pub fn has_expired_certificate(&self) -> bool {
        let named = self.sni_certificates.iter().filter_map(Reloadable::expires_at);
        named
            .chain(self.reloadable().and_then(Reloadable::expires_at))
            .any(|time| time < sidecar_base::clock::now())
    }

    /// Returns the reloadable configuration, or `None` for a workload identity.
    pub(super) fn reloadable(&self) -> Option<&Reloadable<LoadedConfig>> {
        match &self.certificate {
            CertificateSource::Files(config)
            | CertificateSource::SelfSigned(config, _)
            | CertificateSource::Acme(config) => Some(config),
            CertificateSource::Identity(_) => None,
        }
    }

    /// Returns the `file` label for metrics: the certificate's path, or the name of its source.
    pub(super) fn metric_label(&self) -> &str {
        match &self.certificate {
            CertificateSource::Files(config) => config.primary_path(),
            CertificateSource::SelfSigned(..) => "self-signed",
            CertificateSource::Acme(_) => "acme",
            CertificateSource::Identity(_) => "identity",
        }
    }

    /// Returns the number of failed handshakes.
    pub(super) fn handshake_failures(&self) -> u64 {
        self.handshake_failures.load(Ordering::Relaxed)
    }
}

/// The TLS versions and ALPN protocols that a listener supports.
struct SupportedProtocols {
    versions: Vec<&'static SupportedProtocolVersion>,
    /// In order of preference.
    alpn: Vec<Vec<u8>>,
}

/// Waits for the client's first byte. A TLS client sends it at once, while a pool may connect in advance.
async fn starts_handshake(socket: &Socket) -> bool {
    let Socket::Tcp(socket) = socket else { return false };
    let is_handshake = socket.peek(|bytes| bytes.first() == Some(&u8::from(ContentType::Handshake)));
    matches!(timeout(HANDSHAKE_TIMEOUT, is_handshake).await, Ok(Ok(true)))
}

async fn accept_with_config(
    config: Arc<ServerConfig>,
    mut prefix: &[u8],
    socket: Socket,
) -> io::Result<TlsStream<Socket>> {
    let accepting = TlsAcceptor::from(config).accept_with(socket, |connection| {
        // rustls would interpret an empty read as EOF.
        if !prefix.is_empty() {
            // Reading from a slice cannot fail, and the prefix fits in rustls's buffer.
            let _ = connection.read_tls(&mut prefix);
        }
    });
    accepting.await
}

fn build_config(
    pair: Option<KeyPair>,
    sni_certificates: &NamedCertificates,
    client_trust: Option<TrustStore>,
    mode: ClientCaMode,
    protocols: &SupportedProtocols,
) -> Result<ReloadedValue<LoadedConfig>, Problem> {
    let builder = ServerConfig::builder_with_provider(Arc::clone(&POST_QUANTUM_PROVIDER))
        .with_protocol_versions(&protocols.versions)
        .map_err(tls_error)?;
    let expires = pair.as_ref().map(|pair| pair.expires_at);
    let resolver = CertificateResolver::new(
        pair.map(NamedCertificate::from_key_pair),
        NamedCertificates::clone(sni_certificates),
    );
    let client_trust = client_trust
        .map(|trust_store| ClientVerifier::new(Arc::new(trust_store), mode == ClientCaMode::Required));
    let client_trust = client_trust.transpose()?.map(Arc::new);
    let client_policy = client_trust.as_ref().map(ClientVerifier::policy);
    let mut config = match client_trust {
        Some(client_trust) => builder.with_client_cert_verifier(client_trust),
        None => builder.with_no_client_auth(),
    }
    .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = protocols.alpn.clone();
    config.ignore_client_order = true;
    // Resume sessions from client-held tickets, which needs no server state and no lock shared between
    // threads.
    config.ticketer = Ticketer::new().map_err(tls_error)?;
    Ok(ReloadedValue { value: LoadedConfig { config: Arc::new(config), client_policy }, expires_at: expires })
}
