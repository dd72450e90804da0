//! Extracts the names from a certificate, for matching against client rules.

use std::net::{Ipv4Addr, Ipv6Addr};

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use rustls::pki_types::CertificateDer;
use x509_parser::{parse_x509_certificate, prelude::GeneralName};

/// The ASCII characters that are percent-encoded in a [`CertificateNames::client_id`].
const CLIENT_ID_ESCAPE_SET: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The subject and subject alternative names of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// The distinguished name with its attributes in certificate order, such as `O=Example, CN=spark`.
    pub subject: String,
    /// The first common name of the subject.
    pub common_name: Option<String>,
    pub dns_names: Vec<String>,
    /// URI names, including SPIFFE IDs such as `spiffe://example.org/ns/analytics/sa/spark`.
    pub uris: Vec<String>,
    pub emails: Vec<String>,
    pub ips: Vec<String>,
}

impl CertificateNames {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub fn from_certificate(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = parse_x509_certificate(certificate).ok()?;
        let subject = certificate.subject();
        let common_name = subject.iter_common_name().next().and_then(|name| name.as_str().ok());
        let mut identity = Self {
            subject: subject.to_string(),
            common_name: common_name.map(str::to_owned),
            ..Self::default()
        };
        if let Ok(Some(names)) = certificate.subject_alternative_name() {
            for name in &names.value.general_names {
                identity.add_alt_name(name);
            }
        }
        Some(identity)
    }

    /// Returns the name that identifies the client in headers and logs, as printable ASCII. Subject
    /// alternative names take precedence over the subject.
    pub fn client_id(&self) -> Option<Box<str>> {
        let alternatives = self.uris.iter().chain(&self.dns_names).chain(&self.emails);
        let mut names = alternatives.chain(&self.common_name).chain(&self.ips).chain([&self.subject]);
        let name = names.find(|name| !name.is_empty())?;
        Some(utf8_percent_encode(name, CLIENT_ID_ESCAPE_SET).to_string().into())
    }

    fn add_alt_name(&mut self, name: &GeneralName<'_>) {
        match name {
            GeneralName::DNSName(name) => self.dns_names.push((*name).to_owned()),
            GeneralName::URI(uri) => self.uris.push((*uri).to_owned()),
            GeneralName::RFC822Name(email) => self.emails.push((*email).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let ipv4 = <[u8; 4]>::try_from(*bytes).map(|bytes| Ipv4Addr::from(bytes).to_string());
                let ipv6 = <[u8; 16]>::try_from(*bytes).map(|bytes| Ipv6Addr::from(bytes).to_string());
                self.ips.extend(ipv4.or(ipv6));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType};

    use super::*;

    #[test]
    fn client_id_prefers_alternative_names() {
        let mut identity = CertificateNames::default();
        assert_eq!(identity.client_id(), None);
        identity.common_name = Some("Zoë 1%\r\n".into());
        assert_eq!(identity.client_id().as_deref(), Some("Zo%C3%AB%201%25%0D%0A"));
        identity.dns_names.push("spark.analytics".into());
        assert_eq!(identity.client_id().as_deref(), Some("spark.analytics"));
        identity.uris.push("spiffe://example.org/ns/a/sa/b".into());
        assert_eq!(identity.client_id().as_deref(), Some("spiffe://example.org/ns/a/sa/b"));
    }

    #[test]
    fn extracts_all_certificate_names() {
        let mut params =
            CertificateParams::new(["spark.analytics".to_owned(), "10.0.0.7".to_owned()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "Example");
        params.distinguished_name.push(DnType::CommonName, "spark");
        for san in [
            SanType::URI("spiffe://example.org/ns/analytics/sa/spark".try_into().unwrap()),
            SanType::Rfc822Name("spark@example.org".try_into().unwrap()),
            SanType::IpAddress("fd00::7".parse().unwrap()),
        ] {
            params.subject_alt_names.push(san);
        }
        let certificate =
            params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap();
        let expected = CertificateNames {
            subject: "O=Example, CN=spark".into(),
            common_name: Some("spark".into()),
            dns_names: vec!["spark.analytics".into()],
            uris: vec!["spiffe://example.org/ns/analytics/sa/spark".into()],
            emails: vec!["spark@example.org".into()],
            ips: vec!["10.0.0.7".into(), "fd00::7".into()],
        };
        assert_eq!(CertificateNames::from_certificate(certificate.der()), Some(expected));
        assert_eq!(
            CertificateNames::from_certificate(&CertificateDer::from(b"no certificate".as_slice())),
            None
        );
    }
}
