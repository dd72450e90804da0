//! Manages the snapshot directory. Only one running store may own it, and snapshots that fail to load are
//! preserved.
//!
//! Ownership is a kernel file lock, which is released however the process exits and works across containers
//! that share a volume.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use gossip::SnapshotError;
use parking_lot::{Mutex, MutexGuard};
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use sidecar_base::{disk, problem::Problem};

use super::{seal::SealKey, snapshot_settings::SnapshotSettings};

/// File name of the latest snapshot.
const SNAPSHOT_FILE: &str = "kv.snapshot";

/// File name for a snapshot that failed to load. Additional rejected snapshots get a numeric suffix.
const REJECTED_SNAPSHOT_PREFIX: &str = "kv.snapshot.refused";

/// File name prefix of the journals, which record the changes since a snapshot.
const JOURNAL_PREFIX: &str = "kv.journal.";

const LOCK_FILE: &str = "kv.lock";

/// Lets the group read the lock file, which is enough to lock it. In a pod, the old and new container share
/// the volume's group but may run as different users.
const LOCK_FILE_MODE: u32 = 0o640;

/// Maximum number of rejected snapshots that the store tries to load again at startup, newest first.
const MAX_REJECTED_SNAPSHOTS_TO_RETRY: usize = 16;
/// Maximum number of rejected snapshots in the directory.
const MAX_REJECTED_SNAPSHOTS: usize = 1000;

/// The reason why the snapshot directory could not be locked.
#[derive(Debug, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub enum DirectoryError {
    Locked(PathBuf),
    PermissionDenied(PathBuf),
}

impl From<&DirectoryError> for Problem {
    fn from(error: &DirectoryError) -> Self {
        match error {
            DirectoryError::Locked(path) => Self::new(
                format!("snapshot directory {} is locked by another store", path.display()),
                "give each store its own directory, or stop the other one",
            ),
            DirectoryError::PermissionDenied(path) => Self::new(
                format!(
                    "failed to lock snapshot directory {}: {LOCK_FILE} belongs to another user",
                    path.display()
                ),
                "run as that user, or change the owner of the files",
            ),
        }
    }
}

/// A locked snapshot directory. The lock is held until the last clone is dropped. Methods that access files
/// may block on the disk.
#[derive(Debug, Clone)]
pub(super) struct SnapshotDir {
    pub(super) path: PathBuf,
    /// Holds the directory's file lock. `None` if the file system does not support locks or is not writable.
    _lock: Option<Arc<File>>,
    state: Arc<Mutex<SnapshotDirState>>,
    /// Set if the files are encrypted.
    pub(super) key: Option<SealKey>,
}

/// Bookkeeping for the files in the directory.
#[derive(Debug, Default)]
struct SnapshotDirState {
    /// Journals and previously rejected snapshots whose data is now in the store. They are removed after the
    /// next successful snapshot.
    loaded_files: Vec<PathBuf>,
    /// Whether saving is blocked because the latest snapshot failed to load and could not be renamed. Saving
    /// would overwrite it.
    is_save_blocked: bool,
}

