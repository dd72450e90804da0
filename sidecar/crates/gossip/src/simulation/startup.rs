//! Tests that a new node is not ready while a member may have data that it lacks.

use super::{
    World,
    guarantees::{KEY, SECOND, isolate, node, put, restart, start_group},
};
use crate::{Completeness, PodState};

/// Returns a world in which only host 0 has the key, and is cut off from the new nodes on the other hosts.
fn cut_off(size: usize) -> World {
    let mut world = start_group(1, size);
    put(&mut world, 0, KEY, b"1", None);
    isolate(&mut world, 0);
    (1..size).for_each(|host| drop(world.stop(host)));
    (1..size).for_each(|host| restart(&mut world, host));
    world
}

fn set_pod_state(world: &mut World, state: Option<PodState>) {
    let states = state.map(|state| (world.hosts[0].address, state));
    world.with_node(1, |node, _| node.pod_states().extend(states));
}

#[test]
fn new_nodes_wait_for_a_silent_member_however_many_they_are() {
    for size in [2, 3, 6] {
        let mut world = cut_off(size);
        world.run(900 * SECOND);
        for host in 1..size {
            assert!(!node(&world, host).readiness().is_ready());
            assert_eq!(node(&world, host).awaited_members(), [world.hosts[0].address]);
        }
        world.network.blocked_links.clear();
        world.run(45 * SECOND);
        assert!(
            (1..size).all(
                |host| node(&world, host).readiness().is_ready() && node(&world, host).get(KEY).is_some()
            )
        );
    }
}

#[test]
fn wait_ends_with_the_members_pod_or_at_the_users_limit() {
    for (state, limit, completeness) in [
        (Some(PodState::Ready), None, Completeness::Syncing),
        (Some(PodState::Terminating), None, Completeness::Complete),
        (None, Some(5 * SECOND), Completeness::Partial),
    ] {
        let mut world = cut_off(2);
        set_pod_state(&mut world, state);
        world.with_node(1, |node, _| node.limit_initial_sync(limit));
        world.run(40 * SECOND);
        assert_eq!(node(&world, 1).completeness(), completeness, "{state:?}");
    }
}

#[test]
fn refusal_by_a_ready_pod_is_no_sign_that_it_has_no_data() {
    for state in [None, Some(PodState::Ready)] {
        let mut world = start_group(1, 2);
        world.stop(0);
        restart(&mut world, 1);
        set_pod_state(&mut world, state);
        world.run(120 * SECOND);
        assert_eq!(node(&world, 1).readiness().is_ready(), state.is_none());
    }
}
