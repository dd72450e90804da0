//! Identifies the holder of credentials, independently of their session.

use aws_credential_types::Credentials;
use ring::digest::{Context, SHA256};

/// A hash that is equal for credentials with the same permissions. A role's is no secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Principal(pub [u8; 32]);

impl Principal {
    /// Returns the role's principal if the provider has named one. Otherwise, only the same keys are equal.
    pub fn for_credentials(credentials: &Credentials) -> Self {
        credentials.get_property::<Self>().copied().unwrap_or_else(|| {
            let token = credentials.session_token().unwrap_or_default();
            Self::from_parts(["key", credentials.access_key_id(), credentials.secret_access_key(), token])
        })
    }

    pub(super) fn for_role(sts_url: &str, role: &str, session_policy: &str) -> Self {
        Self::from_parts(["role", sts_url, role, session_policy])
    }

    /// Stands for the unnamed role whose sessions one provider returns.
    pub(super) fn for_provider(id: u128, account: &str) -> Self {
        Self::from_parts(["provider", &id.to_string(), account, ""])
    }

    fn from_parts(parts: [&str; 4]) -> Self {
        let mut hasher = Context::new(&SHA256);
        for part in parts {
            hasher.update(&(part.len() as u64).to_be_bytes());
            hasher.update(part.as_bytes());
        }
        let mut hash = [0; 32];
        hash.copy_from_slice(hasher.finish().as_ref());
        Self(hash)
    }
}
