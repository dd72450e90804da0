//! Reads files only after other processes have finished writing them. A partially written file may parse
//! successfully but mean something different.

use std::{
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use super::FILE_POLL_INTERVAL;
use crate::system::lease::has_writer;

/// At startup, a file that nobody has open for writing is read once it has been unchanged for this long.
const QUIET_PERIOD_WITHOUT_WRITER: Duration = Duration::from_millis(50);

/// Like [`QUIET_PERIOD_WITHOUT_WRITER`], but used if it is unknown whether the file is open for writing.
const QUIET_PERIOD_IF_WRITER_UNKNOWN: Duration = Duration::from_millis(200);

/// Metadata that identifies a version of a file without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileVersion {
    device: u64,
    inode: u64,
    length: u64,
    /// Modification time as seconds and nanoseconds.
    mtime: (i64, i64),
    /// Status change time. Unlike `mtime`, it cannot be reset to the previous version's value.
    ctime: (i64, i64),
}

/// Reads a set of related files once they have stopped changing between polls.
#[derive(Debug, Default)]
pub struct StableReader {
    /// The versions seen by the last poll, or `None` before the first one.
    last_polled_versions: Option<Vec<Option<FileVersion>>>,
    is_startup: bool,
}

impl StableReader {
    /// Returns a reader for files that are needed at startup. A script may have just written them, so the
    /// first read waits briefly for them to settle instead of waiting for the next poll.
    pub fn for_startup() -> Self {
        Self { last_polled_versions: None, is_startup: true }
    }

    /// Calls `read` if all files have stopped changing. Returns `None` if a file has changed since the last
    /// poll and may be incomplete. Files that were replaced atomically or are missing are read immediately.
    pub fn read<T>(&mut self, paths: &[impl AsRef<Path>], read: impl FnOnce() -> T) -> Option<T> {
        // Opening the file makes a network file system revalidate its cached attributes.
        let current_versions =
            || paths.iter().map(|path| open_regular_file(path.as_ref()).ok().map(|(_, version)| version));
        let seen: Vec<Option<FileVersion>> = current_versions().collect();
        let is_stable = |(index, seen): (usize, &Option<FileVersion>)| {
            let Some(seen) = seen else { return true };
            let previous =
                self.last_polled_versions.as_ref().map(|previous| previous.get(index).copied().flatten());
            let path = paths[index].as_ref();
            previous == Some(Some(*seen))
                || seen.is_fully_written(previous)
                || is_kubelet_managed(path)
                || self.is_startup && previous.is_none() && wait_until_quiet(path, seen)
        };
        let content = seen.iter().enumerate().all(is_stable).then(read);
        // Discard the result if a file changed during the read, because it may not match the others.
        let content = content.filter(|_| current_versions().eq(seen.iter().copied()));
        self.last_polled_versions = Some(seen);
        content
    }
}

impl FileVersion {
    pub fn from_metadata(metadata: &Metadata) -> io::Result<Self> {
        metadata.is_file().ok_or_else(|| io::Error::other("not a regular file"))?;
        Ok(Self::new(metadata))
    }

    pub(super) fn new(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            length: metadata.len(),
            mtime: (metadata.mtime(), metadata.mtime_nsec()),
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Returns `true` if the file is known to be fully written.
    ///
    /// That is the case if it was renamed into place, which makes its ctime newer than its mtime. On the
    /// first poll, it is also the case if the file is older than the poll interval.
    fn is_fully_written(&self, previous: Option<Option<Self>>) -> bool {
        match previous {
            Some(Some(previous)) if (previous.device, previous.inode) == (self.device, self.inode) => false,
            None if self.age() >= FILE_POLL_INTERVAL => true,
            _ => self.length > 0 && self.ctime > self.mtime,
        }
    }

    /// Returns the time since the file last changed. Returns zero if that time is in the future, as with a
    /// network file system whose clock is ahead.
    fn age(&self) -> Duration {
        let (seconds, nanoseconds) = self.ctime;
        let changed = Duration::new(seconds.try_into().unwrap_or(0), nanoseconds.try_into().unwrap_or(0));
        SystemTime::now().duration_since(UNIX_EPOCH + changed).unwrap_or_default()
    }
}

/// Opens a file only if it is a regular file. Opening a FIFO would block or disturb its writer.
pub fn open_regular_file(path: &Path) -> io::Result<(File, FileVersion)> {
    FileVersion::from_metadata(&fs::metadata(path)?)?;
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let version = FileVersion::from_metadata(&file.metadata()?)?;
    Ok((file, version))
}

/// Returns `false` also if the kernel does not tell, as for another user's file.
pub(super) fn is_open_for_writing(path: &Path) -> bool {
    open_regular_file(path).and_then(|(file, _)| has_writer(&file)).unwrap_or(false)
}

/// Waits until the file has gone unmodified for a short quiet period. Returns `false` if the file is empty or
/// open for writing. The caller must check that the file did not change during the wait.
fn wait_until_quiet(path: &Path, version: &FileVersion) -> bool {
    let period = match open_regular_file(path).and_then(|(file, _)| has_writer(&file)) {
        _ if version.length == 0 => return false,
        Ok(true) => return false,
        Ok(false) => QUIET_PERIOD_WITHOUT_WRITER,
        Err(_) => QUIET_PERIOD_IF_WRITER_UNKNOWN,
    };
    thread::sleep(period.saturating_sub(version.age()));
    true
}

/// Returns `true` if the path resolves through a `..`-prefixed directory, which the kubelet swaps atomically.
fn is_kubelet_managed(path: &Path) -> bool {
    let resolved = path.canonicalize().unwrap_or_default();
    resolved.components().any(|part| part.as_os_str().as_encoded_bytes().starts_with(b".."))
}

#[cfg(test)]
mod tests {
    use std::{io::Write, os::unix::fs::symlink, path::PathBuf};

