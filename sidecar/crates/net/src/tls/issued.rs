//! A certificate issued by a CA, with the validity period that determines its renewal.

use rustls::pki_types::CertificateDer;
use sidecar_base::problem::{Problem, REPORT_BUG_REMEDY};
use x509_parser::parse_x509_certificate;

use super::material::TlsFileContents;

/// A certificate that is known to match its private key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    pub leaf_der: CertificateDer<'static>,
    /// The `notBefore` and `notAfter` times, as Unix timestamps.
    pub validity: (i64, i64),
}

impl IssuedCertificate {
    /// Parses a PEM document that contains both the key and the chain. `name` is used in error messages.
    pub fn from_pem(name: &str, pem: &[u8]) -> Result<Self, Problem> {
        let missing = || Problem::new(format!("{name} has no certificate"), REPORT_BUG_REMEDY);
        let pair = TlsFileContents::from_key_pair(name, pem, pem).key_pair()?.ok_or_else(missing)?;
        let der = pair.certified_key.cert.into_iter().next().ok_or_else(missing)?;
        let (_, certificate) = parse_x509_certificate(&der).map_err(|_| missing())?;
        let validity = certificate.validity();
        let validity = (validity.not_before.timestamp(), validity.not_after.timestamp());
        Ok(Self { leaf_der: der, validity })
    }
}
