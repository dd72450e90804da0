//! Decides when files must be read again, so that an unchanged file costs only one `stat` per housekeeping tick.

use std::{
    fs,
    io::ErrorKind,
    path::{self, Path, PathBuf},
    time::Duration,
};

use rustix::fs::statfs;
use tokio::time::{Instant, sleep_until};

use super::{FILE_POLL_INTERVAL, FileVersion, notifier, open_regular_file, run_poll};
use crate::housekeeping::HousekeepingTimer;

/// The first poll sees a change, the second reads the finished file, and the third confirms it.
const POLLS_PER_CHANGE: u8 = 3;

/// Unchanged files are still read this often, because a write through `mmap` may leave their metadata as it was.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(300);

/// The `statfs` types of tmpfs, overlayfs, ext4, XFS, Btrfs and ZFS. On these, `stat` is current and never waits
/// for a server.
const LOCAL_FILE_SYSTEMS: [u32; 6] =
    [0x0102_1994, 0x794c_7630, 0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1];

/// Compares the metadata of a set of files and directories between polls.
#[derive(Debug, Default)]
pub struct FileMonitor {
    paths: Vec<PathBuf>,
    /// The version of each path before the last poll, or `None` if metadata cannot be relied on.
    versions: Option<Vec<Option<FileVersion>>>,
    polls_since_change: u8,
    last_poll: Option<Instant>,
    timer: HousekeepingTimer,
    is_notified_of_changes: bool,
    tolerates_delay: bool,
    skips_notifications: bool,
}

impl FileMonitor {
    /// Creates a monitor for the configuration or the identity. In a pod, these are written by the sidecar itself or
    /// by the kubelet, which takes far longer to update a volume than a sidecar at rest takes to notice.
    pub fn for_injected_files() -> Self {
        Self { tolerates_delay: notifier::is_in_pod(), ..Self::default() }
    }

    /// Creates a monitor that checks every second, for files that may be too many for an inotify watch each.
    pub fn without_notifications() -> Self {
        Self { skips_notifications: true, ..Self::default() }
    }

    /// Waits until the next call of [`Self::needs_poll`] is due.
    pub async fn tick(&mut self) {
        if !self.is_notified_of_changes && !self.tolerates_delay {
            self.timer.stay_active();
        }
        match self.last_poll {
            None => {}
            Some(_) if self.is_settled() => drop(self.timer.tick().await),
            // A file counts as complete if two polls see the same version, so they must be a whole interval apart.
            Some(last_poll) => sleep_until(last_poll + FILE_POLL_INTERVAL).await,
        }
    }

    /// Returns `true` if the caller must read the files now.
    pub async fn needs_poll(&mut self, paths: Vec<PathBuf>) -> bool {
        let has_same_paths = paths == self.paths;
        let is_overdue =
            !paths.is_empty() && self.last_poll.is_none_or(|last| last.elapsed() >= MAX_POLL_INTERVAL);
        if has_same_paths && self.is_settled() && !is_overdue && self.versions == Some(versions_of(&paths)) {
            return false;
        }
        self.last_poll = Some(Instant::now());
        self.paths.clone_from(&paths);
        let may_watch = !self.skips_notifications;
        let inspect = move || {
            let is_reliable = paths.iter().all(|path| has_reliable_metadata(path));
            is_reliable
                .then(|| (may_watch && paths.iter().all(|path| notifier::watch(path)), versions_of(&paths)))
        };
        let (is_watched, versions) = run_poll(inspect).await.flatten().unzip();
        self.is_notified_of_changes = is_watched == Some(true);
        let is_unchanged = has_same_paths && versions.is_some() && versions == self.versions;
        self.polls_since_change = if is_unchanged { self.polls_since_change.saturating_add(1) } else { 1 };
        self.versions = versions;
        true
    }

    /// Makes the next tick poll the files, as if they had just changed.
    pub fn poll_again(&mut self) {
        self.polls_since_change = 1;
    }

    fn is_settled(&self) -> bool {
        self.polls_since_change >= POLLS_PER_CHANGE
    }
}

