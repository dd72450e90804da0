//! Registry of open caches. Listeners with the same settings share one cache, including its memory and its
//! cleanup task.
//!
//! Caches run on a dedicated thread, so that encrypting and decrypting bodies never delays health checks or
//! configuration updates. Each has a task that finishes its pending writes, so that these do not depend on the
//! lifetime of a listener.

use std::{
    io,
    ops::ControlFlow,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
};

use crds::{config, diagnosis::SidecarProblem};
use parking_lot::Mutex;
use sidecar_base::{problem::Problem, watched_file};
use sidecar_s3_cache::{Cache, CacheStoreMetrics, DiskCache, DiskSettings};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

/// A listener's cache.
pub(in crate::cache) trait ProblemSource: Send + Sync {
    fn problems(&self, listener: &str) -> Vec<SidecarProblem>;
}

/// A cache that opens as soon as its encryption key files are valid. Opening is deferred because the Secret
/// that holds the keys may be created after the pod.
#[derive(Default)]
pub(super) struct PendingCache {
    cache: OnceLock<OpenTier<Cache>>,
    /// The most recent error from loading the key files.
    last_error: Mutex<Option<Problem>>,
}

impl PendingCache {
    pub(super) fn get(&self) -> Option<&Arc<Cache>> {
        self.cache.get().map(|tier| &tier.cache)
    }

    /// Returns the cache's current problems, or the reason it is not open yet.
    pub(super) fn outages(&self) -> Vec<Problem> {
        match self.get() {
            Some(cache) => cache.outages().collect(),
            None => Vec::from_iter(self.last_error.lock().clone()),
        }
    }

    /// Tries to open the cache and returns `Break` on success. Logs an error only if it differs from the
    /// previous one.
    fn try_open(
        &self,
        settings: &config::Cache,
        metrics: &CacheStoreMetrics,
        flushes: &FinalFlushes,
    ) -> ControlFlow<()> {
        let bucket = settings.settings.bucket_name();
        let mut last_error = self.last_error.lock();
        match Cache::open(settings, metrics) {
            Ok(cache) => {
                if last_error.is_some() {
                    tracing::info!(bucket, "cache keys loaded; caching is enabled");
                }
                self.cache.get_or_init(|| flushes.register(cache, Cache::flush));
                ControlFlow::Break(())
            }
            Err(error) => {
                let problem = error.clone().with_context(format!("caching in bucket {bucket} is disabled"));
                if last_error.as_ref() != Some(&problem) {
                    tracing::warn!(bucket, "caching is disabled until the cache keys are valid: {error}");
                    *last_error = Some(problem);
                }
                ControlFlow::Continue(())
            }
        }
    }
}

/// A listener's disk tier, or the reason why it has none despite its settings.
pub(super) type DiskTier = Result<Arc<OpenTier<DiskCache>>, Problem>;

/// A bucket or disk tier that is in use. Dropping it starts its final flush.
pub(super) struct OpenTier<T> {
    pub(super) cache: Arc<T>,
    _in_use: DropGuard,
}

/// The tasks that flush each tier when it is no longer used, or at shutdown.
#[derive(Clone, Default)]
struct FinalFlushes {
    shutdown: CancellationToken,
    tasks: TaskTracker,
}

impl FinalFlushes {
    /// Spawns a tier's task. Must be called on the cache runtime.
    fn register<T, F>(&self, cache: Arc<T>, flush: fn(&T) -> F) -> OpenTier<T>
    where
        T: Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let closed = self.shutdown.child_token();
        let tier = OpenTier { cache: Arc::clone(&cache), _in_use: closed.clone().drop_guard() };
        self.tasks.spawn(async move {
            closed.cancelled().await;
            let flushed = flush(&cache);
            // Stop the background tasks now, because a failing store can delay the flush for minutes.
            drop(cache);
            flushed.await;
        });
        tier
    }
}

/// The registry of open caches. Clones share the same state.
#[derive(Clone, Default, derive_ctor::ctor)]
pub struct CacheRegistry {
    metrics: CacheStoreMetrics,
    #[ctor(default)]
    flushes: FinalFlushes,
    #[ctor(default)]
    state: Arc<Mutex<RegistryState>>,
}

#[derive(Default)]
struct RegistryState {
    /// The runtime that all caches run on. It is started when the first cache is opened.
    runtime: Option<Runtime>,
    open_caches: Vec<(config::Cache, Weak<PendingCache>)>,
    /// Disk tiers by directory. They outlive reloads, because they hold the directory's lock and its index.
    open_disks: Vec<(PathBuf, Weak<OpenTier<DiskCache>>)>,
    /// The listeners' caches by name, oldest first. One that was replaced lives on until its requests end.
    listeners: Vec<(String, Weak<dyn ProblemSource>)>,
}

