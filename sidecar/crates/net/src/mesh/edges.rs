//! Counts the mesh's traffic by peer and Service. The counters are cumulative, and a ring of snapshots yields
//! the recent part.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crds::{
    diagnosis::{LATENCY_BOUNDS_MICROS, Outcome, OutcomeCounters, OutcomeCounts, latency_bucket},
    mesh::{Direction, Edge, EdgeKey, EdgeStats, EdgeTransport},
};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Number of snapshots to keep. The oldest one is a minute old.
const SNAPSHOT_COUNT: usize = 7;
/// An edge is forgotten after this many snapshots without traffic.
const MAX_IDLE_SNAPSHOTS: u32 = 60;
/// Further edges are counted together under [`OVERFLOW_NAME`], so that callers cannot exhaust the memory.
const MAX_EDGES: usize = 1024;
/// With this many edges, further peers without an identity are counted together. A public port or a crawler has any
/// number of them, and they must leave room for the meshed peers.
const MAX_EDGES_FOR_ADDRESSES: usize = MAX_EDGES / 4;
const OVERFLOW_NAME: &str = "other";
const MAX_FAILED_METHODS: usize = 16;
const MAX_METHOD_LEN: usize = 200;

/// All edges of this pod.
#[derive(Debug, Default)]
pub struct EdgeTable(Mutex<TableState>);

#[derive(Debug, educe::Educe)]
#[educe(Default)]
struct TableState {
    edges: HashMap<EdgeKey, TrackedEdge>,
    #[educe(Default = VecDeque::from([Instant::now()]))]
    snapshot_times: VecDeque<Instant>,
    /// The number of snapshots since each caller's latest health check.
    health_checks: BTreeMap<EdgeKey, usize>,
}

#[derive(Debug, Default)]
struct TrackedEdge {
    counters: Arc<EdgeCounters>,
    /// The latest snapshots, oldest first. A new edge has fewer than the table.
    snapshots: VecDeque<EdgeStats>,
    idle_snapshots: u32,
}

/// The cumulative counters of one edge.
#[derive(Debug, Default)]
pub struct EdgeCounters {
    outcomes: OutcomeCounters,
    denied: AtomicU64,
    encrypted: AtomicU64,
    open_connections: AtomicU64,
    latency: [AtomicU64; LATENCY_BOUNDS_MICROS.len() + 1],
    latency_sum_micros: AtomicU64,
    failed_methods: Mutex<BTreeMap<String, u64>>,
    is_port_closed: AtomicBool,
}

/// The result of one request, or of one attempt to open a TCP connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallOutcome<'a> {
    pub outcome: Outcome,
    /// Whether the rules do not admit the call, even if Permissive mode has served it.
    pub is_denied: bool,
    /// Whether the listener used TLS of its own.
    pub is_encrypted: bool,
    pub latency: Option<Duration>,
    /// The path of a gRPC call.
    pub grpc_method: Option<&'a [u8]>,
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub struct OpenEdgeGuard(Arc<EdgeCounters>);

/// Keeps an edge's last refusal in the report until it is dropped.
#[derive(Debug)]
pub struct ClosedPortGuard(Arc<EdgeCounters>);

impl From<Outcome> for CallOutcome<'_> {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, ..Self::default() }
    }
}

impl EdgeTable {
    /// How often [`Self::take_snapshot`] must be called.
    pub const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(10);

    /// Returns the counters of an edge. This takes a lock, so keep them for the life of a connection.
    pub fn get(&self, key: EdgeKey) -> Arc<EdgeCounters> {
        Arc::clone(&self.0.lock().entry(key).counters)
    }

    /// Notes a health check. Returns counters that belong to no edge, because a check is not a call.
    pub(super) fn record_health_check(&self, key: EdgeKey) -> Arc<EdgeCounters> {
        let checks = &mut self.0.lock().health_checks;
        if checks.len() < MAX_EDGES || checks.contains_key(&key) {
            checks.insert(key, 0);
        }
        Arc::default()
    }

    /// Returns the health checks of the reporting period, sorted.
    pub fn health_checks(&self) -> Vec<EdgeKey> {
        self.0.lock().health_checks.keys().cloned().collect()
    }

