//! HTTP layer of a listener's S3 cache. Decides which responses are stored and which callers may receive
//! them, and keeps an in-memory view of the objects on disk and in the bucket.
//!
//! The origin authorizes every read: the caller's own request is forwarded as a conditional request, and
//! cached bytes are served only after a 304 from a backend that is [known](trust) to check access first. There
//! are two exceptions. Under prefixes that the policy declares public, a fresh response is served without
//! revalidation. With `revalidateAfter`, a [grant](grants) repeats the origin's last decision.

mod answer;
mod body;
mod collapse;
mod compose;
mod control;
mod deletion;
mod form;
mod forward;
mod grants;
mod key;
mod path;
mod public;
mod range_readers;
mod record;
mod request;
mod storage;
mod trust;
mod vary;
mod version;

use std::{
    fmt, io,
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant, SystemTime},
};

use crds::config::{self, HttpListener};
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use quick_cache::{Weighter, sync::Cache as Map};
use sidecar_http_types::message::{Framing, Method, RequestHead, ResponseHead};
use sidecar_s3_cache::{
    Cache, CacheKey, CachedObject, DiskCache, DiskFill, DiskObject, MAX_RESPONSE_HEADERS_BYTES,
    ObjectVersion, PendingLookup, StoreError,
};
use tokio::sync::oneshot;

pub use self::storage::registry::CacheRegistry;
use self::{
    collapse::PendingMisses,
    grants::Grants,
    public::PublicPrefixes,
    range_readers::RangeReaders,
    record::ObjectRecord,
    storage::{
        fill::CacheFillTap,
        latency::LatencyTracker,
        origin::OriginIdentity,
        registry::{DiskTier, PendingCache},
    },
    trust::RevalidationTrust,
    version::{StoragePolicy, VersionMetadata},
};
pub(super) use self::{forward::forward, request::CacheRequest};
use super::metrics::{CacheCounters, CacheResult};

/// Range requests shorter than this bypass the bucket, because fetching them from the origin is as fast as
/// revalidating them.
const MIN_BUCKET_RANGE_BYTES: u64 = 256 << 10;

/// Memory budget for all entries.
const MAX_METADATA_MEMORY_BYTES: u64 = 16 << 20;
const TYPICAL_CACHE_ENTRY_BYTES: usize = 512;
/// The store splits objects into pieces of this size. The memory of an in-memory record is estimated from its
/// number of pieces, up to `MAX_PIECES_IN_MEMORY_ESTIMATE`.
const PIECE_SIZE: u64 = 4 << 20;
const MAX_PIECES_IN_MEMORY_ESTIMATE: u64 = 4096;
const MEMORY_BYTES_PER_PIECE: u64 = 28;

const MAX_OBJECTS_WITH_VARIANTS: usize = 2048;
/// Maximum number of `Vary` variants of one object, besides the first. The oldest one is evicted.
const MAX_VARIANTS_PER_OBJECT: usize = 32;
const MAX_RECENT_WRITES: usize = 4096;

/// How long the result of looking up an object in the store's index is reused.
const INDEX_LOOKUP_TTL: Duration = Duration::from_secs(10);

/// A listener's cache, together with an in-memory view of its contents.
pub(super) struct HttpCacheLayer {
    settings: config::Cache,
    origin: OriginIdentity,
    public_prefixes: PublicPrefixes,
    /// The bucket tier.
    store: Option<Arc<PendingCache>>,
    disk: Option<DiskTier>,
    entries: CacheEntries,
    /// The keys of each object's further `Vary` variants, which are evicted along with it.
    variants: Map<CacheKey, Arc<[CacheKey]>>,
    /// Serializes read-modify-write updates of `entries` and `variants`.
    update_lock: Mutex<()>,
    /// When objects were last written through this listener. This and the next two fields outlive a reload,
    /// because requests in flight do.
    recent_writes: Arc<Map<CacheKey, Instant>>,
    grants: Arc<Grants>,
    range_readers: Arc<RangeReaders>,
    trust: Arc<RevalidationTrust>,
    pending_misses: PendingMisses,
    latency: LatencyTracker,
    pub(super) counters: Arc<CacheCounters>,
}

type CacheEntries = Map<CacheKey, CacheEntry, EntryWeigher>;

