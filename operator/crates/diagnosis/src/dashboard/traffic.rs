//! One set of figures for the calls of the mesh and those of a listener.

use crds::{
    diagnosis::OutcomeCounts,
    mesh::{Direction, MeshReport},
};
use serde::Serialize;
use top_view::{CounterStats, TrafficStats};

use crate::traffic::{MeshEdge, TrafficCounters};

/// The calls of about a minute. The counts are floats, so that untrusted reports cannot overflow them.
#[derive(Debug, Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Traffic {
    /// Calls per second. The mesh reports this only for HTTP.
    pub(super) rate: Option<f64>,
    pub calls: f64,
    pub failures: f64,
    pub denied: f64,
    /// Routes have only `success`.
    pub outcomes: OutcomeCounts,
    /// Whether any of the calls are requests. Of others, it is unknown whether they got the right answer.
    pub(super) has_requests: bool,
    /// Whether the failures are frequent enough to be a problem.
    pub(super) is_failing: bool,
    /// Open connections or sessions, or a listener's requests in flight.
    pub open: f64,
    pub(super) p50: Option<f64>,
    pub(super) p99: Option<f64>,
}

impl Traffic {
    pub(super) fn from_edges(edges: &[&MeshEdge]) -> Self {
        let mut counters = TrafficCounters::default();
        edges.iter().for_each(|edge| counters.add(&edge.traffic.counters));
        Self::from_mesh(counters)
    }

    /// Returns the calls that one pod received. Unlike its listeners' metrics, the report omits health checks.
    pub(super) fn served_by(report: &MeshReport) -> Option<Self> {
        let mut counters: Option<TrafficCounters> = None;
        for edge in report.edges.iter().filter(|edge| edge.key.direction == Direction::Inbound) {
            counters.get_or_insert_default().add(&TrafficCounters::from_edge(edge, report));
        }
        counters.map(Self::from_mesh)
    }

    fn from_mesh(counters: TrafficCounters) -> Self {
        let summary = counters.summarize();
        let counters = &summary.counters;
        Self {
            rate: counters.requests_per_second,
            calls: counters.requests as f64 + counters.connections as f64,
            failures: counters.failed_calls() as f64,
            denied: counters.denied as f64,
            outcomes: counters.outcomes,
            has_requests: counters.requests > 0,
            is_failing: counters.is_failing(),
            open: counters.open_connections as f64,
            p50: summary.p50_seconds,
            p99: summary.p99_seconds,
        }
    }

    /// Returns the calls of a listener or of a part of it. Only its sidecar decides whether it `has_problem`.
    pub(super) fn from_stats(
        stats: &TrafficStats,
        seconds: f64,
        has_requests: bool,
        has_problem: bool,
    ) -> Self {
        let failures = stats.outcomes.map_or(increase(stats.failures, seconds), |all| all.failures() as f64);
        let calls =
            stats.outcomes.map_or(increase(stats.requests, seconds).max(failures), |all| all.total() as f64);
        let outcomes = stats
            .outcomes
            .unwrap_or(OutcomeCounts { success: (calls - failures) as u64, ..Default::default() });
        Self {
            rate: stats.requests.per_second.map(|_| calls / seconds),
            calls,
            failures,
            denied: 0.0,
            outcomes,
            has_requests,
            is_failing: has_problem && calls > outcomes.success as f64,
            open: stats.in_flight as f64,
            p50: stats.latency.map(|latency| latency.p50),
            p99: stats.latency.map(|latency| latency.p99),
        }
    }

    /// Adds the counts, and keeps the higher of each percentile.
    pub fn add(&mut self, other: Self) {
        self.rate = self.rate.into_iter().chain(other.rate).reduce(|sum, rate| sum + rate);
        self.calls += other.calls;
        self.failures += other.failures;
        self.denied += other.denied;
        self.outcomes = self.outcomes.saturating_add(other.outcomes);
        self.has_requests |= other.has_requests;
        self.is_failing |= other.is_failing;
        self.open += other.open;
        self.p50 = self.p50.into_iter().chain(other.p50).reduce(f64::max);
        self.p99 = self.p99.into_iter().chain(other.p99).reduce(f64::max);
    }

    pub fn is_idle(self) -> bool {
        self.calls + self.open == 0.0
    }

    pub fn success(self) -> Option<f64> {
        (self.calls > 0.0).then(|| self.outcomes.success as f64 / self.calls)
    }
}

/// Returns how much a counter grew during a report of `seconds`.
fn increase(counter: CounterStats, seconds: f64) -> f64 {
    (counter.per_second.unwrap_or_default() * seconds).round()
}
