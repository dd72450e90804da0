//! Identifies the caller that the origin sees when the sidecar replaces its clients' signatures.

use crds::config::HttpListener;
use sha2::{Digest, Sha256};

use crate::sign::{Caller, SiteSigners};

/// The headers that make up a signature, and that differ between the sessions of a role.
pub(super) const SIGNATURE_HEADERS: [&str; 4] =
    ["authorization", "x-amz-content-sha256", "x-amz-date", "x-amz-security-token"];

/// A digest of the role or key with which a sidecar signs. It is the same for all sessions, and is not a secret.
pub(super) type Principal = [u8; 32];

/// The sites of a listener that signs for all of them.
#[derive(PartialEq, Eq)]
pub(super) struct SignedSites {
    names: Vec<String>,
    pub(super) as_pod: bool,
}

impl SignedSites {
    /// Returns `None` if any site gets the client's own signature.
    pub(super) fn new(listener: &HttpListener) -> Option<Self> {
        let mut sites = Self { names: Vec::new(), as_pod: false };
        for site in &listener.sites {
            sites.as_pod |= site.aws_sigv4.as_ref()?.as_pod;
            sites.names.push(site.name.clone());
        }
        Some(sites)
    }

    /// Returns `None` if a site has no credentials.
    pub(super) async fn principal(&self, signers: &SiteSigners, caller: &Caller) -> Option<Principal> {
        if let [name] = &self.names[..] {
            return signers.for_site(name)?.principal(caller).await;
        }
        let mut digest = Sha256::new();
        for name in &self.names {
            digest.update(signers.for_site(name)?.principal(caller).await?);
        }
        Some(digest.finalize().into())
    }
}
