//! Interns label and annotation maps. Pods of the same owner usually have identical ones, so each distinct
//! map is stored once.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use parking_lot::Mutex;

/// Minimum number of lookups between sweeps for unused maps.
const MIN_LOOKUPS_PER_SWEEP: usize = 64;

/// A reference-counted map of a pod's labels or annotations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, derive_more::Deref, derive_more::From)]
#[deref(forward)]
#[from(BTreeMap<String, String>)]
pub struct MetadataMap(Arc<BTreeMap<String, String>>);

/// Deduplicates the [`MetadataMap`]s of cached pods.
#[derive(Default)]
pub(crate) struct MetadataInterner(Mutex<InternerState>);

#[derive(Default)]
struct InternerState {
    maps: HashSet<MetadataMap>,
    /// Number of lookups since the last sweep.
    lookups_since_sweep: usize,
}

impl MetadataInterner {
    /// Returns the shared copy of `map`, storing it first if it is new.
    pub(crate) fn intern(&self, map: MetadataMap) -> MetadataMap {
        let mut state = self.0.lock();
        state.lookups_since_sweep += 1;
        if state.lookups_since_sweep > MIN_LOOKUPS_PER_SWEEP.max(state.maps.len()) {
            state.maps.retain(|map| Arc::strong_count(&map.0) > 1);
            state.lookups_since_sweep = 0;
        }
        if let Some(existing) = state.maps.get(&map) {
            return existing.clone();
        }
        state.maps.insert(map.clone());
        map
    }
}

impl FromIterator<(String, String)> for MetadataMap {
    fn from_iter<T: IntoIterator<Item = (String, String)>>(map: T) -> Self {
        BTreeMap::from_iter(map).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn app_label(value: usize) -> MetadataMap {
        MetadataMap::from_iter([("app".to_owned(), value.to_string())])
    }

    #[test]
    fn shares_equal_maps_and_drops_unused() {
        let interner = MetadataInterner::default();
        let one = interner.intern(app_label(1));
        let same = interner.intern(app_label(1));
        let other = interner.intern(app_label(2));
        assert!(Arc::ptr_eq(&one.0, &same.0));
        assert_eq!(other, app_label(2));
        let count = || interner.0.lock().maps.len();
        let many: Vec<_> = (3..10_000).map(|value| interner.intern(app_label(value))).collect();
        assert_eq!(count(), 9_999);
        drop(many);
        // Repeated lookups of an existing map also trigger a sweep.
        for _ in 0..10_000 {
            interner.intern(app_label(1));
        }
        assert_eq!(count(), 2);
        assert!(Arc::ptr_eq(&one.0, &interner.intern(app_label(1)).0), "a map in use is retained");
    }
}
