//! Chooses between the tiers of a listener's cache, and keeps them consistent. The disk belongs to this sidecar
//! and is tried first. The bucket is shared, so another sidecar may change it at any time.

mod entries;
mod fill;
mod latency;
mod origin;
mod read;
mod registry;
mod spans;
#[cfg(test)]
mod tests;
mod uploads;

use std::{
    io,
    ops::{Range, RangeInclusive},
    sync::Arc,
    time::{Duration, Instant},
};

use crds::config::{self, HttpListener};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use sidecar_base::problem::Problem;
use sidecar_s3_cache::{
    Cache, CacheKey, CachedObject, DiskCache, DiskFill, DiskObject, ObstacleCounts, PendingLookup, StoreError,
};
use tokio::{
    sync::{Semaphore, oneshot},
    time::timeout,
};

pub use self::registry::CacheRegistry;
use self::{
    entries::{CacheEntries, CacheEntry},
    latency::LatencyTracker,
    origin::OriginIdentity,
    read::Source,
    registry::{DiskTier, PendingCache},
};
pub(super) use self::{
    fill::CacheFillTap,
    origin::hash_backends,
    read::{BodyRead, ReadMode},
    registry::ProblemSource,
    spans::StoredSpans,
};
use sidecar_http_types::message::{Framing, ResponseHead};

use super::{compose, reason::MissReason, record::ObjectRecord};
use crate::{stream::CachedBodyStream, upstream::read::SpanKind};

/// Range requests shorter than this bypass the bucket, because fetching them from the origin is as fast as
/// revalidating them.
const MIN_BUCKET_RANGE_BYTES: u64 = 256 << 10;

/// Limits the downloads that no client waits for yet, each of which holds a connection and its buffers.
const MAX_READ_AHEAD_DOWNLOADS: usize = 16;

const MAX_OBJECTS_WITH_VARIANTS: usize = 2048;
/// Maximum number of `Vary` variants of one object, besides the first. The oldest one is evicted.
const MAX_VARIANTS_PER_OBJECT: usize = 32;

/// How long the result of looking up an object in the store's index is reused.
const INDEX_LOOKUP_TTL: Duration = Duration::from_secs(10);
/// How often hits on disk check whether another sidecar has invalidated the object in the bucket.
const BUCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// After a start, misses wait this long in total for the disk tier to load its index.
const MAX_LOAD_WAIT: Duration = Duration::from_secs(1);
/// How long a request may wait to read from the store while all backends are down.
const OUTAGE_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A listener's tiers, together with an in-memory view of their contents.
pub(super) struct Storage {
    disk: Option<DiskTier>,
    bucket: Option<Arc<PendingCache>>,
    bucket_lengths: RangeInclusive<u64>,
    bucket_timeout: Duration,
    entries: CacheEntries,
    /// The keys of each object's further `Vary` variants, which are evicted along with it.
    variants: Map<CacheKey, Arc<[CacheKey]>>,
    /// Serializes read-modify-write updates of `entries` and `variants`.
    update_lock: Mutex<()>,
    read_ahead_permits: Arc<Semaphore>,
    pub(super) origin: OriginIdentity,
    pub(super) latency: LatencyTracker,
}

impl Storage {
    pub(super) fn open(
        listener: &HttpListener,
        cache: &config::Cache,
        caches: &CacheRegistry,
        previous: Option<&Self>,
    ) -> io::Result<Self> {
        let has_bucket = cache.settings.has_bucket();
        let previous = previous.filter(|previous| previous.bucket.is_some());
        let storage = Self {
            bucket: has_bucket.then(|| caches.open(cache)).transpose()?,
            disk: caches.open_disk(cache, &listener.name)?,
            bucket_lengths: cache.settings.min_size.bytes()..=cache.settings.max_size.bytes(),
            bucket_timeout: cache.settings.timeout.as_std(),
            entries: entries::new_entries(),
            variants: Map::new(MAX_OBJECTS_WITH_VARIANTS),
            update_lock: Mutex::default(),
            read_ahead_permits: Arc::new(Semaphore::new(MAX_READ_AHEAD_DOWNLOADS)),
            origin: OriginIdentity::new(listener, has_bucket, previous.map(|previous| &previous.origin)),
            latency: LatencyTracker::default(),
        };
        storage.check_open();
        Ok(storage)
    }

