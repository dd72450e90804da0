//! Tests that counters stay exact and small while their pods are replaced.

use std::{collections::BTreeSet, net::SocketAddr, ops::Range, sync::Arc, time::Duration};

use super::{
    Invariant, World,
    faults::TIMINGS,
    guarantees::{MINUTE, SECOND, isolate, node},
    oracle::running_nodes,
    seeds,
};
use crate::{Node, Readiness, WriteCondition, parse_integer, share_count};

const COUNTERS: Range<u8> = 0..4;
const DELETED: &[u8] = b"deleted";
const EXPIRED: &[u8] = b"expired";

const PUSH_FRAME_KIND: u8 = 11;

#[test]
fn restarts_add_no_shares() {
    let mut group = Group::start(1, 2);
    for restart in 0..20 {
        let host = restart % 2;
        (0..2).for_each(|host| group.increment_all(host));
        group.shut_down(host);
        let disk = group.stop(host);
        group.start_process(host, (restart % 3 == 0).then_some(&disk));
        group.wait_until_ready(host);
    }
    group.assert_exact();
    assert_eq!(group.max_share_count(), 2);
}

#[test]
fn share_count_follows_running_pods_during_rollouts() {
    for (size, surge) in [(1, 1), (3, 1), (3, 3), (20, 5)] {
        let mut group = Group::start(1, size);
        for _ in 0..6 {
            let old: Vec<usize> = group.members.iter().copied().collect();
            for batch in old.chunks(surge) {
                let new: Vec<usize> = batch.iter().map(|_| group.add_pod()).collect();
                new.iter().for_each(|host| group.wait_until_ready(*host));
                group.world.run(SECOND / 5);
                new.iter().chain(batch).for_each(|host| group.increment_all(*host));
                group.remove_pods(batch);
            }
        }
        group.assert_exact();
        let shares = group.max_share_count();
        assert!(shares <= 2 * size, "{shares} shares in {size} pods");
    }
}

#[test]
fn counters_stay_exact_under_faults_during_rollouts() {
    seeds().for_each(run_with_faults);
}

#[test]
fn full_peer_takes_no_shares_and_is_given_up_on() {
    let mut group = Group::start(1, 2);
    group.increment(0, 0);
    group.heal();
    group.world.with_node(0, |node, now| node.put(now, b"large", &[0; 1000], WriteCondition::Always));
    group.world.with_node(1, |node, _| node.set_max_size(500));
    group.begin_shutdown(0);
    assert!(group.run_until(5 * SECOND, |world| !node(world, 0).is_handover_pending()));
    assert_eq!(node(&group.world, 1).share_ids.in_use(), None);
}

#[test]
fn handover_includes_increments_that_pushes_missed() {
    assert!((0..20).all(hands_over_busy_counter));
    for invariant in [Invariant::ClaimantJoinsEveryCounter, Invariant::GiverKeepsIdInUse] {
        assert!(!invariant.run_while_broken(|| (0..20).all(hands_over_busy_counter)), "{invariant:?}");
    }
}

#[test]
fn share_count_follows_running_pods_after_crashes() {
    for size in [1, 3, 12] {
        let mut group = Group::start(1, size);
        for _ in 0..2 {
            group.crash_repeatedly();
            group.serve_after_hours(0);
            group.serve_after_hours(25);
            group.assert_exact();
            let shares = group.max_share_count();
            assert!(shares <= size + 2, "{shares} shares in {size} pods");
        }
    }
}

#[test]
fn fold_waits_for_member_that_is_cut_off_for_days() {
    assert_eq!(lost_in_partition(72, true), 0);
    assert!(Invariant::FoldWaitsForMembers.run_while_broken(|| lost_in_partition(72, true)) > 0);
}

#[test]
fn unlisted_pod_has_a_day_to_return_and_never_counts_twice() {
    assert_eq!(lost_in_partition(23, false), 0);
    assert_eq!(lost_in_partition(25, false), 1);
}

#[test]
fn folded_counter_keeps_written_number_and_ttl() {
    let mut group = Group::start(1, 2);
    group.world.with_node(0, |node, now| {
        node.put_with_ttl(now, &[0], b"500", WriteCondition::Always, Some(20 * MINUTE)).unwrap()
    });
    group.totals[0] = 500;
    group.heal();
    group.crash_repeatedly();
    [0, 25].into_iter().for_each(|hours| group.serve_after_hours(hours));
    group.assert_exact();
    assert!(group.max_share_count() <= 4);
    group.world.run(10 * MINUTE);
    group.totals[0] = 0;
    group.assert_exact();
}

