//! The disk tier of a cache. Like the bucket tier, it is independent of HTTP and of access control.
//!
//! One [thread](writer) appends response bodies to [segment files](segment) and evicts whole segments, so no
//! byte is ever overwritten. Each segment has an [index file](index_file), from which a restarted sidecar
//! recovers its objects. [Reads](read) run on the caller's thread while the bytes are in the page cache.

mod eviction;
mod fill;
mod free_space;
mod index;
mod index_file;
mod lease;
mod loading;
mod location;
mod maintenance;
mod object;
mod pacing;
mod read;
mod room;
mod segment;
mod slot;
mod store;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    fs, io,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed, mpsc::Sender},
    time::Duration,
};

use sidecar_base::problem::Problem;
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::oneshot,
    task::JoinSet,
    time::timeout,
};

pub use self::{
    fill::DiskFill,
    lease::DiskLease,
    location::DiskSettings,
    maintenance::DiskDirectory,
    object::DiskObject,
    read::DiskRead,
    room::{DiskReservation, DiskRoom},
};
use self::{
    store::{DiskStore, FillRegistration},
    writer::{Command, Writer},
};
use crate::{CacheKey, CacheStoreMetrics, ObjectVersion, ObstacleCounts, StoreError, metrics::AbandonReason};

/// The disk counts as hung if the writer thread has made no progress for this long.
const WRITER_HANG_TIMEOUT: Duration = Duration::from_secs(10);

/// One listener's cache on disk. Its methods can be called from any thread and never block it.
pub struct DiskCache {
    store: Arc<DiskStore>,
    /// The writer thread exits once this sender and those of all fills are dropped.
    commands: Sender<Command>,
    /// Background tasks, aborted when the cache is dropped.
    _tasks: JoinSet<()>,
}

impl DiskCache {
    /// Starts the cache's threads, which load existing entries in the background. Must be called on a Tokio
    /// runtime.
    pub fn open(settings: DiskSettings, metrics: &CacheStoreMetrics) -> io::Result<Arc<Self>> {
        // Exceeding a file size limit must fail the write instead of killing the process. Tokio never removes
        // a signal handler.
        drop(signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?);
        let store = Arc::new(DiskStore::new(settings, metrics));
        let commands = Writer::spawn(&store)?;
        let mut tasks = JoinSet::new();
        tasks.spawn(run_read_probes(Arc::clone(&store)));
        tasks.spawn(run_write_probes(Arc::clone(&store), commands.clone()));
        Ok(Arc::new(Self { store, commands, _tasks: tasks }))
    }

    /// Applies new limits. The directory must be the same.
    pub fn reconfigure(&self, settings: DiskSettings) {
        self.store.settings.store(Arc::new(settings));
    }

    /// Returns `true` once the entries of an earlier process have been loaded.
    pub fn is_loaded(&self) -> bool {
        *self.store.is_loaded.borrow()
    }

    /// Returns a number that stays with the cache's files. An injected volume has none, because it ends with its pod.
    pub fn id(&self) -> Option<u64> {
        Some(self.store.id.load(Relaxed)).filter(|id| *id != 0)
    }

    pub fn time_since_open(&self) -> Duration {
        Duration::from_millis(self.store.now_ms())
    }

    pub async fn wait_until_loaded(&self) {
        // Cannot fail, because the store owns the sender.
        let _ = self.store.is_loaded.subscribe().wait_for(|is_loaded| *is_loaded).await;
    }

    /// Returns the version of an object that is stored or being stored, unless it [is unloaded](Self::is_unloaded).
    pub fn lookup(&self, key: &CacheKey) -> Option<Arc<DiskObject>> {
        let object = Arc::clone(self.store.index.read().get(key)?);
        object.last_used_ms.store(self.store.now_ms(), Relaxed);
        Some(object)
    }

