//! Mirrors a key prefix into a directory, with one managed file per key.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use crds::{
    config::{FileItem, FileItemSettings},
    units::FilePath,
};
use futures::{
    StreamExt,
    future::{pending, select_all},
    stream::{self, BoxStream},
};
use sidecar_base::{disk::TEMP_PREFIX, problem::Problem};
use tokio::sync::watch;

use super::{
    application::Application,
    command,
    source::no_store,
    state::{FileState, ManagedFile},
};
use crate::{KeyListing, PreviouslySeenKey};

/// Maximum number of files per directory.
const MAX_FILES: usize = 1000;

/// Maximum number of keys to list. Exceeds [`MAX_FILES`] because some keys may not be valid file names.
const MAX_LISTED_KEYS: usize = 4 * MAX_FILES;

/// Maximum number of example keys reported for each reason to skip a key.
const MAX_SKIPPED_KEY_EXAMPLES: usize = 10;

const SHELL_UNSAFE_NAME_MESSAGE: &str = "skipped keys because the check command needs {} as a separate argument for names with characters other \
    than letters, digits, dots, dashes and underscores";

pub(super) struct ManagedDirectory {
    pub(super) directory_entry: Arc<ManagedFile>,
    key_listings: BoxStream<'static, KeyListing>,
    /// Whether the first key listing has arrived from the store.
    has_key_listing: bool,
    /// The directory's files. Until the first listing, these are the files from the previous run.
    files: Vec<Arc<ManagedFile>>,
    /// Files found on disk at startup whose keys the store has not listed or reported as deleted yet, indexed
    /// by key.
    previous_run_files: HashMap<String, FilePath>,
    /// Files from a previous run whose keys were deleted. The supervisor will remove them.
    files_to_remove: Vec<FilePath>,
    /// Describes the keys that were skipped, and why.
    skipped_keys_message: Option<String>,
    /// The application to notify when a file is removed from the directory. Each file has such a handle too,
    /// but none is left once the last file is removed.
    application: Option<Arc<Application>>,
}

/// Tracks the paths in use, so that no path is both a file and a directory.
#[derive(Default)]
struct ReservedPaths {
    files: HashSet<String>,
    directories: HashSet<String>,
}

impl ReservedPaths {
    /// Reserves `path` for a file. Returns `false` on a conflict.
    fn try_reserve(&mut self, path: &FilePath) -> bool {
        let path = path.as_str();
        let ancestor_paths = || path.match_indices('/').map(|(end, _)| &path[..end]);
        if self.directories.contains(path)
            || ancestor_paths().any(|ancestor_paths| self.files.contains(ancestor_paths))
        {
            return false;
        }
        self.directories.extend(ancestor_paths().map(str::to_owned));
        self.files.insert(path.to_owned())
    }
}

impl ManagedDirectory {
    /// Creates a managed directory. `existing` lists the files that are already on disk, in this and all
    /// other directories. If `has_saved_file_list` is false, `existing` may be incomplete.
    pub(super) fn new(
        entry: Arc<ManagedFile>,
        application: Option<Arc<Application>>,
        existing: &[(String, FilePath)],
        has_saved_file_list: bool,
    ) -> Self {
        let keys = stream::pending().boxed();
        let mut directory = Self {
            directory_entry: entry,
            key_listings: keys,
            has_key_listing: false,
            files: Vec::new(),
            previous_run_files: HashMap::new(),
            files_to_remove: Vec::new(),
            skipped_keys_message: None,
            application,
        };
        let existing = existing.iter().filter(|(target, path)| directory.contains(target, path));
        directory.files = existing.filter_map(|(_, path)| directory.managed_file_for_path(path)).collect();
        let known_keys = directory.find_previous_run_files(has_saved_file_list);
        let ManagedFile { key_value_source: values, config: item, state, .. } = &*directory.directory_entry;
        match (values, &item.settings.key) {
            (Some(values), Some(prefix)) => {
                directory.key_listings = values.watch_prefix(prefix, known_keys, MAX_LISTED_KEYS);
            }
            _ => state.send_modify(|state| state.problem = Some(no_store())),
        }
        directory
    }

