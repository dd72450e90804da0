//! A map for keys that usually have one value, but may have several.

use std::{collections::HashMap, hash::Hash};

#[derive(educe::Educe)]
#[educe(Default(bound(false)))]
pub(super) struct MultiMap<K, V>(HashMap<K, Vec<V>>);

impl<K: Hash + Eq, V: PartialEq> MultiMap<K, V> {
    pub(super) fn get(&self, key: &K) -> &[V] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        self.0.entry(key).or_insert_with(|| Vec::with_capacity(1)).push(value);
    }

    pub(super) fn remove(&mut self, key: &K, value: &V) {
        let Some(values) = self.0.get_mut(key) else { return };
        values.retain(|other| other != value);
        if values.is_empty() {
            self.0.remove(key);
        }
    }
}
