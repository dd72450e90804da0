//! Values with a time to live (TTL). Every node deletes such a value at its deadline, even if the writer has
//! left the group.
//!
//! Deadlines use the monotonic clock and are sent to peers as the remaining time, so wall clock skew does not
//! matter. An expired value leaves a tombstone, which is identical on all nodes. The tombstone only overrides
//! the expired write, so a TTL renewal that is still in flight wins. Most values need the tombstone only
//! briefly; see [`expired`](super::expired).

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use crate::{
    clock::{Now, Timestamp},
    store::{EntryId, SlotId},
    version::Version,
    wire::Ttl,
};

/// Memory overhead of one TTL, in bytes.
const LEASE_OVERHEAD_BYTES: usize = 72;

/// Sizes at which the index may be rebuilt. A smaller one wastes little, and a larger one would take too long.
const REBUILD_LENGTHS: Range<usize> = 1000..200_000;

#[derive(Debug, Default)]
pub(super) struct ExpiryIndex {
    deadlines: BTreeSet<(u64, SlotId)>,
    leases: BTreeMap<SlotId, Lease>,
    /// The highest number of leases since the last rebuild.
    peak_len: usize,
}

/// The TTL of a stored value. Times are in milliseconds to save memory.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    /// Expiry time on the monotonic clock.
    deadline_ms: u64,
    total_ms: u64,
    /// Timestamp and boot ID of the write that first stored this value. Renewing the TTL does not change
    /// them.
    original_write: (Timestamp, u64),
}

impl Lease {
    /// Creates a lease. The lease records the write that first stored the value: `ttl.original_write` if that
    /// is set, and `version` otherwise.
    pub(super) fn new(now: Now, ttl: Ttl, version: Version) -> Self {
        let remaining = ceil_millis(ttl.remaining.unwrap_or(ttl.total));
        Self {
            deadline_ms: ceil_millis(now.monotonic).saturating_add(remaining),
            total_ms: ceil_millis(ttl.total),
            original_write: ttl.original_write.unwrap_or((version.timestamp, version.boot_id)),
        }
    }

    pub(super) fn extended_by(self, time: Duration) -> Self {
        Self { deadline_ms: self.deadline_ms.saturating_add(ceil_millis(time)), ..self }
    }

    pub(super) fn to_ttl(self, now: Now) -> Ttl {
        let remaining = self.deadline_ms.saturating_sub(ceil_millis(now.monotonic));
        #[cfg(test)]
        let remaining =
            if crate::simulation::Invariant::TtlCountsDown.is_broken() { self.total_ms } else { remaining };
        Ttl {
            total: Duration::from_millis(self.total_ms),
            remaining: Some(Duration::from_millis(remaining)),
            original_write: Some(self.original_write),
        }
    }

    /// Returns the version that clients see, which stays the same when the lease is renewed.
    pub(super) fn client_visible_version(self, stored: Version) -> Version {
        let (timestamp, boot_id) = self.original_write;
        Version { timestamp, boot_id, ..stored }
    }
}

impl ExpiryIndex {
    /// Sets or clears the lease of a value. Tombstones never get a lease, even if a peer sends one.
    pub(super) fn set(&mut self, id: EntryId, lease: Option<Lease>) {
        self.clear(id);
        if let (EntryId::Value(id), Some(lease)) = (id, lease) {
            self.deadlines.insert((lease.deadline_ms, id));
            self.leases.insert(id, lease);
            self.peak_len = self.peak_len.max(self.leases.len());
        }
    }

    pub(super) fn clear(&mut self, id: EntryId) {
        if let EntryId::Value(id) = id
            && let Some(lease) = self.leases.remove(&id)
        {
            self.deadlines.remove(&(lease.deadline_ms, id));
            self.rebuild_if_sparse();
        }
    }

    /// Reallocates the trees once they have halved, because their scattered nodes keep all pages in use.
    fn rebuild_if_sparse(&mut self) {
        if self.leases.len() < self.peak_len / 2 && REBUILD_LENGTHS.contains(&self.leases.len()) {
            self.peak_len = self.leases.len();
            self.deadlines = std::mem::take(&mut self.deadlines).into_iter().collect();
            self.leases = std::mem::take(&mut self.leases).into_iter().collect();
        }
    }

