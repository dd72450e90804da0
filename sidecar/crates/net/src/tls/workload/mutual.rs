//! Mutual TLS with workload identities. Both sides present their identity and check that the other one is
//! trusted.
//!
//! A certificate must chain to a CA in the bundle and belong to an allowed account or group. Sessions are
//! never resumed, so that every connection is checked against the current trust settings.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use crds::config::TlsVersion;
use rustls::{
    ClientConfig, DistinguishedName, Error, RootCertStore, ServerConfig, SupportedProtocolVersion,
    client::Resumption,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, UnixTime},
    server::{
        NoServerSessionStorage, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use sidecar_base::problem::Problem;

use super::{IdentityCertificate, IdentityCredentials, WorkloadIdentity};
use crate::tls::{
    POST_QUANTUM_PROVIDER, PROVIDER,
    anchors::impl_signature_verification,
    client_policy::ClientPolicy,
    error::{no_identity_error, tls_error},
    peers::{PeerAuthorizer, TrustedPeers},
    trust::ServerVerifier,
    version::protocol_versions,
};

/// The client and server configurations for TLS between sidecars, rebuilt whenever the identity or the CAs
/// change.
#[derive(derive_more::Debug)]
#[debug("MutualTls({trusted_peers:?})")]
pub struct MutualTls {
    identity: WorkloadIdentity,
    trusted_peers: Arc<TrustedPeers>,
    versions: Vec<&'static SupportedProtocolVersion>,
    provider: Arc<CryptoProvider>,
    alpn: Vec<Vec<u8>>,
    server_config: CredentialCache<ServerConfig>,
    client_config: CredentialCache<ClientConfig>,
    client_policy: CredentialCache<ClientPolicy>,
}

/// A cached value and the credentials that it was built from.
type CredentialCache<T> = ArcSwapOption<(Arc<IdentityCredentials>, Arc<T>)>;

impl MutualTls {
    /// Creates a configuration that allows only TLS 1.3. `alpn` lists the protocols in order of preference.
    pub fn new(identity: WorkloadIdentity, trusted: TrustedPeers, alpn: &[&[u8]]) -> Self {
        Self {
            identity,
            trusted_peers: Arc::new(trusted),
            versions: protocol_versions(&(TlsVersion::V13..=TlsVersion::V13)),
            provider: Arc::clone(&PROVIDER),
            alpn: alpn.iter().map(|name| name.to_vec()).collect(),
            server_config: CredentialCache::default(),
            client_config: CredentialCache::default(),
            client_policy: CredentialCache::default(),
        }
    }

    pub(crate) fn prefer_post_quantum(self) -> Self {
        Self { provider: Arc::clone(&POST_QUANTUM_PROVIDER), ..self }
    }

    pub(in crate::tls) fn with_versions(self, versions: Vec<&'static SupportedProtocolVersion>) -> Self {
        Self { versions, ..self }
    }

    /// Returns the configuration for accepting a new connection.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, Problem> {
        self.get_or_build(&self.server_config, |credentials, local_cert| {
            let verifier = self.client_verifier(Arc::clone(&credentials.roots), local_cert)?;
            let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
                .with_protocol_versions(&self.versions)
                .map_err(tls_error)?
                .with_client_cert_verifier(Arc::new(verifier))
                .with_cert_resolver(local_cert.certified_key.clone());
            config.alpn_protocols.clone_from(&self.alpn);
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Ok(config)
        })
    }

    /// Returns the configuration for opening a new connection.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, Problem> {
        self.get_or_build(&self.client_config, |credentials, local_cert| {
            let verifier = ServerVerifier::Identity {
                roots: Arc::clone(&credentials.roots),
                authorizer: self.authorizer(local_cert),
            };
            let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
                .with_protocol_versions(&self.versions)
                .map_err(tls_error)?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier))
                .with_client_cert_resolver(local_cert.certified_key.clone());
            config.alpn_protocols.clone_from(&self.alpn);
            config.resumption = Resumption::disabled();
            Ok(config)
        })
    }

    /// Returns the client policy to apply to open connections. This works even if the sidecar's own
    /// certificate has expired. While an identity file is missing, the previous policy is returned.
    pub fn client_policy(&self) -> ClientPolicy {
        let policy = self.get_or_build_with_certificate(
            &self.client_policy,
            IdentityCredentials::certificate_ignoring_expiry,
            |credentials, local_cert| {
                let mut roots = RootCertStore::clone(&credentials.roots);
                roots.extend(credentials.rotation.retired_cas.iter().cloned());
                let roots = Arc::new(roots);
                let keys: Vec<&[u8]> = roots.roots.iter().map(|ca| &*ca.subject_public_key_info).collect();
                let verifier = Arc::new(self.client_verifier(Arc::clone(&roots), local_cert)?);
                Ok(ClientPolicy::new(verifier, (keys, &self.trusted_peers, local_cert.trust_domain())))
            },
        );
        let last = || self.client_policy.load().as_deref().map(|(_, policy)| Arc::clone(policy));
        policy.ok().or_else(last).map_or_else(ClientPolicy::reject_all, Arc::unwrap_or_clone)
    }

    fn client_verifier(
        &self,
        roots: Arc<RootCertStore>,
        local_cert: &IdentityCertificate,
    ) -> Result<IdentityClientVerifier, Problem> {
        let builder = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&PROVIDER));
        let chain_verifier =
            builder.build().map_err(|error| Error::General(error.to_string())).map_err(tls_error)?;
        Ok(IdentityClientVerifier { chain_verifier, authorizer: self.authorizer(local_cert) })
    }

    fn authorizer(&self, local_cert: &IdentityCertificate) -> PeerAuthorizer {
        PeerAuthorizer {
            trusted_peers: Arc::clone(&self.trusted_peers),
            trust_domain: local_cert.trust_domain().to_owned(),
        }
    }

    fn get_or_build<T>(
        &self,
        cache: &CredentialCache<T>,
        build: impl FnOnce(&IdentityCredentials, &IdentityCertificate) -> Result<T, Problem>,
    ) -> Result<Arc<T>, Problem> {
        self.get_or_build_with_certificate(cache, IdentityCredentials::certificate, build)
    }

    /// Returns the cached value, rebuilding it if the credentials have changed. The `certificate` function
    /// selects the certificate from the credentials, and this fails if it returns `None`.
    fn get_or_build_with_certificate<T>(
        &self,
        cache: &CredentialCache<T>,
        certificate: fn(&IdentityCredentials) -> Option<&IdentityCertificate>,
        build: impl FnOnce(&IdentityCredentials, &IdentityCertificate) -> Result<T, Problem>,
    ) -> Result<Arc<T>, Problem> {
        let credentials = self.identity.current().ok_or_else(no_identity_error)?;
        let local_cert = certificate(&credentials).ok_or_else(no_identity_error)?;
        if let Some((_, value)) =
            cache.load().as_deref().filter(|(source, _)| Arc::ptr_eq(source, &credentials))
        {
            return Ok(Arc::clone(value));
        }
        let value = Arc::new(build(&credentials, local_cert)?);
        cache.store(Some(Arc::new((Arc::clone(&credentials), Arc::clone(&value)))));
        Ok(value)
    }
}

/// Verifies a client's certificate chain and then its identity.
#[derive(Debug)]
struct IdentityClientVerifier {
    /// Verifies the certificate's signature and validity.
    chain_verifier: Arc<dyn ClientCertVerifier>,
    authorizer: PeerAuthorizer,
}

impl ClientCertVerifier for IdentityClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain_verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.chain_verifier.verify_client_cert(certificate, intermediates, now)?;
        self.authorizer.check(certificate)?;
        Ok(verified)
    }

    impl_signature_verification!();
}