#[derive(Clone)]
enum CacheEntry {
    Present(Arc<ObjectRecord>),
    /// A lookup in the store's index is in progress. The second field is the origin's response, if one
    /// arrived during the lookup. That response may show that the lookup's result is outdated.
    LookupPending(PendingLookup, Option<Arc<ResponseHead>>),
    /// The store did not have the object. Holds the time at which that was determined.
    Absent(Instant),
    /// The last response was below the minimum size for caching.
    TooSmall,
}

/// Estimates the memory that an in-memory cache record uses. The estimate assumes that the whole object is
/// stored, because an entry's weight is fixed when it is inserted.
#[derive(Clone)]
struct EntryWeigher;

impl HttpCacheLayer {
    /// Opens the listener's cache. Reuses `previous`, with its entries, if the settings and backends are
    /// unchanged.
    pub(super) fn open(
        listener: &HttpListener,
        settings: &config::Cache,
        caches: &CacheRegistry,
        previous: Option<&Arc<Self>>,
    ) -> io::Result<Arc<Self>> {
        if let Some(previous) = previous {
            previous.grants.revoke_all();
            if previous.settings == *settings
                && previous.origin.backends_digest == storage::origin::hash_backends(listener)
            {
                return Ok(Arc::clone(previous));
            }
        }
        let has_bucket = settings.settings.has_bucket();
        let previous_origin =
            previous.filter(|previous| previous.store.is_some()).map(|previous| &previous.origin);
        let cache = Self {
            settings: settings.clone(),
            origin: OriginIdentity::new(listener, has_bucket, previous_origin),
            public_prefixes: PublicPrefixes::new(&settings.settings.public_prefixes),
            store: has_bucket.then(|| caches.open(settings)).transpose()?,
            disk: caches.open_disk(settings, &listener.name)?,
            entries: new_entries(),
            variants: Map::new(MAX_OBJECTS_WITH_VARIANTS),
            update_lock: Mutex::default(),
            recent_writes: previous.map_or_else(
                || Arc::new(Map::new(MAX_RECENT_WRITES)),
                |previous| Arc::clone(&previous.recent_writes),
            ),
            grants: previous.map_or_else(|| Arc::new(Grants::new()), |previous| Arc::clone(&previous.grants)),
            range_readers: previous.map_or_else(
                || Arc::new(RangeReaders::new()),
                |previous| Arc::clone(&previous.range_readers),
            ),
            trust: caches.new_trust(),
            pending_misses: PendingMisses::new(),
            latency: LatencyTracker::default(),
            counters: previous.map(|previous| Arc::clone(&previous.counters)).unwrap_or_default(),
        };
        cache.follow_bucket();
        Ok(Arc::new(cache))
    }

    /// Adopts the bucket's origin ID. The bucket can open later than the listener.
    fn follow_bucket(&self) {
        if let Some(bucket) = self.bucket() {
            self.origin.follow_bucket(bucket);
        }
    }

    /// Determines how the cache handles a request, or returns `None` if it bypasses the cache.
    ///
    /// `is_connection_authenticated` means that the user authenticated the connection rather than this
    /// request.
    pub(super) fn classify(
        &self,
        request: &RequestHead,
        is_connection_authenticated: bool,
    ) -> Option<CacheRequest> {
        self.follow_bucket();
        let min_range_len = if self.disk().is_some() { 0 } else { self.min_bucket_range_len() };
        let is_public = self.public_prefixes.matches(request.host(), key::split_target(request.path()).0);
        // Unless the cache can answer a HEAD, it needs only signed ones, because only S3 clients usually follow
        // a HEAD with a GET of the same object.
        let is_relevant = (self.disk().is_some() || self.bucket().is_some())
            && (request.method != Method::Head
                || is_public
                || self.grant_lifetime().is_some()
                || key::is_signed(request));
        let cache_request = is_relevant
            .then(|| CacheRequest::classify(request, &self.origin.id(), min_range_len, is_public))
            .flatten()
            .filter(|cache_request| !is_connection_authenticated || cache_request.is_write());
        if cache_request.is_none() {
            self.record_result(CacheResult::Bypass);
        }
        cache_request
    }

    /// Returns the bucket tier once it is open.
    fn bucket(&self) -> Option<&Arc<Cache>> {
        self.store.as_ref()?.get()
    }

    fn disk(&self) -> Option<&DiskCache> {
        self.disk.as_ref()?.as_ref().ok().map(|tier| &*tier.cache)
    }

    /// Returns the disk tier's copy of a version.
    fn disk_object(&self, record: &ObjectRecord) -> Option<Arc<DiskObject>> {
        self.disk()?.lookup(&record.object.key()).filter(|object| object.id() == record.id())
    }

