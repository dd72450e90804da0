//! Benchmarks the key-value store's gossip core. Prints a table and writes `target/bench/kv-core.jsonl`.

#![allow(clippy::expect_used, reason = "the simulation panics on failure")]

#[path = "../../../sidecar/crates/gossip/src/simulation/world.rs"]
#[allow(dead_code, reason = "the rest is only used by tests")]
mod world;

use std::{
    env,
    io::{self, Write},
    net::SocketAddr,
    process::{self, Command},
    sync::Arc,
    time::Duration,
};

use gossip::{Node, NodeSettings, Now, WriteCondition};
use testkit::checked_stdout;
use world::World;

use crate::{
    BenchError,
    figures::{self, Measurement},
    usage::{self, CpuTimer},
};

const SECOND: Duration = Duration::from_secs(1);

/// Frame kind of a push. Pushes are dropped to measure anti-entropy alone.
const PUSH_FRAME_KIND: u8 = 11;

const NOW: Now = Now { wall_millis: 1_800_000_000_000, monotonic: Duration::ZERO };

const MEMORY_ROUNDS: usize = 2;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Run only the simulations
    #[arg(long)]
    skip_memory: bool,
    /// Only write this many keys, and print the nanoseconds and bytes per key
    #[arg(long, value_name = "KEYS")]
    fill: Option<u64>,
    /// Delete each key after writing it
    #[arg(long, requires = "fill")]
    delete: bool,
}

pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    if let Some(keys) = options.fill {
        return fill(keys, options.delete);
    }
    let mut measurements = Vec::new();
    if !options.skip_memory {
        for _ in 0..MEMORY_ROUNDS {
            measurements.extend(measure_memory()?);
        }
    }
    measurements.push(measure_idle_traffic());
    measurements.extend(measure_repair_traffic());
    measurements.extend(measure_propagation());
    figures::report("kv-core", &measurements)
}

/// Measures the bytes that a node sends per round in a converged group.
fn measure_idle_traffic() -> Measurement {
    let mut world = start_group(32);
    world.run(60 * SECOND);
    let before = world.network.sent_bytes;
    world.run(50 * SECOND);
    Measurement::with_target(
        "idle: traffic per round per node",
        "B",
        (world.network.sent_bytes - before) as f64 / 50.0 / 32.0,
        100.0,
    )
}

/// Measures the bytes that two nodes with a million keys exchange to converge again.
fn measure_repair_traffic() -> Vec<Measurement> {
    let mut measurements = Vec::new();
    let (original, snapshot) = populated_node_with_snapshot(1_000_000);
    drop(original);
    for (differences, target) in [(1, 2 << 10), (100, 110 << 10), (10_000, 4_608 << 10)] {
        let mut world = World::new(differences);
        world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
        (0..2).for_each(|_| _ = world.add_host(0));
        for host in 0..2 {
            let now = world.clock(host);
            let settings = settings(host as u64 + 2);
            world.start(host, Node::restore(settings, now, &*snapshot).expect("valid snapshot"));
        }
        let members = addresses(&world, 0..2);
        (0..2).for_each(|host| world.set_members(host, &members));
        world.run(10 * SECOND);
        for number in 0..differences {
            let key = key(number * 99);
            world.with_node(0, |node, now| {
                node.put(now, &key, &[9; 84], WriteCondition::Always).expect("store has capacity")
            });
        }
        let before = world.network.sent_bytes;
        let mut last = before;
        loop {
            world.run(SECOND / 20);
            let differs = (0..differences).any(|number| !has_value(&world, 1, &key(number * 99), 9));
            if !differs {
                break;
            }
            last = world.network.sent_bytes;
        }
        // Count the final step in full.
        last = last.max(world.network.sent_bytes);
        let name = format!("repair: traffic for {differences} of 1M keys");
        measurements.push(Measurement::with_target(&name, "B", (last - before) as f64, target as f64));
    }
    measurements
}

/// Measures the memory overhead of a tombstone and of a 100-byte entry, and the time per write.
fn measure_memory() -> Result<Vec<Measurement>, BenchError> {
    let (_, tombstone_bytes) = fill_in_child(&["1000000", "--delete"])?;
    let (small_nanos, small_bytes) = fill_in_child(&["1000000"])?;
    let (large_nanos, large_bytes) = fill_in_child(&["10000000"])?;
    Ok(vec![
        Measurement::with_target("overhead per tombstone", "B", tombstone_bytes - 16.0, 32.0),
        Measurement::with_target("1M keys: overhead per key", "B", small_bytes - 100.0, 120.0),
        Measurement::with_target("10M keys: overhead per key", "B", large_bytes - 100.0, 120.0),
        Measurement::new("1M keys: CPU per put", "ns", small_nanos),
        Measurement::new("10M keys: CPU per put", "ns", large_nanos),
        Measurement::with_target("10M keys: CPU per put, relative to 1M", "", large_nanos / small_nanos, 1.0),
    ])
}