    /// Returns `true` if a tier is open. Adopts the origin ID of the bucket, which can open after the listener.
    pub(super) fn check_open(&self) -> bool {
        self.bucket().inspect(|bucket| self.origin.follow_bucket(bucket)).is_some() || self.disk().is_some()
    }

    pub(super) fn storable_lengths(&self) -> RangeInclusive<u64> {
        if self.disk().is_some() || self.bucket.is_none() {
            0..=u64::MAX
        } else {
            self.bucket_lengths.clone()
        }
    }

    /// Returns the length of the shortest range that is worth reading.
    pub(super) fn min_range_len(&self) -> u64 {
        MIN_BUCKET_RANGE_BYTES.min(*self.storable_lengths().start())
    }

    pub(super) fn stores_weak_versions(&self) -> bool {
        self.disk().is_some()
    }

    /// Returns `true` if other requests can read a whole response as soon as its fill has started.
    pub(super) fn serves_fills_at_once(&self) -> bool {
        self.disk().is_some()
    }

    /// Returns the length of the longest response that may be stored in blocks. A bucket takes only whole responses.
    pub(super) fn max_parallel_fill_bytes(&self) -> Option<u64> {
        self.disk().filter(|_| self.bucket.is_none()).map(DiskCache::max_fill_bytes)
    }

    pub(super) fn has_working_disk(&self) -> bool {
        self.disk().is_some_and(DiskCache::are_reads_enabled)
    }

    /// Returns why a tier is failing or not open.
    pub(super) fn outages(&self) -> Vec<Problem> {
        let mut outages = self.bucket.as_ref().map(|bucket| bucket.outages()).unwrap_or_default();
        match &self.disk {
            Some(Ok(tier)) => outages.extend(tier.cache.outages()),
            Some(Err(problem)) => outages.push(problem.clone()),
            None => {}
        }
        outages
    }

    pub(super) fn obstacle_counts(&self) -> ObstacleCounts {
        let disk = self.disk().map(DiskCache::obstacle_counts).unwrap_or_default();
        let bucket = self.bucket().map(|bucket| bucket.obstacle_counts()).unwrap_or_default();
        std::array::from_fn(|index| disk[index] + bucket[index])
    }

    pub(super) fn has_writable_disk(&self) -> bool {
        self.disk().is_some_and(DiskCache::are_writes_enabled)
    }

    pub(super) fn disk_id(&self) -> Option<u64> {
        self.disk()?.id()
    }

    /// Returns the bucket tier once it is open.
    pub(super) fn bucket(&self) -> Option<&Arc<Cache>> {
        self.bucket.as_ref()?.get()
    }

    pub(super) fn disk(&self) -> Option<&DiskCache> {
        self.disk.as_ref()?.as_ref().ok().map(|tier| &*tier.cache)
    }

    /// Returns the disk tier's copy of a version.
    fn disk_object(&self, record: &ObjectRecord) -> Option<Arc<DiskObject>> {
        self.disk()?.lookup(&record.object.key()).filter(|object| object.id() == record.id())
    }
}

/// Reads byte ranges.
impl Storage {
    /// Starts reading `range` from the first tier that has all of it. `can_resume` means that a backend can
    /// supply the rest of a body that breaks off.
    pub(super) fn start_read(
        &self,
        record: &ObjectRecord,
        range: Range<u64>,
        mode: ReadMode,
        can_resume: bool,
    ) -> Option<BodyRead> {
        let disk = self.disk().filter(|_| mode != ReadMode::WithLookup);
        let on_disk = disk.and_then(|disk| match self.disk_object(record) {
            Some(object) if !range.is_empty() => {
                disk.read(object, range.clone(), can_resume).map(Source::Disk)
            }
            None if record.version.size > 0 => None,
            _ => Some(Source::Empty),
        });
        let source = on_disk.or_else(|| {
            // In an outage, a download that may stall is still better than no response.
            let may_follow_download = can_resume || mode == ReadMode::Outage;
            (may_follow_download || record.object.has_arrived(&range))
                .then(|| self.start_bucket_read(record, &range, mode))?
        })?;
        Some(BodyRead { range, mode, source })
    }

