//! Helpers for building a listener's rules.

use crds::config::{self};
use serde::Serialize;

/// Adds a backend reference. The weights of references with the same site and filters are summed.
pub(super) fn merge_backend_ref(refs: &mut Vec<config::BackendRef>, new: config::BackendRef) {
    match refs.iter_mut().find(|existing| existing.name == new.name && existing.filters == new.filters) {
        Some(existing) => existing.weight = existing.weight.saturating_add(new.weight),
        None => refs.push(new),
    }
}

/// Estimates how many bytes `parts` add to a configuration.
pub(super) fn json_size(parts: &[impl Serialize]) -> usize {
    parts.iter().filter_map(|part| serde_json::to_vec(part).ok()).map(|text| text.len()).sum()
}
