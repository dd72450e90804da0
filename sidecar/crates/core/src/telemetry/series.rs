//! Encodes metric families for a scrape: each family once, followed by all of its series.

use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use crds::metrics::Metric;
use prometheus_client::{
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType,
};

use super::histogram::HistogramTotals;

/// The labels of one series.
pub type Labels<'a> = Vec<(&'static str, &'a str)>;

/// The value of a counter or a gauge.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum MetricValue {
    Count(u64),
    Real(f64),
}

/// Adds up the counters of several workers.
pub fn sum<'a>(counters: impl Iterator<Item = &'a AtomicU64>) -> u64 {
    counters.map(|counter| counter.load(Ordering::Relaxed)).sum()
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

/// Encodes the counters of each named owner, which are in the order of the `values` of the second label.
pub fn encode_counts<T>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    owners: &[(impl AsRef<str>, T)],
    values: &[&str],
    counts: fn(&T) -> &[AtomicU64],
) -> fmt::Result {
    let series = owners.iter().flat_map(|(name, owner)| {
        values.iter().zip(counts(owner)).map(move |(value, count)| {
            let labels = [(metric.labels[0], name.as_ref()), (metric.labels[1], *value)];
            (labels, MetricValue::Count(count.load(Ordering::Relaxed)))
        })
    });
    encode_family(encoder, metric, series)
}

/// Encodes a family of histograms.
pub fn encode_histograms<'a>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    series: impl IntoIterator<Item = (impl AsRef<[(&'static str, &'a str)]>, HistogramTotals)>,
) -> fmt::Result {
    let mut family = metric.encode(encoder)?;
    for (labels, HistogramTotals { sum_seconds, count, buckets }) in series {
        let labels = labels.as_ref();
        family.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum_seconds, count, &buckets, None)?;
    }
    Ok(())
}
