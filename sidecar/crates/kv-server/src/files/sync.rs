//! Keeps one file in sync: reads its source, validates the content, replaces the file and notifies the
//! application. Rejected content leaves the file unchanged.

use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::StreamExt;
use sidecar_base::{
    disk::FileStamp,
    problem::Problem,
    watched_file::{FileMonitor, sha256_digest},
};
use tokio::{
    sync::Semaphore,
    task,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    application::{Application, ApplicationRegistry},
    check::{CheckError, validate_content},
    command,
    lost_keys::TemplateKeys,
    readers::Readers,
    reload::HttpContext,
    source::SourceUpdate,
    state::{FileState, ManagedFile, source_pending},
    target::Digest,
};

/// Delay before retrying content that was rejected for a possibly transient reason. It is also the initial
/// backoff for rewriting a file that another process keeps modifying.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Upper bound on the backoff between restores.
const MAX_FILE_RESTORE_BACKOFF: Duration = Duration::from_secs(3600);
/// Maximum size of content to cache in memory. Larger content is read from its source again when needed.
const MAX_CACHED_CONTENT_BYTES: usize = 1 << 20;
/// Limits concurrent validations, which bounds their memory use.
const MAX_CONCURRENT_VALIDATIONS: usize = 4;

/// State shared by all sync tasks.
pub(super) struct SyncContext {
    pub(super) applications: ApplicationRegistry,
    pub(super) template_keys: Arc<TemplateKeys>,
    allow_commands: bool,
    validation_permits: Semaphore,
}

