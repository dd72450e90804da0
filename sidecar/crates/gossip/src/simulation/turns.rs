//! Tests that one node at a time decides about a key.

use std::time::Duration;

use super::{
    World,
    guarantees::{KEY, SECOND, assert_everywhere, isolate, node, put, restart, start_group},
    seeds,
};
use crate::{Turn, WriteCondition::Always, parse_integer};

const STEP: Duration = Duration::from_millis(1);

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
fn each_side_of_partition_waits_once_and_decides() {
    let mut world = start_group(1, 3);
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
    world.network.dropped_frame_kind = Some(11);
    let turn = world.with_node(0, |node, now| node.begin_turn(now, &keys)).unwrap();
    finish(&mut world, vec![(0, turn)]);
    assert_eq!(node(&world, 0).get(KEY).unwrap().bytes, b"4");
    assert!(keys.iter().all(|key| node(&world, 0).get(key).is_some()));
}

fn begin(world: &mut World, host: usize) -> Turn {
    world.with_node(host, |node, now| node.begin_turn(now, &[KEY])).unwrap()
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
