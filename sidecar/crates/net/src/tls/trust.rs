//! Verification of backend certificates.

use std::sync::{Arc, LazyLock};

use rustls::{
    Error, RootCertStore,
    client::danger::{ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};
use sidecar_base::problem::Problem;

use super::{
    anchors::{TrustStore, impl_signature_verification, verify_server_chain},
    peers::PeerAuthorizer,
};

/// Returns the system's CAs, which are the default if the settings specify none. They are loaded on first use
/// and honor `SSL_CERT_FILE` and `SSL_CERT_DIR`. The sidecar's image contains Mozilla's CA bundle.
pub(super) fn system_trust_store() -> Result<Arc<TrustStore>, Problem> {
    static SYSTEM_TRUST_STORE: LazyLock<Arc<TrustStore>> = LazyLock::new(|| {
        let mut trust_store = TrustStore::default();
        for certificate in rustls_native_certs::load_native_certs().certs {
            if let Err(error) = trust_store.add(&certificate) {
                tracing::debug!(%error, "ignoring invalid system certificate");
            }
        }
        Arc::new(trust_store)
    });
    if SYSTEM_TRUST_STORE.is_empty() {
        let remedy = "set caFile or the environment variable SSL_CERT_FILE to a CA bundle";
        return Err(Problem::for_field("caFile", "no system CA certificates found", remedy));
    }
    Ok(Arc::clone(&SYSTEM_TRUST_STORE))
}

/// Returns the system's CAs in PEM format, for building a bundle that also has other CAs.
pub fn system_ca_bundle() -> String {
    let certificates = rustls_native_certs::load_native_certs().certs;
    certificates.iter().map(|der| ::pem::encode(&::pem::Pem::new("CERTIFICATE", der.to_vec()))).collect()
}

/// Verifies server certificates. In every mode, the handshake proves that the server has the key for its
/// certificate.
#[derive(Debug)]
pub(super) enum ServerVerifier {
    /// Accepts any certificate. Only used for `insecureSkipVerify`.
    Insecure,
    /// Accepts a trusted certificate that is valid for the server name.
    ChainAndName(Arc<TrustStore>),
    /// Accepts a trusted certificate regardless of its names.
    ChainOnly(Arc<TrustStore>),
    /// Accepts a certificate with a trusted workload identity.
    Identity { roots: Arc<RootCertStore>, authorizer: PeerAuthorizer },
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self {
            Self::Insecure => {}
            Self::ChainAndName(trust_store) => {
                trust_store.verify_server(certificate, intermediates, Some(name), now)?
            }
            Self::ChainOnly(trust_store) => {
                trust_store.verify_server(certificate, intermediates, None, now)?
            }
            Self::Identity { roots, authorizer } => {
                verify_server_chain(roots, certificate, intermediates, now)?;
                authorizer.check(certificate)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    impl_signature_verification!();
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    use super::*;

    fn generate_ca() -> (CertificateDer<'static>, Issuer<'static, KeyPair>) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = params.self_signed(&key).unwrap().der().clone();
        (certificate, Issuer::new(params, key))
    }

    #[test]
    fn rejects_peer_signed_by_other_ca() {
        let (root, trusted_ca) = generate_ca();
        let (_, other_ca) = generate_ca();
        let mut roots = RootCertStore::empty();
        roots.add(root).unwrap();
        let verifier = ServerVerifier::ChainOnly(Arc::new(roots.into()));
        let name = ServerName::try_from("peer").unwrap();
        for (issuer, expected) in [(trusted_ca, true), (other_ca, false)] {
            let params = CertificateParams::new(vec!["peer".to_owned()]).unwrap();
            let certificate = params
                .signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), &issuer)
                .unwrap();
            let verified = verifier.verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now());
            assert_eq!(verified.is_ok(), expected);
        }
    }
}