    fn min_bucket_range_len(&self) -> u64 {
        self.settings.settings.min_size.bytes().min(MIN_BUCKET_RANGE_BYTES)
    }

    fn grant_lifetime(&self) -> Option<Duration> {
        self.settings.settings.revalidation_interval()
    }

    /// Returns `true` if the store is open and healthy.
    fn is_store_healthy(&self) -> bool {
        self.bucket().is_some_and(|store| store.are_reads_enabled())
    }

    /// Returns `true` if the store is up and has capacity for another read.
    fn can_read_store(&self) -> bool {
        self.is_store_healthy() && self.bucket().is_some_and(|store| store.has_read_capacity())
    }

    fn record_result(&self, result: CacheResult) {
        self.counters.results[result as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Evicts an object that was written through this listener.
    fn record_write(&self, key: CacheKey) {
        self.recent_writes.insert(key, Instant::now());
        self.evict(key);
    }

    fn was_written_since(&self, key: &CacheKey, since: Instant) -> bool {
        self.recent_writes.get(key).is_some_and(|written_at| written_at >= since)
    }

    /// Evicts an object that has been modified or deleted, with all of its variants.
    fn evict(&self, key: CacheKey) {
        let _guard = self.lock_updates();
        self.evict_variants_while_locked(&key);
        self.evict_while_locked(key);
    }

    fn evict_while_locked(&self, key: CacheKey) {
        self.entries.remove(&key);
        self.disk().into_iter().for_each(|disk| disk.evict(&key));
        self.bucket().into_iter().for_each(|store| store.evict(key));
    }

    fn evict_variants_while_locked(&self, key: &CacheKey) {
        if let Some((_, variants)) = self.variants.remove(key) {
            variants.iter().for_each(|variant| self.evict_while_locked(*variant));
        }
    }

    fn register_variant(&self, key: CacheKey, variant: CacheKey) {
        if self.variants.get(&key).is_some_and(|variants| variants.contains(&variant)) {
            return;
        }
        let _guard = self.lock_updates();
        let mut variants = self.variants.get(&key).map(|variants| variants.to_vec()).unwrap_or_default();
        if variants.len() >= MAX_VARIANTS_PER_OBJECT {
            self.evict_while_locked(variants.remove(0));
        }
        variants.push(variant);
        self.variants.insert(key, variants.into());
    }

    /// Returns the cache keys under which the object at `path` may be served without revalidation. Empty if
    /// it is not public.
    fn cache_keys_for_public_path(&self, host: &[u8], path: &[u8]) -> impl Iterator<Item = CacheKey> {
        let path = path::canonicalize(path).into_owned();
        let variants = path::aliases(&path).into_iter().chain([path]);
        let public = variants.filter(move |path| self.public_prefixes.matches(host, path));
        public.map(move |path| key::for_object(host, &path, &self.origin.id()))
    }

    /// Records a cacheable response, and starts storing the parts of it that each tier is missing.
    fn start_fill(
        &self,
        key: CacheKey,
        request: &RequestHead,
        response: &ResponseHead,
        is_public: bool,
    ) -> Option<CacheFillTap> {
        let now = SystemTime::now();
        let settings = &self.settings.settings;
        let policy =
            StoragePolicy { settings, has_disk: self.disk().is_some(), is_public, salt: self.origin.salt() };
        let (version, range) = VersionMetadata::from_cacheable_response(request, response, policy, now)?;
        let bucket =
            self.bucket().filter(|_| version.is_strong && policy.fits_bucket(range.end - range.start));
        let id = version.store_version_id();
        let complete = version.has_checksums;
        let lookup = self.pending_lookup(&key);
        let previous = self.object_record(&key);
        let record = match previous.clone().filter(|previous| previous.id() == id) {
            Some(entry) if entry.version.has_checksums || !complete => {
                // The new response determines the object's freshness.
                let refreshed = entry.refreshed(request, &response.fields, policy.salt);
                refreshed.map_or(entry, |refreshed| self.insert(key, refreshed))
            }
            entry => {
                let head =
                    version.encode_head(&compose::build_stored_head(response, version.size, complete), now);
                let modified = version.last_modified_secs();
                if head.len() > MAX_RESPONSE_HEADERS_BYTES {
                    return None;
                }
                let stored_version = ObjectVersion {
                    id,
                    size: version.size,
                    modified,
                    response_headers: head.into(),
                    has_complete_headers: complete,
                };
                let object = match &entry {
                    Some(entry) => entry.object.with_version(stored_version),
                    None => CachedObject::new(key, stored_version),
                };
                // Evict the old version from the store explicitly if the new one will not replace it there. The
                // store's index keeps the version with the later modification time. Other sidecars could
                // otherwise serve the old version without revalidation.
                let outlasts_new_version = |previous: &ObjectRecord| match bucket {
                    Some(_) => is_public && previous.object.version().modified >= modified,
                    None => !previous.object.is_empty(),
                };
                if entry.is_none() && previous.is_some_and(|previous| outlasts_new_version(&previous)) {
                    self.bucket().into_iter().for_each(|store| store.evict(key));
                }
                let record = ObjectRecord {
                    version,
                    pending_lookup: lookup.clone(),
                    ..ObjectRecord::from_stored(object)?
                };
                let record = self.insert(key, record);
                if let Some(store) = bucket.filter(|_| entry.is_some()) {
                    store.save_index(&record.object);
                }
                record
            }
        };
        let disk_fill = self.start_disk_fill(&record, range.clone());
        CacheFillTap::new(
            bucket.and_then(|store| store.start_fill_after_lookup(lookup, &record.object, range)),
            disk_fill,
        )
    }

    fn start_disk_fill(&self, record: &ObjectRecord, range: Range<u64>) -> Option<DiskFill> {
        let disk = self.disk()?;
        let key = record.object.key();
        if range.is_empty() {
            // The record is all there is of an empty response.
            disk.evict(&key);
            return None;
        }
        let fill = disk.start_fill(key, record.object.version(), record.version.is_strong, range);
        self.save_head_on_disk(record);
        fill
    }

    /// Updates the disk tier's copy of the head, from which a record that has left `entries` is rebuilt.
    fn save_head_on_disk(&self, record: &ObjectRecord) {
        if let Some(object) = self.disk_object(record) {
            object.confirm(record.object.version());
            if !record.version.has_freshness() {
                object.require_revalidation();
            }
        }
    }
}

impl fmt::Debug for HttpCacheLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpCacheLayer").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Weighter<CacheKey, CacheEntry> for EntryWeigher {
    fn weight(&self, _: &CacheKey, state: &CacheEntry) -> u64 {
        match state {
            CacheEntry::Present(entry) => {
                let version = entry.object.version();
                768 + version.response_headers.len() as u64 * 3
                    + (version.size / PIECE_SIZE).min(MAX_PIECES_IN_MEMORY_ESTIMATE) * MEMORY_BYTES_PER_PIECE
            }
            CacheEntry::LookupPending(..) | CacheEntry::Absent(_) | CacheEntry::TooSmall => 128,
        }
    }
}

fn new_entries() -> CacheEntries {
    Map::with_weighter(
        MAX_METADATA_MEMORY_BYTES as usize / TYPICAL_CACHE_ENTRY_BYTES,
        MAX_METADATA_MEMORY_BYTES,
        EntryWeigher,
    )
}

/// Maintains the in-memory records of stored objects, which determine what is requested from the store and
/// from the origin.
impl HttpCacheLayer {
    /// Returns the record of an object, building it from the disk tier's index if necessary.
    fn object_record(&self, key: &CacheKey) -> Option<Arc<ObjectRecord>> {
        self.record_in_memory(key).or_else(|| {
            let disk = self.disk()?;
            disk.lookup(key)?;
            // Repeat both lookups under the lock, because an eviction or a response may have come first.
            let _guard = self.lock_updates();
            self.record_in_memory(key).or_else(|| {
                let stored = disk.lookup(key)?;
                let record = ObjectRecord::from_stored(CachedObject::new(*key, stored.version()))?;
                let record = if stored.needs_revalidation() { record.without_freshness() } else { record };
                Some(self.insert_while_locked(*key, record))
            })
        })
    }

