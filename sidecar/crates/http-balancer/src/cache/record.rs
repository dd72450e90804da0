//! The in-memory record of a cached object: its HTTP metadata and the parts of it that other sidecars share.

use std::{
    ops::Range,
    sync::Arc,
    time::{Instant, SystemTime},
};

use sidecar_http_types::message::{RequestHead, ResponseHead};
use sidecar_s3_cache::{
    CacheKey, CachedObject, MAX_RESPONSE_HEADERS_BYTES, ObjectVersion, PendingLookup, VersionId,
};

use super::{
    compose,
    control::{initial_age, parse_date},
    vary::BackendsSalt,
    version::VersionMetadata,
    volatility::Volatility,
};

#[derive(Clone)]
pub(super) struct ObjectRecord {
    pub(super) version: VersionMetadata,
    /// The parsed form of the stored response headers.
    pub(super) head: Arc<ResponseHead>,
    pub(super) object: Arc<CachedObject>,
    pub(super) looked_up_at: Instant,
    /// The lookup in the store's index that was still in progress when the origin returned this object.
    pub(super) pending_lookup: Option<PendingLookup>,
}

impl ObjectRecord {
    /// Returns `None` if the stored response headers are invalid.
    pub(super) fn from_stored(object: CachedObject) -> Option<Self> {
        let mut head = ResponseHead::default();
        let stored = object.version();
        let version = VersionMetadata::decode_head(&stored.response_headers, stored.size, &mut head)?;
        Some(Self {
            version,
            head: Arc::new(head),
            object: Arc::new(object),
            looked_up_at: Instant::now(),
            pending_lookup: None,
        })
    }

    /// Returns `true` if [`Self::from_stored`] accepts the object.
    pub(super) fn is_valid(object: &CachedObject) -> bool {
        let stored = object.version();
        VersionMetadata::decode_head(&stored.response_headers, stored.size, &mut ResponseHead::default())
            .is_some()
    }

    /// Returns `None` if the headers are too large. `same` is an earlier record of this version, whose stored
    /// bytes are kept.
    pub(super) fn from_response(
        key: CacheKey,
        version: VersionMetadata,
        response: &ResponseHead,
        same: Option<&Self>,
        now: SystemTime,
    ) -> Option<Self> {
        let volatility =
            Volatility::from_response(response).max(same.map_or(Volatility::Unknown, Self::volatility));
        let head = compose::build_stored_head(response, version.size, version.has_checksums, volatility);
        let stored = ObjectVersion {
            id: version.store_version_id(),
            size: version.size,
            modified: version.last_modified_secs(),
            response_headers: version.encode_head(&head, now).into(),
            has_complete_headers: version.has_checksums,
        };
        let object = match same {
            _ if stored.response_headers.len() > MAX_RESPONSE_HEADERS_BYTES => return None,
            Some(same) => same.object.with_version(stored),
            None => CachedObject::new(key, stored),
        };
        Some(Self { version, ..Self::from_stored(object)? })
    }

    /// Returns `true` if `range` is in the copy that sidecars share, or is being written to it.
    pub(super) fn is_shared(&self, range: &Range<u64>) -> bool {
        let object = &self.object;
        if range.is_empty() { !object.is_empty() } else { object.can_serve_without_origin(range.clone()) }
    }

    pub(super) fn volatility(&self) -> Volatility {
        Volatility::from_stored(&self.head)
    }

    pub(super) fn id(&self) -> VersionId {
        self.object.version().id
    }

    /// Returns a copy that is not served again until the origin has confirmed it.
    pub(super) fn without_freshness(self) -> Self {
        Self { version: self.version.without_freshness(), ..self }
    }

    /// Returns a copy updated with the headers of a later response for the same version, either a 304 or one
    /// with a body (RFC 9111, 3.2).
    pub(super) fn refreshed(
        &self,
        request: &RequestHead,
        update: &ResponseHead,
        salt: BackendsSalt,
    ) -> Option<Self> {
        let now = SystemTime::now();
        let text = compose::refresh_stored_head(&self.head, update, request);
        let mut head = ResponseHead::default();
        head.parse(&text, &RequestHead::default()).ok()??;
        let mut version = self.version.clone().refreshed(
            request,
            &head.fields,
            salt,
            initial_age(&update.fields, now),
            now,
        );
        // The ETag shows that both requests get the same body. Only CORS headers could differ.
        let has_cors = |head: &ResponseHead| head.fields.end_to_end().any(|(name, _)| compose::is_cors(name));
        if version.is_strong && !has_cors(&self.head) && !has_cors(&head) {
            version.selector.extend(&self.version.selector);
        }
        let response_headers = version.encode_head(&text, now).into();
        let object =
            self.object.with_version(ObjectVersion { response_headers, ..self.object.version().clone() });
        Some(Self {
            version,
            head: Arc::new(head),
            object: Arc::new(object),
            looked_up_at: self.looked_up_at,
            pending_lookup: self.pending_lookup.clone(),
        })
    }

    /// Returns `true` if a response to a request with other `Vary` headers is another representation of the
    /// object, rather than this one or its successor.
    pub(super) fn is_other_variant(&self, response: &ResponseHead) -> bool {
        if !self.version.is_strong {
            return true;
        }
        if !matches!(response.status, 200 | 206 | 304) || self.version.is_confirmed_by(response) {
            return false;
        }
        let modified_at = |head: &ResponseHead| head.fields.get("last-modified").and_then(parse_date);
        let differs = |name: &str| response.fields.get(name) != self.head.fields.get(name);
        modified_at(response) <= modified_at(&self.head)
            || response.status != 304
                && ["content-encoding", "content-language", "content-type"].into_iter().any(differs)
    }

    /// Returns `true` if this in-memory version is newer than the version that an index lookup found in the
    /// store.
    pub(super) fn is_newer_than_lookup_result(&self, stored_object: &CachedObject) -> bool {
        // If the lookup is still in progress, the origin returned this version after the lookup started, so
        // this version is newer.
        self.pending_lookup.as_ref().is_some_and(|lookup| lookup.peek().is_none())
            || self.object.version().modified > stored_object.version().modified
    }
}