    pub(super) fn lease(&self, id: EntryId) -> Option<Lease> {
        let EntryId::Value(id) = id else { return None };
        self.leases.get(&id).copied()
    }

    /// Updates the record of which write first stored a value. If the local lease and `other` disagree, the
    /// older write wins, so that all replicas converge.
    pub(super) fn keep_earliest_original_write(&mut self, id: EntryId, other: Ttl) {
        if let (EntryId::Value(id), Some(origin)) = (id, other.original_write)
            && let Some(lease) = self.leases.get_mut(&id)
        {
            lease.original_write = lease.original_write.min(origin);
        }
    }

    /// Returns whether the entry is a value that would outlive `lease`.
    pub(super) fn entry_outlives_lease(&self, id: EntryId, lease: Lease) -> bool {
        matches!(id, EntryId::Value(_))
            && self.lease(id).is_none_or(|current| current.deadline_ms > lease.deadline_ms)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = EntryId> {
        self.leases.keys().copied().map(EntryId::Value)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.leases.len() * LEASE_OVERHEAD_BYTES
    }

    /// Returns the bytes that one value adds to [`ExpiryIndex::memory_bytes`].
    pub(super) fn overhead_bytes(has_ttl: bool) -> usize {
        if has_ttl { LEASE_OVERHEAD_BYTES } else { 0 }
    }

    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(deadline, _)| Duration::from_millis(*deadline))
    }

    /// Returns the value with the earliest deadline, if that has passed.
    pub(super) fn first_expired(&self, now: Now) -> Option<EntryId> {
        let (deadline, id) = self.deadlines.first()?;
        (*deadline <= ceil_millis(now.monotonic)).then_some(EntryId::Value(*id))
    }
}

