//! Content sources for managed files. A store key or a source file is exposed as a stream of its current
//! content and later changes.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures::{
    StreamExt, future,
    stream::{self, BoxStream},
};
use sidecar_base::{
    problem::Problem,
    watched_file::{FileMonitor, FileVersion, StableReader, open_regular_file, redact_path},
};
use tokio::{sync::watch, task};

use super::readers::Readers;
use crate::{KeyListing, KvHandle, PrefixValues, PreviouslySeenKey, StoreClosed};
pub(super) use sidecar_base::watched_file::FILE_POLL_INTERVAL;

/// The part of the key-value store that managed files need. The returned streams never end.
pub trait KeyValueSource: Send + Sync + 'static {
    /// Streams the current value of `key`, then the latest value after each change. Yields `None` while the
    /// key does not exist.
    fn watch_key(&self, key: &str) -> BoxStream<'static, Option<Bytes>>;

    /// Streams a sorted list of up to `max_keys` keys with `prefix`, initially and after each change. If more
    /// keys exist, those in `known_keys` and those listed earlier take priority.
    fn watch_prefix(
        &self,
        prefix: &str,
        known_keys: Arc<[PreviouslySeenKey]>,
        max_keys: usize,
    ) -> BoxStream<'static, KeyListing>;

    /// Streams all keys with `prefix` and their values, initially and after each change.
    fn watch_values(&self, prefix: &str) -> BoxStream<'static, PrefixValues>;
}

impl KeyValueSource for KvHandle {
    fn watch_key(&self, key: &str) -> BoxStream<'static, Option<Bytes>> {
        let store = self.clone();
        let key = key.to_owned();
        let values = subscription_stream(async move { store.watch(&key).await });
        values.map(|value| value.map(Bytes::from_owner)).boxed()
    }

    fn watch_prefix(
        &self,
        prefix: &str,
        known_keys: Arc<[PreviouslySeenKey]>,
        max_keys: usize,
    ) -> BoxStream<'static, KeyListing> {
        let store = self.clone();
        let prefix = prefix.to_owned();
        subscription_stream(async move { store.watch_prefix(&prefix, known_keys, max_keys).await })
    }

    fn watch_values(&self, prefix: &str) -> BoxStream<'static, PrefixValues> {
        let store = self.clone();
        let prefix = prefix.to_owned();
        subscription_stream(async move { store.watch_values(&prefix).await })
    }
}

/// Converts a store subscription into a stream. If the store shuts down, the stream does not end but stays
/// pending. The sidecar is then about to exit or apply a new configuration.
fn subscription_stream<T: Clone + Send + Sync + 'static>(
    subscribe: impl Future<Output = Result<watch::Receiver<T>, StoreClosed>> + Send + 'static,
) -> BoxStream<'static, T> {
    let changes = async move {
        let mut values = subscribe.await.ok()?;
        values.mark_changed();
        Some(stream::unfold(values, |mut values| async move {
            values.changed().await.ok()?;
            let value = values.borrow_and_update().clone();
            Some((value, values))
        }))
    };
    stream::once(changes).flat_map(|changes| stream::iter(changes).flatten()).chain(stream::pending()).boxed()
}

/// The current state of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum SourceUpdate {
    Content(Bytes, Readers),
    /// The source does not exist.
    Missing(Problem),
    /// The source cannot be read.
    Unavailable(Problem),
}

/// A stream of a source's current content and later changes.
pub(super) type SourceStream = BoxStream<'static, SourceUpdate>;

/// Returns the problem of every key when no store is configured.
pub(super) fn no_store() -> Problem {
    Problem::new("no key-value store is configured", "add kv to the configuration")
}

/// Watches a store key. Without a store, the key is permanently missing.
pub(super) fn watch_key(values: Option<&Arc<dyn KeyValueSource>>, key: &str) -> SourceStream {
    let Some(values) = values else {
        return stream::once(future::ready(SourceUpdate::Unavailable(no_store())))
            .chain(stream::pending())
            .boxed();
    };
    let missing = Problem::new(
        format!("the store has no key {key}"),
        format!("create it with `sidecar conf put -i FILE {key}`"),
    );
    let to_update = move |value: Option<Bytes>| match value {
        Some(value) => SourceUpdate::Content(value, Readers::Everyone),
        None => SourceUpdate::Missing(missing.clone()),
    };
    values.watch_key(key).map(to_update).boxed()
}

/// The version of a file, or the error from reading its metadata.
type FileVersionResult = Result<FileVersion, String>;

/// Polls a group of files that must be read together.
struct FilePoller {
    paths: Vec<PathBuf>,
    /// Size limit per file. One extra byte is read to detect oversized files.
    max_size: u64,
    /// The file versions that were last emitted.
    last_versions: Vec<FileVersionResult>,
    reader: StableReader,
}

/// Polls a file every second, following symlinks, and reads up to `max_size + 1` bytes whenever it changes.
pub(super) fn watch_file(path: &str, max_size: u64) -> SourceStream {
    watch_files(&[path], max_size).flat_map(stream::iter).boxed()
}

