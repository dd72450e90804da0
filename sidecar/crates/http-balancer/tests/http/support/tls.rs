//! TLS test support: certificates, a simulated Secret volume, and TLS wrappers for plaintext backends and
//! clients.

use std::{
    cell::Cell,
    fs, io,
    net::SocketAddr,
    os::unix::fs::symlink,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use crds::config::{
    BackendTls, BackendTlsSettings, ClientCa, ClientCaFile, ClientCaMode, KeyPairFiles, ListenerTls,
    ListenerTlsSettings,
};
use rustls::{
    ClientConfig, HandshakeKind, ProtocolVersion, RootCertStore, ServerConfig, SupportedProtocolVersion,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
    server::WebPkiClientVerifier,
};
use sidecar_http_balancer::ALPN;
use sidecar_net::tls::TlsStore;
pub(crate) use sidecar_net::tls::{TlsClient, TlsServer};
pub(crate) use testkit::ca::{CertKeyPair, TestCa, make_expired as expired};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client::TlsStream};
use tokio_util::task::AbortOnDropHandle;

use super::{RawClient as PlainClient, with_step_timeout};

/// A directory laid out like a kubelet Secret volume: an update writes a new version next to the old one and
/// swaps a symlink.
pub(crate) struct SecretVolume {
    directory: tempfile::TempDir,
    version: Cell<u32>,
}

impl SecretVolume {
    pub(crate) fn new(files: &[(&str, &str)]) -> Self {
        let volume = Self { directory: tempfile::tempdir().unwrap(), version: Cell::new(0) };
        volume.replace(files);
        for (name, _) in files {
            symlink(format!("..data/{name}"), volume.directory.path().join(name)).unwrap();
        }
        volume
    }

    pub(crate) fn from_cert(pair: &CertKeyPair, ca: &TestCa) -> Self {
        Self::new(&Self::files(pair, ca))
    }

    fn files<'a>(pair: &'a CertKeyPair, ca: &'a TestCa) -> [(&'static str, &'a str); 3] {
        [("tls.crt", &pair.certificate), ("tls.key", &pair.key), ("ca.crt", &ca.pem)]
    }

    pub(crate) fn rotate(&self, pair: &CertKeyPair, ca: &TestCa) {
        self.replace(&Self::files(pair, ca));
    }

    pub(crate) fn replace(&self, files: &[(&str, &str)]) {
        let version = self.version.replace(self.version.get() + 1);
        let root = self.directory.path();
        let name = format!("..version-{version}");
        fs::create_dir(root.join(&name)).unwrap();
        for (file, content) in files {
            fs::write(root.join(&name).join(file), content).unwrap();
        }
        symlink(&name, root.join("..data_tmp")).unwrap();
        fs::rename(root.join("..data_tmp"), root.join("..data")).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn listener_tls(&self) -> ListenerTls {
        ListenerTls {
            certificate_file: Some(self.path("tls.crt")),
            key_file: Some(self.path("tls.key")),
            ..ListenerTls::default()
        }
    }

    /// Like [`Self::listener_tls`], but verifies client certificates against the volume's CA.
    pub(crate) fn listener_mtls(&self, mode: ClientCaMode) -> ListenerTls {
        let client_ca = Some(ClientCa { source: ClientCaFile { file: self.path("ca.crt") }, mode });
        let settings = ListenerTlsSettings { client_ca, ..ListenerTlsSettings::default() };
        ListenerTls { settings, ..self.listener_tls() }
    }

    pub(crate) fn tls_server(&self, store: &TlsStore) -> Arc<TlsServer> {
        store.server(&self.listener_tls(), ALPN).unwrap()
    }

    /// Returns upstream TLS settings that trust the volume's CA and present no client certificate.
    pub(crate) fn backend_tls(&self) -> BackendTls {
        BackendTls { ca_file: Some(self.path("ca.crt")), ..BackendTls::default() }
    }

    pub(crate) fn key_pair_files(&self) -> KeyPairFiles {
        KeyPairFiles {
            certificate_file: self.path("tls.crt"),
            key_file: self.path("tls.key"),
            key_password_file: None,
        }
    }
}

/// Returns upstream TLS settings that skip certificate verification.
pub(crate) fn insecure_backend_tls() -> BackendTls {
    let settings = BackendTlsSettings { insecure_skip_verify: true, ..BackendTlsSettings::default() };
    BackendTls { settings, ..BackendTls::default() }
}

/// Details of a handshake, as observed by a [`TlsTerminator`].
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ObservedHandshake {
    pub(crate) server_name: Option<String>,
    pub(crate) resumed: bool,
    pub(crate) has_client_cert: bool,
    pub(crate) version: Option<ProtocolVersion>,
}

/// A TLS-terminating proxy in front of a plaintext backend.
pub(crate) struct TlsTerminator {
    pub(crate) address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    handshakes: Arc<Mutex<Vec<ObservedHandshake>>>,
    config: Arc<Mutex<Arc<ServerConfig>>>,
    _task: AbortOnDropHandle<()>,
}

/// Builds the config for a test TLS server. If `client_ca` is set, clients must present a certificate issued
/// by it.
pub(crate) fn server_config(pair: &CertKeyPair, client_ca: Option<&TestCa>) -> ServerConfig {
    server_config_with_versions(rustls::ALL_VERSIONS, pair, client_ca)
}

