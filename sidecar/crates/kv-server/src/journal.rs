//! Journals the changes since the last snapshot, so that a crash loses few writes and resurrects no deleted key.
//!
//! Writes are asynchronous, so a change just before a crash can be lost. Each snapshot starts a new journal
//! file and removes the older ones. After a write failure, journaling stops until the next snapshot;
//! otherwise a full disk would get a new file for every change.

use std::{
    cell::{Cell, RefCell},
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    rc::Rc,
};

use gossip::{JournalWriter, Node, Now};
use tokio::{
    sync::Notify,
    task::{spawn_blocking, spawn_local},
};

use super::{
    directory::{SnapshotDir, new_journal_path},
    seal::{SealKey, seal},
};

/// Only the owner may read journals, because keys can be as sensitive as values.
const JOURNAL_FILE_MODE: u32 = 0o600;

/// A journal that exceeds both this size and that of the data triggers an early snapshot.
const EARLY_SNAPSHOT_JOURNAL_BYTES: usize = 16 << 20;
/// Maximum bytes queued for writing.
const MAX_QUEUED_BYTES: usize = 16 << 20;

#[derive(Default)]
pub(super) struct Journal {
    /// The directory that journals are written to, and its key. `None` if snapshots are disabled or another store has
    /// locked the directory.
    directory: RefCell<Option<(PathBuf, Option<SealKey>)>>,
    /// The journal file being appended to. It is created by the first change after a snapshot.
    current_file: RefCell<Option<JournalFile>>,
    /// Closed journal files whose changes are not in a completed snapshot yet.
    rotated_files: RefCell<Vec<PathBuf>>,
    queue: Rc<WriteQueue>,
    /// Notified when the journal is large enough to warrant an early snapshot.
    pub(super) snapshot_needed: Notify,
}

struct JournalFile {
    path: PathBuf,
    journal: JournalWriter,
    size_bytes: usize,
}

/// Journal data waiting to be written to disk.
#[derive(Default)]
struct WriteQueue {
    chunks: RefCell<Vec<JournalChunk>>,
    queued_bytes: Cell<usize>,
    is_writing: Cell<bool>,
    /// Set when data was dropped. Nothing more is written until the next snapshot.
    is_suspended: Cell<bool>,
}

struct JournalChunk {
    path: PathBuf,
    /// Whether this chunk creates the file.
    creates_file: bool,
    key: Option<SealKey>,
    bytes: Vec<u8>,
}

impl Journal {
    /// Switches to `directory`, or disables journaling if it is `None`.
    pub(super) fn set_directory(&self, directory: Option<&SnapshotDir>, node: &mut Node) {
        node.set_journaling(directory.is_some());
        self.rotate();
        let current = directory.map(|directory| (directory.path.to_owned(), directory.key.clone()));
        if self.directory.replace(current).map(|(path, _)| path).as_deref()
            != directory.map(|directory| &*directory.path)
        {
            // Forget the journals in the old directory so that they are never removed. No snapshot in that
            // directory includes their deletions.
            self.rotated_files.take();
        }
    }

    /// Queues the node's new deletions for writing. Call this after every change to the node.
    pub(super) fn record_deletions(&self, node: &mut Node, now: Now) {
        if node.has_pending_deletions() && self.append(node, now, Node::write_journal).is_none() {
            node.clear_pending_deletions();
        }
    }

    /// Queues one block of changed values for writing. Returns its size, or `None` if journaling is off.
    pub(super) fn record_values(&self, node: &mut Node, now: Now) -> Option<usize> {
        self.append(node, now, |node, journal, bytes| node.write_journal_values(now, journal, bytes))
    }

    /// Returns whether there is nothing that the last snapshot lacks.
    pub(super) fn is_empty(&self) -> bool {
        self.current_file.borrow().is_none() && self.rotated_files.borrow().is_empty()
    }

