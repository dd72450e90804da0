//! The journal of the changes since the last snapshot, in the format of a snapshot without an end block.
//!
//! Deletions are written as they happen, so that a crash cannot resurrect a key. Values follow later. If a write makes a
//! key expire sooner, the journal records the new expiry time at once, so that an older value expires then too.

use super::{
    kind,
    write::{BlockBuilder, SnapshotWriter},
};
use crate::{clock::Now, wire::WireEntry};

/// A journal that is being written.
#[derive(Debug)]
pub struct JournalWriter(SnapshotWriter);

/// A journaled deletion. If `item` has a TTL, the key is only deleted when that TTL expires.
pub(crate) struct JournalEntry<'a> {
    pub(crate) wire_entry: WireEntry<'a>,
    pub(crate) is_unacknowledged: bool,
    /// Other nodes may have seen the key, so it needs a tombstone.
    pub(crate) may_exist_on_peers: bool,
}

impl JournalWriter {
    /// Starts a journal by appending the header of `snapshot` to `output`.
    pub(crate) fn begin(snapshot: SnapshotWriter, group: &str, output: &mut Vec<u8>) -> Self {
        let mut journal = snapshot.with_keys_local_only_by_default();
        journal.write_header(group, output);
        Self(journal)
    }

    /// Returns the time from which the remaining TTLs of the next entries count.
    pub(crate) fn started_at(&self) -> Now {
        self.0.started_at
    }

    /// Appends values, whose remaining TTLs count from `now`.
    pub(crate) fn append_values(&mut self, now: Now, block: &BlockBuilder, output: &mut Vec<u8>) {
        self.0.started_at = now;
        self.0.write_entry_block(kind::WRITES, block, output);
    }

    /// Appends entries to the journal: first the deletions, then the expiry times.
    pub(crate) fn append<'a>(
        &mut self,
        entries: impl Iterator<Item = JournalEntry<'a>> + Clone,
        output: &mut Vec<u8>,
    ) {
        for kind in [kind::ENTRIES, kind::EXPIRY_TIMES] {
            let mut block = BlockBuilder::default();
            for entry in
                entries.clone().filter(|entry| entry.wire_entry.ttl.is_some() == (kind == kind::EXPIRY_TIMES))
            {
                if !block.entries.push(entry.wire_entry) {
                    self.0.write_entry_block(kind, &block, output);
                    block = BlockBuilder::default();
                    block.entries.push(entry.wire_entry);
                }
                block.set_last_entry_flags(entry.is_unacknowledged, entry.may_exist_on_peers);
            }
            self.0.write_entry_block(kind, &block, output);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{Node, NodeSettings, SnapshotError, WriteCondition};

    fn at(seconds: u64) -> Now {
        Now { wall_millis: 1_800_000_000_000 + seconds * 1000, monotonic: Duration::from_secs(seconds) }
    }

    fn settings(group: &str, boot_id: u64) -> NodeSettings {
        NodeSettings { group: group.into(), max_size: 100_000, digest_key: [1; 16], boot_id, seed: boot_id }
    }

    fn snapshot(node: &Node) -> Vec<u8> {
        let mut snapshot = node.begin_snapshot(at(1));
        let mut bytes = Vec::new();
        while !node.write_snapshot(&mut snapshot, &mut bytes).unwrap() {}
        bytes
    }

    fn put(node: &mut Node, now: Now, key: &str) {
        node.put(now, key.as_bytes(), b"1", WriteCondition::Always).unwrap();
    }

    /// Returns a snapshot of three keys, and a journal that deletes two of them in separate blocks.
    fn snapshot_and_journal(is_standalone: bool) -> (Vec<u8>, Vec<u8>) {
        let mut node = Node::new(settings("test", 1), at(0));
        if is_standalone {
            node.set_standalone(at(0));
        }
        ["a", "b", "c"].iter().for_each(|key| put(&mut node, at(1), key));
        let snapshot = snapshot(&node);
        node.set_journaling(true);
        let mut journal = Vec::new();
        let mut writer = node.begin_journal(at(2), &mut journal);
        for key in ["a", "b"] {
            node.delete(at(2), key.as_bytes(), WriteCondition::Always).unwrap();
            assert!(node.has_pending_deletions());
            node.write_journal(&mut writer, &mut journal);
            assert!(!node.has_pending_deletions());
        }
        (snapshot, journal)
    }

    #[test]
    fn deletes_survive_crash() {
        for (is_standalone, tombstones) in [(true, 0), (false, 2)] {
            let (snapshot, journal) = snapshot_and_journal(is_standalone);
            let mut node = Node::restore(settings("test", 2), at(3), &*snapshot).unwrap();
            node.apply_journal(at(3), &*journal).unwrap();
            let present = ["a", "b", "c"].map(|key| node.get(key.as_bytes()).is_some());
            assert_eq!((present, node.status(at(3)).tombstones), ([false, false, true], tombstones));
        }
    }

    #[test]
    fn replay_skips_truncated_and_superseded_deletes() {
        let (snapshot, journal) = snapshot_and_journal(true);
        for length in 0..journal.len() {
            let mut node = Node::restore(settings("test", 2), at(3), &*snapshot).unwrap();
            let result = node.apply_journal(at(3), &journal[..length]);
            assert!(node.get(b"b").is_some(), "{length} bytes: {result:?}");
        }
        let mut node = Node::restore(settings("test", 2), at(3), &*snapshot).unwrap();
        put(&mut node, at(3), "a");
        node.apply_journal(at(3), &*journal).unwrap();
        assert_eq!([b"a", b"b"].map(|key| node.get(key).is_some()), [true, false]);
        let error = Node::new(settings("other", 3), at(3)).apply_journal(at(3), &*journal).unwrap_err();
        assert!(matches!(error, SnapshotError::GroupMismatch { .. }), "{error}");
    }
}