    fn record_in_memory(&self, key: &CacheKey) -> Option<Arc<ObjectRecord>> {
        match self.entries.get(key) {
            Some(CacheEntry::Present(entry)) => Some(entry),
            _ => None,
        }
    }

    /// Returns the index lookup that is in progress for an object, if any.
    fn pending_lookup(&self, key: &CacheKey) -> Option<PendingLookup> {
        let lookup = match self.entries.get(key)? {
            CacheEntry::LookupPending(lookup, _) => Some(lookup),
            CacheEntry::Present(entry) => entry.pending_lookup.clone(),
            CacheEntry::Absent(_) | CacheEntry::TooSmall => None,
        };
        lookup.filter(|lookup| lookup.peek().is_none())
    }

    fn insert(&self, key: CacheKey, entry: ObjectRecord) -> Arc<ObjectRecord> {
        let _guard = self.lock_updates();
        self.insert_while_locked(key, entry)
    }

    /// Locks out other updates, so that a response cannot change an entry in the middle of a
    /// read-modify-write.
    fn lock_updates(&self) -> MutexGuard<'_, ()> {
        self.update_lock.lock()
    }

    fn insert_while_locked(&self, key: CacheKey, entry: ObjectRecord) -> Arc<ObjectRecord> {
        let entry = Arc::new(entry);
        self.entries.insert(key, CacheEntry::Present(Arc::clone(&entry)));
        entry
    }