/// Like [`watch_file`], for several files. Each item is a consistent snapshot, even while the kubelet swaps
/// their directory.
pub(super) fn watch_files(paths: &[&str], max_size: u64) -> BoxStream<'static, Vec<SourceUpdate>> {
    let monitor = FileMonitor::without_notifications();
    let paths = paths.iter().map(PathBuf::from).collect();
    let poller =
        FilePoller { paths, max_size, last_versions: Vec::new(), reader: StableReader::for_startup() };
    let contents = stream::unfold((monitor, poller), |(mut monitor, mut poller)| async move {
        loop {
            monitor.tick().await;
            if !monitor.needs_poll(poller.paths.clone()).await {
                continue;
            }
            // Use a blocking thread, because files can be large and a network file system may hang.
            let poll = task::spawn_blocking(move || (poller.read_if_changed(), poller));
            let (updates, next) = poll.await.ok()?;
            poller = next;
            if let Some(updates) = updates {
                return Some((updates, (monitor, poller)));
            }
        }
    });
    contents.chain(stream::pending()).boxed()
}

impl FilePoller {
    /// Reads the files if they have changed. Returns `None` if they are unchanged or still being written.
    fn read_if_changed(&mut self) -> Option<Vec<SourceUpdate>> {
        let read_version = |path: &PathBuf| {
            let metadata = fs::metadata(path).and_then(|metadata| FileVersion::from_metadata(&metadata));
            metadata.map_err(|error| error.to_string())
        };
        let versions: Vec<FileVersionResult> = self.paths.iter().map(read_version).collect();
        if versions == self.last_versions {
            return None;
        }
        let updates = || self.paths.iter().map(|path| read_source_file(path, self.max_size)).collect();
        let updates = self.reader.read(&self.paths, updates);
        if updates.is_some() {
            self.last_versions = versions;
        }
        updates
    }
}

fn read_source_file(path: &Path, max_size: u64) -> SourceUpdate {
    let content = open_regular_file(path).and_then(|(file, _)| {
        let readers = Readers::for_file(&file.metadata()?);
        let mut content = Vec::new();
        file.take(max_size.saturating_add(1)).read_to_end(&mut content)?;
        Ok(SourceUpdate::Content(content.into(), readers))
    });
    content.unwrap_or_else(|error| {
        let message = format!("failed to read {} ({error})", redact_path(&path.to_string_lossy()));
        match error.kind() {
            io::ErrorKind::NotFound => {
                SourceUpdate::Missing(Problem::new(message, "create it, or correct the path"))
            }
            _ => SourceUpdate::Unavailable(Problem::new(
                message,
                "make it a regular file that the sidecar may read",
            )),
        }
    })
}

#[cfg(test)]
mod tests {
    use std::{
        fs::File,
        os::unix::fs::symlink,
        time::{Duration, SystemTime},
    };

    use super::*;

    fn content(text: &'static str) -> Option<SourceUpdate> {
        Some(SourceUpdate::Content(Bytes::from_static(text.as_bytes()), Readers::Everyone))
    }

    #[tokio::test]
    async fn follows_kubelet_symlink_swap() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        for version in ["1", "2"] {
            fs::create_dir(at(&format!("..{version}"))).unwrap();
            fs::write(at(&format!("..{version}/key")), version).unwrap();
        }
        let mut contents = watch_file(at("key").to_str().unwrap(), 10);
        let Some(SourceUpdate::Missing(reason)) = contents.next().await else {
            panic!("file should be missing")
        };
        assert!(reason.message.contains("No such file"), "{reason}");
        symlink("..1", at("..data")).unwrap();
        symlink("..data/key", at("key")).unwrap();
        assert_eq!(contents.next().await, content("1"));
        symlink("..2", at("..new")).unwrap();
        fs::rename(at("..new"), at("..data")).unwrap();
        assert_eq!(contents.next().await, content("2"));
    }

    #[test]
    fn waits_for_file_to_stabilize() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let new_poller = |path: &Path, max_size| FilePoller {
            paths: vec![path.to_owned()],
            max_size,
            last_versions: Vec::new(),
            reader: StableReader::default(),
        };
        let write = |text: &str| fs::write(&path, text).unwrap();
        let mut poller = new_poller(&path, 10);
        let mut poll = || poller.read_if_changed().and_then(|mut updates| updates.pop());
        write("hal");
        assert_eq!(poll(), None);
        write("whole");
        assert_eq!([poll(), poll(), poll()], [None, content("whole"), None]);
        let mut poller = new_poller(&path, 3);
        let updates = [poller.read_if_changed(), poller.read_if_changed()]
            .map(|updates| updates.and_then(|mut updates| updates.pop()));
        assert_eq!(updates, [None, content("whol")], "one extra byte reveals an oversized file");
        assert!(matches!(
            new_poller(directory.path(), 3).read_if_changed().as_deref(),
            Some([SourceUpdate::Unavailable(_)])
        ));
    }

    #[tokio::test]
    async fn detects_change_with_same_size_and_mtime() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let write = |text: &str| {
            fs::write(&path, text).unwrap();
            let times =
                fs::FileTimes::new().set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(315_532_800));
            File::options().write(true).open(&path).unwrap().set_times(times).unwrap();
        };
        write("old");
        let mut contents = watch_file(path.to_str().unwrap(), 10);
        assert_eq!(contents.next().await, content("old"));
        write("new");
        let next = tokio::time::timeout(Duration::from_secs(60), contents.next()).await;
        assert_eq!(next.unwrap(), content("new"));
    }

    #[tokio::test]
    async fn missing_store_is_reported_once() {
        let mut contents = watch_key(None, "/a");
        assert!(
            matches!(contents.next().await, Some(SourceUpdate::Unavailable(reason)) if reason.remedy.contains("add kv"))
        );
        assert!(futures::poll!(contents.next()).is_pending());
    }
}