impl CacheRegistry {
    /// Returns the problems of all caches in use, such as a failing store or missing keys.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        let mut state = self.state.lock();
        state.listeners.retain(|(_, cache)| cache.strong_count() > 0);
        let mut problems = Vec::new();
        for (index, (listener, cache)) in state.listeners.iter().enumerate() {
            let is_replaced = state.listeners[index + 1..].iter().any(|(other, _)| other == listener);
            if let Some(cache) = cache.upgrade().filter(|_| !is_replaced) {
                problems.extend(cache.problems(listener));
            }
        }
        problems
    }

    /// Reports the problems of a listener's cache while it is in use.
    pub(in crate::cache) fn register(&self, listener: &str, cache: Weak<dyn ProblemSource>) {
        let mut state = self.state.lock();
        state.listeners.retain(|(_, cache)| cache.strong_count() > 0);
        state.listeners.push((listener.to_owned(), cache));
    }

    /// Waits for the pending writes of all caches, including those whose listeners are gone. Call it after the
    /// last request has finished.
    pub async fn flush(&self) {
        self.flushes.shutdown.cancel();
        self.flushes.tasks.close();
        self.flushes.tasks.wait().await;
    }

    /// Returns the disk tier of a listener, opening it if necessary, or `None` if it is disabled. Fails if its
    /// threads cannot be started.
    pub(super) fn open_disk(&self, cache: &config::Cache, listener: &str) -> io::Result<Option<DiskTier>> {
        let mut state = self.state.lock();
        state.open_disks.retain(|(_, disk)| disk.strong_count() > 0);
        let settings = match DiskSettings::resolve(cache, listener) {
            Ok(Some(settings)) => settings,
            Ok(None) => return Ok(None),
            Err(problem) => {
                tracing::warn!(listener, "caching on disk is disabled: {problem}");
                let context = format!("caching on disk is disabled for listener {listener}");
                return Ok(Some(Err(problem.with_context(context))));
            }
        };
        let existing = state.open_disks.iter().find(|(directory, _)| *directory == settings.directory);
        if let Some(disk) = existing.and_then(|(_, disk)| disk.upgrade()) {
            disk.cache.reconfigure(settings);
            return Ok(Some(Ok(disk)));
        }
        let directory = settings.directory.clone();
        let runtime = state.runtime()?;
        let _guard = runtime.enter();
        let disk =
            Arc::new(self.flushes.register(DiskCache::open(settings, &self.metrics)?, DiskCache::flush));
        state.open_disks.push((directory, Arc::downgrade(&disk)));
        Ok(Some(Ok(disk)))
    }

    /// Returns the bucket tier for `settings`, opening it if necessary. Fails if the cache thread cannot be
    /// started.
    pub(super) fn open(&self, settings: &config::Cache) -> io::Result<Arc<PendingCache>> {
        let mut state = self.state.lock();
        let runtime = state.runtime()?;
        let open = &mut state.open_caches;
        open.retain(|(_, cache)| cache.strong_count() > 0);
        let existing = open.iter().find(|(existing, _)| existing == settings);
        if let Some(cache) = existing.and_then(|(_, cache)| cache.upgrade()) {
            return Ok(cache);
        }
        let _guard = runtime.enter();
        let cache = Arc::new(PendingCache::default());
        open.push((settings.clone(), Arc::downgrade(&cache)));
        if cache.try_open(settings, &self.metrics, &self.flushes).is_continue() {
            let pending = Arc::downgrade(&cache);
            let settings = settings.clone();
            let metrics = self.metrics.clone();
            let flushes = self.flushes.clone();
            // The task ends once the cache is open, its last listener is dropped or the runtime shuts down.
            runtime.spawn(watched_file::poll_until(move || match pending.upgrade() {
                Some(cache) => cache.try_open(&settings, &metrics, &flushes),
                None => ControlFlow::Break(()),
            }));
        }
        Ok(cache)
    }
}

impl RegistryState {
    fn runtime(&mut self) -> io::Result<Handle> {
        let mut builder = Builder::new_multi_thread();
        let runtime = match &mut self.runtime {
            Some(runtime) => runtime,
            None => self.runtime.insert(builder.worker_threads(1).thread_name("cache").enable_all().build()?),
        };
        Ok(runtime.handle().clone())
    }
}

impl Drop for RegistryState {
    fn drop(&mut self) {
        // This may run inside an async task, which must not block.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
