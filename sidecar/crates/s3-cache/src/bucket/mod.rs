//! The bucket tier of a cache.
//!
//! Any range that a client requests is stored as it arrives, in [pieces](fill) of about 4 MiB. Each piece is a
//! separate S3 object. An [index](index), stored under the cached object's key, maps byte ranges to pieces.
//! Everything is [encrypted and authenticated](format), and verified before it is served. A slow store never
//! stalls a request: operations that time out are skipped.

mod access_log;
mod ages;
mod blocks;
mod client;
mod connect;
mod evictions;
mod extents;
mod fill;
mod fills;
mod format;
mod index;
mod index_writer;
mod janitor;
mod keys;
mod listing;
mod object;
mod object_client;
mod origin_id;
mod read;
mod shared_body;
mod shared_writer;
mod store;
mod upload;

use std::{future::poll_fn, ops::Range, sync::Arc, time::Duration};

use crds::config;
use futures::{TryStreamExt, future::Shared};
use sidecar_base::problem::Problem;
use tokio::{runtime::Handle, sync::oneshot, task::JoinSet, time::Instant};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

#[cfg(any(test, feature = "fuzzing"))]
pub use self::index::fuzzing;
use self::{
    access_log::RecentReadLog,
    client::{Bucket, PutCondition},
    evictions::{Eviction, EvictionQueue},
    fills::FillContext,
    index_writer::IndexWriter,
    janitor::Janitor,
    keys::StoreSecrets,
    listing::{ListedObject, list_objects},
    read::{ObjectReader, ReadLimits},
    store::{CacheStore, PROBE_OBJECT_NAME},
};
pub use self::{
    connect::{ResponseInterceptor, s3_client_for_local_listener},
    fill::Fill,
    index::MAX_RESPONSE_HEADERS_BYTES,
    keys::{derive_encryption_key, is_valid_encryption_key},
    object::CachedObject,
    object_client::ObjectClient,
    origin_id::OriginId,
    read::CacheRead,
};
use crate::{
    CacheKey, CacheStoreMetrics, CacheUsage, ObstacleCounts, Result, StoreError, VerifyReport,
    breaker::CircuitBreaker, metrics::EvictionReason,
};

/// Resolves when an index lookup has completed.
pub type PendingLookup = Shared<oneshot::Receiver<()>>;

/// A policy's cache, backed by a bucket or a prefix within one.
///
/// It is created and dropped on the control runtime. Its methods can be called from any thread and never
/// block.
pub struct Cache {
    store: Arc<CacheStore>,
    fill_context: Arc<FillContext>,
    index_writer: Arc<IndexWriter>,
    evictions: EvictionQueue,
    recent_reads: Arc<RecentReadLog>,
    read_limits: Arc<ReadLimits>,
    /// Tracks in-flight writes to the store.
    write_tasks: TaskTracker,
    runtime: Handle,
    /// Background tasks, aborted when the cache is dropped.
    _tasks: JoinSet<()>,
}

impl Cache {
    /// Validates the key and certificate files named in `settings`.
    pub fn validate(settings: &config::Cache) -> Result<(), Problem> {
        if settings.settings.has_bucket() { StoreSecrets::load(settings).map(drop) } else { Ok(()) }
    }

    /// Loads the key files and starts the background tasks. Does not wait for the store.
    pub fn open(settings: &config::Cache, metrics: &CacheStoreMetrics) -> Result<Arc<Self>, Problem> {
        let store = Arc::new(CacheStore::open(settings, metrics)?);
        let access_log = Arc::new(RecentReadLog::default());
        let mut tasks = JoinSet::new();
        let write_tasks = TaskTracker::new();
        let index_writer = Arc::new(IndexWriter::new(&store, &write_tasks));
        let evictions = EvictionQueue::start(&store, &index_writer, &write_tasks);
        tasks.spawn(Arc::clone(&store).watch_secrets());
        tasks.spawn(Arc::clone(&store).run_read_probes());
        tasks.spawn(Arc::clone(&store).run_write_probes());
        tasks.spawn(Arc::clone(&access_log).run_flusher(Arc::clone(&store)));
        tasks.spawn(Janitor::new(Arc::clone(&store)).run());
        let memory = settings.settings.fill_memory.bytes();
        let fill_context = Arc::new(FillContext::new(&store, &index_writer, memory));
        tasks.spawn(Arc::clone(&fill_context.pool).run_shrinker());
        Ok(Arc::new(Self {
            store,
            fill_context,
            index_writer,
            evictions,
            recent_reads: access_log,
            read_limits: Arc::new(ReadLimits::new(memory)),
            write_tasks,
            runtime: Handle::current(),
            _tasks: tasks,
        }))
    }

