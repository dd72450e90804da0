//! Per-file state, written by the file's sync task and read by `/ready` and `/metrics`.

use std::{fmt, sync::Arc};

use crds::{
    config::{FileItem, FileSource},
    diagnosis::{Code, Severity, SidecarProblem},
    metrics::Metric,
    units::FilePath,
};
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use sidecar_base::problem::Problem;
use sidecar_core::telemetry::series::{self, MetricValue};
use tokio::sync::watch;

use super::{
    lost_keys::{LostKeyGuard, PreviousFile, TemplateKeys},
    source::{self, KeyValueSource, SourceUpdate},
    target::{ExistingFile, TargetDirectory},
    template,
};

const FILE_LABELS: &[&str] = &["file"];

crds::metrics! {
    /// Metrics for managed files.
    pub const DESCRIPTORS;

    FILE_UP_TO_DATE: Gauge = "sidecar_file_current", FILE_LABELS,
        "Whether the file matches the current content of its source",
        "Always: if it stays 0 for several minutes, the application has a stale configuration, or none";

    FILE_MISSING: Gauge = "sidecar_file_missing", FILE_LABELS,
        "Whether the file is missing because its source has never had valid content",
        "When an application fails to start or runs with its defaults";

    REJECTED_VERSIONS: Counter = "sidecar_file_refused", FILE_LABELS,
        "Versions rejected by a check, which leaves the previous file in place",
        "When it increases: the sidecar's log explains what is wrong with the content";

    LAST_CHANGE_TIMESTAMP: Gauge = "sidecar_file_last_change_timestamp_seconds", FILE_LABELS,
        "Time when this sidecar last replaced the file, in seconds since the Unix epoch",
        "To check whether a change has reached all pods";

    RELOAD_FAILURES: Counter = "sidecar_file_reload_failures", FILE_LABELS,
        "Reload notifications that still failed after a minute of retries",
        "When it increases: the application may still be using the previous version";
}

/// A configured file and its current state.
#[derive(derive_more::Debug)]
#[debug("ManagedFile({target:?}, {config:?})")]
pub(super) struct ManagedFile {
    pub(super) target: TargetDirectory,
    pub(super) config: FileItem,
    /// The key-value store to read from, if the file's source is a key or a template.
    pub(super) key_value_source: Option<Arc<dyn KeyValueSource>>,
    pub(super) state: watch::Sender<FileState>,
}

/// All configured files and directories, or `None` before the first configuration.
pub(super) type ConfiguredFiles = Option<Arc<[Arc<ManagedFile>]>>;

/// A read-only view of all managed files.
#[derive(Debug, Clone)]
pub(super) struct TrackedFiles {
    pub(super) configured: watch::Receiver<ConfiguredFiles>,
    /// The files inside all managed directories.
    pub(super) directory_files: watch::Receiver<Arc<[Arc<ManagedFile>]>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct FileState {
    /// Whether a valid version exists on disk.
    pub(super) is_present: bool,
    /// The reason why the file does not match its source, if any.
    pub(super) problem: Option<Problem>,
    pub(super) rejected_content_count: u64,
    /// When the file was last replaced, in seconds since the Unix epoch.
    pub(super) changed_at: Option<u64>,
    pub(super) reload_failure_count: u64,
}

impl FileState {
    /// Returns whether the source has yet to respond.
    pub(super) fn is_source_pending(&self) -> bool {
        self.problem == Some(source_pending())
    }
}

/// Returns the problem of a file until its source first responds.
pub(super) fn source_pending() -> Problem {
    Problem::new(
        "source has not responded yet",
        "check that the store has synced, or that the source file is not being written",
    )
}

impl TrackedFiles {
    pub(super) fn configured_files(&self) -> Arc<[Arc<ManagedFile>]> {
        self.configured.borrow().clone().unwrap_or_default()
    }

    pub(super) fn files_in_directories(&self) -> Arc<[Arc<ManagedFile>]> {
        Arc::clone(&self.directory_files.borrow())
    }

