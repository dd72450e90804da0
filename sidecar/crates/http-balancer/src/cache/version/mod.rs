//! Identifies an object version and determines whether it is cacheable and how long it is fresh. Performs no
//! I/O.

use std::{
    ops::{Range, RangeInclusive},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crds::config::{CacheSettings, KmsObjectPolicy};
use http::StatusCode;
use sha2::{Digest, Sha256};
use sidecar_http_types::message::{Framing, HeaderFields, RequestHead, ResponseHead};
use sidecar_s3_cache::VersionId;

use super::{
    control::{CacheControl, initial_age, parse_date},
    key::{self, CHECKSUM_MODE, wants_checksums},
    reason::MissReason,
    request::RequestedRange,
    vary::{self, BackendsSalt, VarySelector},
};
use crate::upstream::read::{body_range, has_amz_encoding};

/// Objects that were modified more recently than this are not cached. `Last-Modified` has a resolution of one
/// second, so another change within the same second could go unnoticed.
const MIN_CACHEABLE_OBJECT_AGE: Duration = Duration::from_secs(2);

/// Length of the timestamp and `Vary` digest that precede a stored head.
const STORED_HEAD_PREFIX_LEN: usize = 24;

/// Statuses that describe a request or its sender rather than the resource, and so are never stored whole.
const REQUEST_SPECIFIC_STATUSES: [u16; 12] = [206, 304, 401, 403, 407, 408, 412, 413, 416, 417, 429, 431];

/// The circumstances that decide whether a response may be stored.
pub(super) struct StoragePolicy<'a> {
    pub(super) settings: &'a CacheSettings,
    pub(super) lengths: RangeInclusive<u64>,
    pub(super) stores_weak_versions: bool,
    /// Whether the response may be served without revalidation. If so, the request counts as a signed S3
    /// request only if its signature is in the `Authorization` header.
    pub(super) is_public: bool,
    pub(super) salt: BackendsSalt,
}

/// The validators, size and freshness of one version of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VersionMetadata {
    /// The status of the whole response, so never 206.
    pub(super) status: u16,
    pub(super) etag: Option<Box<[u8]>>,
    pub(super) last_modified: Option<Box<[u8]>>,
    version_id: Option<Box<[u8]>>,
    /// Whether a strong ETag identifies the bytes. Only then can they be merged with those of other responses,
    /// resumed, shared through the bucket or kept over a restart.
    pub(super) is_strong: bool,
    /// Whether the object was modified so shortly before the response that the date proves nothing.
    is_recently_modified: bool,
    /// Whether checksums were requested. If so, the stored head includes all checksums that the object has.
    pub(super) has_checksums: bool,
    pub(super) size: u64,
    pub(super) selector: VarySelector,
    freshness: Option<Freshness>,
}

/// Determines when a response may be served without revalidation.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Freshness {
    expires_at: SystemTime,
    /// The time at which the response's age was zero.
    generated_at: SystemTime,
    /// Whether the response may be served stale while the origin does not respond.
    allows_stale: bool,
}

impl VersionMetadata {
    /// Returns the version and byte range of the response to a GET, or why it is not cacheable.
    pub(super) fn from_cacheable_response(
        request: &RequestHead,
        response: &ResponseHead,
        policy: &StoragePolicy<'_>,
        now: SystemTime,
    ) -> Result<(Self, Range<u64>), MissReason> {
        // The size or ETag of an error response would be a misleading reason.
        let or_status = |reason| {
            if matches!(response.status, 200 | 206) { reason } else { MissReason::UncacheableStatus }
        };
        let length = body_len(response).ok_or(or_status(MissReason::UnknownLength))?;
        // Check the size first, because this check is cheap and often rules out most responses.
        (length >= *policy.lengths.start()).ok_or_else(|| or_status(MissReason::TooSmall))?;
        (length <= *policy.lengths.end()).ok_or_else(|| or_status(MissReason::TooLarge))?;
        let weak_reason = or_status(if length == 0 { MissReason::TooSmall } else { MissReason::NoValidator });
        let is_strong = is_strong(response, length);
        let (range, size) = match is_strong {
            true => body_range(response).ok_or(MissReason::UnknownRange)?,
            false if !policy.stores_weak_versions => return Err(weak_reason),
            // Outside public prefixes, a 304 to a date or a weak ETag would not prove that the caller gets the
            // same bytes as the client that filled the cache.
            false if policy.is_public && has_storable_status(request, response) => (0..length, length),
            false => return Err(weak_reason),
        };
        // Some S3 services answer a `partNumber` request with a 200, as if the part were the whole object. Do
        // not cache such a response.
        if response.status != 206 && key::has_part_number(request) {
            return Err(MissReason::UnknownRange);
        }
        check_shareable(request, response, policy)?;
        let version = Self::from_response(request, response, size, policy.salt, now);
        match is_strong {
            true if version.is_recently_modified => Err(MissReason::RecentlyModified),
            false if version.freshness.is_none() && version.conditional_header().is_none() => {
                Err(weak_reason)
            }
            _ => Ok((version, range)),
        }
    }

