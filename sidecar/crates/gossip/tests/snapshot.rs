//! Tests of the public snapshot API: integrity checks, restoring, and compatibility with older releases.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

use std::time::Duration;

use gossip::{
    JournalWriter, Node, NodeSettings, Now, SnapshotError, SnapshotMerge, SnapshotOutdated, SnapshotReader,
    WriteCondition,
};

const NOW: Now = Now { wall_millis: 1_800_000_000_000, monotonic: Duration::ZERO };

fn settings(group: &str, boot_id: u64) -> NodeSettings {
    NodeSettings { group: group.into(), max_size: 8 << 20, digest_key: [1; 16], boot_id, seed: boot_id }
}

fn populated_node() -> Node {
    let mut node = Node::new(settings("shop/orders", 1), NOW);
    for number in 0..3_000 {
        let key = format!("key/{number}");
        let value = vec![number as u8; number % 100];
        node.put(NOW, key.as_bytes(), &value, WriteCondition::Always).unwrap();
    }
    node.put(NOW, b"large", &vec![7; gossip::MAX_VALUE_LEN], WriteCondition::Always).unwrap();
    node.delete(NOW, b"key/5", WriteCondition::Always).unwrap();
    node
}

fn snapshot_bytes(node: &Node) -> Vec<u8> {
    let mut snapshot = node.begin_snapshot(NOW);
    let mut bytes = Vec::new();
    loop {
        let before = bytes.len();
        let complete = node.write_snapshot(&mut snapshot, &mut bytes).unwrap();
        assert!(
            bytes.len() - before <= 2 * 64 * 1024 + gossip::MAX_VALUE_LEN,
            "each chunk has a bounded size"
        );
        if complete {
            return bytes;
        }
    }
}

fn restore(bytes: &[u8]) -> Result<Node, SnapshotError> {
    Node::restore(settings("shop/orders", 2), NOW, bytes)
}

#[test]
fn restored_node_matches_original() {
    let node = populated_node();
    let copy = restore(&snapshot_bytes(&node)).unwrap();
    assert_eq!(copy.list_keys(b"", None, 10_000), node.list_keys(b"", None, 10_000));
    assert_eq!(copy.get(b"large"), node.get(b"large"));
    let old = node.status(NOW);
    let new = copy.status(NOW);
    assert_eq!((new.keys, new.tombstones, new.value_bytes), (old.keys, old.tombstones, old.value_bytes));
}

#[test]
fn write_after_restart_wins_despite_clock_rollback() {
    let node = populated_node();
    let mut copy = restore(&snapshot_bytes(&node)).unwrap();
    let earlier = Now { wall_millis: NOW.wall_millis - 10_000_000, ..NOW };
    let old = node.get(b"key/1").unwrap().version;
    assert!(copy.put(earlier, b"key/1", b"new", WriteCondition::Always).unwrap().version > old);
}

#[test]
fn snapshot_tolerates_interleaved_writes() {
    let mut node = populated_node();
    let mut snapshot = node.begin_snapshot(NOW);
    let mut bytes = Vec::new();
    let mut number = 0;
    while !node.write_snapshot(&mut snapshot, &mut bytes).unwrap() {
        number += 1;
        node.put(NOW, format!("key/{number}").as_bytes(), b"changed", WriteCondition::Always).unwrap();
        node.put(NOW, format!("new/{number}").as_bytes(), b"new", WriteCondition::Always).unwrap();
    }
    let copy = restore(&bytes).unwrap();
    assert!(
        (0..3_000)
            .filter(|number| *number != 5)
            .all(|number| copy.get(format!("key/{number}").as_bytes()).is_some())
    );
}

#[test]
fn rejects_snapshot_truncated_at_any_offset() {
    let mut node = Node::new(settings("shop/orders", 1), NOW);
    node.put(NOW, b"a", b"1", WriteCondition::Always).unwrap();
    let bytes = snapshot_bytes(&node);
    for end in 0..bytes.len() {
        assert!(matches!(restore(&bytes[..end]), Err(SnapshotError::Truncated)), "{end}");
    }
}

#[test]
fn detects_corruption_at_any_offset() {
    let mut node = Node::new(settings("shop/orders", 1), NOW);
    node.put(NOW, b"a", b"1", WriteCondition::Always).unwrap();
    let bytes = snapshot_bytes(&node);
    for index in 0..bytes.len() {
        let mut changed = bytes.clone();
        changed[index] ^= 0x10;
        assert!(restore(&changed).is_err(), "{index}");
    }
}

#[test]
fn rejects_oversized_block_before_allocating() {
    let mut bytes = snapshot_bytes(&Node::new(settings("shop/orders", 1), NOW));
    // The first block's length follows the magic bytes and the format version.
    bytes[10..14].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(matches!(restore(&bytes), Err(SnapshotError::Corrupt(1))));
}

