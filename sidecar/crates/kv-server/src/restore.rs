//! Builds nodes from snapshots, at startup and when the store's settings or group change.

use std::io::{self, Write};

use gossip::{Node, NodeSettings, Now, SnapshotError, SnapshotMerge, SnapshotReader};
use sidecar_base::disk;
use tokio::task::spawn_blocking;

use super::{
    directory::SnapshotDir,
    seal::{SealKey, seal},
};

/// Only the owner may read snapshots, because values may be secrets.
pub(super) const SNAPSHOT_FILE_MODE: u32 = 0o600;

/// Restores a node from all of the group's data in `directory`: the latest snapshot, previously rejected
/// snapshots and the journals. Returns an empty node if there is none.
pub(super) fn restore(directory: &SnapshotDir, settings: &NodeSettings, now: Now) -> Node {
    let mut node = None;
    for path in directory.snapshots() {
        let result = directory.open_file(&path).and_then(|file| match &mut node {
            None => {
                node = Some(Node::restore(settings.clone(), now, file)?);
                Ok(0)
            }
            Some(node) => {
                let mut reader = SnapshotReader::open(file)?;
                let mut merge = SnapshotMerge::default();
                while let Some(part) = reader.next_block()? {
                    node.merge_snapshot_block(now, &part, &mut merge)?;
                }
                // Count entries below the low watermark as not loaded, so that the snapshot file is kept. The
                // group may have deleted those entries, but this file could also be their only copy.
                Ok(merge.below_watermark + merge.store_full)
            }
        });
        directory.record_snapshot_load(path, result);
    }
    let has_snapshot = node.is_some();
    for path in directory.journals() {
        let node = node.get_or_insert_with(|| Node::new(settings.clone(), now));
        let result = directory.open_file(&path).and_then(|file| node.apply_journal(now, file));
        directory.record_journal_load(path, result);
    }
    if let Some(node) = node.as_ref().filter(|_| has_snapshot) {
        let directory = directory.path.display();
        tracing::info!(%directory, keys = node.status(now).keys, "restored key-value store from snapshot");
    }
    node.unwrap_or_else(|| Node::new(settings.clone(), now))
}

/// Merges the data of `other` into `node`. Both must have the same settings.
pub(super) fn merge_node(node: &mut Node, other: &Node, now: Now) -> Result<(), SnapshotError> {
    let mut bytes = Vec::new();
    write_full_snapshot(other, now, None, &mut bytes)?;
    let mut reader = SnapshotReader::open(bytes.as_slice())?;
    let mut merge = SnapshotMerge::default();
    while let Some(part) = reader.next_block()? {
        node.merge_snapshot_block(now, &part, &mut merge)?;
    }
    Ok(())
}

/// Saves the previous group's node to `directory`, then restores a node for `settings` from there.
pub(super) async fn switch_group(
    previous: Node,
    settings: NodeSettings,
    now: Now,
    directory: &SnapshotDir,
) -> io::Result<Node> {
    run_blocking(directory, move |directory| {
        let save = || {
            directory.prepare_for_save()?;
            disk::replace(&directory.snapshot_path(), SNAPSHOT_FILE_MODE, |file| {
                write_full_snapshot(&previous, now, directory.key.as_ref(), file)
            })?;
            directory.remove_superseded_files(Vec::new());
            io::Result::Ok(())
        };
        if let Err(error) = save() {
            tracing::error!(%error, "failed to save the previous group's data; keeping its last snapshot");
        }
        // The data of both groups may not fit into memory together.
        drop(previous);
        restore(directory, &settings, now)
    })
    .await
}

/// Runs a disk operation on a blocking thread. Only fails during shutdown.
pub(super) async fn run_blocking<T: Send + 'static>(
    directory: &SnapshotDir,
    operation: impl FnOnce(&SnapshotDir) -> T + Send + 'static,
) -> io::Result<T> {
    let directory = directory.clone();
    spawn_blocking(move || operation(&directory)).await.map_err(io::Error::other)
}

fn write_full_snapshot(
    node: &Node,
    now: Now,
    key: Option<&SealKey>,
    output: &mut impl Write,
) -> io::Result<()> {
    let mut snapshot = node.begin_snapshot(now);
    loop {
        let mut part = Vec::new();
        // The node cannot change during this loop, so the snapshot cannot become outdated.
        let complete = node.write_snapshot(&mut snapshot, &mut part).map_err(io::Error::other)?;
        output.write_all(&seal(key, part)?)?;
        if complete {
            return Ok(());
        }
    }
}