    /// Returns `true` if an object is stored, but must be [loaded](Self::load) before it can be used.
    pub fn is_unloaded(&self, key: &CacheKey) -> bool {
        self.store.index.read().is_unloaded(key)
    }

    /// Reads an object's headers and extents into memory.
    pub async fn load(&self, key: CacheKey) {
        if self.are_reads_enabled() {
            loading::load(&self.store, key).await;
        }
    }

    /// Starts reading `range`. Returns `None` if the disk is failing or some bytes are neither stored nor
    /// about to be. Unless the caller `can_resume` from another source, all bytes must have nearly arrived.
    pub fn read(&self, object: Arc<DiskObject>, range: Range<u64>, can_resume: bool) -> Option<DiskRead> {
        self.are_reads_enabled().then(|| DiskRead::start(&self.store, object, range, can_resume))?
    }

    /// Starts reading `range` of the concatenation of `parts`, each of which is a key and a length. Waits for the bytes
    /// that are still queued for the disk.
    pub async fn read_joined(&self, parts: &[(CacheKey, u64)], range: Range<u64>) -> Option<DiskRead> {
        let objects: Vec<_> = parts.iter().map(|(key, _)| self.lookup(key)).collect();
        if objects.iter().flatten().any(|object| object.has_fills()) {
            timeout(self.store.io_timeout(), self.flush()).await.ok()?;
        }
        let first = objects.iter().flatten().next()?;
        let joined = DiskObject::new(first.key, first.version(), false);
        let mut offset = 0;
        for (object, (_, length)) in objects.iter().zip(parts) {
            object.iter().for_each(|object| joined.append(object, offset));
            offset += length;
        }
        self.read(Arc::new(joined), range, true)
    }

    /// Starts storing `range` of a version, which replaces any other version. Only a version that
    /// `is_persistent` survives a restart. Returns `None` if the range is already stored or cannot be.
    pub fn start_fill(
        &self,
        key: CacheKey,
        version: &ObjectVersion,
        is_persistent: bool,
        range: Range<u64>,
    ) -> Option<DiskFill> {
        if let Err(reason) = self.check_admission(range.end - range.start) {
            self.store.record_abandoned_fill(reason);
            self.store.remove_if(&key, |object| object.id() != version.id);
            return None;
        }
        let registration = self.store.register_fill(key, version, is_persistent, range)?;
        Some(DiskFill::new(registration, self.commands.clone()))
    }

    /// Like [`Self::start_fill`], but stores the start of a range that is too large. Some clients request the
    /// rest of a huge object, and hang up early.
    pub fn start_range_fill(
        &self,
        key: CacheKey,
        version: &ObjectVersion,
        range: Range<u64>,
    ) -> Option<DiskFill> {
        let end = range.end.min(range.start.saturating_add(self.max_fill_bytes()));
        let mut fill = self.start_fill(key, version, true, range.start..end)?;
        fill.is_truncated = end < range.end;
        Some(fill)
    }

    /// Keeps `range` of an object readable until the lease is dropped.
    pub fn lease(&self, object: Arc<DiskObject>, range: Range<u64>) -> DiskLease {
        DiskLease::new(&self.store, object, range)
    }

    /// Like [`Self::start_range_fill`], for a leased version. It does not replace a newer one.
    pub fn start_leased_fill(&self, lease: &DiskLease, range: Range<u64>) -> Option<DiskFill> {
        let stored = range.start..range.end.min(range.start.saturating_add(self.max_fill_bytes()));
        let admission = self.check_admission(stored.end - stored.start);
        admission.inspect_err(|reason| self.store.record_abandoned_fill(*reason)).ok()?;
        lease.object.first_gap(stored.clone())?;
        let registration = FillRegistration {
            store: Arc::clone(&self.store),
            object: Arc::clone(&lease.object),
            progress: lease.object.add_fill(stored.clone()),
        };
        let mut fill = DiskFill::new(registration, self.commands.clone());
        fill.is_truncated = stored.end < range.end;
        lease.adopt(&fill);
        Some(fill)
    }

