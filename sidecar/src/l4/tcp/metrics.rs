//! The counters of TCP listeners as a scrape reads them, with names and labels. A backend that has gone takes its series with it.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
};

use crds::metrics::Group;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Registry};
use tokio::sync::watch;

use super::{
    counters::{Cause, Counters, WorkerCounters},
    descriptors,
    queue::Queue,
    routes::SniRoutes,
};
use crate::{
    balance::BackendPicker,
    l4::labels::labelled,
    telemetry::{
        backends::{self, BackendMetric, count},
        series::{Value, encode, encode_durations},
        shown::{Named, Shown},
    },
};

/// A listener as scrapes see it; it is in them for as long as it lives.
pub(super) struct ListenerMetrics {
    pub(super) name: String,
    pub(super) picker: watch::Receiver<Arc<BackendPicker<Counters>>>,
    pub(super) workers: Vec<Arc<WorkerCounters>>,
    pub(super) queue: Arc<Queue>,
    pub(super) routes: watch::Receiver<Arc<SniRoutes>>,
}

impl ListenerMetrics {
    /// The backends of clients that no route is for, and those of each route.
    fn pickers(&self) -> Vec<Arc<BackendPicker<Counters>>> {
        let routes = self.routes.borrow();
        let routes = routes.all.iter().map(|route| route.picker.borrow().clone());
        std::iter::once(self.picker.borrow().clone()).chain(routes).collect()
    }

    /// Open now.
    pub(super) fn connections(&self) -> usize {
        self.workers.iter().map(|worker| worker.connections.load(Ordering::Relaxed)).sum()
    }

    fn queued(&self) -> usize {
        self.queue.waiting()
            + self.routes.borrow().all.iter().map(|route| route.queue.waiting()).sum::<usize>()
    }
}

impl Named for ListenerMetrics {
    fn name(&self) -> &str {
        &self.name
    }
}

/// All series of the TCP listeners.
#[derive(Default)]
pub struct Metrics {
    listeners: Shown<ListenerMetrics>,
}

impl Metrics {
    pub fn register(registry: &mut Registry) -> Arc<Self> {
        let metrics = Arc::<Self>::default();
        registry.register_collector(Box::new(Arc::clone(&metrics)));
        metrics
    }

    /// Whether some listener has a live backend.
    pub(crate) fn is_live(&self) -> bool {
        self.listeners.all().iter().flat_map(|listener| listener.pickers()).any(|picker| picker.is_live())
    }

    pub(super) fn add(&self, listener: &Arc<ListenerMetrics>) {
        self.listeners.add(listener);
    }
}

/// All of these metrics, for the reference.
pub(in crate::l4) fn group() -> Group {
    let listeners =
        [&descriptors::CONNECTIONS, &descriptors::QUEUED, &descriptors::FAILED, &descriptors::DURATION]
            .into_iter();
    let backends = PER_BACKEND.iter().map(|backend| backend.metric).chain(descriptors::HEALTH.all());
    Group { title: "TCP listeners and their backends", metrics: listeners.chain(backends).collect() }
}

static PER_BACKEND: [BackendMetric<Counters>; 5] = [
    BackendMetric { metric: &descriptors::CONNECTED, value: |backend| count(&backend.detail.connected) },
    BackendMetric {
        metric: &descriptors::CONNECT_FAILURES,
        value: |backend| count(&backend.detail.connect_failures),
    },
    BackendMetric { metric: &descriptors::SENT, value: |backend| count(&backend.detail.sent) },
    BackendMetric { metric: &descriptors::RECEIVED, value: |backend| count(&backend.detail.received) },
    BackendMetric {
        metric: &descriptors::BACKEND_CONNECTIONS,
        value: |backend| Some(Value::Count(backend.outstanding() as u64)),
    },
];

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let listeners = self.listeners.all();
        encode_listeners(&mut encoder, &listeners)?;
        let pickers = listeners
            .iter()
            .flat_map(|listener| listener.pickers().into_iter().map(|picker| (&*listener.name, picker)));
        let pickers: Vec<_> = pickers.collect();
        backends::encode(&mut encoder, &PER_BACKEND, &descriptors::HEALTH, &labelled(&pickers))
    }
}

fn encode_listeners(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<ListenerMetrics>]) -> fmt::Result {
    let gauge = |value: fn(&ListenerMetrics) -> usize| {
        listeners
            .iter()
            .map(move |listener| ([("listener", &*listener.name)], Value::Count(value(listener) as u64)))
    };
    encode(encoder, &descriptors::CONNECTIONS, gauge(ListenerMetrics::connections))?;
    encode(encoder, &descriptors::QUEUED, gauge(ListenerMetrics::queued))?;
    let failed = listeners.iter().flat_map(|listener| {
        Cause::ALL.into_iter().map(|cause| {
            let counts =
                listener.workers.iter().map(|worker| worker.failed[cause as usize].load(Ordering::Relaxed));
            ([("listener", &*listener.name), ("cause", cause.name())], Value::Count(counts.sum()))
        })
    });
    encode(encoder, &descriptors::FAILED, failed)?;
    let durations = listeners
        .iter()
        .map(|listener| (&*listener.name, listener.workers.iter().map(|worker| &worker.durations)));
    encode_durations(encoder, &descriptors::DURATION, durations)
}

impl fmt::Debug for Metrics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Metrics").finish_non_exhaustive()
    }
}
