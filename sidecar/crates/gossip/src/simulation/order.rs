//! Tests that requests have one order, and that no acknowledged one is lost, while nodes stop, freeze and slow down.

use std::{collections::BTreeMap, panic::catch_unwind, sync::Arc, time::Duration};

use super::{
    Invariant, World,
    guarantees::{SECOND, isolate, node, put, restart, start_group},
    oracle::running_nodes,
    seeds,
};
use crate::{Node, Now, OrderError, RequestId, WriteCondition::Always};

const STEP: Duration = Duration::from_millis(1);
const MILLISECOND: Duration = Duration::from_millis(1);

/// Each request appends its number to both of these keys, and also writes a key of its own. An empty one does nothing.
const LISTS: [&[u8]; 2] = [b"list", b"copy"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    GracefulRestart,
    Kill,
    Freeze,
    SlowNode,
}

#[test]
fn requests_have_one_order_under_faults() {
    for seed in seeds().take(60) {
        run_with_faults(seed);
    }
}

#[test]
fn history_check_detects_broken_invariants() {
    for invariant in [Invariant::SuccessorCollectsEffects, Invariant::DeposedPrimaryUndoesEffects] {
        let fails = || (0..200).any(|seed| catch_unwind(|| run_with_faults(seed)).is_err());
        assert!(invariant.run_while_broken(fails), "{invariant:?}");
    }
}

fn run_with_faults(seed: u64) {
    let faults = [Fault::None, Fault::GracefulRestart, Fault::Kill, Fault::Freeze, Fault::SlowNode];
    let fault = faults[seed as usize % faults.len()];
    let size = [3, 4, 2, 5, 3, 5, 12][seed as usize % 7];
    println!("KV_SEED={seed}: {fault:?} among {size} nodes");
    let mut clients = Clients::new(start_group(seed, size));
    let world = &mut clients.world;
    world.network.latency_range_micros.1 = world.rng.u64(300..10_000);
    for host in &mut world.hosts {
        host.clock_skew_ms = world.rng.i64(-60_000..60_000);
    }
    let mut disturbed = Vec::new();
    for _ in 0..3 {
        clients.run(300 * MILLISECOND);
        let random = clients.world.rng.usize(..size);
        let host = clients.primary().filter(|_| clients.world.rng.u8(..3) > 0).unwrap_or(random);
        clients.inject(fault, host);
        disturbed.push(host);
        clients.run(SECOND);
        clients.finish();
        let pause = clients.world.rng.u32(2..12) * SECOND;
        clients.world.run(pause);
        clients.exempt_host = None;
    }
    clients.check();
    if matches!(fault, Fault::None | Fault::GracefulRestart) {
        assert_eq!(clients.errors, 0);
        assert!(clients.messages.iter().all(|(host, (_, has_gap))| !has_gap || disturbed.contains(host)));
        let latency = Duration::from_micros(clients.world.network.latency_range_micros.1);
        assert!(clients.longest_wait < 30 * (latency + STEP), "{:?}", clients.longest_wait);
    }
}

#[test]
fn graceful_restarts_pause_requests_for_a_few_round_trips() {
    for size in [2, 3, 12] {
        let mut clients = Clients::new(start_group(1, size));
        clients.run(SECOND);
        for _ in 0..4 {
            clients.inject(Fault::GracefulRestart, clients.primary().unwrap());
            clients.run(2 * SECOND);
        }
        clients.check();
        assert_eq!(clients.errors, 0);
        assert!(clients.longest_wait < 100 * MILLISECOND, "{:?}", clients.longest_wait);
    }
}

#[test]
fn node_that_joins_does_not_displace_primary() {
    let mut clients = Clients::new(start_group(1, 12));
    clients.call(0);
    for host in 1..12 {
        restart(&mut clients.world, host);
        clients.world.run(3 * SECOND);
        clients.call(host);
        assert_eq!(clients.primary(), Some(0));
    }
}

#[test]
fn late_follower_delays_others_no_longer_than_dead_one() {
    for extra_latency in [200, 400, 2000, 3_600_000].map(Duration::from_millis) {
        let mut clients = Clients::new(start_group(1, 4));
        clients.call(0);
        clients.world.hosts[3].extra_latency = extra_latency;
        clients.exempt_host = Some(3);
        let total: Duration = (0..50).map(|number| clients.call(number % 3)).sum();
        assert!(total < 2 * SECOND && clients.errors == 0, "{extra_latency:?}: {total:?}");
    }
}

