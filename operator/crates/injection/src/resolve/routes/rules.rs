//! Helpers for building a listener's rules.

use crds::config::{self, HttpRoute};
use serde::Serialize;

/// Adds a backend reference. The weights of references with the same site and filters are summed.
pub(super) fn merge_backend_ref(refs: &mut Vec<config::BackendRef>, new: config::BackendRef) {
    match refs.iter_mut().find(|existing| existing.name == new.name && existing.filters == new.filters) {
        Some(existing) => existing.weight = existing.weight.saturating_add(new.weight),
        None => refs.push(new),
    }
}

/// Builds a rule that matches every request.
pub(super) fn catch_all_rule(name: String, backend_refs: Vec<config::BackendRef>) -> HttpRoute {
    HttpRoute { name, backend_refs, ..HttpRoute::default() }
}

pub(super) fn weighted_ref(name: String, weight: u32) -> config::BackendRef {
    config::BackendRef::for_site(name, weight)
}

/// Estimates how many bytes `parts` add to a configuration.
pub(super) fn json_size(parts: &[impl Serialize]) -> usize {
    parts.iter().filter_map(|part| serde_json::to_vec(part).ok()).map(|text| text.len()).sum()
}
