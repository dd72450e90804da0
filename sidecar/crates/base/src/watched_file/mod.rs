//! Hot reloading of files referenced by the configuration. Each file is read with a size limit and parsed
//! into a snapshot.
//!
//! Files are checked by path, because a Secret volume is updated by swapping symlinks instead of
//! by writing. A file is not read while it is being written. One that stays invalid or unreadable is logged once.
//! If it lists who is admitted, only its valid entries then count. Otherwise, its previous contents stay in use.

mod monitor;
mod notifier;
mod set;
mod stable;

use std::{
    fs::File,
    io::{self, Read},
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::Guard;
use sha2::{Digest, Sha256};
use tokio::{
    sync::Semaphore,
    task::spawn_blocking,
    time::{MissedTickBehavior, interval, timeout},
};

pub use self::{
    monitor::FileMonitor,
    set::{POLLS_UNTIL_BROKEN, ReloadFailure, WatchedFiles, reload_failures},
    stable::{FileVersion, StableReader, open_regular_file},
};
use crate::problem::Problem;

type Result<T, E = Problem> = std::result::Result<T, E>;

/// How often files are polled, and how long a file must be unchanged before it is read.
pub const FILE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a poll waits for other polls to finish. After that, it runs alongside them.
const MAX_TURN_WAIT: Duration = Duration::from_millis(20);

thread_local! {
    /// Makes the polls of a runtime take turns. They are due at the same time, so each would otherwise keep a
    /// blocking thread of its own alive.
    static POLL_TURN: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// A value that can be parsed from a file.
pub trait FileContent: Sized {
    /// Maximum file size in bytes.
    const MAX_BYTES: u64;

    /// Parses the file's contents. `path` is only used in error messages.
    fn parse(path: &str, bytes: &[u8]) -> Result<Self>;

    /// Returns the value that admits only the valid entries of a broken file. An unreadable file has no `bytes`.
    /// Returns `None` if the file admits nobody but identifies the sidecar, so that it keeps its previous value.
    fn salvage(bytes: &[u8]) -> Option<Self>;
}

/// A file and the value that was parsed from it.
#[derive(Debug)]
pub struct WatchedFile<T>(WatchedFiles<T, [u8; 32]>);

impl<T: FileContent> WatchedFile<T> {
    /// Loads the file, which must be valid.
    pub fn load(path: &str) -> Result<Self> {
        let bytes = read(path, T::MAX_BYTES)?;
        let value = T::parse(path, &bytes)?;
        Ok(Self(WatchedFiles::new(vec![path.to_owned()], value, sha256_digest(&bytes))))
    }

    pub fn path(&self) -> &str {
        &self.0.paths[0]
    }

    pub fn current(&self) -> Guard<Arc<T>> {
        self.0.value.load()
    }

    /// Polls the file, and returns the new value or the reason that it is broken. Returns `None`
    /// if the file is unchanged or still being written.
    pub fn refresh(&self) -> Option<Result<Arc<T>>> {
        let path = self.path();
        let read = || read_with_display_name(|path| path, path, T::MAX_BYTES);
        let salvage = |bytes: Option<&Vec<u8>>| T::salvage(bytes.map(Vec::as_slice).unwrap_or_default());
        self.0.refresh(read, |bytes| sha256_digest(bytes), |bytes| T::parse(path, bytes), salvage)
    }
}

/// Returns the number and trimmed text of each line that is neither empty nor a comment.
pub fn entry_lines<'a>(path: &str, bytes: &'a [u8]) -> impl Iterator<Item = Result<(usize, &'a str)>> {
    let lines = (1..).zip(bytes.split(|byte| *byte == b'\n')).map(move |(number, line)| {
        let not_utf8 = |_| Problem::new(format!("line {number} of {path} is not UTF-8"), "save it as UTF-8");
        Ok((number, str::from_utf8(line).map_err(not_utf8)?.trim()))
    });
    lines.filter(|line| !matches!(line, Ok((_, text)) if text.is_empty() || text.starts_with('#')))
}

/// The UTF-8 byte order mark, which Windows editors add. No key or password starts with it.
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// Reads a file of at most `max_bytes` and strips any byte order mark.
pub fn read(path: &str, max_bytes: u64) -> Result<Vec<u8>> {
    read_with_display_name(redact_path, path, max_bytes)
}

/// Like [`read`], but `display_name` determines how the path appears in errors.
fn read_with_display_name(display_name: fn(&str) -> &str, path: &str, max_bytes: u64) -> Result<Vec<u8>> {
    match read_limited(path.as_ref(), max_bytes) {
        Err(error) => {
            let message = format!("{} cannot be read: {error}", display_name(path));
            Err(Problem::new(message, "correct the path or the file's permissions"))
        }
        Ok(bytes) if bytes.len() as u64 > max_bytes => {
            let message = format!("{path} has more than {max_bytes} bytes");
            Err(Problem::new(message, "reduce the size of the file"))
        }
        Ok(bytes) => Ok(match bytes.strip_prefix(UTF8_BOM) {
            Some(text) => text.to_vec(),
            None => bytes,
        }),
    }
}

/// File extensions that identify a configured value as a path, as opposed to a key or password that was
/// pasted by mistake.
const KNOWN_EXTENSIONS: [&str; 7] = [".crt", ".json", ".key", ".pem", ".txt", ".yaml", ".yml"];

/// Returns a path that is safe for messages. A value that does not look like a path is hidden, because it may
/// be a key that was pasted by mistake.
pub fn redact_path(path: &str) -> &str {
    let looks_like_path =
        path.starts_with(['/', '.']) || KNOWN_EXTENSIONS.iter().any(|extension| path.ends_with(extension));
    let is_path = looks_like_path && !path.contains('\n') || Path::new(path).exists();
    if is_path { path } else { "the configured file" }
}

/// Reads up to `max_bytes + 1` bytes, so that the caller can detect an oversized file. Follows symlinks.
pub fn read_limited(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::with_capacity(file.metadata()?.len().min(max_bytes) as usize);
    file.take(max_bytes.saturating_add(1)).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Calls `poll` immediately and then whenever one of `paths` may have changed, until the future is dropped.
pub async fn poll_on_change(paths: impl Fn() -> Vec<PathBuf>, mut poll: impl FnMut() + Send + 'static) {
    let mut monitor = FileMonitor::default();
    loop {
        monitor.tick().await;
        if monitor.needs_poll(paths()).await {
            let Some(((), next)) = run_poll(move || (poll(), poll)).await else { return };
            poll = next;
            if set::has_pending_changes() {
                monitor.poll_again();
            }
        }
    }
}

/// Calls `poll` immediately and then every second, until it returns `Break`.
pub async fn poll_until(mut poll: impl FnMut() -> ControlFlow<()> + Send + 'static) {
    let mut ticks = interval(FILE_POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match run_poll(move || (poll(), poll)).await {
            Some((ControlFlow::Continue(()), next)) => poll = next,
            _ => return,
        }
    }
}

/// Runs `poll` on a blocking thread, because a network file system or a FIFO must not stall other tasks. Returns
/// `None` if it panics or the runtime is shutting down.
pub async fn run_poll<T: Send + 'static>(poll: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let _turn = timeout(MAX_TURN_WAIT, POLL_TURN.with(Arc::clone).acquire_owned()).await;
    spawn_blocking(poll).await.ok()
}

/// Returns a SHA-256 digest, which detects changes without revealing the contents.
pub fn sha256_digest(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::symlink,
        sync::{
            atomic::{AtomicU32, Ordering},
            mpsc,
        },
    };

    use tokio::time::sleep;

    use super::*;

    #[derive(Debug)]
    struct Number(u32);

    impl FileContent for Number {
        const MAX_BYTES: u64 = 8;

        fn parse(path: &str, bytes: &[u8]) -> Result<Self> {
            let number = std::str::from_utf8(bytes).ok().and_then(|text| text.trim().parse().ok());
            number.map(Self).ok_or_else(|| Problem::new(format!("{path} has no number"), "write one"))
        }

        fn salvage(bytes: &[u8]) -> Option<Self> {
            (bytes != b"keep").then_some(Self(0))
        }
    }

    /// Polls until a change is settled and describes the outcome: unchanged, the new number, or the error's remedy.
    fn refresh(file: &WatchedFile<Number>) -> String {
        match (0..=POLLS_UNTIL_BROKEN).find_map(|_| file.refresh()) {
            None => "as it was".to_owned(),
            Some(Ok(number)) => number.0.to_string(),
            Some(Err(problem)) => problem.remedy,
        }
    }

    #[test]
    fn reloads_valid_and_reports_invalid_once() {
        let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let path = file.to_str().unwrap();
        fs::write(path, "1").unwrap();
        let watched = WatchedFile::<Number>::load(path).unwrap();
        for (text, logged, current) in [
            (Some("1"), "as it was", 1),
            (Some("2"), "2", 2),
            (Some("keep"), "write one", 2),
            (Some("x"), "write one", 0),
            (Some("x"), "as it was", 0),
            (Some("123456789"), "reduce the size of the file", 0),
            (Some("2"), "2", 2),
            (None, "correct the path or the file's permissions", 0),
            (None, "as it was", 0),
            (Some("3"), "3", 3),
        ] {
            let _ = text.map_or_else(|| fs::remove_file(path), |text| fs::write(path, text));
            assert_eq!((refresh(&watched).as_str(), watched.current().0), (logged, current), "{text:?}");
        }
    }

    #[test]
    fn ignores_partially_written_file() {
        let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let path = file.to_str().unwrap();
        fs::write(path, "1").unwrap();
        let watched = WatchedFile::<Number>::load(path).unwrap();
        for part in ["2", "23", "234"] {
            fs::write(path, part).unwrap();
            assert!(watched.refresh().is_none() && watched.current().0 == 1, "{part}");
        }
        assert!(watched.refresh().is_some() && watched.current().0 == 234);
    }

    #[test]
    fn waits_for_writer_but_not_forever() {
        for keeps_changing in [false, true] {
            let (writer, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
            fs::write(&path, "1").unwrap();
            let watched = WatchedFile::<Number>::load(path.to_str().unwrap()).unwrap();
            let _open_writer = (!keeps_changing).then_some(writer);
            fs::write(&path, "2").unwrap();
            let polls = (0..40).position(|poll| {
                if keeps_changing {
                    fs::write(&path, if poll % 2 == 0 { "2\n" } else { "2" }).unwrap();
                }
                watched.refresh().is_some()
            });
            assert!(polls.is_some_and(|polls| polls >= 30), "{polls:?}");
            assert_eq!(watched.current().0, 2);
        }
    }

    #[test]
    fn unchanged_file_survives_read_errors() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let files = WatchedFiles::new(vec![path.to_str().unwrap().to_owned()], 1, 1);
        let read = || Err::<u32, _>(Problem::new("too many open files", ""));
        for _ in 0..2 * POLLS_UNTIL_BROKEN {
            assert!(files.refresh(read, |number| *number, |number| Ok(*number), |_| Some(0)).is_none());
        }
        assert_eq!(**files.value.load(), 1);
    }

    #[test]
    fn reloads_after_symlink_swap() {
        let directory = tempfile::tempdir().unwrap();
        let path_of = |name: &str| directory.path().join(name);
        for number in ["1", "2"] {
            fs::create_dir(path_of(number)).unwrap();
            fs::write(path_of(number).join("file"), number).unwrap();
        }
        symlink("1", path_of("data")).unwrap();
        symlink("data/file", path_of("file")).unwrap();
        let watched = WatchedFile::<Number>::load(path_of("file").to_str().unwrap()).unwrap();
        symlink("2", path_of("new")).unwrap();
        fs::rename(path_of("new"), path_of("data")).unwrap();
        assert_eq!(refresh(&watched), "2");
    }

    #[test]
    fn strips_leading_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (written, expected) in [("\u{feff}secret\n", "secret\n"), ("a\u{feff}", "a\u{feff}"), ("", "")] {
            fs::write(file.path(), written).unwrap();
            assert_eq!(read(file.path().to_str().unwrap(), 20).unwrap(), expected.as_bytes());
        }
    }

    #[test]
    fn enforces_size_limit() {
        for (max_bytes, expected) in [(0, 1), (5, 6), (u64::MAX, 10)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(file.path(), "0123456789").unwrap();
            assert_eq!(read_limited(file.path(), max_bytes).unwrap().len(), expected);
        }
        assert!(read("/dev/zero", 1 << 20).unwrap_err().message.contains("more than 1048576 bytes"));
        assert!(read("/nowhere", 1).unwrap_err().message.contains("/nowhere cannot be read: "));
    }

    #[test]
    fn redacts_key_given_as_path() {
        let key = "-----BEGIN PRIVATE KEY-----\nMC4CAQAw\n-----END PRIVATE KEY-----\n";
        for secret in [key, &key.repeat(100), "/+hunter2\n", "hunter2/+=="] {
            let problem = read(secret, 1).unwrap_err().to_string();
            assert!(problem.starts_with("the configured file cannot be read: "), "{problem}");
        }
        for path in ["./none", "none.pem"] {
            assert!(read(path, 1).unwrap_err().message.starts_with(&format!("{path} cannot be read: ")));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn polls_immediately_then_every_second() {
        let polls = Arc::<AtomicU32>::default();
        let count = Arc::clone(&polls);
        let polling = poll_until(move || {
            count.fetch_add(1, Ordering::Relaxed);
            ControlFlow::Continue(())
        });
        let _ = timeout(Duration::from_millis(3_500), polling).await;
        assert_eq!(polls.load(Ordering::Relaxed), 4);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(polls.load(Ordering::Relaxed), 4, "polling should stop after the drop");
    }

    #[tokio::test(start_paused = true)]
    async fn polls_take_turns() {
        let running = Arc::<AtomicU32>::default();
        let overlaps = Arc::<AtomicU32>::default();
        let poll_once = || {
            let (running, overlaps) = (Arc::clone(&running), Arc::clone(&overlaps));
            poll_until(move || {
                overlaps.fetch_add(running.fetch_add(1, Ordering::SeqCst), Ordering::SeqCst);
                std::thread::sleep(Duration::from_millis(50));
                running.fetch_sub(1, Ordering::SeqCst);
                ControlFlow::Break(())
            })
        };
        tokio::join!(poll_once(), poll_once(), poll_once());
        assert_eq!(overlaps.load(Ordering::SeqCst), 0);
    }

    #[tokio::test]
    async fn blocked_poll_does_not_stall_other_polls() {
        let (release, blocker) = mpsc::channel::<()>();
        let polling = tokio::spawn(poll_until(move || {
            let _ = blocker.recv();
            ControlFlow::Break(())
        }));
        tokio::spawn(poll_until(|| ControlFlow::Break(()))).await.unwrap();
        assert!(!polling.is_finished());
        drop(release);
        polling.await.unwrap();
    }
}
