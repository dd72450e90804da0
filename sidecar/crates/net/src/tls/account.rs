//! The ServiceAccount that an identity certificate names.

use std::fmt;

use rustls::pki_types::CertificateDer;

use super::peers::parse_spiffe_id;

/// A ServiceAccount, displayed as `NAMESPACE/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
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

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}
