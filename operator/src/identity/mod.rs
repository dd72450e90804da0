//! Issues identity certificates, which attest a sidecar's ServiceAccount and policy.
//!
//! A sidecar sends its token and a CSR. The token is validated with a TokenReview, and the pod it is bound to
//! determines the certificate's subject.
//!
//! Every replica issues certificates on a dedicated port. The CAs are stored in one Secret, which only the
//! leader writes. Each policy's ConfigMap carries the trust bundle, which always includes the CA of every
//! unexpired certificate.

mod bearer;
mod bundles;
mod csr;
mod error;
mod external_ca;
mod handler;
mod manager;
mod metrics;
mod plan;
mod presented;
mod signer;
#[cfg(test)]
mod tests;

pub(crate) use handler::bearer_token;
pub use handler::{IssuerState, router};
pub use manager::IdentityCaManager;
pub(crate) use metrics::DESCRIPTORS;
pub use metrics::IssuerMetrics;
pub use plan::IdentityLifetimes;
pub(crate) use plan::InvalidLifetimesError;
pub(crate) use presented::PresentedIdentity;
#[cfg(test)]
pub(crate) use signer::CertSubject;
pub use signer::IdentitySigner;

/// Service port on which sidecars request identity certificates.
const ISSUER_PORT: u16 = 8443;
const RELAY_PORT: u16 = 8444;

/// Identity settings that are passed to sidecars.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentitySettings {
    /// URL of the issuing endpoint.
    pub issuer_url: String,
    /// Trust domain of the SPIFFE URIs in issued certificates.
    pub trust_domain: String,
    /// URL of the relay, which sidecars watch instead of the API server. `None` if the relay is disabled.
    pub relay_url: Option<String>,
}

impl IdentitySettings {
    /// Creates settings for an issuing endpoint behind the given Service.
    pub fn new(namespace: &str, service: &str, trust_domain: &str) -> Self {
        Self {
            issuer_url: format!("https://{service}.{namespace}.svc:{ISSUER_PORT}"),
            trust_domain: trust_domain.to_owned(),
            relay_url: None,
        }
    }

    /// Tells sidecars to use the relay, which is exposed by the same Service as the certificate issuer.
    pub(crate) fn with_relay(self) -> Self {
        let host = self.issuer_url.strip_suffix(&ISSUER_PORT.to_string());
        Self { relay_url: host.map(|host| format!("{host}{RELAY_PORT}")), ..self }
    }
}
