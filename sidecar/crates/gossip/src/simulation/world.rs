//! A discrete-event simulation of hosts, clocks and the network, fully determined by one seed.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap},
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crate::{ConnectFailure, ConnectionId, Node, NodeOutput, NodeSettings, Now};

/// Start time of the simulated wall clocks, in 2027.
const START_WALL_MILLIS: u64 = 1_800_000_000_000;

/// The frame kind that starts a connection.
const HELLO_FRAME_KIND: u8 = 1;
/// The frame kind that starts an anti-entropy round.
const START_ROUND_FRAME_KIND: u8 = 2;
/// The offset in a `Hello` frame of the newest protocol version.
const NEWEST_VERSION_OFFSET: usize = 14;

/// 10.0.0.0. A host's address is this plus its index.
const BASE_ADDRESS: u32 = 0x0a00_0000;

/// The simulated hosts, clocks and network.
pub(crate) struct World {
    pub(crate) now: Duration,
    pub(crate) rng: fastrand::Rng,
    pub(crate) hosts: Vec<Host>,
    pub(crate) network: Network,
    /// How many times faster than simulation time the wall clocks run. Tombstones age by the wall clock, so a
    /// higher speed keeps tests short.
    pub(crate) wall_clock_speed: u64,
    events: BinaryHeap<Reverse<(Duration, u64, Event)>>,
    event_sequence: u64,
    /// The host at each connection endpoint, or `None` once it is closed. The two endpoints of a connection
    /// have IDs that differ in the lowest bit.
    host_by_endpoint: Vec<Option<usize>>,
    /// Arrival time of the last frame sent to each endpoint. Later frames arrive after it, unless the network
    /// reorders them.
    last_frame_arrival_times: Vec<Duration>,
}

pub(crate) struct Host {
    pub(crate) node: Option<Node>,
    pub(crate) address: SocketAddr,
    /// Offset of the host's wall clock from the true time, in milliseconds.
    pub(crate) clock_skew_ms: i64,
    /// Added to the latency of each frame from or to this host.
    pub(crate) extra_latency: Duration,
    /// Until then, the host neither handles events nor sends its output.
    pub(crate) frozen_until: Duration,
    next_tick_at: Duration,
}