/// The reason why new content did not replace the file.
#[derive(Debug, thiserror::Error)]
#[error("{}", Problem::from(self))]
enum InstallError {
    Check(#[from] CheckError),
    Command(Problem),
    CommandsDisabled,
    CheckPanicked,
    Disk(#[from] io::Error),
}

impl From<&InstallError> for Problem {
    fn from(error: &InstallError) -> Self {
        let rejected = |problem: Self| problem.with_context("new content rejected");
        match error {
            InstallError::Check(error) => rejected(Self::from(error)),
            InstallError::Command(problem) => rejected(problem.clone()),
            InstallError::CommandsDisabled => {
                Self::new("check commands only run outside of Kubernetes", "remove the command field")
            }
            InstallError::CheckPanicked => {
                rejected(Self::new("the parser failed unexpectedly", "fix the content, or remove the check"))
            }
            InstallError::Disk(error) => Self::new(
                format!("failed to write file ({error})"),
                "check that the directory exists, is writable by this user and has free space",
            ),
        }
    }
}

/// Schedules the restore of an externally modified file: immediately at first, then with exponential backoff
/// while the modifications continue.
#[derive(educe::Educe)]
#[educe(Default)]
struct RestoreBackoff {
    #[educe(Default = RETRY_DELAY)]
    delay: Duration,
    last_restore: Option<Instant>,
    next_restore: Option<Instant>,
}

struct FileSyncer {
    file: Arc<ManagedFile>,
    context: Arc<SyncContext>,
    stop: CancellationToken,
    /// Digest of the file's current content.
    current_digest: Option<Digest>,
    /// The last valid content. It is used to restore an externally modified file while the source is missing
    /// or invalid. `None` after a restart.
    last_valid_content: Option<Bytes>,
    /// The users who may read the source's latest content.
    readers: Readers,
    /// The version of the file that this task last wrote or verified.
    last_file_stamp: Option<FileStamp>,
    /// Digest of the last rejected content, so that each rejection is counted and logged only once.
    last_rejected_digest: Option<Digest>,
    /// The application to notify of each new version.
    application: Option<Arc<Application>>,
    /// Whether the application has been notified at least once.
    has_notified_application: bool,
}

impl SyncContext {
    pub(super) fn new(http: HttpContext, template_keys: Arc<TemplateKeys>, allow_commands: bool) -> Self {
        Self {
            applications: ApplicationRegistry::new(http),
            template_keys,
            allow_commands,
            validation_permits: Semaphore::new(MAX_CONCURRENT_VALIDATIONS),
        }
    }
}

/// Keeps a file in sync until `stop` is canceled. No write is in flight once this returns.
pub(super) async fn sync_file(
    entry: Arc<ManagedFile>,
    context: Arc<SyncContext>,
    application: Option<Arc<Application>>,
    stop: CancellationToken,
) {
    let on_disk = entry.inspect();
    // Report a problem until the source responds, because a file left by a previous run may be stale.
    entry.state.send_modify(|state| {
        (state.is_present, state.problem) = (on_disk.is_some(), Some(source_pending()));
    });
    let mut syncer = FileSyncer {
        file: Arc::clone(&entry),
        context,
        stop,
        current_digest: on_disk.and_then(|on_disk| on_disk.digest),
        last_valid_content: None,
        readers: Readers::Everyone,
        last_file_stamp: on_disk.map(|on_disk| on_disk.version),
        last_rejected_digest: None,
        application,
        has_notified_application: false,
    };
    let mut contents = entry.watch_source(&syncer.context.template_keys);
    let mut monitor = FileMonitor::without_notifications();
    let mut retry_content = None;
    let mut retry_at = Instant::now();
    let mut backoff = RestoreBackoff::default();
    loop {
        let content = tokio::select! {
                    () = syncer.stop.cancelled() => return,
                    Some(update) = contents.next() => match update {
                        SourceUpdate::Content(content, readers) => {
                            syncer.readers = readers;
                            if syncer.last_valid_content.as_ref().is_some_and(|last_valid| *last_valid != content) {
                                backoff.delay = RETRY_DELAY;
                            }
                            content
                        }
                        SourceUpdate::Missing(reason) | SourceUpdate::Unavailable(reason) => {
                            retry_content = None;
                            syncer.report_missing_source(reason);
                            continue;
                        }
                    },
                    () = sleep_until(retry_at), if retry_content.is_some() => retry_content.take().unwrap_or_default(),
                    () = monitor.tick() => {
                        let paths = vec![entry.target.full_path(entry.path())];
                        if monitor.needs_poll(paths).await && syncer.detect_external_change().await {
                            let delay = backoff.schedule_restore();
                            syncer.report_external_change(delay);
                        }
                        continue;
                    }
                    () = sleep_until(backoff.next_restore.unwrap_or(retry_at)), if backoff.next_restore.is_some() => {
                        backoff.last_restore = backoff.next_restore.take();
                        // Watch the source afresh, because the cached content that is about to be restored may be
                        // outdated.
                        contents = entry.watch_source(&syncer.context.template_keys);
                        let Some(last_valid) = syncer.last_valid_content.clone() else { continue };
        last_valid
                    }
                };
        (retry_content, retry_at) = (syncer.apply_content(content).await, Instant::now() + RETRY_DELAY);
    }
}

impl RestoreBackoff {
    /// Schedules a restore after an external modification, and returns the delay until then.
    fn schedule_restore(&mut self) -> Duration {
        let now = Instant::now();
        let next = self.last_restore.map(|last| last + self.delay).filter(|next| *next > now);
        // Double the delay if the file was modified again within the current delay. Otherwise reset the
        // backoff.
        self.delay = next.map_or(RETRY_DELAY, |_| (self.delay * 2).min(MAX_FILE_RESTORE_BACKOFF));
        self.next_restore = Some(next.unwrap_or(now));
        next.map_or(Duration::ZERO, |next| next - now)
    }
}

impl FileSyncer {
    /// Returns whether another process has modified or removed the file since it was last written.
    async fn detect_external_change(&mut self) -> bool {
        if self.current_digest.is_none() {
            return false;
        }
        let entry = Arc::clone(&self.file);
        let last_version = self.last_file_stamp;
        // Yields `None` if the file is unchanged. Runs on a blocking thread because a network file system may
        // hang.
        let inspect =
            move || (entry.target.file_version(entry.path()) != last_version).then(|| entry.inspect());
        let Ok(Some(on_disk)) = task::spawn_blocking(inspect).await else { return false };
        if let Some(on_disk) = on_disk
            && on_disk.digest == self.current_digest
        {
            self.last_file_stamp = Some(on_disk.version);
            return false;
        }
        self.current_digest = None;
        self.file.state.send_modify(|state| state.is_present = on_disk.is_some());
        true
    }

    /// Reports an external modification. `delay` is the time until the file is restored.
    fn report_external_change(&self, delay: Duration) {
        let file = self.file.path();
        let seconds = delay.as_secs();
        let removed = !self.file.state.borrow().is_present;
        tracing::warn!(file = file.as_str(), removed, seconds, "file was modified externally; restoring it");
        let problem = match seconds {
            0 => Problem::new("modified externally", "change its source instead"),
            _ => Problem::new(
                "repeatedly modified externally",
                format!("restoring in {seconds} s, but stop the process that changes it"),
            ),
        };
        self.file.state.send_modify(|state| state.problem = Some(problem));
    }

    fn report_missing_source(&mut self, reason: Problem) {
        let path = self.file.path();
        let present = self.file.state.borrow().is_present;
        let fallback = if present { "keeping the last valid version" } else { "the file does not exist yet" };
        tracing::warn!(
            file = path.as_str(),
            reason = reason.to_string(),
            "file source has no content; {fallback}"
        );
        self.last_rejected_digest = None;
        self.file.state.send_modify(|state| state.problem = Some(reason));
    }

    /// Validates and installs `content`. Returns the content back if installing it failed and should be
    /// retried.
    async fn apply_content(&mut self, content: Bytes) -> Option<Bytes> {
        let context = Arc::clone(&self.context);
        let Ok(_permit) = context.validation_permits.acquire().await else { return None };
        let digest = sha256_digest(&content);
        // A mode that the user has written applies whoever may read the source.
        let readers = if self.file.config.settings.mode.is_some() { Readers::Everyone } else { self.readers };
        let is_too_open = |file: FileStamp| readers.restrict_mode(file.mode(), file.group()) != file.mode();
        if self.current_digest == Some(digest) && !self.last_file_stamp.is_some_and(is_too_open) {
            self.record_success(content, digest, false);
            return None;
        }
        let entry = Arc::clone(&self.file);
        let new_content = content.clone();
        let stop = self.stop.clone();
        let allow_commands = context.allow_commands;
        let last_version = self.last_file_stamp;
        let installed = task::spawn_blocking(move || {
            validate_and_install(&entry, last_version, &new_content, readers, allow_commands, &stop)
        })
        .await;
        // A panic here means that a parser library hit unexpected input.
        match installed.unwrap_or(Err(InstallError::CheckPanicked)) {
            Ok(version) => {
                self.last_file_stamp = Some(version);
                tracing::info!(file = self.file.path().as_str(), bytes = content.len(), "file replaced");
                self.record_success(content, digest, true);
                None
            }
            Err(error) => {
                let is_permanent = !matches!(error, InstallError::Command(_) | InstallError::Disk(_));
                self.record_failure(digest, &error);
                (!is_permanent).then_some(content)
            }
        }
    }

    fn record_success(&mut self, content: Bytes, digest: Digest, replaced: bool) {
        self.last_valid_content = Some(content).filter(|content| content.len() <= MAX_CACHED_CONTENT_BYTES);
        (self.current_digest, self.last_rejected_digest) = (Some(digest), None);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok().map(|now| now.as_secs());
        self.file.state.send_modify(|state| {
            let changed_at = if replaced { now } else { state.changed_at };
            *state = FileState { is_present: true, problem: None, changed_at, ..state.clone() };
        });
        // Send the first notification even if the file is unchanged, because a previous run may have exited
        // before notifying the application.
        if let Some(application) =
            self.application.as_ref().filter(|_| replaced || !self.has_notified_application)
        {
            application.file_changed(&self.file, !self.has_notified_application);
            self.has_notified_application = true;
        }
    }

    fn record_failure(&mut self, digest: Digest, error: &InstallError) {
        let is_new = self.last_rejected_digest.replace(digest) != Some(digest);
        if is_new {
            let kept = self.file.state.borrow().is_present;
            tracing::error!(file = self.file.path().as_str(), kept, "{error}");
        }
        self.file.state.send_modify(|state| {
            state.problem = Some(Problem::from(error));
            state.rejected_content_count += u64::from(is_new && !matches!(error, InstallError::Disk(_)));
        });
    }
}

/// Validates `content` and replaces the file. `previous` is the last known version of the file.
fn validate_and_install(
    entry: &ManagedFile,
    previous: Option<FileStamp>,
    content: &[u8],
    readers: Readers,
    allow_commands: bool,
    stop: &CancellationToken,
) -> Result<FileStamp, InstallError> {
    let item = &entry.config;
    validate_content(content, item.settings.max_size.bytes(), item.settings.check)?;
    let run_check = match (item.command.is_empty(), allow_commands) {
        (true, _) => None,
        (false, true) => {
            Some(|path: &Path| command::run(&item.command, path, stop).map_err(InstallError::Command))
        }
        (false, false) => return Err(InstallError::CommandsDisabled),
    };
    entry.target.replace(&item.settings.path, item.settings.mode, readers, previous, content, run_check)
}
