//! Generates self-signed certificates.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crds::config::SelfSigned;
use rcgen::{
    Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair as Key, KeyUsagePurpose,
};
use rustls::{
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer},
    sign::CertifiedKey,
};
use sidecar_base::problem::Problem;

use super::{PROVIDER, error::tls_error, material::KeyPair};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Lifetime of a self-signed certificate, longer than any process or pod runs.
const VALIDITY_PERIOD: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Generates a key and a self-signed certificate. Also returns the certificate as PEM.
pub(super) fn generate(settings: &SelfSigned) -> Result<(KeyPair, String), Problem> {
    let now = SystemTime::now();
    let hosts = settings.hosts.iter().map(ToString::to_string).collect();
    let (certificate, key) = issue(hosts, now).map_err(|error| {
        let message = format!("failed to generate a certificate for these hosts: {error}");
        Problem::for_field("selfSigned.hosts", message, "use host names or IP addresses")
    })?;
    let pem = certificate.pem();
    let key: PrivateKeyDer<'static> = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let certified =
        CertifiedKey::from_der(vec![certificate.der().clone()], key, &PROVIDER).map_err(tls_error)?;
    let expires = (now + VALIDITY_PERIOD).duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Ok((KeyPair { certified_key: certified, expires_at: i64::try_from(expires).unwrap_or(i64::MAX) }, pem))
}

/// Generates a key, and a certificate that can neither sign others nor name other hosts.
pub(super) fn issue(hosts: Vec<String>, now: SystemTime) -> Result<(Certificate, Key), rcgen::Error> {
    let mut params = CertificateParams::new(hosts.clone())?;
    // Allow for clients whose clocks are behind.
    params.not_before = (now - DAY).into();
    params.not_after = (now + VALIDITY_PERIOD).into();
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    if let Some(first) = hosts.into_iter().next() {
        params.distinguished_name.push(DnType::CommonName, first);
    }
    let key = Key::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    Ok((params.self_signed(&key)?, key))
}
