//! Store metrics, written by the store thread and read by scrapes. With a single writer, an increment is just
//! a load and a store.

use std::{
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use gossip::{NodeCounters, Shortages};
use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet},
    metrics::gauge::ConstGauge,
    registry::Registry,
};
use sidecar_base::clock::since_epoch;
use sidecar_core::telemetry::series::{self, MetricValue};

use super::{
    call_errors::{CallError, Fault},
    problems::StoreProblems,
    status::KvStatus,
};

const MAX_FORWARDED_FAULTS: usize = 4096;

/// The type of a client request.
#[crds::apply(crds::named_enum!)]
pub(super) enum Operation {
    Get = "get",
    Put = "put",
    Delete = "delete",
    List = "list",
    Watch = "watch",
}

/// The counters of one store.
#[derive(Debug, Default)]
pub(super) struct StoreStats {
    requests: [AtomicU64; Operation::ALL.len()],
    rejected_writes: AtomicU64,
    cross_origin_rejections: AtomicU64,
    failed_handshakes: AtomicU64,
    /// When the last snapshot was written, in seconds since the Unix epoch.
    last_snapshot_at: AtomicU64,
    failed_snapshots: AtomicU64,
    /// The last published status, refreshed every second.
    status: ArcSwap<KvStatus>,
    pub(super) problems: Mutex<StoreProblems>,
    /// Collects the faults of a request that the primary is executing.
    forwarded_faults: Mutex<Option<Vec<Fault>>>,
    counters: ArcSwap<NodeCounters>,
}

impl StoreStats {
    pub(super) fn record_request(&self, operation: Operation) {
        increment(&self.requests[operation as usize]);
    }

    /// Counts a write rejected because the store is full.
    pub(super) fn record_rejected_write(&self) {
        increment(&self.rejected_writes);
    }

    pub(super) fn record_error(&self, error: CallError) {
        self.record_fault(Fault::Error { error, subject: None });
    }

    pub(super) fn record_fault(&self, fault: Fault) {
        if let Some(faults) = &mut *self.forwarded_faults.lock() {
            // A script can fail without end.
            return faults.extend((faults.len() < MAX_FORWARDED_FAULTS).then_some(fault));
        }
        match fault {
            Fault::Full => self.record_rejected_write(),
            Fault::Refused { command, subject } => self.problems.lock().record_refusal(&command, subject),
            Fault::Error { error, subject } => self.problems.lock().errors.record(error, subject),
        }
    }

    /// Returns the faults of a request instead of recording them, because they belong to the store of its client.
    pub(super) fn encode_faults_of(&self, execute: impl FnOnce()) -> Vec<u8> {
        *self.forwarded_faults.lock() = Some(Vec::new());
        execute();
        let faults = self.forwarded_faults.lock().take().filter(|faults| !faults.is_empty());
        faults.and_then(|faults| serde_json::to_vec(&faults).ok()).unwrap_or_default()
    }

    pub(super) fn record_encoded_faults(&self, faults: &[u8]) {
        if !faults.is_empty() {
            let faults: Vec<Fault> = serde_json::from_slice(faults).unwrap_or_default();
            faults.into_iter().for_each(|fault| self.record_fault(fault));
        }
    }

    pub(super) fn record_cross_origin_rejection(&self) {
        increment(&self.cross_origin_rejections);
    }

    /// Counts an inbound connection that failed to authenticate as a peer.
    pub(super) fn record_failed_handshake(&self) {
        increment(&self.failed_handshakes);
    }

    pub(super) fn record_snapshot_success(&self) {
        self.last_snapshot_at.store(since_epoch().as_secs(), Ordering::Relaxed);
    }

    pub(super) fn record_snapshot_failure(&self) {
        increment(&self.failed_snapshots);
    }

    /// Publishes `status`, with the store's problems added.
    pub(super) fn publish(&self, status: KvStatus, counters: NodeCounters, shortages: Shortages) {
        let count = |operation: Operation| self.requests[operation as usize].load(Ordering::Relaxed);
        let mut problems = self.problems.lock();
        problems.update_capacity(shortages, count(Operation::Put) + count(Operation::Delete));
        problems.update_calls(Operation::ALL.into_iter().map(count).sum());
        self.status.store(Arc::new(KvStatus { problems: problems.current(), ..status }));
        self.counters.store(Arc::new(counters));
    }

