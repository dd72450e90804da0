//! Metrics for cache stores. Caches that use the same store share their counters.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use crds::config::Cache;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Registry};
use sidecar_base::weak_map::WeakMap;
use sidecar_core::telemetry::{
    histogram::Histogram,
    series::{self, MetricValue, encode_counts},
};

/// Why a response was not stored.
#[crds::apply(crds::named_enum!)]
pub(super) enum AbandonReason {
    /// A circuit breaker was open when the fill started.
    StoreDown = "down",
    /// The memory budget for fills was exhausted.
    NoMemory = "no-memory",
    /// The store accepted the body too slowly.
    StoreTooSlow = "slow",
    /// The store rejected or aborted the upload.
    UploadFailed = "failed",
    /// The body ended early.
    IncompleteBody = "incomplete",
    /// The response exceeds half of the disk tier's capacity.
    TooLarge = "too-large",
    /// The object's index in the bucket has no room for another piece.
    IndexFull = "index-full",
}

/// Why an object was evicted from the store.
#[crds::apply(crds::named_enum!)]
pub(super) enum EvictionReason {
    /// The cached response is stale.
    Outdated = "outdated",
    /// The object failed verification.
    Corrupt = "damaged",
    /// The object had to make room for others.
    Unused = "unused",
    /// The disk had room, but its index in memory did not.
    IndexFull = "index-full",
}

/// A reason why a store cannot take or keep responses.
#[crds::apply(crds::named_enum!)]
pub enum StoreObstacle {
    Failing,
    NoMemory,
    Slow,
    NoSpace,
}

/// The number of lost responses for each of [`StoreObstacle::ALL`].
pub type ObstacleCounts = [u64; StoreObstacle::ALL.len()];

/// The counters of one store.
#[derive(Debug, Default)]
pub(super) struct StoreStats {
    /// Value of the `store` label.
    store_name: String,
    pub(super) first_byte_latency: Histogram,
    pub(super) are_reads_disabled: AtomicBool,
    pub(super) are_writes_disabled: AtomicBool,
    failures: AtomicU64,
    completed_uploads: AtomicU64,
    abandoned_fills: [AtomicU64; AbandonReason::ALL.len()],
    evictions: [AtomicU64; EvictionReason::ALL.len()],
    read_bytes: AtomicU64,
    coalesced_bytes: AtomicU64,
    written_bytes: AtomicU64,
    /// Total size of the store's contents at the most recent cleanup.
    stored_bytes: AtomicU64,
    stored_objects: AtomicU64,
    last_cleanup_at: AtomicU64,
}

impl StoreStats {
    pub(super) fn record_failure(&self) {
        self.failures.fetch_add(1, Relaxed);
    }

    /// Records a completed upload of `bytes` bytes.
    pub(super) fn record_fill(&self, bytes: u64) {
        self.completed_uploads.fetch_add(1, Relaxed);
        self.record_written_bytes(bytes);
    }

