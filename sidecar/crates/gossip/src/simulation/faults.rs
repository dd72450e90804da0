//! Randomized fault injection: thousands of short runs of small groups, each derived from one seed.

use std::{collections::BTreeSet, net::SocketAddr, ops::AddAssign, sync::Arc, time::Duration};

use super::{
    oracle::{self, KEY_COUNT, Oracle},
    world::World,
};
use crate::{Node, Now, Readiness, Timings, WriteCondition, WriteError};

const SECOND: Duration = Duration::from_secs(1);

/// Shortened timings that fit a day into about 90 seconds. Wall clocks run 100 times faster to match.
pub(super) const TIMINGS: Timings = Timings {
    round_interval: SECOND,
    push_coalesce_delay: Duration::from_millis(10),
    connection_rotation_interval: Duration::from_secs(4),
    reply_timeout: Duration::from_secs(3),
    startup_timeout: Duration::from_secs(6),
    watermark_lag: Duration::from_secs(10),
    min_group_age: Duration::from_secs(30),
    absence_timeout: Duration::from_secs(90),
};

const HOUR_MILLIS: i64 = 3_600_000;

/// The longest TTL that simulated clients request.
const MAX_TTL: Duration = Duration::from_secs(40);

/// The kind of values that clients write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    NonExpiring,
    /// Half of the values have a TTL, and the oracle checks that each expires on time. To keep expiry
    /// predictable, wall clocks never jump and frames are never stalled. Clocks are still skewed.
    Expiring,
    /// Half of the values expire, with all faults enabled. The oracle only checks that they are eventually
    /// deleted.
    ExpiringWithClockJumps,
}

struct FaultSimulation {
    workload: Workload,
    world: World,
    oracle: Oracle,
    members: BTreeSet<usize>,
    /// The latest snapshot of each host.
    snapshots: Vec<Option<Vec<u8>>>,
    /// Each host's clock when it last stopped. In production, this is saved to disk.
    persisted_clocks: Vec<u64>,
    partitioned_since: Option<Duration>,
    isolated_host: Option<IsolatedHost>,
    stats: RunStats,
    last_logged_watermarks: Vec<(usize, u32, u64)>,
    /// Whether the store is so small that it can hold a value for every key, but not a tombstone for every
    /// key.
    has_small_store: bool,
}

/// A store size at which only four of the six keys can be deleted at a time.
const SMALL_STORE_SIZE: usize = 800;

/// A host that is unreachable for longer than the absence timeout.
struct IsolatedHost {
    host: usize,
    until: Duration,
}

/// Event counts of a run, which let tests check that the faults were actually exercised.
#[derive(Debug, Default)]
pub(super) struct RunStats {
    pub(super) writes: usize,
    /// Nodes whose low watermark had advanced by the end of the run.
    pub(super) advanced_watermarks: usize,
    /// How often a host was unreachable for longer than the absence timeout.
    pub(super) long_outages: usize,
    pub(super) snapshot_restores: usize,
    pub(super) purged_entries: u64,
    pub(super) retimestamped_entries: u64,
    /// Deletes rejected at the tombstone limit.
    pub(super) rejected_deletes: usize,
}

impl AddAssign for RunStats {
    fn add_assign(&mut self, other: Self) {
        self.writes += other.writes;
        self.advanced_watermarks += other.advanced_watermarks;
        self.long_outages += other.long_outages;
        self.snapshot_restores += other.snapshot_restores;
        self.purged_entries += other.purged_entries;
        self.retimestamped_entries += other.retimestamped_entries;
        self.rejected_deletes += other.rejected_deletes;
    }
}

pub(super) fn run(seed: u64, workload: Workload) -> Result<RunStats, String> {
    let mut group = FaultSimulation::new(seed, workload);
    group.run_with_faults();
    group.heal_and_check_convergence()?;
    let FaultSimulation { world, oracle, mut stats, .. } = group;
    stats.writes = oracle.write_count();
    for (_, node) in oracle::running_nodes(&world) {
        stats.advanced_watermarks += usize::from(node.tombstone_collector.watermark().window.0 > 0);
        let counters = node.status(Now::default()).counters;
        stats.purged_entries += counters.purged_entries;
        stats.retimestamped_entries += counters.retimestamped_entries;
    }
    Ok(stats)
}

