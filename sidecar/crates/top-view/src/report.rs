//! Computes totals and rates from two snapshots. These types are the output of `-o json`, so their fields
//! must stay stable.

use std::time::Duration;

use crds::diagnosis::{OutcomeCounts, estimate_quantile};
use serde::Serialize;

use super::{
    cache::CacheReport,
    count::CounterStats,
    exposition::ExpositionError,
    route::RouteReport,
    snapshot::{
        BackendSnapshot, HistogramBuckets, ListenerProtocol, ListenerSnapshot, MetricsSnapshot, SiteSnapshot,
    },
    store::StoreReport,
};

/// A sidecar's activity between two snapshots.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The sidecar's version.
    pub version: Option<String>,
    /// Whether the sidecar has loaded its configuration and opened its listeners.
    pub started: bool,
    /// The time in seconds over which rates and latencies are measured. In the first report, this field and
    /// all rates and latencies are null.
    pub seconds: Option<f64>,
    /// Traffic summed over all listeners.
    pub totals: TrafficStats,
    pub listeners: Vec<ListenerReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_value_store: Option<StoreReport>,
}

/// A listener's traffic as applications see it. A request that succeeds on a retry does not count as a
/// failure.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListenerReport {
    pub name: String,
    pub kind: ListenerProtocol,
    /// Open client connections, or sessions for UDP.
    pub connections: u64,
    #[serde(flatten)]
    pub traffic: TrafficStats,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheReport>,
    /// One entry per combination of route and site.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteReport>,
    /// In failover order.
    pub sites: Vec<SiteReport>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct SiteReport {
    pub name: String,
    pub state: SiteState,
    pub backends: Vec<BackendReport>,
}

