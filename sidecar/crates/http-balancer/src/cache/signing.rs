//! Identifies the caller that the origin sees when the sidecar replaces its clients' signatures.

use crds::config::HttpListener;
use http2::HeaderField;
use sha2::{Digest, Sha256};
use sidecar_http_types::message::{RequestHead, RequestPseudoHeaders};

use super::control::is_one_of;
use crate::sign::{Caller, SiteSigners};

/// The headers that make up a signature, and that differ between the sessions of a role.
pub(super) const SIGNATURE_HEADERS: [&str; 4] =
    ["authorization", "x-amz-content-sha256", "x-amz-date", "x-amz-security-token"];

/// The headers that belong to one read, besides its signature.
const READ_HEADERS: [&str; 2] = ["range", "if-match"];
/// Marks a copy as an S3 request. The sidecar replaces it with a signature.
const PLACEHOLDER_SIGNATURE: &[u8] = b"AWS4-HMAC-SHA256 SignedHeaders=host";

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

/// Copies the headers of a read, without its credentials, into another that the sidecar will sign.
pub(super) fn copy_for_signing(
    request: &RequestHead,
    method: &[u8],
    host: &[u8],
    target: &[u8],
    range: Option<&str>,
) -> Option<RequestHead> {
    let is_kept = |name: &[u8]| !is_one_of(name, &READ_HEADERS) && !is_one_of(name, &SIGNATURE_HEADERS);
    let kept = request.fields.end_to_end().filter(|(name, _)| is_kept(name));
    let kept = kept.map(|(name, value)| (name, if is_one_of(name, &["host"]) { host } else { value }));
    let range = range.map(|range| (&b"range"[..], range.as_bytes()));
    let fields = kept.chain(range).chain([(&b"authorization"[..], PLACEHOLDER_SIGNATURE)]);
    let pseudo_headers =
        RequestPseudoHeaders { method, path: target, authority: Some(host), end_stream: true };
    let mut copy = RequestHead::default();
    copy.load_decoded(pseudo_headers, fields.map(|(name, value)| HeaderField::new(name, value))).ok()?;
    Some(copy)
}
