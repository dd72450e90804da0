//! Encodes the counters of the HTTP listeners at scrape time. The series of a removed backend disappear with
//! it.

use std::{
    fmt, iter,
    sync::{Arc, atomic::Ordering},
};

use crds::metrics::MetricGroup;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use sidecar_core::{
    balance::{Backend, BackendPicker, CallLog},
    telemetry::{
        backends::{self, BackendMetric, counter_value},
        collector::{
            ListenerCollector, ListenerSeries, encode_by_cause, encode_by_listener, encode_outcomes,
        },
        histogram::Histogram,
        series::{Labels, MetricValue, encode_durations, encode_family},
    },
};
use sidecar_http_types::{message::GrpcStatus, reply::RejectionCause};
use tokio::sync::watch;

use crate::{
    cache::{MissReason, group::CacheGroup},
    filters::{Filters, sidekick_page},
    metrics::{
        AbortCause, BackendCounters, CacheResult, FailedHandshakes, HandshakeKind, LimitViolationReporter,
        MirrorResult, ProtectiveLimit, WorkerCounters, descriptors,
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
    fn sum(&self, value: impl Fn(&WorkerCounters) -> u64) -> u64 {
        self.workers.iter().map(|worker| value(worker)).sum()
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

/// Exports a field of [`BackendCounters`].
macro_rules! backend_counter {
    ($metric:ident, $field:ident) => {
        BackendMetric {
            metric: &descriptors::$metric,
            value: |backend| counter_value(&backend.metrics.$field),
        }
    };
}

static BACKEND_METRICS: [BackendMetric<BackendCounters>; 10] = [
    backend_counter!(RETRIES, retries),
    backend_counter!(CONNECT_FAILURES, connect_failures),
    backend_counter!(RESUMED_RESPONSES, resumed_responses),
    backend_counter!(HEDGES, hedges),
    backend_counter!(HEDGE_WINS, hedge_wins),
    BackendMetric {
        metric: &descriptors::BACKEND_ACCEPTANCE,
        value: |backend| Some(MetricValue::Real(backend.acceptance())),
    },
    backend_counter!(SENT_BYTES, bytes_sent),
    backend_counter!(RECEIVED_BYTES, bytes_received),
    BackendMetric {
        metric: &descriptors::BACKEND_IN_FLIGHT,
        value: |backend| Some(MetricValue::Count(backend.in_flight() as u64)),
    },
    BackendMetric {
        metric: &descriptors::BACKEND_CONNECTIONS,
        value: |backend| Some(MetricValue::Count(backend.connections() as u64)),
    },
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
        encode_outcomes(encoder, &descriptors::OUTCOMES, listeners, |listener| {
            CallLog::sum_all(listener.call_logs())
        })?;
        encode_listener_counters(encoder, listeners)?;
        encode_sites(encoder, &pickers)?;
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
    let mut family = descriptors::BACKEND_DURATION.encode(encoder)?;
    for (listener, picker) in pickers {
        for backend in &picker.backends {
            let Some(histogram) = backend.metrics.durations() else { continue };
            let mut totals = Histogram::sum_all(iter::once(histogram));
            if picker.backends.len() > MAX_BACKENDS_WITH_BUCKETS {
                totals.buckets = vec![(f64::INFINITY, totals.count)];
            }
            let labels = backend_labels(listener, backend);
            let mut series = family.encode_family(&labels)?;
            series.encode_histogram::<NoLabelSet>(totals.sum_seconds, totals.count, &totals.buckets, None)?;
        }
    }
    Ok(())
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
    let local_replies = listeners.iter().flat_map(|listener| {
        let errors = STATUS_CLASSES.iter().enumerate().skip(3);
        errors.map(|(index, class)| {
            let count = listener.sum(|worker| worker.local_replies[index].load(Ordering::Relaxed));
            ([("listener", &*listener.name), ("code", *class)], MetricValue::Count(count))
        })
    });
    encode_family(encoder, &descriptors::LOCAL_REPLIES, local_replies)?;
    encode_by_cause(
        encoder,
        &descriptors::REJECTIONS,
        listeners,
        &RejectionCause::ALL,
        |listener, cause| {
            (cause.name(), listener.sum(|worker| worker.rejections[cause as usize].load(Ordering::Relaxed)))
        },
    )?;
    encode_by_cause(
        encoder,
        &descriptors::FAILED_HANDSHAKES,
        listeners,
        &HandshakeKind::ALL,
        |listener, kind| (kind.name(), listener.failed_handshakes.count(kind)),
    )?;
    encode_by_cause(
        encoder,
        &descriptors::PROTECTIVE_LIMIT_HITS,
        listeners,
        &ProtectiveLimit::ALL,
        |listener, guard| (guard.name(), listener.limit_violations.count(guard)),
    )?;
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
        routes.flat_map(|route| route.sites().map(|counts| (&*listener.name, route.name(), counts)))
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
    let mut durations = descriptors::ROUTE_DURATION.encode(encoder)?;
    for (listener, route, counts) in &routes {
        let Some(histogram) = counts.durations.get() else { continue };
        let totals = Histogram::sum_all(iter::once(&**histogram));
        let labels = [("listener", *listener), ("route", *route), ("site", &*counts.name)];
        let mut series = durations.encode_family(&labels)?;
        series.encode_histogram::<NoLabelSet>(totals.sum_seconds, totals.count, &totals.buckets, None)?;
    }
    let withdrawn = routes.iter().filter_map(|(listener, route, counts)| {
        let labels = [("listener", *listener), ("route", *route), ("site", &*counts.name)];
        Some((labels, MetricValue::Count(counts.is_withdrawn()?.into())))
    });
    encode_family(encoder, &descriptors::CANARY_WITHDRAWN, withdrawn)?;
    let mirroring =
        filters.iter().filter(|(_, filters)| filters.routes().is_some_and(ListenerRoutes::has_mirrors));
    let mirrored = mirroring.flat_map(|(listener, _)| {
        MirrorResult::ALL.into_iter().map(|result| {
            let count = listener.sum(|worker| worker.mirror_results[result as usize].load(Ordering::Relaxed));
            ([("listener", &*listener.name), ("result", result.name())], MetricValue::Count(count))
        })
    });
    encode_family(encoder, &descriptors::MIRRORED_REQUESTS, mirrored)
}

fn encode_sites(
    encoder: &mut DescriptorEncoder<'_>,
    pickers: &[(&str, Arc<BackendPicker<BackendCounters>>)],
) -> fmt::Result {
    let serving = pickers.iter().filter_map(|(listener, picker)| {
        let (index, site) = picker.active_site()?;
        Some(([("listener", *listener), ("site", &**site)], MetricValue::Count(index as u64)))
    });
    encode_family(encoder, &descriptors::SERVING_SITE, serving)?;
    let failovers = pickers.iter();
    let failovers = failovers
        .map(|(listener, picker)| ([("listener", *listener)], MetricValue::Count(picker.failover_count())));
    encode_family(encoder, &descriptors::FAILOVERS, failovers)
}

/// Encodes the cache metrics. Listeners without a cache have no series.
fn encode_caches(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<ListenerMetrics>]) -> fmt::Result {
    let counters = |listener: &ListenerMetrics| {
        listener.filters.borrow().cache().map(|caching| Arc::clone(&caching.counters))
    };
    let caching: Vec<_> =
        listeners.iter().filter_map(|listener| Some((&*listener.name, counters(listener)?))).collect();
    let requests = caching.iter().flat_map(|(listener, counters)| {
        CacheResult::ALL.into_iter().map(|result| {
            let count = counters.results[result as usize].load(Ordering::Relaxed);
            ([("listener", *listener), ("result", result.name())], MetricValue::Count(count))
        })
    });
    encode_family(encoder, &descriptors::CACHE_REQUESTS, requests)?;
    let misses = listeners
        .iter()
        .filter_map(|listener| Some((&*listener.name, listener.filters.borrow().cache()?.misses.load())));
    let misses = misses.flat_map(|(listener, counts)| {
        MissReason::ALL.iter().zip(counts).map(move |(reason, count)| {
            ([("listener", listener), ("reason", reason.name())], MetricValue::Count(count))
        })
    });
    encode_family(encoder, &descriptors::CACHE_MISSES, misses)?;
    let bytes = caching.iter().map(|(listener, counters)| {
        ([("listener", *listener)], MetricValue::Count(counters.bytes_served.load(Ordering::Relaxed)))
    });
    encode_family(encoder, &descriptors::CACHE_BYTES, bytes)?;
    let aborted = caching.iter().flat_map(|(listener, counters)| {
        AbortCause::ALL.into_iter().map(|cause| {
            let count = counters.aborted_bodies[cause as usize].load(Ordering::Relaxed);
            ([("listener", *listener), ("cause", cause.name())], MetricValue::Count(count))
        })
    });
    encode_family(encoder, &descriptors::CACHE_ABORTED_BODIES, aborted)?;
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
            let count = value(listener.filters.borrow().cache_group()?);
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
        listener.sum(|worker| worker.inflight_requests.load(Ordering::Relaxed) as u64)
    })?;
    let durations = listeners
        .iter()
        .map(|listener| (&*listener.name, listener.workers.iter().map(|worker| &worker.durations)));
    encode_durations(encoder, &descriptors::REQUEST_DURATION, durations)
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
