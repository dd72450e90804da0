//! The directory through which files are shared with the application. Paths cannot escape it, and symlinks
//! inside it are not followed.

use std::{
    collections::HashSet,
    ffi::OsStr,
    fs::{self, File},
    io::{self, Read, Write},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use crds::units::{FileMode, FilePath};
use sidecar_base::{
    disk::{Directory, FileAccess, FileStamp},
    watched_file::sha256_digest,
};

use super::readers::Readers;

/// A hash of a file's content.
pub(super) type Digest = [u8; 32];

/// The digest and version of a file on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ExistingFile {
    /// The content digest, or `None` if the file has the wrong mode or exceeds the size limit.
    pub(super) digest: Option<Digest>,
    pub(super) version: FileStamp,
}

/// A directory identified by its path. It is reopened for every operation, because it may be mounted late or
/// recreated.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{}", _0.display())]
pub(super) struct TargetDirectory(PathBuf);

impl TargetDirectory {
    pub(super) fn new(path: &str) -> Self {
        Self(path.into())
    }

    /// Returns a path for checking metadata. It is not for reading or writing, because it may lead through symlinks.
    pub(super) fn full_path(&self, path: &FilePath) -> PathBuf {
        self.0.join(path.as_str())
    }

    /// Returns the digest and version of the file at `path`, if it exists.
    pub(super) fn inspect(
        &self,
        path: &FilePath,
        mode: Option<FileMode>,
        max_size: u64,
    ) -> Option<ExistingFile> {
        let file = self.open_parent(path).ok()?.open_file(path.split_dirs_and_file_name().1).ok()?;
        let metadata = file.metadata().ok()?;
        let version = FileStamp::from(&metadata);
        if mode.is_some_and(|mode| mode.bits() != version.mode()) || metadata.len() > max_size {
            return Some(ExistingFile { digest: None, version });
        }
        let mut content = Vec::new();
        file.take(max_size).read_to_end(&mut content).ok()?;
        Some(ExistingFile { digest: Some(sha256_digest(&content)), version })
    }

    /// Returns the version of the file at `path`, if it exists.
    pub(super) fn file_version(&self, path: &FilePath) -> Option<FileStamp> {
        self.open_parent(path).ok()?.file_stamp(path.split_dirs_and_file_name().1).ok()?
    }

    /// Returns a file's modification time, in milliseconds since the Unix epoch.
    pub(super) fn modified_at_millis(&self, path: &FilePath) -> Option<u64> {
        let modified = fs::symlink_metadata(self.full_path(path)).ok()?.modified().ok()?;
        modified.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
    }

    /// Returns the regular files below `directory`, visiting at most `max_entries` directory entries.
    pub(super) fn scan_files(&self, directory: &FilePath, max_entries: usize) -> Vec<FilePath> {
        let mut files = Vec::new();
        let mut pending = vec![directory.to_string()];
        let mut budget = max_entries;
        while let Some(parent) = pending.pop() {
            for entry in fs::read_dir(self.0.join(&parent)).into_iter().flatten().flatten().take(budget) {
                budget -= 1;
                let (Ok(name), Ok(kind)) = (entry.file_name().into_string(), entry.file_type()) else {
                    continue;
                };
                if kind.is_dir() {
                    pending.push(format!("{parent}{name}/"));
                } else if kind.is_file() {
                    files.extend(FilePath::from_relative_path(format!("{parent}{name}")));
                }
            }
        }
        files
    }