    pub(super) fn all_files(&self) -> Vec<Arc<ManagedFile>> {
        self.configured_files().iter().chain(&*self.files_in_directories()).cloned().collect()
    }
}

impl ManagedFile {
    pub(super) fn path(&self) -> &FilePath {
        &self.config.settings.path
    }

    pub(super) fn full_path(&self) -> String {
        format!("{}/{}", self.target, self.path())
    }

    /// Returns whether both files have the same configuration, ignoring their state.
    pub(super) fn has_same_config(&self, other: &Self) -> bool {
        let same_store = match (&self.key_value_source, &other.key_value_source) {
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (a, b) => a.is_none() && b.is_none(),
        };
        same_store && self.target == other.target && self.config == other.config
    }

    /// Returns why the file is out of date, or `None` if it is current.
    pub(super) fn problem(&self) -> Option<SidecarProblem> {
        let FileState { is_present, problem, .. } = &*self.state.borrow();
        let cause = problem.clone().or_else(|| (!is_present).then(source_pending))?;
        let path = self.path();
        let (kind, state, severity) = match (is_present, path.is_directory()) {
            (false, _) => ("file", "is missing", Severity::Error),
            (true, false) => ("file", "was not updated", Severity::Warning),
            (true, true) => ("directory", "is incomplete", Severity::Warning),
        };
        let cause = cause.with_context(format!("{kind} {path} {state}"));
        // Replace control characters, because a key may contain line breaks.
        let [subject, message, fix] = [format!("{kind} {path}"), cause.message, cause.remedy]
            .map(|text| text.replace(char::is_control, "\u{fffd}"));
        Some(SidecarProblem { severity, ..SidecarProblem::new(Code::FileOutdated, subject, message, fix) })
    }

    /// Inspects the file on disk. Returns `None` if it does not exist.
    pub(super) fn inspect(&self) -> Option<ExistingFile> {
        let settings = &self.config.settings;
        self.target.inspect(&settings.path, settings.mode, settings.max_size.bytes())
    }

    /// Streams the source's current content and every later change.
    pub(super) fn watch_source(&self, template_keys: &Arc<TemplateKeys>) -> BoxStream<'static, SourceUpdate> {
        match self.config.source() {
            Some(FileSource::Key(key)) => source::watch_key(self.key_value_source.as_ref(), key),
            Some(FileSource::File(path)) => source::watch_file(path, self.config.settings.max_size.bytes()),
            Some(FileSource::Template(template)) => template::watch_template(
                template,
                self.key_value_source.as_ref(),
                self.config.settings.max_size.bytes(),
                self.lost_key_guard(template_keys),
            ),
            None => stream::pending().boxed(),
        }
    }

    fn lost_key_guard(&self, template_keys: &Arc<TemplateKeys>) -> Option<LostKeyGuard> {
        let store = self.key_value_source.clone()?;
        let modified_at_millis = self.target.modified_at_millis(self.path());
        let previous = self.inspect().map(|file| PreviousFile { digest: file.digest, modified_at_millis });
        Some(LostKeyGuard::new(Arc::clone(template_keys), store, self.full_path(), previous))
    }
}

/// A metric and the function that extracts its value from a file's state.
type FileMetric = (&'static Metric, fn(&FileState) -> Option<u64>);

const FILE_METRICS: [FileMetric; 5] = [
    (&FILE_UP_TO_DATE, |state| Some((state.is_present && state.problem.is_none()).into())),
    (&FILE_MISSING, |state| Some((!state.is_present).into())),
    (&LAST_CHANGE_TIMESTAMP, |state| state.changed_at),
    (&REJECTED_VERSIONS, |state| Some(state.rejected_content_count)),
    (&RELOAD_FAILURES, |state| Some(state.reload_failure_count)),
];

impl Collector for TrackedFiles {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let entries = self.all_files();
        let files: Vec<_> = entries
            .iter()
            .map(|entry| ([("file", entry.path().as_str())], entry.state.borrow().clone()))
            .collect();
        for (metric, value) in FILE_METRICS {
            let series =
                files.iter().filter_map(|(labels, state)| Some((labels, MetricValue::Count(value(state)?))));
            series::encode_family(&mut encoder, metric, series)?;
        }
        Ok(())
    }
}