    /// Passes the origin ID that all sidecars use for `listener` to `adopt`, until the returned handle is
    /// dropped. The first sidecar makes its `current` ID that of all.
    pub fn follow_origin_id(
        &self,
        listener: String,
        current: OriginId,
        adopt: impl Fn(OriginId) + Send + 'static,
    ) -> AbortOnDropHandle<()> {
        let follow = origin_id::follow(Arc::clone(&self.store), listener, current, adopt);
        AbortOnDropHandle::new(self.runtime.spawn(follow))
    }

    /// Looks up an object's index and passes the result to `callback`, on the cache's runtime. `None` is a
    /// miss.
    pub fn lookup(
        &self,
        key: CacheKey,
        callback: impl FnOnce(Result<Option<CachedObject>>) + Send + 'static,
    ) {
        if !self.are_reads_enabled() {
            return callback(Err(StoreError::Down));
        }
        let store = Arc::clone(&self.store);
        let evictions = self.evictions.clone();
        let index_writer = Arc::clone(&self.index_writer);
        self.runtime.spawn(async move {
            let started_at = Instant::now();
            let result = store.lookup(key).await;
            let result =
                if index_writer.is_lookup_stale(key, started_at) { result.map(|_| None) } else { result };
            if result.as_ref().is_err_and(|error| *error == StoreError::Corrupt) {
                evictions.enqueue(Eviction::CorruptIndex(key));
            }
            callback(result);
        });
    }

    /// Starts reading a byte range of an object. Dropping the returned value cancels the read.
    pub fn read(&self, object: &Arc<CachedObject>, range: Range<u64>) -> CacheRead {
        self.read_with_queue_timeout(self.store.first_byte_timeout(), object, range)
    }

    /// Like [`Self::read`], but waits up to `queue_timeout` if the limit on concurrent reads is reached.
    pub fn read_with_queue_timeout(
        &self,
        queue_timeout: Duration,
        object: &Arc<CachedObject>,
        range: Range<u64>,
    ) -> CacheRead {
        let store = Arc::clone(&self.store);
        let evictions = self.evictions.clone();
        let access_log = Arc::clone(&self.recent_reads);
        let object = Arc::clone(object);
        let limits = Arc::clone(&self.read_limits);
        let reader = ObjectReader { store, evictions, recent_reads: access_log, object, limits };
        CacheRead::start(&self.runtime, reader, range, queue_timeout)
    }

    /// Starts storing a response that carries `range` of an object. Returns `None` if the whole range is
    /// already stored or being stored, or if the store is down.
    pub fn start_fill(&self, object: &Arc<CachedObject>, range: Range<u64>) -> Option<Fill> {
        Fill::start(&self.fill_context, object, range, None)
    }

    /// Like [`Self::start_fill`], but delays uploading until the index `lookup` has completed, so that bytes
    /// that are already in the store are not uploaded again.
    pub fn start_fill_after_lookup(
        &self,
        lookup: Option<PendingLookup>,
        object: &Arc<CachedObject>,
        range: Range<u64>,
    ) -> Option<Fill> {
        Fill::start(&self.fill_context, object, range, lookup)
    }

    /// Schedules a write of the object's index, so that its response headers are saved.
    pub fn save_index(&self, object: &Arc<CachedObject>) {
        self.index_writer.schedule_index_write(object, Instant::now());
    }

    /// Evicts an object in the background. Responses for it that are still being stored are discarded too.
    pub fn evict(&self, key: CacheKey) {
        self.index_writer.invalidate(key);
        self.evictions.enqueue(Eviction::Outdated(key));
    }

    /// Returns a problem for each open circuit breaker, with its cause.
    pub fn outages(&self) -> impl Iterator<Item = Problem> {
        [&self.store.read_breaker, &self.store.write_breaker]
            .into_iter()
            .filter_map(CircuitBreaker::current_outage)
    }