#[test]
fn each_new_primary_knows_all_subscriptions() {
    let mut clients = Clients::new(start_group(1, 5));
    for host in [3, 4] {
        clients.world.with_node(host, |node, now| node.set_subscriber_count(now, b"topic", 2));
    }
    for host in 0..3 {
        clients.call(host);
        let subscriptions = node(&clients.world, clients.primary().unwrap()).subscriptions();
        assert_eq!(subscriptions.flat_map(|topics| topics.values()).sum::<u64>(), 4);
        clients.world.stop(host);
        clients.world.run(SECOND);
    }
}

#[test]
fn late_primary_hands_over() {
    let mut clients = Clients::new(start_group(1, 4));
    clients.call(0);
    clients.world.hosts[0].extra_latency = 400 * MILLISECOND;
    clients.exempt_host = Some(0);
    let waits: Vec<Duration> = (0..30).map(|_| clients.call(1)).collect();
    assert!(waits[10..].iter().all(|wait| *wait < 20 * MILLISECOND) && clients.errors == 0, "{waits:?}");
}

#[test]
fn late_primary_fails_no_request_and_delays_none_longer_than_dead_one() {
    let run = |seed: u64, extra_latency: Duration| {
        let mut clients = Clients::new(start_group(seed, 3 + seed as usize % 3));
        clients.call(0);
        clients.drained_hosts = vec![0];
        clients.run(SECOND / 2);
        clients.finish();
        clients.world.run(seed as u32 % 2 * 3 * SECOND);
        clients.world.hosts[0].extra_latency = extra_latency;
        clients.exempt_host = Some(0);
        clients.run(5 * SECOND);
        clients.finish();
        clients.world.hosts[0].extra_latency = Duration::ZERO;
        clients.check();
        (clients.errors, clients.longest_wait)
    };
    for seed in 0..6 {
        let (_, beside_dead) = run(seed, 4 * SECOND);
        for millis in [100, 200, 300, 400] {
            let (errors, beside_late) = run(seed, millis * MILLISECOND);
            assert!(
                errors == 0 && beside_late <= beside_dead.max(SECOND * 13 / 10),
                "{millis} ms: {errors}, {beside_late:?}"
            );
        }
    }
}

#[test]
fn very_late_primary_skips_no_follower_that_it_still_hears() {
    for seed in 0..5 {
        let mut clients = Clients::new(start_group(seed, 4));
        clients.call(0);
        clients.run(SECOND / 2);
        clients.world.hosts[0].extra_latency = 650 * MILLISECOND;
        clients.exempt_host = Some(0);
        clients.run(6 * SECOND);
        clients.check();
    }
}

#[test]
fn node_that_is_further_away_than_the_interval_of_rounds_catches_up() {
    let mut clients = Clients::new(start_group(1, 3));
    isolate(&mut clients.world, 2);
    put(&mut clients.world, 0, b"missed", b"1", None);
    clients.world.run(30 * SECOND);
    clients.world.hosts[2].extra_latency = 900 * MILLISECOND;
    clients.world.network.blocked_links.clear();
    clients.world.run(60 * SECOND);
    assert!(node(&clients.world, 2).get(b"missed").is_some());
}

#[test]
fn distant_nodes_keep_their_primary_and_are_all_awaited() {
    let mut clients = Clients::new(start_group(1, 4));
    clients.world.network.latency_range_micros = (100_000, 110_000);
    clients.run(10 * SECOND);
    let primary = clients.primary();
    for _ in 0..10 {
        clients.run(SECOND);
        assert_eq!(clients.primary(), primary);
    }
    clients.check();
}

#[test]
fn skipped_node_answers_no_reads_until_it_has_caught_up() {
    let mut clients = Clients::new(start_group(1, 3));
    clients.call(0);
    clients.world.hosts[2].extra_latency = 400 * MILLISECOND;
    clients.exempt_host = Some(2);
    (0..5).for_each(|_| _ = clients.call(0));
    clients.world.run(SECOND);
    assert!(!node(&clients.world, 2).is_up_to_date());
    clients.world.hosts[2].extra_latency = Duration::ZERO;
    clients.exempt_host = None;
    (0..3).for_each(|_| _ = clients.call(2));
    assert!(node(&clients.world, 2).is_up_to_date());
}

