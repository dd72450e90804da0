//! Selects among a listener's certificates by the server name (SNI). Each certificate is reloaded
//! independently.

use std::sync::Arc;

use crds::{
    config::{KeyPairFiles, ListenerTls},
    units::DnsName,
};
use rustls::{
    pki_types::CertificateDer,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use sidecar_base::problem::Problem;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName, parse_x509_certificate};

use super::{
    error::no_certificate_error,
    material::{KeyPair, KeyPairPaths, TlsPaths},
    reloadable::{Reloadable, ReloadedValue},
};
use crate::limits::LogThrottle;

/// A certificate and the host names that it covers.
pub(super) struct NamedCertificate {
    /// Lowercase names. A leading `*.` matches exactly one label.
    names: Vec<String>,
    /// The certificate chain and key, or `None` until the first certificate has been issued.
    certified_key: Option<Arc<CertifiedKey>>,
}

/// A listener's additional certificates, in configuration order.
pub(super) type NamedCertificates = Arc<[Reloadable<NamedCertificate>]>;

impl NamedCertificate {
    pub(super) fn from_key_pair(pair: KeyPair) -> Self {
        let names = pair.certified_key.cert.first().map(host_names).unwrap_or_default();
        Self { names, certified_key: Some(Arc::new(pair.certified_key)) }
    }

    fn from_files(files: &KeyPairFiles) -> Result<Reloadable<Self>, Problem> {
        let paths = TlsPaths { key_pair: Some(KeyPairPaths::for_top_level_fields(files)), ca: None };
        Reloadable::load(paths, |contents| {
            let pair = contents.key_pair()?.ok_or_else(no_certificate_error)?;
            Ok(ReloadedValue { expires_at: Some(pair.expires_at), value: Self::from_key_pair(pair) })
        })
    }

    /// Watches the file of an ACME certificate, which also contains the key and may not exist yet.
    fn for_acme_host(host: &DnsName, file: String) -> Result<Reloadable<Self>, Problem> {
        let host = host.as_str().trim_end_matches('.').to_ascii_lowercase();
        Reloadable::load(
            TlsPaths { key_pair: Some(KeyPairPaths::for_acme(file)), ca: None },
            move |contents| {
                let pair = contents.key_pair()?;
                let expires = pair.as_ref().map(|pair| pair.expires_at);
                let certified = pair.map(|pair| Arc::new(pair.certified_key));
                Ok(ReloadedValue {
                    expires_at: expires,
                    value: Self { names: vec![host.clone()], certified_key: certified },
                })
            },
        )
    }

    fn matches_host(&self, host: &str) -> bool {
        let parent = host.split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|name| match name.strip_prefix("*.") {
            Some(rest) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(rest)),
            None => host.eq_ignore_ascii_case(name),
        })
    }
}

/// Loads a listener's additional certificates, and the ACME certificates that have been issued so far.
pub(super) fn load(settings: &ListenerTls) -> Result<NamedCertificates, Problem> {
    let files = settings.certificates.iter().enumerate();
    let files = files.map(|(index, files)| {
        NamedCertificate::from_files(files)
            .map_err(|problem| problem.with_path_prefix(&format!("certificates[{index}]")))
    });
    let issued = settings.acme.iter().flat_map(|acme| {
        let hosts =
            acme.hosts.iter().map(|host| NamedCertificate::for_acme_host(host, acme.certificate_file(host)));
        hosts.map(|named| named.map_err(|problem| problem.with_path_prefix("acme")))
    });
    files.chain(issued).collect()
}

/// Selects the certificate for each handshake.
#[derive(derive_more::Debug)]
#[debug("CertificateResolver")]
pub(super) struct CertificateResolver {
    /// The listener's main certificate, also used if no other one matches the server name.
    primary: Option<Arc<NamedCertificate>>,
    sni_certificates: NamedCertificates,
    /// Throttles the warning for clients that get no certificate, since they may keep retrying.
    log_throttle: LogThrottle,
}

impl CertificateResolver {
    pub(super) fn new(primary: Option<NamedCertificate>, additional: NamedCertificates) -> Self {
        Self {
            primary: primary.map(Arc::new),
            sni_certificates: additional,
            log_throttle: LogThrottle::default(),
        }
    }