    /// Returns the start of `range`, as far as one tier has it.
    pub(super) fn cached_prefix(
        &self,
        record: &ObjectRecord,
        range: &Range<u64>,
        kind: SpanKind,
    ) -> Option<Range<u64>> {
        let on_disk =
            self.disk_object(record).map(|object| object.prefix(range.clone(), kind == SpanKind::Shared));
        let spans = record.object.stored_spans(range).into_iter().chain(on_disk);
        spans.filter(|span| span.start == range.start && !span.is_empty()).max_by_key(|span| span.end)
    }

    fn start_bucket_read(&self, record: &ObjectRecord, range: &Range<u64>, mode: ReadMode) -> Option<Source> {
        let bucket = self.bucket().filter(|_| mode != ReadMode::WithoutLookup && record.is_shared(range))?;
        let max_wait = match mode {
            ReadMode::Outage => OUTAGE_READ_TIMEOUT,
            _ if self.bucket_obstacle().is_some() => return None,
            _ => self.bucket_timeout,
        };
        if range.is_empty() {
            return Some(Source::Empty);
        }
        let read = bucket.read_with_queue_timeout(max_wait, &record.object, range.clone());
        Some(Source::Bucket(read, tokio::time::Instant::now() + max_wait))
    }

    /// Waits for the first bytes of a read. A body from the bucket comes with a tap that copies it to the disk.
    pub(super) async fn open_body(
        &self,
        key: &CacheKey,
        record: &ObjectRecord,
        read: BodyRead,
    ) -> Option<(CachedBodyStream, Option<CacheFillTap>)> {
        let has_fallback = read.mode == ReadMode::Outage && matches!(read.source, Source::Disk(_));
        let mut body = read.source.open().await;
        if body.is_none() && has_fallback {
            body = self.start_bucket_read(record, &read.range, read.mode)?.open().await;
        }
        let mut copy = None;
        if matches!(body, Some(CachedBodyStream::Bucket { .. })) && self.disk().is_some() {
            // Under the lock, a write either has removed the record or will remove the copy.
            let _guard = self.update_lock.lock();
            let current = self.record_in_memory(key).filter(|current| current.id() == record.id());
            copy = current.and_then(|current| self.start_disk_fill(&current, read.range, false));
        }
        Some((body?, CacheFillTap::new(None, copy)))
    }

    /// Returns why a read failed. Unless it only found no capacity, reloads the index, because other parts of
    /// the object may be missing too.
    pub(super) fn handle_failed_read(self: &Arc<Self>, key: CacheKey) -> MissReason {
        if self.bucket_obstacle() == Some(MissReason::Busy) {
            return MissReason::Busy;
        }
        let _ = self.force_index_lookup(key);
        MissReason::PartlyCached
    }

    /// Returns why `range` was not served. It is `None` if the stored response does not answer the request.
    pub(super) fn miss_reason(&self, record: &ObjectRecord, range: Option<Range<u64>>) -> MissReason {
        let disk = self.disk_object(record).and(self.disk());
        match range {
            _ if disk.is_none() && record.object.is_empty() => MissReason::NotKept,
            _ if !record.version.is_strong => MissReason::Expired,
            None => MissReason::RequestHeaders,
            Some(_) if disk.is_some_and(|disk| !disk.are_reads_enabled()) => MissReason::StoreDown,
            Some(range) if !record.is_shared(&range) => MissReason::PartlyCached,
            Some(_) => self.bucket_obstacle().unwrap_or(MissReason::RequestHeaders),
        }
    }