#[test]
fn primary_that_died_while_idle_fails_no_request() {
    let mut clients = Clients::new(start_group(1, 3));
    clients.call(0);
    clients.world.run(30 * SECOND);
    isolate(&mut clients.world, 0);
    clients.exempt_host = Some(0);
    assert!(clients.call(1) < SECOND * 3 / 2);
    assert!(clients.call(2) < 20 * MILLISECOND && clients.errors == 0);
}

#[test]
fn thawed_primary_executes_nothing_before_it_learns_of_its_successor() {
    let run = || {
        let mut clients = Clients::new(start_group(1, 3));
        clients.call(0);
        clients.exempt_host = Some(0);
        clients.world.run(SECOND);
        clients.world.freeze(0, 4 * SECOND);
        (0..2).for_each(|_| _ = clients.call(1));
        clients.world.run(clients.world.hosts[0].frozen_until - clients.world.now - STEP / 2);
        // Its client's request is the first thing that it sees.
        clients.world.hosts[0].frozen_until = clients.world.now;
        clients.errors = 0;
        clients.call(0);
        clients.errors
    };
    assert_eq!((run(), Invariant::PausedPrimaryConfirmsTerm.run_while_broken(run)), (0, 1));
}

#[test]
fn each_side_of_partition_waits_once_and_carries_on() {
    for size in [3, 12, 30] {
        let mut clients = Clients::new(start_group(1, size));
        clients.call(0);
        clients.world.run(SECOND);
        isolate(&mut clients.world, 1);
        clients.is_partitioned = true;
        for host in [1, 2] {
            let waits: Vec<Duration> = (0..5).map(|_| clients.call(host)).collect();
            assert!(waits.iter().sum::<Duration>() < 3 * SECOND && waits[2] < SECOND / 20, "{waits:?}");
        }
        clients.world.network.blocked_links.clear();
        clients.run(5 * SECOND);
        clients.finish();
        clients.world.run(10 * SECOND);
        let mut healed = Clients { last_number: clients.last_number, ..Clients::new(clients.world) };
        healed.run(SECOND);
        assert!(healed.errors == 0 && healed.primary().is_some());
    }
}

#[test]
fn end_of_partition_fails_no_request_and_keeps_the_order_of_each_side() {
    for seed in seeds().take(60) {
        let size = [3, 4, 5, 12, 2][seed as usize % 5];
        let mut clients = Clients::new(start_group(seed, size));
        clients.call(0);
        clients.world.run(SECOND);
        let world = &mut clients.world;
        world.network.latency_range_micros.1 = world.rng.u64(300..10_000);
        let mut hosts = Vec::from_iter(0..size);
        world.rng.shuffle(&mut hosts);
        let (busy, quiet) = hosts.split_at(world.rng.usize(1..size));
        // Unlike TCP, a blocked link loses frames. The connections time out after this test, or during the partition.
        let duration = [1, 30][world.rng.usize(..2)] * SECOND;
        println!("KV_SEED={seed}: {busy:?} apart from {quiet:?} for {duration:?}");
        let links =
            busy.iter().flat_map(|one| quiet.iter().flat_map(|other| [(*one, *other), (*other, *one)]));
        world.network.blocked_links.extend(links);
        world.run(SECOND);
        // Both sides have a primary, but only one writes the lists from here on.
        clients.is_partitioned = true;
        clients.drained_hosts = quiet.to_vec();
        let id = clients.world.with_node(quiet[0], |node, now| node.submit(now, Vec::new(), true)).unwrap();
        clients.pending.insert((quiet[0], id), (0, clients.world.now, 0));
        clients.finish();
        clients.call(busy[0]);
        clients.world.run(duration);
        clients.run(SECOND / 2);
        clients.world.network.blocked_links.clear();
        let deadline = clients.world.now + 20 * SECOND;
        let is_apart = |world: &World| running_nodes(world).any(|(_, node)| !node.has_known_effects());
        while clients.primary().is_none() || is_apart(&clients.world) {
            assert!(clients.world.now < deadline);
            clients.run(SECOND / 10);
        }
        clients.run(SECOND);
        assert_eq!(clients.errors, 0);
        clients.check();
    }
}

#[test]
fn nodes_that_reach_only_a_common_peer_share_one_order() {
    let mut world = start_group(1, 1);
    for host in [world.add_host(0), world.add_host(0)] {
        restart(&mut world, host);
        world.set_members(host, &Arc::from([world.hosts[0].address]));
    }
    world.run(5 * SECOND);
    let mut clients = Clients::new(world);
    clients.call(1);
    clients.run(5 * SECOND);
    clients.check();
    assert_eq!((clients.primary(), clients.errors), (Some(0), 0));
}

