//! The ACME TLS-ALPN-01 challenge (RFC 8737). The CA connects with a dedicated ALPN protocol and receives a
//! certificate that only proves control of the host name. No request follows.

use std::{collections::HashMap, sync::Arc};

use arc_swap::ArcSwap;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::{
    ServerConfig,
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer},
    server::ClientHello,
    sign::{CertifiedKey, SingleCertAndKey},
};
use sidecar_base::problem::Problem;

use super::{
    PROVIDER,
    error::{certificate_error, tls_error},
};

const ACME_TLS_ALPN: &[u8] = b"acme-tls/1";

/// The pending ACME TLS-ALPN-01 challenges, by host name in lowercase. Every TLS listener answers them. Clones
/// share the same state.
#[derive(Debug, Clone, Default)]
pub struct AlpnChallenge(Arc<ArcSwap<HashMap<String, Arc<ServerConfig>>>>);

impl AlpnChallenge {
    /// Starts answering the challenge for `host` with the digest of the key authorization.
    pub fn publish(&self, host: &str, digest: &[u8]) -> Result<(), Problem> {
        let mut params = CertificateParams::new([host.to_owned()]).map_err(certificate_error)?;
        params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest)];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(certificate_error)?;
        let certificate = params.self_signed(&key).map_err(certificate_error)?;
        let key: PrivateKeyDer<'static> = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
        // Load the key without checking that it matches the certificate. That check would fail, because
        // webpki does not know the `acmeIdentifier` extension.
        let key = PROVIDER.key_provider.load_private_key(key).map_err(tls_error)?;
        let certified = CertifiedKey::new(vec![certificate.der().clone()], key);
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .map_err(tls_error)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        config.alpn_protocols = vec![ACME_TLS_ALPN.to_vec()];
        let config = Arc::new(config);
        self.0.rcu(|pending| {
            let mut pending = HashMap::clone(pending);
            pending.insert(host.to_ascii_lowercase(), Arc::clone(&config));
            pending
        });
        Ok(())
    }

    /// Stops answering the challenge for `host`.
    pub fn remove(&self, host: &str) {
        self.0.rcu(|pending| {
            let mut pending = HashMap::clone(pending);
            pending.remove(&host.to_ascii_lowercase());
            pending
        });
    }

    pub(super) fn is_active(&self) -> bool {
        !self.0.load().is_empty()
    }

    /// Returns the challenge configuration if the ClientHello is a validation request for a pending host.
    pub(super) fn config_for(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let is_challenge =
            hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_TLS_ALPN));
        let host = hello.server_name().filter(|_| is_challenge)?;
        self.0.load().get(&host.to_ascii_lowercase()).cloned()
    }
}
