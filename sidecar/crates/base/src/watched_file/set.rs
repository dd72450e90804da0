//! A value that is built from a set of files and rebuilt when their contents change.

use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::{FileVersion, StableReader, monitor::versions_of, stable::is_open_for_writing};
use crate::{housekeeping::record_activity, problem::Problem, weak_map::WeakList};

/// Files count as broken once this many polls have found them invalid or unreadable. Until then, a script may be
/// about to fill or recreate them, or to replace the rest of the set.
pub const POLLS_UNTIL_BROKEN: u8 = 5;

/// Maximum number of polls that wait for a writer to finish, so that it cannot hold back a revocation forever.
const MAX_POLLS_FOR_WRITER: u8 = 30;

/// The errors of failed reloads. Each ends when its files are valid again, or no longer in use.
static RELOAD_FAILURES: WeakList<ReloadFailure> = WeakList::new();

/// Every [`PendingChange`] holds a reference to this.
static PENDING_CHANGES: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

/// The reason that a file is broken.
#[derive(Debug)]
pub struct ReloadFailure {
    /// The first file of the set.
    pub path: String,
    pub problem: Problem,
}

/// Returns the failures of all watched files in this process, with one for each path.
pub fn reload_failures() -> Vec<Arc<ReloadFailure>> {
    let mut failures = RELOAD_FAILURES.live_values();
    failures.sort_by(|a, b| a.path.cmp(&b.path));
    failures.dedup_by(|a, b| a.path == b.path);
    failures
}

/// Returns `true` if a change needs more polls, even if its files stay as they are.
pub(super) fn has_pending_changes() -> bool {
    Arc::strong_count(&PENDING_CHANGES) > 1
}

/// A set of files and the value that was built from them. `F` is the fingerprint of their contents.
#[derive(Debug)]
pub struct WatchedFiles<T, F> {
    pub paths: Vec<String>,
    pub value: ArcSwap<T>,
    state: Mutex<ReloadState<F>>,
}

#[derive(Debug)]
struct ReloadState<F> {
    reader: StableReader,
    /// The fingerprint of the contents that were last loaded or reported, or `None` if they were unreadable.
    fingerprint: Option<F>,
    /// The metadata of the files with those contents.
    versions: Vec<Option<FileVersion>>,
    pending: Option<PendingChange>,
    failure: Option<Arc<ReloadFailure>>,
}

/// A change that has been noticed, but is neither loaded nor reported yet.
#[derive(Debug)]
struct PendingChange {
    polls_with_writer: u8,
    polls_with_error: u8,
    _registration: Arc<()>,
}

impl<T, F: Copy + Eq> WatchedFiles<T, F> {
    /// Starts with a `value` that the caller has built from contents with this `fingerprint`.
    pub fn new(paths: Vec<String>, value: T, fingerprint: F) -> Self {
        let state = ReloadState {
            reader: StableReader::default(),
            fingerprint: Some(fingerprint),
            versions: versions_of(&paths),
            pending: None,
            failure: None,
        };
        // The next tick starts to watch the files.
        record_activity();
        Self { paths, value: ArcSwap::from_pointee(value), state: Mutex::new(state) }
    }

    /// Polls the files, and returns the new value or the reason that they are broken. Returns `None` if there is
    /// nothing new to report, or if a file may still be being written.
    ///
    /// For broken files, `salvage` gets their contents if they are readable. It returns the value that admits only
    /// those who are still in them, or `None` to keep the previous value.
    pub fn refresh<C>(
        &self,
        read: impl Fn() -> Result<C, Problem>,
        fingerprint: impl FnOnce(&C) -> F,
        build: impl FnOnce(&C) -> Result<T, Problem>,
        salvage: impl FnOnce(Option<&C>) -> Option<T>,
    ) -> Option<Result<Arc<T>, Problem>> {
        let state = &mut *self.state.lock();
        let versions = versions_of(&self.paths);
        let pending = state.pending.get_or_insert_with(PendingChange::new);
        let waits_for_writer = pending.polls_with_writer < MAX_POLLS_FOR_WRITER;
        let mut contents = state.reader.read(&self.paths, &read);
        if contents.is_none() && !waits_for_writer {
            // The files change between any two polls, so a short pause must do.
            contents = StableReader::for_startup().read(&self.paths, &read);
        }
        let Some(contents) = contents else { return pending.wait_for_writer() };
        let fingerprint = contents.as_ref().ok().map(fingerprint);
        // Files that are as they were have revoked nobody, even if this process has no descriptor left to read them.
        if fingerprint.map_or(versions == state.versions, |_| fingerprint == state.fingerprint) {
            state.versions = versions;
            state.pending = None;
            return None;
        }
        if waits_for_writer && self.paths.iter().any(|path| is_open_for_writing(path.as_ref())) {
            return pending.wait_for_writer();
        }
        let result = contents.as_ref().map_err(Problem::clone).and_then(build).map(Arc::new);
        let value = match &result {
            Ok(value) => Some(Arc::clone(value)),
            Err(_) => {
                pending.polls_with_error += 1;
                if pending.polls_with_error < POLLS_UNTIL_BROKEN {
                    return None;
                }
                salvage(contents.as_ref().ok()).map(Arc::new)
            }
        };
        if let Some(value) = value {
            self.value.store(value);
            record_activity();
        }
        state.fingerprint = fingerprint;
        state.versions = versions;
        state.pending = None;
        state.failure = result.as_ref().err().zip(self.paths.first()).map(|(problem, path)| {
            register_failure(ReloadFailure { path: path.clone(), problem: problem.clone() })
        });
        Some(result)
    }
}

impl PendingChange {
    fn new() -> Self {
        Self { polls_with_writer: 0, polls_with_error: 0, _registration: Arc::clone(&PENDING_CHANGES) }
    }

    fn wait_for_writer<T>(&mut self) -> Option<T> {
        self.polls_with_writer = self.polls_with_writer.saturating_add(1);
        None
    }
}

fn register_failure(failure: ReloadFailure) -> Arc<ReloadFailure> {
    let failure = Arc::new(failure);
    RELOAD_FAILURES.push(&failure);
    failure
}
