//! Peer authentication with a shared key. Every peer derives the same CA key from it and issues its own
//! certificate, so no other files are needed. Without the key, a peer cannot obtain a certificate that the
//! others accept.

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519,
};
use ring::{
    hkdf::{HKDF_SHA256, Salt},
    rand::{self, SystemRandom},
};
use rustls::{
    RootCertStore,
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer},
    sign::CertifiedKey,
};
use sidecar_base::{
    problem::{Problem, REPORT_BUG_REMEDY},
    watched_file::FileContent,
};
use sidecar_net::tls::{PeerTlsConfig, certificate_error, tls_error};

/// Minimum length of the shared key. A shorter key could be brute-forced from a certificate.
const MIN_KEY_BYTES: usize = 16;

/// The HKDF salt. It ensures that the derived keys differ from keys that other programs derive from the same
/// shared key.
const HKDF_SALT: &[u8] = b"sidecar key-value store v1";
const CA_KEY_DERIVATION_LABEL: &[u8] = b"certificate authority";
const DIGEST_KEY_DERIVATION_LABEL: &[u8] = b"digest";

/// The PKCS #8 encoding of an Ed25519 key, without the 32 key bytes that follow it.
const ED25519_PKCS8_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// A secret shared by all peers in a group.
pub(crate) struct SharedKey(ring::hkdf::Prk);

impl FileContent for SharedKey {
    const MAX_BYTES: u64 = 4096;

    /// Ignores trailing whitespace.
    fn parse(path: &str, bytes: &[u8]) -> Result<Self, Problem> {
        let key = bytes.trim_ascii_end();
        if key.len() < MIN_KEY_BYTES {
            let message = format!("the shared key in {path} is shorter than {MIN_KEY_BYTES} bytes");
            return Err(Problem::new(message, "generate one with: openssl rand -hex 32"));
        }
        Ok(Self(Salt::new(HKDF_SHA256, HKDF_SALT).extract(key)))
    }

    /// Returns a random key, which no peer has.
    fn salvage(_: &[u8]) -> Option<Self> {
        let key: [u8; 32] = rand::generate(&SystemRandom::new()).ok()?.expose();
        Self::parse("", &key).ok()
    }
}

impl SharedKey {
    /// Derives the key that peers use to hash their data when comparing it.
    pub(crate) fn digest_key(&self, group: &str) -> Result<[u8; 32], Problem> {
        self.derive(&[DIGEST_KEY_DERIVATION_LABEL, group.as_bytes()])
    }

    /// Issues a certificate from the group's CA. Other groups do not accept it, even if they use the same
    /// shared key.
    pub(crate) fn issue_certificate(&self, group: &str) -> Result<PeerTlsConfig, Problem> {
        let ca_key =
            [ED25519_PKCS8_PREFIX.as_slice(), &self.derive(&[CA_KEY_DERIVATION_LABEL, group.as_bytes()])?]
                .concat();
        let ca_key = KeyPair::from_pkcs8_der_and_sign_algo(&ca_key.into(), &PKCS_ED25519)
            .map_err(certificate_error)?;
        let mut params = certificate_params("key-value group").map_err(certificate_error)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let mut roots = RootCertStore::empty();
        roots
            .add(params.self_signed(&ca_key).map_err(certificate_error)?.der().clone())
            .map_err(tls_error)?;

        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(certificate_error)?;
        let mut leaf = self::certificate_params("key-value peer").map_err(certificate_error)?;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate =
            leaf.signed_by(&key, &Issuer::from_params(&params, &ca_key)).map_err(certificate_error)?;
        let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let certified =
            CertifiedKey::from_der(vec![certificate.der().clone()], key, &sidecar_net::tls::PROVIDER);
        PeerTlsConfig::new(certified.map_err(tls_error)?, roots)
    }

    fn derive(&self, info: &[&[u8]]) -> Result<[u8; 32], Problem> {
        let mut derived = [0; 32];
        let filled = self.0.expand(info, HKDF_SHA256).and_then(|expanded| expanded.fill(&mut derived));
        let failed = |_| Problem::new("failed to derive a secret from the shared key", REPORT_BUG_REMEDY);
        filled.map(|()| derived).map_err(failed)
    }
}

/// Returns parameters for a certificate that is always valid, so that a peer with a wrong clock is still
/// accepted.
fn certificate_params(name: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}