impl SnapshotDir {
    /// Locks the directory, creating it if necessary.
    pub(super) fn acquire(path: &Path) -> Result<Self, DirectoryError> {
        let lock = match lock_directory(path) {
            Ok(lock) => Some(lock),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(DirectoryError::Locked(path.to_owned()));
            }
            Err(error)
                if error.kind() == io::ErrorKind::PermissionDenied && path.join(LOCK_FILE).exists() =>
            {
                return Err(DirectoryError::PermissionDenied(path.to_owned()));
            }
            Err(error) => {
                tracing::warn!(directory = %path.display(), %error, "failed to lock snapshot directory; make sure that no other store uses it");
                None
            }
        };
        let remove_temp_files = |directory: disk::Directory| {
            // Only the lock holder writes snapshots, so any temporary snapshot file is left over from a
            // crash.
            if lock.is_some() { directory.remove_temp_files_for(SNAPSHOT_FILE) } else { Ok(()) }
                .and(directory.remove_stale_temp_files())
        };
        if let Err(error) = disk::Directory::open(path).and_then(remove_temp_files) {
            tracing::debug!(%error, "failed to remove temporary files left by a crash");
        }
        Ok(Self { path: path.to_owned(), _lock: lock.map(Arc::new), state: Arc::default(), key: None })
    }

    pub(super) fn for_settings(settings: &SnapshotSettings) -> Result<Self, DirectoryError> {
        Ok(Self { key: settings.key.clone(), ..Self::acquire(&settings.directory)? })
    }

    pub(super) fn open_file(&self, path: &Path) -> Result<Box<dyn Read>, SnapshotError> {
        let file = BufReader::new(File::open(path)?);
        Ok(match self.key.clone() {
            Some(key) => Box::new(key.reader(file)),
            None => Box::new(file),
        })
    }

    fn state(&self) -> MutexGuard<'_, SnapshotDirState> {
        self.state.lock()
    }

    /// Returns the path of the latest snapshot, which the next one replaces.
    pub(super) fn snapshot_path(&self) -> PathBuf {
        self.path.join(SNAPSHOT_FILE)
    }

    /// Returns the latest snapshot, if any, followed by previously rejected ones, newest first. A rejected
    /// snapshot may be usable now if the peer group, size limit or software version has changed.
    pub(super) fn snapshots(&self) -> Vec<PathBuf> {
        let rejected = self.rejected_snapshots().into_iter().take(MAX_REJECTED_SNAPSHOTS_TO_RETRY);
        std::iter::once(self.snapshot_path()).filter(|path| path.exists()).chain(rejected).collect()
    }

    fn rejected_snapshots(&self) -> Vec<PathBuf> {
        self.files_with_prefix(REJECTED_SNAPSHOT_PREFIX)
    }

    /// Returns all journals. They can be applied in any order, but need the least room oldest first.
    pub(super) fn journals(&self) -> Vec<PathBuf> {
        self.files_with_prefix(JOURNAL_PREFIX).into_iter().rev().collect()
    }

    /// Returns the files whose names start with `prefix`, newest first.
    fn files_with_prefix(&self, prefix: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().filter_map(Result::ok);
        let mut files: Vec<(SystemTime, PathBuf)> = entries
            .filter(|entry| entry.file_name().to_str().is_some_and(|name| name.starts_with(prefix)))
            .filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path())))
            .collect();
        files.sort_unstable_by(|one, other| other.cmp(one));
        files.into_iter().map(|(_, path)| path).collect()
    }

    /// Returns whether every snapshot in the directory has been loaded, including those that failed to load
    /// earlier. If not, loading one of them later could bring back deleted keys.
    pub(super) fn has_loaded_all_snapshots(&self) -> bool {
        let state = self.state();
        !state.is_save_blocked
            && self.rejected_snapshots().iter().all(|path| state.loaded_files.contains(path))
    }

    /// Records the result of loading a snapshot: the number of values that were not loaded, or an error. An
    /// incompletely loaded file is kept, since it may be the only copy of that data.
    pub(super) fn record_snapshot_load(&self, path: PathBuf, result: Result<usize, SnapshotError>) {
        let is_latest = path == self.snapshot_path();
        let display_path = path.display();
        let is_loaded = matches!(result, Ok(0));
        match result {
            Ok(0) if is_latest => {}
            Ok(0) => {
                tracing::info!(path = %display_path, "loaded previously rejected snapshot");
                self.state().loaded_files.push(path);
            }
            Ok(values) => {
                tracing::warn!(path = %display_path, values, "some snapshot values are too old for the group or do not fit; keeping the snapshot");
            }
            Err(error) if is_latest => {
                tracing::error!(path = %display_path, %error, "failed to load snapshot; keeping the file and starting the key-value store without it");
            }
            Err(error) => {
                tracing::debug!(path = %display_path, %error, "previously rejected snapshot is still unusable")
            }
        }
        if is_latest && !is_loaded {
            match self.move_snapshot_aside() {
                Ok(new_path) => tracing::info!(path = %new_path.display(), "moved snapshot aside"),
                Err(error) => {
                    tracing::error!(%error, "failed to move snapshot aside; no new snapshot is written until it can be moved")
                }
            }
        }
    }

    /// Records the result of loading a journal. A journal written for another peer group stays on disk. A
    /// journal with a truncated header holds no data and counts as loaded.
    pub(super) fn record_journal_load(&self, path: PathBuf, result: Result<(), SnapshotError>) {
        match result {
            Ok(()) | Err(SnapshotError::Truncated) => self.state().loaded_files.push(path),
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "skipped journal")
            }
        }
    }

    /// Renames the latest snapshot to an unused name. If that fails, the snapshot is protected from being
    /// overwritten.
    fn move_snapshot_aside(&self) -> io::Result<PathBuf> {
        self.state().is_save_blocked = true;
        let numbered =
            (2..=MAX_REJECTED_SNAPSHOTS).map(|number| format!("{REJECTED_SNAPSHOT_PREFIX}.{number}"));
        let mut names = std::iter::once(REJECTED_SNAPSHOT_PREFIX.to_owned())
            .chain(numbered)
            .map(|name| self.path.join(name));
        // Skip a file name if it cannot be determined whether that file exists.
        let unused_path = names.find(|path| matches!(path.try_exists(), Ok(false)));
        let exhausted = || {
            io::Error::other(format!(
                "no unused name left for {REJECTED_SNAPSHOT_PREFIX}; remove the files that are no longer needed"
            ))
        };
        let unused_path = unused_path.ok_or_else(exhausted)?;
        fs::rename(self.snapshot_path(), &unused_path)?;
        self.state().is_save_blocked = false;
        Ok(unused_path)
    }

    /// Moves an unusable snapshot aside, if one is still in place. Call this before writing a new snapshot.
    pub(super) fn prepare_for_save(&self) -> io::Result<()> {
        let is_blocked = self.state().is_save_blocked;
        if is_blocked && self.snapshot_path().exists() {
            self.move_snapshot_aside().map(drop)
        } else {
            Ok(())
        }
    }

    /// Removes `journals`, and the old snapshots and journals that were loaded from this directory. Call this
    /// after writing a new snapshot, which includes their data.
    pub(super) fn remove_superseded_files(&self, journals: Vec<PathBuf>) {
        for path in self.state().loaded_files.drain(..).chain(journals) {
            if let Err(error) = fs::remove_file(&path) {
                tracing::debug!(path = %path.display(), %error, "failed to remove obsolete file");
            }
        }
    }
}

