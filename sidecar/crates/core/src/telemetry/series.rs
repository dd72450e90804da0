//! Encodes metric families for a scrape: each family once, followed by all of its series.

use std::fmt;

use crds::metrics::Metric;
use prometheus_client::{
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType,
};

use super::histogram::Histogram;

/// The labels of one series.
pub type Labels<'a> = Vec<(&'static str, &'a str)>;

/// The value of a counter or a gauge.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MetricValue {
    Count(u64),
    Real(f64),
}

/// Encodes a family of counters or gauges.
pub fn encode_family<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    series: impl IntoIterator<Item = (impl AsRef<[(&'static str, &'a str)]>, MetricValue)>,
) -> fmt::Result {
    let mut family = metric.encode(encoder)?;
    for (labels, value) in series {
        let labels = labels.as_ref();
        let mut series = family.encode_family(&labels)?;
        match (metric.kind, value) {
            (MetricType::Gauge, MetricValue::Count(count)) => series.encode_gauge(&count)?,
            (MetricType::Gauge, MetricValue::Real(value)) => series.encode_gauge(&value)?,
            (_, MetricValue::Count(count)) => series.encode_counter::<NoLabelSet, _, u64>(&count, None)?,
            (_, MetricValue::Real(value)) => series.encode_counter::<NoLabelSet, _, u64>(&value, None)?,
        }
    }
    Ok(())
}

/// Encodes one histogram per listener. `listeners` yields each listener's name and its per-worker histograms.
pub fn encode_durations<'a, H: Iterator<Item = &'a Histogram>>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    listeners: impl IntoIterator<Item = (&'a str, H)>,
) -> fmt::Result {
    let mut family = metric.encode(encoder)?;
    for (listener, histograms) in listeners {
        let totals = Histogram::sum_all(histograms);
        let labels = [("listener", listener)];
        let mut series = family.encode_family(&labels)?;
        series.encode_histogram::<NoLabelSet>(totals.sum_seconds, totals.count, &totals.buckets, None)?;
    }
    Ok(())
}