#[test]
fn restore_errors_identify_cause() {
    let bytes = snapshot_bytes(&populated_node());
    assert!(matches!(restore(b"PK\x03\x04 is another kind of file"), Err(SnapshotError::BadMagic)));
    let mut newer = bytes.clone();
    newer[8] = 2;
    assert!(matches!(restore(&newer), Err(SnapshotError::UnsupportedVersion(2))));
    let other = Node::restore(settings("shop/carts", 2), NOW, &*bytes);
    assert!(matches!(other, Err(SnapshotError::GroupMismatch { found, .. }) if found == "shop/orders"));
    let small = NodeSettings { max_size: 100_000, ..settings("shop/orders", 2) };
    assert!(matches!(Node::restore(small, NOW, &*bytes), Err(SnapshotError::TooLarge(100_000))));
    assert_eq!(
        SnapshotOutdated.to_string(),
        "tombstones were collected while writing the snapshot; start it again"
    );
}

#[test]
fn merging_snapshot_keeps_newer_values() {
    let merge = |node: &mut Node, bytes: &[u8]| {
        let mut reader = SnapshotReader::open(bytes)?;
        let mut skipped = SnapshotMerge::default();
        while let Some(block) = reader.next_block()? {
            node.merge_snapshot_block(NOW, &block, &mut skipped)?;
        }
        Ok::<_, SnapshotError>(skipped)
    };
    let old = populated_node();
    let later = Now { wall_millis: NOW.wall_millis + 1000, ..NOW };
    let mut node = Node::new(settings("shop/orders", 2), later);
    node.put(later, b"key/1", b"newer", WriteCondition::Always).unwrap();
    assert_eq!(merge(&mut node, &snapshot_bytes(&old)).unwrap(), SnapshotMerge::default());
    assert_eq!(node.get(b"key/1").unwrap().bytes, b"newer");
    assert_eq!(node.get(b"key/2"), old.get(b"key/2"));
    assert_eq!(node.get(b"key/5"), None);

    let small = NodeSettings { max_size: 100_000, ..settings("shop/orders", 3) };
    let skipped = merge(&mut Node::new(small, NOW), &snapshot_bytes(&old)).unwrap();
    assert!(skipped.store_full > 0 && skipped.below_watermark == 0, "{skipped:?}");
    let other = merge(&mut Node::new(settings("shop/carts", 4), NOW), &snapshot_bytes(&old));
    assert!(matches!(other, Err(SnapshotError::GroupMismatch { .. })));
}

#[test]
fn merging_older_snapshot_adds_its_increments() {
    let mut old = Node::new(settings("shop/orders", 1), NOW);
    old.increment(NOW, b"count", 5).unwrap();
    let later = Now { wall_millis: NOW.wall_millis + 1000, ..NOW };
    let mut node = Node::new(settings("shop/orders", 2), later);
    node.increment(later, b"count", 2).unwrap();
    let bytes = snapshot_bytes(&old);
    let mut reader = SnapshotReader::open(&*bytes).unwrap();
    while let Some(block) = reader.next_block().unwrap() {
        node.merge_snapshot_block(later, &block, &mut SnapshotMerge::default()).unwrap();
    }
    assert_eq!(node.get(b"count").unwrap().bytes, b"7");
}

/// This file was written by the first release with snapshots, and must stay readable in all future releases.
#[test]
fn restores_first_snapshot_format() {
    let node = restore(include_bytes!("snapshot.v1")).unwrap();
    assert_eq!(node.get(b"greeting").unwrap().bytes, b"hello");
    assert_eq!(node.get(b"gone"), None);
    assert_eq!(node.status(NOW).tombstones, 1);
}

/// These files were written by the last release that saved only the total TTL, which is one hour here.
#[test]
fn restores_legacy_snapshot_and_journal() {
    const WRITTEN_AT: u64 = 0x01a2_b183_d17a;
    let restart = |seconds: u64| {
        let now = Now { wall_millis: WRITTEN_AT + seconds * 1000, monotonic: Duration::ZERO };
        let snapshot = include_bytes!("snapshot-with-ttl.v1").as_slice();
        let mut node = Node::restore(settings("default", 2), now, snapshot).unwrap();
        assert!(node.get(b"deleted").is_some());
        node.apply_journal(now, include_bytes!("journal.v1").as_slice()).unwrap();
        assert_eq!(node.get(b"deleted"), None);
        assert_eq!(node.get(b"permanent").unwrap().bytes, b"1");
        node
    };
    assert_eq!(seconds_left(restart(3590), b"lease"), Some(10));
    assert_eq!(restart(3600).get(b"lease"), None);
}

fn at(seconds: u64) -> Now {
    Now { wall_millis: NOW.wall_millis + seconds * 1000, monotonic: Duration::from_secs(seconds) }
}

/// Returns the number of seconds until `key` expires on a newly restored node, or `None` if it takes 100 or
/// more.
fn seconds_left(mut node: Node, key: &[u8]) -> Option<u64> {
    (0..100).find(|seconds| {
        node.tick(at(*seconds));
        node.get(key).is_none()
    })
}

/// A node together with its persisted snapshot and journal.
struct PersistedNode {
    node: Node,
    snapshot: Vec<u8>,
    journal: JournalWriter,
    journal_bytes: Vec<u8>,
}

