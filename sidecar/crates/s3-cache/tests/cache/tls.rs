//! Tests connecting to the store by hostname over TLS.

use std::{fs, sync::Arc};

use crds::config;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use rustls::{
    crypto::ring::sign::any_supported_type,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
};
use serde_json::json;
use sidecar_s3_cache::{Cache, CacheStoreMetrics, StoreError};
use testkit::{ca::TestCa, s3::MockS3, tls_fixture};

use crate::support::{cache_settings, with_step_timeout};

/// Starts a store with a certificate for `localhost` issued by `authority`.
pub(crate) async fn start_store(authority: &TestCa) -> MockS3 {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let chain = authority.sign(&key, &CertificateParams::new(vec!["localhost".to_owned()]).unwrap());
    start_store_with_cert(&chain, &key.serialize_pem()).await
}

async fn start_store_with_cert(certificate: &str, key: &str) -> MockS3 {
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let config = testkit::tls::server();
    let config = config.with_no_client_auth();
    // Bypass the builder's key consistency check, which cannot parse X.509 v1 certificates.
    let certified = CertifiedKey::new(chain, any_supported_type(&key).unwrap());
    MockS3::start_tls(config.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))).await
}

#[tokio::test]
async fn tls_verifies_store_against_ca_file() {
    let store_ca = TestCa::named("ours");
    let other_ca = TestCa::named("others");
    let s3 = start_store(&store_ca).await;
    assert_eq!(probe_error(&s3, &store_ca.pem).await, None);
    let error = probe_error(&s3, &other_ca.pem).await.unwrap();
    assert!(error.contains("the certificate was issued by an untrusted CA"), "{error}");
}

/// Probes the store with `ca_pem` as the CA file. Returns the connection error, if any.
async fn probe_error(s3: &MockS3, ca_pem: &str) -> Option<String> {
    let endpoint = json!({"endpoint": format!("https://localhost:{}", s3.address.port()), "timeout": "5s"});
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), ca_pem).unwrap();
    let ca_file = Some(file.path().to_str().unwrap().to_owned());
    let settings = config::Cache { ca_file, ..cache_settings(s3, endpoint) };
    let cache = Cache::open(&settings, &CacheStoreMetrics::default()).unwrap();
    match with_step_timeout("the store's response", cache.check_store_access()).await {
        Ok(()) => None,
        Err(StoreError::Unreachable(message)) => Some(message),
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn tls_accepts_self_signed_and_v1_certificates() {
    // As for backends: a self-signed CA certificate, as created by `openssl req -x509`, and an X.509 v1
    // certificate.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let self_signed = params.self_signed(&key).unwrap().pem();
    let v1_cert = &*std::fs::read_to_string(tls_fixture("version1-localhost.crt")).unwrap();
    for (certificate, key) in [
        (&*self_signed, &*key.serialize_pem()),
        (v1_cert, &*std::fs::read_to_string(tls_fixture("version1.key")).unwrap()),
    ] {
        let s3 = start_store_with_cert(certificate, key).await;
        assert_eq!(probe_error(&s3, certificate).await, None);
        assert!(probe_error(&s3, &TestCa::named("others").pem).await.is_some());
    }
}