#[test]
fn request_follows_gossiped_writes_of_its_node() {
    let mut clients = Clients::new(start_group(1, 12));
    clients.call(0);
    LISTS.iter().for_each(|key| _ = put(&mut clients.world, 5, key, b"zz", None));
    clients.is_partitioned = true;
    clients.call(5);
    assert!(clients.replies[1].starts_with(b"zz"));
}

#[test]
fn followers_know_of_key_that_one_batch_creates_and_removes() {
    let mut clients = Clients::new(start_group(1, 3));
    clients.call(0);
    let world = &mut clients.world;
    let [created, deleted] = [b"created", b"deleted"];
    let tokens =
        [created, deleted].map(|key| world.with_node(1, |node, now| node.begin_watch(now, key)).unwrap());
    world.run(10 * MILLISECOND);
    world.with_node(0, |node, now| node.submit(now, Vec::new(), true));
    world.with_node(0, |node, now| {
        let execute = |node: &mut Node, _: &[u8]| {
            node.put(now, created, b"1", Always).unwrap();
            node.delete(now, created, Always).unwrap();
            node.delete(now, deleted, Always).unwrap();
            (Vec::new(), true)
        };
        node.execute_requests(now, execute, &|| {}, || now);
    });
    world.run(SECOND);
    for host in 0..3 {
        assert!(node(world, host).has_changed_since(created, &tokens[0]), "host {host}");
        assert!(!node(world, host).has_changed_since(deleted, &tokens[1]), "host {host}");
    }
}

#[test]
fn node_that_catches_up_knows_of_key_that_came_and_went_meanwhile() {
    let mut clients = Clients::new(start_group(1, 3));
    clients.call(0);
    let key = b"created";
    let token = clients.world.with_node(1, |node, now| node.begin_watch(now, key)).unwrap();
    isolate(&mut clients.world, 2);
    clients.world.run(30 * SECOND);
    clients.is_partitioned = true;
    clients.call(0);
    put(&mut clients.world, 0, key, b"1", None);
    clients.world.with_node(0, |node, now| node.delete(now, key, Always).unwrap());
    clients.world.network.blocked_links.clear();
    clients.world.run(30 * SECOND);
    assert!(node(&clients.world, 2).has_changed_since(key, &token));
}

#[test]
fn earlier_release_has_effects_before_reply() {
    let mut world = start_group(1, 3);
    world.network.legacy_host = Some(2);
    restart(&mut world, 2);
    world.run(5 * SECOND);
    let mut clients = Clients::new(world);
    for host in [0, 1, 0, 1] {
        assert!(clients.call(host) < 30 * MILLISECOND && node(&clients.world, 0).has_legacy_peer());
        assert_eq!(list(node(&clients.world, 2), LISTS[0]), clients.replies.last().unwrap().as_slice());
    }
}

#[test]
fn effects_that_arrive_late_keep_their_deadline() {
    let mut clients = Clients::new(start_group(1, 3));
    clients.call(0);
    clients.world.freeze(2, 3 * SECOND);
    clients.world.with_node(0, |node, now| {
        node.submit(now, Vec::new(), true);
        let execute = |node: &mut Node, _: &[u8]| {
            node.put_with_ttl(now, b"lock", b"1", Always, Some(4 * SECOND)).unwrap();
            (Vec::new(), true)
        };
        node.execute_requests(now, execute, &|| {}, || now);
    });
    for (time, is_live) in [(3990, true), (30, false)] {
        clients.world.run(time * MILLISECOND);
        assert!((0..3).all(|host| node(&clients.world, host).get(b"lock").is_some() == is_live));
    }
}

/// Submits requests from all hosts, and checks each reply and each local read against the earlier replies.
struct Clients {
    world: World,
    last_number: u16,
    /// The number of each pending request, its start, and the length of the longest list that had been returned.
    pending: BTreeMap<(usize, RequestId), (u16, Duration, usize)>,
    replies: Vec<Vec<u8>>,
    returned_length: usize,
    /// The requests that are known not to have run.
    rejected: Vec<u16>,
    errors: usize,
    longest_wait: Duration,
    drained_hosts: Vec<usize>,
    /// A host that may not know yet that it is skipped.
    exempt_host: Option<usize>,
    /// A primary that freezes for this long between executing its next batch and sending it.
    freeze_in_batch: Option<Duration>,
    is_partitioned: bool,
    /// The requests whose messages each host has received, and whether it may have missed some.
    messages: BTreeMap<usize, (Vec<u8>, bool)>,
}

