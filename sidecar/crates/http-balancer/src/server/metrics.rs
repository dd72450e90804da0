//! Encodes the counters of the HTTP listeners at scrape time. The series of a removed backend disappear with
//! it.

use std::{
    fmt, iter,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use crds::metrics::MetricGroup;
use prometheus_client::encoding::DescriptorEncoder;
use sidecar_core::{
    backend_counter,
    balance::{Backend, BackendPicker, CallLog},
    telemetry::{
        backends::{self, BackendMetric, counter_value},
        collector::{ListenerCollector, ListenerSeries, encode_by_label, encode_by_listener, encode_sites},
        histogram::Histogram,
        series::{Labels, MetricValue, encode_counts, encode_family, encode_histograms, sum},
    },
};
use sidecar_http_types::{message::GrpcStatus, reply::RejectionCause};
use tokio::sync::watch;

use crate::{
    cache::{MissReason, group::CacheGroup},
    filters::{Filters, sidekick_page},
    metrics::{
        AbortCause, AddedRequest, BackendCounters, CacheCounters, CacheResult, FailedHandshakes,
        HandshakeKind, LimitViolationReporter, MirrorResult, ProtectiveLimit, WorkerCounters, descriptors,
    },
    route::ListenerRoutes,
};

/// The metric sources of one listener. They are included in scrapes until this value is dropped.
pub struct ListenerMetrics {
    pub(crate) name: String,
    pub(crate) picker: watch::Receiver<Arc<BackendPicker<BackendCounters>>>,
    pub(crate) filters: watch::Receiver<Arc<Filters>>,
    pub(crate) workers: Vec<Arc<WorkerCounters>>,
    pub(crate) failed_handshakes: Arc<FailedHandshakes>,
    pub(crate) limit_violations: Arc<LimitViolationReporter>,
}

impl ListenerMetrics {
    /// Sums a counter across all workers.
    fn sum(&self, counter: impl Fn(&WorkerCounters) -> &AtomicU64) -> u64 {
        sum(self.workers.iter().map(|worker| counter(worker)))
    }

    pub(crate) fn connections(&self) -> usize {
        self.workers.iter().map(|worker| worker.open_connections.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn call_logs(&self) -> impl Iterator<Item = &CallLog> + Clone {
        self.workers.iter().map(|worker| &worker.calls)
    }
}

/// Collects the metrics of all HTTP listeners.
pub type HttpMetrics = ListenerCollector<ListenerMetrics>;

const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// A listener with more backends than this exports no latency buckets per backend, because the buckets would
/// double the size of a scrape.
const MAX_BACKENDS_WITH_BUCKETS: usize = 100;

static BACKEND_METRICS: [BackendMetric<BackendCounters>; 10] = [
    backend_counter!(RETRIES, retries),
    backend_counter!(CONNECT_FAILURES, connect_failures),
    backend_counter!(RESUMED_RESPONSES, resumed_responses),
    backend_counter!(HEDGES, hedges),
    backend_counter!(HEDGE_WINS, hedge_wins),
    BackendMetric::new(&descriptors::BACKEND_ACCEPTANCE, |backend| {
        Some(MetricValue::Real(backend.acceptance()))
    }),
    backend_counter!(SENT_BYTES, bytes_sent),
    backend_counter!(RECEIVED_BYTES, bytes_received),
    BackendMetric::for_in_flight(&descriptors::BACKEND_IN_FLIGHT),
    BackendMetric::new(&descriptors::BACKEND_CONNECTIONS, |backend| {
        Some(MetricValue::Count(backend.connections() as u64))
    }),
];

impl ListenerSeries for ListenerMetrics {
    fn name(&self) -> &str {
        &self.name
    }

    fn encode(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<Self>]) -> fmt::Result {
        let pickers: Vec<_> =
            listeners.iter().map(|listener| (&*listener.name, listener.picker.borrow().clone())).collect();
        let labeled = pickers.iter().flat_map(|(listener, picker)| {
            picker.backends.iter().map(|backend| (backend_labels(listener, backend).to_vec(), &**backend))
        });
        let backends: Vec<_> = labeled.collect();
        encode_responses(encoder, &backends)?;
        encode_backend_durations(encoder, &pickers)?;
        backends::encode(encoder, &BACKEND_METRICS, &descriptors::HEALTH, &backends)?;
        encode_by_label(encoder, &descriptors::OUTCOMES, listeners, |listener| {
            let counts = CallLog::sum_all(listener.call_logs());
            counts.by_outcome().map(|(outcome, count)| (outcome.label(), count))
        })?;
        encode_listener_counters(encoder, listeners)?;
        encode_sites(encoder, &descriptors::SERVING_SITE, &descriptors::FAILOVERS, pickers.iter())?;
        encode_caches(encoder, listeners)?;
        encode_cache_groups(encoder, listeners)?;
        encode_load(encoder, listeners)
    }
}

fn backend_labels<'a>(
    listener: &'a str,
    backend: &'a Backend<BackendCounters>,
) -> [(&'static str, &'a str); 3] {
    [("listener", listener), ("site", &backend.site), ("backend", &backend.address_label)]
}

fn encode_backend_durations(
    encoder: &mut DescriptorEncoder<'_>,
    pickers: &[(&str, Arc<BackendPicker<BackendCounters>>)],
) -> fmt::Result {
    let series = pickers.iter().flat_map(|(listener, picker)| {
        picker.backends.iter().filter_map(|backend| {
            let mut totals = Histogram::sum_all(iter::once(backend.metrics.durations()?));
            if picker.backends.len() > MAX_BACKENDS_WITH_BUCKETS {
                totals.buckets = vec![(f64::INFINITY, totals.count)];
            }
            Some((backend_labels(listener, backend), totals))
        })
    });
    encode_histograms(encoder, &descriptors::BACKEND_DURATION, series)
}

fn encode_responses<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    backends: &[(Labels<'a>, &'a Backend<BackendCounters>)],
) -> fmt::Result {
    let series = backends.iter().flat_map(|(labels, backend)| {
        STATUS_CLASSES.iter().zip(&backend.metrics.responses_by_class).map(move |(class, responses)| {
            let labels: Labels<'_> = labels.iter().copied().chain([("code", *class)]).collect();
            (labels, MetricValue::Count(responses.load(Ordering::Relaxed)))
        })
    });
    encode_family(encoder, &descriptors::REQUESTS, series)?;
    let calls = backends.iter().flat_map(|(labels, backend)| {
        GrpcStatus::all().zip(&backend.metrics.grpc_calls).filter_map(move |(status, calls)| {
            let count = Some(calls.load(Ordering::Relaxed)).filter(|count| *count > 0)?;
            let labels: Labels<'_> = labels.iter().copied().chain([("status", status.name())]).collect();
            Some((labels, MetricValue::Count(count)))
        })
    });
    encode_family(encoder, &descriptors::GRPC_CALLS, calls)
}

