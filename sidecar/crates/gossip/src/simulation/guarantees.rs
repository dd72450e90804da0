//! Tests the guarantees that applications rely on, with production timings and seeded schedules.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use super::World;
use crate::{
    Completeness, Node, NodeSettings, Replicas, WaitProgress, WriteCondition, WriteReceipt, WriteWait,
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const KEY: &[u8] = b"key";

#[test]
fn restarted_node_never_denies_existing_key() {
    for seed in 0..20 {
        let mut world = start_group(seed, 2 + seed as usize % 4);
        put(&mut world, 1, KEY, b"real", None);
        world.run(SECOND);
        isolate(&mut world, 0);
        restart(&mut world, 0);
        let heals_at = world.rng.u32(..9_000);
        for step in 0..10_000 {
            if step == heals_at {
                world.network.blocked_links.clear();
            }
            assert!(!node(&world, 0).can_answer_for(KEY) || value(&world, 0).is_some(), "seed {seed}");
            world.run(SECOND / 100);
        }
        assert_eq!(node(&world, 0).completeness(), Completeness::Complete, "seed {seed}");
    }
}

#[test]
fn rejected_nodes_stay_unready_while_their_peer_runs() {
    let mut world = start_group(1, 3);
    for host in [0, 1] {
        let settings = NodeSettings { digest_key: [9; 16], ..world.new_node_settings() };
        restart_with(&mut world, host, settings);
    }
    world.run(600 * SECOND);
    assert!(!node(&world, 0).readiness().is_ready());
    assert_eq!(node(&world, 0).completeness(), Completeness::Rejected);
    world.stop(2);
    world.run(10 * SECOND);
    assert_eq!(node(&world, 0).completeness(), Completeness::Complete);
}

/// Writes `count` values of 1 kB, whose keys start with `prefix`.
fn fill(world: &mut World, host: usize, prefix: &[u8], count: u32) {
    for number in 0..count {
        put(world, host, &[prefix, &number.to_be_bytes()].concat(), &[0; 1000], None);
    }
}

#[test]
fn node_that_cannot_hold_the_data_stays_unready() {
    for seed in 0..4 {
        let mut world = start_group(seed, 2 + seed as usize % 2);
        fill(&mut world, 1, b"a", 100);
        // An edit lowers the limit of the running nodes too.
        let max_size = world.rng.usize(20_000..70_000);
        world.run(5 * SECOND);
        world.with_node(1, |node, _| node.set_max_size(max_size));
        let settings = NodeSettings { max_size, ..world.new_node_settings() };
        restart_with(&mut world, 0, settings);
        world.run(3 * MINUTE);
        isolate(&mut world, 0);
        world.run(MINUTE);
        assert!(!node(&world, 0).readiness().is_ready(), "seed {seed}");
        world.network.blocked_links.clear();
        world.with_node(0, |node, _| node.set_max_size(1 << 20));
        world.run(MINUTE);
        assert_eq!(node(&world, 0).completeness(), Completeness::Complete, "seed {seed}");
    }
}

#[test]
fn node_joins_group_that_is_merely_full() {
    let mut world = start_group(1, 3);
    (0..3).for_each(|host| _ = world.with_node(host, |node, _| node.set_max_size(100_000)));
    isolate(&mut world, 1);
    fill(&mut world, 1, b"a", 65);
    fill(&mut world, 2, b"b", 65);
    world.network.blocked_links.clear();
    world.run(MINUTE);
    assert!(node(&world, 1).status(world.clock(1)).counters.rejected_store_full > 0);
    let settings = NodeSettings { max_size: 100_000, ..world.new_node_settings() };
    restart_with(&mut world, 0, settings);
    world.run(3 * MINUTE);
    assert!(node(&world, 0).readiness().is_ready());
}

#[test]
fn node_that_evicts_a_cache_becomes_ready() {
    let mut world = start_group(1, 2);
    fill(&mut world, 1, &crate::database::encode(1, b"a"), 100);
    let settings = NodeSettings { max_size: 30_000, ..world.new_node_settings() };
    restart_with(&mut world, 0, settings);
    world.with_node(0, |node, _| node.set_cache_databases(&[1]));
    world.run(3 * MINUTE);
    assert!(node(&world, 0).readiness().is_ready());
}

#[test]
fn first_nodes_start_without_the_others() {
    let mut world = start_group(1, 3);
    (0..3).for_each(|host| _ = world.stop(host));
    restart(&mut world, 0);
    world.run(SECOND);
    assert_eq!(node(&world, 0).completeness(), Completeness::Partial);
    world.run(31 * SECOND);
    assert_eq!(node(&world, 0).completeness(), Completeness::Complete);

    isolate(&mut world, 2);
    for host in 0..2 {
        restart(&mut world, host);
        world.with_node(host, |node, _| node.limit_initial_sync(Some(30 * SECOND)));
    }
    world.run(32 * SECOND);
    assert_eq!(node(&world, 0).completeness(), Completeness::Complete);
}

#[test]
fn deletion_counts_before_its_key_arrives() {
    let mut world = start_group(1, 3);
    // From the second time on, the deleting node has an older tombstone.
    for _ in 0..3 {
        put(&mut world, 0, KEY, b"1", None);
        world.run(SECOND / 500);
        assert_eq!(value(&world, 1), None);
        delete(&mut world, 1);
        world.run(3 * SECOND);
        assert_everywhere(&world, None);
    }
}

/// Renews the key for so long that the low watermark passes its write.
fn start_group_with_old_session(seed: u64) -> World {
    let mut world = start_group(seed, 3);
    let first = put(&mut world, 0, KEY, b"old", Some(MINUTE)).version;
    for step in 0..world.rng.usize(100..120) {
        world.run(45 * SECOND);
        assert_everywhere(&world, Some(b"old"));
        assert_eq!(put(&mut world, step % 3, KEY, b"old", Some(MINUTE)).client_visible_version, first);
        if step < 10 {
            world.with_node(0, |node, now| node.delete(now, b"other", WriteCondition::Always).unwrap());
        }
    }
    assert!(node(&world, 0).tombstone_collector.watermark().window.end() > first.timestamp);
    world.run(SECOND);
    world
}

#[test]
fn renewals_during_partition_beat_only_expiry() {
    for (seed, expected) in [None, Some(&b"new"[..]), Some(b"old")].into_iter().cycle().take(6).enumerate() {
        let mut world = start_group_with_old_session(seed as u64);
        isolate(&mut world, 0);
        match expected {
            None => _ = delete(&mut world, 0),
            Some(b"old") => {}
            Some(value) => _ = put(&mut world, 0, KEY, value, None),
        }
        for _ in 0..30 {
            world.run(45 * SECOND);
            put(&mut world, 1, KEY, b"old", Some(5 * MINUTE));
        }
        world.network.blocked_links.clear();
        world.run(2 * MINUTE);
        assert_everywhere(&world, expected);
    }
}

#[test]
fn later_of_concurrent_renewals_wins() {
    for seed in 0..10 {
        let mut world = start_group(seed, 2);
        put(&mut world, 0, KEY, b"1", Some(MINUTE));
        world.run(SECOND);
        (0..3).for_each(|_| _ = put(&mut world, 0, KEY, b"1", Some(SECOND)));
        world.run(SECOND / 200);
        let renewal = put(&mut world, 1, KEY, b"1", Some(MINUTE));
        world.run(SECOND / 20);
        assert_eq!(node(&world, 1).replica_count(renewal.version), 1);
        world.run(59 * SECOND);
        assert_everywhere(&world, Some(b"1"));
    }
}

#[test]
fn awaited_write_is_on_all_running_nodes() {
    for size in [1, 2, 12, 100] {
        let mut world = start_group(size as u64, size + 1);
        world.stop(size);
        for _ in 0..3 {
            let host = world.rng.usize(..size);
            let written = put(&mut world, host, KEY, b"1", None);
            let progress = wait_for_all(&mut world, host, written);
            assert_eq!((progress.confirmed, progress.required()), (size - 1, size - 1));
            assert_everywhere(&world, Some(b"1"));
            let deleted = delete(&mut world, 0);
            wait_for_all(&mut world, 0, deleted);
            assert_everywhere(&world, None);
        }
        restart(&mut world, size);
        let written = put(&mut world, 0, KEY, b"2", None);
        assert_eq!(wait_for_all(&mut world, 0, written).confirmed, size);
    }
}

#[test]
fn awaited_write_reports_partitioned_node() {
    let mut world = start_group(1, 3);
    isolate(&mut world, 2);
    let written = put(&mut world, 0, KEY, b"1", None);
    assert_eq!(
        wait_for_all(&mut world, 0, written),
        WaitProgress { confirmed: 1, pending: 1, unreachable: 0 }
    );
    world.run(MINUTE);
    let written = put(&mut world, 0, KEY, b"2", None);
    assert_eq!(
        wait_for_all(&mut world, 0, written),
        WaitProgress { confirmed: 1, pending: 0, unreachable: 1 }
    );
}

#[test]
fn expired_keys_are_soon_forgotten_and_never_return() {
    for size in [1, 3, 20] {
        let mut world = start_group(1, size);
        let revision = node(&world, 0).revision();
        for number in 0..1_000_usize {
            put(&mut world, number % size, &number.to_be_bytes(), b"1", Some(10 * SECOND));
            world.run(SECOND / 23);
        }
        world.run(40 * SECOND);
        let status = node(&world, 0).status(world.clock(0));
        assert_eq!((status.keys, status.tombstone_bytes), (0, 0), "{size} nodes");
        assert_eq!(node(&world, 0).revision() - revision, 2_000, "each key appears and disappears once");
    }
}

#[test]
fn expired_value_still_replaces_that_of_partitioned_node() {
    for seconds in [5, 30, 600] {
        let mut world = start_group(1, 3);
        isolate(&mut world, 0);
        put(&mut world, 0, KEY, b"old", None);
        world.run(SECOND);
        put(&mut world, 1, KEY, b"new", Some(SECOND));
        world.run(seconds * SECOND);
        assert_eq!(node(&world, 1).store.tombstone_count(), usize::from(seconds == 600));
        world.network.blocked_links.clear();
        world.run(2 * MINUTE);
        assert_everywhere(&world, None);
    }
}

/// Waits for at most 50 ms.
fn wait_for_all(world: &mut World, host: usize, receipt: WriteReceipt) -> WaitProgress {
    let mut wait = WriteWait::new(world.clock(host), KEY, receipt, Replicas::All);
    let deadline = world.now + SECOND / 20;
    loop {
        let progress = world.with_node(host, |node, now| node.advance_wait(now, &mut wait)).unwrap();
        if progress.pending == 0 || world.now >= deadline {
            return progress;
        }
        world.run(SECOND / 1000);
    }
}

pub(super) fn start_group(seed: u64, size: usize) -> World {
    let mut world = World::new(seed);
    (0..size).for_each(|_| _ = world.add_host(0));
    (0..size).for_each(|host| restart(&mut world, host));
    world.run(40 * SECOND);
    assert!((0..size).all(|host| node(&world, host).completeness() == Completeness::Complete));
    world
}

pub(super) fn restart(world: &mut World, host: usize) {
    let settings = world.new_node_settings();
    restart_with(world, host, settings);
}

fn restart_with(world: &mut World, host: usize, settings: NodeSettings) {
    world.stop(host);
    world.start(host, Node::new(settings, world.clock(host)));
    let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
    world.set_members(host, &members);
}

pub(super) fn isolate(world: &mut World, host: usize) {
    let others = (0..world.hosts.len()).filter(|other| *other != host);
    world.network.blocked_links.extend(others.flat_map(|other| [(host, other), (other, host)]));
}

pub(super) fn node(world: &World, host: usize) -> &Node {
    world.hosts[host].node.as_ref().unwrap()
}

fn value(world: &World, host: usize) -> Option<&[u8]> {
    node(world, host).get(KEY).map(|value| value.bytes)
}

pub(super) fn put(
    world: &mut World,
    host: usize,
    key: &[u8],
    value: &[u8],
    ttl: Option<Duration>,
) -> WriteReceipt {
    world
        .with_node(host, |node, now| node.put_with_ttl(now, key, value, WriteCondition::Always, ttl))
        .unwrap()
        .unwrap()
}

pub(super) fn delete(world: &mut World, host: usize) -> WriteReceipt {
    world
        .with_node(host, |node, now| node.delete(now, KEY, WriteCondition::Always).unwrap())
        .flatten()
        .unwrap()
}

#[track_caller]
pub(super) fn assert_everywhere(world: &World, expected: Option<&[u8]>) {
    for (host, _) in super::oracle::running_nodes(world) {
        assert_eq!(value(world, host), expected, "host {host}");
    }
}
