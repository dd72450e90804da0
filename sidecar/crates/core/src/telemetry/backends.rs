//! Per-backend metrics. A backend's series disappear when the backend is removed.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use crds::metrics::Metric;
use prometheus_client::encoding::DescriptorEncoder;

use super::series::{self, Labels, MetricValue};
use crate::balance::{Backend, HealthStatus};

/// A per-backend counter or gauge. `D` holds the protocol-specific counters.
#[derive(derive_ctor::ctor)]
#[ctor(pub const new)]
pub struct BackendMetric<D: 'static> {
    pub metric: &'static Metric,
    /// Reads the value. Returns `None` to omit the series.
    pub value: fn(&Backend<D>) -> Option<MetricValue>,
}

/// Health check, ejection, outcome and pod metrics for backends of any protocol.
pub struct HealthMetrics {
    pub up: Metric,
    pub ejections: Metric,
    pub ejected: Metric,
    pub weight: Metric,
    pub downtime: Metric,
    pub last_downtime: Metric,
    pub pod: Metric,
    pub outcomes: Metric,
}

/// The label with a backend's pod name. It cannot be `pod`, which Prometheus sets to the scraped pod.
pub const POD_LABEL: &str = "backend_pod";

/// Returns `labels` followed by `label`. `N` must be the length of the result.
pub const fn with_label<const N: usize>(labels: &[&'static str], label: &'static str) -> [&'static str; N] {
    let mut all = [label; N];
    all.split_at_mut(N - 1).0.copy_from_slice(labels);
    all
}

/// Builds the [`HealthMetrics`] for one kind of listener. Two arguments are inserted into the help text:
/// `$taken` says what a backend receives, such as requests, and `$failing` describes the failures that cause
/// an ejection.
#[macro_export]
macro_rules! health_metrics {
    ($prefix:literal, $labels:expr, $taken:literal, $failing:literal) => {{
        use crds::metrics::{Metric, MetricType};
        use $crate::telemetry::backends::{POD_LABEL, with_label};

        const POD_LABELS: [&str; $labels.len() + 1] = with_label($labels, POD_LABEL);
        const OUTCOME_LABELS: [&str; $labels.len() + 1] = with_label($labels, "outcome");

        $crate::telemetry::backends::HealthMetrics {
            up: Metric {
                name: concat!($prefix, "_up"),
                kind: MetricType::Gauge,
                labels: $labels,
                help: "1 if the backend passes its health checks, 0 if it fails them; absent before the first \
                    check or if checks are disabled",
                usage_hint: "Check first when there are errors; the sum is the number of healthy backends",
            },
            ejections: Metric {
                name: concat!($prefix, "_ejections"),
                kind: MetricType::Counter,
                labels: $labels,
                help: concat!("Number of times the backend was ejected because ", $failing, " in a row"),
                usage_hint: concat!(
                    "When a backend flaps: if it passes health checks but fails ",
                    $taken,
                    ", the health check is too shallow"
                ),
            },
            ejected: Metric {
                name: concat!($prefix, "_ejected"),
                kind: MetricType::Gauge,
                labels: $labels,
                help: "1 while the backend is ejected, 0 otherwise",
                usage_hint: concat!(
                    "With `",
                    $prefix,
                    "_up`: a backend receives ",
                    $taken,
                    " when it is neither down nor ejected"
                ),
            },
            weight: Metric {
                name: concat!($prefix, "_weight"),
                kind: MetricType::Gauge,
                labels: $labels,
                help: concat!(
                    "Configured share of new ",
                    $taken,
                    " that the backend receives relative to other backends"
                ),
                usage_hint: concat!(
                    "When a backend receives no ",
                    $taken,
                    ": 0 means that it is being drained"
                ),
            },
            downtime: Metric {
                name: concat!($prefix, "_down_seconds"),
                kind: MetricType::Counter,
                labels: $labels,
                help: "Total time the backend has been down",
                usage_hint: "To track a backend's availability over days",
            },
            last_downtime: Metric {
                name: concat!($prefix, "_last_down_seconds"),
                kind: MetricType::Gauge,
                labels: $labels,
                help: "Duration of the backend's current or most recent outage; absent if it has never been down",
                usage_hint: "To distinguish one long outage from many short ones",
            },
            pod: Metric {
                name: concat!($prefix, "_pod"),
                kind: MetricType::Info,
                labels: &POD_LABELS,
                help: "Name of the backend's pod; absent unless the backend is a pod of a Service",
                usage_hint: "Join on `backend` to show pod names instead of addresses",
            },
            outcomes: Metric {
                name: concat!($prefix, "_outcomes"),
                kind: MetricType::Counter,
                labels: &OUTCOME_LABELS,
                help: "The listener's outcomes, by the backend that was tried last; absent while zero",
                usage_hint: "To find the one backend whose calls fail",
            },
        }
    }};
}

/// Exports a field of a backend's counters as the metric of that name in the caller's `descriptors` module.
#[macro_export]
macro_rules! backend_counter {
    ($metric:ident, $field:ident) => {
        BackendMetric::new(&descriptors::$metric, |backend| counter_value(&backend.metrics.$field))
    };
}

impl<D> BackendMetric<D> {
    /// Exports the number of the backend's calls that are in flight.
    pub const fn for_in_flight(metric: &'static Metric) -> Self {
        Self::new(metric, |backend| Some(MetricValue::Count(backend.in_flight() as u64)))
    }
}

impl HealthMetrics {
    fn backend_metrics<D>(&'static self) -> [BackendMetric<D>; 6] {
        [
            BackendMetric::new(&self.up, |backend| match backend.health() {
                HealthStatus::Unknown | HealthStatus::Pending | HealthStatus::Denied { .. } => None,
                HealthStatus::Up => Some(MetricValue::Count(1)),
                HealthStatus::Down(_) => Some(MetricValue::Count(0)),
            }),
            BackendMetric::new(&self.ejections, |backend| Some(MetricValue::Count(backend.ejection_count()))),
            BackendMetric::new(&self.ejected, |backend| {
                Some(MetricValue::Count(u64::from(backend.is_ejected())))
            }),
            BackendMetric::new(&self.weight, |backend| Some(MetricValue::Count(u64::from(backend.weight())))),
            BackendMetric::new(&self.downtime, |backend| {
                Some(MetricValue::Real(backend.downtime().as_secs_f64()))
            }),
            BackendMetric::new(&self.last_downtime, |backend| {
                backend.last_downtime().map(|time| MetricValue::Real(time.as_secs_f64()))
            }),
        ]
    }

    pub fn all_metrics(&'static self) -> [&'static Metric; 8] {
        [
            &self.up,
            &self.ejections,
            &self.ejected,
            &self.weight,
            &self.downtime,
            &self.last_downtime,
            &self.pod,
            &self.outcomes,
        ]
    }
}

/// Reads an atomic counter as a metric value.
pub fn counter_value(value: &AtomicU64) -> Option<MetricValue> {
    Some(MetricValue::Count(value.load(Ordering::Relaxed)))
}

/// Encodes `counters` and the health metrics for every backend.
pub fn encode<'a, D>(
    encoder: &mut DescriptorEncoder<'_>,
    counters: &[BackendMetric<D>],
    health: &'static HealthMetrics,
    backends: &[(Labels<'a>, &'a Backend<D>)],
) -> fmt::Result {
    for BackendMetric { metric, value } in counters.iter().chain(&health.backend_metrics()) {
        let series = backends.iter().filter_map(|(labels, backend)| Some((labels, value(backend)?)));
        series::encode_family(encoder, metric, series)?;
    }
    let outcomes = backends.iter().flat_map(|(labels, backend)| {
        let counts = backend.calls.load().by_outcome().into_iter().filter(|(_, count)| *count > 0);
        counts.map(move |(outcome, count)| {
            let labels: Labels<'_> = labels.iter().copied().chain([("outcome", outcome.label())]).collect();
            (labels, MetricValue::Count(count))
        })
    });
    series::encode_family(encoder, &health.outcomes, outcomes)?;
    encode_pod_names(encoder, &health.pod, backends)
}

/// Encodes one series for each backend whose pod is known. Omits the family if there is none.
fn encode_pod_names<D>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    backends: &[(Labels<'_>, &Backend<D>)],
) -> fmt::Result {
    let mut pods =
        backends.iter().filter_map(|(labels, backend)| Some((labels, backend.pod_name()?))).peekable();
    if pods.peek().is_none() {
        return Ok(());
    }
    let mut family = metric.encode(encoder)?;
    for (labels, pod) in pods {
        let labels: Labels<'_> = labels.iter().copied().chain([(POD_LABEL, &*pod)]).collect();
        family.encode_info(&labels)?;
    }
    Ok(())
}