    fn from_response(
        request: &RequestHead,
        response: &ResponseHead,
        size: u64,
        salt: BackendsSalt,
        now: SystemTime,
    ) -> Self {
        let fields = &response.fields;
        let header = |name: &str| fields.get(name).map(Box::from);
        let generated_at = fields.get("date").and_then(parse_date).unwrap_or(now);
        let modified_at = fields.get("last-modified").and_then(parse_date);
        Self {
            status: if response.status == 206 { 200 } else { response.status },
            etag: header("etag"),
            last_modified: header("last-modified"),
            version_id: header("x-amz-version-id"),
            is_strong: is_strong(response, size),
            is_recently_modified: modified_at.is_some_and(|at| at + MIN_CACHEABLE_OBJECT_AGE > generated_at),
            // Checksums cover the entire object and are not sent with partial responses.
            has_checksums: response.status == 200 && wants_checksums(request),
            size,
            selector: VarySelector::new(fields, &request.fields, salt),
            freshness: Freshness::from_headers(fields, initial_age(fields, now), now),
        }
    }

    /// Returns the ID that distinguishes this version from others of the same object. Without a strong ETag,
    /// the ID is random, so that the bytes of different responses are never combined.
    pub(super) fn store_version_id(&self) -> VersionId {
        if !self.is_strong {
            return fastrand::u128(..).to_be_bytes();
        }
        let mut digest = Sha256::new();
        for part in [&self.etag, &self.last_modified, &self.version_id].map(Option::as_ref) {
            digest.update(part.map_or(u64::MAX, |part| part.len() as u64).to_be_bytes());
            digest.update(part.map_or(&[][..], |part| part));
        }
        let digest: [u8; 32] = digest.chain_update(self.size.to_be_bytes()).finalize().into();
        digest.first_chunk().copied().unwrap_or_default()
    }

    /// Returns `Last-Modified` in Unix seconds, or 0 if it is unknown.
    pub(super) fn last_modified_secs(&self) -> u64 {
        let modified_at = self.last_modified.as_deref().and_then(parse_date);
        modified_at
            .and_then(|modified_at| modified_at.duration_since(UNIX_EPOCH).ok())
            .map_or(0, |since| since.as_secs())
    }

    /// Returns the name and value of the header that revalidates this version, if there is one.
    pub(super) fn conditional_header(&self) -> Option<(&'static [u8], &[u8])> {
        match (&self.etag, &self.last_modified) {
            _ if self.status != 200 => None,
            (Some(etag), _) => Some((b"If-None-Match", etag)),
            (None, Some(date)) if !self.is_recently_modified => Some((b"If-Modified-Since", date)),
            _ => None,
        }
    }

    /// Returns `true` if a response, which may be a 304, refers to this version of the object. Besides the
    /// ETag, `Last-Modified` is compared if present, because an object's headers can change while its ETag
    /// stays the same.
    pub(super) fn is_confirmed_by(&self, response: &ResponseHead) -> bool {
        let fields = &response.fields;
        let matches = |name: &str, expected: &Option<Box<[u8]>>| {
            fields.get(name).is_none_or(|value| expected.as_deref() == Some(value))
        };
        // Some services omit the ETag or `Last-Modified` from a 304.
        self.status == 200
            && (fields.get("etag") == self.etag.as_deref()
                || response.status == 304 && fields.get("etag").is_none())
            && matches("last-modified", &self.last_modified)
            && matches("x-amz-version-id", &self.version_id)
    }