impl FaultSimulation {
    fn new(seed: u64, workload: Workload) -> Self {
        let mut world = World::new(seed);
        world.wall_clock_speed = 100;
        let lost = world.rng.u32(..3) * 50;
        let duplicated = world.rng.u32(..2) * 50;
        let reordered = world.rng.u32(..2) * 50;
        (world.network.loss_permille, world.network.duplicate_permille, world.network.reorder_permille) =
            (lost, duplicated, reordered);
        world.network.stall_permille = world.rng.u32(..2) * 20;
        let mut oracle = Oracle::default();
        if workload == Workload::Expiring {
            world.wall_clock_speed = 1;
            world.network.stall_permille = 0;
            oracle.should_check_expiry_times = true;
        }
        let mut group = Self {
            workload,
            oracle,
            members: BTreeSet::new(),
            snapshots: Vec::new(),
            persisted_clocks: Vec::new(),
            partitioned_since: None,
            isolated_host: None,
            stats: RunStats::default(),
            last_logged_watermarks: Vec::new(),
            has_small_store: workload == Workload::NonExpiring && world.rng.bool(),
            world,
        };
        for _ in 0..group.world.rng.usize(2..=6) {
            group.add_host();
        }
        group
    }

    /// Prints an event when a single seed is being replayed.
    fn log(&self, message: &str) {
        if std::env::var_os("KV_SEED").is_some() {
            println!("{:>7.1} s  {message}", self.world.now.as_secs_f64());
        }
    }

    fn log_watermarks(&mut self) {
        let watermarks: Vec<_> = oracle::running_nodes(&self.world)
            .map(|(host, node)| {
                (
                    host,
                    node.tombstone_collector.watermark().window.0 % 1000,
                    node.tombstone_collector.watermark().proposer_boot_id % 1000,
                )
            })
            .collect();
        if self.last_logged_watermarks != watermarks {
            self.log(&format!("watermarks {watermarks:?}"));
            self.last_logged_watermarks = watermarks;
        }
    }

    /// Runs a few minutes of client writes, injecting a fault every few seconds.
    fn run_with_faults(&mut self) {
        let seconds = self.world.rng.u32(60..300);
        for _ in 0..seconds {
            for _ in 0..self.world.rng.u32(..4) {
                self.random_write();
            }
            let delay = self.world.rng.u64(500..1500);
            self.world.run(Duration::from_millis(delay));
            self.log_watermarks();
            self.oracle.check_invariants(&self.world);
            self.end_isolation_if_due();
            match self.world.rng.u32(..80) {
                0 | 1 => self.restart_random_host(),
                2 if self.isolated_host.is_none() => self.restart_all(),
                3 => self.partition(),
                4 => self.partition_one_way(),
                5 | 6 => self.heal_network(),
                7 if self.workload != Workload::Expiring => self.jump_random_clock(),
                8 if self.members.len() < 7 => self.add_host(),
                9 if self.members.len() > 2 => self.remove_host(),
                10 => self.start_host_isolation(),
                11..20 => self.take_snapshot(),
                _ => {}
            }
            self.heal_long_partition();
        }
        while self.isolated_host.is_some() {
            self.world.run(SECOND);
            self.heal_long_partition();
            self.log_watermarks();
            self.end_isolation_if_due();
        }
    }

    /// Clears all faults and checks that the group converges on the correct state.
    fn heal_and_check_convergence(&mut self) -> Result<(), String> {
        self.heal_network();
        (
            self.world.network.loss_permille,
            self.world.network.duplicate_permille,
            self.world.network.reorder_permille,
        ) = (0, 0, 0);
        self.world.network.stall_permille = 0;
        if self.workload != Workload::NonExpiring {
            // Run until all values with a TTL have expired. A stalled frame can take 60 seconds to arrive,
            // and its values then live for up to `MAX_TTL`.
            for _ in 0..60 + MAX_TTL.as_secs() {
                self.world.run(SECOND);
                self.oracle.check_invariants(&self.world);
            }
        }
        let mut verdict = Ok(());
        for _ in 0..12 {
            self.world.run(5 * SECOND);
            self.log_watermarks();
            self.oracle.check_invariants(&self.world);
            verdict = self.oracle.check_convergence(&self.world);
            let ready =
                oracle::running_nodes(&self.world).all(|(_, node)| node.readiness() == Readiness::Synced);
            if verdict.is_ok() && ready {
                return Ok(());
            }
        }
        verdict.and(Err("hosts did not become ready".into()))
    }

