//! Tests that one node at a time decides about a key.

use std::{panic::catch_unwind, sync::Arc, time::Duration};

use super::{
    Invariant, World,
    guarantees::{KEY, SECOND, assert_everywhere, isolate, node, put, restart, start_group},
    seeds,
};
use crate::{Turn, WriteCondition::Always, parse_integer};

const STEP: Duration = Duration::from_millis(1);
const PUSH_FRAME_KIND: u8 = 11;
const RELEASE_FRAME_KIND: u8 = 18;

/// Each turn reads a number and writes the next, so two nodes that decide at once lose an update.
#[test]
fn no_update_is_lost_during_rolling_restart() {
    for seed in seeds().take(30) {
        println!("KV_SEED={seed}");
        let size = [2, 3, 5, 12][seed as usize % 4];
        let mut world = start_group(seed, size);
        for host in &mut world.hosts {
            host.clock_skew_ms = world.rng.i64(-60_000..60_000);
        }
        world.network.duplicate_permille = 20;
        let mut total = 0;
        for round in 0..60 {
            if round % 10 == 5 {
                let host = round / 10 % size;
                world.with_node(host, |node, now| node.leave(now));
                while !node(&world, host).is_leave_complete() {
                    world.run(STEP);
                }
                restart(&mut world, host);
            }
            let hosts: Vec<usize> = (0..4).map(|_| world.rng.usize(..size)).collect();
            let hosts: Vec<usize> =
                hosts.into_iter().filter(|host| node(&world, *host).can_answer_for(KEY)).collect();
            total += hosts.len();
            race(&mut world, &hosts);
        }
        world.run(10 * SECOND);
        assert_everywhere(&world, Some(total.to_string().as_bytes()));
    }
}

#[test]
fn every_turn_sees_the_previous_one_while_owners_change() {
    seeds().step_by(10).for_each(change_owners);
}

#[test]
fn changing_owners_detects_broken_invariants() {
    for invariant in [Invariant::RivalsAreAsked, Invariant::NewViewEndsAgreement] {
        let fails = || (0..100).any(|seed| catch_unwind(|| change_owners(seed)).is_err());
        assert!(invariant.run_while_broken(fails), "{invariant:?}");
    }
}

/// Replaces hosts while the others take turns with one or two keys.
fn change_owners(seed: u64) {
    println!("KV_SEED={seed}");
    let size = [3, 5, 12][seed as usize % 3];
    let mut world = start_agreeing_group(seed, size);
    for host in &mut world.hosts {
        host.clock_skew_ms = world.rng.i64(-60_000..60_000);
    }
    // Without pushes, only the turns can deliver the writes in time.
    world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    let mut clients = Clients::default();
    for _ in 0..3 {
        world.network.duplicate_permille = world.rng.u32(..10);
        world.network.reorder_permille = world.rng.u32(..10);
        world.network.loss_permille = world.rng.u32(..5);
        clients.run(&mut world, 500);
        // A lost or overtaken `Hello` would be a partition.
        world.network.reorder_permille = 0;
        world.network.loss_permille = 0;
        let host = world.rng.usize(..size);
        clients.replace_host(&mut world, host);
        clients.run(&mut world, 500);
        clients.finish(&mut world);
        let pause = world.rng.u32(..20) * SECOND;
        world.run(pause);
    }
}

/// Counts the turns with each key, both in the store and outside of it.
#[derive(Default)]
struct Clients {
    counts: [i64; 8],
    pending: Vec<(usize, Turn, Vec<[u8; 1]>)>,
    drained_host: Option<usize>,
}

impl Clients {
    fn replace_host(&mut self, world: &mut World, host: usize) {
        self.drained_host = Some(host);
        while self.pending.iter().any(|(other, ..)| *other == host) {
            self.run(world, 1);
        }
        world.with_node(host, |node, now| node.leave(now));
        while !node(world, host).is_leave_complete() {
            self.run(world, 1);
        }
        world.stop(host);
        let downtime = world.rng.usize(..100);
        self.run(world, downtime);
        restart(world, host);
        self.drained_host = None;
    }

    fn run(&mut self, world: &mut World, steps: usize) {
        for _ in 0..steps {
            let host = world.rng.usize(..world.hosts.len());
            if self.pending.len() < 9
                && self.drained_host != Some(host)
                && node(world, host).can_answer_for(KEY)
            {
                let first = world.rng.u8(..7);
                let keys: Vec<_> = (first..=first + world.rng.u8(..2)).map(|key| [key]).collect();
                for _ in 0..world.rng.u8(1..=2) {
                    let turn = world.with_node(host, |node, now| node.begin_turn(now, &keys, false)).unwrap();
                    self.pending.push((host, turn, keys.clone()));
                }
            }
            self.step(world);
        }
    }