/// Runs [`fill`] in a new process, which has no freed memory to reuse.
fn fill_in_child(arguments: &[&str]) -> Result<(f64, f64), BenchError> {
    let output =
        checked_stdout(Command::new(env::current_exe()?).args(["kv-core", "--fill"]).args(arguments))?;
    let (nanos, bytes) = output.split_once(' ').ok_or("the child process printed no result")?;
    Ok((nanos.parse()?, bytes.parse()?))
}

fn fill(keys: u64, delete: bool) -> Result<(), BenchError> {
    let before = usage::resident_memory_mib(process::id())?;
    let timer = CpuTimer::start(process::id())?;
    let _node = populated_node(keys, delete);
    let nanos = timer.elapsed()?.as_nanos() as f64;
    let bytes = (usage::resident_memory_mib(process::id())? - before) * f64::from(1 << 20);
    Ok(writeln!(io::stdout(), "{} {}", nanos / keys as f64, bytes / keys as f64)?)
}

/// Measures the rounds that anti-entropy alone needs to deliver one write to 10,000 nodes.
fn measure_propagation() -> Vec<Measurement> {
    const NODES: usize = 10_000;
    let mut world = start_group(NODES);
    world.run(40 * SECOND);
    world.network.dropped_frame_kind = Some(PUSH_FRAME_KIND);
    let mut measurements = Vec::new();
    for (loss_permille, case, target) in [
        (0, "spread: rounds to 10,000 nodes", 0.9 * (NODES as f64).log2()),
        (300, "spread: rounds to 10,000 nodes, 30 % of rounds lost", 17.0),
    ] {
        world.network.round_loss_permille = loss_permille;
        for write in 0..5u8 {
            let key = [write, (loss_permille > 0).into()];
            let first = world.rng.usize(..NODES);
            world.with_node(first, |node, now| {
                node.put(now, &key, &[1], WriteCondition::Always).expect("store has capacity")
            });
            let start = world.now;
            while !(0..NODES).all(|host| has_value(&world, host, &key, 1)) {
                world.run(SECOND / 10);
            }
            measurements.push(Measurement::with_target(case, "", (world.now - start).as_secs_f64(), target));
        }
    }
    measurements
}

/// Starts a group. The first node starts early, so that the others have a peer to sync with.
fn start_group(hosts: usize) -> World {
    let mut world = World::new(1);
    (0..hosts).for_each(|_| _ = world.add_host(0));
    let all = addresses(&world, 0..hosts);
    for host in 0..hosts {
        let settings = world.new_node_settings();
        let now = world.clock(host);
        world.start(host, Node::new(settings, now));
        if host == 0 {
            let first = addresses(&world, 0..1);
            world.set_members(0, &first);
            world.run(2 * SECOND);
        }
        world.set_members(host, &all);
    }
    world
}

fn addresses(world: &World, hosts: std::ops::Range<usize>) -> Arc<[SocketAddr]> {
    world.hosts[hosts].iter().map(|host| host.address).collect()
}

fn has_value(world: &World, host: usize, key: &[u8], value: u8) -> bool {
    let node = world.hosts[host].node.as_ref();
    node.and_then(|node| node.get(key)).is_some_and(|found| found.bytes[0] == value)
}

fn settings(boot_id: u64) -> NodeSettings {
    NodeSettings { group: "figures".into(), max_size: 8 << 30, digest_key: [3; 16], boot_id, seed: boot_id }
}

fn key(number: u64) -> [u8; 16] {
    // Scatter the keys to resemble a workload from many services.
    let mut key = *b"key/000000000000";
    key[4..].copy_from_slice(format!("{:012x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16).as_bytes());
    key
}

fn populated_node(keys: u64, delete: bool) -> Node {
    let mut node = Node::new(settings(1), NOW);
    for number in 0..keys {
        node.put(NOW, &key(number), &[0; 84], WriteCondition::Always).expect("store has capacity");
        if delete {
            node.delete(NOW, &key(number), WriteCondition::Always).expect("store has capacity");
        }
    }
    node
}

fn populated_node_with_snapshot(keys: u64) -> (Node, Vec<u8>) {
    let node = populated_node(keys, false);
    let mut snapshot = node.begin_snapshot(NOW);
    let mut bytes = Vec::new();
    while !node.write_snapshot(&mut snapshot, &mut bytes).expect("no tombstones are collected") {}
    (node, bytes)
}
