//! Manages the application's configuration files: reads each source, validates the content, replaces the file
//! atomically and notifies the application.
//!
//! Readers never see a partially written file, and the last valid version is kept regardless of what happens
//! to its source. Each file has one sync task; a directory has one per key.

mod application;
mod check;
mod command;
mod directory;
mod lost_keys;
mod processes;
mod readers;
mod reload;
mod signal;
mod source;
mod state;
mod supervisor;
mod sync;
mod target;
mod template;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use crds::{
    config,
    diagnosis::{Code, SidecarProblem},
};
use prometheus_client::registry::Registry;
use sidecar_core::state::StateDir;
use sidecar_net::{dns::DnsResolver, tls::TlsStore};
pub use source::KeyValueSource;
pub use state::DESCRIPTORS;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::{
    lost_keys::TemplateKeys,
    reload::HttpContext,
    state::{ConfiguredFiles, FileState, ManagedFile, TrackedFiles},
    supervisor::FileSupervisor,
    sync::SyncContext,
    target::TargetDirectory,
};

/// Maximum number of file problems reported individually. A directory can hold a thousand files.
const MAX_REPORTED_PROBLEMS: usize = 50;

/// Keeps all configured files in sync with their sources.
pub struct FileManager {
    configured_files: watch::Sender<ConfiguredFiles>,
    tracked_files: TrackedFiles,
    /// When the first configuration was applied. The start timeout counts from here.
    first_config_applied_at: Option<Instant>,
    start_timeout: Duration,
}

/// Sidecar services that the file manager depends on.
pub struct FileManagerDeps {
    /// TLS configuration for reload requests.
    pub tls: TlsStore,
    pub dns: Arc<dyn DnsResolver>,
    /// Persists the list of managed files, so that files dropped from the configuration during a restart are
    /// removed.
    pub state_dir: Arc<StateDir>,
    /// Whether user-supplied validation commands may run. A configuration that comes from the cluster must
    /// not be able to run commands.
    pub allow_commands: bool,
}

impl FileManager {
    /// Spawns the supervisor. No file is synced until the first call to [`FileManager::apply`].
    pub fn start(
        deps: FileManagerDeps,
        registry: &mut Registry,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        let (desired, entries) = watch::channel(None);
        let (listed_tx, listed_rx) = watch::channel(Arc::default());
        let tracked = TrackedFiles { configured: entries.clone(), directory_files: listed_rx };
        registry.register_collector(Box::new(tracked.clone()));
        let FileManagerDeps { tls, dns, state_dir: state, allow_commands } = deps;
        let template_keys = TemplateKeys::load(Arc::clone(&state));
        let shared = Arc::new(SyncContext::new(HttpContext { tls, dns }, template_keys, allow_commands));
        tasks.spawn(FileSupervisor::new(shared, state, tasks.clone(), listed_tx).run(entries, stop));
        Self {
            configured_files: desired,
            tracked_files: tracked,
            first_config_applied_at: None,
            start_timeout: Duration::ZERO,
        }
    }

    /// Applies a configuration, leaving unchanged items untouched. `values` provides access to the key-value
    /// store.
    pub fn apply(&mut self, files: Option<&config::Files>, values: Option<&Arc<dyn KeyValueSource>>) {
        self.first_config_applied_at.get_or_insert_with(Instant::now);
        self.start_timeout = files.map_or(Duration::ZERO, |files| files.settings.start_timeout.as_std());
        let current = self.tracked_files.configured_files();
        let entry = |target: &TargetDirectory, item: &config::FileItem| {
            let has_key = item.settings.key.is_some() || item.template.is_some();
            let values = values.filter(|_| has_key).cloned();
            let state = watch::Sender::new(FileState::default());
            let entry =
                ManagedFile { target: target.clone(), config: item.clone(), key_value_source: values, state };
            let unchanged = current.iter().find(|current| current.has_same_config(&entry)).cloned();
            unchanged.unwrap_or_else(|| Arc::new(entry))
        };
        let entries = files.into_iter().flat_map(|files| {
            let target = TargetDirectory::new(&files.directory);
            files.items.iter().map(move |item| entry(&target, item))
        });
        let entries = entries.collect();
        self.configured_files.send_replace(Some(entries));
    }

    /// Returns a problem for each out-of-date file, up to [`MAX_REPORTED_PROBLEMS`], and one for the rest.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        let files = self.tracked_files.all_files();
        let mut all = files.iter().filter_map(|entry| entry.problem());
        let mut problems: Vec<_> = all.by_ref().take(MAX_REPORTED_PROBLEMS).collect();
        if let Some(severity) = all.map(|problem| problem.severity).min() {
            let fix = "see the sidecar_file_current metric for the full list";
            let rest =
                SidecarProblem::new(Code::FileOutdated, "another file", "more files are not current", fix);
            problems.push(SidecarProblem { severity, ..rest });
        }
        problems
    }

    /// Waits until every file exists and its source has responded, or until the start timeout expires.
    pub async fn wait_until_present(&self) {
        let wait_for_files = |entries: Arc<[Arc<ManagedFile>]>| async move {
            for entry in entries.iter() {
                // Waiting cannot fail, because `entry` owns the sender of the channel.
                let _ = entry
                    .state
                    .subscribe()
                    .wait_for(|state| state.is_present && !state.is_source_pending())
                    .await;
            }
        };
        let all = async {
            wait_for_files(self.tracked_files.configured_files()).await;
            // Wait for the files in managed directories last, because they are only known once the directory
            // is present.
            wait_for_files(self.tracked_files.files_in_directories()).await;
        };
        let deadline = self.first_config_applied_at.unwrap_or_else(Instant::now) + self.start_timeout;
        let _ = timeout_at(deadline, all).await;
    }
}