    use super::*;

    struct Fixture {
        directory: tempfile::TempDir,
        reader: StableReader,
    }

    impl Fixture {
        fn new() -> Self {
            Self { directory: tempfile::tempdir().unwrap(), reader: StableReader::default() }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        fn append(&self, text: &str) {
            let file = File::options().create(true).append(true).open(self.path("file"));
            file.unwrap().write_all(text.as_bytes()).unwrap();
        }

        /// Replaces the file by renaming another one with an earlier mtime over it.
        fn replace(&self, text: &str) {
            fs::write(self.path("next"), text).unwrap();
            let mtime = SystemTime::now() - Duration::from_secs(1);
            File::options().write(true).open(self.path("next")).unwrap().set_modified(mtime).unwrap();
            fs::rename(self.path("next"), self.path("file")).unwrap();
        }

        fn poll(&mut self) -> Option<String> {
            let path = self.path("file");
            self.reader.read(&[&path], || fs::read_to_string(&path).unwrap_or_default())
        }
    }

    #[test]
    fn reads_file_unchanged_between_polls() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.poll().as_deref(), Some(""), "a missing file should be reported immediately");
        for part in ["a", "b", "c"] {
            fixture.append(part);
            assert_eq!(fixture.poll(), None, "{part}");
        }
        assert_eq!([fixture.poll(), fixture.poll()], [(); 2].map(|()| Some("abc".to_owned())));
        // Truncate and rewrite the same inode.
        fs::write(fixture.path("file"), "d").unwrap();
        assert_eq!([fixture.poll(), fixture.poll()], [None, Some("d".to_owned())]);
    }

    #[test]
    fn reads_renamed_file_immediately() {
        let mut fixture = Fixture::new();
        fixture.replace("first");
        assert_eq!(fixture.poll().as_deref(), Some("first"));
        fixture.replace("second");
        assert_eq!(fixture.poll().as_deref(), Some("second"));
        fixture.append(" and more");
        assert_eq!(fixture.poll(), None);
        // An editor may leave an empty file while it saves.
        fs::remove_file(fixture.path("file")).unwrap();
        fixture.append("");
        assert_eq!(fixture.poll(), None);
    }

    #[test]
    fn first_poll_reads_only_old_file() {
        let mut fixture = Fixture::new();
        fixture.append("text");
        let version = FileVersion::from_metadata(&fs::metadata(fixture.path("file")).unwrap()).unwrap();
        let ago = |seconds: i64| FileVersion {
            mtime: (version.mtime.0 - seconds, 0),
            ctime: (version.ctime.0 - seconds, 0),
            ..version
        };
        assert!(ago(3).is_fully_written(None));
        assert!(!ago(-3).is_fully_written(None), "the file server's clock is ahead");
        for milliseconds in [100, 300, 500] {
            let then = SystemTime::now() - Duration::from_millis(milliseconds);
            let then = then.duration_since(UNIX_EPOCH).unwrap();
            let then = (then.as_secs().try_into().unwrap(), then.subsec_nanos().into());
            let recent = FileVersion { mtime: then, ctime: then, ..version };
            assert!(
                !recent.is_fully_written(None),
                "changed {milliseconds} ms ago, regardless of second boundaries"
            );
        }
        assert!(
            !ago(3).is_fully_written(Some(None)),
            "the file appeared since the last poll, so its timestamp is wrong"
        );
        assert_eq!(fixture.poll(), None);
    }

    #[test]
    fn startup_reads_fresh_file_immediately() {
        let mut fixture = Fixture { reader: StableReader::for_startup(), ..Fixture::new() };
        fixture.append("a");
        assert_eq!(fixture.poll().as_deref(), Some("a"));
        fixture.append("b");
        assert_eq!(fixture.poll(), None, "a reload waits for the next poll");
    }

    #[test]
    fn startup_skips_file_with_open_writer() {
        let mut fixture = Fixture { reader: StableReader::for_startup(), ..Fixture::new() };
        let mut writer = File::create(fixture.path("file")).unwrap();
        writer.write_all(b"half").unwrap();
        assert_eq!(fixture.poll(), None);
    }

    #[test]
    fn waits_until_all_files_are_stable() {
        let directory = tempfile::tempdir().unwrap();
        let paths = ["a", "b"].map(|name| directory.path().join(name));
        let mut reader = StableReader::default();
        let mut poll = || reader.read(&paths, || ()).is_some();
        paths.iter().for_each(|path| fs::write(path, "1").unwrap());
        assert_eq!([poll(), poll()], [false, true]);
        fs::write(&paths[1], "22").unwrap();
        assert_eq!([poll(), poll()], [false, true]);
        let mut changing = StableReader::default();
        changing.read(&paths, || ());
        let changed = changing.read(&paths, || fs::write(&paths[0], "333").unwrap());
        assert_eq!(changed, None, "a file changed during the read");
    }

    #[test]
    fn reads_kubelet_update_immediately() {
        let mut fixture = Fixture::new();
        symlink("..data/file", fixture.path("file")).unwrap();
        for version in ["..1", "..2"] {
            fs::create_dir(fixture.path(version)).unwrap();
            fs::write(fixture.path(version).join("file"), version).unwrap();
            symlink(version, fixture.path("..new")).unwrap();
            fs::rename(fixture.path("..new"), fixture.path("..data")).unwrap();
            assert_eq!(fixture.poll().as_deref(), Some(version));
        }
    }

    #[test]
    fn does_not_open_fifo() {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        assert!(open_regular_file(&pipe).unwrap_err().to_string().contains("not a regular file"));
        assert_eq!(StableReader::default().read(&[&pipe], || 1), Some(1));
    }
}
