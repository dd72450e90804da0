//! Renders backend counters under the metric names of the MinIO sidekick load balancer. Covers all backends
//! and excludes health checks.

use std::sync::{Arc, atomic::Ordering};

use crds::metrics::Metric;
use prometheus_client::{
    encoding::text::encode,
    metrics::{MetricType, counter::Counter, family::Family},
    registry::Registry,
};
use sidecar_core::balance::Backend;

use crate::metrics::BackendCounters;

type EndpointCounters = Family<[(&'static str, String); 1], Counter>;

/// Describes a counter that is named as in MinIO sidekick, so that existing dashboards keep working.
const fn sidekick_counter(name: &'static str, help: &'static str) -> Metric {
    Metric {
        name,
        kind: MetricType::Counter,
        labels: &["endpoint"],
        help,
        usage_hint: "On dashboards made for sidekick",
    }
}

pub(crate) static DESCRIPTORS: [&Metric; 4] = [
    &sidekick_counter("sidekick_requests", "Requests that the backend has served"),
    &sidekick_counter("sidekick_errors", "Requests that the backend has served with status 400 or above"),
    &sidekick_counter("sidekick_rx_bytes", "Bytes of request bodies received for the backend"),
    &sidekick_counter("sidekick_tx_bytes", "Bytes of response bodies sent from the backend"),
];

pub(crate) fn render_metrics(backends: &[Arc<Backend<BackendCounters>>]) -> String {
    render(backends.iter().map(|backend| (endpoint_url(backend), &backend.metrics)))
}

fn render<'a>(backends: impl Iterator<Item = (String, &'a BackendCounters)>) -> String {
    let mut registry = Registry::default();
    let [requests, errors, received, sent] = DESCRIPTORS.map(|metric| {
        let family = EndpointCounters::default();
        metric.register(&mut registry, family.clone());
        family
    });
    for (url, counters) in backends {
        let endpoint = [("endpoint", url)];
        let responses = counters.responses_by_class.each_ref().map(|count| count.load(Ordering::Relaxed));
        requests.get_or_create(&endpoint).inc_by(responses.iter().sum());
        errors.get_or_create(&endpoint).inc_by(responses[3] + responses[4]);
        // Sidekick counts bytes on the client's side, and the counters on the backend's.
        received.get_or_create(&endpoint).inc_by(counters.bytes_sent.load(Ordering::Relaxed));
        sent.get_or_create(&endpoint).inc_by(counters.bytes_received.load(Ordering::Relaxed));
    }
    let mut page = String::new();
    // Writing to a String cannot fail.
    let _ = encode(&mut page, &registry);
    page
}

/// Returns the backend's URL as given on the command line. All addresses of one hostname therefore share an
/// `endpoint` label.
fn endpoint_url(backend: &Backend<BackendCounters>) -> String {
    let scheme = if backend.tls.is_some() { "https" } else { "http" };
    match (&backend.host, backend.address.ip()) {
        (Some(host), Some(address)) => format!("{scheme}://{host}:{}", address.port()),
        _ => format!("{scheme}://{}", backend.address),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn renders_sidekick_compatible_series() {
        let counters = BackendCounters::default();
        for status in [200, 404, 502] {
            counters.record_response(status);
        }
        counters.bytes_sent.store(7, Ordering::Relaxed);
        counters.bytes_received.store(9, Ordering::Relaxed);
        let name = "https://minio1:9000".to_owned();
        let other = "http://10.0.0.1:2".to_owned();
        let backends = [(name.clone(), &counters), (name, &counters), (other, &BackendCounters::default())];
        let page = render(backends.into_iter());
        for line in [
            "sidekick_requests_total{endpoint=\"https://minio1:9000\"} 6",
            "sidekick_errors_total{endpoint=\"https://minio1:9000\"} 4",
            "sidekick_rx_bytes_total{endpoint=\"https://minio1:9000\"} 14",
            "sidekick_tx_bytes_total{endpoint=\"https://minio1:9000\"} 18",
            "sidekick_requests_total{endpoint=\"http://10.0.0.1:2\"} 0",
        ] {
            assert!(page.lines().any(|actual| actual == line), "{line} is not in\n{page}");
        }
    }
}