    /// Returns `true` if a response shows that this version was deleted, replaced or made uncacheable.
    pub(super) fn is_outdated_by(&self, response: &ResponseHead) -> bool {
        match response.status {
            404 | 410 => response.status != self.status,
            200 | 206 | 304 => {
                CacheControl::from_headers(&response.fields).forbids_shared_caching()
                    || !self.is_confirmed_by(response)
            }
            _ => false,
        }
    }

    /// Updates the freshness from a later response, such as a 304 (RFC 9111, 4.3.4). `fields` are the merged
    /// headers.
    #[must_use]
    pub(super) fn refreshed(
        self,
        request: &RequestHead,
        fields: &HeaderFields,
        salt: BackendsSalt,
        age: Duration,
        now: SystemTime,
    ) -> Self {
        let is_shareable = request.fields.get("authorization").is_none()
            || key::is_signed_by_header(request)
            || CacheControl::from_headers(fields).allows_sharing_authenticated();
        let freshness = Freshness::from_headers(fields, age, now).filter(|_| is_shareable);
        Self { freshness, selector: VarySelector::new(fields, &request.fields, salt), ..self }
    }

    /// Returns a copy that is not served again until the origin has confirmed it.
    #[must_use]
    pub(super) fn without_freshness(self) -> Self {
        Self { freshness: None, ..self }
    }

    pub(super) fn has_freshness(&self) -> bool {
        self.freshness.is_some()
    }

    /// Returns `true` if this version matches the request's `If-Match` header and includes checksums if the
    /// request asks for them. Checksums are not required for a range request.
    pub(super) fn satisfies(&self, request: &RequestHead, requested: RequestedRange) -> bool {
        self.passes_if_match(request)
            && (self.has_checksums || requested != RequestedRange::Full || !wants_checksums(request))
    }

    /// Returns `true` if the request has no `If-Match` or names only this version. Quotes are ignored,
    /// because the AWS SDK for Java 1.x strips them and S3 accepts that.
    pub(super) fn passes_if_match(&self, request: &RequestHead) -> bool {
        let etag = self.etag.as_deref().filter(|_| self.is_strong).map(strip_quotes);
        request.fields.get_all("if-match").all(|tag| Some(strip_quotes(tag)) == etag)
    }

    /// Returns the response's age if it may be served for this request without revalidation. Set
    /// `allow_stale` if the origin does not respond.
    pub(super) fn age_if_servable(
        &self,
        request: &RequestHead,
        salt: BackendsSalt,
        now: SystemTime,
        allow_stale: bool,
    ) -> Option<Duration> {
        let freshness = self.freshness.as_ref()?;
        let age = now.duration_since(freshness.generated_at).unwrap_or_default();
        let remaining = freshness.expires_at.duration_since(now).unwrap_or_default();
        let is_servable = CacheControl::from_headers(&request.fields).accepts(age, remaining)
            || allow_stale && freshness.allows_stale;
        (is_servable && self.selector.matches(&request.fields, salt)).then_some(age)
    }

    /// Encodes `head` for the store, prefixed with the generation time and the `Vary` digest, which the head
    /// itself lacks.
    pub(super) fn encode_head(&self, head: &[u8], now: SystemTime) -> Vec<u8> {
        let generated_at = self.freshness.as_ref().map_or(now, |freshness| freshness.generated_at);
        let generated_secs = generated_at.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        [&generated_secs.to_be_bytes()[..], &self.selector.digest.to_be_bytes(), head].concat()
    }

