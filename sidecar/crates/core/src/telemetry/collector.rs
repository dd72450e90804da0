//! The Prometheus collector for all listeners of one protocol. A scrape includes at most one listener per
//! name.

use std::{
    fmt,
    sync::{Arc, Weak},
};

use crds::{diagnosis::OutcomeCounts, metrics::Metric};
use parking_lot::Mutex;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Registry};

use super::series::{MetricValue, encode_family};

/// The metrics of one listener.
pub trait ListenerSeries: Sized + Send + Sync + 'static {
    fn name(&self) -> &str;

    /// Encodes each metric family once, with the series of all `listeners`.
    fn encode(encoder: &mut DescriptorEncoder<'_>, listeners: &[Arc<Self>]) -> fmt::Result;
}

/// Collects the metrics of all listeners of one protocol.
#[derive(derive_more::Debug, educe::Educe)]
#[educe(Default)]
#[debug("ListenerCollector")]
pub struct ListenerCollector<L>(Mutex<Vec<Weak<L>>>);

impl<L: ListenerSeries> ListenerCollector<L> {
    /// Creates a collector and adds it to `registry`.
    pub fn register(registry: &mut Registry) -> Arc<Self> {
        let collector = Arc::<Self>::default();
        registry.register_collector(Box::new(Arc::clone(&collector)));
        collector
    }

    /// Exports a listener's metrics until it is dropped. If several listeners have the same name, such as a
    /// draining one and its replacement, only the newest is exported.
    pub fn add(&self, listener: &Arc<L>) {
        let mut listeners = self.0.lock();
        listeners.retain(|other| other.strong_count() > 0);
        listeners.push(Arc::downgrade(listener));
    }

    pub fn exported_listeners(&self) -> Vec<Arc<L>> {
        let listeners = self.0.lock();
        let live: Vec<_> = listeners.iter().filter_map(Weak::upgrade).collect();
        let is_newest =
            |index: usize| live[index + 1..].iter().all(|later| later.name() != live[index].name());
        (0..live.len()).filter(|&index| is_newest(index)).map(|index| Arc::clone(&live[index])).collect()
    }
}

impl<L: ListenerSeries> Collector for ListenerCollector<L> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        L::encode(&mut encoder, &self.exported_listeners())
    }
}

/// Encodes a metric that has one series per listener.
pub fn encode_by_listener<L: ListenerSeries>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    listeners: &[Arc<L>],
    count: impl Fn(&L) -> u64,
) -> fmt::Result {
    let series = listeners
        .iter()
        .map(|listener| ([("listener", listener.name())], MetricValue::Count(count(listener))));
    encode_family(encoder, metric, series)
}

/// Encodes a metric that has one series per listener and outcome.
pub fn encode_outcomes<L: ListenerSeries>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    listeners: &[Arc<L>],
    counts: impl Fn(&L) -> OutcomeCounts,
) -> fmt::Result {
    let series = listeners.iter().flat_map(|listener| {
        counts(listener).by_outcome().map(|(outcome, count)| {
            ([("listener", listener.name()), ("outcome", outcome.label())], MetricValue::Count(count))
        })
    });
    encode_family(encoder, metric, series)
}

/// Encodes a metric that has one series per listener and cause. `count` returns the cause's label and value.
pub fn encode_by_cause<L: ListenerSeries, C: Copy>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    listeners: &[Arc<L>],
    causes: &[C],
    count: impl Fn(&L, C) -> (&'static str, u64),
) -> fmt::Result {
    let series = listeners.iter().flat_map(|listener| {
        causes.iter().map(|&cause| {
            let (label, value) = count(listener, cause);
            ([("listener", listener.name()), ("cause", label)], MetricValue::Count(value))
        })
    });
    encode_family(encoder, metric, series)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ListenerSeries for &'static str {
        fn name(&self) -> &str {
            self
        }

        fn encode(_: &mut DescriptorEncoder<'_>, _: &[Arc<Self>]) -> fmt::Result {
            Ok(())
        }
    }

    #[test]
    fn exports_newest_listener_per_name() {
        let collector = ListenerCollector::default();
        let exports = |expected: &[&Arc<&'static str>]| {
            let all = collector.exported_listeners();
            all.len() == expected.len() && all.iter().zip(expected).all(|(a, b)| Arc::ptr_eq(a, b))
        };
        let old = Arc::new("web");
        let other = Arc::new("other");
        let new = Arc::new("web");
        collector.add(&old);
        collector.add(&other);
        assert!(exports(&[&old, &other]));
        collector.add(&new);
        assert!(exports(&[&other, &new]), "the draining listener is hidden");
        drop(new);
        assert!(exports(&[&old, &other]), "the old listener reappears once its replacement is dropped");
    }
}