/// Encodes the counters for local replies, failed handshakes, protective limits, rate limits, routes and
/// mirrors.
fn encode_listener_counters(
    encoder: &mut DescriptorEncoder<'_>,
    listeners: &[Arc<ListenerMetrics>],
) -> fmt::Result {
    encode_by_label(encoder, &descriptors::LOCAL_REPLIES, listeners, |listener| {
        let errors = [3, 4];
        errors.map(|class| (STATUS_CLASSES[class], listener.sum(|worker| &worker.local_replies[class])))
    })?;
    encode_by_label(encoder, &descriptors::REJECTIONS, listeners, |listener| {
        RejectionCause::ALL
            .map(|cause| (cause.name(), listener.sum(|worker| &worker.rejections[cause as usize])))
    })?;
    encode_by_label(encoder, &descriptors::FAILED_HANDSHAKES, listeners, |listener| {
        HandshakeKind::ALL.map(|kind| (kind.name(), listener.failed_handshakes.count(kind)))
    })?;
    encode_by_label(encoder, &descriptors::PROTECTIVE_LIMIT_HITS, listeners, |listener| {
        ProtectiveLimit::ALL.map(|limit| (limit.name(), listener.limit_violations.count(limit)))
    })?;
    let filters: Vec<_> =
        listeners.iter().map(|listener| (listener, listener.filters.borrow().clone())).collect();
    let limited = filters.iter().flat_map(|(listener, filters)| {
        filters.rate_limit_rejections().map(|(limit, rejected)| {
            ([("listener", &*listener.name), ("limit", limit)], MetricValue::Count(rejected))
        })
    });
    encode_family(encoder, &descriptors::RATE_LIMITED, limited)?;
    let routes = filters.iter().flat_map(|(listener, filters)| {
        let routes = filters.routes().into_iter().flat_map(ListenerRoutes::all_counters);
        routes.flat_map(|route| route.sites().map(|counts| (&*listener.name, &route.name, counts)))
    });
    let routes: Vec<_> = routes.collect();
    let routed = routes.iter().flat_map(|(listener, route, counts)| {
        STATUS_CLASSES.iter().zip(&counts.responses).map(move |(class, count)| {
            let labels =
                [("listener", *listener), ("route", *route), ("site", &*counts.name), ("code", *class)];
            (labels, MetricValue::Count(count.load(Ordering::Relaxed)))
        })
    });
    encode_family(encoder, &descriptors::ROUTE_REQUESTS, routed)?;
    let durations = routes.iter().filter_map(|(listener, route, counts)| {
        let labels = [("listener", *listener), ("route", *route), ("site", &*counts.name)];
        Some((labels, Histogram::sum_all(iter::once(&**counts.durations.get()?))))
    });
    encode_histograms(encoder, &descriptors::ROUTE_DURATION, durations)?;
    let withdrawn = routes.iter().filter_map(|(listener, route, counts)| {
        let labels = [("listener", *listener), ("route", *route), ("site", &*counts.name)];
        Some((labels, MetricValue::Count(counts.is_withdrawn()?.into())))
    });
    encode_family(encoder, &descriptors::CANARY_WITHDRAWN, withdrawn)?;
    let mirroring =
        filters.iter().filter(|(_, filters)| filters.routes().is_some_and(ListenerRoutes::has_mirrors));
    let mirrored = mirroring.flat_map(|(listener, _)| {
        MirrorResult::ALL.into_iter().map(|result| {
            let count = listener.sum(|worker| &worker.mirror_results[result as usize]);
            ([("listener", &*listener.name), ("result", result.name())], MetricValue::Count(count))
        })
    });
    encode_family(encoder, &descriptors::MIRRORED_REQUESTS, mirrored)
}