    /// Advances the reporting period. `bypassed` has the connections that currently bypass the sidecar.
    pub fn take_snapshot(&self, bypassed: Vec<EdgeKey>) {
        let mut state = self.0.lock();
        for (_, edge) in state.edges.iter().filter(|(key, _)| key.transport == EdgeTransport::Bypassed) {
            edge.counters.open_connections.store(0, Relaxed);
        }
        for key in bypassed {
            state.entry(key).counters.open_connections.fetch_add(1, Relaxed);
        }
        push_bounded(&mut state.snapshot_times, Instant::now());
        state.health_checks.retain(|_, age| {
            *age += 1;
            *age < SNAPSHOT_COUNT
        });
        state.edges.retain(|_, edge| {
            let current = edge.counters.totals();
            let is_idle = current.open_connections == 0
                && edge.snapshots.back().is_some_and(|last| last.requests == current.requests);
            edge.idle_snapshots = if is_idle { edge.idle_snapshots.saturating_add(1) } else { 0 };
            push_bounded(&mut edge.snapshots, current);
            edge.idle_snapshots < MAX_IDLE_SNAPSHOTS || Arc::strong_count(&edge.counters) > 1
        });
    }

    /// Returns the length of the reporting period and the edges that were active during it, sorted by key.
    pub fn recent(&self) -> (Duration, Vec<Edge>) {
        let state = self.0.lock();
        let edges = state.edges.iter().filter_map(|(key, edge)| {
            let mut stats = edge.counters.totals();
            if edge.snapshots.len() == state.snapshot_times.len() {
                subtract(&mut stats, edge.snapshots.front()?);
            }
            if key.transport == EdgeTransport::Bypassed {
                stats.open_connections = edge.snapshots.iter().map(|sample| sample.open_connections).max()?;
            }
            if stats.requests == 0 && edge.counters.is_port_closed.load(Relaxed) {
                set_outcomes(&mut stats, OutcomeCounts { refused: 1, ..OutcomeCounts::default() });
            }
            (stats.requests > 0 || stats.open_connections > 0).then(|| Edge { key: key.clone(), stats })
        });
        let mut edges: Vec<Edge> = edges.collect();
        edges.sort_by(|a, b| a.key.cmp(&b.key));
        (state.snapshot_times.front().map(Instant::elapsed).unwrap_or_default(), edges)
    }

    /// Returns every edge with its cumulative counters and the sum of its latencies.
    pub fn totals(&self) -> Vec<(Edge, Duration)> {
        let state = self.0.lock();
        let totals = state.edges.iter().map(|(key, TrackedEdge { counters, .. })| {
            let edge = Edge { key: key.clone(), stats: counters.totals() };
            (edge, Duration::from_micros(counters.latency_sum_micros.load(Relaxed)))
        });
        totals.collect()
    }
}

impl TableState {
    fn entry(&mut self, mut key: EdgeKey) -> &mut TrackedEdge {
        let is_address = match key.transport {
            EdgeTransport::Tls => false,
            EdgeTransport::Plaintext => true,
            _ => key.direction == Direction::Inbound || key.service.is_empty(),
        };
        if is_address && self.edges.len() >= MAX_EDGES_FOR_ADDRESSES && !self.edges.contains_key(&key) {
            OVERFLOW_NAME.clone_into(&mut key.peer);
            if key.direction == Direction::Outbound {
                (key.service, key.port) = (String::new(), 0);
            }
        }
        if self.edges.len() >= MAX_EDGES && !self.edges.contains_key(&key) {
            key =
                EdgeKey { peer: OVERFLOW_NAME.to_owned(), service: OVERFLOW_NAME.to_owned(), port: 0, ..key };
        }
        self.edges.entry(key).or_default()
    }
}

impl EdgeCounters {
    pub fn record(&self, call: &CallOutcome<'_>) {
        self.outcomes.record(call.outcome, 1);
        if call.is_encrypted {
            self.encrypted.fetch_add(1, Relaxed);
        }
        if let Some(latency) = call.latency {
            let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
            self.latency[latency_bucket(micros)].fetch_add(1, Relaxed);
            self.latency_sum_micros.fetch_add(micros, Relaxed);
        }
        if call.is_denied || call.outcome == Outcome::Denied {
            self.denied.fetch_add(1, Relaxed);
        }
        if !matches!(call.outcome, Outcome::Success | Outcome::RoutineClientError) {
            self.record_failed_method(call.grpc_method);
        }
    }