/// Like [`server_config`], restricted to the given TLS versions.
pub(crate) fn server_config_with_versions(
    versions: &[&'static SupportedProtocolVersion],
    pair: &CertKeyPair,
    client_ca: Option<&TestCa>,
) -> ServerConfig {
    let builder = ServerConfig::builder_with_provider(testkit::tls::provider())
        .with_protocol_versions(versions)
        .unwrap();
    let builder = match client_ca {
        Some(ca) => builder.with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(root_store(&ca.pem).into(), testkit::tls::provider())
                .build()
                .unwrap(),
        ),
        None => builder.with_no_client_auth(),
    };
    builder.with_single_cert(pair.chain(), pair.private_key()).unwrap()
}

fn root_store(pem: &str) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
    roots
}

impl TlsTerminator {
    pub(crate) async fn start(config: ServerConfig, backend: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let handshakes = Arc::<Mutex<Vec<ObservedHandshake>>>::default();
        let config = Arc::new(Mutex::new(Arc::new(config)));
        let shared = Arc::clone(&handshakes);
        let current = Arc::clone(&config);
        let accepted = Arc::<AtomicUsize>::default();
        let counter = Arc::clone(&accepted);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                counter.fetch_add(1, Ordering::Relaxed);
                let acceptor = TlsAcceptor::from(Arc::clone(&current.lock().unwrap()));
                let handshakes = Arc::clone(&shared);
                connections.spawn(async move {
                    let Ok(mut stream) = acceptor.accept(stream).await else { return };
                    let (_, session) = stream.get_ref();
                    handshakes.lock().unwrap().push(ObservedHandshake {
                        server_name: session.server_name().map(str::to_owned),
                        resumed: session.handshake_kind() == Some(HandshakeKind::Resumed),
                        has_client_cert: session.peer_certificates().is_some(),
                        version: session.protocol_version(),
                    });
                    let mut backend = TcpStream::connect(backend).await.unwrap();
                    let _ = copy_bidirectional(&mut stream, &mut backend).await;
                });
            }
        });
        Self { address, accepted, handshakes, config, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns the number of accepted connections, including those whose handshake failed.
    pub(crate) fn connections(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Replaces the config for new connections.
    pub(crate) fn set_config(&self, config: ServerConfig) {
        *self.config.lock().unwrap() = Arc::new(config);
    }

    pub(crate) fn handshakes(&self) -> Vec<ObservedHandshake> {
        self.handshakes.lock().unwrap().clone()
    }
}

/// Settings for a test TLS client.
pub(crate) struct TlsTestClient {
    pub(crate) ca_pem: String,
    pub(crate) certificate: Option<CertKeyPair>,
    pub(crate) versions: Vec<&'static SupportedProtocolVersion>,
    pub(crate) alpn: Vec<&'static [u8]>,
}

/// A plaintext client tunneled over TLS, with the negotiated parameters.
pub(crate) struct TlsClientConnection {
    pub(crate) client: PlainClient,
    pub(crate) version: Option<ProtocolVersion>,
    pub(crate) alpn: Option<Vec<u8>>,
}

impl TlsTestClient {
    /// Creates a client that trusts `pem`, which is either a CA or the server's own certificate.
    pub(crate) fn trusting(pem: &str) -> Self {
        Self {
            ca_pem: pem.to_owned(),
            certificate: None,
            versions: vec![&rustls::version::TLS12, &rustls::version::TLS13],
            alpn: Vec::new(),
        }
    }

    pub(crate) async fn connect(&self, address: SocketAddr, name: &str) -> io::Result<TlsClientConnection> {
        let stream = self.handshake(address, name).await?;
        let (_, session) = stream.get_ref();
        let version = session.protocol_version();
        let alpn = session.alpn_protocol().map(<[u8]>::to_vec);
        let bridge = TcpListener::bind("127.0.0.1:0").await?;
        let bridge_address = bridge.local_addr()?;
        tokio::spawn(async move {
            let mut stream = stream;
            let (mut plain, _) = bridge.accept().await.unwrap();
            let _ = copy_bidirectional(&mut plain, &mut stream).await;
        });
        Ok(TlsClientConnection { client: PlainClient::connect(bridge_address).await, version, alpn })
    }

    pub(crate) fn config(&self) -> ClientConfig {
        let builder = ClientConfig::builder_with_provider(testkit::tls::provider())
            .with_protocol_versions(&self.versions)
            .unwrap()
            .with_root_certificates(root_store(&self.ca_pem));
        let mut config = match &self.certificate {
            Some(pair) => builder.with_client_auth_cert(pair.chain(), pair.private_key()).unwrap(),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = self.alpn.iter().map(|protocol| protocol.to_vec()).collect();
        config
    }

    pub(crate) async fn handshake(
        &self,
        address: SocketAddr,
        name: &str,
    ) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let stream = TcpStream::connect(address).await?;
        with_step_timeout("a handshake", TlsConnector::from(Arc::new(self.config())).connect(name, stream))
            .await
    }
}

/// Starts a TLS server that sends `response` on each connection and then closes it without `close_notify`.
pub(crate) async fn start_server_without_close_notify(
    config: ServerConfig,
    response: Vec<u8>,
) -> (SocketAddr, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let response = Arc::new(response);
    let task = tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            let response = Arc::clone(&response);
            tokio::spawn(async move {
                let mut stream = acceptor.accept(stream).await?;
                if stream.read(&mut [0; 4096]).await? > 0 {
                    stream.write_all(&response).await?;
                    stream.flush().await?;
                    stream.get_mut().0.shutdown().await?;
                }
                stream.read(&mut [0]).await
            });
        }
    });
    (address, AbortOnDropHandle::new(task))
}
