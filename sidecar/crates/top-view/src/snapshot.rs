//! Groups the samples of one scrape by listener, site and backend. A metric that is
//! absent is treated as zero or unknown, never as an error.

use std::collections::HashMap;

use crds::diagnosis::{Outcome, OutcomeCounts};
use serde::Serialize;

use super::{
    cache::CacheReport,
    exposition::{ExpositionError, Sample, for_each_sample},
    route::RouteReport,
    store::StoreReport,
};

/// The site name shown for a listener that has no sites.
const DEFAULT_SITE_NAME: &str = "all";

/// Values of the `cause` label that are not counted as failures, because the application's own behavior
/// closed the connection.
const NON_FAILURE_CLOSE_CAUSES: [&str; 3] = ["ClientBroke", "Handshake", "Idle"];

/// The protocol of a listener.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ListenerProtocol {
    #[default]
    Http,
    Tcp,
    Udp,
}

/// A sidecar's metrics at one point in time.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct MetricsSnapshot {
    pub(super) version: Option<String>,
    pub(super) has_started: bool,
    /// In configuration order.
    pub(super) listeners: Vec<ListenerSnapshot>,
    /// `None` if the sidecar has no key-value store.
    pub(super) store: Option<StoreReport>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ListenerSnapshot {
    pub(super) name: String,
    pub(super) kind: ListenerProtocol,
    pub(super) connections: u64,
    pub(super) in_flight: u64,
    /// Responses that the sidecar produced without contacting a backend.
    pub(super) local_replies: u64,
    pub(super) proxy_failures: u64,
    /// `None` before the first call.
    pub(super) outcomes: Option<OutcomeCounts>,
    pub(super) latency_buckets: HistogramBuckets,
    /// `None` if the listener has no cache.
    pub(super) cache: Option<CacheReport>,
    /// In configuration order.
    pub(super) routes: Vec<RouteReport>,
    /// In failover order.
    pub(super) sites: Vec<SiteSnapshot>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct SiteSnapshot {
    pub(super) name: String,
    pub(super) backends: Vec<BackendSnapshot>,
    /// Positions in `backends`, which may have thousands of entries.
    index_by_address: HashMap<String, usize>,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct BackendSnapshot {
    pub(super) address: String,
    pub(super) pod: Option<String>,
    /// `None` before the first health check.
    pub(super) up: Option<bool>,
    /// Ejected by outlier detection after consecutive failures.
    pub(super) ejected: bool,
    pub(super) in_flight: u64,
    pub(super) responses: u64,
    /// `None` before the first call.
    pub(super) outcomes: Option<OutcomeCounts>,
    /// Number of 5xx responses.
    pub(super) server_errors: u64,
    pub(super) connect_failures: u64,
    pub(super) retries: u64,
    pub(super) sent_bytes: u64,
    pub(super) received_bytes: u64,
    pub(super) latency_buckets: HistogramBuckets,
    /// The sum of all latencies in `latency_buckets`.
    pub(super) latency_sum_seconds: f64,
    /// The backend's total downtime, or `None` if the sidecar does not report it.
    pub(super) down_seconds: Option<f64>,
    pub(super) last_outage_seconds: Option<f64>,
}

/// Cumulative histogram buckets, as (upper bound in seconds, count).
pub(super) type HistogramBuckets = Vec<(f64, u64)>;

impl MetricsSnapshot {
    pub(super) fn parse(text: &str) -> Result<Self, ExpositionError> {
        let mut snapshot = Self::default();
        for_each_sample(text, |sample| snapshot.record(&sample))?;
        Ok(snapshot)
    }

    fn record(&mut self, sample: &Sample<'_>) {
        match sample.name {
            "sidecar_build_info" => self.version = sample.label("version").map(str::to_owned),
            "sidecar_started" => self.has_started = sample.value > 0.0,
            _ => {
                StoreReport::record(&mut self.store, sample);
                let Some((kind, metric)) = ListenerProtocol::split_metric_name(sample.name) else { return };
                let Some(listener) = sample.label("listener") else { return };
                let listener = find_or_insert(&mut self.listeners, listener, |entry| &mut entry.name);
                listener.kind = kind;
                match (sample.label("site").or(sample.label("route")), sample.label("backend")) {
                    (site, Some(backend)) => {
                        let site =
                            find_or_insert(&mut listener.sites, site.unwrap_or(DEFAULT_SITE_NAME), |entry| {
                                &mut entry.name
                            });
                        site.backend_or_insert(backend).record(metric, sample);
                    }
                    _ => {
                        CacheReport::record(&mut listener.cache, metric, sample);
                        RouteReport::record(&mut listener.routes, metric, sample);
                        listener.record(metric, sample);
                    }
                }
            }
        }
    }
}

impl ListenerProtocol {
    /// Splits a listener metric name into its protocol and the remaining suffix.
    fn split_metric_name(name: &str) -> Option<(Self, &str)> {
        let kinds = [("http_", Self::Http), ("tcp_", Self::Tcp), ("udp_", Self::Udp)];
        let name = name.strip_prefix("sidecar_")?;
        kinds.into_iter().find_map(|(prefix, kind)| Some((kind, name.strip_prefix(prefix)?)))
    }
}

impl ListenerSnapshot {
    fn record(&mut self, metric: &str, sample: &Sample<'_>) {
        let value = to_count(sample);
        match metric {
            "connections" | "sessions" => {
                self.connections = value;
                if self.kind != ListenerProtocol::Http {
                    self.in_flight = value;
                }
            }
            "requests_in_flight" => self.in_flight = value,
            "outcomes_total" => record_outcome(&mut self.outcomes, sample),
            // A connection that the application itself ended is not a failure.
            "failed_total"
                if !sample.label("cause").is_some_and(|cause| NON_FAILURE_CLOSE_CAUSES.contains(&cause)) =>
            {
                self.proxy_failures = self.proxy_failures.saturating_add(value);
            }
            // A fresh cache hit is served without a backend. Every other cache result is already counted in a
            // backend's metrics.
            "cache_requests_total" if sample.label("result") == Some("Fresh") => {
                self.local_replies = self.local_replies.saturating_add(value);
            }
            "dropped_total" => self.proxy_failures = self.proxy_failures.saturating_add(value),
            "own_answers_total" => {
                self.local_replies = self.local_replies.saturating_add(value);
                if is_server_error(sample) {
                    self.proxy_failures = self.proxy_failures.saturating_add(value);
                }
            }
            "request_duration_seconds_bucket" => self.latency_buckets.extend(to_bucket(sample)),
            _ => {}
        }
    }
}

impl SiteSnapshot {
    pub(super) fn backend(&self, address: &str) -> Option<&BackendSnapshot> {
        self.backends.get(*self.index_by_address.get(address)?)
    }

    fn backend_or_insert(&mut self, address: &str) -> &mut BackendSnapshot {
        let index = self.index_by_address.get(address).copied().unwrap_or_else(|| {
            self.index_by_address.insert(address.to_owned(), self.backends.len());
            self.backends.push(BackendSnapshot { address: address.to_owned(), ..BackendSnapshot::default() });
            self.backends.len() - 1
        });
        &mut self.backends[index]
    }
}

impl BackendSnapshot {
    fn record(&mut self, metric: &str, sample: &Sample<'_>) {
        let value = to_count(sample);
        match metric {
            "backend_connected_total" | "sent_datagrams_total" => self.responses = value,
            "requests_total" => {
                self.responses = self.responses.saturating_add(value);
                if is_server_error(sample) {
                    self.server_errors = self.server_errors.saturating_add(value);
                }
            }
            "backend_outcomes_total" => record_outcome(&mut self.outcomes, sample),
            "retries_total" => self.retries = value,
            "connect_failures_total" | "backend_refused_total" => self.connect_failures = value,
            "sent_bytes_total" => self.sent_bytes = value,
            "received_bytes_total" => self.received_bytes = value,
            "backend_requests_in_flight" | "backend_sessions" => self.in_flight = value,
            // Only for TCP does a backend connection count as an in-flight request. HTTP connections, which
            // have a `site` label, are pooled and may be idle.
            "backend_connections" if sample.label("site").is_none() => self.in_flight = value,
            "backend_request_duration_seconds_bucket" => self.latency_buckets.extend(to_bucket(sample)),
            "backend_request_duration_seconds_sum" => self.latency_sum_seconds = sample.value,
            "backend_pod_info" => self.pod = sample.label("backend_pod").map(str::to_owned),
            "backend_ejected" => self.ejected = value > 0,
            "backend_up" => self.up = Some(value > 0),
            "backend_down_seconds_total" => self.down_seconds = Some(sample.value),
            "backend_last_down_seconds" => self.last_outage_seconds = Some(sample.value),
            _ => {}
        }
    }
}

/// Returns the item with the given name, appending a default one if there is none.
fn find_or_insert<'a, T: Default>(
    items: &'a mut Vec<T>,
    name: &str,
    name_mut: impl Fn(&mut T) -> &mut String,
) -> &'a mut T {
    let index = items.iter_mut().position(|item| name_mut(item) == name).unwrap_or_else(|| {
        let mut item = T::default();
        name_mut(&mut item).push_str(name);
        items.push(item);
        items.len() - 1
    });
    &mut items[index]
}

fn record_outcome(outcomes: &mut Option<OutcomeCounts>, sample: &Sample<'_>) {
    if let Some(outcome) = sample.label("outcome").and_then(Outcome::from_label) {
        outcomes.get_or_insert_default().record(outcome, to_count(sample));
    }
}

fn is_server_error(sample: &Sample<'_>) -> bool {
    sample.label("code") == Some("5xx")
}

fn to_bucket(sample: &Sample<'_>) -> Option<(f64, u64)> {
    Some((sample.label("le")?.parse().ok()?, to_count(sample)))
}

/// Returns a sample's value as a count. The cast saturates for negative or oversized values.
fn to_count(sample: &Sample<'_>) -> u64 {
    sample.value as u64
}