/// Encodes the cache metrics. Listeners without a cache have no series.
fn encode_caches(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<ListenerMetrics>]) -> fmt::Result {
    let counters = |listener: &ListenerMetrics| {
        listener.filters.borrow().cache().map(|caching| Arc::clone(&caching.counters))
    };
    let caching: Vec<_> =
        listeners.iter().filter_map(|listener| Some((&*listener.name, counters(listener)?))).collect();
    let results = CacheResult::ALL.map(CacheResult::name);
    encode_counts(encoder, &descriptors::CACHE_REQUESTS, &caching, &results, |cache| &cache.results)?;
    let misses = listeners
        .iter()
        .filter_map(|listener| Some((&*listener.name, listener.filters.borrow().cache()?.misses.load())));
    let misses = misses.flat_map(|(listener, counts)| {
        MissReason::ALL.iter().zip(counts).map(move |(reason, count)| {
            ([("listener", listener), ("reason", reason.name())], MetricValue::Count(count))
        })
    });
    encode_family(encoder, &descriptors::CACHE_MISSES, misses)?;
    type Total = fn(&CacheCounters) -> &AtomicU64;
    let totals: [(_, Total); 4] = [
        (&descriptors::CACHE_BYTES, |counters| &counters.bytes_served),
        (&descriptors::CACHE_PREFETCHED_BYTES, |counters| &counters.prefetched_bytes),
        (&descriptors::CACHE_UNUSED_PREFETCHES, |counters| &counters.unused_prefetches),
        (&descriptors::CACHE_UNUSED_BYTES, |counters| &counters.unused_prefetched_bytes),
    ];
    for (descriptor, total) in totals {
        let series = caching.iter().map(|(listener, counters)| {
            ([("listener", *listener)], MetricValue::Count(total(counters).load(Ordering::Relaxed)))
        });
        encode_family(encoder, descriptor, series)?;
    }
    let added = AddedRequest::ALL.map(AddedRequest::name);
    encode_counts(encoder, &descriptors::CACHE_ADDED_REQUESTS, &caching, &added, |cache| {
        &cache.added_requests
    })?;
    let aborts = AbortCause::ALL.map(AbortCause::name);
    encode_counts(encoder, &descriptors::CACHE_ABORTED_BODIES, &caching, &aborts, |cache| {
        &cache.aborted_bodies
    })?;
    let rejections = listeners.iter().filter_map(|listener| {
        Some((
            [("listener", &*listener.name)],
            counter_value(&listener.filters.borrow().fill_key()?.failures)?,
        ))
    });
    encode_family(encoder, &descriptors::FILL_KEY_REJECTIONS, rejections)
}

