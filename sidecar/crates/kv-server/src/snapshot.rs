//! Writes and merges snapshots while the store is serving.
//!
//! A snapshot goes to a temporary file, which replaces the old one once complete. The node serializes it
//! incrementally between requests and a blocking thread does the I/O, so the store thread never waits for the
//! disk.

use std::{
    io::{self, Read, Write},
    path::Path,
    rc::Rc,
};

use gossip::{SnapshotError, SnapshotMerge, SnapshotOutdated, SnapshotReader};
use sidecar_base::disk;
use tokio::{
    sync::mpsc,
    task::{spawn_blocking, yield_now},
};

use super::{
    directory::SnapshotDir,
    local::LocalStore,
    restore::{SNAPSHOT_FILE_MODE, run_blocking},
    seal::seal,
};

/// Capacity of the channel to or from the I/O thread, in snapshot blocks of up to 64 KiB or one large value.
const MAX_QUEUED_BLOCKS: usize = 2;

type OpenReader = fn(Box<dyn Read>) -> Result<SnapshotReader<Box<dyn Read>>, SnapshotError>;

/// Merges all of the group's data in `directory` into the running store. Files are read on a blocking thread.
pub(super) async fn merge_directory_into_store(
    local: &Rc<LocalStore>,
    directory: &SnapshotDir,
) -> io::Result<()> {
    for path in run_blocking(directory, SnapshotDir::snapshots).await? {
        let result = merge_file(local, directory, &path, SnapshotReader::open).await;
        run_blocking(directory, move |directory| directory.record_snapshot_load(path, result)).await?;
    }
    for path in run_blocking(directory, SnapshotDir::journals).await? {
        let result = merge_file(local, directory, &path, SnapshotReader::open_journal).await.map(drop);
        run_blocking(directory, move |directory| directory.record_journal_load(path, result)).await?;
    }
    Ok(())
}

/// Merges one file, and returns the number of values that did not fit.
async fn merge_file(
    local: &Rc<LocalStore>,
    directory: &SnapshotDir,
    path: &Path,
    open_reader: OpenReader,
) -> Result<usize, SnapshotError> {
    let (sender, mut read) = mpsc::channel(MAX_QUEUED_BLOCKS);
    let (directory, path) = (directory.clone(), path.to_owned());
    let reading = spawn_blocking(move || {
        let mut reader = open_reader(directory.open_file(&path)?)?;
        while let Some(block) = reader.next_block()? {
            // Sending only fails after a merge error, which the receiving side reports.
            if sender.blocking_send(block).is_err() {
                break;
            }
        }
        Ok(())
    });
    let mut merged = Ok(());
    let mut merge = SnapshotMerge::default();
    while merged.is_ok()
        && let Some(block) = read.recv().await
    {
        merged = local.node().merge_snapshot_block(local.now(), &block, &mut merge);
        local.on_node_changed();
        yield_now().await;
    }
    drop(read);
    let read = reading.await.unwrap_or_else(|error| Err(io::Error::other(error).into()));
    // Do not count entries below the low watermark as lost. The store that wrote this file replicated them to
    // this group, so the group must have deleted them since.
    merged.and(read).map(|()| merge.store_full)
}

/// Writes a snapshot of the node. A key that changes in the meantime is saved with either its old or its new
/// value.
pub(super) async fn save(local: &Rc<LocalStore>, directory: &SnapshotDir) -> io::Result<()> {
    run_blocking(directory, SnapshotDir::prepare_for_save).await??;
    local.journal.rotate();
    while try_save(local, directory).await?.is_err() {}
    let journals = local.journal.take_rotated_files();
    run_blocking(directory, move |directory| directory.remove_superseded_files(journals)).await
}