    fn finish(&mut self, world: &mut World) {
        let deadline = world.now + 5 * SECOND;
        while !self.pending.is_empty() {
            assert!(world.now < deadline);
            self.step(world);
        }
    }

    fn step(&mut self, world: &mut World) {
        self.pending.retain(|(host, turn, keys)| {
            // Frames can arrive between the callers that share a turn.
            let is_granted = world.rng.u8(..4) > 0
                && world.with_node(*host, |node, now| node.advance_turn(now, *turn)).unwrap();
            for key in keys.iter().filter(|_| is_granted) {
                let count = &mut self.counts[usize::from(key[0])];
                let stored =
                    node(world, *host).get(key).map_or(0, |value| parse_integer(value.bytes).unwrap());
                assert_eq!(stored, *count, "host {host} at {:?}", world.now);
                *count += 1;
                put(world, *host, key, count.to_string().as_bytes(), None);
            }
            let is_over = is_granted || world.rng.u32(..500) == 0;
            if is_over {
                world.with_node(*host, |node, now| node.end_turn(now, *turn));
            }
            !is_over
        });
        world.run(STEP);
    }
}

#[test]
fn nodes_that_know_different_members_exclude_each_other() {
    for seed in 0..5 {
        let mut world = start_agreeing_group(seed, 3);
        world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
        let stranger = world.add_host(0);
        restart(&mut world, stranger);
        world.set_members(stranger, &Arc::from([world.hosts[0].address]));
        let mut clients = Clients { drained_host: Some(stranger), ..Clients::default() };
        clients.run(&mut world, 5000);
    }
}

#[test]
fn frames_per_turn_do_not_depend_on_group_size() {
    for size in [3, 12, 20] {
        let mut world = start_agreeing_group(1, size);
        let hosts: Vec<usize> = (0..size).collect();
        world.network.sent_turn_frames = 0;
        for host in &hosts {
            race(&mut world, &[*host]);
            world.run(10 * STEP);
        }
        assert_eq!(std::mem::take(&mut world.network.sent_turn_frames), 3 * size as u64);
        (0..10).for_each(|_| _ = race(&mut world, &hosts));
        let contended = world.network.sent_turn_frames as f64 / (10 * size) as f64;
        println!("{size} nodes that race for one key: {contended} frames per turn");
        assert!(contended < 12.0);
    }
}

#[test]
fn callers_that_wait_for_one_key_share_a_turn() {
    let mut world = start_agreeing_group(1, 5);
    world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    world.network.sent_turn_frames = 0;
    race(&mut world, &[0; 30]);
    assert_eq!(world.network.sent_turn_frames, 3);
    race(&mut world, &[1]);
    assert_eq!(node(&world, 1).get(KEY).unwrap().bytes, b"31");
}

#[test]
fn silent_node_delays_only_its_own_keys() {
    let is_delayed_by = |silent: &usize| {
        let mut world = start_agreeing_group(1, 5);
        isolate(&mut world, *silent);
        race(&mut world, &[0]) > 10 * STEP
    };
    assert_eq!((1..5).filter(is_delayed_by).count(), 1);
}

#[test]
fn owner_that_was_skipped_learns_what_was_decided() {
    for frozen in 0..4 {
        let mut world = start_agreeing_group(1, 4);
        world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
        isolate(&mut world, frozen);
        race(&mut world, &[(frozen + 1) % 4]);
        world.network.blocked_links.clear();
        race(&mut world, &[frozen]);
        assert_eq!(node(&world, frozen).get(KEY).unwrap().bytes, b"2");
    }
}

#[test]
fn write_that_is_too_large_for_release_reaches_next_turn() {
    let mut world = start_agreeing_group(1, 5);
    world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    for host in 0..5 {
        let turn = begin(&mut world, host);
        while !world.with_node(host, |node, now| node.advance_turn(now, turn)).unwrap() {
            world.run(STEP);
        }
        assert_eq!(node(&world, host).get(KEY).unwrap().bytes[0], b'0' + host as u8);
        put(&mut world, host, KEY, &vec![b'1' + host as u8; 100_000], None);
        world.with_node(host, |node, now| node.end_turn(now, turn));
    }
}

