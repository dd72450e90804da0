//! The state of a disk tier that the writer thread, fills and reads share.

use std::{
    collections::HashMap,
    io,
    ops::Range,
    sync::{Arc, Once, atomic::AtomicU64},
    time::{Duration, Instant},
};

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, watch},
};

use super::{
    location::DiskSettings,
    object::{DiskObject, FillProgress},
};
use crate::{
    CacheKey, CacheStoreMetrics, ObjectVersion, StoreError,
    breaker::CircuitBreaker,
    metrics::{AbandonReason, EvictionReason, StoreStats},
};

/// Maximum number of threads that wait for reads from the disk.
const MAX_READ_THREADS: usize = 4;
/// The timeout of a read is four times the cache's `timeout`, but at least this long. It includes the wait
/// for a thread.
const MIN_IO_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct DiskStore {
    pub(super) settings: ArcSwap<DiskSettings>,
    /// The current version of each object. Lock this before an object's own lock.
    pub(super) objects: RwLock<HashMap<CacheKey, Arc<DiskObject>>>,
    pub(super) is_loaded: watch::Sender<bool>,
    pub(super) fill_memory_in_use: AtomicU64,
    /// When the writer thread last finished a step, per [`Self::now_ms`].
    pub(super) writer_heartbeat_ms: AtomicU64,
    pub(super) stats: Arc<StoreStats>,
    pub(super) read_breaker: CircuitBreaker,
    pub(super) write_breaker: CircuitBreaker,
    pub(super) read_permits: Arc<Semaphore>,
    too_large_warning: Once,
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
            objects: RwLock::default(),
            is_loaded: watch::Sender::new(false),
            fill_memory_in_use: AtomicU64::new(0),
            writer_heartbeat_ms: AtomicU64::new(0),
            stats: metrics.stats_for(name.clone()),
            read_breaker: CircuitBreaker::new(name.clone(), "cache reads are disabled"),
            write_breaker: CircuitBreaker::new(name, "cache writes are disabled"),
            read_permits: Arc::new(Semaphore::new(MAX_READ_THREADS)),
            too_large_warning: Once::new(),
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

    /// Runs `task` on a thread that may wait for the disk.
    pub(super) async fn run_blocking<T: Send + 'static>(
        &self,
        task: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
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
        let mut objects = self.objects.write();
        let object = match objects.get(&key).filter(|object| object.id() == version.id) {
            Some(object) => {
                object.confirm(version);
                Arc::clone(object)
            }
            None => Arc::new(DiskObject::new(key, version.clone(), is_persistent)),
        };
        object.first_gap(range.clone())?;
        let progress = object.add_fill(range);
        if objects.insert(key, Arc::clone(&object)).is_some_and(|previous| previous.id() != version.id) {
            self.stats.record_eviction(EvictionReason::Outdated);
        }
        Some(FillRegistration { store: Arc::clone(self), object, progress })
    }

    pub(super) fn is_current(&self, object: &Arc<DiskObject>) -> bool {
        self.objects.read().get(&object.key).is_some_and(|current| Arc::ptr_eq(current, object))
    }

    /// Removes the object under `key` if it `is_outdated`.
    pub(super) fn remove_if(&self, key: &CacheKey, is_outdated: impl FnOnce(&DiskObject) -> bool) {
        let mut objects = self.objects.write();
        if objects.get(key).is_some_and(|object| is_outdated(object)) {
            objects.remove(key);
            self.stats.record_eviction(EvictionReason::Outdated);
        }
    }

    /// Removes an object of which nothing is stored or being stored. Returns `true` if it was removed.
    pub(super) fn remove_if_empty(&self, object: &Arc<DiskObject>) -> bool {
        let mut objects = self.objects.write();
        let is_current = objects.get(&object.key).is_some_and(|current| Arc::ptr_eq(current, object));
        is_current && object.is_empty() && objects.remove(&object.key).is_some()
    }

    pub(super) fn record_abandoned_fill(&self, reason: AbandonReason) {
        self.stats.record_abandoned_fill(reason);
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