    /// Starts looking up the object in the store's index, unless a recent result exists or the object is too
    /// small to cache. Concurrent requests share one lookup.
    fn start_index_lookup(self: &Arc<Self>, key: CacheKey) -> Option<PendingLookup> {
        let is_expired = |since: &Instant| since.elapsed() > INDEX_LOOKUP_TTL;
        match self.entries.get(&key) {
            Some(CacheEntry::LookupPending(lookup, _)) if lookup.peek().is_none() => return Some(lookup),
            Some(CacheEntry::TooSmall) => return None,
            Some(CacheEntry::Absent(since)) if !is_expired(&since) => return None,
            Some(CacheEntry::Present(entry)) if !is_expired(&entry.looked_up_at) => return None,
            _ => {}
        }
        self.force_index_lookup(key)
    }

    /// Starts looking up the object in the store's index, even if a recent result exists.
    fn force_index_lookup(self: &Arc<Self>, key: CacheKey) -> Option<PendingLookup> {
        let store = self.bucket().filter(|store| store.are_reads_enabled())?;
        let (done, lookup) = oneshot::channel();
        let lookup = lookup.shared();
        let cache = Arc::clone(self);
        let started_at = Instant::now();
        let guard = self.lock_updates();
        match self.entries.get(&key) {
            Some(CacheEntry::Present(entry)) => {
                let entry = ObjectRecord {
                    looked_up_at: started_at,
                    pending_lookup: None,
                    ..ObjectRecord::clone(&entry)
                };
                self.insert_while_locked(key, entry);
            }
            Some(CacheEntry::LookupPending(_, origin_response)) => {
                self.entries.insert(key, CacheEntry::LookupPending(lookup.clone(), origin_response));
            }
            _ => self.entries.insert(key, CacheEntry::LookupPending(lookup.clone(), None)),
        }
        drop(guard);
        store.lookup(key, move |result| {
            cache.latency.record_lookup(started_at.elapsed(), matches!(result, Ok(Some(_))));
            cache.apply_index_lookup(key, result);
            // Sending fails only if no request is waiting.
            let _ = done.send(());
        });
        Some(lookup)
    }

    /// Applies the result of a lookup. An origin response received in the meantime takes precedence.
    fn apply_index_lookup(&self, key: CacheKey, stored_object: Result<Option<CachedObject>, StoreError>) {
        let _guard = self.lock_updates();
        if let Some(CacheEntry::LookupPending(_, Some(response))) = self.entries.get(&key) {
            return self.apply_late_index_lookup(key, stored_object.ok().flatten(), &response);
        }
        match (self.record_in_memory(&key), stored_object) {
            (Some(entry), Ok(Some(stored_object)))
                if entry.object.version().id == stored_object.version().id =>
            {
                entry.object.merge_newer_lookup(&stored_object);
                if stored_object.version().has_complete_headers && !entry.version.has_checksums {
                    let complete = entry.object.with_version(stored_object.version().clone());
                    ObjectRecord::from_stored(complete)
                        .into_iter()
                        .for_each(|complete| drop(self.insert_while_locked(key, complete)));
                }
            }
            (Some(entry), Ok(Some(stored_object))) if entry.is_newer_than_lookup_result(&stored_object) => {
                // Evict the outdated version from the store. The index would otherwise keep it, and other
                // sidecars might serve it without revalidation.
                if let Some(store) = self.bucket()
                    && (entry.object.version().modified <= stored_object.version().modified
                        || entry.object.is_empty())
                {
                    store.evict(key);
                }
            }
            // The two versions have the same modification time, so only the origin knows which is newer.
            // Evict both.
            (Some(entry), Ok(Some(stored_object)))
                if entry.object.version().modified == stored_object.version().modified =>
            {
                self.evict_while_locked(key);
                self.entries.insert(key, CacheEntry::Absent(Instant::now()));
            }
            // The store does not have the object. Keep the in-memory record anyway, because the object may be
            // about to be stored.
            (Some(entry), Ok(None)) => self.forget_indexed_pieces(key, &entry),
            (_, Ok(Some(stored_object))) => {
                self.disk().into_iter().for_each(|disk| disk.evict(&key));
                let state = ObjectRecord::from_stored(stored_object)
                    .map_or(CacheEntry::Absent(Instant::now()), |entry| CacheEntry::Present(Arc::new(entry)));
                self.entries.insert(key, state);
            }
            (Some(_), Err(_)) => {}
            (None, _) => self.entries.insert(key, CacheEntry::Absent(Instant::now())),
        }
    }