/// Days pass within seconds here, so only the rounds with the members keep the folds safe.
#[test]
fn counters_stay_exact_under_faults_while_shares_are_folded() {
    for seed in seeds().step_by(5) {
        println!("KV_SEED={seed}");
        let size = 2 + seed as usize % 3;
        let mut group = Group::start(seed, size);
        group.crash_repeatedly();
        group.world.network.loss_permille = 10;
        group.world.network.duplicate_permille = 20;
        group.world.network.reorder_permille = 20;
        group.world.network.dropped_frame_kind = seed.is_multiple_of(2).then_some(PUSH_FRAME_KIND);
        let mut peak_share_count = 0;
        while group.max_share_count() >= peak_share_count {
            assert!(group.world.now < 180 * MINUTE, "nothing was folded");
            peak_share_count = group.max_share_count();
            let host = group.random_member();
            match group.world.rng.u32(..12) {
                0 => isolate(&mut group.world, host),
                1 => group.crash(host),
                2 => {
                    let disk = group.stop(host);
                    group.start_process(host, Some(&disk));
                }
                3..6 => group.world.network.blocked_links.clear(),
                _ => group.skip_hours(25),
            }
            group.serve_clients(3 * SECOND);
        }
        group.serve_clients(SECOND);
        group.assert_exact();
    }
}

/// Returns how much a counter lacks after a pod that missed the seal has added 1 to it, and returned.
fn lost_in_partition(hours: i64, stays_listed: bool) -> i64 {
    let mut group = Group::start(1, 3);
    group.crash_repeatedly();
    isolate(&mut group.world, 2);
    group.world.with_node(2, |node, now| node.increment(now, &[0], 1).unwrap());
    group.totals[0] += 1;
    if !stays_listed {
        group.members.remove(&2);
        group.publish_members();
    }
    for hours in [0, hours] {
        group.increment(1, 0);
        group.skip_hours(hours);
        group.world.run(5 * MINUTE);
    }
    group.members.insert(2);
    group.publish_members();
    group.heal();
    group.totals[0] - total(node(&group.world, 2), 0)
}

/// Returns whether a pod has all increments of one that retires while both keep adding to a counter.
fn hands_over_busy_counter(seed: u64) -> bool {
    let mut group = Group::start(seed, 2);
    group.world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    group.increment(0, 0);
    group.begin_shutdown(0);
    let last_step = group.world.rng.u32(..20);
    for step in 0..1000 {
        if node(&group.world, 0).is_leave_complete() {
            break;
        }
        if step < last_step && node(&group.world, 0).share_ids.in_use().is_some() {
            group.increment(0, 0);
        }
        group.world.run(SECOND / 1000);
        group.increment(1, 0);
    }
    total(node(&group.world, 1), 0) == group.totals[0]
}

fn run_with_faults(seed: u64) {
    println!("KV_SEED={seed}");
    let mut group = Group::start(seed, 3 + seed as usize % 3);
    group.world.wall_clock_speed = 100;
    group.world.network.loss_permille = 10;
    group.world.network.duplicate_permille = 20;
    group.world.network.reorder_permille = 20;
    for host in group.members.clone() {
        group.world.with_node(host, |node, now| {
            [DELETED, EXPIRED].into_iter().for_each(|key| _ = node.increment(now, key, 1).unwrap());
        });
    }
    group.heal();
    let mut disks: Vec<_> = group.members.iter().map(|host| (*host, group.snapshot(*host))).collect();
    group.world.with_node(0, |node, now| {
        node.delete(now, DELETED, WriteCondition::Always).unwrap();
        node.set_ttl(now, EXPIRED, Some(SECOND)).unwrap();
    });
    group.heal();
    for _ in 0..20 {
        group.serve_clients(SECOND / 10);
        let host = group.random_member();
        match group.world.rng.u32(..16) {
            0..3 => isolate(&mut group.world, host),
            3 => group.world.network.blocked_links.clear(),
            4..9 => {
                // The pod may be cut off, so only its snapshot is sure to have its increments.
                group.begin_shutdown(host);
                group.serve_clients(Duration::ZERO);
                group.run_until(2 * SECOND, |world| node(world, host).is_leave_complete());
                let disk = group.stop(host);
                group.serve_clients(SECOND / 10);
                group.start_process(host, Some(&disk));
            }
            9..12 => {
                group.add_pod();
                group.heal();
                group.serve_clients(SECOND / 10);
                group.remove_pods(&[host]);
            }
            12 => {
                // A crash loses the increments that no peer has, so let them arrive.
                group.heal();
                group.stop(host);
                let outdated = disks.iter().position(|(owner, _)| *owner == host);
                let disk = outdated.map(|index| disks.swap_remove(index).1);
                group.start_process(host, disk.as_deref());
                group.heal();
            }
            13 => {
                let paused = group.world.stop(host).unwrap();
                group.serve_clients(10 * SECOND);
                group.world.start(host, paused);
            }
            14 => group.presume_gone(host),
            _ => group.serve_clients(3 * SECOND),
        }
    }
    group.assert_exact();
    for (host, node) in running_nodes(&group.world) {
        assert!(node.get(DELETED).is_none() && node.get(EXPIRED).is_none(), "host {host}");
    }
}

