//! Directly trusted (pinned) server and client certificates in TLS 1.2 and 1.3, and the errors for rejected
//! ones. The backend is the listener of a second sidecar.

use crds::config::{
    BackendTls, BackendTlsSettings, ClientCa, ClientCaFile, ClientCaMode, KeyPairFiles, ListenerTls,
    ListenerTlsSettings, TlsVersion,
};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair};
use serde_json::json;
use sidecar_http_balancer::ALPN;
use sidecar_net::tls::TlsStore;
use testkit::tls_fixture;

use crate::support::{
    MockBackend, TestSidecar, TestSite, listener_config,
    tls::{CertKeyPair, SecretVolume, TestCa, expired, insecure_backend_tls},
};

const TLS_VERSIONS: [TlsVersion; 2] = [TlsVersion::V12, TlsVersion::V13];

fn fixture_key_pair(certificate: &str, key: &str) -> KeyPairFiles {
    KeyPairFiles {
        certificate_file: tls_fixture(certificate),
        key_file: tls_fixture(key),
        key_password_file: None,
    }
}

/// Starts a sidecar that terminates TLS with `pair`. If `client_ca_file` is set, clients need a certificate
/// that it trusts.
async fn start_tls_server(
    pair: &KeyPairFiles,
    client_ca_file: Option<&str>,
    plain: &MockBackend,
) -> TestSidecar {
    let required_ca =
        |file| ClientCa { source: ClientCaFile { file: tls_fixture(file) }, mode: ClientCaMode::Required };
    let tls = ListenerTls {
        certificate_file: Some(pair.certificate_file.clone()),
        key_file: Some(pair.key_file.clone()),
        settings: ListenerTlsSettings {
            client_ca: client_ca_file.map(required_ca),
            ..ListenerTlsSettings::default()
        },
        ..ListenerTls::default()
    };
    let server = TlsStore::default().server(&tls, ALPN).unwrap();
    let sites = vec![TestSite::new("primary", &[plain.address])];
    let sidecar = TestSidecar::listen_on([127, 0, 0, 1].into(), Some(server), sites);
    sidecar.wait_ready().await;
    sidecar
}

/// Returns upstream TLS settings that trust the certificates in `file` for the server name `name`.
fn backend_tls_trusting(file: &str, name: &str) -> BackendTls {
    let settings =
        BackendTlsSettings { server_name: Some(name.parse().unwrap()), ..BackendTlsSettings::default() };
    BackendTls { ca_file: Some(tls_fixture(file)), settings, ..BackendTls::default() }
}

/// Sends a GET to `backend` through a new sidecar with the given upstream TLS settings. Returns the response
/// body.
async fn get_via_sidecar(tls: &BackendTls, version: TlsVersion, backend: &TestSidecar) -> String {
    let settings = BackendTlsSettings { min_version: version, max_version: version, ..tls.settings.clone() };
    let client = TlsStore::default().client(&BackendTls { settings, ..tls.clone() }).unwrap();
    let site = TestSite::with_tls(client, &[backend.address()]);
    let sidecar = TestSidecar::listen_on([127, 0, 0, 1].into(), None, vec![site]);
    sidecar.wait_ready().await;
    sidecar.get("/").await.text()
}

#[tokio::test]
async fn pinned_tls_certificate_valid_only_for_its_names() {
    let plain = MockBackend::named("one").await;
    let pinned = fixture_key_pair("p256.crt", "p256.key");
    let v1_self_signed = fixture_key_pair("version1.crt", "version1.key");
    let v1_issued = fixture_key_pair("version1-issued.crt", "version1.key");
    for (pair, trusted, name, expected) in [
        (&pinned, "p256.crt", "p256.test", "one"),
        (&pinned, "p256.crt", "other.test", "the certificate is not valid for other.test, only for"),
        (
            &pinned,
            "version1.crt",
            "p256.test",
            "the certificate is a CA certificate and is not directly trusted",
        ),
        // X.509 v1 certificates have no subject alternative names, only a common name.
        (&v1_self_signed, "version1.crt", "version1.test", "one"),
        (
            &v1_self_signed,
            "version1.crt",
            "other.test",
            "the certificate is not valid for other.test, only for version1.test",
        ),
        (&v1_issued, "version1-issued.crt", "version1.test", "one"),
        // The issuer is a CA in the trust file.
        (&v1_issued, "p256.crt", "version1.test", "one"),
        (
            &v1_issued,
            "p256.crt",
            "other.test",
            "the certificate is not valid for other.test, only for version1.test",
        ),
        (&v1_self_signed, "p256.crt", "version1.test", "the certificate is X.509 version 1"),
        (&v1_issued, "p521.crt", "version1.test", "the certificate is X.509 version 1"),
    ] {
        let backend = start_tls_server(pair, None, &plain).await;
        for version in TLS_VERSIONS {
            let response = get_via_sidecar(&backend_tls_trusting(trusted, name), version, &backend).await;
            assert!(response.contains(expected), "{pair:?} as {name}, {trusted} trusted: {response}");
            assert_eq!(get_via_sidecar(&insecure_backend_tls(), version, &backend).await, "one", "{pair:?}");
        }
    }
}

