//! Tests collections.

use std::time::Duration;

use super::{
    World,
    guarantees::{KEY, SECOND, delete, isolate, node, restart, start_group},
};
use crate::{Generation, MemberId};

fn put_members(
    world: &mut World,
    host: usize,
    key: &[u8],
    numbers: std::ops::Range<u128>,
    ttl: Option<Duration>,
) {
    let id = |number: u128| MemberId::try_from(&number.to_be_bytes()[4..]).unwrap();
    let members: Vec<_> = numbers.map(|number| (id(number), [&id(number)[..], &[1; 18]].concat())).collect();
    world.with_node(host, |node, now| {
        node.make_room_for_members(now, key, members.len(), 100 * members.len());
        let generation = node.get(key).and_then(|head| Generation::from_head(head.bytes));
        let generation = generation.unwrap_or_else(|| node.new_generation(Generation::SORTED));
        node.put_members(now, key, generation, &members, ttl).unwrap();
    });
}

fn member_count(world: &World, host: usize, key: &[u8]) -> Option<usize> {
    let generation = Generation::from_head(node(world, host).get(key)?.bytes)?;
    Some(node(world, host).generation_size(generation).members)
}

#[test]
fn collection_reaches_new_node_whole_and_ends_with_one_tombstone() {
    for ttl in [None, Some(60 * SECOND)] {
        let mut world = start_group(1, 3);
        put_members(&mut world, 0, KEY, 0..5000, ttl);
        world.run(10 * SECOND);
        restart(&mut world, 2);
        world.run(20 * SECOND);
        assert!((0..3).all(|host| member_count(&world, host, KEY) == Some(5000)));
        if ttl.is_none() {
            delete(&mut world, 1);
        }
        world.run(60 * SECOND);
        for host in 0..3 {
            let status = node(&world, host).status(world.clock(host));
            assert!(status.value_bytes == 0 && status.tombstones <= 1, "{status:?}");
        }
    }
}

#[test]
fn node_that_was_cut_off_brings_no_member_back() {
    let mut world = start_group(1, 3);
    put_members(&mut world, 0, KEY, 0..500, None);
    world.run(5 * SECOND);
    isolate(&mut world, 2);
    delete(&mut world, 0);
    put_members(&mut world, 0, KEY, 500..600, None);
    world.run(900 * SECOND);
    world.network.blocked_links.clear();
    world.run(120 * SECOND);
    for host in 0..3 {
        assert_eq!(member_count(&world, host, KEY), Some(100));
        assert_eq!(node(&world, host).store.value_count(), 101);
    }
}

#[test]
fn cache_evicts_collection_whole() {
    let mut world = start_group(1, 2);
    for host in 0..2 {
        world.with_node(host, |node, _| {
            node.set_max_size(1 << 20);
            node.set_cache_databases(&[1]);
        });
    }
    let keys: Vec<_> = (0..10).map(|number| crate::database::encode(1, &[number])).collect();
    for key in &keys {
        put_members(&mut world, 0, key, 0..1000, None);
        world.run(3 * SECOND);
    }
    for host in 0..2 {
        let counts: Vec<_> = keys.iter().map(|key| member_count(&world, host, key)).collect();
        assert!(counts[0].is_none() && counts[8].is_some(), "{counts:?}");
        assert!(counts.iter().flatten().all(|count| *count == 1000), "{counts:?}");
    }
}