    fn random_write(&mut self) {
        let host = self.random_host();
        let Some(node) = &self.world.hosts[host].node else { return };
        if !node.readiness().is_ready() {
            return;
        }
        let highest = (0..KEY_COUNT).filter_map(|key| oracle::stored_version(node, key)).max();
        let key = self.world.rng.u8(..KEY_COUNT);
        let delete = self.world.rng.u32(..5) < 2;
        let value = self.world.rng.u64(..).to_le_bytes();
        let expires = !delete && self.workload != Workload::NonExpiring && self.world.rng.bool();
        let ttl = expires.then(|| Duration::from_secs(self.world.rng.u64(1..=MAX_TTL.as_secs())));
        // Use a fixed value for some writes, so that different hosts sometimes write identical bytes.
        let value = if expires && value[0] < 128 { [0; 8] } else { value };
        let renewed = node.get(&[key]).filter(|_| expires && self.world.rng.bool());
        let value = renewed.map_or(&value[..], |current| current.bytes).to_vec();
        let previous = oracle::stored_version(node, key);
        let has_ttl = node.remaining_ttl(self.world.clock(host), &[key]).is_some();
        let is_renewal = expires && has_ttl && node.get(&[key]).is_some_and(|current| current.bytes == value);
        let written = self.world.with_node(host, |node, now| match delete {
            true => node.delete(now, &[key], WriteCondition::Always),
            false => node.put_with_ttl(now, &[key], &value, WriteCondition::Always, ttl).map(Some),
        });
        if let Some(Err(error)) = &written {
            assert!(delete && matches!(error, WriteError::TooManyTombstones { .. }), "{error}");
            self.stats.rejected_deletes += 1;
        }
        if let Some(ttl) = ttl.filter(|_| is_renewal) {
            let version = self.oracle.record_renewal(&self.world, host, key, previous, ttl);
            self.log(&format!("host {host} renewed key {key} with TTL {ttl:?}: {version}"));
        } else if let Some(Ok(Some(written))) = written {
            self.oracle.record_write(
                host,
                key,
                written.version,
                highest,
                ttl.map(|ttl| self.world.now + ttl),
            );
            self.log(&format!("host {host} wrote key {key} with TTL {ttl:?}: {}", written.version));
        }
    }

    fn add_host(&mut self) {
        let skew =
            if self.world.rng.bool() { 0 } else { self.world.rng.i64(-9 * HOUR_MILLIS..9 * HOUR_MILLIS) };
        let host = self.world.add_host(skew);
        self.snapshots.push(None);
        self.persisted_clocks.push(0);
        self.members.insert(host);
        let node = self.new_node(host, false);
        self.start(host, node);
    }

    /// Creates a node, from the host's snapshot if `restore` is set and there is one.
    fn new_node(&mut self, host: usize, restore: bool) -> Node {
        let mut settings = self.world.new_node_settings();
        let now = self.world.clock(host);
        if self.has_small_store {
            settings.max_size = SMALL_STORE_SIZE;
        }
        let mut node = match self.snapshots[host].as_deref().filter(|_| restore) {
            Some(snapshot) => {
                self.stats.snapshot_restores += 1;
                Node::restore_with_timings(settings, TIMINGS, now, snapshot).unwrap()
            }
            None => Node::with_timings(settings, TIMINGS, now),
        };
        node.resume_after_restart(self.persisted_clocks[host]);
        if self.has_small_store {
            node.tombstone_headroom_bytes = 0;
        }
        node
    }

    fn stop(&mut self, host: usize) {
        let now = self.world.clock(host);
        if let Some(node) = self.world.stop(host) {
            self.persisted_clocks[host] = node.clock(now).as_millis() + 1;
        }
    }

    fn start(&mut self, host: usize, node: Node) {
        self.oracle.reset_host(host);
        self.log(&format!("host {host} starts with {} keys", node.store.value_count()));
        self.world.start(host, node);
        self.send_member_list_to_nodes();
    }

    fn take_snapshot(&mut self) {
        let host = self.random_host();
        let now = self.world.clock(host);
        let Some(node) = &self.world.hosts[host].node else { return };
        let mut snapshot = node.begin_snapshot(now);
        let mut bytes = Vec::new();
        while !node.write_snapshot(&mut snapshot, &mut bytes).unwrap() {}
        self.snapshots[host] = Some(bytes);
        self.log(&format!("host {host} took a snapshot"));
    }

    /// Crashes a random host and restarts it, either from its last snapshot or empty.
    fn restart_random_host(&mut self) {
        let host = self.random_host();
        // Avoid having too many hosts down at the same time.
        if self.members.len() < 3 || self.isolated_host.as_ref().is_some_and(|away| away.host != host) {
            return;
        }
        self.stop(host);
        self.log(&format!("host {host} stops"));
        let downtime = self.world.rng.u64(..5_000);
        let restore = self.world.rng.bool();
        let restored = [(host, self.new_node(host, restore))];
        self.oracle.mark_lost_writes(&self.world, &restored);
        self.world.run(Duration::from_millis(downtime));
        restored.into_iter().for_each(|(host, node)| self.start(host, node));
    }

