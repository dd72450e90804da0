//! Generates, signs and parses certificates and their keys. All times are passed in as Unix seconds.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData,
};
use sha2::{Digest, Sha256};
use x509_parser::{
    certificate::Validity,
    prelude::{GeneralName, X509Certificate},
};

/// Maximum time by which `not_before` is backdated to tolerate clock skew.
const MAX_BACKDATE_SECS: i64 = 300;

/// An error parsing or generating a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    #[error("the Secret has no {0}")]
    Missing(&'static str),
    #[error("{0} in the Secret is not a PEM certificate")]
    InvalidPem(&'static str),
    #[error("{0} in the Secret is not a timestamp like 2026-01-31T12:00:00Z")]
    InvalidTimestamp(&'static str),
    #[error("{key} in the Secret does not match {certificate}")]
    KeyMismatch { key: &'static str, certificate: &'static str },
    #[error("failed to generate a certificate")]
    Generate(#[from] rcgen::Error),
    #[error(
        "a leaf validity of {leaf} s is more than a third of the CA's {authority} s: lower --leaf-validity or raise --ca-validity"
    )]
    LeafLifetimeTooLong { leaf: i64, authority: i64 },
}

pub(super) type Result<T, E = CertError> = std::result::Result<T, E>;

/// The reason a user-supplied CA cannot be used for signing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExternalCaError {
    #[error("tls.crt of the identity CA is not a PEM certificate")]
    InvalidCertificate,
    #[error(
        "tls.crt of the identity CA is not a CA certificate: issue it with CA:TRUE, or set isCA: true in cert-manager"
    )]
    NotCa,
    #[error("tls.crt of the identity CA is expired or not yet valid: renew it")]
    Expired,
    #[error(
        "tls.key of the identity CA is not a PKCS#8 key: convert it with `openssl pkcs8 -topk8 \
         -nocrypt`, or set privateKey.encoding: PKCS8 in cert-manager"
    )]
    InvalidKey,
    #[error("tls.key of the identity CA does not match tls.crt")]
    KeyMismatch,
}

/// The validity period of a certificate, in Unix seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValidityPeriod {
    pub not_before: i64,
    pub not_after: i64,
}

impl ValidityPeriod {
    /// Returns the period that starts at `now` and lasts `lifetime` seconds.
    pub(crate) fn starting_at(now: i64, lifetime: i64) -> Self {
        Self { not_before: now, not_after: now.saturating_add(lifetime) }
    }

    pub(crate) fn contains(self, now: i64) -> bool {
        (self.not_before..self.not_after).contains(&now)
    }

    /// Returns the time at which two thirds of the period have elapsed.
    pub(crate) fn renewal_time(self) -> i64 {
        self.not_before + (self.not_after - self.not_before) / 3 * 2
    }
}

/// A PEM certificate and its PEM private key.
#[derive(Clone, PartialEq)]
pub(crate) struct CertKeyPair {
    pub certificate: String,
    pub(crate) key: String,
    pub validity: ValidityPeriod,
    pub(super) subject: String,
    pub(super) issuer: String,
    pub(super) dns_names: Vec<String>,
}

impl CertKeyPair {
    /// Generates a self-signed CA that can sign only leaves. Its common name starts with `name_prefix`.
    pub(crate) fn generate_ca(name_prefix: &str, validity: ValidityPeriod) -> Result<Self> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut parameters = base_cert_params(validity);
        // CAs that are trusted at the same time need distinct names, or a verifier may pick the wrong one.
        let digest = Sha256::digest(key.subject_public_key_info());
        let name = format!("{name_prefix} {}", hex::encode(&digest[..8]));
        parameters.distinguished_name.push(DnType::CommonName, name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate = parameters.self_signed(&key)?.pem();
        Self::from_pem(certificate, &key).ok_or(CertError::InvalidPem("the new CA"))
    }

    /// Parses and validates a user-supplied CA. If `certificate` is a chain, only its first entry is used.
    pub(crate) fn from_external_ca(certificate: &str, key: &str, now: i64) -> Result<Self, ExternalCaError> {
        const PEM_END_MARKER: &str = "-----END CERTIFICATE-----";
        let end = certificate.find(PEM_END_MARKER).ok_or(ExternalCaError::InvalidCertificate)?
            + PEM_END_MARKER.len();
        let certificate = format!("{}\n", certificate[..end].trim_start());
        let public = parse_public_key(&certificate).ok_or(ExternalCaError::InvalidCertificate)?;
        let key = KeyPair::from_pem(key).map_err(|_| ExternalCaError::InvalidKey)?;
        (public == key.subject_public_key_info()).ok_or(ExternalCaError::KeyMismatch)?;
        if with_parsed_cert(&certificate, |certificate| certificate.is_ca()) != Some(true) {
            return Err(ExternalCaError::NotCa);
        }
        let pair = Self::from_pem(certificate, &key).ok_or(ExternalCaError::InvalidCertificate)?;
        if pair.validity.contains(now) { Ok(pair) } else { Err(ExternalCaError::Expired) }
    }

    /// Returns `true` if the certificate is not self-issued.
    pub(crate) fn is_intermediate(&self) -> bool {
        self.subject != self.issuer
    }