    /// Returns why the bucket cannot take another read, if it cannot.
    fn bucket_obstacle(&self) -> Option<MissReason> {
        match self.bucket().filter(|bucket| bucket.are_reads_enabled()) {
            Some(bucket) => (!bucket.has_read_capacity()).then_some(MissReason::Busy),
            None => Some(MissReason::StoreDown),
        }
    }
}

/// Stores and evicts objects.
impl Storage {
    /// Replaces an object's record with the result of `update`, and starts storing the parts of `range` that
    /// each tier is missing. `is_partial` means that the response is a 206. The bucket's limits apply to the
    /// `client_range`, of which `range` may be only a gap.
    pub(super) fn start_fill(
        &self,
        key: CacheKey,
        range: Range<u64>,
        client_range: &Range<u64>,
        is_public: bool,
        is_partial: bool,
        update: impl FnOnce(Option<&ObjectRecord>) -> Option<ObjectRecord>,
    ) -> Option<CacheFillTap> {
        // Load the record if only the disk tier knows the object.
        self.object_record(&key);
        let guard = self.update_lock.lock();
        let lookup = self.pending_lookup(&key);
        let previous = self.record_in_memory(&key);
        let record = ObjectRecord { pending_lookup: lookup.clone(), ..update(previous.as_deref())? };
        let fits_bucket = self.fits_bucket(&record, client_range);
        if let Some((bucket, previous)) = self.bucket().zip(previous) {
            // Evict the old version from the store explicitly if the new one will not replace it there. The
            // store's index keeps the version with the later modification time. Other sidecars could otherwise
            // serve the old version without revalidation.
            let outlasts_new_version = match fits_bucket {
                true => is_public && previous.object.version().modified >= record.object.version().modified,
                false => !previous.object.is_empty(),
            };
            let gains_checksums = record.version.has_checksums && !previous.version.has_checksums;
            if previous.id() != record.id() && outlasts_new_version {
                bucket.evict(key);
            } else if previous.id() == record.id() && fits_bucket && gains_checksums {
                bucket.save_index(&record.object);
            }
        }
        let record = self.insert_while_locked(key, record);
        drop(guard);
        let disk_fill = self.start_disk_fill(&record, range.clone(), is_partial);
        let bucket = self.bucket().filter(|_| fits_bucket);
        let fill = bucket.and_then(|bucket| bucket.start_fill_after_lookup(lookup, &record.object, range));
        CacheFillTap::new(fill, disk_fill)
    }

    fn fits_bucket(&self, record: &ObjectRecord, client_range: &Range<u64>) -> bool {
        record.version.is_strong && self.bucket_lengths.contains(&(client_range.end - client_range.start))
    }

    /// Stores new headers for a version, unless it has been evicted or replaced in the meantime.
    pub(super) fn refresh(&self, key: CacheKey, record: ObjectRecord) {
        self.object_record(&key);
        let _guard = self.update_lock.lock();
        if self.record_in_memory(&key).is_some_and(|current| current.id() == record.id()) {
            self.save_head_on_disk(&self.insert_while_locked(key, record));
        }
    }