#[derive(Default)]
pub(crate) struct Network {
    /// Frames dropped, per thousand.
    pub(crate) loss_permille: u32,
    pub(crate) duplicate_permille: u32,
    pub(crate) reorder_permille: u32,
    /// Anti-entropy rounds whose first frame is dropped, per thousand.
    pub(crate) round_loss_permille: u32,
    /// Frames delayed by up to a minute, per thousand.
    pub(crate) stall_permille: u32,
    pub(crate) latency_range_micros: (u64, u64),
    /// `(from, to)` host pairs whose traffic is dropped in that direction.
    pub(crate) blocked_links: BTreeSet<(usize, usize)>,
    /// A host whose frames, except for `Hello`, are truncated, given a wrong length or replaced with random
    /// bytes.
    pub(crate) corrupting_host: Option<usize>,
    /// All frames of this kind are dropped.
    pub(crate) dropped_frame_kind: Option<u8>,
    pub(crate) sent_bytes: u64,
    pub(crate) sent_frames: u64,
    /// A host that has only the protocol version without a primary in common with the others.
    pub(crate) legacy_host: Option<usize>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick(usize),
    Connected { from: usize, to: usize },
    Frame { endpoint: ConnectionId, bytes: Arc<[u8]> },
    Closed(ConnectionId),
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            now: Duration::ZERO,
            rng: fastrand::Rng::with_seed(seed),
            hosts: Vec::new(),
            network: Network { latency_range_micros: (200, 3_000), ..Network::default() },
            wall_clock_speed: 1,
            events: BinaryHeap::new(),
            event_sequence: 0,
            host_by_endpoint: Vec::new(),
            last_frame_arrival_times: Vec::new(),
        }
    }

    pub(crate) fn add_host(&mut self, clock_skew_ms: i64) -> usize {
        let index = self.hosts.len();
        let address = SocketAddr::from((Ipv4Addr::from(BASE_ADDRESS + index as u32), 7070));
        self.hosts.push(Host {
            node: None,
            address,
            clock_skew_ms,
            extra_latency: Duration::ZERO,
            frozen_until: Duration::ZERO,
            next_tick_at: Duration::MAX,
        });
        index
    }

    pub(crate) fn new_node_settings(&mut self) -> NodeSettings {
        NodeSettings {
            group: "simulated".into(),
            max_size: 64 << 20,
            digest_key: [3; 16],
            boot_id: self.rng.u64(..),
            seed: self.rng.u64(..),
        }
    }

    pub(crate) fn clock(&self, host: usize) -> Now {
        let wall = START_WALL_MILLIS + self.now.as_millis() as u64 * self.wall_clock_speed;
        // Give each host's monotonic clock a different origin.
        let monotonic = self.now + Duration::from_secs(host as u64 * 1000);
        Now { wall_millis: wall.saturating_add_signed(self.hosts[host].clock_skew_ms), monotonic }
    }

    pub(crate) fn start(&mut self, host: usize, node: Node) {
        self.hosts[host].node = Some(node);
        self.process_outputs(host);
    }

    /// Stops a host's node and closes its connections.
    pub(crate) fn stop(&mut self, host: usize) -> Option<Node> {
        for endpoint in 0..self.host_by_endpoint.len() {
            if self.host_by_endpoint[endpoint] == Some(host) {
                self.close(ConnectionId(endpoint as u64));
            }
        }
        self.hosts[host].next_tick_at = Duration::MAX;
        self.hosts[host].node.take()
    }

    pub(crate) fn freeze(&mut self, host: usize, duration: Duration) {
        self.hosts[host].frozen_until = self.now + duration;
        self.hosts[host].next_tick_at = self.now + duration;
        self.schedule(duration, Event::Tick(host));
    }

    pub(crate) fn is_running(&self, host: usize) -> bool {
        self.hosts[host].node.is_some() && self.now >= self.hosts[host].frozen_until
    }

    /// Calls `action` on a host's node, then processes the node's outputs. Returns `None` if the host is
    /// stopped.
    pub(crate) fn with_node<T>(
        &mut self,
        host: usize,
        action: impl FnOnce(&mut Node, Now) -> T,
    ) -> Option<T> {
        let now = self.clock(host);
        let result = action(self.hosts[host].node.as_mut()?, now);
        self.process_outputs(host);
        Some(result)
    }

    pub(crate) fn set_members(&mut self, host: usize, members: &Arc<[SocketAddr]>) {
        self.with_node(host, |node, now| node.set_members(now, members.clone(), false));
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(Reverse((at, ..))) = self.events.peek()
            && *at <= end
            && let Some(Reverse((at, _, event))) = self.events.pop()
        {
            self.now = at;
            self.handle_event(event);
        }
        self.now = end;
    }

    fn handle_event(&mut self, event: Event) {
        let hosts = match event {
            Event::Tick(host) => [Some(host), None],
            Event::Connected { from, to } => [Some(from), Some(to)],
            Event::Frame { endpoint, .. } | Event::Closed(endpoint) => {
                [self.host_by_endpoint[endpoint.0 as usize], None]
            }
        };
        let thawed_at = hosts.into_iter().flatten().map(|host| self.hosts[host].frozen_until).max();
        if let Some(time) = thawed_at.filter(|time| *time > self.now) {
            return self.schedule(time - self.now, event);
        }
        match event {
            Event::Tick(host) => {
                if self.hosts[host].next_tick_at <= self.now {
                    self.hosts[host].next_tick_at = Duration::MAX;
                    self.with_node(host, |node, now| node.tick(now));
                }
            }
            Event::Connected { from, to } => {
                let address = self.hosts[to].address;
                let is_reachable = !self.network.blocked_links.contains(&(from, to))
                    && !self.network.blocked_links.contains(&(to, from));
                if self.hosts[to].node.is_none() || !is_reachable {
                    let failure =
                        if is_reachable { ConnectFailure::NotRunning } else { ConnectFailure::Unreachable };
                    self.with_node(from, |node, now| node.on_connect_failed(now, address, failure));
                    return;
                }
                let endpoints = [self.host_by_endpoint.len() as u64, self.host_by_endpoint.len() as u64 + 1]
                    .map(ConnectionId);
                self.host_by_endpoint.extend([Some(from), Some(to)]);
                self.last_frame_arrival_times.extend([Duration::ZERO; 2]);
                self.with_node(from, |node, now| node.on_connected(now, endpoints[0], Some(address)));
                self.with_node(to, |node, now| node.on_connected(now, endpoints[1], None));
            }
            Event::Frame { endpoint, bytes } => {
                if let Some(host) = self.host_by_endpoint[endpoint.0 as usize] {
                    self.with_node(host, |node, now| node.on_received(now, endpoint, &bytes));
                }
            }
            Event::Closed(endpoint) => {
                if let Some(host) = self.host_by_endpoint[endpoint.0 as usize].take() {
                    self.with_node(host, |node, now| node.on_disconnected(now, endpoint));
                }
            }
        }
    }

    fn process_outputs(&mut self, host: usize) {
        if !self.is_running(host) {
            return;
        }
        let now = self.clock(host).monotonic;
        while let Some(output) = self.hosts[host].node.as_mut().and_then(Node::poll_output) {
            match output {
                NodeOutput::Connect(address) => {
                    let SocketAddr::V4(address) = address else { continue };
                    let delay = self.random_latency();
                    let to = (u32::from(*address.ip()) - BASE_ADDRESS) as usize;
                    self.schedule(delay, Event::Connected { from: host, to });
                }
                NodeOutput::Send { connection, bytes } => self.transmit(host, connection, bytes),
                NodeOutput::Close { connection, .. } => self.close(connection),
            }
        }
        let Some(node) = &mut self.hosts[host].node else { return };
        let wait = node.next_tick().saturating_sub(now);
        let tick = self.now + wait.max(Duration::from_micros(10));
        if tick < self.hosts[host].next_tick_at {
            self.hosts[host].next_tick_at = tick;
            self.schedule(tick - self.now, Event::Tick(host));
        }
    }

    fn transmit(&mut self, from: usize, connection: ConnectionId, mut bytes: Vec<u8>) {
        // Simulated send buffers empty instantly.
        let now = self.clock(from);
        self.hosts[from].node.iter_mut().for_each(|node| node.set_unsent_bytes(now, connection, 0));
        self.network.sent_bytes += bytes.len() as u64;
        self.network.sent_frames += 1;
        let endpoint = ConnectionId(connection.0 ^ 1);
        let Some(to) = self.host_by_endpoint[endpoint.0 as usize] else { return };
        let chance = |rng: &mut fastrand::Rng, permille| permille > 0 && rng.u32(..1000) < permille;
        if self.network.blocked_links.contains(&(from, to))
            || self.network.dropped_frame_kind == Some(bytes[4])
            || chance(&mut self.rng, self.network.loss_permille)
            || (bytes[4] == START_ROUND_FRAME_KIND && chance(&mut self.rng, self.network.round_loss_permille))
        {
            return;
        }
        if bytes[4] == HELLO_FRAME_KIND
            && self.network.legacy_host.is_some_and(|host| host == from || host == to)
        {
            bytes[NEWEST_VERSION_OFFSET] = 5;
        }
        let should_corrupt = self.network.corrupting_host == Some(from) && bytes[4] != HELLO_FRAME_KIND;
        let bytes: Arc<[u8]> =
            if should_corrupt { corrupt_frame(&mut self.rng, bytes) } else { bytes }.into();
        if chance(&mut self.rng, self.network.duplicate_permille) {
            let delay = self.random_latency() * 50;
            self.schedule(delay, Event::Frame { endpoint, bytes: bytes.clone() });
        }
        let mut arrival =
            self.now + self.random_latency() + self.hosts[from].extra_latency + self.hosts[to].extra_latency;
        if chance(&mut self.rng, self.network.stall_permille) {
            arrival += Duration::from_secs(self.rng.u64(..60));
        } else if chance(&mut self.rng, self.network.reorder_permille) {
            arrival += self.random_latency() * 50;
        } else {
            arrival = arrival.max(self.last_frame_arrival_times[endpoint.0 as usize]);
            self.last_frame_arrival_times[endpoint.0 as usize] = arrival;
        }
        self.schedule(arrival - self.now, Event::Frame { endpoint, bytes });
    }

    fn close(&mut self, connection: ConnectionId) {
        self.host_by_endpoint[connection.0 as usize] = None;
        let endpoint = ConnectionId(connection.0 ^ 1);
        // Deliver the close after any frames that are still in flight.
        let delay = self.last_frame_arrival_times[endpoint.0 as usize]
            .saturating_sub(self.now)
            .max(self.random_latency());
        self.schedule(delay, Event::Closed(endpoint));
    }

    fn random_latency(&mut self) -> Duration {
        Duration::from_micros(
            self.rng.u64(self.network.latency_range_micros.0..=self.network.latency_range_micros.1),
        )
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.event_sequence += 1;
        self.events.push(Reverse((self.now + delay, self.event_sequence, event)));
    }
}

fn corrupt_frame(rng: &mut fastrand::Rng, mut frame: Vec<u8>) -> Vec<u8> {
    match rng.u32(..4) {
        0 => frame.truncate(rng.usize(13..frame.len())),
        1 => return [&rng.u32(1 << 24..).to_le_bytes(), &frame[4..]].concat(),
        2 => {
            // Keep the frame header, including its valid timestamp, so that decoding reaches the corrupted
            // payload.
            frame.truncate(13);
            frame[4] = rng.u8(2..16);
            frame.extend((0..rng.usize(..200)).map(|_| rng.u8(..)));
        }
        _ => {}
    }
    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    frame
}