    pub(super) fn status(&self) -> Arc<KvStatus> {
        self.status.load_full()
    }
}

/// Increments a counter non-atomically. Only the store thread may call this.
fn increment(counter: &AtomicU64) {
    counter.store(counter.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
}

/// Exports the metrics of the running store, if any. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct KvMetrics(Arc<Mutex<Weak<StoreStats>>>);

crds::metrics! {
    pub const DESCRIPTORS;

    REQUESTS: Counter = "sidecar_kv_requests", &["operation"],
        "Client requests to the key-value store: `get`, `put`, `delete`, `list`, `watch`",
        "To see how the store is used";

    KEYS: Gauge = "sidecar_kv_keys", &[],
        "Keys that have a value",
        "To check that all pods have the same number of keys";

    USED_BYTES: Gauge = "sidecar_kv_used_bytes", &[],
        "Memory used by keys and values",
        "Compare with `sidecar_kv_max_bytes`: new values are rejected at 80 % and above";

    MAX_BYTES: Gauge = "sidecar_kv_max_bytes", &[],
        "Size limit of the store",
        "Compare with `sidecar_kv_used_bytes`";

    TOMBSTONE_BYTES: Gauge = "sidecar_kv_tombstone_bytes", &[],
        "Memory used by tombstones, which are kept until all peers have seen the deletion",
        "When it grows for hours: a discovered peer is unreachable. DELETE is rejected once it reaches \
         a fifth of `sidecar_kv_max_bytes` plus 16 MiB";

    REJECTED_WRITES: Counter = "sidecar_kv_refused_writes", &[],
        "Writes and deletions rejected with 507 because the store is full",
        "When it increases: the response explains what to do. Usually, delete keys or raise `kv.maxSize`";

    CROSS_ORIGIN_REJECTIONS: Counter = "sidecar_kv_refused_pages", &[],
        "Requests rejected for a cross-origin `Origin` or a non-loopback `Host` header",
        "When clients get 403";

    DISCOVERED_PEERS: Gauge = "sidecar_kv_peers", &[],
        "Other stores in the group that discovery has found",
        "When it differs from the number of pods minus one";

    CONNECTED_PEERS: Gauge = "sidecar_kv_connected_peers", &[],
        "Peers currently connected; in a large group a few are enough",
        "When it is 0 although there are peers: this store is isolated";

    IN_SYNC_RATIO: Gauge = "sidecar_kv_agreeing_ratio", &[],
        "Fraction of connected peers that had the same data at the last comparison; 1 without peers, \
         and 0 if none of them is connected",
        "Always: it drops below 1 briefly after each write, and for minutes only when something is wrong";

    STALENESS: Gauge = "sidecar_kv_staleness_seconds", &[],
        "Time since the last full comparison with a peer",
        "When it exceeds a minute: reads may miss recent writes from other pods";

    CLOCK_SKEW: Gauge = "sidecar_kv_clock_skew_seconds", &[],
        "Largest offset of a peer's clock from this store's; negative if the peer is behind",
        "When the wrong one of two concurrent writes wins: fix the node's clock";

    GROUP_CLOCK_OFFSET: Gauge = "sidecar_kv_clock_lead_seconds", &[],
        "How far the group's clock is ahead of this store's: a few seconds after a store restarts, and \
         more after a store had a wrong clock",
        "When tombstones are kept for a long time: above 0, they expire at half speed";

    UNREPLICATED_WRITES: Gauge = "sidecar_kv_unshared_writes", &[],
        "Local writes that no peer has acknowledged",
        "Before killing a pod without a grace period: these writes would be lost";

    ANTI_ENTROPY_ROUNDS: Counter = "sidecar_kv_rounds", &[],
        "Anti-entropy rounds started by this store",
        "When data does not replicate: one per second is normal, or one per 9 s while no data changes";

    SENT_BYTES: Counter = "sidecar_kv_sent_bytes", &[],
        "Bytes sent to peers",
        "To see the cost of replication";

    DROPPED_ENTRIES: Counter = "sidecar_kv_entries_without_room", &[],
        "Entries from peers that did not fit into this store",
        "When it increases: `kv.maxSize` differs within the group, or is too low";

    REJECTED_PEERS: Counter = "sidecar_kv_refused_peers", &["reason"],
        "Rejected peer connections: `Handshake` for TLS failures, otherwise the reason why the peer was rejected",
        "When stores do not replicate: the key, CA or group differs, and the log says which";

    LAST_SNAPSHOT_TIMESTAMP: Gauge = "sidecar_kv_snapshot_timestamp_seconds", &[],
        "Time of the last snapshot, in seconds since the Unix epoch; 0 if there is none",
        "When it is older than the snapshot interval: the log explains why";

    FAILED_SNAPSHOTS: Counter = "sidecar_kv_snapshot_failures", &[],
        "Snapshots that could not be written",
        "When it increases: the volume is full or not writable";
}

impl KvMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_collector(Box::new(metrics.clone()));
        metrics
    }

    pub(super) fn set_stats(&self, stats: &Arc<StoreStats>) {
        *self.0.lock() = Arc::downgrade(stats);
    }
}