    /// Decodes the output of [`VersionMetadata::encode_head`] and parses the head into `response`.
    pub(super) fn decode_head(stored: &[u8], size: u64, response: &mut ResponseHead) -> Option<Self> {
        let (prefix, head) = stored.split_at_checked(STORED_HEAD_PREFIX_LEN)?;
        let (generated_at, vary_digest) = prefix.split_first_chunk::<8>()?;
        let generated_at = UNIX_EPOCH.checked_add(Duration::from_secs(u64::from_be_bytes(*generated_at)))?;
        let empty_request = RequestHead::default();
        let length = response.parse(head, &empty_request).ok()??;
        if length != head.len() || response.status == 206 || body_len(response) != Some(size) {
            return None;
        }
        // Existing caches may have such an entry, whose bytes are not those of the object.
        if has_amz_encoding(response) {
            return None;
        }
        let mut version =
            Self::from_response(&empty_request, response, size, BackendsSalt::default(), generated_at);
        version.has_checksums = response.fields.get(CHECKSUM_MODE).is_some();
        version.selector.digest = u128::from_be_bytes(vary_digest.try_into().ok()?);
        // The stored time already accounts for the age on arrival.
        version.freshness = Freshness::from_headers(&response.fields, Duration::ZERO, generated_at);
        Some(version)
    }
}

impl Freshness {
    /// Derives the freshness from response headers. Returns `None` if the response must always be
    /// revalidated. `age` is the response's age on arrival.
    fn from_headers(fields: &HeaderFields, age: Duration, now: SystemTime) -> Option<Self> {
        let response_directives = CacheControl::from_headers(fields);
        if response_directives.forbids_shared_caching() || vary::is_unmatchable(fields) {
            return None;
        }
        let generated_at = now.checked_sub(age)?;
        let expires_at = generated_at.checked_add(response_directives.freshness_lifetime(fields, now)?)?;
        let allows_stale =
            !response_directives.must_revalidate && response_directives.shared_max_age.is_none();
        Some(Self { expires_at, generated_at, allows_stale })
    }
}

/// Returns the length of the body of a response to a GET, if it is known in advance.
fn body_len(response: &ResponseHead) -> Option<u64> {
    match response.framing {
        Framing::Length(length) => Some(length),
        Framing::None => Some(0),
        Framing::Chunked | Framing::UntilClose => None,
    }
}

fn is_strong(response: &ResponseHead, length: u64) -> bool {
    matches!(response.status, 200 | 206) && length > 0 && response.fields.strong_etag().is_some()
}

/// Returns `true` if the status allows storing the whole response (RFC 9111, 3). Errors and redirects are
/// shared only if the request was anonymous, because its credentials may have caused them.
fn has_storable_status(request: &RequestHead, response: &ResponseHead) -> bool {
    let is_understood =
        StatusCode::from_u16(response.status).is_ok_and(|status| status.canonical_reason().is_some());
    (200..600).contains(&response.status)
        && !REQUEST_SPECIFIC_STATUSES.contains(&response.status)
        && response.fields.get("content-range").is_none()
        && !has_amz_encoding(response)
        && (response.status == 200 || request.fields.get("authorization").is_none())
        && (is_understood || !CacheControl::from_headers(&response.fields).must_understand)
}

/// Fails if anything in the exchange restricts the response to its own client.
fn check_shareable(
    request: &RequestHead,
    response: &ResponseHead,
    policy: &StoragePolicy<'_>,
) -> Result<(), MissReason> {
    let fields = &response.fields;
    let response_directives = CacheControl::from_headers(fields);
    let has = |name: &str| fields.get(name).is_some();
    let is_signed =
        if policy.is_public { key::is_signed_by_header(request) } else { key::is_signed(request) };
    let is_private = has("set-cookie")
        || response.uses_connection_auth
        || has("x-amz-server-side-encryption-customer-algorithm")
        || vary::is_unmatchable(fields)
        || request.fields.get("authorization").is_some()
            && !is_signed
            && !response_directives.allows_sharing_authenticated();
    let kms = fields.get("x-amz-server-side-encryption").is_some_and(|kind| kind.starts_with(b"aws:kms"));
    if CacheControl::from_headers(&request.fields).no_store || response_directives.forbids_shared_caching() {
        Err(MissReason::NoStore)
    } else if is_private {
        Err(MissReason::Private)
    } else if kms && policy.settings.kms_objects == KmsObjectPolicy::Bypass {
        Err(MissReason::KmsEncrypted)
    } else {
        Ok(())
    }
}

fn strip_quotes(tag: &[u8]) -> &[u8] {
    tag.strip_prefix(b"\"").and_then(|tag| tag.strip_suffix(b"\"")).unwrap_or(tag)
}

#[cfg(test)]
mod tests;