/// The role of a site. The first site with a healthy backend gets all traffic, unless routes name other
/// sites.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum SiteState {
    Serving,
    Standby,
    Down,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BackendReport {
    pub address: String,
    /// The name of the backend's pod, if it was discovered through a Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
    pub state: BackendState,
    #[serde(flatten)]
    pub traffic: TrafficStats,
    /// Mean latency in seconds. Unlike the percentiles, it is also available on listeners with many backends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mean_latency: Option<f64>,
    /// Total downtime in seconds. Null if the sidecar does not report it.
    pub down_seconds: Option<f64>,
    /// Duration of the current or most recent outage, in seconds.
    pub last_down_seconds: Option<f64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum BackendState {
    /// Not health-checked yet, but receiving traffic.
    Unchecked,
    Up,
    /// Passing health checks, but temporarily ejected after consecutive request failures.
    Ejected,
    Down,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrafficStats {
    /// Requests served (HTTP), connections opened to backends (TCP), or datagrams sent to backends (UDP).
    pub requests: CounterStats,
    /// For a listener: 5xx responses, requests that were abandoned, denied or broken off, failed connections and
    /// dropped datagrams. For a backend: 5xx responses and connect failures.
    pub failures: CounterStats,
    /// Requests that got a 4xx status. Only for HTTP listeners and the totals.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_errors: Option<CounterStats>,
    /// How the calls since the previous snapshot ended. Not for the totals.
    #[serde(skip)]
    pub outcomes: Option<OutcomeCounts>,
    /// Requests that were retried after a backend failure.
    pub retries: CounterStats,
    /// Request body bytes sent to backends.
    pub sent_bytes: CounterStats,
    /// Response body bytes received from backends.
    pub received_bytes: CounterStats,
    /// Requests currently in flight.
    pub in_flight: u64,
    /// Null if there were no measurements.
    pub latency: Option<Latency>,
}

/// Latency percentiles in seconds, from the request headers to the last byte of the response.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Latency {
    pub p50: f64,
    pub p99: f64,
}

impl Report {
    /// Builds a report from a single scrape. It has states and totals, but no rates.
    pub fn from_metrics(text: &str) -> Result<Self, ExpositionError> {
        Ok(Self::new(None, &MetricsSnapshot::parse(text)?))
    }

    /// Builds a report for `later`. `earlier` is the previous snapshot of the same sidecar and the time
    /// elapsed since then.
    pub(super) fn new(earlier: Option<(&MetricsSnapshot, Duration)>, later: &MetricsSnapshot) -> Self {
        let seconds = earlier.map(|(_, elapsed)| elapsed.as_secs_f64()).filter(|seconds| *seconds > 0.0);
        let previous = |name: &str| earlier?.0.listeners.iter().find(|listener| listener.name == name);
        let mut durations = HistogramBuckets::new();
        let listeners: Vec<ListenerReport> = later
            .listeners
            .iter()
            .map(|listener| {
                let delta = bucket_delta(
                    previous(&listener.name).map(|previous| &previous.latency_buckets),
                    &listener.latency_buckets,
                );
                add_buckets(&mut durations, &delta);
                ListenerReport::new(previous(&listener.name), listener, &delta, seconds)
            })
            .collect();
        let mut totals = sum_traffic(listeners.iter().map(|listener| &listener.traffic), seconds);
        totals.latency = seconds.and_then(|_| Latency::from_buckets(&durations));
        let store = earlier.and_then(|(earlier, _)| earlier.store.as_ref());
        let key_value_store = later.store.as_ref().map(|later| later.since(store, seconds));
        Self {
            version: later.version.clone(),
            started: later.has_started,
            seconds,
            totals,
            listeners,
            key_value_store,
        }
    }
}

impl ListenerReport {
    fn new(
        earlier: Option<&ListenerSnapshot>,
        later: &ListenerSnapshot,
        durations: &HistogramBuckets,
        seconds: Option<f64>,
    ) -> Self {
        let previous = |site: &str, backend: &str| {
            let site = earlier?.sites.iter().find(|known| known.name == site)?;
            site.backend(backend)
        };
        let mut has_serving_site = false;
        let sites: Vec<SiteReport> = later
            .sites
            .iter()
            .map(|site| {
                let is_route_target = later.routes.iter().any(|route| route.targets_site(&site.name));
                let state = SiteState::from_snapshot(site, has_serving_site && !is_route_target);
                has_serving_site |= state == SiteState::Serving;
                let backend = |backend: &BackendSnapshot| {
                    BackendReport::new(previous(&site.name, &backend.address), backend, seconds)
                };
                SiteReport {
                    name: site.name.clone(),
                    state,
                    backends: site.backends.iter().map(backend).collect(),
                }
            })
            .collect();
        // Compute the rate of each backend first, then add up the rates. Adding up the counters first would
        // give a wrong rate whenever a backend is removed.
        let backends = sites.iter().flat_map(|site| &site.backends);
        let mut traffic = sum_traffic(backends.map(|backend| &backend.traffic), seconds);
        let local_count = |value: fn(&ListenerSnapshot) -> u64| {
            CounterStats::new(earlier.map(value), value(later), seconds)
        };
        traffic.requests.add(local_count(|listener| listener.local_replies));
        traffic.failures = local_count(|listener| listener.proxy_failures);
        for site in &later.sites {
            for backend in &site.backends {
                let previous = previous(&site.name, &backend.address).map(|previous| previous.server_errors);
                traffic.failures.add(CounterStats::new(previous, backend.server_errors, seconds));
            }
        }
        if let Some(outcomes) = later.outcomes {
            let previous = earlier.and_then(|earlier| earlier.outcomes);
            let count = |value: fn(&OutcomeCounts) -> u64| {
                CounterStats::new(previous.as_ref().map(value), value(&outcomes), seconds)
            };
            if later.kind == ListenerProtocol::Http {
                traffic.requests = count(OutcomeCounts::total);
                traffic.failures = count(OutcomeCounts::failures);
                traffic.client_errors = Some(count(|outcomes| outcomes.client_error));
            } else {
                traffic.failures.add(count(|outcomes| outcomes.abandoned));
            }
            traffic.outcomes = seconds.map(|_| outcome_delta(previous, outcomes));
        }
        traffic.in_flight = later.in_flight;
        traffic.latency = seconds.and_then(|_| Latency::from_buckets(durations));
        let previous = earlier.and_then(|earlier| earlier.cache.as_ref());
        let cache = later.cache.as_ref().map(|later| later.since(previous, seconds));
        let routes = earlier.map_or(&[][..], |earlier| &earlier.routes);
        let routes = later.routes.iter().map(|route| route.since(routes, seconds)).collect();
        let name = later.name.clone();
        let kind = later.kind;
        let connections = later.connections;
        Self { name, kind, connections, traffic, cache, routes, sites }
    }
}

impl SiteState {
    /// Derives the state of a site. A site with a healthy backend is on standby if an earlier site in the
    /// failover order is already serving.
    fn from_snapshot(site: &SiteSnapshot, is_earlier_site_serving: bool) -> Self {
        match site.backends.iter().any(|backend| backend.up != Some(false) && !backend.ejected) {
            false => Self::Down,
            true if is_earlier_site_serving => Self::Standby,
            true => Self::Serving,
        }
    }
}

impl BackendReport {
    fn new(earlier: Option<&BackendSnapshot>, later: &BackendSnapshot, seconds: Option<f64>) -> Self {
        let count =
            |value: fn(&BackendSnapshot) -> u64| CounterStats::new(earlier.map(value), value(later), seconds);
        let durations = bucket_delta(earlier.map(|earlier| &earlier.latency_buckets), &later.latency_buckets);
        let traffic = TrafficStats {
            requests: count(|backend| backend.responses),
            failures: count(|backend| backend.server_errors.saturating_add(backend.connect_failures)),
            client_errors: None,
            outcomes: seconds
                .and(later.outcomes)
                .map(|later| outcome_delta(earlier.and_then(|earlier| earlier.outcomes), later)),
            retries: count(|backend| backend.retries),
            sent_bytes: count(|backend| backend.sent_bytes),
            received_bytes: count(|backend| backend.received_bytes),
            in_flight: later.in_flight,
            latency: seconds.and_then(|_| Latency::from_buckets(&durations)),
        };
        let state = match later.up {
            Some(false) => BackendState::Down,
            _ if later.ejected => BackendState::Ejected,
            None => BackendState::Unchecked,
            Some(true) => BackendState::Up,
        };
        Self {
            address: later.address.clone(),
            pod: later.pod.clone(),
            state,
            traffic,
            mean_latency: seconds.and_then(|_| mean_latency(earlier, later)),
            down_seconds: later.down_seconds,
            last_down_seconds: later.last_outage_seconds,
        }
    }
}

/// Returns the mean latency of the requests since `earlier`, or of all requests if the histogram was reset.
fn mean_latency(earlier: Option<&BackendSnapshot>, later: &BackendSnapshot) -> Option<f64> {
    let count = |backend: &BackendSnapshot| backend.latency_buckets.last().map_or(0, |(_, count)| *count);
    let earlier = earlier.filter(|earlier| {
        count(earlier) <= count(later) && earlier.latency_sum_seconds <= later.latency_sum_seconds
    });
    let requests = count(later) - earlier.map_or(0, count);
    let seconds = later.latency_sum_seconds - earlier.map_or(0.0, |earlier| earlier.latency_sum_seconds);
    (requests > 0).then(|| seconds / requests as f64)
}

fn sum_traffic<'a>(parts: impl Iterator<Item = &'a TrafficStats>, seconds: Option<f64>) -> TrafficStats {
    let zero = CounterStats::new(None, 0, seconds);
    let mut sum = TrafficStats {
        requests: zero,
        failures: zero,
        retries: zero,
        sent_bytes: zero,
        received_bytes: zero,
        ..TrafficStats::default()
    };
    for part in parts {
        sum.requests.add(part.requests);
        sum.failures.add(part.failures);
        if let Some(client_errors) = part.client_errors {
            sum.client_errors.get_or_insert(zero).add(client_errors);
        }
        sum.retries.add(part.retries);
        sum.sent_bytes.add(part.sent_bytes);
        sum.received_bytes.add(part.received_bytes);
        sum.in_flight = sum.in_flight.saturating_add(part.in_flight);
    }
    sum
}