/// Returns a random path for a new journal in `directory`.
pub(super) fn new_journal_path(directory: &Path) -> PathBuf {
    directory.join(format!("{JOURNAL_PREFIX}{:016x}", fastrand::u64(..)))
}

fn lock_directory(directory: &Path) -> io::Result<File> {
    // If this fails, opening the lock file reports the error.
    let _ = fs::create_dir_all(directory);
    let path = directory.join(LOCK_FILE);
    let open = || File::options().create(true).truncate(false).write(true).mode(LOCK_FILE_MODE).open(&path);
    // Fall back to read-only access, which is enough for locking.
    let file = open().or_else(|error| File::open(&path).map_err(|_| error))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK) => Err(io::ErrorKind::WouldBlock.into()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive_until_dropped() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path().join("made/on/the/way");
        let first = SnapshotDir::acquire(&path).unwrap();
        let error = SnapshotDir::acquire(&path).unwrap_err();
        assert!(matches!(error, DirectoryError::Locked(_)));
        assert!(error.to_string().contains("is locked by another store"), "{error}");
        drop(first);
        // A crash leaves an unlocked lock file, and possibly a partial snapshot.
        assert!(path.join(LOCK_FILE).exists());
        let partial = path.join("..new-kv.snapshot-0123456789abcdef");
        let unrelated = path.join("..new-other-0123456789abcdef");
        for path in [&partial, &unrelated] {
            fs::write(path, "half").unwrap();
        }
        SnapshotDir::acquire(&path).unwrap();
        assert!(
            !partial.exists() && unrelated.exists(),
            "only the store's own temporary files should be removed"
        );
    }

    #[test]
    fn rejected_snapshots_are_never_overwritten() {
        let temp_dir = tempfile::tempdir().unwrap();
        let directory = SnapshotDir::acquire(temp_dir.path()).unwrap();
        let contents = |directory: &SnapshotDir| {
            let mut texts: Vec<String> =
                directory.snapshots().iter().map(|path| fs::read_to_string(path).unwrap()).collect();
            texts.sort();
            texts
        };
        // An unusable snapshot, a partially loaded one and a fully loaded one.
        for (content, result) in [("1", Err(SnapshotError::Truncated)), ("2", Ok(7)), ("3", Ok(0))] {
            fs::write(directory.snapshot_path(), content).unwrap();
            directory.record_snapshot_load(directory.snapshot_path(), result);
        }
        assert_eq!(contents(&directory), ["1", "2", "3"]);
        assert_eq!(fs::read_to_string(directory.snapshot_path()).unwrap(), "3");

        assert!(!directory.has_loaded_all_snapshots());
        for rejected in directory.rejected_snapshots() {
            directory.record_snapshot_load(rejected, Ok(0));
        }
        assert!(directory.has_loaded_all_snapshots());
        directory.state().loaded_files.truncate(1);
        let loaded = directory.state().loaded_files[0].clone();
        assert!(loaded.exists(), "file should remain until its data is saved");
        directory.remove_superseded_files(Vec::new());
        assert!(!loaded.exists() && contents(&directory).len() == 2);
    }
}