    pub(super) fn record_written_bytes(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the total number of body bytes stored.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Relaxed)
    }

    pub(super) fn record_abandoned_fill(&self, reason: AbandonReason) {
        self.abandoned_fills[reason as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn record_eviction(&self, reason: EvictionReason) {
        self.evictions[reason as usize].fetch_add(1, Relaxed);
    }

    pub(super) fn obstacle_counts(&self) -> ObstacleCounts {
        let abandoned = |reason: AbandonReason| self.abandoned_fills[reason as usize].load(Relaxed);
        let evicted = |reason: EvictionReason| self.evictions[reason as usize].load(Relaxed);
        StoreObstacle::ALL.map(|obstacle| match obstacle {
            StoreObstacle::Failing => {
                abandoned(AbandonReason::StoreDown) + abandoned(AbandonReason::UploadFailed)
            }
            StoreObstacle::NoMemory => {
                abandoned(AbandonReason::NoMemory) + evicted(EvictionReason::IndexFull)
            }
            StoreObstacle::Slow => abandoned(AbandonReason::StoreTooSlow),
            StoreObstacle::NoSpace => abandoned(AbandonReason::TooLarge) + evicted(EvictionReason::Unused),
        })
    }

    /// Records verified body bytes read from the store.
    pub(super) fn record_read(&self, bytes: u64) {
        self.read_bytes.fetch_add(bytes, Relaxed);
    }

    /// Records bytes that were served from memory while the same response was being sent to another client.
    pub(super) fn record_coalesced_bytes(&self, bytes: u64) {
        self.coalesced_bytes.fetch_add(bytes, Relaxed);
    }

    /// Records the totals from a cleanup and its time in Unix seconds.
    pub(super) fn record_cleanup(&self, bytes: u64, objects: u64, cleaned_at: u64) {
        self.stored_bytes.store(bytes, Relaxed);
        self.stored_objects.store(objects, Relaxed);
        self.last_cleanup_at.store(cleaned_at, Relaxed);
    }
}

/// Collects the store metrics of all live caches. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct CacheStoreMetrics(Arc<WeakMap<String, StoreStats>>);

const STORE_LABELS: &[&str] = &["store"];
const STORE_REASON_LABELS: &[&str] = &["store", "reason"];

crds::metrics! {
    pub const DESCRIPTORS;

    UP: Gauge = "sidecar_cache_store_up", &["store", "operation"],
        "Whether the store (a directory or a bucket) is in use: `read` for serving cached responses, `fill` for storing new ones",
        "Always: at 0 the cache is bypassed until its store recovers, and the log gives the cause";

    FIRST_BYTE: Histogram = "sidecar_cache_store_first_byte_seconds", STORE_LABELS,
        "Time to first byte for reads from the store",
        "When it approaches the backends' latency: the store is too far away or too slow";

    FAILURES: Counter = "sidecar_cache_store_failures", STORE_LABELS,
        "Store requests that failed or timed out",
        "When it grows: after three consecutive failures the store is bypassed for a while";

    FILLS: Counter = "sidecar_cache_fills", STORE_LABELS,
        "Responses written to the store",
        "Compare with abandoned fills";

    ABANDONED: Counter = "sidecar_cache_abandoned_fills", STORE_REASON_LABELS,
        "Responses that could not be stored: `down`, `no-memory`, `slow`, `failed`, `too-large` for the disk, `index-full` in the bucket, or `incomplete` if the body ended early",
        "When little is being stored: `no-memory` calls for more `fillMemory`, `slow` for a faster store";

    READ_BYTES: Counter = "sidecar_cache_read_bytes", STORE_LABELS,
        "Verified body bytes read from the store",
        "To see how much backend traffic was saved";

    SHARED_BYTES: Counter = "sidecar_cache_shared_bytes", STORE_LABELS,
        "Body bytes served from memory while the same body was being sent to another client in the pod",
        "Compare with the bytes read from the store";

    WRITTEN_BYTES: Counter = "sidecar_cache_written_bytes", STORE_LABELS,
        "Body bytes written to the store",
        "Compare with the bytes read: a cache that writes more than it reads is not paying off";

    EVICTED: Counter = "sidecar_cache_evicted", STORE_REASON_LABELS,
        "Objects that this sidecar evicted from the store: `outdated`, `damaged`, `unused` (to free space), or `index-full` (to free memory, which calls for more `fillMemory`)",
        "When `damaged` grows: something else is writing under the cache's name, or the store is losing data";

    STORED_BYTES: Gauge = "sidecar_cache_stored_bytes", STORE_LABELS,
        "Total size of stored responses at the last cleanup",
        "Compare with the cache's `capacity`";

    STORED_OBJECTS: Gauge = "sidecar_cache_stored_objects", STORE_LABELS,
        "Number of stored responses at the last cleanup",
        "Together with `sidecar_cache_stored_bytes`";

    CLEANED_TIMESTAMP: Gauge = "sidecar_cache_cleaned_timestamp_seconds", STORE_LABELS,
        "Unix time of the last cleanup of the store, or 0 if there has been none",
        "When it is hours old: the credentials may lack list or delete permission, and the store keeps growing";
}

impl CacheStoreMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_collector(Box::new(metrics.clone()));
        metrics
    }

    /// Returns the counters for a cache's store, creating them if necessary.
    pub(super) fn stats_for(&self, store: String) -> Arc<StoreStats> {
        self.0.get_or_insert_with(store.clone(), || StoreStats { store_name: store, ..StoreStats::default() })
    }

    fn live_stores(&self) -> BTreeMap<String, Arc<StoreStats>> {
        self.0.live_values().into_iter().map(|stats| (stats.store_name.clone(), stats)).collect()
    }
}

/// Returns the name that identifies a store in metrics and logs.
pub(super) fn store_name(cache: &Cache) -> String {
    format!(
        "{}/{}",
        cache.settings.endpoint_without_query().trim_end_matches('/'),
        cache.settings.bucket_name()
    )
}

impl Collector for CacheStoreMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let stores = self.live_stores();
        if stores.is_empty() {
            return Ok(());
        }
        let up = stores.iter().flat_map(|(store, stats)| {
            [("read", &stats.are_reads_disabled), ("fill", &stats.are_writes_disabled)].map(
                |(operation, down)| {
                    let labels = [("store", store.as_str()), ("operation", operation)];
                    (labels, MetricValue::Count(u64::from(!down.load(Relaxed))))
                },
            )
        });
        series::encode_family(&mut encoder, &UP, up)?;
        let latencies = stores.iter().map(|(store, stats)| {
            ([("store", store.as_str())], Histogram::sum_all(std::iter::once(&stats.first_byte_latency)))
        });
        series::encode_histograms(&mut encoder, &FIRST_BYTE, latencies)?;
        for (metric, value) in [
            (&STORED_BYTES, (|stats| &stats.stored_bytes) as fn(&StoreStats) -> &AtomicU64),
            (&STORED_OBJECTS, |stats| &stats.stored_objects),
            (&CLEANED_TIMESTAMP, |stats| &stats.last_cleanup_at),
            (&FAILURES, |stats| &stats.failures),
            (&FILLS, |stats| &stats.completed_uploads),
            (&READ_BYTES, |stats| &stats.read_bytes),
            (&SHARED_BYTES, |stats| &stats.coalesced_bytes),
            (&WRITTEN_BYTES, |stats| &stats.written_bytes),
        ] {
            let series = stores.iter().map(|(store, stats)| {
                ([("store", store.as_str())], MetricValue::Count(value(stats).load(Relaxed)))
            });
            series::encode_family(&mut encoder, metric, series)?;
        }
        let stores = Vec::from_iter(stores);
        let abandoned = AbandonReason::ALL.map(AbandonReason::name);
        let evicted = EvictionReason::ALL.map(EvictionReason::name);
        encode_counts(&mut encoder, &ABANDONED, &stores, &abandoned, |stats| &stats.abandoned_fills)?;
        encode_counts(&mut encoder, &EVICTED, &stores, &evicted, |stats| &stats.evictions)
    }
}
