//! Tests that the traffic of a cache neither blocks other keys nor uncovers old values.

use super::{
    World,
    guarantees::{KEY, MINUTE, SECOND, assert_everywhere, isolate, put, start_group},
};
use crate::WriteCondition::Always;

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

fn start_small_group(seed: u64, size: usize) -> World {
    let mut world = start_group(seed, size);
    for node in world.hosts.iter_mut().flat_map(|host| &mut host.node) {
        node.set_max_size(100_000);
        node.tombstone_headroom_bytes = 20_000;
    }
    world
}