    /// Returns `true` if the disk can take another download that no client waits for yet.
    pub fn can_read_ahead(&self) -> bool {
        !self.store.is_behind() && self.store.can_keep_unread_bytes()
    }

    pub fn room(&self) -> &Arc<DiskRoom> {
        &self.store.room
    }

    pub fn capacity(&self) -> u64 {
        self.store.settings.load().capacity
    }

    pub fn max_fill_bytes(&self) -> u64 {
        self.capacity() / 2
    }

    fn check_admission(&self, length: u64) -> Result<(), AbandonReason> {
        let settings = self.store.settings.load();
        if length > self.max_fill_bytes() {
            Err(AbandonReason::TooLarge)
        } else if !self.are_writes_enabled() || !self.are_reads_enabled() {
            Err(AbandonReason::StoreDown)
        } else if self.store.fill_memory_in_use.load(Relaxed) > settings.fill_memory / 4 * 3 {
            // The rest of the memory is left to running fills, because a response with gaps yields no hit.
            Err(AbandonReason::NoMemory)
        } else {
            Ok(())
        }
    }

    /// Forgets an object. Reads in progress can finish, and the space is freed along with its segments.
    pub fn evict(&self, key: &CacheKey) {
        self.store.remove_if(key, |_| true);
    }

    pub fn are_reads_enabled(&self) -> bool {
        self.store.read_breaker.is_closed()
    }

    pub fn are_writes_enabled(&self) -> bool {
        self.store.write_breaker.is_closed() && !self.is_writer_hung()
    }

    /// Returns each current failure of the disk.
    pub fn outages(&self) -> impl Iterator<Item = Problem> {
        let hung = self.is_writer_hung().then(|| {
            let message = format!("cache writes to {} hang", self.store.settings.load().directory.display());
            Problem::new(message, "check the disk")
        });
        let breakers = [&self.store.read_breaker, &self.store.write_breaker];
        breakers.into_iter().filter_map(|breaker| breaker.current_outage()).chain(hung)
    }

    pub fn obstacle_counts(&self) -> ObstacleCounts {
        self.store.stats.obstacle_counts()
    }

    fn is_writer_hung(&self) -> bool {
        let idle_ms = self.store.now_ms().saturating_sub(self.store.writer_heartbeat_ms.load(Relaxed));
        Duration::from_millis(idle_ms) > WRITER_HANG_TIMEOUT
    }

    /// Returns a future that resolves once all queued bytes are written and indexed.
    pub fn flush(&self) -> impl Future<Output = ()> + use<> {
        let (done, flushed) = oneshot::channel();
        // If the writer has exited, `done` is dropped and the future resolves.
        let _ = self.commands.send(Command::Flush(done));
        async move { drop(flushed.await) }
    }
}

/// Checks that the disk responds, while reads are disabled after failures. Runs until canceled.
async fn run_read_probes(store: Arc<DiskStore>) {
    let probe = || async {
        let directory = store.settings.load().directory.clone();
        let limit = store.io_timeout();
        // A missing directory is an error only for the writer.
        let responded = store.run_blocking(move || drop(fs::metadata(directory)));
        timeout(limit, responded).await.map_err(|_| StoreError::TimedOut(limit))?
    };
    store.read_breaker.run_probes(probe, |down| store.stats.are_reads_disabled.store(down, Relaxed)).await;
}

/// Checks that the directory is writable, at startup and while writes are disabled after failures. Runs until
/// canceled.
async fn run_write_probes(store: Arc<DiskStore>, commands: Sender<Command>) {
    let probe = || async {
        let (done, result) = oneshot::channel();
        commands.send(Command::Probe(done)).map_err(|_| StoreError::Closed)?;
        result.await.unwrap_or(Err(StoreError::Closed))
    };
    store.write_breaker.run_probes(probe, |down| store.stats.are_writes_disabled.store(down, Relaxed)).await;
}
