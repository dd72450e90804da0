//! Adds up the counters of edges, and derives rates and percentiles from them.

use std::{cmp::Reverse, collections::BTreeMap};

use crds::{
    diagnosis::{LATENCY_BOUNDS_MICROS, Outcome, OutcomeCounts, estimate_quantile, latency_bucket},
    mesh::{Edge, EdgeProtocol, MeshReport},
};
use operator_injection::sidecar_report::sanitize;
use serde::Serialize;

const BUCKET_COUNT: usize = LATENCY_BOUNDS_MICROS.len() + 1;

/// The traffic of about a minute. Sums saturate, because the reports are untrusted.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrafficCounters {
    pub requests: u64,
    pub failures: u64,
    /// Attempted connections of protocols other than HTTP.
    pub(crate) connections: u64,
    pub(crate) failed_connections: u64,
    pub open_connections: u64,
    /// The calls that the rules do not admit, including those that Permissive mode served.
    pub denied: u64,
    /// How the requests and connections ended. `success` is exact only in a [`TrafficSummary`].
    pub outcomes: OutcomeCounts,
    /// `None` if there is no HTTP traffic.
    pub(crate) requests_per_second: Option<f64>,
    pub failed_methods: BTreeMap<String, u64>,
    #[serde(skip)]
    encrypted: u64,
    #[serde(skip)]
    latency: [f64; BUCKET_COUNT],
}

/// Counters and the figures derived from them.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrafficSummary {
    #[serde(flatten)]
    pub counters: TrafficCounters,
    /// The share of requests and connections whose outcome is success.
    pub success_rate: Option<f64>,
    pub p50_seconds: Option<f64>,
    pub p95_seconds: Option<f64>,
    pub p99_seconds: Option<f64>,
}

impl TrafficCounters {
    pub fn from_edge(Edge { key, stats }: &Edge, report: &MeshReport) -> Self {
        let shared = Self {
            open_connections: stats.open_connections,
            denied: stats.denied,
            encrypted: stats.encrypted,
            outcomes: stats.outcomes,
            ..Self::default()
        };
        if key.protocol == EdgeProtocol::Tcp {
            return Self { connections: stats.requests, failed_connections: stats.failures, ..shared };
        }
        let methods = stats.failed_methods.iter().map(|(method, count)| (sanitize(method), *count));
        Self {
            requests: stats.requests,
            failures: stats.failures,
            requests_per_second: Some(stats.requests as f64 / report.seconds.max(1.0)),
            failed_methods: methods.collect(),
            latency: std::array::from_fn(|bucket| {
                stats.fine_latency.get(bucket).map_or(0.0, |count| *count as f64)
            }),
            ..shared
        }
    }

    pub(super) fn record_request(&mut self, outcome: Outcome, seconds: f64) {
        self.requests += 1;
        self.failures += u64::from(outcome.is_failure());
        self.outcomes.record(outcome, 1);
        self.latency[latency_bucket((seconds * 1e6) as u64)] += 1.0;
    }

    /// Counts requests as denied that the caller's sidecar took for the application's own 403s.
    pub(super) fn reclassify_as_denied(&mut self, count: u64) {
        self.failures = self.failures.saturating_add(count);
        self.outcomes.client_error = self.outcomes.client_error.saturating_sub(count);
        self.outcomes.record(Outcome::Denied, count);
    }

    pub fn add(&mut self, other: &Self) {
        let add = |sum: &mut u64, count: u64| *sum = sum.saturating_add(count);
        add(&mut self.requests, other.requests);
        add(&mut self.failures, other.failures);
        add(&mut self.connections, other.connections);
        add(&mut self.failed_connections, other.failed_connections);
        add(&mut self.open_connections, other.open_connections);
        add(&mut self.denied, other.denied);
        add(&mut self.encrypted, other.encrypted);
        self.outcomes = self.outcomes.saturating_add(other.outcomes);
        if let Some(rate) = other.requests_per_second {
            *self.requests_per_second.get_or_insert(0.0) += rate;
        }
        for (method, count) in &other.failed_methods {
            add(self.failed_methods.entry(method.clone()).or_default(), *count);
        }
        self.latency.iter_mut().zip(other.latency).for_each(|(sum, count)| *sum += count);
    }

