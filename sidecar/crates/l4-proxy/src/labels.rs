//! Metric labels for TCP and UDP backends, and the metrics of their sites.

use std::{fmt, sync::Arc};

use crds::metrics::Metric;
use prometheus_client::encoding::DescriptorEncoder;
use sidecar_core::{
    balance::{Backend, BackendPicker},
    config::DEFAULT_ROUTE_NAME,
    telemetry::series::{Labels, MetricValue, encode_family},
};

/// Pairs each backend of the given listeners with its labels. A backend in a named site or route gets that
/// name as the label `group_label`.
pub(super) fn labeled_backends<'a, D>(
    listeners: &'a [(&'a str, Arc<BackendPicker<D>>)],
    group_label: &'static str,
) -> Vec<(Labels<'a>, &'a Backend<D>)> {
    let backends = listeners.iter().flat_map(|(listener, picker)| {
        picker.backends.iter().map(move |backend| {
            let group = is_in_named_group(backend).then_some((group_label, &*backend.site));
            let labels = [("listener", *listener), ("backend", &*backend.address_label)];
            (labels.into_iter().chain(group).collect(), &**backend)
        })
    });
    backends.collect()
}

/// Encodes the serving site and the number of failovers of each listener that has sites.
pub(super) fn encode_sites<D>(
    encoder: &mut DescriptorEncoder<'_>,
    serving_site: &Metric,
    failovers: &Metric,
    listeners: &[(&str, Arc<BackendPicker<D>>)],
) -> fmt::Result {
    let with_sites = || {
        listeners
            .iter()
            .filter(|(_, picker)| picker.backends.iter().any(|backend| is_in_named_group(backend)))
    };
    let serving = with_sites().filter_map(|(listener, picker)| {
        let (index, site) = picker.active_site()?;
        Some(([("listener", *listener), ("site", &**site)], MetricValue::Count(index as u64)))
    });
    encode_family(encoder, serving_site, serving)?;
    let counts = with_sites()
        .map(|(listener, picker)| ([("listener", *listener)], MetricValue::Count(picker.failover_count())));
    encode_family(encoder, failovers, counts)
}

fn is_in_named_group<D>(backend: &Backend<D>) -> bool {
    &*backend.site != DEFAULT_ROUTE_NAME
}
