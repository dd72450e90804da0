//! Simulated sidecars that each connect, request one certificate and disconnect.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use rcgen::{CertificateParams, KeyPair};
use rustls::{
    ClientConfig, ConfigBuilder, RootCertStore,
    client::{Resumption, WantsClientCert},
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, pem::PemObject},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    task::JoinSet,
    time::sleep,
};
use tokio_rustls::TlsConnector;

use crate::{BenchError, figures::Samples};

/// Number of sidecars per node, which share a source address.
pub(crate) const SIDECARS_PER_NODE: usize = 50;

#[derive(Clone)]
pub(crate) struct SidecarFleet {
    endpoint: SocketAddr,
    connector: TlsConnector,
    request: Arc<str>,
    key: Arc<KeyPair>,
}

impl SidecarFleet {
    pub(crate) fn new(endpoint: SocketAddr, ca_pem: &[u8]) -> Result<Self, BenchError> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut config = tls_config_builder(ca_pem)?.with_no_client_auth();
        // Every sidecar is new, so none has a session to resume.
        config.resumption = Resumption::disabled();
        let body = CertificateParams::default().serialize_request(&key)?.pem()?;
        // The length of a projected service account token.
        let token = "t".repeat(1_200);
        let head = format!(
            "POST /v1/certificate HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nauthorization: Bearer {token}\r\n"
        );
        let request = format!("{head}content-length: {}\r\n\r\n{body}", body.len()).into();
        Ok(Self { endpoint, connector: TlsConnector::from(Arc::new(config)), request, key: Arc::new(key) })
    }

    /// Requests certificates for `sidecars` sidecars concurrently. Returns each latency in milliseconds,
    /// measured from a common start.
    pub(crate) async fn request_certificates(&self, sidecars: usize) -> Result<Samples, BenchError> {
        let started = Instant::now();
        let mut requests = JoinSet::new();
        for index in 0..sidecars {
            let fleet = self.clone();
            requests.spawn(async move {
                fleet.request_certificate(index / SIDECARS_PER_NODE).await?;
                Ok::<_, BenchError>(started.elapsed())
            });
        }
        let mut samples = Samples::default();
        while let Some(elapsed) = requests.join_next().await {
            samples.push(elapsed??.as_secs_f64() * 1e3);
        }
        // The server releases connections shortly after they close.
        sleep(Duration::from_millis(100)).await;
        Ok(samples)
    }

    /// Returns a client certificate chain and key for a sidecar on node 0.
    pub(crate) async fn client_identity(
        &self,
    ) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), BenchError> {
        let chain = CertificateDer::pem_slice_iter(self.request_certificate(0).await?.as_bytes())
            .collect::<Result<_, _>>()?;
        Ok((chain, PrivatePkcs8KeyDer::from(self.key.serialize_der()).into()))
    }

    async fn request_certificate(&self, node: usize) -> Result<String, BenchError> {
        let mut stream = self
            .connector
            .connect(ServerName::try_from("localhost")?, connect(node, self.endpoint).await?)
            .await?;
        stream.write_all(self.request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        if response.starts_with("HTTP/1.1 200") { Ok(response) } else { Err(response.into()) }
    }
}

/// Connects to `address` from the source IP of `node`.
pub(crate) async fn connect(node: usize, address: SocketAddr) -> Result<TcpStream, BenchError> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 1, u8::try_from(node + 1)?], 0).into())?;
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Returns a TLS config builder that trusts `ca_pem` and prefers AES-128, as a sidecar does.
pub(crate) fn tls_config_builder(
    ca_pem: &[u8],
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, BenchError> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca_pem)?)?;
    let mut provider = testkit::tls::provider().as_ref().clone();
    provider.cipher_suites.swap(0, 1);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    Ok(builder.with_safe_default_protocol_versions()?.with_root_certificates(roots))
}
