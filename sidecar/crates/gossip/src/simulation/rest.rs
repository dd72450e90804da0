//! Tests that an idle group wakes rarely, and still reacts as fast as a busy one.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use super::{World, propagation::PUSH_FRAME_KIND};
use crate::{Node, NodeStatus, WriteCondition};

const SECOND: Duration = Duration::from_secs(1);
const SEEDS: u64 = 60;
/// Two reply timeouts. A busy node also takes up to one round to send its probe, and one to see the timeout.
const MAX_SILENCE: Duration = Duration::from_millis(20_000 + 2 * 1_200);

/// Starts two to twelve nodes, and leaves them alone for one to two minutes.
fn idle_group(seed: u64) -> World {
    let mut world = World::new(seed);
    let count = world.rng.usize(2..=12);
    (0..count).for_each(|_| _ = world.add_host(0));
    let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
    for host in 0..count {
        let node = Node::new(world.new_node_settings(), world.clock(host));
        world.start(host, node);
        world.set_members(host, &members);
    }
    let idle_time = Duration::from_millis(world.rng.u64(60_000..120_000));
    world.run(idle_time);
    world
}

/// Removes all nodes but the first, without closing their connections. A blocked link would still deliver a close.
fn silence_peers(world: &mut World) {
    world.hosts[1..].iter_mut().for_each(|host| host.node = None);
}

fn status(world: &World, host: usize) -> NodeStatus {
    world.hosts[host].node.as_ref().unwrap().status(world.clock(host))
}

#[test]
fn idle_node_skips_most_rounds() {
    for seed in 0..SEEDS {
        let mut world = idle_group(seed);
        let before = status(&world, 0).counters.rounds;
        world.run(600 * SECOND);
        let rounds = status(&world, 0).counters.rounds - before;
        assert!((60..150).contains(&rounds), "seed {seed}: {rounds} rounds in ten minutes");
    }
}

#[test]
fn idle_node_notices_silent_peers_in_two_reply_timeouts() {
    for seed in 0..SEEDS {
        let mut world = idle_group(seed);
        silence_peers(&mut world);
        world.run(MAX_SILENCE);
        assert_eq!(status(&world, 0).connected_peers, 0, "seed {seed}");
    }
}

#[test]
fn member_update_does_not_delay_noticing_silent_peers() {
    for seed in 0..SEEDS {
        let mut world = idle_group(seed);
        silence_peers(&mut world);
        let update_after = MAX_SILENCE.mul_f64(world.rng.f64());
        world.run(update_after);
        world.set_members(0, &world.hosts.iter().map(|host| host.address).collect());
        world.run(MAX_SILENCE - update_after);
        assert_eq!(status(&world, 0).connected_peers, 0, "seed {seed}");
    }
}

#[test]
fn slow_network_closes_no_idle_connection() {
    for seed in 0..SEEDS {
        let mut world = idle_group(seed);
        let peers = status(&world, 0).connected_peers;
        // Only larger groups replace connections on their own.
        if world.hosts.len() <= 7 {
            world.network.latency_range_micros = (4_000_000, 4_000_001);
            for _ in 0..60 {
                world.run(SECOND);
                assert_eq!(status(&world, 0).connected_peers, peers, "seed {seed}");
            }
        }
    }
}

#[test]
fn idle_group_repairs_lost_push_at_once() {
    for seed in 0..SEEDS {
        let mut world = idle_group(seed);
        let was_resting = world.with_node(0, |node, _| node.resting_until()).flatten().is_some();
        world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
        world.with_node(0, |node, now| node.put(now, b"a", b"1", WriteCondition::Always).unwrap());
        world.run(SECOND / 2);
        let is_resting = |node: &Node| node.resting_until().is_some();
        let resting = world.hosts.iter().filter(|host| host.node.as_ref().is_some_and(is_resting)).count();
        let unconnected = world.hosts.len() - 1 - status(&world, 0).connected_peers;
        assert!(!was_resting || resting <= unconnected, "seed {seed}: {resting} nodes still rest");
        world.run(5 * SECOND);
        assert!((0..world.hosts.len()).all(|host| status(&world, host).keys == 1), "seed {seed}");
    }
}