    /// Collects the files left by a previous run and returns their keys.
    fn find_previous_run_files(&mut self, has_saved_file_list: bool) -> Arc<[PreviouslySeenKey]> {
        let target = &self.directory_entry.target;
        let recorded =
            self.files.iter().map(|file| (file.path().clone(), target.modified_at_millis(file.path())));
        let scanned = if has_saved_file_list {
            Vec::new()
        } else {
            target.scan_files(self.directory_entry.path(), MAX_LISTED_KEYS)
        };
        // A file found by scanning the directory may have been written by another program. Its modification
        // time therefore does not prove that the key existed then.
        let scanned = scanned.into_iter().map(|path| (path, None));
        let mut known_keys = Vec::new();
        for (path, existed_at) in recorded.chain(scanned) {
            if let Some(key) = self.key_for_path(&path)
                && self.previous_run_files.insert(key.clone(), path).is_none()
            {
                known_keys.push(PreviouslySeenKey { key, existed_at_millis: existed_at });
            }
        }
        known_keys.into()
    }

    /// Takes the files from a previous run whose keys the store has reported as deleted.
    pub(super) fn take_files_to_remove(&mut self) -> Vec<FilePath> {
        std::mem::take(&mut self.files_to_remove)
    }

    /// Returns the directory's files, or `None` before the first listing.
    pub(super) fn files(&self) -> Option<&[Arc<ManagedFile>]> {
        self.has_key_listing.then_some(self.files.as_slice())
    }

    /// Returns whether the file at `path` in the target directory `target` is inside this directory.
    pub(super) fn contains(&self, target: &str, path: &FilePath) -> bool {
        path.as_str().starts_with(self.directory_entry.path().as_str())
            && self.directory_entry.target.to_string() == target
    }

    pub(super) fn notify_file_removed(&self) {
        if let Some(application) = &self.application {
            application.file_changed(&self.directory_entry, false);
        }
    }

    /// Creates the directory on disk and updates its `FileState`. Call this after publishing the directory's
    /// files.
    ///
    /// `file_without_key` is a file on disk whose key is missing from the store. It is reported as a
    /// problem.
    pub(super) fn create_dir_and_update_state(&self, file_without_key: Option<&FilePath>) {
        if !self.has_key_listing {
            return;
        }
        let create_error = self.directory_entry.target.create_dir_all(self.directory_entry.path()).err();
        let file_without_key = || {
            file_without_key.map(|path| {
                let message = format!(
                    "{path} and possibly other files have no key, and are kept because the store may \
                     have lost data"
                );
                Problem::new(message, "write their keys again, or delete the keys to remove the files")
            })
        };
        let problem = create_error.as_ref().map(|error| {
            Problem::new(
                format!("failed to create directory ({error})"),
                "make its parent writable by this user",
            )
        });
        let skipped_keys =
            || Some(Problem::new(self.skipped_keys_message.clone()?, "rename or delete these keys"));
        self.directory_entry.state.send_modify(|state| {
            state.is_present = create_error.is_none();
            state.problem = problem.or_else(skipped_keys).or_else(file_without_key);
        });
    }

    async fn apply_next_key_listing(&mut self) {
        match self.key_listings.next().await {
            Some(KeyListing { keys, deleted_keys: deleted }) => {
                self.files_to_remove
                    .extend(deleted.iter().filter_map(|key| self.previous_run_files.remove(key)));
                self.previous_run_files.retain(|key, _| keys.binary_search(key).is_err());
                self.apply_key_listing(&keys);
            }
            None => pending().await,
        }
    }

