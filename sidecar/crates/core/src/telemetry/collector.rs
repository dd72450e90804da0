//! The Prometheus collector for all listeners of one protocol. A scrape includes at most one listener per
//! name.

use std::{fmt, sync::Arc};

use crds::metrics::Metric;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, registry::Registry};
use sidecar_base::weak_map::WeakList;

use super::series::{MetricValue, encode_family};
use crate::balance::BackendPicker;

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
pub struct ListenerCollector<L>(WeakList<L>);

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
        self.0.push(listener);
    }

    pub fn exported_listeners(&self) -> Vec<Arc<L>> {
        let live = self.0.live_values();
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

/// Encodes a metric that has one series per listener and value of its second label.
pub fn encode_by_label<L: ListenerSeries, const N: usize>(
    encoder: &mut DescriptorEncoder<'_>,
    metric: &Metric,
    listeners: &[Arc<L>],
    counts: impl Fn(&L) -> [(&'static str, u64); N],
) -> fmt::Result {
    let series = listeners.iter().flat_map(|listener| {
        counts(listener).map(|(value, count)| {
            ([("listener", listener.name()), (metric.labels[1], value)], MetricValue::Count(count))
        })
    });
    encode_family(encoder, metric, series)
}

/// Encodes the serving site and the number of failovers of each listener.
pub fn encode_sites<'a, D: 'a>(
    encoder: &mut DescriptorEncoder<'_>,
    serving_site: &Metric,
    failovers: &Metric,
    pickers: impl Iterator<Item = &'a (&'a str, Arc<BackendPicker<D>>)> + Clone,
) -> fmt::Result {
    let serving = pickers.clone().filter_map(|(listener, picker)| {
        let (index, site) = picker.active_site()?;
        Some(([("listener", *listener), ("site", &**site)], MetricValue::Count(index as u64)))
    });
    encode_family(encoder, serving_site, serving)?;
    let counts = pickers
        .map(|(listener, picker)| ([("listener", *listener)], MetricValue::Count(picker.failover_count())));
    encode_family(encoder, failovers, counts)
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
