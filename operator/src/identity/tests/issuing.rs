//! Tests of successful issuance and of the issued certificates.

use operator_injection::index::testing;
use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    server::WebPkiClientVerifier,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, duplex},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::server::{self, ServerLimits};

const TEST_TIMEOUT: Duration = Duration::from_secs(10);

fn root_store(bundle: &str) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(bundle.as_bytes()) {
        roots.add(authority.unwrap()).unwrap();
    }
    Arc::new(roots)
}

/// Requests a certificate like a new sidecar, which knows only the trust bundle and the Service name.
async fn request_certificate(endpoint: &TestIssuer, address: std::net::SocketAddr, key: &KeyPair) -> String {
    let config = testkit::tls::client()
        .with_root_certificates(root_store(&endpoint.cas.trust_bundle()))
        .with_no_client_auth();
    let name = ServerName::try_from("identity.sidecar-system.svc").unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
    let body = csr(key);
    let head = format!(
        "POST /v1/certificate HTTP/1.1\r\nhost: identity\r\nauthorization: Bearer web/web/u-1\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, chain) = response.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200"), "{response}");
    chain.to_owned()
}

#[tokio::test]
async fn issued_certificate_works_for_mutual_tls() {
    let endpoint = TestIssuer::new();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let shutdown = CancellationToken::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let tls = endpoint.signer.tls_config();
    let router = endpoint.router.clone();
    let server_task = tokio::spawn(server::serve(
        ServerLimits::IDENTITY,
        listener,
        tls,
        router,
        shutdown.clone(),
        TEST_TIMEOUT,
    ));
    let chain =
        tokio::time::timeout(TEST_TIMEOUT, request_certificate(&endpoint, address, &key)).await.unwrap();
    shutdown.cancel();
    server_task.await.unwrap();

    let roots = root_store(&endpoint.cas.trust_bundle());
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain.as_bytes()).map(Result::unwrap).collect();
    let private = || PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), testkit::tls::provider())
        .build()
        .unwrap();
    let server = testkit::tls::server()
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), private())
        .unwrap();
    let client =
        testkit::tls::client().with_root_certificates(roots).with_client_auth_cert(chain, private()).unwrap();
    let (client_io, server_io) = duplex(1 << 16);
    let group = ServerName::try_from("front.shop.group.sidecar.io").unwrap();
    let (accepted, connected) = tokio::join!(
        TlsAcceptor::from(Arc::new(server)).accept(server_io),
        TlsConnector::from(Arc::new(client)).connect(group, client_io),
    );
    accepted.unwrap();
    connected.unwrap();
}

#[tokio::test]
async fn looks_up_uncached_pod() {
    let endpoint = TestIssuer::new();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let (status, _, chain) = endpoint.post("Bearer web/new/u-1", csr(&key)).await;
    assert_eq!(status, StatusCode::OK, "{chain}");
    let certificate = CertificateDer::from_pem_slice(chain.as_bytes()).unwrap();
    assert!(testkit::subject_alt_names(&chain).unwrap().contains(&"late.shop.group.sidecar.io".to_owned()));
    assert!(!certificate.windows(5).any(|bytes| bytes == b"admin"), "names in the request are ignored");
    assert!(endpoint.metrics().contains("sidecar_operator_identity_certificates_total 1"));
}

#[tokio::test]
async fn group_name_derives_from_policy() {
    let endpoint = TestIssuer::new();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    for (pod, group) in [
        ("web", "front.shop.group.sidecar.io"),
        ("of-cluster", "base.shop.cluster-group.sidecar.io"),
        ("together", "front.shop.group.sidecar.io logs.shop.group.sidecar.io"),
        ("dated", "2026.shop.group.sidecar.io"),
    ] {
        let (status, _, chain) = endpoint.post(&format!("Bearer web/{pod}/u-1"), csr(&key)).await;
        assert_eq!(status, StatusCode::OK, "{pod}: {chain}");
        let mut groups = testkit::subject_alt_names(&chain).unwrap();
        groups.retain(|name| name.ends_with("group.sidecar.io"));
        assert_eq!(groups.join(" "), group, "{pod}");
    }
}

#[tokio::test(start_paused = true)]
async fn meshed_pod_waits_briefly_for_its_address() {
    let endpoint = TestIssuer::new();
    for (name, mesh) in [("meshed", r#"{"capture":"Transparent"}"#), ("hosts", r#"{"capture":"HostsFile"}"#)]
    {
        let annotations = [("sidecar.io/injected-policy", "mesh"), ("sidecar.io/mesh", mesh)];
        testing::add_pod(&endpoint.index, "shop", name, &annotations);
    }
    let seconds_to_issue = async |token: &str| {
        let started = tokio::time::Instant::now();
        assert_eq!(
            endpoint
                .post(token, csr(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()))
                .await
                .0,
            StatusCode::OK
        );
        started.elapsed().as_secs()
    };
    assert_eq!(seconds_to_issue("Bearer web/web/u-1").await, 0, "this pod is not meshed");
    assert_eq!(seconds_to_issue("Bearer web/hosts/hosts").await, 0);
    assert_eq!(seconds_to_issue("Bearer web/meshed/meshed").await, 3);
    let report_address = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        testing::add_meshed_pod(&endpoint.index, "shop", "meshed", "10.0.0.1");
    };
    assert_eq!(tokio::join!(seconds_to_issue("Bearer web/meshed/meshed"), report_address).0, 1);
}
