//! Tests of replication, readiness and peer handling in small groups.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use proptest::prelude::*;

use super::{merge::MergeOutcome, *};
use crate::{
    simulation::World,
    store::TimeWindow,
    wire::{WireEntry, encode},
};

const SECOND: Duration = Duration::from_secs(1);

/// Starts a group of `hosts` nodes and runs it for `seconds`.
fn start_group(hosts: usize, seconds: u32) -> World {
    let mut world = World::new(7);
    (0..hosts).for_each(|_| _ = world.add_host(0));
    let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
    for host in 0..hosts {
        let settings = world.new_node_settings();
        let now = world.clock(host);
        world.start(host, Node::new(settings, now));
        world.set_members(host, &members);
    }
    world.run(seconds * SECOND);
    world
}

fn single_node(max_size: usize) -> (Node, Now) {
    let now = Now { wall_millis: 1_800_000_000_000, monotonic: Duration::ZERO };
    (
        Node::new(
            NodeSettings { group: "test".into(), max_size, digest_key: [1; 16], boot_id: 1, seed: 1 },
            now,
        ),
        now,
    )
}

proptest! {
    #[test]
    fn merge_is_order_independent(
        entries in prop::collection::vec((0u8..5, 1u64..6, 0u64..3, prop::option::of(0u8..2)), 1..40),
        order in any::<u64>(),
    ) {
        let item = |(key, timestamp, boot_id, value): &(u8, u64, u64, Option<u8>)| {
            let timestamp = Timestamp::from_millis(1_800_000_000_000 + timestamp);
            (vec![*key], timestamp, *boot_id, value.map(|value| vec![value]))
        };
        let (mut one, now) = single_node(1 << 20);
        let (mut other, _) = single_node(1 << 20);
        let mut shuffled = entries.clone();
        // Deliver some entries twice.
        shuffled.extend_from_slice(&entries[..entries.len() / 2]);
        fastrand::Rng::with_seed(order).shuffle(&mut shuffled);
        for (node, entries) in [(&mut one, &entries), (&mut other, &shuffled)] {
            for (key, timestamp, boot_id, value) in entries.iter().map(item) {
                node.merge(now, &WireEntry { key: &key, timestamp, boot_id, value: value.as_deref(), ttl: None });
            }
        }
        prop_assert_eq!(one.store.root_digest(TimeWindow(0)), other.store.root_digest(TimeWindow(0)));
        prop_assert_eq!(one.list_keys(b"", None, 100), other.list_keys(b"", None, 100));
    }
}

#[test]
fn node_becomes_ready_only_after_full_sync() {
    let mut world = start_group(3, 5);
    for number in 0..2_000u32 {
        world.with_node(0, |node, now| {
            node.put(now, &number.to_be_bytes(), b"value", WriteCondition::Always).unwrap()
        });
    }
    world.run(5 * SECOND);
    let newcomer = world.add_host(0);
    let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
    let settings = world.new_node_settings();
    let now = world.clock(newcomer);
    world.start(newcomer, Node::new(settings, now));
    (0..=newcomer).for_each(|host| world.set_members(host, &members));
    for _ in 0..2_000 {
        world.run(Duration::from_millis(1));
        let node = world.hosts[newcomer].node.as_ref().unwrap();
        if node.readiness().is_ready() {
            assert_eq!((node.readiness(), node.store.value_count()), (Readiness::Synced, 2_000));
            return;
        }
    }
    panic!("not ready after two seconds");
}

#[test]
fn ready_when_alone_or_after_startup_timeout() {
    let world = start_group(1, 1);
    assert_eq!(world.hosts[0].node.as_ref().unwrap().readiness(), Readiness::Alone);
    for is_discovered in [true, false] {
        let mut world = World::new(1);
        (0..2).for_each(|_| _ = world.add_host(0));
        let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
        let settings = world.new_node_settings();
        let now = world.clock(0);
        world.start(0, Node::new(settings, now));
        if is_discovered {
            world.set_members(0, &members);
        }
        let last = if is_discovered { Readiness::Unreachable } else { Readiness::Syncing };
        for (seconds, readiness) in [(28, Readiness::Syncing), (4, last)] {
            world.run(seconds * SECOND);
            assert_eq!(world.hosts[0].node.as_ref().unwrap().readiness(), readiness);
        }
    }
}