impl PersistedNode {
    /// Takes the snapshot at second 10. It contains the key `permanent`, and the key `lease`, which expires
    /// at second 30.
    fn new(is_standalone: bool) -> Self {
        let mut node = Node::new(settings("shop/orders", 1), at(0));
        if is_standalone {
            node.set_standalone(at(0));
        }
        node.put(at(0), b"permanent", b"1", WriteCondition::Always).unwrap();
        node.put_with_ttl(at(0), b"lease", b"1", WriteCondition::Always, Some(Duration::from_secs(30)))
            .unwrap();
        node.put_with_ttl(at(5), b"lease", b"1", WriteCondition::Always, Some(Duration::from_secs(25)))
            .unwrap();
        let mut writer = node.begin_snapshot(at(10));
        let mut snapshot = Vec::new();
        while !node.write_snapshot(&mut writer, &mut snapshot).unwrap() {}
        node.set_journaling(true);
        let mut journal_bytes = Vec::new();
        let journal = node.begin_journal(at(10), &mut journal_bytes);
        Self { node, snapshot, journal, journal_bytes }
    }

    fn restart(&mut self, seconds: u64) -> Node {
        self.node.write_journal(&mut self.journal, &mut self.journal_bytes);
        let now = Now { monotonic: Duration::ZERO, ..at(seconds) };
        let mut node = Node::restore(settings("shop/orders", 2), now, &*self.snapshot).unwrap();
        node.apply_journal(now, &*self.journal_bytes).unwrap();
        node
    }
}

#[test]
fn downtime_counts_against_ttl() {
    for is_standalone in [true, false] {
        let mut saved = PersistedNode::new(is_standalone);
        assert_eq!(saved.restart(22).get(b"lease"), saved.node.get(b"lease"), "a restart keeps the version");
        assert_eq!(seconds_left(saved.restart(22), b"lease"), Some(8));
        assert_eq!(
            seconds_left(saved.restart(1), b"lease"),
            Some(20),
            "a clock rollback must not extend the TTL"
        );
        assert_eq!(saved.restart(30).get(b"lease"), None);
    }
}

#[test]
fn journal_keeps_deadline_of_lost_write() {
    for is_standalone in [true, false] {
        let mut saved = PersistedNode::new(is_standalone);
        for key in [b"permanent".as_slice(), b"lease"] {
            saved
                .node
                .put_with_ttl(at(12), key, b"2", WriteCondition::Always, Some(Duration::from_secs(5)))
                .unwrap();
            assert_eq!(seconds_left(saved.restart(14), key), Some(3));
            assert_eq!(saved.restart(17).get(key), None);
        }
    }
}

#[test]
fn journal_records_expiry() {
    for is_standalone in [true, false] {
        let mut saved = PersistedNode::new(is_standalone);
        saved.node.tick(at(30));
        assert_eq!(saved.restart(11).get(b"lease"), None, "the key stays expired after a clock rollback");
    }
}

#[test]
fn restored_node_tells_deleted_from_lost() {
    for is_standalone in [true, false] {
        let mut saved = PersistedNode::new(is_standalone);
        saved.node.delete(at(12), b"permanent", WriteCondition::Always).unwrap();
        let node = saved.restart(40);
        let was_deleted = |key: &str, existed_at| node.was_deleted(at(40), key.as_bytes(), existed_at);
        assert!(was_deleted("permanent", None) && was_deleted("lease", None));
        assert!(
            was_deleted("other", Some(at(5).wall_millis)),
            "a later snapshot would contain the key if it still existed"
        );
        assert!(!was_deleted("other", Some(at(11).wall_millis)), "the crash may have lost it");
        assert!(!was_deleted("other", Some(NOW.wall_millis - 1)), "that time predates the store");
    }
}

#[test]
fn lost_key_stays_lost_after_more_restarts() {
    let restart = |node: &Node, saved_at, started_at| {
        let mut writer = node.begin_snapshot(at(saved_at));
        let mut snapshot = Vec::new();
        while !node.write_snapshot(&mut writer, &mut snapshot).unwrap() {}
        Node::restore(settings("shop/orders", started_at), at(started_at), &*snapshot).unwrap()
    };
    // The crash lost the writes between seconds 10 and 40.
    let mut node = restart(&PersistedNode::new(true).restart(40), 50, 60);
    let was_deleted =
        |node: &Node, seconds| node.was_deleted(at(999), b"other", Some(at(seconds).wall_millis));
    assert_eq!([5, 11, 45, 55].map(|seconds| was_deleted(&node, seconds)), [true, false, true, false]);
    // Copying the store to apply new settings involves no downtime.
    for seconds in 61..200 {
        node = restart(&node, seconds, seconds);
    }
    assert_eq!([5, 11, 55, 150].map(|seconds| was_deleted(&node, seconds)), [true, false, false, true]);
    for seconds in (200..400).step_by(2) {
        node = restart(&node, seconds, seconds + 1);
    }
    assert_eq!([5, 11, 397].map(|seconds| was_deleted(&node, seconds)), [false, false, true]);
}
