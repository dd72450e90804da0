//! Standalone mode. A node without peers deletes keys without tombstones, because no peer could resurrect
//! them.
//!
//! This applies only to *local-only* keys, which no other node has ever seen. Keys from a time when the node
//! had peers still get tombstones, so that they stay deleted if those peers return.

use std::time::Duration;

/// Whether the node replicates its entries to peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerMode {
    /// The caller has not yet said whether the node has peers. Keys that a snapshot marked as existing only
    /// on this node keep that mark for now.
    Unknown,
    Standalone {
        since: Duration,
        /// No other node has any of this node's keys, so the remaining tombstones can be dropped.
        all_keys_local_only: bool,
    },
    Clustered,
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, sync::Arc};

    use super::*;
    use crate::{Node, NodeSettings, Now, Timings, WriteCondition, simulation::World};

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Now {
        Now { wall_millis: 1_800_000_000_000 + seconds * 1000, monotonic: Duration::from_secs(seconds) }
    }

    fn settings(boot_id: u64) -> NodeSettings {
        NodeSettings { group: "test".into(), max_size: 100_000, digest_key: [1; 16], boot_id, seed: boot_id }
    }

    fn snapshot_bytes(node: &Node, now: Now) -> Vec<u8> {
        let mut snapshot = node.begin_snapshot(now);
        let mut bytes = Vec::new();
        while !node.write_snapshot(&mut snapshot, &mut bytes).unwrap() {}
        bytes
    }

    fn put_and_delete(node: &mut Node, now: Now, key: &[u8]) {
        node.put(now, key, b"1", WriteCondition::Always).unwrap();
        assert!(node.delete(now, key, WriteCondition::Always).unwrap().is_some());
    }

    #[test]
    fn standalone_delete_leaves_no_tombstone() {
        let mut node = Node::new(settings(1), at(0));
        node.set_standalone(at(0));
        let start = node.revision();
        for number in 0..20_000_u32 {
            put_and_delete(&mut node, at(1), &number.to_be_bytes());
        }
        let status = node.status(at(1));
        assert_eq!((status.keys, status.tombstones, status.value_bytes), (0, 0, 0));
        assert_eq!(node.revision(), start + 40_000, "watchers still see every change");
    }

    #[test]
    fn shared_key_stays_deleted_after_rejoin() {
        let mut world = World::new(3);
        (0..2).for_each(|_| _ = world.add_host(0));
        let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
        for host in 0..2 {
            let settings = world.new_node_settings();
            let now = world.clock(host);
            world.start(host, Node::new(settings, now));
            world.set_members(host, &members);
        }
        world.with_node(0, |node, now| node.put(now, b"shared", b"1", WriteCondition::Always).unwrap());
        world.run(5 * SECOND);
        // Host 1 still lists host 0, but cannot connect to it.
        world.network.blocked_links.extend([(0, 1), (1, 0)]);
        world.with_node(0, |node, now| {
            node.set_standalone(now);
            assert_eq!(node.status(now).connected_peers, 0);
            node.put(now, b"shared", b"2", WriteCondition::Always).unwrap();
            node.delete(now, b"shared", WriteCondition::Always).unwrap();
            put_and_delete(node, now, b"private");
            assert_eq!(node.status(now).tombstones, 1);
            node.put(now, b"new", b"1", WriteCondition::Always).unwrap();
        });
        world.run(60 * SECOND);
        world.network.blocked_links.clear();
        world.set_members(0, &members);
        world.run(60 * SECOND);
        for (index, host) in world.hosts.iter().enumerate().take(2) {
            let node = host.node.as_ref().unwrap();
            assert!(node.get(b"shared").is_none() && node.get(b"new").is_some(), "host {index}");
        }
        // The key has been replicated, so deleting it now leaves a tombstone.
        world.with_node(0, |node, now| node.delete(now, b"new", WriteCondition::Always).unwrap());
        assert_eq!(world.with_node(0, |node, now| node.status(now).tombstones), Some(2));
    }

    #[test]
    fn snapshot_preserves_private_flags() {
        let mut node = Node::new(settings(1), at(0));
        node.put(at(0), b"shared", b"1", WriteCondition::Always).unwrap();
        node.set_standalone(at(1));
        node.put(at(1), b"private", b"1", WriteCondition::Always).unwrap();
        let bytes = snapshot_bytes(&node, at(2));
        let mut node = Node::restore(settings(2), at(3), &*bytes).unwrap();
        node.set_standalone(at(3));
        for (key, tombstones) in [(b"private".as_slice(), 0), (b"shared", 1)] {
            node.delete(at(3), key, WriteCondition::Always).unwrap();
            assert_eq!(node.status(at(3)).tombstones, tombstones);
        }
        let mut node = Node::restore(settings(3), at(4), &*bytes).unwrap();
        node.set_members(at(4), Arc::default(), false);
        node.delete(at(4), b"private", WriteCondition::Always).unwrap();
        assert_eq!(node.status(at(4)).tombstones, 1, "a peer may have replicated the key since the snapshot");
    }

    #[test]
    fn key_merged_from_snapshot_keeps_tombstone() {
        let mut other = Node::new(settings(1), at(0));
        other.put(at(0), b"a", b"1", WriteCondition::Always).unwrap();
        let mut node = Node::new(settings(2), at(0));
        node.set_standalone(at(0));
        let bytes = snapshot_bytes(&other, at(0));
        let mut reader = crate::SnapshotReader::open(&*bytes).unwrap();
        let mut skipped = crate::SnapshotMerge::default();
        while let Some(block) = reader.next_block().unwrap() {
            node.merge_snapshot_block(at(1), &block, &mut skipped).unwrap();
        }
        node.delete(at(1), b"a", WriteCondition::Always).unwrap();
        node.tick(at(2));
        assert_eq!(node.status(at(2)).tombstones, 1);
    }

    #[test]
    fn tombstones_are_dropped_after_absence_timeout() {
        let timings = Timings {
            absence_timeout: 100 * SECOND,
            connection_rotation_interval: SECOND,
            ..Timings::default()
        };
        let mut node = Node::with_timings(settings(1), timings, at(0));
        put_and_delete(&mut node, at(0), b"a");
        node.set_standalone(at(1));
        for (seconds, tombstones) in [(100, 1), (102, 0)] {
            (0..3).for_each(|_| node.tick(at(seconds)));
            assert_eq!(node.status(at(seconds)).tombstones, tombstones);
        }
    }
}
