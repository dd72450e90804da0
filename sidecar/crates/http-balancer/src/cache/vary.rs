//! Matches requests to stored responses by the headers that `Vary` names (RFC 9111, 4.1). Performs no I/O.

use sha2::{Digest, Sha256};
use sidecar_http_types::message::{CLIENT_ID_HEADER, HeaderFields, is_equivalent_header_name};
use sidecar_s3_cache::{CacheKey, VersionId};

use super::control::split_list;

/// Maximum number of other requests that are remembered as getting the same response.
const MAX_EQUIVALENT_DIGESTS: usize = 8;

/// Identifies the configured backends. It is mixed into each digest, so that a response is revalidated once
/// after the backends were edited. It is zero for the backends that the cache keys derive from.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct BackendsSalt(pub(super) u128);

/// Selects the requests for which a stored response is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VarySelector {
    /// A comma-separated list of request header names.
    names: Box<[u8]>,
    /// Whether the response has a `Vary` header.
    pub(super) is_explicit: bool,
    /// A hash of the original request's values for those headers.
    pub(super) digest: u128,
    /// The digests of other requests for which the origin has confirmed the same response.
    equivalent_digests: Vec<u128>,
}

impl VarySelector {
    pub(super) fn new(response: &HeaderFields, request: &HeaderFields, salt: BackendsSalt) -> Self {
        // Treat the response as varying on `Origin` unless it allows any origin. Many servers send
        // `Vary: Origin` only if the request has an `Origin` header, and browsers reject a response that was
        // meant for another origin.
        let allows_any_origin = response.get("access-control-allow-origin") == Some(b"*");
        let implicit = (!allows_any_origin).then_some(&b"origin"[..]);
        let names = implicit.into_iter().chain(response.get_all("vary")).collect::<Vec<_>>().join(&b","[..]);
        Self {
            digest: hash_header_values(&names, request) ^ salt.0,
            names: names.into(),
            is_explicit: response.get("vary").is_some(),
            equivalent_digests: Vec::new(),
        }
    }

    pub(super) fn matches(&self, request: &HeaderFields, salt: BackendsSalt) -> bool {
        let digest = hash_header_values(&self.names, request) ^ salt.0;
        digest == self.digest || self.equivalent_digests.contains(&digest)
    }

    /// Also selects the requests of `previous`, for which the origin returned the same response.
    pub(super) fn extend(&mut self, previous: &Self) {
        if self.names == previous.names {
            let digests = [&previous.digest].into_iter().chain(&previous.equivalent_digests);
            let others = digests.filter(|digest| **digest != self.digest);
            self.equivalent_digests = others.take(MAX_EQUIVALENT_DIGESTS).copied().collect();
        }
    }

    /// Returns the key for the response to a request that this selector does not match. The key depends on the
    /// first variant's version, so that replacing that version makes all other variants unreachable.
    pub(super) fn variant_key(&self, key: CacheKey, version: VersionId, request: &HeaderFields) -> CacheKey {
        let values = hash_header_values(&self.names, request).to_be_bytes();
        CacheKey(
            Sha256::new().chain_update(key.0).chain_update(version).chain_update(values).finalize().into(),
        )
    }
}

/// Returns `true` if a cached copy of the response can never be matched to a later request. This is the case
/// for `Vary: *`. It is also the case if `Vary` names the client identity header, because the sidecar adds
/// that header and the client's request does not contain it.
pub(super) fn is_unmatchable(response: &HeaderFields) -> bool {
    let mut names = response.get_all("vary").flat_map(split_list);
    names.any(|name| name == b"*" || is_equivalent_header_name(name, CLIENT_ID_HEADER))
}

/// Hashes the request's values for all headers in `names`.
fn hash_header_values(names: &[u8], request: &HeaderFields) -> u128 {
    let mut digest = Sha256::new();
    for name in split_list(names).filter_map(|name| str::from_utf8(name).ok()) {
        for value in request.get_all(name) {
            digest.update((value.len() as u64).to_be_bytes());
            digest.update(value);
        }
        digest.update(u64::MAX.to_be_bytes());
    }
    truncate_digest(digest.finalize().into())
}

pub(super) fn truncate_digest(digest: [u8; 32]) -> u128 {
    u128::from_be_bytes(digest.first_chunk().copied().unwrap_or_default())
}
