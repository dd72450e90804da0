//! Tests how fast a write propagates through a very large group.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use super::World;
use crate::{Node, WriteCondition};

const SECOND: Duration = Duration::from_secs(1);

/// Debug builds use a smaller group.
const NODE_COUNT: usize = if cfg!(debug_assertions) { 1_000 } else { 10_000 };

/// Frame kind of a push. With pushes dropped, only anti-entropy propagates writes.
pub(super) const PUSH_FRAME_KIND: u8 = 11;

#[test]
fn write_propagates_in_logarithmic_rounds() {
    let mut world = World::new(1);
    for host in 0..NODE_COUNT {
        world.add_host(0);
        let settings = world.new_node_settings();
        let now = world.clock(host);
        world.start(host, Node::new(settings, now));
        // Give each node only itself as a member at first, so that it becomes ready immediately.
        world.set_members(host, &[world.hosts[host].address].into());
    }
    world.run(2 * SECOND);
    let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
    (0..NODE_COUNT).for_each(|host| world.set_members(host, &members));
    world.run(2 * SECOND);

    world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    world.with_node(0, |node, now| node.put(now, b"a", b"1", WriteCondition::Always).unwrap());
    let max_rounds = 0.9 * (NODE_COUNT as f64).log2() + 2.0;
    let has_write = |node: &Option<Node>| node.as_ref().is_some_and(|node| node.get(b"a").is_some());
    for _ in 0..max_rounds as u32 {
        world.run(SECOND);
    }
    let missing = world.hosts.iter().filter(|host| !has_write(&host.node)).count();
    assert_eq!(missing, 0, "nodes missing the write, out of {NODE_COUNT}, after {max_rounds:.0} rounds");
}