    fn certificate_for(&self, host: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let all = || self.primary.iter().cloned().chain(self.sni_certificates.iter().map(Reloadable::value));
        match host.and_then(|host| all().find(|named| named.matches_host(host))) {
            Some(named) => named.certified_key.clone(),
            None => all().find_map(|named| named.certified_key.clone()),
        }
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let host = hello.server_name();
        let certificate = self.certificate_for(host);
        if certificate.is_none() && self.log_throttle.should_log() {
            tracing::warn!(
                host,
                "rejected client because the certificate for this name has not been issued yet; see the \
                 ACME order's log messages"
            );
        }
        certificate
    }
}

/// Returns the DNS names of a certificate, or its common name if it has no subject alternative names.
fn host_names(certificate: &CertificateDer<'static>) -> Vec<String> {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return Vec::new() };
    let alt_names = certificate.subject_alternative_name().ok().flatten();
    let names: Vec<&str> = match &alt_names {
        Some(alt_names) => alt_names.value.general_names.iter().filter_map(dns_name).collect(),
        None => common_name(&certificate).into_iter().collect(),
    };
    names.into_iter().map(str::to_ascii_lowercase).collect()
}

fn dns_name<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    match name {
        GeneralName::DNSName(name) => Some(name),
        _ => None,
    }
}

fn common_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    certificate.subject().iter_common_name().last()?.as_str().ok()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::generate_simple_self_signed;
    use serde_json::json;

    use super::*;

    fn self_signed_pem(hosts: &[&str]) -> (String, String) {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let generated = generate_simple_self_signed(hosts).unwrap();
        (generated.cert.pem(), generated.signing_key.serialize_pem())
    }

    /// Returns the first name in the certificate that is served for `host`.
    fn served_name(resolver: &CertificateResolver, host: Option<&str>) -> Option<String> {
        resolver.certificate_for(host).map(|certified| host_names(&certified.cert[0]).remove(0))
    }

    #[test]
    fn selects_certificate_by_sni() {
        let directory = tempfile::tempdir().unwrap();
        let pair = |file: &str, hosts: &[&str]| {
            let (certificate, key) = self_signed_pem(hosts);
            let path = directory.path().join(file);
            fs::write(&path, certificate + &key).unwrap();
            json!({"certificateFile": path, "keyFile": path})
        };
        let primary = pair("own", &["a.test", "www.a.test"]);
        let certificates = [pair("b", &["b.test"]), pair("any", &["*.b.test", "c.test"])];
        let settings: ListenerTls = serde_json::from_value(json!({"certificates": certificates})).unwrap();
        let primary =
            NamedCertificate::from_files(&serde_json::from_value(primary).unwrap()).unwrap().value();
        let resolver = CertificateResolver {
            primary: Some(primary),
            ..CertificateResolver::new(None, load(&settings).unwrap())
        };
        for (host, expected) in [
            (Some("a.test"), "a.test"),
            (Some("B.test"), "b.test"),
            (Some("www.b.test"), "*.b.test"),
            (Some("x.www.b.test"), "a.test"),
            (Some("c.test"), "*.b.test"),
            (Some("unknown"), "a.test"),
            (None, "a.test"),
        ] {
            assert_eq!(served_name(&resolver, host).as_deref(), Some(expected), "{host:?}");
        }
    }

    #[test]
    fn acme_host_gets_only_its_issued_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let acme = json!({"hosts": ["a.test", "b.test"], "stateDirectory": directory.path()});
        let settings: ListenerTls = serde_json::from_value(json!({"acme": acme})).unwrap();
        let resolver = CertificateResolver::new(None, load(&settings).unwrap());
        assert_eq!((served_name(&resolver, Some("a.test")), served_name(&resolver, None)), (None, None));
        fs::create_dir(directory.path().join("certificates")).unwrap();
        let (certificate, key) = self_signed_pem(&["b.test"]);
        fs::write(directory.path().join("certificates/b.test.pem"), key + &certificate).unwrap();
        // The file is only read once it is unchanged between two polls.
        for _ in 0..2 {
            resolver.sni_certificates.iter().for_each(Reloadable::refresh);
        }
        for (host, expected) in
            [(Some("a.test"), None), (Some("b.test"), Some("b.test")), (None, Some("b.test"))]
        {
            assert_eq!(served_name(&resolver, host).as_deref(), expected, "{host:?}");
        }
        fs::remove_file(directory.path().join("certificates/b.test.pem")).unwrap();
        resolver.sni_certificates.iter().for_each(Reloadable::refresh);
        assert_eq!(
            served_name(&resolver, Some("b.test")).as_deref(),
            Some("b.test"),
            "the certificate should outlive its file"
        );
    }
}