#[test]
fn partition_is_detected_within_30_seconds() {
    let mut world = start_group(2, 60);
    let connected = |world: &mut World| {
        [0, 1].map(|host| world.with_node(host, |node, now| node.status(now).connected_peers))
    };
    assert_eq!(connected(&mut world), [Some(1); 2]);
    world.network.blocked_links.extend([(0, 1), (1, 0)]);
    world.run(29 * SECOND);
    assert_eq!(connected(&mut world), [Some(0); 2]);
}

#[test]
fn idle_peer_stays_connected() {
    let mut world = World::new(1);
    (0..2).for_each(|_| _ = world.add_host(0));
    let members: Arc<[SocketAddr]> = world.hosts.iter().map(|host| host.address).collect();
    let lists: [Arc<[SocketAddr]>; 2] = [members.clone(), members[1..].into()];
    for host in 0..2 {
        let settings = world.new_node_settings();
        let now = world.clock(host);
        // Only host 0 dials, and it starts a round just once an hour.
        let timings = Timings { round_interval: [3600, 1][host] * SECOND, ..Timings::default() };
        world.start(host, Node::with_timings(settings, timings, now));
        world.set_members(host, &lists[host]);
    }
    world.run(5 * SECOND);
    let connection =
        |world: &World| world.hosts[1].node.as_ref().unwrap().connections.keys().copied().collect::<Vec<_>>();
    let first = connection(&world);
    assert_eq!(first.len(), 1);
    world.run(300 * SECOND);
    assert_eq!(connection(&world), first);
}

#[test]
fn replica_count_tracks_acknowledged_pushes() {
    let mut world = start_group(9, 5);
    let version = world.with_node(0, |node, now| {
        let receipt = node.put(now, b"a", b"1", WriteCondition::Always).unwrap();
        let version = receipt.version;
        assert_eq!((node.replica_count(version), node.unreplicated_write_count()), (0, 1));
        node.advance_wait(now, &mut WriteWait::new(now, b"a", receipt, Replicas::AtLeast(8)));
        version
    });
    world.run(SECOND / 10);
    let node = world.hosts[0].node.as_ref().unwrap();
    assert!(node.replica_count(version.unwrap()) >= 7, "{}", node.replica_count(version.unwrap()));
    assert_eq!(node.unreplicated_write_count(), 0);
}

#[test]
fn write_is_unacknowledged_until_peer_confirms() {
    fn is_unacknowledged(node: &Node) -> bool {
        node.is_unacknowledged(node.store.find(b"a").unwrap())
    }
    let mut world = start_group(3, 5);
    world.with_node(0, |node, now| node.put(now, b"b", b"1", WriteCondition::Always).unwrap());
    world.run(SECOND);
    world.network.blocked_links.extend([(0, 1), (0, 2)]);
    world.with_node(0, |node, now| node.put(now, b"a", b"1", WriteCondition::Always).unwrap());
    world.run(SECOND);
    let node = world.hosts[0].node.as_ref().unwrap();
    assert!(is_unacknowledged(node), "the write was sent but never arrived");
    world.run(15 * SECOND);
    let node = world.hosts[0].node.as_ref().unwrap();
    let now = world.clock(0);
    let mut snapshot = node.begin_snapshot(now);
    let mut bytes = Vec::new();
    while !node.write_snapshot(&mut snapshot, &mut bytes).unwrap() {}
    let settings = world.new_node_settings();
    let restored = Node::restore(settings, now, &*bytes).unwrap();
    assert!(is_unacknowledged(&restored));
    assert!(!restored.is_unacknowledged(restored.store.find(b"b").unwrap()));

    world.network.blocked_links.clear();
    world.run(30 * SECOND);
    assert!(!is_unacknowledged(world.hosts[0].node.as_ref().unwrap()));
}