/// Converts to milliseconds, rounding up so that nothing expires early.
fn ceil_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::{net::SocketAddr, sync::Arc};

    use super::*;
    use crate::{
        Node, WriteCondition,
        simulation::World,
        store::TimeWindow,
        wire::{LowWatermark, WireEntry},
    };

    const SECOND: Duration = Duration::from_secs(1);
    const TTL: Option<Duration> = Some(Duration::from_secs(30));

    fn start_group(hosts: usize) -> World {
        let mut world = World::new(5);
        (0..hosts).for_each(|_| _ = world.add_host(0));
        let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
        for host in 0..hosts {
            let settings = world.new_node_settings();
            let now = world.clock(host);
            world.start(host, Node::new(settings, now));
            world.set_members(host, &members);
        }
        world.run(5 * SECOND);
        world
    }

    fn put(world: &mut World, host: usize, key: &[u8], ttl: Option<Duration>) {
        world.with_node(host, |node, now| {
            node.put_with_ttl(now, key, b"1", WriteCondition::Always, ttl).unwrap()
        });
    }

    fn has_key(world: &World, host: usize, key: &[u8]) -> bool {
        world.hosts[host].node.as_ref().unwrap().get(key).is_some()
    }

    #[test]
    fn value_expires_everywhere_after_writer_stops() {
        let mut world = start_group(4);
        for key in [b"once", b"kept", b"long"] {
            put(&mut world, 0, key, TTL);
        }
        put(&mut world, 0, b"long", None);
        world.run(20 * SECOND);
        put(&mut world, 1, b"kept", TTL);
        // A node that joins later receives the keys through anti-entropy.
        let newcomer = world.add_host(0);
        let settings = world.new_node_settings();
        let now = world.clock(newcomer);
        world.start(newcomer, Node::new(settings, now));
        let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
        (0..=newcomer).for_each(|host| world.set_members(host, &members));
        world.run(9 * SECOND);
        assert!((0..=newcomer).all(|host| has_key(&world, host, b"once")));
        world.stop(0);
        world.run(3 * SECOND);
        for host in 1..=newcomer {
            assert!(!has_key(&world, host, b"once") && has_key(&world, host, b"kept"), "host {host}");
        }
        // The newcomer expires the value on its own after all other nodes have stopped.
        (1..newcomer).for_each(|host| _ = world.stop(host));
        world.run(30 * SECOND);
        assert!(!has_key(&world, newcomer, b"kept") && has_key(&world, newcomer, b"long"));
    }

    #[test]
    fn renewal_wins_over_remote_expiry() {
        let mut world = start_group(2);
        put(&mut world, 0, b"a", TTL);
        world.run(SECOND);
        world.network.blocked_links.extend([(0, 1), (1, 0)]);
        world.run(20 * SECOND);
        put(&mut world, 0, b"a", TTL);
        world.run(15 * SECOND);
        assert!(has_key(&world, 0, b"a") && !has_key(&world, 1, b"a"));
        world.network.blocked_links.clear();
        world.run(12 * SECOND);
        assert!(has_key(&world, 0, b"a") && has_key(&world, 1, b"a"));
    }

    /// The value's tombstone is already below the low watermark, so it is collected immediately.
    #[test]
    fn value_expired_below_watermark_stays_deleted() {
        let mut world = start_group(3);
        world.wall_clock_speed = 100;
        put(&mut world, 0, b"a", Some(120 * SECOND));
        world.run(20 * SECOND);
        let timestamp = world.hosts[0].node.as_ref().unwrap().get(b"a").unwrap().version.timestamp;
        for host in 0..3 {
            world.with_node(host, |node, _| {
                node.tombstone_collector.advance_watermark(LowWatermark {
                    window: TimeWindow::containing(timestamp),
                    proposer_boot_id: 1,
                })
            });
        }
        world.run(98 * SECOND);
        assert!((0..3).all(|host| has_key(&world, host, b"a")));
        world.run(5 * SECOND);
        for _ in 0..20 {
            assert!((0..3).all(|host| !has_key(&world, host, b"a")));
            world.run(SECOND);
        }
    }

    /// Adds a host whose wall clock is off by `skew` milliseconds, and makes it a peer of the previous host.
    fn join(world: &mut World, skew: i64) -> usize {
        let host = world.add_host(skew);
        let settings = world.new_node_settings();
        let now = world.clock(host);
        world.start(host, Node::new(settings, now));
        let members: Arc<[SocketAddr]> = world.hosts[host - 1..].iter().map(|host| host.address).collect();
        (host - 1..=host).for_each(|host| world.set_members(host, &members));
        host
    }

    #[test]
    fn deadline_survives_rolling_update_with_skew() {
        let mut world = start_group(1);
        put(&mut world, 0, b"a", TTL);
        for hours in [5, -5, 0, 9, -9, 1, 0] {
            let host = join(&mut world, hours * 3_600_000);
            world.run(4 * SECOND);
            world.stop(host - 1);
        }
        world.run(SECOND * 19 / 10);
        assert!(has_key(&world, 7, b"a"));
        world.run(SECOND / 5);
        assert!(!has_key(&world, 7, b"a"));
    }

    #[test]
    fn renewal_is_invisible_on_all_nodes() {
        let mut world = start_group(3);
        put(&mut world, 0, b"a", TTL);
        world.run(SECOND);
        let observe = |world: &World, host: usize| {
            let node = world.hosts[host].node.as_ref().unwrap();
            (node.revision(), node.get(b"a").unwrap().version)
        };
        let before = [0, 1, 2].map(|host| observe(&world, host));
        for host in [0, 1, 2, 0] {
            put(&mut world, host, b"a", TTL);
            world.run(20 * SECOND);
        }
        assert_eq!([0, 1, 2].map(|host| observe(&world, host)), before);
        let newcomer = join(&mut world, 0);
        world.run(3 * SECOND);
        assert_eq!(observe(&world, newcomer).1, before[0].1);

        world.with_node(0, |node, now| {
            node.put_with_ttl(now, b"a", b"2", WriteCondition::Always, TTL).unwrap()
        });
        world.run(SECOND);
        let (revision, version) = observe(&world, 1);
        assert!(revision > before[1].0 && version > before[1].1);
    }

    #[test]
    fn renewal_aligns_versions_silently() {
        let mut world = start_group(2);
        let observe = |world: &World, host: usize| {
            let node = world.hosts[host].node.as_ref().unwrap();
            (node.revision(), node.get(b"a").unwrap().version)
        };
        // Each node creates the key before it receives the other's write.
        (0..2).for_each(|host| put(&mut world, host, b"a", TTL));
        world.run(SECOND);
        let revisions = [0, 1].map(|host| observe(&world, host).0);
        for writer in [0, 1] {
            put(&mut world, writer, b"a", TTL);
            world.run(SECOND);
            assert_eq!(observe(&world, 0).1, observe(&world, 1).1);
        }
        assert_eq!([0, 1].map(|host| observe(&world, host).0), revisions);
    }

    #[test]
    fn adopts_earlier_origin_of_renewal() {
        let mut world = start_group(1);
        put(&mut world, 0, b"a", TTL);
        world.with_node(0, |node, now| {
            let timestamp = Timestamp::from_millis(now.wall_millis + 1000);
            let origin = Timestamp::from_millis(now.wall_millis - 1000);
            let ttl = Some(Ttl { original_write: Some((origin, 1)), ..Ttl::new(30 * SECOND) });
            node.merge(now, &WireEntry { key: b"a", timestamp, boot_id: 1, value: Some(b"1"), ttl });
            assert_eq!(node.get(b"a").unwrap().version.timestamp, origin);
        });
    }

    #[test]
    fn keeps_earliest_origin_of_one_write() {
        let mut world = start_group(1);
        world.with_node(0, |node, now| {
            let timestamp = Timestamp::from_millis(now.wall_millis);
            let origin = Timestamp::from_millis(now.wall_millis - 1000);
            let item = |origin| {
                let ttl = Some(Ttl { original_write: origin, ..Ttl::new(30 * SECOND) });
                WireEntry { key: b"a", timestamp, boot_id: 1, value: Some(b"1"), ttl }
            };
            for origin in [None, Some((origin, 1)), Some((timestamp, 1))] {
                node.merge(now, &item(origin));
            }
            assert_eq!(node.get(b"a").unwrap().version.timestamp, origin);
        });
    }

    #[test]
    fn recreated_value_has_new_version() {
        let mut world = start_group(2);
        put(&mut world, 0, b"a", TTL);
        world.run(SECOND);
        let version =
            |world: &World, host: usize| world.hosts[host].node.as_ref().unwrap().get(b"a").unwrap().version;
        let first = version(&world, 1);
        // The delete and the new write are coalesced, so the peer sees only the new write.
        world.with_node(0, |node, now| node.delete(now, b"a", WriteCondition::Always).unwrap());
        put(&mut world, 0, b"a", TTL);
        world.run(SECOND);
        assert!(version(&world, 1) > first);
        assert_eq!(version(&world, 1), version(&world, 0));
    }

    #[test]
    fn restart_with_fast_clock_expires_nothing_for_peers() {
        let mut world = start_group(2);
        put(&mut world, 0, b"a", TTL);
        world.run(SECOND);
        let node = world.stop(1).unwrap();
        let mut snapshot = node.begin_snapshot(world.clock(1));
        let mut bytes = Vec::new();
        while !node.write_snapshot(&mut snapshot, &mut bytes).unwrap() {}
        world.hosts[1].clock_skew_ms = 3_600_000;
        let node = Node::restore(world.new_node_settings(), world.clock(1), &*bytes).unwrap();
        world.start(1, node);
        let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
        world.set_members(1, &members);
        world.run(28 * SECOND);
        assert!(has_key(&world, 0, b"a") && has_key(&world, 1, b"a"));
        world.run(2 * SECOND);
        assert!(!has_key(&world, 0, b"a") && !has_key(&world, 1, b"a"));
        assert_eq!(world.with_node(1, |node, _| node.expiry.memory_bytes()), Some(0));
    }
}
