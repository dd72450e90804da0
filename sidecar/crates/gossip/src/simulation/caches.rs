//! Tests that the traffic of a cache neither blocks other keys nor uncovers old values.

use std::collections::BTreeMap;

use super::{
    World,
    counters::{disturb, heal},
    guarantees::{KEY, MINUTE, SECOND, assert_everywhere, isolate, node, put, start_group},
    seeds,
};
use crate::{MAX_VALUE_LEN, Node, Version, WriteCondition::Always, database::stored_key};

#[test]
fn deleting_missing_keys_blocks_no_login_and_still_counts() {
    let mut world = start_small_group(1, 3);
    for number in 0..5000_u32 {
        world.with_node(0, |node, now| node.delete(now, &number.to_be_bytes(), Always).unwrap());
        put(&mut world, 1, b"login", b"1", Some(MINUTE));
        world.with_node(1, |node, now| node.delete(now, b"login", Always).unwrap());
        world.run(SECOND / 20);
    }
    isolate(&mut world, 0);
    put(&mut world, 1, KEY, b"1", None);
    world.run(SECOND);
    assert_eq!(world.with_node(0, |node, now| node.delete(now, KEY, Always)), Some(Ok(None)));
    world.network.blocked_links.clear();
    world.run(MINUTE);
    assert_everywhere(&world, None);
}

#[test]
fn cache_blocks_no_login_and_uncovers_no_old_value() {
    for seed in seeds().take(20) {
        println!("KV_SEED={seed}");
        let database = (seed % 2) as u8;
        let mut world = start_caches(seed, database);
        world.network.loss_permille = 10;
        world.network.reorder_permille = 20;
        put(&mut world, 0, KEY, b"permanent", None);
        let mut newest = BTreeMap::<Vec<u8>, Version>::new();
        for step in 0..1000_u32 {
            let host = disturb(&mut world);
            let key = stored_key(database, world.rng.u32(..200).to_string().as_bytes()).into_owned();
            let value = step.to_be_bytes().repeat(world.rng.usize(1..600));
            let version = put(&mut world, host, &key, &value, Some(600 * MINUTE)).version;
            newest.entry(key).and_modify(|known| *known = version.max(*known)).or_insert(version);
            if step.is_multiple_of(10) {
                put(&mut world, host, &stored_key(2, &step.to_be_bytes()), b"login", Some(600 * MINUTE));
            }
        }
        heal(&mut world);
        assert_everywhere(&world, Some(b"permanent"));
        for host in 0..world.hosts.len() {
            let node = node(&world, host);
            let status = node.status(world.clock(host));
            assert!(status.agreement_ratio == 1.0 && status.counters.evicted_values > 0, "{status:?}");
            assert_eq!(node.keys_with_prefix(&stored_key(2, b"")).count(), 100);
            assert!(
                newest
                    .iter()
                    .all(|(key, version)| node.get(key).is_none_or(|value| value.version == *version))
            );
        }
    }
}

#[test]
fn invalidations_of_cache_stay_within_their_share_and_stay_deleted() {
    let mut world = start_caches(1, 1);
    let key = |number: u32| stored_key(1, &number.to_be_bytes()).into_owned();
    put(&mut world, 0, &key(0), b"old", None);
    world.run(SECOND);
    isolate(&mut world, 2);
    for number in 0..5000 {
        world.with_node(0, |node, now| node.delete(now, &key(number), Always).unwrap());
        world.run(SECOND / 100);
    }
    heal(&mut world);
    for host in 0..3 {
        assert!(node(&world, host).status(world.clock(host)).tombstone_bytes < 10_100);
        assert_eq!(node(&world, host).get(&key(0)), None);
    }
}

#[test]
fn rejected_overwrite_removes_only_cached_value() {
    let mut world = start_caches(1, 1);
    for (database, size) in [(1, MAX_VALUE_LEN + 1), (1, 90_000), (2, MAX_VALUE_LEN + 1), (2, 90_000)] {
        let key = stored_key(database, b"a");
        put(&mut world, 0, &key, b"old", None);
        world.run(SECOND);
        world.with_node(0, |node, now| node.put(now, &key, &vec![0; size], Always).unwrap_err());
        world.run(SECOND);
        assert!((0..3).all(|host| node(&world, host).get(&key).is_some() == (database == 2)));
    }
}

#[test]
fn old_snapshot_restores_no_evicted_value() {
    let mut world = start_caches(1, 1);
    let key = stored_key(1, b"a");
    put(&mut world, 2, &key, b"old", None);
    world.run(SECOND);
    let stopped = world.stop(2).unwrap();
    let mut snapshot = stopped.begin_snapshot(world.clock(2));
    let mut bytes = Vec::new();
    while !stopped.write_snapshot(&mut snapshot, &mut bytes).unwrap() {}
    put(&mut world, 0, &key, b"new", None);
    for number in 0..200_u32 {
        put(&mut world, 0, &stored_key(1, &number.to_be_bytes()), &[0; 1000], None);
    }
    let restored = Node::restore(world.new_node_settings(), world.clock(2), &*bytes).unwrap();
    world.start(2, restored);
    world.set_members(2, &world.hosts.iter().map(|host| host.address).collect());
    heal(&mut world);
    assert!((0..3).all(|host| node(&world, host).get(&key).is_none()));
}

fn start_caches(seed: u64, database: u8) -> World {
    let mut world = start_small_group(seed, 2 + seed as usize % 3);
    for node in world.hosts.iter_mut().flat_map(|host| &mut host.node) {
        node.set_cache_databases(&[database]);
    }
    world
}

fn start_small_group(seed: u64, size: usize) -> World {
    let mut world = start_group(seed, size);
    for node in world.hosts.iter_mut().flat_map(|host| &mut host.node) {
        node.set_max_size(100_000);
        node.tombstone_headroom_bytes = 20_000;
    }
    world
}