    /// Records that the store has no index for an object. If it had one, another sidecar may have seen a write,
    /// so the copies that do not depend on that index must be revalidated. The caller holds the update lock.
    fn forget_indexed_pieces(&self, key: CacheKey, entry: &ObjectRecord) {
        let was_stored = !entry.object.is_empty();
        entry.object.clear_indexed_pieces();
        if was_stored && entry.object.is_empty() {
            self.evict_variants_while_locked(&key);
            if let Some(object) = self.disk_object(entry) {
                object.require_revalidation();
                self.insert_while_locked(key, entry.clone().without_freshness());
            }
        }
    }

    /// Applies the result of an index lookup that finished only after the origin had responded. See
    /// [`Self::apply_index_lookup`].
    fn apply_late_index_lookup(
        &self,
        key: CacheKey,
        stored_object: Option<CachedObject>,
        response: &ResponseHead,
    ) {
        let stored_object = stored_object.and_then(ObjectRecord::from_stored);
        let is_outdated = |stored_object: &ObjectRecord| stored_object.version.is_outdated_by(response);
        if stored_object.as_ref().is_some_and(is_outdated)
            && let Some(store) = self.bucket()
        {
            store.evict(key);
        }
        let state = match stored_object.filter(|stored_object| !is_outdated(stored_object)) {
            Some(stored_object) => CacheEntry::Present(Arc::new(stored_object)),
            None if self.is_too_small_to_cache(response) => CacheEntry::TooSmall,
            None => CacheEntry::Absent(Instant::now()),
        };
        self.entries.insert(key, state);
    }

    /// Evicts the cached version if `response`, which is not being stored, shows that it is outdated.
    fn evict_if_outdated(&self, key: CacheKey, response: &ResponseHead) {
        // Load the record if only the disk tier knows the object.
        self.object_record(&key);
        let guard = self.lock_updates();
        let is_outdated = match self.entries.get(&key) {
            Some(CacheEntry::Present(entry)) => entry.version.is_outdated_by(response),
            // Save the response for the pending lookup only if its status describes the object. Other
            // statuses, such as 403, must not replace a response that was saved earlier.
            Some(CacheEntry::LookupPending(lookup, _))
                if matches!(response.status, 200 | 206 | 304 | 404 | 410) =>
            {
                let origin_response = compose::copy_version_headers(response).map(Arc::new);
                self.entries.insert(key, CacheEntry::LookupPending(lookup, origin_response));
                false
            }
            _ => false,
        };
        drop(guard);
        if is_outdated {
            self.evict(key);
        }
    }

    /// Remembers that a response was too small to store, so that the next request can skip the lookup.
    fn remember_if_too_small_to_cache(&self, key: CacheKey, response: &ResponseHead) {
        let is_in_use =
            matches!(self.entries.get(&key), Some(CacheEntry::Present(_) | CacheEntry::LookupPending(..)));
        if self.is_too_small_to_cache(response) && !is_in_use {
            self.entries.insert(key, CacheEntry::TooSmall);
        }
    }

    /// Returns `true` if this response and the previous one for the object were both too small to store.
    fn is_still_too_small_to_cache(&self, key: &CacheKey, response: &ResponseHead) -> bool {
        self.is_too_small_to_cache(response) && matches!(self.entries.get(key), Some(CacheEntry::TooSmall))
    }

    fn is_too_small_to_cache(&self, response: &ResponseHead) -> bool {
        let min_size = self.settings.settings.min_size.bytes();
        self.disk().is_none()
            && response.status == 200
            && matches!(response.framing, Framing::Length(size) if size < min_size)
    }
}