/// Returns the calls since `earlier`, or all of `later` if the counters were reset.
fn outcome_delta(earlier: Option<OutcomeCounts>, later: OutcomeCounts) -> OutcomeCounts {
    later.saturating_sub(earlier.filter(|earlier| earlier.total() <= later.total()).unwrap_or_default())
}

/// Returns the observations added since `earlier`, or all of `later` if the histogram was reset.
fn bucket_delta(earlier: Option<&HistogramBuckets>, later: &HistogramBuckets) -> HistogramBuckets {
    let comparable = |earlier: &&HistogramBuckets| {
        earlier.len() == later.len()
            && earlier.iter().zip(later).all(|(old, new)| old.0 == new.0 && old.1 <= new.1)
    };
    match earlier.filter(comparable) {
        Some(earlier) => earlier.iter().zip(later).map(|(old, new)| (new.0, new.1 - old.1)).collect(),
        None => later.clone(),
    }
}

/// Adds `part` to `sum`. All listeners of a sidecar use the same bucket bounds.
fn add_buckets(sum: &mut HistogramBuckets, part: &HistogramBuckets) {
    if sum.is_empty() {
        sum.clone_from(part);
    } else if sum.len() == part.len() {
        sum.iter_mut().zip(part).for_each(|(sum, part)| sum.1 = sum.1.saturating_add(part.1));
    }
}