async fn try_save(
    local: &Rc<LocalStore>,
    directory: &SnapshotDir,
) -> io::Result<Result<(), SnapshotOutdated>> {
    let (path, key) = (directory.snapshot_path(), directory.key.clone());
    let (sender, mut receiver) = mpsc::channel::<Option<Vec<u8>>>(MAX_QUEUED_BLOCKS);
    let writing = spawn_blocking(move || {
        disk::replace(&path, SNAPSHOT_FILE_MODE, |file| {
            // `None` marks the end. If the channel closes before that, the snapshot is incomplete and the old
            // file is kept.
            while let Some(block) = receiver.blocking_recv().ok_or(io::ErrorKind::Interrupted)? {
                file.write_all(&seal(key.as_ref(), block)?)?;
            }
            Ok(())
        })
    });
    let mut snapshot = local.node().begin_snapshot(local.now());
    loop {
        let mut block = Vec::new();
        let complete = match local.node().write_snapshot(&mut snapshot, &mut block) {
            Ok(complete) => complete,
            Err(outdated) => return Ok(Err(outdated)),
        };
        // The receiver is only dropped after a write error, which is reported below.
        let writer_failed = sender.send(Some(block)).await.is_err();
        if complete || writer_failed {
            break;
        }
        yield_now().await;
    }
    let _ = sender.send(None).await;
    writing.await.map_err(io::Error::other)?.map(Ok)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt, sync::Arc};

    use gossip::{NodeSettings, WriteCondition};
    use tokio::task::LocalSet;

    use super::*;
    use crate::persisted_clock::PersistedClock;

    /// Returns the files in `directory` whose names start with `prefix`.
    fn files_with_prefix(directory: &Path, prefix: &str) -> Vec<fs::DirEntry> {
        let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap());
        entries.filter(|entry| entry.file_name().to_str().unwrap().starts_with(prefix)).collect()
    }

    #[tokio::test]
    async fn canceled_snapshot_keeps_existing_files() {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = temp_dir.path();
        let directory = SnapshotDir::acquire(path).unwrap();
        let settings =
            NodeSettings { group: "a".into(), max_size: 64 << 20, digest_key: [0; 16], boot_id: 1, seed: 1 };
        let clock = PersistedClock::open(&Arc::default(), None);
        let local = Rc::new(LocalStore::new(settings, None, clock, Arc::default()));
        let put = |key: &str, value: &[u8]| {
            local.node().put(local.now(), key.as_bytes(), value, WriteCondition::Always).unwrap();
        };
        let steps = async {
            local.journal.set_directory(Some(&directory), &mut local.node());
            put("deleted", b"1");
            save(&local, &directory).await.unwrap();
            let before = fs::read(directory.snapshot_path()).unwrap();
            local.node().delete(local.now(), b"deleted", WriteCondition::Always).unwrap();
            local.on_node_changed();
            let journal = || {
                files_with_prefix(path, "kv.journal.").pop().filter(|file| file.metadata().unwrap().len() > 0)
            };
            while journal().is_none() {
                yield_now().await;
            }
            (0..100).for_each(|number| put(&number.to_string(), &[7; 1 << 18]));
            let mut saving = Box::pin(save(&local, &directory));
            while files_with_prefix(path, "..new-").is_empty() {
                assert!(futures::poll!(&mut saving).is_pending());
                yield_now().await;
            }
            drop(saving);
            while !files_with_prefix(path, "..new-").is_empty() {
                yield_now().await;
            }
            assert!(
                fs::read(directory.snapshot_path()).unwrap() == before,
                "a partial snapshot replaced the previous one"
            );
            let files = [journal().unwrap().metadata(), fs::metadata(directory.snapshot_path())];
            for file in files {
                assert_eq!(
                    file.unwrap().permissions().mode() & 0o777,
                    0o600,
                    "values and keys may be secrets"
                );
            }
            save(&local, &directory).await.unwrap();
            assert!(journal().is_none(), "the snapshot should supersede the journal");
        };
        LocalSet::new().run_until(steps).await;
    }
}
