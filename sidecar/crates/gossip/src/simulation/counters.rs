//! Tests that counters add up, reset and expire on all nodes.

use std::time::Duration;

use super::{
    World,
    guarantees::{KEY, MINUTE, SECOND, assert_everywhere, delete, isolate, node, put, restart, start_group},
    seeds,
};

#[test]
fn increments_add_up_under_faults() {
    for seed in seeds() {
        let mut world = start_faulty_group(seed);
        let mut total = 0;
        if seed % 2 == 0 {
            total = 500;
            put(&mut world, 0, KEY, b"500", (seed % 4 == 0).then_some(600 * MINUTE));
            world.run(2 * MINUTE);
        }
        for _ in 0..200 {
            let host = disturb(&mut world);
            let amount = world.rng.i64(-3..10);
            increment(&mut world, host, amount);
            total += amount;
            if world.rng.u32(..50) == 0 {
                restart_gracefully(&mut world, host);
            }
        }
        heal(&mut world);
        assert_everywhere(&world, Some(total.to_string().as_bytes()));
    }
}

/// A counter that lost its TTL would lock a client out forever.
#[test]
fn rate_limit_always_expires() {
    for seed in seeds() {
        let mut world = start_faulty_group(seed);
        for _ in 0..300 {
            let host = disturb(&mut world);
            if increment(&mut world, host, 1) == 1 {
                disturb(&mut world);
                set_ttl(&mut world, host, SECOND);
            }
        }
        heal(&mut world);
        assert_everywhere(&world, None);
    }
}

#[test]
fn each_window_counts_from_zero_and_leaves_nothing() {
    let mut world = start_group(1, 3);
    for _ in 0..20 {
        for host in 0..3 {
            assert_eq!(increment(&mut world, host, 1), 1);
            set_ttl(&mut world, host, 2 * SECOND);
        }
        world.run(SECOND);
        (0..3).for_each(|host| _ = increment(&mut world, host, 1));
        world.run(SECOND / 2);
        assert_everywhere(&world, Some(b"6"));
        world.run(SECOND * 6 / 10);
    }
    world.run(MINUTE);
    assert_eq!(node(&world, 0).status(world.clock(0)).tombstone_bytes, 0);
}

#[test]
fn increments_never_undo_write_or_deletion() {
    for (written, added, expected) in
        [(None, 0, None), (None, 1, Some("1")), (Some("7"), 0, Some("7")), (Some("7"), 1, Some("8"))]
    {
        let mut world = start_group(1, 3);
        increment(&mut world, 1, 100);
        world.run(SECOND);
        isolate(&mut world, 0);
        match written {
            Some(value) => put(&mut world, 0, KEY, value.as_bytes(), None),
            None => delete(&mut world, 0),
        };
        (0..added).for_each(|_| _ = increment(&mut world, 0, 1));
        world.run(SECOND);
        (1..3).for_each(|host| _ = increment(&mut world, host, 100));
        heal(&mut world);
        assert_everywhere(&world, expected.map(str::as_bytes));
    }
}

#[test]
fn increment_adds_to_number_that_has_not_arrived() {
    for ttl in [None, Some(60 * MINUTE)] {
        let mut world = start_group(1, 4);
        isolate(&mut world, 0);
        put(&mut world, 1, KEY, b"500", ttl);
        world.run(SECOND);
        assert_eq!(increment(&mut world, 0, 1), 1);
        heal(&mut world);
        assert_everywhere(&world, Some(b"501"));
        world.run(60 * MINUTE);
        assert_everywhere(&world, ttl.is_none().then_some(b"501"));
    }
}

#[test]
fn counter_outlives_tombstone_collection() {
    let mut world = start_group(1, 3);
    let start = put(&mut world, 0, KEY, b"0", None).version.timestamp;
    for step in 0..2000_u32 {
        world.run(3 * SECOND);
        (0..3).for_each(|host| _ = increment(&mut world, host, 1));
        world.with_node(0, |node, now| {
            node.delete(now, &step.to_be_bytes(), crate::WriteCondition::Always).unwrap()
        });
    }
    heal(&mut world);
    assert!(node(&world, 0).tombstone_collector.watermark().window.end() > start);
    assert_everywhere(&world, Some(b"6000"));
}

fn start_faulty_group(seed: u64) -> World {
    println!("KV_SEED={seed}");
    let mut world = start_group(seed, 2 + seed as usize % 5);
    for host in &mut world.hosts {
        host.clock_skew_ms = world.rng.i64(-60_000..60_000);
    }
    world.network.loss_permille = 10;
    world.network.duplicate_permille = 20;
    world.network.reorder_permille = 20;
    world
}

/// Lets time pass, sometimes changes the partition, and returns a random host.
pub(super) fn disturb(world: &mut World) -> usize {
    let host = world.rng.usize(..world.hosts.len());
    match world.rng.u32(..30) {
        0 => isolate(world, host),
        1 => world.network.blocked_links.clear(),
        _ => {}
    }
    let pause = Duration::from_micros(1 << world.rng.u32(6..20));
    world.run(pause);
    host
}

fn restart_gracefully(world: &mut World, host: usize) {
    world.network.blocked_links.clear();
    world.with_node(host, |node, now| node.retire(now));
    run_until(world, |world| node(world, host).is_leave_complete());
    restart(world, host);
    run_until(world, |world| node(world, host).can_answer_for(KEY));
}

fn run_until(world: &mut World, is_done: impl Fn(&World) -> bool) {
    let deadline = world.now + 5 * MINUTE;
    while !is_done(world) {
        assert!(world.now < deadline);
        world.run(SECOND / 1000);
    }
}

pub(super) fn heal(world: &mut World) {
    world.network.blocked_links.clear();
    world.run(2 * MINUTE);
}

fn increment(world: &mut World, host: usize, amount: i64) -> i64 {
    world.with_node(host, |node, now| node.increment(now, KEY, amount).unwrap()).unwrap()
}

fn set_ttl(world: &mut World, host: usize, ttl: Duration) {
    world.with_node(host, |node, now| node.set_ttl(now, KEY, Some(ttl)).unwrap());
}