    /// Issues a server certificate from this CA. It expires no later than the CA.
    pub(crate) fn issue_server_cert(&self, names: &[String], validity: ValidityPeriod) -> Result<Self> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let not_after = validity.not_after.min(self.validity.not_after);
        let mut parameters = base_cert_params(ValidityPeriod { not_after, ..validity });
        parameters.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        if let Some(name) = names.first() {
            parameters.distinguished_name.push(DnType::CommonName, crds::truncate(name, 64));
        }
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        parameters.use_authority_key_identifier_extension = true;
        let certificate = parameters.signed_by(&key, &self.issuer()?)?.pem();
        Self::from_pem(certificate, &key).ok_or(CertError::InvalidPem("the new certificate"))
    }

    /// Returns an [`Issuer`] that signs with this CA.
    pub(crate) fn issuer(&self) -> Result<Issuer<'static, KeyPair>> {
        Ok(Issuer::from_ca_cert_pem(&self.certificate, KeyPair::from_pem(&self.key)?)?)
    }

    /// Parses the certificate and key stored in the given entries of a Secret.
    pub(super) fn from_secret_data(
        data: &BTreeMap<String, ByteString>,
        name: &'static str,
        key: &'static str,
    ) -> Result<Self> {
        let certificate = secret_entry(data, name)?;
        let key_pem = secret_entry(data, key)?;
        let pair = KeyPair::from_pem(&key_pem).map_err(|_| CertError::InvalidPem(key))?;
        let public = parse_public_key(&certificate).ok_or(CertError::InvalidPem(name))?;
        (public == pair.subject_public_key_info())
            .ok_or(CertError::KeyMismatch { key, certificate: name })?;
        Self::from_pem(certificate, &pair).ok_or(CertError::InvalidPem(name))
    }

    fn from_pem(certificate: String, key: &KeyPair) -> Option<Self> {
        with_parsed_cert(&certificate, |parsed| Self {
            certificate: certificate.clone(),
            key: key.serialize_pem(),
            validity: validity_of(parsed),
            subject: parsed.subject().to_string(),
            issuer: parsed.issuer().to_string(),
            dns_names: dns_names(parsed),
        })
    }
}

/// Returns the parameters common to all issued certificates: an empty subject, and a start time backdated for
/// clock skew.
pub(crate) fn base_cert_params(validity: ValidityPeriod) -> CertificateParams {
    let backdate = ((validity.not_after - validity.not_before) / 10).clamp(0, MAX_BACKDATE_SECS);
    let at = |seconds: i64| {
        rcgen::date_time_ymd(1970, 1, 1)
            + std::time::Duration::from_secs(u64::try_from(seconds).unwrap_or_default())
    };
    let mut parameters = CertificateParams::default();
    parameters.not_before = at(validity.not_before - backdate);
    parameters.not_after = at(validity.not_after);
    parameters.distinguished_name = DistinguishedName::new();
    parameters
}

/// Returns the validity period of a PEM certificate.
pub(super) fn parse_validity(pem: &str) -> Option<ValidityPeriod> {
    with_parsed_cert(pem, validity_of)
}

fn validity_of(certificate: &X509Certificate<'_>) -> ValidityPeriod {
    let Validity { not_before, not_after } = certificate.validity();
    ValidityPeriod { not_before: not_before.timestamp(), not_after: not_after.timestamp() }
}

/// Returns an entry of a Secret's data as a string.
pub(super) fn secret_entry(data: &BTreeMap<String, ByteString>, name: &'static str) -> Result<String> {
    let bytes = data.get(name).ok_or(CertError::Missing(name))?;
    String::from_utf8(bytes.0.clone()).map_err(|_| CertError::InvalidPem(name))
}

fn parse_public_key(pem: &str) -> Option<Vec<u8>> {
    with_parsed_cert(pem, |certificate| certificate.public_key().raw.to_vec())
}

fn with_parsed_cert<T>(pem: &str, inspect: impl FnOnce(&X509Certificate<'_>) -> T) -> Option<T> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    pem.parse_x509().ok().map(|certificate| inspect(&certificate))
}

fn dns_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return Vec::new() };
    let names = extension.value.general_names.iter();
    names
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            _ => None,
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_790_000_000;
    const DAY: i64 = 86_400;

    #[test]
    fn validates_external_ca() {
        let [ca, other] = ["corporate", "other"].map(|name_prefix| {
            CertKeyPair::generate_ca(name_prefix, ValidityPeriod::starting_at(NOW, DAY)).unwrap()
        });
        let server = ca
            .issue_server_cert(&["a.example.com".to_owned()], ValidityPeriod::starting_at(NOW, DAY))
            .unwrap();
        for (certificate, key, now, expected) in [
            (&*ca.certificate, &*ca.key, NOW, Ok(())),
            (&server.certificate, &server.key, NOW, Err(ExternalCaError::NotCa)),
            (&ca.certificate, &other.key, NOW, Err(ExternalCaError::KeyMismatch)),
            (&ca.certificate, &ca.key, NOW + DAY, Err(ExternalCaError::Expired)),
            (&ca.certificate, &ca.key, NOW - DAY, Err(ExternalCaError::Expired)),
            (&ca.certificate, "key", NOW, Err(ExternalCaError::InvalidKey)),
            ("certificate", &ca.key, NOW, Err(ExternalCaError::InvalidCertificate)),
        ] {
            assert_eq!(CertKeyPair::from_external_ca(certificate, key, now).map(drop), expected);
        }
    }
}