    fn start_disk_fill(
        &self,
        record: &ObjectRecord,
        range: Range<u64>,
        is_partial: bool,
    ) -> Option<DiskFill> {
        let disk = self.disk()?;
        let key = record.object.key();
        if range.is_empty() {
            // The record is all there is of an empty response.
            disk.evict(&key);
            return None;
        }
        let fill = match is_partial {
            true => disk.start_range_fill(key, record.object.version(), range),
            false => disk.start_fill(key, record.object.version(), record.version.is_strong, range),
        };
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

    /// Evicts an object that has been modified or deleted, with all of its variants.
    pub(super) fn evict(&self, key: CacheKey) {
        let _guard = self.update_lock.lock();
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

    pub(super) fn register_variant(&self, key: CacheKey, variant: CacheKey) {
        if self.variants.get(&key).is_some_and(|variants| variants.contains(&variant)) {
            return;
        }
        let _guard = self.update_lock.lock();
        let mut variants = self.variants.get(&key).map(|variants| variants.to_vec()).unwrap_or_default();
        if variants.len() >= MAX_VARIANTS_PER_OBJECT {
            self.evict_while_locked(variants.remove(0));
        }
        variants.push(variant);
        self.variants.insert(key, variants.into());
    }
}

/// Maintains the in-memory records of stored objects.
impl Storage {
    /// Starts reading an object's metadata from the disk, if it is stored there but is not in memory.
    pub(super) fn load(&self, key: CacheKey) -> Option<BoxFuture<'_, ()>> {
        self.disk().filter(|disk| disk.is_unloaded(&key)).map(|disk| disk.load(key).boxed())
    }

    /// Returns the record of an object, building it from the disk tier's index if necessary.
    pub(super) fn object_record(&self, key: &CacheKey) -> Option<Arc<ObjectRecord>> {
        self.record_in_memory(key).or_else(|| {
            let disk = self.disk()?;
            disk.lookup(key)?;
            // Repeat both lookups under the lock, because an eviction or a response may have come first.
            let _guard = self.update_lock.lock();
            self.record_in_memory(key).or_else(|| {
                let stored = disk.lookup(key)?;
                let Some(record) = ObjectRecord::from_stored(CachedObject::new(*key, stored.version()))
                else {
                    // A later fill of the same version would keep these bytes.
                    disk.evict(key);
                    return None;
                };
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
    pub(super) fn pending_lookup(&self, key: &CacheKey) -> Option<PendingLookup> {
        let lookup = match self.entries.get(key)? {
            CacheEntry::LookupPending(lookup, _) => Some(lookup),
            CacheEntry::Present(entry) => entry.pending_lookup.clone(),
            CacheEntry::Absent(_) | CacheEntry::TooSmall => None,
        };
        lookup.filter(|lookup| lookup.peek().is_none())
    }

    fn insert_while_locked(&self, key: CacheKey, entry: ObjectRecord) -> Arc<ObjectRecord> {
        let entry = Arc::new(entry);
        self.entries.insert(key, CacheEntry::Present(Arc::clone(&entry)));
        entry
    }

    /// Looks an object up, and waits briefly for the indexes of both tiers. Returns `true` if it waited.
    pub(super) async fn wait_for_indexes(self: &Arc<Self>, key: CacheKey) -> bool {
        let loading = self.disk().filter(|disk| !disk.is_loaded());
        if let Some(disk) = loading {
            let max_wait = MAX_LOAD_WAIT.saturating_sub(disk.time_since_open());
            let _ = timeout(max_wait, disk.wait_until_loaded()).await;
            if let Some(load) = self.load(key) {
                load.await;
            }
            self.object_record(&key);
        }
        let lookup = self.start_index_lookup(key).zip(self.latency.max_lookup_wait());
        let Some((lookup, max_wait)) = lookup else { return loading.is_some() };
        let _ = timeout(max_wait, lookup).await;
        true
    }

    /// Returns `true` if it is time to check whether another sidecar has invalidated an object.
    pub(super) fn is_lookup_due(&self, record: &ObjectRecord) -> bool {
        let may_be_shared = record.version.is_strong && record.version.size >= *self.bucket_lengths.start();
        self.bucket.is_some() && may_be_shared && record.looked_up_at.elapsed() >= BUCKET_CHECK_INTERVAL
    }

    /// Starts looking up the object in the store's index, unless a recent result exists or the object is too
    /// small to cache. Concurrent requests share one lookup.
    pub(super) fn start_index_lookup(self: &Arc<Self>, key: CacheKey) -> Option<PendingLookup> {
        match self.entries.get(&key) {
            Some(CacheEntry::LookupPending(lookup, _)) if lookup.peek().is_none() => Some(lookup),
            Some(CacheEntry::TooSmall) => None,
            Some(CacheEntry::Absent(since)) if since.elapsed() <= INDEX_LOOKUP_TTL => None,
            Some(CacheEntry::Present(entry)) if entry.looked_up_at.elapsed() <= INDEX_LOOKUP_TTL => None,
            _ => self.force_index_lookup(key),
        }
    }

    /// Starts looking up the object in the store's index, even if a recent result exists.
    pub(super) fn force_index_lookup(self: &Arc<Self>, key: CacheKey) -> Option<PendingLookup> {
        let store = self.bucket().filter(|store| store.are_reads_enabled())?;
        let (done, lookup) = oneshot::channel();
        let lookup = lookup.shared();
        let cache = Arc::clone(self);
        let started_at = Instant::now();
        let guard = self.update_lock.lock();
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
            cache.apply_index_lookup(key, result, started_at);
            // Sending fails only if no request is waiting.
            let _ = done.send(());
        });
        Some(lookup)
    }

    /// Applies the result of a lookup. An origin response received in the meantime takes precedence.
    fn apply_index_lookup(
        &self,
        key: CacheKey,
        mut stored_object: Result<Option<CachedObject>, StoreError>,
        started_at: Instant,
    ) {
        if let Ok(found) = &mut stored_object
            && found.take_if(|found| !ObjectRecord::is_valid(found)).is_some()
        {
            self.bucket().into_iter().for_each(|store| store.evict(key));
        }
        let _guard = self.update_lock.lock();
        if let Some(CacheEntry::LookupPending(_, Some(response))) = self.entries.get(&key) {
            return self.apply_late_index_lookup(key, stored_object.ok().flatten(), &response);
        }
        match (self.record_in_memory(&key), stored_object) {
            (Some(entry), Ok(Some(stored_object)))
                if entry.object.version().id == stored_object.version().id =>
            {
                entry.object.merge_lookup(&stored_object, started_at);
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
            (Some(entry), Ok(None)) => self.forget_indexed_pieces(key, &entry, started_at),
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
    fn forget_indexed_pieces(&self, key: CacheKey, entry: &ObjectRecord, lookup_started_at: Instant) {
        let was_stored = !entry.object.is_empty();
        entry.object.clear_indexed_pieces(lookup_started_at);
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
    fn apply_late_index_lookup(&self, key: CacheKey, found: Option<CachedObject>, response: &ResponseHead) {
        let mut stored_object = found.and_then(ObjectRecord::from_stored);
        if stored_object.take_if(|stored_object| stored_object.version.is_outdated_by(response)).is_some() {
            self.bucket().into_iter().for_each(|store| store.evict(key));
        }
        let state = match stored_object {
            Some(stored_object) => CacheEntry::Present(Arc::new(stored_object)),
            None if self.is_too_small_to_cache(response) => CacheEntry::TooSmall,
            None => CacheEntry::Absent(Instant::now()),
        };
        self.entries.insert(key, state);
    }

    /// Evicts the cached version if `response`, which is not being stored, shows that it is outdated.
    pub(super) fn evict_if_outdated(&self, key: CacheKey, response: &ResponseHead) {
        // Load the record if only the disk tier knows the object.
        self.object_record(&key);
        let guard = self.update_lock.lock();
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
    pub(super) fn remember_if_too_small_to_cache(&self, key: CacheKey, response: &ResponseHead) {
        if !self.is_too_small_to_cache(response) {
            return;
        }
        let _guard = self.update_lock.lock();
        if !matches!(self.entries.get(&key), Some(CacheEntry::Present(_) | CacheEntry::LookupPending(..))) {
            self.entries.insert(key, CacheEntry::TooSmall);
        }
    }

    /// Only a bucket without a disk has a minimum size.
    pub(super) fn was_too_small_to_cache(&self, key: &CacheKey) -> bool {
        self.disk().is_none() && matches!(self.entries.get(key), Some(CacheEntry::TooSmall))
    }

    pub(super) fn is_too_small_to_cache(&self, response: &ResponseHead) -> bool {
        let min_size = *self.storable_lengths().start();
        response.status == 200 && matches!(response.framing, Framing::Length(size) if size < min_size)
    }
}
