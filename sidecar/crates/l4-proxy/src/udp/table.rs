//! One worker's sessions, indexed by client and linked in least recently used (LRU) order. Lookups and
//! updates take constant time. The caller passes in the current time.

use std::{collections::HashMap, hash::Hash};

use slab::Slab;
use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct LruTable<K, V> {
    /// Uses a randomized hash, because clients control their source addresses.
    by_key: HashMap<K, usize>,
    entries: Slab<TableEntry<K, V>>,
    oldest: Option<usize>,
    newest: Option<usize>,
}

#[derive(Debug)]
struct TableEntry<K, V> {
    key: K,
    value: V,
    last_used: Instant,
    /// The next older entry.
    prev: Option<usize>,
    next: Option<usize>,
}

impl<K, V> Default for LruTable<K, V> {
    fn default() -> Self {
        Self { by_key: HashMap::new(), entries: Slab::new(), oldest: None, newest: None }
    }
}

impl<K: Eq + Hash + Copy, V> LruTable<K, V> {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the indexes of all entries.
    pub(super) fn indexes(&self) -> Vec<usize> {
        self.entries.iter().map(|(index, _)| index).collect()
    }

    /// Returns the index of `key`, which is stable until the key is removed.
    pub(super) fn find(&self, key: &K) -> Option<usize> {
        self.by_key.get(key).copied()
    }

    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut V> {
        self.entries.get_mut(index).map(|entry| &mut entry.value)
    }

    /// Inserts `key` as the most recently used entry, replacing any previous value. Returns its index.
    pub(super) fn insert(&mut self, key: K, value: V, now: Instant) -> usize {
        if let Some(index) = self.find(&key) {
            self.remove(index);
        }
        let index = self.entries.insert(TableEntry { key, value, last_used: now, prev: None, next: None });
        self.by_key.insert(key, index);
        self.append(index);
        index
    }

    /// Marks an entry as most recently used. `now` must not be earlier than any other entry's last use.
    pub(super) fn touch(&mut self, index: usize, now: Instant) {
        let Some(entry) = self.entries.get_mut(index) else { return };
        entry.last_used = now;
        if self.newest != Some(index) {
            self.unlink(index);
            self.append(index);
        }
    }

    pub(super) fn remove(&mut self, index: usize) -> Option<V> {
        if !self.entries.contains(index) {
            return None;
        }
        self.unlink(index);
        let entry = self.entries.remove(index);
        self.by_key.remove(&entry.key);
        if self.entries.is_empty() {
            // Release the memory allocated during a traffic spike.
            *self = Self::default();
        }
        Some(entry.value)
    }

    /// Returns the index and last-use time of the least recently used entry.
    pub(super) fn least_recent(&self) -> Option<(usize, Instant)> {
        self.oldest.map(|index| (index, self.entries[index].last_used))
    }

    fn append(&mut self, index: usize) {
        let prev = self.newest.replace(index);
        match prev {
            Some(prev) => self.entries[prev].next = Some(index),
            None => self.oldest = Some(index),
        }
        let entry = &mut self.entries[index];
        (entry.prev, entry.next) = (prev, None);
    }

    fn unlink(&mut self, index: usize) {
        let prev = self.entries[index].prev;
        let next = self.entries[index].next;
        match prev {
            Some(prev) => self.entries[prev].next = next,
            None => self.oldest = next,
        }
        match next {
            Some(next) => self.entries[next].prev = prev,
            None => self.newest = prev,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone, Copy)]
    enum Step {
        Insert(u8),
        Touch(u8),
        Remove(u8),
        RemoveLeastRecent,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (0u8..12).prop_map(Step::Insert),
            4 => (0u8..12).prop_map(Step::Touch),
            1 => (0u8..12).prop_map(Step::Remove),
            1 => Just(Step::RemoveLeastRecent),
        ]
    }

    proptest! {
        /// Compares the table with a simple list that is searched linearly.
        #[test]
        fn lru_order_matches_model(steps in prop::collection::vec(step(), 0..200)) {
            let start = Instant::now();
            let mut table = LruTable::default();
            let mut model: Vec<(u8, usize, Instant)> = Vec::new();
            for (count, step) in steps.into_iter().enumerate() {
                let now = start + Duration::from_millis(count as u64);
                match step {
                    Step::Insert(key) => {
                        table.insert(key, count, now);
                        model.retain(|(other, ..)| *other != key);
                        model.push((key, count, now));
                    }
                    Step::Touch(key) => {
                        let index = table.find(&key);
                        let in_model = model.iter().position(|(other, ..)| *other == key);
                        prop_assert_eq!(index.is_some(), in_model.is_some());
                        if let (Some(index), Some(in_model)) = (index, in_model) {
                            table.touch(index, now);
                            let (_, value, _) = model.remove(in_model);
                            prop_assert_eq!(table.get_mut(index).copied(), Some(value));
                            model.push((key, value, now));
                        }
                    }
                    Step::Remove(key) => {
                        let removed = table.find(&key).and_then(|index| table.remove(index));
                        let in_model = model.iter().position(|(other, ..)| *other == key);
                        prop_assert_eq!(removed, in_model.map(|in_model| model.remove(in_model).1));
                    }
                    Step::RemoveLeastRecent => {
                        let removed = table.least_recent().and_then(|(index, _)| table.remove(index));
                        let in_model = (!model.is_empty()).then(|| model.remove(0).1);
                        prop_assert_eq!(removed, in_model);
                    }
                }
                prop_assert_eq!(table.least_recent().map(|(_, last_used)| last_used), model.first().map(|(.., last_used)| *last_used));
                prop_assert_eq!((0..12).filter(|key| table.find(key).is_some()).count(), model.len());
                prop_assert_eq!(table.is_empty(), model.is_empty());
            }
        }
    }

    #[test]
    fn removed_index_is_ignored() {
        let mut table = LruTable::default();
        let now = Instant::now();
        let index = table.insert(1, "one", now);
        assert_eq!(table.remove(index), Some("one"));
        table.touch(index, now);
        assert_eq!((table.remove(index), table.least_recent()), (None, None));
    }
}
