//! Atomic file replacement: write a temporary file in the same directory, set its owner and mode, fsync it,
//! rename it and fsync the directory.
//!
//! A reader always sees either the old or the new version, even after a crash. Temporary files have a
//! distinctive prefix, which [`Directory::remove_stale_temp_files`] uses to clean up after a crash.

use std::{
    ffi::{OsStr, OsString},
    fs::{File, Metadata},
    io,
    os::{
        fd::OwnedFd,
        unix::{
            ffi::OsStrExt,
            fs::{MetadataExt, fchown},
        },
    },
    path::Path,
    time::Duration,
};

use rustix::{
    fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags},
    io::Errno,
};

use crate::clock::since_epoch;

/// Prefix of temporary file names. Like the kubelet's, it starts with `..` to avoid clashes with user files.
///
/// Temporary names do not end in the original extension, so that globs such as `*.conf` do not match them.
pub const TEMP_PREFIX: &str = "..new-";
/// Age at which a temporary file counts as abandoned. No write takes this long.
const STALE_TEMP_FILE_AGE: Duration = Duration::from_secs(600);
/// Maximum length of a file name that is included in its temporary name. A longer one could exceed the file
/// name limit.
const MAX_ORIGINAL_NAME_LEN_IN_TEMP_NAME: usize = 200;
const DIRECTORY_OPEN_FLAGS: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// The owner and mode to give a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileAccess {
    /// Permission bits, applied regardless of the umask.
    pub mode: u32,
    /// The user and group IDs of the file being replaced.
    owner: Option<(u32, u32)>,
    /// Whether `mode` was copied from the file being replaced. If so, the previous owner may lose read access
    /// unless the new file gets the same owner.
    is_mode_inherited: bool,
}

/// Metadata that identifies a version of a file without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, getset::CopyGetters)]
pub struct FileStamp {
    inode: u64,
    size: u64,
    /// Modification time as seconds and nanoseconds.
    mtime: (i64, i64),
    /// The permission bits.
    #[getset(get_copy = "pub")]
    mode: u32,
    /// User and group IDs.
    owner: (u32, u32),
}

/// Atomically creates or replaces a file with the output of `write`.
pub fn replace(
    path: &Path,
    access: impl Into<FileAccess>,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    Directory::open(parent.unwrap_or(Path::new(".")))?.stage(name, access, write)?.commit().map(drop)
}

impl FileAccess {
    /// Keeps the owner of the previous file, and also its mode unless `mode` overrides it.
    pub fn inherit_from(previous: &FileStamp, mode: Option<u32>) -> Self {
        let owner = Some(previous.owner);
        let mode_inherited = mode.is_none();
        Self { mode: mode.unwrap_or(previous.mode & 0o777), owner, is_mode_inherited: mode_inherited }
    }

    /// Gives a new file the owner of the file it replaces. Without root privileges, only the group can be
    /// changed. Fails if the file kept the previous mode and the previous owner could no longer read it.
    fn restore_owner(self, file: &File) -> io::Result<()> {
        let Some((user, group)) = self.owner else { return Ok(()) };
        let current = FileStamp::from(&file.metadata()?).owner;
        if current == (user, group) || fchown(file, Some(user), Some(group)).is_ok() {
            return Ok(());
        }
        let in_group = current.1 == group || fchown(file, None, Some(group)).is_ok();
        // Root can read any file.
        let is_readable =
            user == 0 || self.mode & 0o004 != 0 || in_group && (current.0 == user || self.mode & 0o040 != 0);
        if self.is_mode_inherited && !is_readable {
            let cause = format!(
                "only root can restore its ownership to user {user} and group {group}, and it is not readable by others"
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, cause));
        }
        Ok(())
    }
}

impl From<u32> for FileAccess {
    fn from(mode: u32) -> Self {
        Self { mode, owner: None, is_mode_inherited: false }
    }
}

impl FileStamp {
    pub fn group(&self) -> u32 {
        self.owner.1
    }
}

impl From<&Metadata> for FileStamp {
    fn from(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            size: metadata.size(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            mode: metadata.mode() & 0o7777,
            owner: (metadata.uid(), metadata.gid()),
        }
    }
}

/// A handle to an open directory. Operations stay inside it even if its path is renamed or replaced.
#[derive(Debug)]
pub struct Directory(OwnedFd);