impl Clients {
    fn new(world: World) -> Self {
        Self {
            world,
            last_number: 0,
            pending: BTreeMap::new(),
            replies: Vec::new(),
            returned_length: 0,
            rejected: Vec::new(),
            errors: 0,
            longest_wait: Duration::ZERO,
            drained_hosts: Vec::new(),
            exempt_host: None,
            freeze_in_batch: None,
            is_partitioned: false,
            messages: BTreeMap::new(),
        }
    }

    /// Returns the primary, if there is exactly one.
    fn primary(&self) -> Option<usize> {
        let primaries =
            running_nodes(&self.world).filter(|(host, node)| node.status(self.world.clock(*host)).is_primary);
        let primaries: Vec<usize> = primaries.map(|(host, _)| host).collect();
        <[usize; 1]>::try_from(primaries).ok().map(|[host]| host)
    }

    fn inject(&mut self, fault: Fault, host: usize) {
        println!("{:?}: {fault:?} of host {host}; the primary is {:?}", self.world.now, self.primary());
        let duration = self.world.rng.u32(100..4000) * MILLISECOND;
        match fault {
            Fault::None => {}
            Fault::GracefulRestart => {
                self.drained_hosts = vec![host];
                while self.pending.keys().any(|(other, _)| *other == host) {
                    self.run(STEP);
                }
                self.world.with_node(host, |node, now| node.retire(now));
                while !node(&self.world, host).is_leave_complete() {
                    self.run(STEP);
                }
                self.replace(host, duration);
            }
            Fault::Kill => {
                // The last effects reach only some of the followers.
                let deaf = self.world.rng.usize(..self.world.hosts.len());
                self.world.network.blocked_links.insert((host, deaf));
                self.run(30 * STEP);
                self.world.network.blocked_links.clear();
                self.replace(host, duration);
            }
            Fault::Freeze => {
                self.exempt_host = Some(host);
                if self.primary() == Some(host) {
                    self.freeze_in_batch = Some(duration);
                } else {
                    self.world.freeze(host, duration);
                }
                self.run(duration);
            }
            Fault::SlowNode => {
                self.exempt_host = Some(host);
                self.world.hosts[host].extra_latency = self.world.rng.u32(50..420) * MILLISECOND;
                self.run(duration);
                self.world.hosts[host].extra_latency = Duration::ZERO;
            }
        }
    }

    fn replace(&mut self, host: usize, downtime: Duration) {
        self.world.stop(host);
        self.pending.retain(|(other, _), _| *other != host);
        self.run(downtime / 10);
        restart(&mut self.world, host);
        self.messages.entry(host).or_default().1 = true;
        self.drained_hosts.clear();
    }

    fn run(&mut self, duration: Duration) {
        let end = self.world.now + duration;
        while self.world.now < end {
            let host = self.world.rng.usize(..self.world.hosts.len());
            let is_serving = self.world.is_running(host) && node(&self.world, host).can_answer_for(b"any");
            let is_idle = self.pending.keys().filter(|(other, _)| *other == host).count() < 2;
            if is_serving && is_idle && !self.drained_hosts.contains(&host) && self.world.rng.u8(..4) == 0 {
                self.submit(host);
            }
            self.step();
        }
    }

    /// Sends one request, and returns how long it took.
    fn call(&mut self, host: usize) -> Duration {
        let start = self.world.now;
        self.submit(host);
        self.finish();
        self.world.now - start
    }

    fn submit(&mut self, host: usize) {
        self.last_number += 1;
        let request = self.last_number.to_be_bytes().to_vec();
        let id = self.world.with_node(host, |node, now| node.submit(now, request, true)).unwrap();
        self.pending.insert((host, id), (self.last_number, self.world.now, self.returned_length));
    }

    fn finish(&mut self) {
        let deadline = self.world.now + 10 * SECOND;
        while !self.pending.is_empty() {
            assert!(self.world.now < deadline, "{:?}", self.pending);
            self.step();
        }
    }