pub(super) fn versions_of(paths: &[impl AsRef<Path>]) -> Vec<Option<FileVersion>> {
    paths.iter().map(|path| fs::metadata(path).ok().as_ref().map(FileVersion::new)).collect()
}

/// Returns `true` if reading `path` gives the same result until its metadata changes. That is not so for a FIFO,
/// or while the process is out of file descriptors.
fn has_reliable_metadata(path: &Path) -> bool {
    let opened = if path.is_dir() { fs::read_dir(path).map(drop) } else { open_regular_file(path).map(drop) };
    opened.err().is_none_or(|error| is_missing(error.kind()))
        && path::absolute(path).is_ok_and(|path| path.ancestors().all(is_local_or_missing))
}

fn is_local_or_missing(path: &Path) -> bool {
    match statfs(path) {
        Ok(file_system) => LOCAL_FILE_SYSTEMS.contains(&(file_system.f_type as u32)),
        // A dangling link may point into any file system.
        Err(error) => is_missing(error.kind()) && !path.is_symlink(),
    }
}

fn is_missing(error: ErrorKind) -> bool {
    matches!(error, ErrorKind::NotFound | ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Returns the number of polls in the next ticks, which are a second apart.
    async fn count_polls(monitor: &mut FileMonitor, paths: &[&Path], ticks: u32) -> u32 {
        let mut polls = 0;
        for _ in 0..ticks {
            monitor.timer.stay_active();
            monitor.tick().await;
            polls += u32::from(monitor.needs_poll(paths.iter().map(PathBuf::from).collect()).await);
        }
        polls
    }

    #[tokio::test(start_paused = true)]
    async fn polls_right_after_each_kind_of_change_and_then_stops() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let [file, link, first, second] = ["file", "link", "1", "2"].map(|name| directory.path().join(name));
        let swap_link = |target: &Path| {
            fs::write(target, "same").unwrap();
            symlink(target, &link).unwrap();
            fs::rename(&link, &file).unwrap();
        };
        let changes: [(&str, &dyn Fn()); 6] = [
            ("missing at first", &|| ()),
            ("created", &|| fs::write(&file, "a").unwrap()),
            ("written in place", &|| fs::write(&file, "ab").unwrap()),
            ("replaced by a link", &|| swap_link(&first)),
            ("link swapped", &|| swap_link(&second)),
            ("removed", &|| fs::remove_file(&file).unwrap()),
        ];
        let mut monitor = FileMonitor::default();
        for (name, change) in changes {
            change();
            assert_eq!(count_polls(&mut monitor, &[&file], 3).await, 3, "{name}");
            assert_eq!(count_polls(&mut monitor, &[&file], 20).await, 0, "{name}");
        }
        assert_eq!(count_polls(&mut monitor, &[&link], 20).await, 3, "another path");
        assert_eq!(count_polls(&mut monitor, &[&link], 600).await, 2, "one poll every five minutes");
        assert_eq!(count_polls(&mut monitor, &[], 600).await, 3, "no paths");
    }

    #[tokio::test(start_paused = true)]
    async fn does_not_rest_without_notifications() {
        let start = Instant::now();
        let mut monitor = FileMonitor {
            last_poll: Some(start),
            polls_since_change: POLLS_PER_CHANGE,
            ..Default::default()
        };
        for _ in 0..10 {
            monitor.tick().await;
        }
        assert_eq!(start.elapsed(), 10 * FILE_POLL_INTERVAL);
    }

    #[tokio::test(start_paused = true)]
    async fn polls_every_second_if_metadata_is_unreliable() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        let dangling = directory.path().join("link");
        symlink("/proc/missing", &dangling).unwrap();
        for path in [Path::new("/proc/uptime"), Path::new("/proc/missing"), Path::new("/dev/null"), &dangling]
        {
            let start = Instant::now();
            assert_eq!(count_polls(&mut FileMonitor::default(), &[path], 10).await, 10, "{path:?}");
            assert_eq!(start.elapsed(), 9 * FILE_POLL_INTERVAL);
        }
    }
}