    #[cold]
    fn record_failed_method(&self, grpc_method: Option<&[u8]>) {
        // Anyone who reaches the admin port can read the names, so accept only what gRPC allows in one.
        let is_method = |path: &&[u8]| {
            path.len() <= MAX_METHOD_LEN
                && path.iter().all(|byte| byte.is_ascii_alphanumeric() || b"/._".contains(byte))
        };
        let Some(method) = grpc_method.filter(is_method).map(String::from_utf8_lossy) else { return };
        let mut methods = self.failed_methods.lock();
        if methods.len() < MAX_FAILED_METHODS || methods.contains_key(&*method) {
            *methods.entry(method.into_owned()).or_default() += 1;
        }
    }

    pub fn track_connection(self: &Arc<Self>) -> OpenEdgeGuard {
        self.open_connections.fetch_add(1, Relaxed);
        OpenEdgeGuard(Arc::clone(self))
    }

    /// Returns `None` if the port is already being tracked.
    pub(super) fn track_closed_port(self: &Arc<Self>) -> Option<ClosedPortGuard> {
        (!self.is_port_closed.swap(true, Relaxed)).then(|| ClosedPortGuard(Arc::clone(self)))
    }

    fn totals(&self) -> EdgeStats {
        let used = self.latency.iter().rposition(|count| count.load(Relaxed) > 0).map_or(0, |last| last + 1);
        let mut stats = EdgeStats {
            denied: self.denied.load(Relaxed),
            encrypted: self.encrypted.load(Relaxed),
            open_connections: self.open_connections.load(Relaxed),
            fine_latency: self.latency[..used].iter().map(|count| count.load(Relaxed)).collect(),
            failed_methods: self.failed_methods.lock().clone(),
            ..EdgeStats::default()
        };
        set_outcomes(&mut stats, self.outcomes.load());
        stats
    }
}

impl Drop for ClosedPortGuard {
    fn drop(&mut self) {
        self.0.is_port_closed.store(false, Relaxed);
    }
}

impl Drop for OpenEdgeGuard {
    fn drop(&mut self) {
        self.0.open_connections.fetch_sub(1, Relaxed);
    }
}

fn push_bounded<T>(ring: &mut VecDeque<T>, item: T) {
    if ring.len() == SNAPSHOT_COUNT {
        ring.pop_front();
    }
    ring.push_back(item);
}

fn set_outcomes(stats: &mut EdgeStats, outcomes: OutcomeCounts) {
    (stats.requests, stats.failures) = (outcomes.total(), outcomes.failures());
    stats.outcomes = outcomes;
}

/// Reduces the counters of `stats` to what was added since `earlier`.
fn subtract(stats: &mut EdgeStats, earlier: &EdgeStats) {
    let outcomes = stats.outcomes.saturating_sub(earlier.outcomes);
    set_outcomes(stats, outcomes);
    stats.denied -= earlier.denied;
    stats.encrypted -= earlier.encrypted;
    stats.fine_latency.iter_mut().zip(&earlier.fine_latency).for_each(|(count, earlier)| *count -= earlier);
    while stats.fine_latency.last() == Some(&0) {
        stats.fine_latency.pop();
    }
    stats.failed_methods.retain(|method, count| {
        *count -= earlier.failed_methods.get(method).unwrap_or(&0);
        *count > 0
    });
}

#[cfg(test)]
mod tests {
    use crds::mesh::EdgeProtocol;

    use super::*;

    fn key(port: u16, transport: EdgeTransport) -> EdgeKey {
        EdgeKey {
            direction: Direction::Outbound,
            peer: "shop/cart".to_owned(),
            service: "shop/cart".to_owned(),
            port,
            protocol: EdgeProtocol::Http,
            transport,
        }
    }