fn encode_cache_groups(
    encoder: &mut DescriptorEncoder<'_>,
    listeners: &[Arc<ListenerMetrics>],
) -> fmt::Result {
    let mut encode = |metric, value: fn(&CacheGroup) -> u64| {
        let series = listeners.iter().filter_map(|listener| {
            let count = value(listener.filters.borrow().cache_group.as_ref()?);
            Some(([("listener", &*listener.name)], MetricValue::Count(count)))
        });
        encode_family(encoder, metric, series)
    };
    encode(&descriptors::GROUP_READS, |group| group.cache.counters.group_reads.load(Ordering::Relaxed))?;
    encode(&descriptors::GROUP_BYTES, |group| group.cache.counters.group_bytes.load(Ordering::Relaxed))?;
    encode(&descriptors::GROUP_FAILURES, |group| {
        group.cache.counters.group_failures.load(Ordering::Relaxed)
    })?;
    encode(&descriptors::GROUP_MEMBERS, |group| group.usable_member_count() as u64)
}

fn encode_load(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<ListenerMetrics>]) -> fmt::Result {
    encode_by_listener(encoder, &descriptors::CONNECTIONS, listeners, |listener| {
        listener.connections() as u64
    })?;
    encode_by_listener(encoder, &descriptors::IN_FLIGHT, listeners, |listener| {
        listener.workers.iter().map(|worker| worker.inflight_requests.load(Ordering::Relaxed) as u64).sum()
    })?;
    let durations = listeners.iter().map(|listener| {
        let histograms = listener.workers.iter().map(|worker| &worker.durations);
        ([("listener", listener.name())], Histogram::sum_all(histograms))
    });
    encode_histograms(encoder, &descriptors::REQUEST_DURATION, durations)
}

/// Returns the descriptors of all HTTP metrics by group, including those of the endpoint that is compatible
/// with MinIO sidekick.
pub fn metric_groups() -> [MetricGroup; 5] {
    let backends =
        BACKEND_METRICS.iter().map(|backend| backend.metric).chain(descriptors::HEALTH.all_metrics());
    [
        MetricGroup { title: "Listeners", metrics: descriptors::LISTENER_METRICS.to_vec() },
        MetricGroup {
            title: "Backends",
            metrics: [&descriptors::REQUESTS, &descriptors::GRPC_CALLS, &descriptors::BACKEND_DURATION]
                .into_iter()
                .chain(backends)
                .collect(),
        },
        MetricGroup { title: "Token verification keys", metrics: sidecar_auth::DESCRIPTORS.to_vec() },
        MetricGroup { title: "Login", metrics: sidecar_auth::LOGIN_DESCRIPTORS.to_vec() },
        MetricGroup {
            title: "At `/.prometheus/metrics` of a listener that has sidekick's paths",
            metrics: sidekick_page::DESCRIPTORS.to_vec(),
        },
    ]
}
