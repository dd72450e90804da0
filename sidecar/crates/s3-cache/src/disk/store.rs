//! The state of a disk tier that the writer thread, fills and reads share.

use std::{
    io,
    ops::Range,
    sync::{
        Arc, Once,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, watch},
};

use super::{
    index::Index,
    location::DiskSettings,
    object::{DiskObject, FillProgress},
    pacing::PauseBudget,
    room::DiskRoom,
    segment::Segment,
};
use crate::{
    CacheKey, CacheStoreMetrics, ObjectVersion, Result, StoreError,
    breaker::CircuitBreaker,
    metrics::{AbandonReason, EvictionReason, StoreStats},
};

/// Maximum number of threads that wait for reads from the disk.
const MAX_READ_THREADS: usize = 4;
/// The timeout of a read is four times the cache's `timeout`, but at least this long. It includes the wait
/// for a thread.
const MIN_IO_TIMEOUT: Duration = Duration::from_secs(1);

/// A `fillMemory` above this value raises the limits of the index in proportion.
const MIN_INDEX_SCALE_BYTES: u64 = 32 << 20;

#[derive(Clone, Copy)]
pub(super) struct IndexLimits {
    scale_bytes: u64,
}

impl IndexLimits {
    /// Returns the memory for listings, which is enough for 1.4 million by default.
    pub(super) fn listing_bytes(self) -> u64 {
        self.scale_bytes.saturating_mul(2)
    }

    /// Returns the memory for loaded objects, which give way as the listings grow.
    pub(super) fn loaded_bytes(self, listing_bytes: u64) -> u64 {
        self.scale_bytes.saturating_sub(listing_bytes).max(self.scale_bytes / 3)
    }

    /// Returns the limit on segments, and so on open files, which is 256 by default. Each restart leaves a
    /// partly filled segment behind.
    pub(super) fn segments(self) -> u64 {
        self.scale_bytes / (128 << 10)
    }
}

pub(super) struct DiskStore {
    pub(super) settings: ArcSwap<DiskSettings>,
    /// The current version of each object. Lock this before an object's own lock.
    pub(super) index: RwLock<Index>,
    /// How much the loaded objects have grown since their memory was last added up.
    pub(super) unchecked_growth_bytes: AtomicU64,
    /// The ID of the slot, or 0 if there is none.
    pub(super) id: AtomicU64,
    pub(super) is_loaded: watch::Sender<bool>,
    pub(super) fill_memory_in_use: AtomicU64,
    /// The bytes that wait for the writer thread.
    pub(super) queued_bytes: AtomicU64,
    /// The bytes that were downloaded ahead of their clients, and cannot be evicted until those have read them.
    pub(super) unread_bytes: AtomicU64,
    pub(super) room: Arc<DiskRoom>,
    pause_budget: Mutex<PauseBudget>,
    /// When the writer thread last finished a step, per [`Self::now_ms`].
    pub(super) writer_heartbeat_ms: AtomicU64,
    pub(super) stats: Arc<StoreStats>,
    pub(super) read_breaker: CircuitBreaker,
    pub(super) write_breaker: CircuitBreaker,
    pub(super) read_permits: Arc<Semaphore>,
    too_large_warning: Once,
    no_memory_warning: Once,
    index_full_warning: Once,
    runtime: Handle,
    opened_at: Instant,
}

/// Announces a fill to readers of its object, until the fill and all of its queued chunks are dropped.
pub(super) struct FillRegistration {
    pub(super) store: Arc<DiskStore>,
    pub(super) object: Arc<DiskObject>,
    pub(super) progress: Arc<FillProgress>,
}

impl DiskStore {
    pub(super) fn new(settings: DiskSettings, metrics: &CacheStoreMetrics) -> Self {
        let name = settings.directory.display().to_string();
        Self {
            settings: ArcSwap::from_pointee(settings),
            index: RwLock::default(),
            unchecked_growth_bytes: AtomicU64::new(0),
            id: AtomicU64::new(0),
            is_loaded: watch::Sender::new(false),
            fill_memory_in_use: AtomicU64::new(0),
            queued_bytes: AtomicU64::new(0),
            unread_bytes: AtomicU64::new(0),
            room: Arc::default(),
            pause_budget: Mutex::default(),
            writer_heartbeat_ms: AtomicU64::new(0),
            stats: metrics.stats_for(name.clone()),
            read_breaker: CircuitBreaker::new(name.clone(), "cache reads are disabled"),
            write_breaker: CircuitBreaker::new(name, "cache writes are disabled"),
            read_permits: Arc::new(Semaphore::new(MAX_READ_THREADS)),
            too_large_warning: Once::new(),
            no_memory_warning: Once::new(),
            index_full_warning: Once::new(),
            runtime: Handle::current(),
            opened_at: Instant::now(),
        }
    }

    /// Returns the milliseconds since the cache was opened.
    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.opened_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    pub(super) fn io_timeout(&self) -> Duration {
        (self.settings.load().timeout * 4).max(MIN_IO_TIMEOUT)
    }

    pub(super) fn index_limits(&self) -> IndexLimits {
        IndexLimits { scale_bytes: self.settings.load().fill_memory.max(MIN_INDEX_SCALE_BYTES) }
    }

