//! A value that is built from a set of files and rebuilt when their contents change.

use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::StableReader;
use crate::{housekeeping::record_activity, problem::Problem};

/// The errors of failed reloads. Each ends when its files are valid again, or no longer in use.
static RELOAD_FAILURES: Mutex<Vec<Weak<ReloadFailure>>> = Mutex::new(Vec::new());

/// The reason that a file's previous contents are still in use.
#[derive(Debug)]
pub struct ReloadFailure {
    /// The first file of the set.
    pub path: String,
    pub problem: Problem,
}

/// Returns the failures of all watched files in this process, with one for each path.
pub fn reload_failures() -> Vec<Arc<ReloadFailure>> {
    let mut failures: Vec<_> = RELOAD_FAILURES.lock().iter().filter_map(Weak::upgrade).collect();
    failures.sort_by(|a, b| a.path.cmp(&b.path));
    failures.dedup_by(|a, b| a.path == b.path);
    failures
}

/// A set of files and the last valid value that was built from them. `F` is the fingerprint of their
/// contents.
#[derive(Debug)]
pub struct WatchedFiles<T, F> {
    paths: Vec<String>,
    policy: ReloadErrorPolicy,
    value: ArcSwap<T>,
    state: Mutex<ReloadState<F>>,
}

/// Determines how soon [`WatchedFiles::refresh`] reports invalid file contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReloadErrorPolicy {
    /// Reports invalid contents on the first poll that sees them. If the files later return to their last
    /// valid contents, that is reported as a reload.
    OnFirstPoll,
    /// Reports invalid contents only if a second poll sees them too, because related files may be replaced
    /// one after another. If the files later return to their last valid contents, no reload is reported.
    AfterSecondPoll,
}

/// The content fingerprints that earlier polls saw. In the fields for invalid contents, `Some(None)` means
/// that the files could not be read.
#[derive(Debug)]
struct ReloadState<F> {
    reader: StableReader,
    /// The fingerprint of the contents that are currently loaded.
    loaded_fingerprint: Option<F>,
    /// The fingerprint of invalid contents that have not been reported yet.
    unreported_invalid_fingerprint: Option<Option<F>>,
    /// The fingerprint of invalid contents that have been reported.
    reported_invalid_fingerprint: Option<Option<F>>,
    failure: Option<Arc<ReloadFailure>>,
}

impl<T, F: Copy + Eq> WatchedFiles<T, F> {
    /// Starts with a `value` that the caller has built from contents with this `fingerprint`.
    pub fn new(paths: Vec<String>, policy: ReloadErrorPolicy, value: T, fingerprint: F) -> Self {
        let state = ReloadState {
            reader: StableReader::default(),
            loaded_fingerprint: Some(fingerprint),
            unreported_invalid_fingerprint: None,
            reported_invalid_fingerprint: None,
            failure: None,
        };
        // The next tick starts to watch the files.
        record_activity();
        Self { paths, policy, value: ArcSwap::from_pointee(value), state: Mutex::new(state) }
    }

    pub fn paths(&self) -> &[String] {
        &self.paths
    }

    pub fn value(&self) -> &ArcSwap<T> {
        &self.value
    }

    /// Polls the files, and returns the new value or the reason for keeping the previous one. Returns `None`
    /// if there is nothing new to report, or if a file is still being written.
    pub fn refresh<C>(
        &self,
        read: impl FnOnce() -> Result<C, Problem>,
        fingerprint: impl FnOnce(&C) -> F,
        build: impl FnOnce(C) -> Result<T, Problem>,
    ) -> Option<Result<Arc<T>, Problem>> {
        let mut state = self.state.lock();
        let contents = state.reader.read(&self.paths, read)?;
        let fingerprint = contents.as_ref().ok().map(fingerprint);
        if fingerprint.is_some() && fingerprint == state.loaded_fingerprint {
            state.mark_loaded(fingerprint);
            return None;
        }
        if state.reported_invalid_fingerprint == Some(fingerprint) {
            return None;
        }
        let result = contents.and_then(build).map(Arc::new);
        match (&result, self.policy) {
            (Ok(value), _) => {
                self.value.store(Arc::clone(value));
                record_activity();
                state.mark_loaded(fingerprint);
            }
            (Err(_), ReloadErrorPolicy::OnFirstPoll) => {
                state.loaded_fingerprint = None;
                state.reported_invalid_fingerprint = Some(fingerprint);
            }
            (Err(_), ReloadErrorPolicy::AfterSecondPoll) => {
                if state.unreported_invalid_fingerprint.replace(fingerprint) != Some(fingerprint) {
                    return None;
                }
                state.reported_invalid_fingerprint = Some(fingerprint);
            }
        }
        if let (Err(problem), Some(path)) = (&result, self.paths.first()) {
            state.record_failure(ReloadFailure { path: path.clone(), problem: problem.clone() });
        }
        Some(result)
    }
}

impl<F> ReloadState<F> {
    fn mark_loaded(&mut self, fingerprint: Option<F>) {
        self.loaded_fingerprint = fingerprint;
        self.unreported_invalid_fingerprint = None;
        self.reported_invalid_fingerprint = None;
        self.failure = None;
    }

    fn record_failure(&mut self, failure: ReloadFailure) {
        let mut failures = RELOAD_FAILURES.lock();
        failures.push(Arc::downgrade(self.failure.insert(Arc::new(failure))));
        failures.retain(|failure| failure.strong_count() > 0);
    }
}
