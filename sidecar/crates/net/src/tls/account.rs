//! The ServiceAccount that an identity certificate names.

use rustls::pki_types::CertificateDer;

use super::peers::parse_spiffe_id;

/// A ServiceAccount, displayed as `NAMESPACE/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{namespace}/{name}")]
pub struct Account {
    pub namespace: String,
    pub name: String,
    pub(crate) trust_domain: String,
}

impl Account {
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (trust_domain, namespace, name) = parse_spiffe_id(certificate)?;
        Some(Self { namespace, name, trust_domain })
    }
}