    fn recent(table: &EdgeTable) -> Vec<EdgeStats> {
        table.recent().1.into_iter().map(|edge| edge.stats).collect()
    }

    #[test]
    fn report_covers_only_last_minute() {
        let table = EdgeTable::default();
        let edge = table.get(key(80, EdgeTransport::Tls));
        let fail = |method: &str| {
            let latency = Some(Duration::from_millis(1));
            let grpc_method = Some(method.as_bytes());
            edge.record(&CallOutcome { latency, grpc_method, ..Outcome::ServerError.into() });
        };
        fail("/shop.Cart/Old");
        (1..SNAPSHOT_COUNT).for_each(|_| table.take_snapshot(Vec::new()));
        fail("/shop.Cart/Add");
        fail("/shop.Cart/Add?token=secret");
        assert_eq!(recent(&table)[0].requests, 3);
        table.take_snapshot(Vec::new());
        let stats = &recent(&table)[0];
        assert_eq!((stats.requests, stats.failures), (2, 2));
        assert_eq!(stats.fine_latency, [0, 0, 2]);
        assert_eq!(stats.outcomes, OutcomeCounts { server_error: 2, ..OutcomeCounts::default() });
        assert_eq!(stats.failed_methods, [("/shop.Cart/Add".to_owned(), 1)].into());
        assert_eq!(table.totals()[0].0.stats.requests, 3);
    }

    #[test]
    fn sampled_edge_expires() {
        let table = EdgeTable::default();
        table.take_snapshot(vec![key(80, EdgeTransport::Bypassed); 2]);
        (1..SNAPSHOT_COUNT).for_each(|_| table.take_snapshot(Vec::new()));
        assert_eq!(recent(&table)[0].open_connections, 2);
        table.take_snapshot(Vec::new());
        assert_eq!(recent(&table), []);
        (0..MAX_IDLE_SNAPSHOTS).for_each(|_| table.take_snapshot(Vec::new()));
        assert!(table.totals().is_empty());
    }

    #[test]
    fn plaintext_callers_leave_room_for_identities() {
        let table = EdgeTable::default();
        for index in 0..2000 {
            let peer = format!("fd00::{index}");
            table.get(EdgeKey { direction: Direction::Inbound, peer, ..key(80, EdgeTransport::Plaintext) });
        }
        table.get(key(80, EdgeTransport::Tls)).record(&CallOutcome::default());
        assert_eq!(table.recent().1[0].key, key(80, EdgeTransport::Tls));
    }

    #[test]
    fn crawler_leaves_room_for_meshed_destinations() {
        let table = EdgeTable::default();
        for port in 1..=2000 {
            let (peer, service) = (format!("fd00::{port}"), String::new());
            let edge = table.get(EdgeKey { peer, service, ..key(port, EdgeTransport::Plaintext) });
            edge.record(&Outcome::Refused.into());
        }
        assert_eq!(recent(&table).len(), MAX_EDGES_FOR_ADDRESSES + 1);
        table.get(key(80, EdgeTransport::Tls)).record(&CallOutcome::default());
        assert!(table.recent().1.iter().any(|edge| edge.key == key(80, EdgeTransport::Tls)));
    }

    #[test]
    fn closed_port_stays_in_report() {
        let table = EdgeTable::default();
        let edge = table.get(key(80, EdgeTransport::Plaintext));
        edge.record(&Outcome::Refused.into());
        let closed = edge.track_closed_port().unwrap();
        assert!(edge.track_closed_port().is_none());
        (0..MAX_IDLE_SNAPSHOTS).for_each(|_| table.take_snapshot(Vec::new()));
        assert_eq!((recent(&table)[0].failures, table.totals()[0].0.stats.failures), (1, 1));
        drop(closed);
        assert_eq!(recent(&table), []);
    }

    #[test]
    fn excess_edges_share_one_entry() {
        let table = EdgeTable::default();
        (1..=2000).for_each(|port| table.get(key(port, EdgeTransport::Tls)).record(&CallOutcome::default()));
        let stats = recent(&table);
        assert_eq!(stats.len(), MAX_EDGES + 1);
        assert_eq!(stats.iter().map(|stats| stats.requests).sum::<u64>(), 2000);
    }
}
