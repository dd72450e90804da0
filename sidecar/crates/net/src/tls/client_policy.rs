//! Decides which TLS clients a listener allows, so that open connections can be verified again after a
//! configuration change.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use rustls::{
    Error,
    pki_types::{CertificateDer, UnixTime},
    server::danger::ClientCertVerifier,
};

use super::error::no_identity_error;

/// A snapshot of a listener's client certificate requirements.
#[derive(Debug, Clone, getset::CopyGetters)]
pub struct ClientPolicy {
    /// The client certificate verifier, or `None` to reject every client.
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    allows_plain_text: bool,
    #[getset(get_copy = "pub")]
    id: ClientPolicyId,
}

/// A hash of the settings that decide which clients are allowed. Renewing the server's own certificate does
/// not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientPolicyId(u64);

/// The credentials that a client presented when it connected.
#[derive(Debug, Default)]
pub(crate) enum PresentedCredentials {
    #[default]
    PlainText,
    NoCertificate,
    Certificate {
        leaf: CertificateDer<'static>,
        intermediates: Vec<CertificateDer<'static>>,
        handshake_time: UnixTime,
    },
}

impl PresentedCredentials {
    /// Records the chain of a client that has just connected, which is `None` without TLS.
    pub(crate) fn new(certificates: Option<&[CertificateDer<'static>]>) -> Self {
        match certificates {
            None => Self::PlainText,
            Some([]) => Self::NoCertificate,
            Some([leaf, intermediates @ ..]) => Self::Certificate {
                leaf: leaf.clone(),
                intermediates: intermediates.to_vec(),
                handshake_time: UnixTime::now(),
            },
        }
    }
}

impl ClientPolicy {
    /// Creates a policy. `inputs` is hashed into its ID, and must include every setting that affects
    /// `verifier`.
    pub(super) fn new(verifier: Arc<dyn ClientCertVerifier>, inputs: impl Hash) -> Self {
        Self { verifier: Some(verifier), allows_plain_text: false, id: ClientPolicyId::new(inputs) }
    }

    pub fn reject_all() -> Self {
        Self { verifier: None, allows_plain_text: false, id: ClientPolicyId::new(()) }
    }

    /// Also allows clients that never started TLS. A PostgreSQL listener can accept such clients.
    pub fn allow_plain_text(self) -> Self {
        Self { allows_plain_text: true, id: ClientPolicyId::new(self.id.0), ..self }
    }

    /// Verifies a client's credentials. Validity periods are checked as of the client's handshake, so that an
    /// open connection is not closed when its certificate expires.
    pub(crate) fn verify(&self, presented: &PresentedCredentials) -> Result<(), Error> {
        if self.allows_plain_text && matches!(presented, PresentedCredentials::PlainText) {
            return Ok(());
        }
        let verifier =
            self.verifier.as_ref().ok_or_else(|| Error::General(no_identity_error().to_string()))?;
        match presented {
            PresentedCredentials::Certificate { leaf, intermediates, handshake_time: time } => {
                verifier.verify_client_cert(leaf, intermediates, *time).map(drop)
            }
            _ if verifier.client_auth_mandatory() => Err(Error::NoCertificatesPresented),
            _ => Ok(()),
        }
    }
}

impl ClientPolicyId {
    fn new(inputs: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        inputs.hash(&mut hasher);
        Self(hasher.finish())
    }
}