fn total(node: &Node, key: u8) -> i64 {
    node.get(&[key]).map_or(0, |value| parse_integer(value.bytes).unwrap())
}

/// Pods whose clients add to the same counters.
struct Group {
    world: World,
    /// The hosts that discovery lists.
    members: BTreeSet<usize>,
    /// The sum of all increments of each counter.
    totals: [i64; COUNTERS.end as usize],
}

impl Group {
    fn start(seed: u64, size: usize) -> Self {
        let mut group =
            Self { world: World::new(seed), members: BTreeSet::new(), totals: Default::default() };
        (0..size).for_each(|_| _ = group.add_pod());
        (0..size).for_each(|host| group.wait_until_ready(host));
        group.world.run(3 * SECOND);
        group
    }

    fn add_pod(&mut self) -> usize {
        let skew = self.world.rng.i64(-60_000..60_000);
        let host = self.world.add_host(skew);
        self.members.insert(host);
        self.start_process(host, None);
        host
    }

    fn remove_pods(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.begin_shutdown(*host));
        for host in hosts {
            assert!(self.run_until(MINUTE, |world| node(world, *host).is_leave_complete()));
            self.world.stop(*host);
            self.members.remove(host);
        }
        self.publish_members();
    }

    /// Leaves more shares in every counter than the group tolerates.
    fn crash_repeatedly(&mut self) {
        for _ in 0..3 * self.members.len() + 3 {
            self.increment_all(0);
            self.crash(0);
        }
    }

    /// Restarts a process without a handover, once its increments have arrived.
    fn crash(&mut self, host: usize) {
        self.heal();
        let disk = self.stop(host);
        self.start_process(host, (self.members.len() == 1).then_some(&disk));
        self.heal();
    }

    fn skip_hours(&mut self, hours: i64) {
        self.world.hosts.iter_mut().for_each(|host| host.clock_skew_ms += hours * 3_600_000);
    }

    /// Moves the wall clocks, and serves clients until the pods have had another chance to fold.
    fn serve_after_hours(&mut self, hours: i64) {
        self.skip_hours(hours);
        (0..12).for_each(|_| self.serve_clients(MINUTE / 2));
    }

    /// Cuts a pod off and unlists it, while it keeps serving and the others collect their tombstones.
    fn presume_gone(&mut self, host: usize) {
        self.heal();
        self.serve_clients(SECOND / 10);
        self.members.remove(&host);
        self.publish_members();
        let replacement = self.add_pod();
        isolate(&mut self.world, host);
        let cut_off_at = node(&self.world, host).clock(self.world.clock(host));
        let deadline = self.world.now + 10 * MINUTE;
        while node(&self.world, replacement).tombstone_collector.watermark().window.end() < cut_off_at {
            assert!(self.world.now < deadline);
            // The low watermark only rises if there are tombstones to collect.
            let key = self.world.now.as_secs().to_be_bytes();
            self.world.with_node(replacement, |node, now| node.delete(now, &key, WriteCondition::Always));
            self.serve_clients(TIMINGS.watermark_lag);
        }
        self.remove_pods(&[replacement]);
        self.members.insert(host);
        self.publish_members();
        self.world.network.blocked_links.clear();
    }

    fn start_process(&mut self, host: usize, snapshot: Option<&[u8]>) {
        let settings = self.world.new_node_settings();
        let now = self.world.clock(host);
        let node = match snapshot {
            Some(snapshot) => Node::restore_with_timings(settings, TIMINGS, now, snapshot).unwrap(),
            None => Node::with_timings(settings, TIMINGS, now),
        };
        self.world.start(host, node);
        self.publish_members();
    }

    fn begin_shutdown(&mut self, host: usize) {
        self.world.with_node(host, |node, now| node.retire(now));
    }

    fn shut_down(&mut self, host: usize) {
        self.begin_shutdown(host);
        assert!(self.run_until(SECOND / 10, |world| node(world, host).is_leave_complete()));
    }

    /// Stops a process, and returns its last snapshot.
    fn stop(&mut self, host: usize) -> Vec<u8> {
        let snapshot = self.snapshot(host);
        self.world.stop(host);
        snapshot
    }

    fn snapshot(&self, host: usize) -> Vec<u8> {
        let node = node(&self.world, host);
        let mut writer = node.begin_snapshot(self.world.clock(host));
        let mut bytes = Vec::new();
        while !node.write_snapshot(&mut writer, &mut bytes).unwrap() {}
        bytes
    }

    fn publish_members(&mut self) {
        let addresses: Arc<[SocketAddr]> =
            self.members.iter().map(|host| self.world.hosts[*host].address).collect();
        self.members.iter().for_each(|host| self.world.set_members(*host, &addresses));
    }

    fn random_member(&mut self) -> usize {
        *self.world.rng.choice(&self.members).unwrap()
    }

    /// Lets `duration` pass, and then adds to random counters in random pods, listed or not.
    fn serve_clients(&mut self, duration: Duration) {
        for step in 0..12 {
            self.world.run(if step < 4 { duration / 4 } else { SECOND / 500 });
            let running: Vec<usize> = running_nodes(&self.world).map(|(host, _)| host).collect();
            let host = self.world.rng.choice(running).unwrap();
            let key = self.world.rng.u8(COUNTERS);
            self.increment(host, key);
        }
    }

    fn increment_all(&mut self, host: usize) {
        COUNTERS.for_each(|key| self.increment(host, key));
    }

    fn increment(&mut self, host: usize, key: u8) {
        let amount = self.world.rng.i64(1..1000);
        let total = self.world.with_node(host, |node, now| node.increment(now, &[key], amount).unwrap());
        self.totals[usize::from(key)] += amount;
        assert!(total.unwrap() <= self.totals[usize::from(key)], "an increment was counted twice");
    }

    fn wait_until_ready(&mut self, host: usize) {
        assert!(self.run_until(MINUTE, |world| node(world, host).readiness().is_ready()));
    }

    /// Ends all partitions, and waits until the pods have synced and agree.
    fn heal(&mut self) {
        self.world.network.blocked_links.clear();
        let has_converged = |world: &World| {
            let states = running_nodes(world).map(|(_, node)| {
                let watermark = node.tombstone_collector.watermark();
                let is_synced = matches!(node.readiness(), Readiness::Synced | Readiness::Alone);
                (is_synced, watermark, node.store.root_digest(watermark.window))
            });
            let states: BTreeSet<_> = states.collect();
            states.len() == 1 && states.iter().all(|(is_synced, ..)| *is_synced)
        };
        assert!(self.run_until(5 * MINUTE, has_converged));
    }

    /// Returns whether `is_done` became true within `limit`.
    fn run_until(&mut self, limit: Duration, is_done: impl Fn(&World) -> bool) -> bool {
        let start = self.world.now;
        while !is_done(&self.world) && self.world.now < start + limit {
            self.world.run((SECOND / 1000).max((self.world.now - start) / 20));
        }
        is_done(&self.world)
    }

    fn assert_exact(&mut self) {
        self.heal();
        for (host, node) in running_nodes(&self.world) {
            assert_eq!(COUNTERS.map(|key| total(node, key)).collect::<Vec<_>>(), self.totals, "host {host}");
        }
    }

    fn max_share_count(&self) -> usize {
        let (_, node) = running_nodes(&self.world).next().unwrap();
        let values = COUNTERS.map(|key| node.store.entry(node.store.find_value(&[key]).unwrap()).value);
        values.map(share_count).max().unwrap()
    }
}