impl Latency {
    fn from_buckets(buckets: &HistogramBuckets) -> Option<Self> {
        // A histogram with only the +Inf bucket has no percentiles.
        if buckets.len() < 2 {
            return None;
        }
        Some(Self { p50: quantile(buckets, 0.5)?, p99: quantile(buckets, 0.99)? })
    }
}

fn quantile(buckets: &HistogramBuckets, fraction: f64) -> Option<f64> {
    let counts_below = std::iter::once(0).chain(buckets.iter().map(|(_, count)| *count));
    let own_counts = buckets
        .iter()
        .zip(counts_below)
        .map(|((bound, count), below)| (*bound, count.saturating_sub(below) as f64));
    estimate_quantile(own_counts, fraction)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn quantile_interpolates_within_bucket() {
        let buckets = vec![(0.001, 0), (0.01, 50), (0.1, 100), (f64::INFINITY, 101)];
        assert_eq!(quantile(&buckets, 0.25).map(|seconds| (seconds * 1e6).round()), Some(5_545.0));
        assert_eq!(quantile(&buckets, 1.0), Some(0.1), "beyond the last bound");
        assert_eq!(quantile(&vec![(0.1, 0), (f64::INFINITY, 0)], 0.5), None);
        assert_eq!(quantile(&HistogramBuckets::new(), 0.5), None);
    }

    #[test]
    fn counter_reset_never_yields_negative_rate() {
        assert_eq!(CounterStats::new(Some(100), 110, Some(2.0)).per_second, Some(5.0));
        assert_eq!(CounterStats::new(Some(100), 30, Some(2.0)).per_second, Some(15.0));
        assert_eq!(CounterStats::new(None, 30, Some(2.0)).per_second, Some(15.0));
        assert_eq!(CounterStats::new(Some(1), 30, None).per_second, None);
    }

    #[test]
    fn slow_requests_get_close_percentiles() {
        let buckets = vec![(3.5, 0), (5.0, 100), (f64::INFINITY, 100)];
        let Latency { p50, p99 } = Latency::from_buckets(&buckets).unwrap();
        assert!(p50 > 4.1 * 0.75 && p99 < 4.1 * 1.1, "{p50} {p99}");
    }

    #[test]
    fn removed_backend_causes_no_rate_spike() {
        let listener = |backends: &[(&str, u64)]| {
            let lines = backends.iter().map(|(address, responses)| {
                format!("sidecar_http_requests_total{{listener=\"l\",site=\"s\",backend=\"{address}\"}} {responses}\n")
            });
            MetricsSnapshot::parse(&(lines.collect::<String>() + "# EOF\n")).unwrap()
        };
        let before = listener(&[("a", 1_000_000), ("b", 50)]);
        let after = listener(&[("b", 60)]);
        let report = Report::new(Some((&before, Duration::from_secs(1))), &after);
        assert_eq!(report.totals.requests, CounterStats { total: 60, per_second: Some(10.0) });
    }

    proptest! {
        #[test]
        fn quantile_stays_within_bounds(counts in prop::collection::vec(0u64..50, 1..6), fraction in 0.01f64..=1.0) {
            let mut sum = 0;
            let mut buckets: HistogramBuckets = counts.iter().zip(1..).map(|(count, bound)| { sum += count; (f64::from(bound), sum) }).collect();
            buckets.push((f64::INFINITY, sum + 1));
            let value = quantile(&buckets, fraction).unwrap();
            prop_assert!((0.0..=counts.len() as f64).contains(&value));
        }
    }
}