    /// Returns the HTTP requests that are not among those of `counted`.
    pub(super) fn requests_beyond(&self, counted: &Self) -> Self {
        let requests = self.requests.saturating_sub(counted.requests);
        let share = requests as f64 / self.requests.max(1) as f64;
        let methods = self.failed_methods.iter().map(|(method, count)| {
            (method.clone(), count.saturating_sub(counted.failed_methods.get(method).copied().unwrap_or(0)))
        });
        Self {
            requests,
            failures: self.failures.saturating_sub(counted.failures).min(requests),
            outcomes: self.outcomes.saturating_sub(counted.outcomes),
            requests_per_second: self.requests_per_second.map(|rate| rate * share),
            failed_methods: methods.filter(|(_, count)| *count > 0).collect(),
            // The two sides measure different latencies, so their histograms cannot be subtracted.
            latency: self.latency.map(|count| count * share),
            ..Self::default()
        }
    }

    pub fn calls(&self) -> u64 {
        self.requests.saturating_add(self.connections)
    }

    /// Returns `true` if listeners sent all of the calls over TLS of their own.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.encrypted >= self.calls().max(1)
    }

    pub(crate) fn failed_calls(&self) -> u64 {
        self.outcomes.failures().min(self.calls())
    }

    pub fn summarize(mut self) -> TrafficSummary {
        let calls = self.calls();
        self.outcomes.success = (calls - self.failed_calls()).saturating_sub(self.outcomes.client_error);
        let bounds =
            LATENCY_BOUNDS_MICROS.into_iter().map(|micros| micros as f64 / 1e6).chain([f64::INFINITY]);
        let [p50_seconds, p95_seconds, p99_seconds] =
            [0.5, 0.95, 0.99].map(|quantile| estimate_quantile(bounds.clone().zip(self.latency), quantile));
        let success_rate = (calls > 0).then(|| self.outcomes.success as f64 / calls as f64);
        TrafficSummary { counters: self, success_rate, p50_seconds, p95_seconds, p99_seconds }
    }

    /// Returns `true` if the calls fail often enough to be a problem, or any is rejected.
    pub fn is_failing(&self) -> bool {
        self.outcomes.denied > 0 || !self.outcomes.problems().is_empty()
    }
}

impl TrafficSummary {
    /// Rounds down, so that a single failure never shows as 100%. What happens within a connection is unknown.
    pub fn format_success(&self) -> String {
        if self.counters.requests == 0 && self.success_rate == Some(1.0) {
            return "opened".to_owned();
        }
        let calls = u128::from(self.counters.calls());
        let basis_points = (u128::from(self.counters.outcomes.success) * 10_000).checked_div(calls);
        basis_points.map_or_else(|| "-".to_owned(), |points| format!("{}.{:02}%", points / 100, points % 100))
    }

    /// Lists the outcomes other than success and denial, as in `5xx=3 abandoned=52`.
    pub fn format_errors(&self) -> String {
        let OutcomeCounts { client_error, server_error, abandoned, refused, .. } = self.counters.outcomes;
        let counts =
            [("4xx", client_error), ("5xx", server_error), ("abandoned", abandoned), ("refused", refused)];
        let parts =
            counts.iter().filter(|(_, count)| *count > 0).map(|(name, count)| format!("{name}={count}"));
        parts.collect::<Vec<_>>().join(" ")
    }

    /// Puts the number in parentheses if the calls were served, and only Strict mode would deny them.
    pub fn format_denied(&self) -> String {
        match (self.counters.outcomes.denied, self.counters.denied) {
            (0, served @ 1..) => format!("({served})"),
            (denied, _) => denied.to_string(),
        }
    }

    pub fn format_rate(&self) -> String {
        match self.counters.requests_per_second {
            None => "-".to_owned(),
            Some(rate) if rate > 0.0 && rate < 0.1 => format!("{rate:.2}"),
            Some(rate) => format!("{rate:.1}"),
        }
    }

    /// Lists the gRPC methods that failed most often.
    pub fn format_failed_methods(&self) -> String {
        const MAX_METHODS: usize = 3;
        let mut methods: Vec<_> = self.counters.failed_methods.iter().collect();
        methods.sort_by_key(|(_, count)| Reverse(**count));
        let mut parts: Vec<String> =
            methods.iter().take(MAX_METHODS).map(|(method, count)| format!("{method} ({count})")).collect();
        if methods.len() > MAX_METHODS {
            parts.push(format!("and {} more", methods.len() - MAX_METHODS));
        }
        parts.join(", ")
    }
}
