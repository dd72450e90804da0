//! Starts and stops the per-file sync tasks. One supervisor task does both, so a file's sync task is always
//! stopped before the file is removed.

use std::{collections::HashSet, sync::Arc};

use crds::units::FilePath;
use futures::future::join_all;
use sidecar_core::state::StateDir;
use tokio::{sync::watch, task::JoinHandle};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    directory::{self, ManagedDirectory},
    state::{ConfiguredFiles, ManagedFile},
    sync::{SyncContext, sync_file},
    target::TargetDirectory,
};

#[derive(derive_ctor::ctor)]
pub(super) struct FileSupervisor {
    context: Arc<SyncContext>,
    state_dir: Arc<StateDir>,
    tasks: TaskTracker,
    /// Target directory and path of each file that may exist on disk, or `None` before the first
    /// configuration.
    #[ctor(default)]
    owned_files: Option<Vec<(String, FilePath)>>,
    /// Files from a previous run that so far match neither the configuration nor a key in the store. They are
    /// kept, because the store may have lost their keys in a restart.
    #[ctor(default)]
    unmatched_previous_run_files: HashSet<(String, FilePath)>,
    /// Whether the state directory has a complete list of the files that this sidecar wrote.
    #[ctor(default)]
    has_saved_file_list: bool,
    #[ctor(default)]
    directories: Vec<ManagedDirectory>,
    /// Publishes the files inside all managed directories.
    directory_files_tx: watch::Sender<Arc<[Arc<ManagedFile>]>>,
    #[ctor(default)]
    sync_tasks: Vec<SyncTask>,
}

struct SyncTask {
    file: Arc<ManagedFile>,
    stop: CancellationToken,
    handle: JoinHandle<()>,
}

impl FileSupervisor {
    /// Runs until `stop` is canceled. The files are left on disk.
    pub(super) async fn run(
        mut self,
        mut desired: watch::Receiver<ConfiguredFiles>,
        stop: CancellationToken,
    ) {
        loop {
            let entries = desired.borrow_and_update().clone();
            if let Some(entries) = entries {
                self.reconcile(&entries, &stop).await;
            }
            let changed = async {
                tokio::select! {
                    changed = desired.changed() => changed.is_ok(),
                    () = directory::wait_for_any_change(&mut self.directories) => true,
                }
            };
            if stop.run_until_cancelled(changed).await != Some(true) {
                break;
            }
        }
        self.stop_tasks(|_| true).await;
    }

    async fn reconcile(&mut self, entries: &[Arc<ManagedFile>], stop: &CancellationToken) {
        // Keep the reload notifiers alive while sync tasks restart. A new notifier could repeat a reload
        // request that is still in flight.
        let _applications = self.context.applications.live_applications();
        let is_first = self.owned_files.is_none();
        if is_first {
            let record = self.state_dir.load_managed_files();
            self.has_saved_file_list = record.is_some();
            let previous = record.unwrap_or_default();
            self.unmatched_previous_run_files.extend(previous.iter().cloned());
            self.owned_files = Some(previous);
        }
        let files = self.resolve_files_to_sync(entries);
        self.stop_tasks(|running| !files.iter().any(|file| Arc::ptr_eq(file, running))).await;
        self.remove_stale_files(&files);
        self.context.template_keys.retain(&entries.iter().map(|entry| entry.full_path()).collect::<Vec<_>>());
        for directory in &self.directories {
            let stale = self
                .unmatched_previous_run_files
                .iter()
                .find(|(target, path)| directory.contains(target, path));
            directory.create_dir_and_update_state(stale.map(|(_, path)| path));
        }
        if let Some(first) = files.first().filter(|_| is_first)
            && let Err(error) = first.target.remove_temp_files(files.iter().map(|file| file.path()))
        {
            tracing::debug!(%error, "failed to remove temporary files left by a crash");
        }
        for file in &files {
            if !self.sync_tasks.iter().any(|running| Arc::ptr_eq(&running.file, file)) {
                let stop = stop.child_token();
                let application = self.context.applications.for_file(file);
                let sync = sync_file(Arc::clone(file), Arc::clone(&self.context), application, stop.clone());
                let handle = self.tasks.spawn(sync);
                self.sync_tasks.push(SyncTask { file: Arc::clone(file), stop, handle });
            }
        }
    }

