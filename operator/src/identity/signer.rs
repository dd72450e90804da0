//! Signs identity certificates with the current CA.
//!
//! One task loads each version of the Secret, and requests use the latest one. The endpoint's serving
//! certificate is issued by the same CA, so a sidecar needs no other trust bundle to request its first
//! certificate.

use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use crds::names;
use prometheus_client::metrics::gauge::Gauge;
use rcgen::{
    ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use rustls::{
    RootCertStore, ServerConfig,
    crypto::SecureRandom,
    pki_types::{CertificateDer, pem::PemObject},
    server::{VerifierBuilderError, WebPkiClientVerifier, danger::ClientCertVerifier},
};
use tokio::time::Instant;

use super::plan::IdentityLifetimes;
use crate::certificates::{
    CaSet, CertError, ServingCert, ServingCertError, ValidityPeriod, base_cert_params,
};

/// An error signing a certificate. It is either transient or needs an administrator; the client cannot fix
/// it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignError {
    #[error("the operator has no CA yet: try again in a few seconds")]
    CaUnavailable,
    #[error("the operator has been unable to read its CA for too long: see its log for the reason")]
    StaleCa,
    #[error("failed to generate the certificate")]
    Generate(#[from] rcgen::Error),
    #[error("the random number generator failed")]
    RngFailure,
}

/// An error loading a CA into the signer. The previous CA stays in use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadCaError {
    #[error(transparent)]
    Cert(#[from] CertError),
    #[error(transparent)]
    ServingCert(#[from] ServingCertError),
    #[error("the trust bundle contains no usable CA")]
    ClientVerifier(#[from] VerifierBuilderError),
}

/// The workload that an identity certificate is issued to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertSubject {
    pub namespace: String,
    pub service_account: String,
    /// The policy that injected the pod. It determines the certificate's DNS name.
    pub policy: String,
    /// The stores that the pod may join besides those that are named after its policies.
    pub stores: Vec<String>,
}

/// Signs identity certificates with the CA most recently loaded from the Secret.
pub struct IdentitySigner {
    trust_domain: String,
    /// DNS names of the issuing endpoint's Service.
    service_dns_names: Vec<String>,
    pub(super) lifetimes: IdentityLifetimes,
    random: &'static dyn SecureRandom,
    loaded_ca: ArcSwapOption<LoadedCa>,
    serving_cert: ServingCert,
    /// Expiry time of the signing CA in Unix seconds, or 0 until one is loaded.
    pub(crate) ca_expiry: Gauge,
}

/// The signing CA, and when it was last read from the Secret.
struct LoadedCa {
    ca: Arc<SigningCa>,
    loaded_at: Instant,
}

struct SigningCa {
    certificate: String,
    /// PEM bundle of the CAs that may have issued sidecar certificates.
    bundle: String,
    validity: ValidityPeriod,
    issuer: Issuer<'static, KeyPair>,
    /// The PEM chain that is appended to every issued certificate. If this CA is an intermediate, the chain
    /// includes it, so that peers that trust only the root can verify the certificate.
    chain: String,
    /// Validity period of the endpoint's serving certificate.
    serving_validity: ValidityPeriod,
}

impl IdentitySigner {
    pub fn new(
        trust_domain: String,
        dns_names: Vec<String>,
        lifetimes: IdentityLifetimes,
    ) -> Result<Self, ServingCertError> {
        Ok(Self {
            trust_domain,
            service_dns_names: dns_names,
            lifetimes,
            random: crate::crypto::provider().secure_random,
            loaded_ca: ArcSwapOption::empty(),
            serving_cert: ServingCert::new()?,
            ca_expiry: Gauge::default(),
        })
    }

    /// Returns the TLS configuration for the listener. Each new connection uses the latest value.
    pub fn tls_config(&self) -> Arc<ArcSwap<ServerConfig>> {
        self.serving_cert.tls_config()
    }

    /// Starts signing with the current CA in `cas`, and renews the serving certificate if needed.
    pub(crate) fn load(&self, cas: &CaSet, now: i64) -> Result<(), LoadCaError> {
        let current = &cas.current;
        let bundle = cas.trust_bundle();
        let loaded = self.loaded_ca.load_full().map(|loaded| Arc::clone(&loaded.ca));
        let unchanged = loaded.filter(|loaded| {
            loaded.certificate == current.certificate
                && loaded.bundle == bundle
                && (loaded.serving_validity.not_before..loaded.serving_validity.renewal_time()).contains(&now)
        });
        let ca = match unchanged {
            Some(unchanged) => unchanged,
            None => {
                let window = ValidityPeriod::starting_at(now, self.lifetimes.certificate_secs);
                let server_cert = current.issue_server_cert(&self.service_dns_names, window)?;
                self.serving_cert.load_with_client_auth(
                    optional_client_verifier(&bundle)?,
                    server_cert.certificate.as_bytes(),
                    server_cert.key.as_bytes(),
                )?;
                Arc::new(SigningCa {
                    certificate: current.certificate.clone(),
                    bundle,
                    validity: current.validity,
                    issuer: current.issuer()?,
                    chain: if current.is_intermediate() {
                        current.certificate.clone()
                    } else {
                        String::new()
                    },
                    serving_validity: server_cert.validity,
                })
            }
        };
        self.ca_expiry.set(ca.validity.not_after);
        self.loaded_ca.store(Some(Arc::new(LoadedCa { ca, loaded_at: Instant::now() })));
        Ok(())
    }

    /// Issues a PEM certificate for `key`. It expires no later than the CA.
    pub(crate) fn sign(
        &self,
        subject: &CertSubject,
        key: &impl PublicKeyData,
        now: i64,
    ) -> Result<String, SignError> {
        let loaded = self.loaded_ca.load();
        let LoadedCa { ca, loaded_at } = loaded.as_deref().ok_or(SignError::CaUnavailable)?;
        (loaded_at.elapsed() <= self.lifetimes.max_signing_ca_staleness()).ok_or(SignError::StaleCa)?;
        ca.validity.contains(now).ok_or(SignError::CaUnavailable)?;
        let not_after = (now + self.lifetimes.certificate_secs).min(ca.validity.not_after);
        let CertSubject { namespace, service_account: account, policy, stores } = subject;
        let uri = names::spiffe_id(&self.trust_domain, namespace, account);
        let mut certificate = base_cert_params(ValidityPeriod { not_before: now, not_after });
        certificate.subject_alt_names = vec![SanType::URI(uri.try_into()?)];
        let dns_name = |name: &str| names::dns_san_for_policy(namespace, name);
        // An added policy may provide the key-value store. The relay takes the first name for the main policy.
        let policies = [policy.as_str()].into_iter().chain(names::policy_names_after_first(policy));
        let separator = stores.first().map(|_| names::identity::STORE_NAMES_SEPARATOR.to_owned());
        let store_names = stores.iter().map(String::as_str).map(dns_name);
        for name in policies.map(dns_name).chain(separator).chain(store_names) {
            certificate.subject_alt_names.push(SanType::DnsName(name.try_into()?));
        }
        certificate.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        certificate.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        certificate.use_authority_key_identifier_extension = true;
        // Use a random serial number. The default is derived from the key, which may be submitted more than
        // once.
        let mut serial = [0; 16];
        self.random.fill(&mut serial).map_err(|_| SignError::RngFailure)?;
        certificate.serial_number = Some(SerialNumber::from_slice(&serial));
        Ok(certificate.signed_by(key, &ca.issuer)?.pem() + &ca.chain)
    }
}

/// Builds a verifier that makes client certificates optional, because a sidecar has none on its first
/// request. No CA hints are sent, because a sidecar has only one certificate to choose from.
fn optional_client_verifier(bundle: &str) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(bundle.as_bytes()).flatten());
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), crate::crypto::provider())
        .allow_unauthenticated()
        .clear_root_hint_subjects()
        .build()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, DnType, IsCa};
    use x509_parser::prelude::{GeneralName, X509Certificate};

    use super::*;
    use crate::certificates::CertKeyPair;

    const NOW: i64 = 1_790_000_000;
    const DAY: i64 = 86_400;

    fn lifetimes() -> IdentityLifetimes {
        IdentityLifetimes { ca_secs: 365 * DAY, certificate_secs: DAY }
    }

    fn signer() -> IdentitySigner {
        let service = vec!["identity.ns.svc".to_owned()];
        IdentitySigner::new("example.org".to_owned(), service, lifetimes()).unwrap()
    }

    fn subject() -> CertSubject {
        CertSubject {
            namespace: "shop".to_owned(),
            service_account: "web".to_owned(),
            policy: "a.b".to_owned(),
            stores: Vec::new(),
        }
    }

    fn with_parsed_cert<T>(pem: &str, inspect: impl FnOnce(X509Certificate<'_>) -> T) -> T {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
        inspect(pem.parse_x509().unwrap())
    }

    #[tokio::test]
    async fn certificate_has_expected_sans_and_validity() {
        let signer = signer();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let cas = CaSet::generate("CA", 365 * DAY, NOW).unwrap();
        signer.load(&cas, NOW).unwrap();
        let first = signer.sign(&subject(), &key, NOW).unwrap();
        with_parsed_cert(&first, |certificate| {
            let names = certificate.subject_alternative_name().unwrap().unwrap().value.general_names.clone();
            let uri = GeneralName::URI("spiffe://example.org/ns/shop/sa/web");
            assert_eq!(names, [uri, GeneralName::DNSName("a.b.shop.group.sidecar.io")]);
            let usage = certificate.extended_key_usage().unwrap().unwrap().value;
            assert!(usage.client_auth && usage.server_auth && !certificate.is_ca());
            assert_eq!(certificate.validity().not_after.timestamp(), NOW + DAY);
            assert!(
                certificate.validity().not_before.timestamp() < NOW,
                "not_before is backdated for clock skew"
            );
        });
        let second = signer.sign(&subject(), &key, NOW).unwrap();
        let serial = |pem: &str| with_parsed_cert(pem, |certificate| certificate.raw_serial().to_vec());
        assert_ne!(serial(&first), serial(&second), "serial numbers must differ for the same key");

        let late = signer.sign(&subject(), &key, NOW + 364 * DAY + DAY / 2).unwrap();
        with_parsed_cert(&late, |certificate| {
            assert_eq!(
                certificate.validity().not_after.timestamp(),
                NOW + 365 * DAY,
                "expiry is capped by the CA"
            );
        });
        assert!(matches!(signer.sign(&subject(), &key, NOW + 365 * DAY), Err(SignError::CaUnavailable)));
    }

    #[tokio::test]
    async fn appends_intermediate_ca_to_chain() {
        let root = CaSet::generate("root", 365 * DAY, NOW).unwrap().current;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut team = base_cert_params(ValidityPeriod::starting_at(NOW, 365 * DAY));
        team.distinguished_name.push(DnType::CommonName, "team");
        team.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let team = team.signed_by(&key, &root.issuer().unwrap()).unwrap().pem();
        let team = CertKeyPair::from_external_ca(&team, &key.serialize_pem(), NOW).unwrap();
        for (current, expected_chain) in [(team.clone(), &*team.certificate), (root, "")] {
            let signer = signer();
            signer.load(&CaSet { current, next: None, old: None }, NOW).unwrap();
            let chain = signer
                .sign(&subject(), &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), NOW)
                .unwrap();
            assert_eq!(chain.split_once("-----END CERTIFICATE-----\n").unwrap().1, expected_chain);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stops_signing_when_ca_is_stale() {
        let signer = signer();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        assert!(matches!(signer.sign(&subject(), &key, NOW), Err(SignError::CaUnavailable)));
        let cas = CaSet::generate("CA", 365 * DAY, NOW).unwrap();
        signer.load(&cas, NOW).unwrap();
        tokio::time::advance(Duration::from_secs(6 * 3600)).await;
        assert!(signer.sign(&subject(), &key, NOW).is_ok());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(matches!(signer.sign(&subject(), &key, NOW), Err(SignError::StaleCa)));
        signer.load(&cas, NOW).unwrap();
        assert!(signer.sign(&subject(), &key, NOW).is_ok());
    }

    #[tokio::test]
    async fn renews_serving_cert_when_due_or_rotated() {
        let signer = signer();
        let served = || signer.serving_cert.subscribe_leaf().borrow().clone();
        let first = CaSet::generate("CA", 365 * DAY, NOW).unwrap();
        signer.load(&first, NOW).unwrap();
        let one = served();
        signer.load(&first, NOW + DAY / 2).unwrap();
        assert_eq!(served(), one);
        signer.load(&first, NOW + 2 * DAY / 3).unwrap();
        let two = served();
        assert_ne!(two, one);
        let rotating = first.with_next("CA", 365 * DAY, NOW).unwrap();
        signer.load(&rotating, NOW + 2 * DAY / 3).unwrap();
        let three = served();
        assert_ne!(three, two, "the client verifier must trust the next CA");
        signer.load(&CaSet::generate("CA", 365 * DAY, NOW).unwrap(), NOW + 2 * DAY / 3).unwrap();
        assert_ne!(served(), three);
    }
}