    pub(super) fn is_behind(&self) -> bool {
        self.queued_bytes.load(Relaxed) > self.settings.load().fill_memory / 2
    }

    pub(super) fn can_keep_unread_bytes(&self) -> bool {
        self.write_breaker.is_closed()
            && self.read_breaker.is_closed()
            && self.unread_bytes.load(Relaxed) < self.settings.load().capacity / 2
    }

    /// Returns `true` if responses should pause, because the writer is behind but still makes progress.
    pub(super) fn should_pause_fills(&self) -> bool {
        if !self.is_behind() {
            return false;
        }
        let now_ms = self.now_ms();
        let idle = Duration::from_millis(now_ms.saturating_sub(self.writer_heartbeat_ms.load(Relaxed)));
        idle < MIN_IO_TIMEOUT && self.pause_budget.lock().try_pause(now_ms)
    }

    /// Runs `task` on a thread that may wait for the disk.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let permit = Arc::clone(&self.read_permits).acquire_owned().await.map_err(|_| StoreError::Closed)?;
        let finished = self.runtime.spawn_blocking(move || {
            // The thread holds the permit, so that a hung disk cannot accumulate threads.
            let _permit = permit;
            task()
        });
        finished.await.map_err(|_| StoreError::Closed)
    }

    /// Makes `version` the current one and registers a fill. Returns `None` if `range` is already stored.
    pub(super) fn register_fill(
        self: &Arc<Self>,
        key: CacheKey,
        version: &ObjectVersion,
        is_persistent: bool,
        range: Range<u64>,
    ) -> Option<FillRegistration> {
        let mut index = self.index.write();
        let object = match index.get(&key).filter(|object| object.id() == version.id) {
            Some(object) => {
                object.confirm(version);
                Arc::clone(object)
            }
            None => Arc::new(DiskObject::new(key, version.clone(), is_persistent)),
        };
        object.first_gap(range.clone())?;
        let progress = object.add_fill(range);
        object.last_used_ms.store(self.now_ms(), Relaxed);
        if !index.is_current(&object) && index.insert(Arc::clone(&object)) {
            self.stats.record_eviction(EvictionReason::Outdated);
        }
        Some(FillRegistration { store: Arc::clone(self), object, progress })
    }

    /// Removes the object under `key` if it `is_outdated`, or if that is unknown because it is not loaded.
    pub(super) fn remove_if(&self, key: &CacheKey, is_outdated: impl FnOnce(&DiskObject) -> bool) {
        let mut index = self.index.write();
        if index.get(key).is_none_or(|object| is_outdated(object)) && index.remove(key) {
            self.stats.record_eviction(EvictionReason::Outdated);
        }
    }

    /// Removes an object of which nothing is stored or being stored. Returns `true` if it was removed.
    pub(super) fn remove_if_empty(&self, object: &Arc<DiskObject>) -> bool {
        let mut index = self.index.write();
        index.is_current(object) && object.is_empty() && index.remove(&object.key)
    }

    /// Removes a segment from all objects, and evicts those that have no other bytes.
    pub(super) fn remove_segment(&self, segment: &Arc<Segment>, reason: EvictionReason) {
        let mut objects = self.index.write().remove_segment(segment);
        objects.retain(|object| object.remove_extents_in(segment) && self.remove_if_empty(object));
        let unloaded: u64 = (0..=u8::MAX).map(|byte| self.index.write().remove_listings(segment, byte)).sum();
        self.record_evictions(reason, objects.len() as u64 + unloaded);
    }

    pub(super) fn record_evictions(&self, reason: EvictionReason, count: u64) {
        (0..count).for_each(|_| self.stats.record_eviction(reason));
        if reason == EvictionReason::IndexFull {
            self.index_full_warning.call_once(|| {
                tracing::warn!(
                    store = %self.settings.load().directory.display(),
                    "the cache's index is full, so objects are evicted although the disk has room; raise fillMemory"
                );
            });
        }
    }

    pub(super) fn record_abandoned_fill(&self, reason: AbandonReason) {
        self.stats.record_abandoned_fill(reason);
        if reason == AbandonReason::NoMemory {
            self.no_memory_warning.call_once(|| {
                tracing::warn!(
                    store = %self.settings.load().directory.display(),
                    "responses arrive faster than the disk stores them, so some are not cached; use a faster disk, or \
                     raise fillMemory"
                );
            });
        }
        if reason == AbandonReason::TooLarge {
            self.too_large_warning.call_once(|| {
                let settings = self.settings.load();
                tracing::warn!(
                    store = %settings.directory.display(),
                    "responses larger than {} bytes are not cached on disk; raise local.capacity to twice their size",
                    settings.capacity / 2
                );
            });
        }
    }

    pub(super) fn record_write_failure(&self, error: &io::Error) {
        self.stats.record_failure();
        self.write_breaker.record_failure(error.into());
    }
}

impl Drop for FillRegistration {
    fn drop(&mut self) {
        self.object.remove_fill(&self.progress);
        self.store.remove_if_empty(&self.object);
    }
}
