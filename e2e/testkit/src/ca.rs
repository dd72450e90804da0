//! A certificate authority for tests.

use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, PublicKeyData};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

pub struct TestCa {
    pub pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    pub fn named(name: &str) -> Self {
        Self::with_params(name, |_| ())
    }

    pub fn with_params(name: &str, customize: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        customize(&mut params);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self { pem, issuer: Issuer::new(params, key) }
    }

    pub fn new() -> Self {
        Self::named("test CA")
    }

    /// Issues a certificate for the given host names and IP addresses.
    pub fn issue(&self, names: &[&str]) -> CertKeyPair {
        self.issue_with(names, |_| ())
    }

    pub fn issue_with(&self, names: &[&str], customize: impl FnOnce(&mut CertificateParams)) -> CertKeyPair {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        customize(&mut params);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        CertKeyPair { certificate: self.sign(&key, &params), key: key.serialize_pem() }
    }

    /// Issues a certificate for `key` and returns it as PEM.
    pub fn sign(&self, key: &impl PublicKeyData, params: &CertificateParams) -> String {
        params.signed_by(key, &self.issuer).unwrap().pem()
    }
}

impl Default for TestCa {
    fn default() -> Self {
        Self::new()
    }
}

/// A PEM-encoded certificate and private key.
#[derive(Clone)]
pub struct CertKeyPair {
    pub certificate: String,
    pub key: String,
}

impl CertKeyPair {
    pub fn chain(&self) -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(self.certificate.as_bytes()).map(Result::unwrap).collect()
    }

    pub fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::from_pem_slice(self.key.as_bytes()).unwrap()
    }
}

/// Sets the validity period so that the certificate expired an hour ago.
pub fn make_expired(params: &mut CertificateParams) {
    let now = SystemTime::now();
    params.not_before = (now - Duration::from_secs(24 * 3600)).into();
    params.not_after = (now - Duration::from_secs(3600)).into();
}