    pub fn obstacle_counts(&self) -> ObstacleCounts {
        self.store.stats.obstacle_counts()
    }

    /// Returns `false` if no further read can start, because slow clients have used up the limit on
    /// concurrent reads.
    pub fn has_read_capacity(&self) -> bool {
        self.read_limits.has_capacity()
    }

    /// Saves the record of recent reads, and returns a future that resolves once all pending writes to the
    /// store have finished. Call it after the last response has been stored.
    pub fn flush(&self) -> impl Future<Output = ()> + use<> {
        let recent_reads = Arc::clone(&self.recent_reads);
        let store = Arc::clone(&self.store);
        self.index_writer.spawn(async move { recent_reads.flush(&store).await });
        let write_tasks = self.write_tasks.clone();
        async move {
            write_tasks.close();
            write_tasks.wait().await;
        }
    }

    /// Returns `true` if reads are sent to the store, that is, if the read circuit breaker is closed.
    pub fn are_reads_enabled(&self) -> bool {
        self.store.read_breaker.is_closed()
    }
}

/// Maintenance commands that check, measure, empty and verify a cache.
impl Cache {
    /// Checks that the credentials allow everything a cache needs: read, write, delete and list.
    pub async fn check_store_access(&self) -> Result<()> {
        let bucket = self.store.bucket().clone();
        let name = bucket.metadata_path(PROBE_OBJECT_NAME);
        bucket.put_small_object(&name, vec![0], PutCondition::Always).await?;
        bucket.get_small_object(&name, 1).await?;
        bucket.delete(&name).await?;
        bucket.list(&name, None).await.map(drop)
    }

    /// Counts the cached objects. Objects that were stored with another encryption key are not included.
    pub async fn usage(&self) -> Result<CacheUsage> {
        let bucket = self.store.bucket().clone();
        let add = async |total: CacheUsage, page: Vec<ListedObject>| {
            let objects = page.iter().filter(|listed| listed.has_index).count() as u64;
            let bytes = page.iter().map(|listed| listed.bytes).sum::<u64>();
            Ok(CacheUsage { objects: total.objects + objects, bytes: total.bytes + bytes })
        };
        list_objects(&bucket).try_fold(CacheUsage::default(), add).await
    }

    /// Deletes all objects that were stored with this cache's encryption key, and returns their number.
    pub async fn purge(&self) -> Result<u64> {
        let bucket = self.store.bucket().clone();
        let mut pages = std::pin::pin!(list_objects(&bucket));
        let mut deleted = 0;
        while let Some(page) = pages.try_next().await? {
            for listed in page {
                deleted += u64::from(listed.has_index);
                self.store.evict(&bucket, &listed, EvictionReason::Outdated).await?;
            }
        }
        Ok(deleted)
    }

    /// Reads all objects that were stored with this cache's encryption key, and deletes the corrupt ones.
    pub async fn verify(&self) -> Result<VerifyReport> {
        let bucket = self.store.bucket().clone();
        let mut pages = std::pin::pin!(list_objects(&bucket));
        let mut report = VerifyReport::default();
        while let Some(page) = pages.try_next().await? {
            for listed in page.iter().filter(|listed| listed.has_index) {
                if self.verify_object(&bucket, listed).await? {
                    report.valid_objects += 1;
                } else {
                    self.store.evict(&bucket, listed, EvictionReason::Corrupt).await?;
                    report.corrupt_objects += 1;
                }
            }
        }
        Ok(report)
    }

    async fn verify_object(&self, bucket: &Bucket, listed: &ListedObject) -> Result<bool> {
        let Some((index, revision)) = bucket.read_index(listed.key).await? else { return Ok(true) };
        let Some(index) = index else { return Ok(false) };
        let ranges: Vec<_> = index.extents.iter().map(|extent| extent.range()).collect();
        let object = Arc::new(CachedObject::from_index(listed.key, index, revision.modified));
        for range in ranges {
            let mut read = self.read(&object, range);
            loop {
                match poll_fn(|cx| read.poll_block(cx)).await {
                    Some(Ok(_)) => {}
                    Some(Err(StoreError::Corrupt | StoreError::Missing)) => return Ok(false),
                    Some(Err(error)) => return Err(error),
                    None => break,
                }
            }
        }
        Ok(true)
    }
}
