//! Writes periodic snapshots, and the values that change between them, to the store's snapshot directory.
//!
//! Another store may hold the directory, such as the previous pod during a rolling update on a shared volume.
//! This store then runs without snapshots, and takes over the directory and its data as soon as it is free.

use std::{cell::Cell, rc::Rc, time::Duration};

use gossip::{Completeness, Node};
use tokio::{sync::Mutex, task::spawn_blocking, time::sleep};
use tokio_util::task::AbortOnDropHandle;

use super::{
    directory::{DirectoryError, SnapshotDir},
    local::LocalStore,
    snapshot,
    snapshot_settings::SnapshotSettings,
};

/// How often to try locking a directory that another store holds.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Changed values are journaled this often, and up to this size at a time, which bounds the load on the disk.
const JOURNAL_INTERVAL: Duration = Duration::from_millis(100);
const JOURNAL_STEP_BYTES: usize = 512 * 1024;

/// Writes to the pod's volume are not flushed to the disk, so smaller steps can follow each other this closely.
const MIN_POD_VOLUME_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Snapshotter {
    local_store: Rc<LocalStore>,
    pub(super) settings: SnapshotSettings,
    /// The locked snapshot directory, or `None` while another store has locked it. The mutex is held while a
    /// snapshot is written.
    pub(super) directory: Mutex<Option<SnapshotDir>>,
    /// Held while the directory is being locked and merged.
    takeover: Mutex<()>,
    /// Whether the failure to lock the directory has been logged.
    lock_failure_logged: Cell<bool>,
}

impl Snapshotter {
    /// Creates a snapshot writer. Pass `directory` if this store has already locked the configured snapshot
    /// directory.
    pub(super) fn new(
        local: &Rc<LocalStore>,
        settings: SnapshotSettings,
        directory: Option<SnapshotDir>,
    ) -> Rc<Self> {
        Rc::new(Self {
            local_store: Rc::clone(local),
            settings,
            directory: Mutex::new(directory),
            takeover: Mutex::new(()),
            lock_failure_logged: Cell::new(false),
        })
    }

    pub(super) async fn run(self: Rc<Self>) {
        tokio::join!(self.save_periodically(), self.journal_values(), self.save_once_ready());
    }

    /// Writes a snapshot at every interval, or earlier if the journal grows too large.
    async fn save_periodically(&self) {
        let journal = &self.local_store.journal;
        loop {
            let has_lock = self.directory.lock().await.is_some();
            tokio::select! {
                () = sleep(if has_lock { self.settings.interval } else { LOCK_RETRY_INTERVAL }) => {}
                () = journal.snapshot_needed.notified() => {}
            }
            if !(has_lock && self.settings.is_pod_volume() && journal.is_empty()) {
                self.save().await;
            }
        }
    }

    async fn journal_values(&self) {
        let local = &self.local_store;
        let min_pause =
            if self.settings.is_pod_volume() { MIN_POD_VOLUME_INTERVAL } else { JOURNAL_INTERVAL };
        loop {
            local.wait_for(|node| node.has_pending_values().then_some(())).await;
            let mut bytes = 0;
            while bytes < JOURNAL_STEP_BYTES && local.node().has_pending_values() {
                bytes +=
                    local.journal.record_values(&mut local.node(), local.now()).unwrap_or(JOURNAL_STEP_BYTES);
            }
            let pause = JOURNAL_INTERVAL.mul_f64(bytes as f64 / JOURNAL_STEP_BYTES as f64);
            sleep(pause.clamp(min_pause, JOURNAL_INTERVAL)).await;
        }
    }

    /// The first snapshot lets a restarted sidecar start without its peers.
    async fn save_once_ready(&self) {
        if self.settings.is_pod_volume() {
            self.local_store.wait_for(|node| node.readiness().is_ready().then_some(())).await;
            self.save().await;
        }
    }

    /// Cancels the `tasks` that may be saving, and writes the last snapshot. A takeover finishes first, because a
    /// canceled one can leave the directory locked by its blocking thread.
    pub(super) async fn save_last(&self, tasks: impl IntoIterator<Item = AbortOnDropHandle<()>>) {
        let takeover = self.takeover.lock().await;
        tasks.into_iter().for_each(drop);
        drop(takeover);
        self.save().await;
    }

    pub(super) async fn save(&self) {
        let mut directory = self.directory.lock().await;
        if directory.is_none() {
            let _takeover = self.takeover.lock().await;
            match self.lock_and_merge_directory().await {
                Ok(acquired) => *directory = acquired,
                Err(error) if self.lock_failure_logged.replace(true) => {
                    tracing::debug!(%error, "skipped snapshot")
                }
                Err(error) => {
                    tracing::error!(%error, "key-value store snapshots are suspended")
                }
            }
        }
        // A restart would take the snapshot of a store that still waits for its data as a reason to stop waiting.
        let is_premature = |node: &Node| {
            let has_clients_writes = node.completeness() == Completeness::Partial && node.digest() != 0;
            !(node.readiness().is_ready() || node.has_own_snapshot() || has_clients_writes)
        };
        let Some(directory) = directory.as_ref().filter(|_| !is_premature(&self.local_store.node())) else {
            return;
        };
        match snapshot::save(&self.local_store, directory).await {
            Ok(()) => self.local_store.stats.record_snapshot_success(),
            Err(error) => {
                self.local_store.stats.record_snapshot_failure();
                let directory = self.settings.directory.display();
                tracing::error!(%directory, %error, "failed to write key-value store snapshot; keeping the previous one");
            }
        }
    }

    /// Locks the snapshot directory and merges the snapshots in it into the store. Returns `None` during
    /// shutdown.
    async fn lock_and_merge_directory(&self) -> Result<Option<SnapshotDir>, DirectoryError> {
        let settings = self.settings.clone();
        // The task only fails during shutdown.
        let Ok(acquired) = spawn_blocking(move || SnapshotDir::for_settings(&settings)).await else {
            return Ok(None);
        };
        let directory = acquired?;
        if snapshot::merge_directory_into_store(&self.local_store, &directory).await.is_err() {
            return Ok(None);
        }
        self.local_store.set_clock_directory(&directory.path).await;
        self.local_store.journal.set_directory(Some(&directory), &mut self.local_store.node());
        Ok(Some(directory))
    }
}