#[test]
fn leaving_node_hands_off_to_three_peers() {
    let mut world = start_group(6, 5);
    // Drop all pushes, so that only the handoff can replicate the writes.
    world.network.dropped_frame_kind = Some(11);
    for number in 0..5_000u32 {
        world.with_node(2, |node, now| {
            node.put(now, &number.to_be_bytes(), b"value", WriteCondition::Always).unwrap()
        });
    }
    world.with_node(2, |node, now| node.leave(now));
    assert_eq!(world.with_node(2, |node, _| node.is_leave_complete()), Some(false));
    let end = world.now + SECOND / 2;
    while world.with_node(2, |node, _| node.is_leave_complete()) == Some(false) {
        assert!(world.now < end, "the handoff did not finish in time");
        world.run(Duration::from_millis(1));
    }
    world.stop(2);
    let replicas = world
        .hosts
        .iter()
        .filter_map(|host| host.node.as_ref())
        .filter(|node| node.store.value_count() == 5_000);
    assert!(replicas.count() >= 3);
}

#[test]
fn accepts_remote_entries_up_to_max_size() {
    let (mut node, now) = single_node(100_000);
    let mut rejected = 0;
    for number in 0..2_000u32 {
        let timestamp = Timestamp::from_millis(now.wall_millis + u64::from(number));
        let item = WireEntry {
            key: &number.to_be_bytes(),
            timestamp,
            boot_id: 2,
            value: Some(&[0; 100]),
            ttl: None,
        };
        rejected += u64::from(node.merge(now, &item) == MergeOutcome::StoreFull);
        if node.status(now).value_bytes > 80_000 {
            assert!(matches!(
                node.put(now, b"new", b"value", WriteCondition::Always),
                Err(WriteError::Full { .. })
            ));
        }
    }
    assert!(rejected > 0 && node.status(now).counters.rejected_store_full == rejected);
    assert!((99_000..=100_000).contains(&node.status(now).value_bytes));
    assert!(node.delete(now, &0u32.to_be_bytes(), WriteCondition::Always).unwrap().is_some());
}

#[test]
fn rejects_invalid_peers_with_specific_reason() {
    let hello = |group: &str, digest_key: [u8; 16]| {
        let (mut peer, now) = single_node(1 << 20);
        peer.settings.group = group.into();
        peer.store = Store::new(&digest_key);
        peer.settings.boot_id = 2;
        peer.on_connected(now, ConnectionId(1), None);
        match peer.poll_output() {
            Some(NodeOutput::Send { bytes, .. }) => bytes,
            other => panic!("{other:?}"),
        }
    };
    let clock = Timestamp::from_millis(1_800_000_000_000);
    let mut other_version = hello("test", [1; 16]);
    other_version[13..15].copy_from_slice(&[9, 12]);
    let cases = [
        (hello("other", [1; 16]), CloseReason::OtherGroup),
        (hello("test", [2; 16]), CloseReason::OtherKey),
        (other_version, CloseReason::OtherVersion),
        (encode::build_push_ack_frame(clock, 1), CloseReason::NoHello),
        (vec![5, 0, 0, 0, 1, 2, 3, 4, 5], CloseReason::Malformed),
        (vec![255; 9], CloseReason::TooLong),
    ];
    for (bytes, reason) in cases {
        let (mut node, now) = single_node(1 << 20);
        node.on_connected(now, ConnectionId(1), None);
        node.on_received(now, ConnectionId(1), &bytes);
        let outputs: Vec<NodeOutput> = std::iter::from_fn(|| node.poll_output()).collect();
        assert_eq!(outputs.last(), Some(&NodeOutput::Close { connection: ConnectionId(1), reason }));
        assert_eq!(node.status(now).counters.rejected_connections, BTreeMap::from([(reason, 1)]));
    }
}