    /// Returns the files to sync, one per path. An explicitly configured file takes precedence over a file in
    /// a directory.
    fn resolve_files_to_sync(&mut self, entries: &[Arc<ManagedFile>]) -> Vec<Arc<ManagedFile>> {
        let is_configured = |directory: &ManagedDirectory| {
            entries.iter().any(|entry| Arc::ptr_eq(entry, &directory.directory_entry))
        };
        self.directories.retain(is_configured);
        let (directories, mut files): (Vec<_>, Vec<_>) =
            entries.iter().cloned().partition(|entry| entry.path().is_directory());
        for entry in directories {
            if !self.directories.iter().any(|managed| Arc::ptr_eq(&managed.directory_entry, &entry)) {
                let application = self.context.applications.for_file(&entry);
                let existing = self.owned_files.as_deref().unwrap_or_default();
                self.directories.push(ManagedDirectory::new(
                    entry,
                    application,
                    existing,
                    self.has_saved_file_list,
                ));
            }
        }
        let mut paths: HashSet<FilePath> = files.iter().map(|file| file.path().clone()).collect();
        let listed = self.directories.iter().flat_map(|directory| directory.files().unwrap_or_default());
        let listed: Arc<[_]> = listed.filter(|file| paths.insert(file.path().clone())).cloned().collect();
        files.extend(listed.iter().cloned());
        self.directory_files_tx.send_replace(listed);
        files
    }

    /// Removes files that are no longer managed, and saves the list of those that remain.
    ///
    /// A file that mirrors a key is only removed if the key is known to be deleted. Either the store reports
    /// the deletion, or the key existed at some point since startup.
    fn remove_stale_files(&mut self, files: &[Arc<ManagedFile>]) {
        let mut owned: Vec<_> =
            files.iter().map(|file| (file.target.to_string(), file.path().clone())).collect();
        let mut previous = self.owned_files.take().unwrap_or_default();
        for directory in &mut self.directories {
            for path in directory.take_files_to_remove() {
                let file = (directory.directory_entry.target.to_string(), path);
                self.unmatched_previous_run_files.remove(&file);
                if !previous.contains(&file) {
                    previous.push(file);
                }
            }
        }
        let desired: HashSet<_> = owned.iter().cloned().collect();
        self.unmatched_previous_run_files.retain(|file| !desired.contains(file));
        for file @ (target, path) in previous.iter().filter(|file| !desired.contains(file)) {
            let directory = self.directories.iter().find(|directory| directory.contains(target, path));
            let should_keep = |directory: &ManagedDirectory| {
                directory.files().is_none() || self.unmatched_previous_run_files.contains(file)
            };
            if directory.is_some_and(should_keep) {
                owned.push(file.clone());
                continue;
            }
            self.unmatched_previous_run_files.remove(file);
            let keep_directory = directory.map(|directory| directory.directory_entry.path());
            match TargetDirectory::new(target).remove(path, keep_directory) {
                Ok(()) => {
                    tracing::info!(
                        directory = target,
                        file = path.as_str(),
                        "removed file because its item or key was deleted"
                    );
                    directory.into_iter().for_each(ManagedDirectory::notify_file_removed);
                }
                Err(error) => {
                    tracing::warn!(directory = target, file = path.as_str(), %error, "failed to remove stale file")
                }
            }
        }
        // Save the file list even if it is empty. After a restart, an empty list shows that this sidecar
        // wrote none of the files on disk.
        if previous != owned || !self.has_saved_file_list && !self.directories.is_empty() {
            self.state_dir.save_managed_files(&owned);
            self.has_saved_file_list = self.state_dir.is_enabled();
        }
        self.owned_files = Some(owned);
    }

    /// Stops the sync tasks of the files matching `predicate` and waits for them to finish.
    async fn stop_tasks(&mut self, predicate: impl Fn(&Arc<ManagedFile>) -> bool) {
        let stopping: Vec<_> = self.sync_tasks.extract_if(.., |running| predicate(&running.file)).collect();
        stopping.iter().for_each(|running| running.stop.cancel());
        join_all(stopping.into_iter().map(|running| running.handle)).await;
    }
}