    /// Atomically replaces a file, provided that `validate` accepts a temporary copy with the same file name.
    ///
    /// The new file keeps the old file's owner and, unless `mode` is set, its mode. If the old file no longer
    /// exists, `previous` supplies the owner and mode. Only `readers` and the owner get access.
    pub(super) fn replace<E: From<io::Error>>(
        &self,
        path: &FilePath,
        mode: Option<FileMode>,
        readers: Readers,
        previous: Option<FileStamp>,
        content: &[u8],
        validate: Option<impl FnOnce(&Path) -> Result<(), E>>,
    ) -> Result<FileStamp, E> {
        let name = path.split_dirs_and_file_name().1;
        let parent = self.create_dir_all(path)?;
        let mode = mode.map(FileMode::bits);
        let (mut access, group) = match parent.file_stamp(name).ok().flatten().or(previous) {
            Some(previous) => (FileAccess::inherit_from(&previous, mode), previous.group()),
            None => (mode.unwrap_or(FileMode::WORLD_READABLE.bits()).into(), parent.group_for_new_files()?),
        };
        access.mode = readers.restrict_mode(access.mode, group);
        let write = |file: &mut File| file.write_all(content);
        if let Some(validate) = validate {
            let draft = parent.create_validation_dir(name, access, write)?;
            validate(&self.0.join(path.as_str()).with_file_name(&draft.name).join(name))?;
        }
        Ok(parent.stage(OsStr::new(name), access, write)?.commit()?)
    }

    fn open_parent(&self, path: &FilePath) -> io::Result<Directory> {
        path.split_dirs_and_file_name()
            .0
            .fold(Directory::open(&self.0), |parent, name| parent?.open_subdir(name))
    }

    /// Opens the innermost directory of `path`, creating it and any missing parents.
    pub(super) fn create_dir_all(&self, path: &FilePath) -> io::Result<Directory> {
        path.split_dirs_and_file_name()
            .0
            .fold(Directory::open(&self.0), |parent, name| parent?.open_or_create_subdir(name))
    }