#[test]
fn closes_peer_that_does_not_read_replies() {
    let mut world = start_group(2, 5);
    let (_, now) = single_node(0);
    let node = world.hosts[0].node.as_mut().unwrap();
    let connection = *node.connections.keys().next().unwrap();
    while node.poll_output().is_some() {}
    node.put(now, b"large", &vec![0; MAX_VALUE_LEN], WriteCondition::Always).unwrap();
    let request = encode::build_fetch_frame(
        Timestamp::from_millis(now.wall_millis),
        1,
        &[node.store.digester.hash(b"large")],
    );
    let mut sent = 0;
    for _ in 0..20 {
        node.on_received(now, connection, &request);
        while let Some(output) = node.poll_output() {
            match output {
                NodeOutput::Send { bytes, .. } => sent += bytes.len(),
                NodeOutput::Close { reason, .. } => return assert_eq!(reason, CloseReason::Flooding),
                NodeOutput::Connect(_) => {}
            }
        }
        assert!(sent < 2 * MAX_VALUE_LEN, "at most one reply may be buffered");
    }
    panic!("the flooding peer was never disconnected");
}

#[test]
fn corrupt_peer_does_not_affect_others() {
    for seed in 0..8 {
        let mut world = start_group(4, 5);
        world.rng.seed(seed);
        world.network.corrupting_host = Some(3);
        for number in 0..300u32 {
            let host = world.rng.usize(..3);
            world.with_node(host, |node, now| {
                node.put(now, &number.to_be_bytes(), b"value", WriteCondition::Always).unwrap()
            });
            world.run(SECOND / 10);
        }
        world.run(15 * SECOND);
        let mut rejected = 0;
        for host in 0..3 {
            let status = world.with_node(host, |node, now| node.status(now)).unwrap();
            let node = world.hosts[host].node.as_ref().unwrap();
            assert!(
                (0..300u32).all(|number| node.get(&number.to_be_bytes()).is_some()),
                "seed {seed}: {status:?}"
            );
            rejected += status.counters.rejected_connections.values().sum::<u64>();
        }
        assert!(rejected > 0);
    }
}

#[test]
fn move_to_new_node_keeps_entries_beyond_new_size_limit() {
    let (mut old, now) = single_node(64 << 20);
    let keys = || (0..5000_u32).map(u32::to_be_bytes);
    for key in keys() {
        old.put_with_ttl(now, &key, &key.repeat(200), WriteCondition::Always, Some(SECOND)).unwrap();
    }
    keys().take(100).for_each(|key| _ = old.delete(now, &key, WriteCondition::Always).unwrap());
    let share_id = old.share_ids.use_at(old.clock(now), 1);
    let settings = NodeSettings { digest_key: [2; 16], max_size: 1000, ..old.settings.clone() };
    let mut new = old.move_to_new_node(settings, now, || ()).unwrap();
    assert_eq!((old.share_ids.in_use(), new.share_ids.in_use()), (None, Some(share_id)));
    assert_eq!((old.value_bytes(), old.status(now).tombstones, new.status(now).tombstones), (0, 0, 100));
    for key in keys().skip(100) {
        assert_eq!(new.get(&key).unwrap().bytes, key.repeat(200));
        assert_eq!(new.remaining_ttl(now, &key), Some(SECOND));
    }
    assert!(matches!(new.put(now, b"a", b"", WriteCondition::Always), Err(WriteError::Full { .. })));
}

#[test]
fn slow_peers_take_turns_to_fetch_large_values() {
    let (mut node, now) = single_node(64 << 20);
    node.put(now, b"large", &vec![0; MAX_VALUE_LEN], WriteCondition::Always).unwrap();
    let request = encode::build_fetch_frame(node.clock(now), 1, &[node.store.digester.hash(b"large")]);
    for id in (10..60).map(ConnectionId) {
        node.on_connected(now, id, None);
        node.connections.get_mut(&id).unwrap().peer_boot_id = Some(id.0);
        node.on_received(now, id, &request);
    }
    for expected_count in [16, 16, 16, 2, 0] {
        let served = std::iter::from_fn(|| node.poll_output()).filter_map(|output| match output {
            NodeOutput::Send { connection, bytes } if bytes.len() > MAX_VALUE_LEN => Some(connection),
            _ => None,
        });
        let served: Vec<_> = served.collect();
        assert_eq!(served.len(), expected_count);
        served.into_iter().for_each(|id| node.set_unsent_bytes(now, id, 0));
    }
}
