//! Encodes the TCP listener counters for Prometheus scrapes. A backend's series disappear when it is removed.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
};

use crds::metrics::MetricGroup;
use prometheus_client::encoding::DescriptorEncoder;
use sidecar_core::{
    backend_counter,
    balance::{BackendPicker, CallLog},
    telemetry::{
        backends::{self, BackendMetric, counter_value},
        collector::{ListenerCollector, ListenerSeries, encode_by_label, encode_by_listener, encode_sites},
        histogram::Histogram,
        series::{encode_histograms, sum},
    },
};
use tokio::sync::watch;

use super::{
    counters::{BackendCounters, FailureCause, WorkerCounters},
    descriptors,
    queue::WaitQueue,
    routes::SniRoutes,
};
use crate::labels::{labeled_backends, with_sites};

/// The metrics of one TCP listener. Scrapes include them until this value is dropped.
pub struct ListenerMetrics {
    pub(super) name: String,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(super) workers: Vec<Arc<WorkerCounters>>,
    pub(super) queue: Arc<WaitQueue>,
    pub(super) routes: watch::Receiver<Arc<SniRoutes>>,
}

impl ListenerMetrics {
    /// Returns the pickers for the default backends and for each route.
    pub(super) fn pickers(&self) -> Vec<Arc<BackendPicker<BackendCounters>>> {
        let routes = self.routes.borrow();
        let routes = routes.entries.iter().map(|route| route.picker.borrow().clone());
        std::iter::once(self.picker.borrow().clone()).chain(routes).collect()
    }

    /// Returns the number of open connections.
    pub(super) fn connections(&self) -> usize {
        self.workers.iter().map(|worker| worker.connections.load(Ordering::Relaxed)).sum()
    }

    fn queued_clients(&self) -> usize {
        self.queue.waiter_count()
            + self.routes.borrow().entries.iter().map(|route| route.queue.waiter_count()).sum::<usize>()
    }
}

/// Collects the metrics of all TCP listeners.
pub type Metrics = ListenerCollector<ListenerMetrics>;

/// Returns `true` if any TCP listener has a healthy backend.
pub fn has_live_backend(metrics: &Metrics) -> bool {
    metrics
        .exported_listeners()
        .iter()
        .flat_map(|listener| listener.pickers())
        .any(|picker| picker.has_live_backend())
}

/// Lists the TCP metrics for the reference documentation.
pub(crate) fn metric_group() -> MetricGroup {
    let mut metrics = descriptors::LISTENER_METRICS.to_vec();
    metrics.extend(BACKEND_METRICS.iter().map(|backend| backend.metric));
    metrics.extend(descriptors::HEALTH.all_metrics());
    MetricGroup { title: "TCP listeners and their backends", metrics }
}

static BACKEND_METRICS: [BackendMetric<BackendCounters>; 5] = [
    backend_counter!(BACKEND_CONNECTIONS_OPENED, connections_opened),
    backend_counter!(CONNECT_FAILURES, connect_failures),
    backend_counter!(SENT_BYTES, sent_bytes),
    backend_counter!(RECEIVED_BYTES, received_bytes),
    BackendMetric::for_in_flight(&descriptors::BACKEND_CONNECTIONS),
];

impl ListenerSeries for ListenerMetrics {
    fn name(&self) -> &str {
        &self.name
    }

    fn encode(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<Self>]) -> fmt::Result {
        encode_by_listener(encoder, &descriptors::CLIENT_CONNECTIONS, listeners, |listener| {
            listener.connections() as u64
        })?;
        encode_by_listener(encoder, &descriptors::QUEUED_CLIENTS, listeners, |listener| {
            listener.queued_clients() as u64
        })?;
        encode_by_label(encoder, &descriptors::OUTCOMES, listeners, |listener| {
            let counts = CallLog::sum_all(listener.workers.iter().map(|worker| &worker.calls));
            counts.by_outcome().map(|(outcome, count)| (outcome.label(), count))
        })?;
        encode_by_label(encoder, &descriptors::FAILED_CONNECTIONS, listeners, |listener| {
            let counts = |cause| listener.workers.iter().map(move |worker| &worker.failures[cause as usize]);
            FailureCause::ALL.map(|cause| (cause.name(), sum(counts(cause))))
        })?;
        let durations = listeners.iter().map(|listener| {
            let histograms = listener.workers.iter().map(|worker| &worker.connection_durations);
            ([("listener", listener.name())], Histogram::sum_all(histograms))
        });
        encode_histograms(encoder, &descriptors::CONNECTION_DURATION, durations)?;
        let mut site_pickers = Vec::new();
        let mut route_pickers = Vec::new();
        for listener in listeners {
            let mut pickers = listener.pickers().into_iter().map(|picker| (&*listener.name, picker));
            site_pickers.extend(pickers.next());
            route_pickers.extend(pickers);
        }
        encode_sites(
            encoder,
            &descriptors::SERVING_SITE,
            &descriptors::FAILOVERS,
            with_sites(&site_pickers),
        )?;
        let mut labeled = labeled_backends(&site_pickers, "site");
        labeled.extend(labeled_backends(&route_pickers, "route"));
        backends::encode(encoder, &BACKEND_METRICS, &descriptors::HEALTH, &labeled)
    }
}