    fn step(&mut self) {
        for host in 0..self.world.hosts.len() {
            if self.world.is_running(host) && node(&self.world, host).has_request() {
                self.freeze_in_batch.take().into_iter().for_each(|time| self.world.freeze(host, time));
                self.world.with_node(host, |node, now| {
                    node.execute_requests(
                        now,
                        |node, request| (append(node, now, request), true),
                        &|| {},
                        || now,
                    );
                });
            }
            while self.world.is_running(host)
                && let Some((id, result)) = self.world.hosts[host].node.as_mut().unwrap().poll_reply()
            {
                self.record_result(host, id, result);
            }
            if let Some(node) = self.world.hosts[host].node.as_mut() {
                let ((messages, has_gap), received) =
                    (node.take_messages(), self.messages.entry(host).or_default());
                received.0.extend(messages.concat());
                received.1 |= has_gap;
            }
        }
        self.check_reads();
        self.world.run(STEP);
    }

    fn record_result(&mut self, host: usize, id: RequestId, result: Result<Vec<u8>, OrderError>) {
        let (number, start, earlier_length) = self.pending.remove(&(host, id)).unwrap();
        self.longest_wait = self.longest_wait.max(self.world.now - start);
        self.errors += usize::from(result.is_err());
        match result {
            Ok(list) => {
                assert!(
                    list.len() > earlier_length || self.is_partitioned,
                    "host {host} at {:?}",
                    self.world.now
                );
                self.returned_length = self.returned_length.max(list.len());
                self.replies.push(list);
            }
            Err(OrderError::NotRun { .. }) => self.rejected.push(number),
            Err(OrderError::Unknown { .. }) => {}
        }
    }

    fn check_reads(&self) {
        let readers = running_nodes(&self.world).filter(|(host, node)| {
            node.is_up_to_date() && node.can_answer_for(b"any") && self.exempt_host != Some(*host)
        });
        for (host, node) in readers.filter(|_| !self.is_partitioned) {
            let [list, copy] = LISTS.map(|key| list(node, key).len());
            let is_current = list >= self.returned_length || self.is_skipped(host);
            assert!(is_current && list == copy, "host {host} at {:?}", self.world.now);
        }
    }

    /// Returns whether the only follower of a slow primary is skipped, since either could be to blame.
    fn is_skipped(&self, host: usize) -> bool {
        let primary = self.exempt_host.filter(|_| self.world.hosts.len() == 2);
        let status = primary.map(|primary| node(&self.world, primary).status(self.world.clock(primary)));
        status.is_some_and(|status| status.skipped_followers.contains(&self.world.hosts[host].address))
    }

    /// Checks that every node ends with the same list, which continues every reply and has no request twice.
    fn check(&mut self) {
        self.finish();
        self.world.run(20 * SECOND);
        self.step();
        let all = list(node(&self.world, 0), LISTS[0]);
        assert!(self.replies.len() > 20 && self.replies.iter().all(|reply| all.starts_with(reply)));
        for number in 1..=self.last_number {
            let count = all.chunks(2).filter(|chunk| *chunk == number.to_be_bytes()).count();
            assert!(count <= usize::from(!self.rejected.contains(&number)), "request {number}");
            for (host, node) in running_nodes(&self.world) {
                assert_eq!(
                    node.get(&number.to_be_bytes()).iter().count(),
                    count,
                    "request {number} on host {host}"
                );
            }
        }
        for (host, (received, has_gap)) in &self.messages {
            let received: Vec<_> =
                received.chunks(2).filter(|number| all.chunks(2).any(|other| other == *number)).collect();
            let expected = all.chunks(2).filter(|number| !has_gap || received.contains(number));
            assert_eq!(received, Vec::from_iter(expected), "the messages of host {host}");
        }
        assert!(running_nodes(&self.world).all(|(_, node)| LISTS.iter().all(|key| list(node, key) == all)));
    }
}

fn append(node: &mut Node, now: Now, request: &[u8]) -> Vec<u8> {
    if request.is_empty() {
        return Vec::new();
    }
    let longer = [list(node, LISTS[0]), request].concat();
    for (key, value) in [(LISTS[0], &*longer), (request, b""), (LISTS[1], &longer)] {
        node.put(now, key, value, Always).unwrap();
    }
    node.publish(request.to_vec());
    longer
}

fn list<'a>(node: &'a Node, key: &[u8]) -> &'a [u8] {
    node.get(key).map_or(&[], |value| value.bytes)
}