    /// Stops the whole group, then restarts the hosts one by one from their snapshots.
    fn restart_all(&mut self) {
        self.log("all hosts stop");
        let hosts: Vec<usize> = self.members.iter().copied().collect();
        hosts.iter().for_each(|host| self.stop(*host));
        let restored: Vec<(usize, Node)> =
            hosts.into_iter().map(|host| (host, self.new_node(host, true))).collect();
        self.oracle.mark_lost_writes(&self.world, &restored);
        for (host, node) in restored {
            self.start(host, node);
            let delay = self.world.rng.u64(..3_000);
            self.world.run(Duration::from_millis(delay));
        }
    }

    fn remove_host(&mut self) {
        let host = self.random_host();
        if self.isolated_host.is_some() {
            return;
        }
        self.members.remove(&host);
        self.world.with_node(host, |node, now| node.leave(now));
        for _ in 0..30 {
            if self.world.with_node(host, |node, _| node.is_leave_complete()) == Some(true) {
                break;
            }
            self.world.run(SECOND / 10);
        }
        self.world.stop(host);
        self.log(&format!("host {host} has left"));
        self.oracle.mark_lost_writes(&self.world, &[]);
        self.send_member_list_to_nodes();
    }

    /// Isolates a random host for longer than the absence timeout.
    fn start_host_isolation(&mut self) {
        if self.members.len() < 3 || self.isolated_host.is_some() {
            return;
        }
        let host = self.random_host();
        let until = self.world.now + TIMINGS.absence_timeout + Duration::from_secs(self.world.rng.u64(..60));
        self.isolated_host = Some(IsolatedHost { host, until });
        self.block_isolated_host_links();
        self.log(&format!("host {host} is isolated"));
        self.oracle.isolated_hosts.insert(host);
        self.oracle.mark_lost_writes(&self.world, &[]);
        self.stats.long_outages += 1;
    }

    fn block_isolated_host_links(&mut self) {
        let absent = self.isolated_host.iter().map(|absent| absent.host);
        let pairs =
            absent.flat_map(|absent| (0..20).flat_map(move |other| [(absent, other), (other, absent)]));
        self.world.network.blocked_links.extend(pairs);
    }

    fn end_isolation_if_due(&mut self) {
        if let Some(IsolatedHost { host, .. }) =
            self.isolated_host.take_if(|absent| self.world.now >= absent.until)
        {
            self.heal_network();
            self.log(&format!("host {host} rejoins"));
            self.oracle.record_rejoin(host);
        }
    }

    /// Heals a partition after half the absence timeout. After the full timeout, the two sides would become
    /// separate groups.
    fn heal_long_partition(&mut self) {
        if self.partitioned_since.is_some_and(|since| self.world.now > since + TIMINGS.absence_timeout / 2) {
            self.heal_network();
        }
    }

    fn heal_network(&mut self) {
        self.partitioned_since = None;
        self.log("the network heals");
        self.world.network.blocked_links.clear();
        self.block_isolated_host_links();
    }

    /// Splits the group into two random partitions.
    fn partition(&mut self) {
        self.partitioned_since.get_or_insert(self.world.now);
        let side: BTreeSet<usize> = self.members.iter().copied().filter(|_| self.world.rng.bool()).collect();
        self.log(&format!("{side:?} are partitioned from the other hosts"));
        for one in &self.members {
            for other in self.members.iter().filter(|other| side.contains(one) != side.contains(other)) {
                self.world.network.blocked_links.insert((*one, *other));
            }
        }
    }

    /// Drops traffic in one direction between two random hosts.
    fn partition_one_way(&mut self) {
        self.partitioned_since.get_or_insert(self.world.now);
        let pair = (self.random_host(), self.random_host());
        self.world.network.blocked_links.insert(pair);
    }

    fn jump_random_clock(&mut self) {
        let host = self.random_host();
        self.world.hosts[host].clock_skew_ms = self.world.rng.i64(-9 * HOUR_MILLIS..9 * HOUR_MILLIS);
    }

    fn random_host(&mut self) -> usize {
        let index = self.world.rng.usize(..self.members.len());
        self.members.iter().nth(index).copied().unwrap()
    }

    fn send_member_list_to_nodes(&mut self) {
        let addresses: Arc<[SocketAddr]> =
            self.members.iter().map(|host| self.world.hosts[*host].address).collect();
        for host in self.members.clone() {
            self.world.set_members(host, &addresses);
        }
    }
}
