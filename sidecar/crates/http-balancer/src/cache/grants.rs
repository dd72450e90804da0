//! Implements `revalidateAfter`. A grant records that the origin has let a caller read a version of an object,
//! and lets the cache repeat that decision for a while.
//!
//! The sidecar cannot verify signatures, so a caller is identified by all request headers that stay the same
//! between its processes and requests, including the access key ID and the session token. Where a sidecar
//! replaces the signature, its [`Principal`] takes the place of those two.
//!
//! A grant holds only a fingerprint of the response. The headers come from the cached version where possible.

use std::{
    hash::{BuildHasher, Hash, Hasher, RandomState},
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use quick_cache::{Weighter, sync::Cache as Map};
use sidecar_core::balance::stable_hash;
use sidecar_http_types::message::{Method, RequestHead, ResponseHead, parse_header_lines};
use sidecar_net::tls::CertificateNames;
use sidecar_s3_cache::CacheKey;

use super::{
    compose,
    control::{CacheControl, is_one_of, split_list},
    grant_table::{Grant, GrantTable},
    key,
    path::canonicalize,
    record::ObjectRecord,
    revocations::Revocations,
    signing::{Principal, SIGNATURE_HEADERS},
    stripes::MEMBER_HEADERS,
    vary::BackendsSalt,
};

const MAX_HEADERS_MEMORY_BYTES: u64 = 8 << 20;
const HEADERS_OVERHEAD_BYTES: u64 = 96;
const MAX_RECENT_OBJECTS: usize = 16 * 1024;

/// Request headers that differ between the requests of one caller and do not identify it.
const VOLATILE_HEADERS: [&str; 27] = [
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
    "user-agent",
    "x-amz-date",
    "x-amz-user-agent",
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
    /// Its random key keeps clients from constructing a request with another's hash.
    hasher: RandomState,
    table: GrantTable,
    /// By grant ID, the recent responses to HEADs, and the CORS and volatile headers of those to GETs.
    own_headers: Map<u64, Arc<[u8]>, HeadersWeigher>,
    /// A hash of the ETag that the origin last sent for an object, or `None` if the version is in doubt.
    latest_etags: Map<CacheKey, Option<u64>>,
}

/// Identifies a request for which a grant can be used or recorded.
#[derive(Clone, Copy)]
pub(super) struct GrantTicket {
    /// A hash of the request's target and of the headers that identify its sender.
    caller: u64,
    user_agent: u64,
    is_head: bool,
    epoch: u64,
    requested_at: Instant,
}

/// A grant that is valid for a request.
pub(super) struct ValidGrant {
    fingerprint: u32,
    pub(super) age: Duration,
}

#[derive(Clone)]
struct HeadersWeigher;

impl GrantTicket {
    fn grant_id(&self, is_head: bool) -> u64 {
        self.caller ^ u64::from(is_head)
    }
}

impl Grants {
    pub(super) fn new() -> Self {
        Self {
            revocations: Arc::default(),
            hasher: RandomState::new(),
            table: GrantTable::new(),
            own_headers: Map::with_weighter(MAX_RECENT_OBJECTS, MAX_HEADERS_MEMORY_BYTES, HeadersWeigher),
            latest_etags: Map::new(MAX_RECENT_OBJECTS),
        }
    }

    /// Identifies a request's caller. `added_lines` are the header lines that the filters add, and `peer` is the
    /// client's certificate. Returns `None` for requests that must always reach the origin.
    pub(super) fn ticket(
        &self,
        request: &RequestHead,
        added_lines: &[u8],
        peer: Option<&CertificateNames>,
        principal: Option<Principal>,
        salt: BackendsSalt,
    ) -> Option<GrantTicket> {
        let is_head = request.method == Method::Head;
        if key::is_presigned(request) || is_head && !is_plain_head(request) {
            return None;
        }
        let mut hasher = self.hasher.build_hasher();
        let peer = peer.map(|peer| (&peer.subject, &peer.uris, &peer.dns_names));
        // A prefetch cannot know how its client will encode a name.
        let (path, query) = key::split_target(request.path());
        let path = if principal.is_some() { canonicalize(path) } else { path.into() };
        (salt.0, peer, principal, request.host(), path, query).hash(&mut hasher);
        let added = parse_header_lines(added_lines);
        let is_replaced = |name: &[u8]| principal.is_some() && is_one_of(name, &SIGNATURE_HEADERS);
        for (name, value) in request.fields.end_to_end().filter(|(name, _)| !is_replaced(name)).chain(added) {
            if name.eq_ignore_ascii_case(b"authorization") {
                (name, without_signature(value)).hash(&mut hasher);
            } else if !is_one_of(name, &VOLATILE_HEADERS) && !is_one_of(name, &MEMBER_HEADERS) {
                (name, value).hash(&mut hasher);
            }
        }
        Some(GrantTicket {
            caller: hasher.finish(),
            user_agent: self.hasher.hash_one(request.fields.get("user-agent")),
            is_head,
            epoch: self.revocations.epoch(),
            requested_at: Instant::now(),
        })
    }

    /// Returns the request's grant if it is valid and younger than `max_age`.
    pub(super) fn find(
        &self,
        ticket: &GrantTicket,
        request: &RequestHead,
        max_age: Duration,
    ) -> Option<ValidGrant> {
        let grant = self.table.get(ticket.grant_id(ticket.is_head))?;
        let age = ticket.requested_at.saturating_duration_since(grant.requested_at);
        let remaining = grant.lifetime.min(max_age).saturating_sub(age);
        let current_epoch = self.revocations.epoch();
        let epoch = current_epoch.saturating_sub((current_epoch as u32).wrapping_sub(grant.epoch).into());
        let is_valid = !self.revocations.is_revoked_since(epoch, request)
            && CacheControl::from_headers(&request.fields).accepts(age, remaining);
        is_valid.then_some(ValidGrant { fingerprint: grant.fingerprint, age })
    }

    /// Returns the headers of the granted response that the cached version lacks, if they are still in memory.
    pub(super) fn own_headers(&self, ticket: &GrantTicket) -> Option<ResponseHead> {
        compose::parse_head(&self.own_headers.get(&ticket.grant_id(ticket.is_head))?)
    }

    /// Returns `true` if `headers` are those that were granted. For a GET, so must be the `stored` version.
    pub(super) fn covers(
        &self,
        grant: &ValidGrant,
        ticket: &GrantTicket,
        headers: &ResponseHead,
        stored: Option<&ObjectRecord>,
    ) -> bool {
        grant.fingerprint == self.fingerprint(ticket, headers, stored)
    }

    fn fingerprint(
        &self,
        ticket: &GrantTicket,
        headers: &ResponseHead,
        stored: Option<&ObjectRecord>,
    ) -> u32 {
        let stored = stored.filter(|_| !ticket.is_head);
        let varied = stored.map_or(headers, |record| &*record.head).fields.get_all("vary");
        let depends_on_agent = varied.flat_map(split_list).any(|name| is_one_of(name, &["user-agent"]));
        let selectors = (stored.map(ObjectRecord::id), depends_on_agent.then_some(ticket.user_agent));
        // A sum ignores the order of the headers.
        let lines = headers.fields.end_to_end().filter(|(name, _)| !is_per_response(name));
        lines
            .map(|(name, value)| self.hasher.hash_one((name.to_ascii_lowercase(), value)))
            .fold(self.hasher.hash_one(selectors), u64::wrapping_add) as u32
    }

    /// Records the origin's successful `response`. `stored` is the cached version that it confirms. A GET gets a
    /// grant only if there is one.
    pub(super) fn record(
        &self,
        ticket: &GrantTicket,
        response: &ResponseHead,
        stored: Option<&ObjectRecord>,
        max_lifetime: Duration,
    ) {
        let is_object = match ticket.is_head {
            true => response.status == 200 && response.fields.strong_etag().is_some(),
            false => stored.is_some(),
        };
        if !is_object || response.fields.get("set-cookie").is_some() {
            return;
        }
        // A 304 may leave out the directives of the response that it confirms.
        let heads = [Some(response), stored.filter(|_| !ticket.is_head).map(|record| &*record.head)];
        let lifetime =
            heads.into_iter().flatten().filter_map(allowed_lifetime).fold(max_lifetime, Duration::min);
        let text = compose::copy_granted_headers(response, ticket.is_head);
        let Some(headers) = compose::parse_head(&text) else { return };
        let id = ticket.grant_id(ticket.is_head);
        match headers.fields.end_to_end().next() {
            Some(_) => self.own_headers.insert(id, text.into()),
            None => drop(self.own_headers.remove(&id)),
        }
        let fingerprint = self.fingerprint(ticket, &headers, stored);
        let grant =
            Grant { fingerprint, epoch: ticket.epoch as u32, requested_at: ticket.requested_at, lifetime };
        self.table.insert(id, grant);
    }

    /// Records which version of an object the origin has, according to its response to a read.
    pub(super) fn observe_version(&self, key: CacheKey, response: &ResponseHead) {
        match (response.status, response.fields.get("etag")) {
            (200 | 206 | 304, Some(etag)) => self.latest_etags.insert(key, Some(stable_hash(etag))),
            // A 412 or 416 may mean that the client relied on an outdated ETag or size.
            (200 | 206 | 404 | 410 | 412 | 416, _) => self.latest_etags.insert(key, None),
            _ => {}
        }
    }

    /// Returns whether `head` describes the version that the origin was last seen to have, if that is remembered.
    pub(super) fn is_latest_version(&self, key: &CacheKey, head: &ResponseHead) -> Option<bool> {
        Some(self.latest_etags.get(key)? == head.fields.get("etag").map(stable_hash))
    }

    /// Drops a caller's grants for an object.
    pub(super) fn revoke(&self, ticket: &GrantTicket) {
        for is_head in [false, true] {
            self.table.remove(ticket.grant_id(is_head));
        }
    }
}

fn is_per_response(name: &[u8]) -> bool {
    is_one_of(name, &["age", "cache-status", "date"]) || compose::has_prefix(name, "x-ratelimit-")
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

impl Weighter<u64, Arc<[u8]>> for HeadersWeigher {
    fn weight(&self, _: &u64, headers: &Arc<[u8]>) -> u64 {
        HEADERS_OVERHEAD_BYTES + headers.len() as u64
    }
}
