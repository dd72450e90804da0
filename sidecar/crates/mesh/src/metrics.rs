//! Exports the counters of the mesh's edges and tunnels.

use std::{fmt, iter, sync::Arc};

use crds::{
    diagnosis::LATENCY_BOUNDS_MICROS,
    mesh::{EdgeKey, EdgeStats},
    metrics::Metric,
};
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Registry};
use sidecar_core::telemetry::{
    histogram::HistogramTotals,
    series::{Labels, MetricValue, encode_family, encode_histograms},
};
use sidecar_net::mesh::{EdgeTable, TunnelSet};

use super::MeshState;

const LABELS: &[&str] = &["direction", "peer", "service", "port", "protocol", "transport"];
const OUTCOME_LABELS: &[&str] = &["direction", "peer", "service", "port", "protocol", "transport", "outcome"];

crds::metrics! {
    /// The mesh's metrics.
    pub const DESCRIPTORS;
    REQUESTS: Counter = "sidecar_mesh_requests", LABELS,
        "HTTP requests and TCP connections of the mesh, counted by both the caller and the callee",
        "To find plaintext: any `transport` other than `Tls`, `NoBackend` and `Rejected`";
    FAILURES: Counter = "sidecar_mesh_failures", LABELS,
        "Requests that the mesh rejected or that ended with a server error or without a response, and connections that could not be opened",
        "Always: divide by `sidecar_mesh_requests_total` for the error rate";
    OUTCOMES: Counter = "sidecar_mesh_outcomes", OUTCOME_LABELS,
        "The same calls by how they ended for the client: `Success`, `ClientError`, `ServerError`, `Abandoned`, `Refused` or `Denied`. A series appears with its first call",
        "When there are failures: to tell errors from timeouts and refused connections";
    DENIED: Counter = "sidecar_mesh_denied", LABELS,
        "Calls that `mesh.allow` and `mesh.open` do not admit; only the callee counts those that Permissive mode served or that a rule with `requests` denied",
        "Before switching to Strict mode, which rejects these calls";
    OPEN_CONNECTIONS: Gauge = "sidecar_mesh_open_connections", LABELS,
        "Open connections, in tunnels and in plaintext",
        "To find connections that do not pass through the sidecar: `transport` is `Bypassed`";
    DURATION: Histogram = "sidecar_mesh_request_duration_seconds", LABELS,
        "Time from a request's head to the end of its response",
        "To find a slow Service";
    HANDSHAKES: Counter = "sidecar_mesh_handshakes", &["direction"],
        "Completed TLS handshakes of tunnels",
        "If it grows with the traffic, the peers do not share tunnels or are short of memory";
    SHARED_TUNNELS: Gauge = "sidecar_mesh_shared_tunnels", &["direction"],
        "Open tunnels that can carry many connections",
        "To size the memory of a pod with many callers";
}

type Counter = fn(&EdgeStats) -> u64;

#[derive(Debug)]
struct MeshCollector {
    edges: Arc<EdgeTable>,
    inbound: Arc<TunnelSet>,
    outbound: Arc<TunnelSet>,
}

pub(super) fn register(registry: &mut Registry, state: &MeshState) {
    registry.register_collector(Box::new(MeshCollector {
        edges: Arc::clone(&state.edges),
        inbound: Arc::clone(&state.server.tunnels),
        outbound: Arc::clone(state.client.tunnels()),
    }));
}

impl Collector for MeshCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let edges = self.edges.totals();
        let values: Vec<_> = edges.iter().map(|(edge, _)| label_values(&edge.key)).collect();
        let labels: Vec<Labels<'_>> = values
            .iter()
            .map(|values| LABELS.iter().copied().zip(values.iter().map(String::as_str)).collect())
            .collect();
        let counters: [(&Metric, Counter); 4] = [
            (&REQUESTS, |stats| stats.requests),
            (&FAILURES, |stats| stats.failures),
            (&DENIED, |stats| stats.denied),
            (&OPEN_CONNECTIONS, |stats| stats.open_connections),
        ];
        for (metric, count) in counters {
            let counts = edges.iter().map(|(edge, _)| MetricValue::Count(count(&edge.stats)));
            encode_family(&mut encoder, metric, labels.iter().zip(counts))?;
        }
        let outcomes = labels.iter().zip(&edges).flat_map(|(labels, (edge, _))| {
            let counts = edge.stats.outcomes.by_outcome();
            counts.into_iter().filter(|(_, count)| *count > 0).map(move |(outcome, count)| {
                let labels: Labels<'_> =
                    labels.iter().copied().chain([("outcome", outcome.label())]).collect();
                (labels, MetricValue::Count(count))
            })
        });
        encode_family(&mut encoder, &OUTCOMES, outcomes)?;
        let durations = labels.iter().zip(&edges).filter_map(|(labels, (edge, sum))| {
            let count = edge.stats.fine_latency.iter().sum();
            let bounds =
                LATENCY_BOUNDS_MICROS.iter().map(|micros| *micros as f64 / 1e6).chain([f64::INFINITY]);
            let buckets =
                bounds.zip(edge.stats.fine_latency.iter().copied().chain(iter::repeat(0))).collect();
            (count > 0)
                .then_some((labels, HistogramTotals { sum_seconds: sum.as_secs_f64(), count, buckets }))
        });
        encode_histograms(&mut encoder, &DURATION, durations)?;
        let labels = ["Inbound", "Outbound"].map(|direction| Labels::from_iter([("direction", direction)]));
        let sets = [&*self.inbound, &*self.outbound];
        for (metric, counts) in [
            (&HANDSHAKES, sets.map(TunnelSet::handshake_count)),
            (&SHARED_TUNNELS, sets.map(TunnelSet::open_count)),
        ] {
            encode_family(&mut encoder, metric, labels.iter().zip(counts.map(MetricValue::Count)))?;
        }
        Ok(())
    }
}

/// Returns the values of [`LABELS`].
fn label_values(key: &EdgeKey) -> [String; 6] {
    let EdgeKey { direction, peer, service, port, protocol, transport } = key;
    [
        format!("{direction:?}"),
        peer.clone(),
        service.clone(),
        port.to_string(),
        format!("{protocol:?}"),
        format!("{transport:?}"),
    ]
}
