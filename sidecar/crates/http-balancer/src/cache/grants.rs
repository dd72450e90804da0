//! Implements `revalidateAfter`. A grant records that the origin has let a caller read a version of an object,
//! and lets the cache repeat that decision for a while.
//!
//! The sidecar cannot verify signatures, so a caller is identified by all request headers that stay the same
//! between requests, including the access key ID and the session token.

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use quick_cache::{Weighter, sync::Cache as Map};
use sha2::{Digest, Sha256};
use sidecar_core::balance::stable_hash;
use sidecar_http_types::message::{Method, RequestHead, ResponseHead};
use sidecar_s3_cache::{CacheKey, VersionId};

use super::{
    compose,
    control::{CacheControl, is_one_of},
    key,
    revocations::Revocations,
    vary::BackendsSalt,
};

const MAX_GRANT_MEMORY_BYTES: u64 = 8 << 20;
const TYPICAL_GRANT_BYTES: u64 = 512;

/// Request headers that differ between the requests of one caller and do not identify it.
const VOLATILE_HEADERS: [&str; 25] = [
    "amz-sdk-invocation-id",
    "amz-sdk-request",
    "amz-sdk-retry",
    "b3",
    "cache-control",
    "date",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "pragma",
    "range",
    "referer",
    "traceparent",
    "tracestate",
    "uber-trace-id",
    "x-amz-date",
    "x-amzn-trace-id",
    "x-b3-parentspanid",
    "x-b3-sampled",
    "x-b3-spanid",
    "x-b3-traceid",
    "x-cloud-trace-context",
    "x-request-id",
];

/// The grants of one listener.
pub(super) struct Grants {
    pub(super) revocations: Arc<Revocations>,
    /// Keyed by the caller and whether the method is HEAD.
    grants: Map<(CallerId, bool), Arc<Grant>, GrantWeigher>,
    /// A hash of the ETag that the origin last sent for each object, whether or not that version is cached.
    latest_etags: Map<CacheKey, u64>,
}

/// A hash of a request's target and of the headers that identify its sender.
type CallerId = [u8; 32];

pub(super) struct Grant {
    epoch: u64,
    requested_at: Instant,
    lifetime: Duration,
    /// The version that a GET may receive. `None` for a HEAD.
    pub(super) version: Option<VersionId>,
    /// For a HEAD, the whole response. For a GET, the headers that are specific to the caller.
    pub(super) response: ResponseHead,
}

/// Identifies a request for which a grant can be used or recorded.
#[derive(Clone, Copy)]
pub(super) struct GrantTicket {
    caller: CallerId,
    is_head: bool,
    epoch: u64,
    requested_at: Instant,
}

#[derive(Clone)]
struct GrantWeigher;

impl Grants {
    pub(super) fn new() -> Self {
        let estimated_count = (MAX_GRANT_MEMORY_BYTES / TYPICAL_GRANT_BYTES) as usize;
        Self {
            revocations: Arc::default(),
            grants: Map::with_weighter(estimated_count, MAX_GRANT_MEMORY_BYTES, GrantWeigher),
            latest_etags: Map::new(estimated_count),
        }
    }

    /// Identifies a request's caller. `added_lines` are the header lines that the filters add. Returns `None`
    /// for requests that must always reach the origin.
    pub(super) fn ticket(
        &self,
        request: &RequestHead,
        added_lines: &[u8],
        salt: BackendsSalt,
    ) -> Option<GrantTicket> {
        let is_head = request.method == Method::Head;
        if key::is_presigned(request) || is_head && !is_plain_head(request) {
            return None;
        }
        let mut digest = Sha256::new_with_prefix(salt.0.to_be_bytes());
        let mut add = |part: &[u8]| {
            digest.update((part.len() as u32).to_be_bytes());
            digest.update(part);
        };
        add(request.host());
        add(request.path());
        let added = added_lines
            .split(|byte| *byte == b'\n')
            .filter_map(|line| line.iter().position(|byte| *byte == b':').map(|colon| line.split_at(colon)));
        for (name, value) in request.fields.end_to_end().chain(added) {
            if !is_one_of(name, &VOLATILE_HEADERS) {
                add(name);
                add(if name.eq_ignore_ascii_case(b"authorization") {
                    without_signature(value)
                } else {
                    value
                });
            }
        }
        let caller = digest.finalize().into();
        Some(GrantTicket { caller, is_head, epoch: self.revocations.epoch(), requested_at: Instant::now() })
    }