#[test]
fn lost_releases_cost_frames_only_until_next_rounds() {
    let mut world = start_agreeing_group(1, 5);
    world.network.dropped_frame_kind = Some(RELEASE_FRAME_KIND);
    race(&mut world, &[0, 1, 2, 3, 4]);
    world.run(10 * SECOND);
    assert_everywhere(&world, Some(b"5"));
    world.network.sent_turn_frames = 0;
    race(&mut world, &[0]);
    assert_eq!(world.network.sent_turn_frames, 3);
}

#[test]
fn each_side_of_partition_waits_once_and_decides() {
    let mut world = start_agreeing_group(1, 3);
    isolate(&mut world, 0);
    assert!((SECOND..2 * SECOND).contains(&race(&mut world, &[0, 1, 2])));
    assert!(race(&mut world, &[0, 1, 2]) < SECOND / 10);
    assert_eq!(node(&world, 0).get(KEY).unwrap().bytes, b"2");
    world.network.blocked_links.clear();
    world.run(30 * SECOND);
    put(&mut world, 0, KEY, b"0", None);
    race(&mut world, &[1, 2, 0]);
    world.run(SECOND);
    assert_everywhere(&world, Some(b"3"));
}

#[test]
fn node_that_was_paused_does_not_use_its_old_grants() {
    let mut world = start_group(1, 2);
    let turn = begin(&mut world, 0);
    world.with_node(0, |node, now| node.advance_turn(now, turn));
    world.run(SECOND / 10);
    isolate(&mut world, 0);
    race(&mut world, &[1]);
    world.network.blocked_links.clear();
    finish(&mut world, vec![(0, turn)]);
    assert_eq!(node(&world, 0).get(KEY).unwrap().bytes, b"2");
}

#[test]
fn turn_brings_all_increments_and_large_values() {
    let mut world = start_group(1, 3);
    let keys: [&[u8]; 4] = [KEY, b"a", b"b", b"c"];
    for host in 0..3 {
        world.with_node(host, |node, now| node.increment(now, KEY, 1).unwrap());
        put(&mut world, 2, keys[host + 1], &[0; 100_000], None);
    }
    // Without pushes, only the turn can deliver them in time.
    world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    let turn = world.with_node(0, |node, now| node.begin_turn(now, &keys, false)).unwrap();
    finish(&mut world, vec![(0, turn)]);
    assert_eq!(node(&world, 0).get(KEY).unwrap().bytes, b"4");
    assert!(keys.iter().all(|key| node(&world, 0).get(key).is_some()));
}

#[test]
fn turn_collects_increments_that_owner_lacks() {
    let mut world = start_agreeing_group(1, 5);
    world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    for host in 0..5 {
        world.with_node(host, |node, now| node.increment(now, KEY, 1).unwrap());
    }
    let turn = world.with_node(0, |node, now| node.begin_turn(now, &[KEY], true)).unwrap();
    finish(&mut world, vec![(0, turn)]);
    assert_eq!(node(&world, 0).get(KEY).unwrap().bytes, b"6");
}

/// Starts a group whose turns ask only the owners, and whose number is 0.
fn start_agreeing_group(seed: u64, size: usize) -> World {
    let mut world = start_group(seed, size);
    // Connections rotate once a minute, which briefly suspends an agreement.
    world.run(25 * SECOND);
    let hosts: Vec<usize> = (0..size).collect();
    (0..3).for_each(|_| _ = race(&mut world, &hosts));
    world.run(SECOND);
    put(&mut world, 0, KEY, b"0", None);
    world.run(30 * SECOND);
    world
}

fn begin(world: &mut World, host: usize) -> Turn {
    world.with_node(host, |node, now| node.begin_turn(now, &[KEY], false)).unwrap()
}

/// Lets each of `hosts` add one to the number, and returns how long that took.
fn race(world: &mut World, hosts: &[usize]) -> Duration {
    let turns = hosts.iter().map(|host| (*host, begin(world, *host))).collect();
    finish(world, turns)
}

fn finish(world: &mut World, mut turns: Vec<(usize, Turn)>) -> Duration {
    let start = world.now;
    while !turns.is_empty() {
        assert!(world.now < start + 5 * SECOND);
        turns.retain(|&(host, turn)| {
            let is_pending = world.with_node(host, |node, now| {
                if !node.advance_turn(now, turn) {
                    return true;
                }
                let number = node.get(KEY).map_or(0, |value| parse_integer(value.bytes).unwrap());
                node.put(now, KEY, (number + 1).to_string().as_bytes(), Always).unwrap();
                node.end_turn(now, turn);
                false
            });
            is_pending.unwrap()
        });
        world.run(STEP);
    }
    world.now - start
}