    fn append(
        &self,
        node: &mut Node,
        now: Now,
        write: impl FnOnce(&mut Node, &mut JournalWriter, &mut Vec<u8>),
    ) -> Option<usize> {
        let directory = self.directory.borrow();
        let (directory, key) = directory.as_ref().filter(|_| !self.queue.is_suspended.get())?;
        let mut current = self.current_file.borrow_mut();
        let mut bytes = Vec::new();
        let creates_file = current.is_none();
        let current = current.get_or_insert_with(|| JournalFile {
            path: new_journal_path(directory),
            journal: node.begin_journal(now, &mut bytes),
            size_bytes: 0,
        });
        write(node, &mut current.journal, &mut bytes);
        let size = bytes.len();
        current.size_bytes += size;
        if current.size_bytes > EARLY_SNAPSHOT_JOURNAL_BYTES.max(node.value_bytes()) {
            self.snapshot_needed.notify_one();
        }
        self.queue.push(JournalChunk { path: current.path.clone(), creates_file, key: key.clone(), bytes });
        Some(size)
    }

    /// Closes the current file. Call this when starting a snapshot, which covers all changes so far.
    pub(super) fn rotate(&self) {
        self.queue.is_suspended.set(false);
        self.rotated_files.borrow_mut().extend(self.current_file.take().map(|open| open.path));
    }

    /// Takes the paths of the closed journal files. Call this once a snapshot that includes their deletions
    /// is on disk.
    pub(super) fn take_rotated_files(&self) -> Vec<PathBuf> {
        self.rotated_files.take()
    }
}

impl WriteQueue {
    fn push(self: &Rc<Self>, chunk: JournalChunk) {
        let bytes = self.queued_bytes.get() + chunk.bytes.len();
        if bytes > MAX_QUEUED_BYTES {
            // The disk is stalled. Drop the chunk and suspend journaling until the next snapshot.
            self.is_suspended.set(true);
            return;
        }
        self.queued_bytes.set(bytes);
        self.chunks.borrow_mut().push(chunk);
        if !self.is_writing.replace(true) {
            drop(spawn_local(Rc::clone(self).flush()));
        }
    }

    async fn flush(self: Rc<Self>) {
        loop {
            let chunks = self.chunks.take();
            self.queued_bytes.set(0);
            if chunks.is_empty() {
                break;
            }
            // The task only fails during shutdown.
            let written = spawn_blocking(move || append(&chunks)).await.unwrap_or(Ok(()));
            if let Err(error) = written {
                self.is_suspended.set(true);
                // Drop the chunks queued in the meantime, since they would fail too.
                self.chunks.take();
                tracing::warn!(%error, "failed to write journal; changes will not be persisted until the next snapshot");
            }
        }
        self.is_writing.set(false);
    }
}

/// Appends the chunks to their files, with one write per file.
fn append(chunks: &[JournalChunk]) -> io::Result<()> {
    for chunks in chunks.chunk_by(|one, next| one.path == next.path) {
        let Some(first) = chunks.first() else { continue };
        let opened = File::options()
            .append(true)
            .create_new(first.creates_file)
            .mode(JOURNAL_FILE_MODE)
            .open(&first.path);
        let file = match opened {
            // The journal file was removed in the meantime, because a new snapshot includes its deletions.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !first.creates_file => continue,
            opened => opened?,
        };
        let bytes = chunks.iter().map(|chunk| &chunk.bytes[..]).collect::<Vec<_>>().concat();
        let original_len = file.metadata()?.len();
        if let Err(error) = write_chunk(&file, first.key.as_ref(), bytes) {
            // Roll back the partial write, removing the file if it is new.
            let rollback =
                if first.creates_file { fs::remove_file(&first.path) } else { file.set_len(original_len) };
            if let Err(error) = rollback {
                tracing::debug!(path = %first.path.display(), %error, "failed to roll back partial journal write");
            }
            return Err(error);
        }
    }
    Ok(())
}

fn write_chunk(mut file: &File, key: Option<&SealKey>, bytes: Vec<u8>) -> io::Result<()> {
    file.write_all(&seal(key, bytes)?)?;
    // The key of encrypted files does not outlive the machine, so they need not either.
    if key.is_none() { file.sync_data() } else { Ok(()) }
}