impl Directory {
    /// Opens the directory at `path`, following symlinks.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self(rustix::fs::openat(CWD, path, DIRECTORY_OPEN_FLAGS, Mode::empty())?))
    }

    /// Opens a subdirectory without following symlinks.
    pub fn open_subdir(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let name = name.as_ref();
        Ok(Self(rustix::fs::openat(&self.0, name, DIRECTORY_OPEN_FLAGS | OFlags::NOFOLLOW, Mode::empty())?))
    }

    /// Like [`Self::open_subdir`], but creates the subdirectory, world-readable, if it is missing.
    pub fn open_or_create_subdir(&self, name: &str) -> io::Result<Self> {
        match rustix::fs::mkdirat(&self.0, name, Mode::RWXU) {
            Err(Errno::EXIST) => self.open_subdir(name),
            Err(error) => Err(error.into()),
            Ok(()) => {
                let subdir = self.open_subdir(name)?;
                // Preserve the setgid bit, which propagates the group of a shared volume.
                let mode = Mode::from_raw_mode(rustix::fs::fstat(&subdir.0)?.st_mode);
                rustix::fs::fchmod(&subdir.0, mode | Mode::from_raw_mode(0o755))?;
                Ok(subdir)
            }
        }
    }

    /// Opens a regular file in this directory for reading, without following symlinks.
    pub fn open_file(&self, name: &str) -> io::Result<File> {
        // Without `NONBLOCK`, opening a FIFO would block until it has a writer.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = File::from(rustix::fs::openat(&self.0, name, flags, Mode::empty())?);
        if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    /// Returns the metadata that identifies a file's current version, or `None` if it is not a regular file.
    pub fn file_stamp(&self, name: &str) -> io::Result<Option<FileStamp>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let metadata = File::from(rustix::fs::openat(&self.0, name, flags, Mode::empty())?).metadata()?;
        Ok(metadata.is_file().then(|| (&metadata).into()))
    }

    /// Writes a new version of a file under a temporary name.
    pub fn stage(
        &self,
        name: &OsStr,
        access: impl Into<FileAccess>,
        write: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<StagedFile<'_>> {
        let access = access.into();
        let temp_name = temp_name(name);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut file = File::from(rustix::fs::openat(&self.0, &temp_name, flags, Mode::RUSR | Mode::WUSR)?);
        let stamp = (&file.metadata()?).into();
        let mut staged =
            StagedFile { directory: self, temp_name, name: name.to_owned(), stamp, committed: false };
        write(&mut file)?;
        access.restore_owner(&file)?;
        // Set the mode after the owner, because `chown` clears permission bits.
        rustix::fs::fchmod(&file, Mode::from_raw_mode(access.mode))?;
        file.sync_all()?;
        staged.stamp = (&file.metadata()?).into();
        Ok(staged)
    }

    /// Returns the group that a file gets when this process creates it here.
    pub fn group_for_new_files(&self) -> io::Result<u32> {
        let directory = rustix::fs::fstat(&self.0)?;
        let is_inherited = Mode::from_raw_mode(directory.st_mode).contains(Mode::SGID);
        Ok(if is_inherited { directory.st_gid } else { rustix::process::getegid().as_raw() })
    }

    /// Creates a temporary subdirectory for validating a new version of one file. It contains the new
    /// version, and symlinks to all other entries of this directory.
    pub fn create_validation_dir(
        &self,
        name: &str,
        access: FileAccess,
        write: impl FnOnce(&mut File) -> io::Result<()>,
    ) -> io::Result<ValidationDirectory<'_>> {
        let validation_dir = ValidationDirectory { parent: self, name: temp_name(name.as_ref()) };
        rustix::fs::mkdirat(&self.0, &validation_dir.name, Mode::RWXU)?;
        let subdir = self.open_subdir(&validation_dir.name)?;
        // With mode 0711, a validation command that runs as another user can open the file, but cannot list
        // the directory.
        let mode = Mode::from_raw_mode(rustix::fs::fstat(&subdir.0)?.st_mode);
        rustix::fs::fchmod(&subdir.0, mode | Mode::from_raw_mode(0o711))?;
        for entry in Dir::read_from(&self.0)? {
            let entry = entry?;
            let other = entry.file_name().to_bytes();
            if ![&b"."[..], b"..", name.as_bytes()].contains(&other)
                && !other.starts_with(TEMP_PREFIX.as_bytes())
            {
                let target = [b"../", other].concat();
                rustix::fs::symlinkat(OsStr::from_bytes(&target), &subdir.0, entry.file_name())?;
            }
        }
        subdir.stage(OsStr::new(name), access, write)?.commit()?;
        Ok(validation_dir)
    }

    /// Removes a file. A missing file is not an error.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.unlink(name, AtFlags::empty())
    }

    /// Removes a subdirectory if it is empty, and otherwise does nothing.
    pub fn remove_dir_if_empty(&self, name: &str) -> io::Result<()> {
        match self.unlink(name, AtFlags::REMOVEDIR) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            result => result,
        }
    }

    /// Removes old temporary files left behind by a crash.
    pub fn remove_stale_temp_files(&self) -> io::Result<()> {
        self.remove_temp_files_if(|_, age| age > STALE_TEMP_FILE_AGE)
    }

    /// Removes the temporary files for `name` regardless of their age. No other program may be writing that
    /// file.
    pub fn remove_temp_files_for(&self, name: &str) -> io::Result<()> {
        let prefix = format!("{TEMP_PREFIX}{name}-");
        self.remove_temp_files_if(|temp_name, _| temp_name.starts_with(prefix.as_bytes()))
    }

    /// Removes the temporary files for which `is_abandoned(name, age)` returns `true`.
    fn remove_temp_files_if(&self, is_abandoned: impl Fn(&[u8], Duration) -> bool) -> io::Result<()> {
        let now = since_epoch();
        for entry in Dir::read_from(&self.0)? {
            let entry = entry?;
            let name = entry.file_name();
            if !name.to_bytes().starts_with(TEMP_PREFIX.as_bytes()) {
                continue;
            }
            let Ok(stat) = rustix::fs::statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
            let mtime = Duration::from_secs(u64::try_from(stat.st_mtime).unwrap_or_default());
            let kind = FileType::from_raw_mode(stat.st_mode);
            if matches!(kind, FileType::RegularFile | FileType::Directory)
                && is_abandoned(name.to_bytes(), now.saturating_sub(mtime))
            {
                self.remove_all(OsStr::from_bytes(name.to_bytes()))?;
            }
        }
        Ok(())
    }

    /// Removes a file, or a directory recursively.
    fn remove_all(&self, name: &OsStr) -> io::Result<()> {
        match self.unlink(name, AtFlags::empty()) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
            result => return result,
        }
        let subdir = self.open_subdir(name)?;
        for entry in Dir::read_from(&subdir.0)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if ![&b"."[..], b".."].contains(&name) {
                subdir.remove_all(OsStr::from_bytes(name))?;
            }
        }
        self.unlink(name, AtFlags::REMOVEDIR)
    }

    fn unlink(&self, name: impl AsRef<OsStr>, flags: AtFlags) -> io::Result<()> {
        match rustix::fs::unlinkat(&self.0, name.as_ref(), flags) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns a random temporary name for the file `name`.
fn temp_name(name: &OsStr) -> OsString {
    let mut temporary = OsString::from(TEMP_PREFIX);
    if name.len() <= MAX_ORIGINAL_NAME_LEN_IN_TEMP_NAME {
        temporary.push(name);
        temporary.push("-");
    }
    temporary.push(format!("{:016x}", fastrand::u64(..)));
    temporary
}

/// A fully written file that has not been renamed into place yet. Dropping it deletes the file.
#[derive(Debug)]
pub struct StagedFile<'a> {
    directory: &'a Directory,
    temp_name: OsString,
    name: OsString,
    stamp: FileStamp,
    committed: bool,
}

/// A temporary directory in which a new version of a file is validated. Dropping it deletes the directory.
#[derive(Debug)]
pub struct ValidationDirectory<'a> {
    parent: &'a Directory,
    pub name: OsString,
}

impl Drop for ValidationDirectory<'_> {
    fn drop(&mut self) {
        // Ignore errors. The cleanup of stale temporary files removes the directory later.
        let _ = self.parent.remove_all(&self.name);
    }
}

impl StagedFile<'_> {
    /// Renames the file into place. If syncing the directory fails, the file is in place but may not survive
    /// a power loss.
    pub fn commit(mut self) -> io::Result<FileStamp> {
        let directory = &self.directory.0;
        rustix::fs::renameat(directory, &self.temp_name, directory, &self.name)?;
        self.committed = true;
        match rustix::fs::fsync(directory) {
            // Some file systems do not support fsync on directories.
            Ok(()) | Err(Errno::INVAL) => Ok(self.stamp),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for StagedFile<'_> {
    fn drop(&mut self) {
        if !self.committed {
            // Ignore errors. The cleanup of stale temporary files removes the file later.
            let _ = self.directory.unlink(&self.temp_name, AtFlags::empty());
        }
    }
}

#[cfg(test)]
mod tests;
