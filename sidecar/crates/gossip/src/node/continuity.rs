//! Determines whether a missing key was deleted or lost.
//!
//! A node may restart empty or from an old snapshot, so a missing key was not necessarily deleted. A caller
//! that has copied keys elsewhere, such as to files, must be sure of a deletion before it removes a copy.

use std::{collections::BTreeSet, ops::Range};

use crate::{clock::Now, snapshot::MAX_RETAINED_PERIODS};

/// Tracks the time periods from which this node has lost no writes, despite restarts. Times are in Unix
/// milliseconds.
#[derive(Debug, Default)]
pub(super) struct DataRetention {
    /// The time periods of earlier process runs whose writes were restored, oldest first. Each lasts from the
    /// start of a process to its last restored snapshot. Writes made between these periods may have been
    /// lost.
    pub(super) retained_periods: Vec<Range<u64>>,
    /// When this process started.
    process_start_millis: u64,
    /// Hashes of the keys that the restored snapshot or journal showed as deleted or expired, but that have
    /// no tombstone.
    pub(super) removed_key_hashes: BTreeSet<u64>,
}

impl DataRetention {
    pub(super) fn new(now: Now) -> Self {
        Self { process_start_millis: now.wall_millis, ..Self::default() }
    }

    /// Returns the time periods from which this node has lost no writes, as of `now`. A snapshot stores this
    /// list.
    pub(super) fn retained_periods_at(&self, now: Now) -> Vec<Range<u64>> {
        let mut covered = self.retained_periods.clone();
        match covered.last_mut() {
            Some(last) if last.end == self.process_start_millis => last.end = now.wall_millis,
            _ => covered.push(self.process_start_millis..now.wall_millis),
        }
        covered.split_off(covered.len().saturating_sub(MAX_RETAINED_PERIODS))
    }
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, sync::Arc, time::Duration};

    use crate::{Node, simulation::World};

    #[test]
    fn synced_node_trusts_only_older_group() {
        let mut world = World::new(1);
        (0..2).for_each(|_| _ = world.add_host(0));
        let before_group = world.clock(1).wall_millis;
        world.run(Duration::from_secs(10));
        let mut during_group = 0;
        for host in 0..2 {
            during_group = world.clock(1).wall_millis - 5000;
            let settings = world.new_node_settings();
            let now = world.clock(host);
            let node = Node::new(settings, now);
            assert!(!node.was_deleted(now, b"a", Some(now.wall_millis)), "the node has not synced yet");
            world.start(host, node);
            let members: Arc<[SocketAddr]> = world.hosts[..=host].iter().map(|host| host.address).collect();
            (0..=host).for_each(|host| world.set_members(host, &members));
            world.run(Duration::from_secs(10));
        }
        let was_deleted =
            |existed_at| world.with_node(1, |node, now| node.was_deleted(now, b"a", existed_at));
        assert_eq!(
            [Some(during_group), Some(before_group), None].map(was_deleted),
            [true, false, false].map(Some)
        );
    }
}