    /// Returns a grant that is valid for the request, and its age.
    pub(super) fn find(&self, ticket: &GrantTicket, request: &RequestHead) -> Option<(Arc<Grant>, Duration)> {
        let grant = self.grants.get(&(ticket.caller, ticket.is_head))?;
        let age = ticket.requested_at.saturating_duration_since(grant.requested_at);
        let is_valid = !self.revocations.is_revoked_since(grant.epoch, request)
            && CacheControl::from_headers(&request.fields).accepts(age, grant.lifetime.saturating_sub(age));
        is_valid.then_some((grant, age))
    }

    /// Records the origin's successful `response`. `stored` is the cached version that it confirms, with that
    /// version's head. A GET gets a grant only if there is one.
    pub(super) fn record(
        &self,
        ticket: &GrantTicket,
        response: &ResponseHead,
        stored: Option<(VersionId, &ResponseHead)>,
        max_lifetime: Duration,
    ) {
        let is_object = match ticket.is_head {
            true => response.status == 200 && response.fields.strong_etag().is_some(),
            false => stored.is_some(),
        };
        if !is_object || response.fields.get("set-cookie").is_some() {
            return;
        }
        let stored = stored.filter(|_| !ticket.is_head);
        // A 304 may leave out the directives of the response that it confirms.
        let heads = [Some(response), stored.map(|(_, head)| head)];
        let lifetime =
            heads.into_iter().flatten().filter_map(allowed_lifetime).fold(max_lifetime, Duration::min);
        if let Some(response) = compose::copy_granted_headers(response, ticket.is_head) {
            let version = stored.map(|(id, _)| id);
            let grant =
                Grant { epoch: ticket.epoch, requested_at: ticket.requested_at, lifetime, version, response };
            self.grants.insert((ticket.caller, ticket.is_head), Arc::new(grant));
        }
    }

    /// Records which version of an object the origin has, according to its response to a read.
    pub(super) fn observe_version(&self, key: CacheKey, response: &ResponseHead) {
        match (response.status, response.fields.get("etag")) {
            (200 | 206 | 304, Some(etag)) => self.latest_etags.insert(key, stable_hash(etag)),
            // A 412 or 416 may mean that the client relied on an outdated ETag or size.
            (200 | 206 | 404 | 410 | 412 | 416, _) => _ = self.latest_etags.remove(&key),
            _ => {}
        }
    }

    /// Returns `true` if `head` describes the version that the origin was last seen to have.
    pub(super) fn is_latest_version(&self, key: &CacheKey, head: &ResponseHead) -> bool {
        self.latest_etags
            .get(key)
            .is_some_and(|latest| head.fields.get("etag").map(stable_hash) == Some(latest))
    }

    /// Drops a caller's grants for an object.
    pub(super) fn revoke(&self, ticket: &GrantTicket) {
        for is_head in [false, true] {
            self.grants.remove(&(ticket.caller, is_head));
        }
    }
}

/// Returns `true` if a HEAD has no header that changes its response without identifying the caller.
fn is_plain_head(request: &RequestHead) -> bool {
    let is_modifier = |name: &[u8]| compose::has_prefix(name, "if-") || name.eq_ignore_ascii_case(b"range");
    !request.fields.end_to_end().any(|(name, _)| is_modifier(name))
}

/// Returns the limit that a response's own headers set for its reuse, if any.
fn allowed_lifetime(response: &ResponseHead) -> Option<Duration> {
    let directives = CacheControl::from_headers(&response.fields);
    if directives.no_cache || directives.forbids_shared_caching() {
        return Some(Duration::ZERO);
    }
    directives.freshness_lifetime(&response.fields, SystemTime::now())
}

/// Cuts an AWS `Authorization` header off after the access key ID and its scope.
/// Other schemes are returned whole.
pub(super) fn without_signature(value: &[u8]) -> &[u8] {
    let end = match value {
        _ if value.starts_with(b"AWS4-") => memchr::memmem::find(value, b"Credential=")
            .and_then(|start| Some(start + memchr::memchr(b',', &value[start..])?)),
        _ if value.starts_with(b"AWS ") => memchr::memrchr(b':', value),
        _ => None,
    };
    &value[..end.unwrap_or(value.len())]
}

impl Weighter<(CallerId, bool), Arc<Grant>> for GrantWeigher {
    fn weight(&self, _: &(CallerId, bool), grant: &Arc<Grant>) -> u64 {
        TYPICAL_GRANT_BYTES + grant.response.fields.as_bytes().len() as u64 * 2
    }
}