    /// Removes a file and any parent directories that become empty, except for `keep` and its ancestors.
    pub(super) fn remove(&self, path: &FilePath, keep: Option<&FilePath>) -> io::Result<()> {
        let (directories, name) = path.split_dirs_and_file_name();
        let mut directory = Directory::open(&self.0)?;
        let mut parents = Vec::new();
        for name in directories {
            let child = match directory.open_subdir(name) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                child => child?,
            };
            parents.push((std::mem::replace(&mut directory, child), name));
        }
        directory.remove(name)?;
        let keep = keep.map_or(0, |keep| keep.split_dirs_and_file_name().0.count());
        for (parent, name) in parents.into_iter().skip(keep).rev() {
            // Leave the directory if it is owned by another user or is a mount point.
            if parent.remove_dir_if_empty(name).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Removes temporary files left by a crash, from the target directory and the parent directories of
    /// `paths`.
    pub(super) fn remove_temp_files<'a>(&self, paths: impl Iterator<Item = &'a FilePath>) -> io::Result<()> {
        Directory::open(&self.0)?.remove_stale_temp_files()?;
        let mut cleared = HashSet::new();
        for path in paths {
            let parent = path.as_str().rsplit_once('/').map(|(parent, _)| parent);
            if parent.is_some_and(|parent| cleared.insert(parent))
                && let Ok(parent) = self.open_parent(path)
            {
                parent.remove_stale_temp_files()?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use super::*;

    type ValidateFn = fn(&Path) -> io::Result<()>;

    fn path(text: &str) -> FilePath {
        text.parse().unwrap()
    }

    fn put(target: &TargetDirectory, name: &str, content: &str) -> io::Result<FileStamp> {
        target.replace(&path(name), None, Readers::Everyone, None, content.as_bytes(), None::<ValidateFn>)
    }

    fn mode(text: &str) -> Option<FileMode> {
        Some(text.parse().unwrap())
    }

    #[test]
    fn creates_and_removes_parent_directories() {
        let directory = tempfile::tempdir().unwrap();
        let target = TargetDirectory::new(directory.path().to_str().unwrap());
        let version = put(&target, "a/b/one", "1").unwrap();
        put(&target, "a/two", "2").unwrap();
        assert_eq!(fs::read(directory.path().join("a/b/one")).unwrap(), b"1");
        let inspect = |name: &str, max_size| target.inspect(&path(name), None, max_size);
        assert_eq!(inspect("a/b/one", 1), Some(ExistingFile { digest: Some(sha256_digest(b"1")), version }));
        assert_eq!(
            (inspect("a/b/one", 0), inspect("a/b/none", 1)),
            (Some(ExistingFile { digest: None, version }), None)
        );
        assert_eq!(
            (target.file_version(&path("a/b/one")), target.file_version(&path("a/b"))),
            (Some(version), None)
        );
        assert_eq!(target.inspect(&path("a/two"), mode("0600"), 1).unwrap().digest, None);
        assert_eq!(
            target.inspect(&path("a/two"), mode("0644"), 1).unwrap().digest,
            Some(sha256_digest(b"2"))
        );

        target.remove(&path("a/b/one"), None).unwrap();
        assert!(!directory.path().join("a/b").exists() && directory.path().join("a/two").exists());
        target.remove(&path("a/b/one"), None).unwrap();
        target.remove(&path("a/two"), None).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
        target.create_dir_all(&path("d/e/")).unwrap();
        put(&target, "d/e/f/g", "1").unwrap();
        target.remove(&path("d/e/f/g"), Some(&path("d/e/"))).unwrap();
        assert_eq!(
            fs::read_dir(directory.path().join("d/e")).unwrap().count(),
            0,
            "directory should remain, empty"
        );
        let missing = TargetDirectory::new("/nowhere/at/all");
        assert!(put(&missing, "a", "").is_err() && missing.remove(&path("a"), None).is_err());
    }

    #[test]
    fn preserves_mode_unless_overridden() {
        let directory = tempfile::tempdir().unwrap();
        let target = TargetDirectory::new(directory.path().to_str().unwrap());
        let file = directory.path().join("file");
        let replace = |mode, previous| {
            target
                .replace(&path("file"), mode, Readers::Everyone, previous, b"", None::<ValidateFn>)
                .unwrap()
                .mode()
        };
        assert_eq!(replace(None, None), 0o644);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        assert_eq!(replace(None, None), 0o640);
        let previous = target.file_version(&path("file"));
        fs::remove_file(&file).unwrap();
        assert_eq!(replace(None, previous), 0o640, "mode should survive manual removal");
        assert_eq!(replace(mode("0600"), None), 0o600);
    }

    #[test]
    fn rejected_draft_is_hidden_and_discarded() {
        let directory = tempfile::tempdir().unwrap();
        let target = TargetDirectory::new(directory.path().to_str().unwrap());
        put(&target, "d/file.conf", "old").unwrap();
        put(&target, "d/included", "included").unwrap();
        let before = fs::metadata(directory.path().join("d/file.conf")).unwrap().ino();
        let validate = |new: &Path| {
            assert_eq!(
                (fs::read(new).unwrap(), new.file_name().unwrap()),
                (b"new".to_vec(), "file.conf".as_ref())
            );
            assert_eq!(fs::read(new.with_file_name("included")).unwrap(), b"included");
            let names =
                fs::read_dir(directory.path().join("d")).unwrap().map(|entry| entry.unwrap().file_name());
            let matching = names.filter(|name| name.to_str().unwrap().ends_with(".conf"));
            assert_eq!(matching.collect::<Vec<_>>(), ["file.conf"]);
            Err(io::Error::other("no"))
        };
        let result =
            target.replace(&path("d/file.conf"), None, Readers::Everyone, None, b"new", Some(validate));
        assert_eq!(result.unwrap_err().to_string(), "no");
        assert_eq!(fs::metadata(directory.path().join("d/file.conf")).unwrap().ino(), before);
        assert_eq!(fs::read_dir(directory.path().join("d")).unwrap().count(), 2);
    }

    #[test]
    fn does_not_follow_symlinks() {
        let directory = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        fs::write(elsewhere.path().join("file"), "theirs").unwrap();
        symlink(elsewhere.path(), directory.path().join("link")).unwrap();
        let target = TargetDirectory::new(directory.path().to_str().unwrap());
        assert!(put(&target, "link/file", "ours").is_err());
        assert!(target.remove(&path("link/file"), None).is_err());
        assert_eq!(target.inspect(&path("link/file"), None, 10), None);
        assert_eq!(fs::read(elsewhere.path().join("file")).unwrap(), b"theirs");
    }
}
