//! Metric labels for TCP and UDP backends.

use std::sync::Arc;

use sidecar_core::{
    balance::{Backend, BackendPicker},
    config::DEFAULT_ROUTE_NAME,
    telemetry::series::Labels,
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

/// Returns the listeners that have sites.
pub(super) fn with_sites<'a, D>(
    listeners: &'a [(&'a str, Arc<BackendPicker<D>>)],
) -> impl Iterator<Item = &'a (&'a str, Arc<BackendPicker<D>>)> + Clone {
    listeners.iter().filter(|(_, picker)| picker.backends.iter().any(|backend| is_in_named_group(backend)))
}

fn is_in_named_group<D>(backend: &Backend<D>) -> bool {
    &*backend.site != DEFAULT_ROUTE_NAME
}