    /// Updates the files from a key listing. An existing file stays as long as its key exists. New keys are
    /// added in order, up to [`MAX_FILES`].
    fn apply_key_listing(&mut self, keys: &[String]) {
        let settings = &self.directory_entry.config.settings;
        let prefix = settings.key.as_deref().unwrap_or_default();
        let key_exists = |file: &Arc<ManagedFile>| {
            file.config.settings.key.as_ref().is_some_and(|key| keys.binary_search(key).is_ok())
        };
        let needs_plain_names = command::has_embedded_path_placeholder(&self.directory_entry.config.command);
        let is_safe = |path: &FilePath| !needs_plain_names || is_shell_safe(path);
        let mut files = std::mem::take(&mut self.files);
        let mut paths = ReservedPaths::default();
        files.retain(|file| key_exists(file) && is_safe(file.path()) && paths.try_reserve(file.path()));
        files.truncate(MAX_FILES);
        let existing: HashSet<FilePath> = files.iter().map(|file| file.path().clone()).collect();
        let mut invalid = Vec::new();
        let mut conflicting = Vec::new();
        let mut over_limit = Vec::new();
        let mut unsafe_names = Vec::new();
        for key in keys {
            let path = key.strip_prefix(prefix).and_then(|name| settings.path.join_file(name));
            let path =
                path.filter(|path| !path.as_str().split('/').any(|name| name.starts_with(TEMP_PREFIX)));
            match path {
                None => invalid.push(key),
                Some(path) if !is_safe(&path) => unsafe_names.push(key),
                Some(path) if existing.contains(&path) => {}
                Some(_) if files.len() >= MAX_FILES => over_limit.push(key),
                Some(path) if paths.try_reserve(&path) => {
                    files.push(Arc::new(self.new_managed_file(key, path)))
                }
                Some(_) => conflicting.push(key),
            }
        }
        let reasons = [
            ("skipped keys that are not valid file names".to_owned(), invalid),
            (SHELL_UNSAFE_NAME_MESSAGE.to_owned(), unsafe_names),
            ("skipped keys whose path would be both a file and a directory".to_owned(), conflicting),
            (format!("skipped keys beyond the limit of {MAX_FILES} files"), over_limit),
        ];
        let describe = |(reason, keys): &(String, Vec<&String>)| {
            let examples: Vec<&str> =
                keys.iter().take(MAX_SKIPPED_KEY_EXAMPLES).map(|key| key.as_str()).collect();
            (!keys.is_empty()).then(|| format!("{reason} (for example {})", examples.join(", ")))
        };
        let reasons: Vec<String> = reasons.iter().filter_map(describe).collect();
        let skip_reason = (!reasons.is_empty()).then(|| reasons.join("; "));
        if let Some(reason) = skip_reason.as_ref().filter(|_| skip_reason != self.skipped_keys_message) {
            tracing::warn!(directory = %self.directory_entry.path(), reason, "some keys were not written to files");
        }
        self.skipped_keys_message = skip_reason;
        (self.files, self.has_key_listing) = (files, true);
    }

    /// Builds the entry for an existing file, deriving the key from its path.
    fn managed_file_for_path(&self, path: &FilePath) -> Option<Arc<ManagedFile>> {
        Some(Arc::new(self.new_managed_file(&self.key_for_path(path)?, path.clone())))
    }

    fn key_for_path(&self, path: &FilePath) -> Option<String> {
        let name = path.as_str().strip_prefix(self.directory_entry.path().as_str())?;
        Some(format!("{}{name}", self.directory_entry.config.settings.key.as_ref()?))
    }

    fn new_managed_file(&self, key: &str, path: FilePath) -> ManagedFile {
        let ManagedFile { target, config: item, key_value_source: values, .. } = &*self.directory_entry;
        let settings = FileItemSettings { key: Some(key.to_owned()), path, ..item.settings.clone() };
        ManagedFile {
            target: target.clone(),
            config: FileItem { settings, ..item.clone() },
            key_value_source: values.clone(),
            state: watch::Sender::new(FileState::default()),
        }
    }
}

/// Returns whether a shell treats the path as a single literal word.
fn is_shell_safe(path: &FilePath) -> bool {
    path.as_str().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._/".contains(&byte))
}

/// Waits until the key listing of any directory changes.
pub(super) async fn wait_for_any_change(directories: &mut [ManagedDirectory]) {
    if directories.is_empty() {
        pending().await
    }
    select_all(directories.iter_mut().map(|directory| Box::pin(directory.apply_next_key_listing()))).await;
}