/// Generates a self-signed certificate for 127.0.0.1.
fn self_signed(customize: impl FnOnce(&mut CertificateParams)) -> CertKeyPair {
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    customize(&mut params);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    CertKeyPair { certificate: params.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }
}

#[tokio::test]
async fn pinned_tls_certificate_constraints_are_enforced() {
    let plain = MockBackend::named("one").await;
    let leaf = TestCa::with_params("a server", |params| params.is_ca = IsCa::ExplicitNoCa);
    let issued = leaf.issue(&["127.0.0.1"]);
    let client_auth_only = |params: &mut CertificateParams| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    };
    let cases = [
        (self_signed(|_| ()), None, "one"),
        (self_signed(expired), None, "the certificate expired"),
        (self_signed(client_auth_only), None, "the certificate is not valid for this TLS role"),
        (issued, Some(leaf.pem), "the certificate was issued by an untrusted CA"),
    ];
    for (pair, trusted, expected) in cases {
        let trusted = trusted.unwrap_or_else(|| pair.certificate.clone());
        let volume = SecretVolume::new(&[
            ("tls.crt", &pair.certificate),
            ("tls.key", &pair.key),
            ("ca.crt", &trusted),
        ]);
        let backend = start_tls_server(&volume.key_pair_files(), None, &plain).await;
        for version in TLS_VERSIONS {
            let response = get_via_sidecar(&volume.backend_tls(), version, &backend).await;
            assert!(response.contains(expected), "{expected}: {response}");
        }
    }
}

#[tokio::test]
async fn mtls_accepts_only_pinned_client_certificate() {
    let plain = MockBackend::named("one").await;
    let server = fixture_key_pair("p256.crt", "p256.key");
    for (presented, trusted, expected) in [
        (("p256.crt", "p256.key"), "p256.crt", "one"),
        (("version1.crt", "version1.key"), "version1.crt", "one"),
        (("version1-issued.crt", "version1.key"), "version1-issued.crt", "one"),
        (("version1-issued.crt", "version1.key"), "p256.crt", "one"),
        (("p256.crt", "p256.key"), "version1.crt", "TLS: the peer rejected our certificate ("),
    ] {
        let backend = start_tls_server(&server, Some(trusted), &plain).await;
        let client_certificate = Some(fixture_key_pair(presented.0, presented.1));
        let tls = BackendTls { client_certificate, ..backend_tls_trusting("p256.crt", "p256.test") };
        for version in TLS_VERSIONS {
            let response = get_via_sidecar(&tls, version, &backend).await;
            assert!(response.contains(expected), "{presented:?} with {trusted} trusted: {response}");
        }
    }
}

/// In TLS 1.3, the health check only sees the rejection on its first read.
#[tokio::test]
async fn health_check_reports_rejected_client_certificate() {
    let plain = MockBackend::named("one").await;
    let backend =
        start_tls_server(&fixture_key_pair("p256.crt", "p256.key"), Some("version1.crt"), &plain).await;
    for version in TLS_VERSIONS {
        let mut tls = BackendTls {
            client_certificate: Some(fixture_key_pair("p256.crt", "p256.key")),
            ..insecure_backend_tls()
        };
        (tls.settings.min_version, tls.settings.max_version) = (version, version);
        let client = TlsStore::default().client(&tls).unwrap();
        let config =
            listener_config("test", 0, json!({"health": {"path": "/", "interval": "1h", "panic": false}}));
        let site = TestSite::with_tls(client, &[backend.address()]);
        let sidecar = TestSidecar::start_with(config, None, vec![site]);
        sidecar.wait_ready().await;
        assert_eq!(sidecar.metric("sidecar_http_backend_up{"), Some(0.0), "{version:?}");
        let response = sidecar.get("/").await.text();
        assert!(response.contains("rejected our certificate"), "{version:?}: {response}");
    }
}