impl Collector for KvMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let current = self.0.lock().upgrade();
        let Some(stats) = current else { return Ok(()) };
        let requests = Operation::ALL.map(|operation| {
            let count = stats.requests[operation as usize].load(Ordering::Relaxed);
            ([("operation", operation.name())], MetricValue::Count(count))
        });
        series::encode_family(&mut encoder, &REQUESTS, requests)?;
        let status = stats.status();
        let counters = stats.counters.load_full();
        for (metric, value) in [
            (&KEYS, status.keys as f64),
            (&USED_BYTES, status.used_bytes as f64),
            (&MAX_BYTES, status.max_bytes as f64),
            (&TOMBSTONE_BYTES, status.tombstone_bytes as f64),
            (&DISCOVERED_PEERS, status.peers.known as f64),
            (&CONNECTED_PEERS, status.peers.connected as f64),
            (&IN_SYNC_RATIO, status.peers.agreeing),
            (&CLOCK_SKEW, status.peers.clock_skew_seconds),
            (&GROUP_CLOCK_OFFSET, status.peers.clock_lead_seconds),
            (&UNREPLICATED_WRITES, status.unshared_writes as f64),
            (&LAST_SNAPSHOT_TIMESTAMP, stats.last_snapshot_at.load(Ordering::Relaxed) as f64),
        ] {
            ConstGauge::new(value).encode(metric.encode(&mut encoder)?)?;
        }
        if let Some(staleness) = status.staleness_seconds {
            ConstGauge::new(staleness).encode(STALENESS.encode(&mut encoder)?)?;
        }
        for (metric, count) in [
            (&ANTI_ENTROPY_ROUNDS, counters.rounds),
            (&SENT_BYTES, counters.sent_bytes),
            (&DROPPED_ENTRIES, counters.rejected_store_full),
            (&REJECTED_WRITES, stats.rejected_writes.load(Ordering::Relaxed)),
            (&CROSS_ORIGIN_REJECTIONS, stats.cross_origin_rejections.load(Ordering::Relaxed)),
            (&FAILED_SNAPSHOTS, stats.failed_snapshots.load(Ordering::Relaxed)),
        ] {
            metric.encode(&mut encoder)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        let handshakes = ("Handshake".to_owned(), stats.failed_handshakes.load(Ordering::Relaxed));
        let peer_rejections =
            counters.rejected_connections.iter().map(|(reason, count)| (format!("{reason:?}"), *count));
        let rejections: Vec<(String, u64)> = std::iter::once(handshakes).chain(peer_rejections).collect();
        let rejections =
            rejections.iter().map(|(reason, count)| ([("reason", &**reason)], MetricValue::Count(*count)));
        series::encode_family(&mut encoder, &REJECTED_PEERS, rejections)
    }
}
