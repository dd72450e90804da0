//! A node's in-memory store of values and tombstones, summarized by digests. Values are also indexed in key
//! order.
//!
//! Tombstones are stored separately, grouped into time windows, and each window is collected as a whole. A
//! peer may have collected more windows than this node. To compare digests with such a peer, this node leaves
//! those windows out.
//!
//! A key has either one value or one tombstone, never both.

mod digest;
mod generations;
mod history;
mod key_index;
mod log;
mod pins;
mod slots;
#[cfg(test)]
mod tests;
mod tombstones;
mod trie;

use std::collections::BTreeMap;

pub(crate) use self::{
    digest::{Digest, Digester},
    history::ChangeHistory,
    slots::SlotId,
    tombstones::tombstone_size_with_overhead,
    trie::{HashPrefix, SubtreeSummary},
};
pub use self::{generations::GenerationSize, pins::PinnedValue};
use self::{
    generations::Generations,
    key_index::KeyIndex,
    pins::Pins,
    slots::SlotArena,
    tombstones::{Tombstone, TombstoneWindow},
    trie::DigestTrie,
};
use crate::{clock::Timestamp, version::Version};

/// Dropping this many low bits from a timestamp gives its [`TimeWindow`]. One window spans 2^19 ms, or 8.7
/// minutes.
const TIME_WINDOW_SHIFT_BITS: u32 = 16 + 19;

/// Bytes that a value uses in addition to its key and data: its slot, its share of the key index and trie,
/// and its header in the log.
pub(crate) const VALUE_OVERHEAD_BYTES: usize = 96;

/// A fixed-length interval of hybrid clock time. Low watermarks fall on window boundaries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimeWindow(pub(crate) u32);

impl TimeWindow {
    /// A window later than any real one. It is below `u32::MAX`, so that adding one does not overflow.
    pub(crate) const MAX: Self = Self(u32::MAX - 1);

    /// Returns the first timestamp after this window.
    pub(crate) fn end(self) -> Timestamp {
        Timestamp((u64::from(self.0) + 1) << TIME_WINDOW_SHIFT_BITS)
    }

    pub(crate) fn containing(timestamp: Timestamp) -> Self {
        Self((timestamp.0 >> TIME_WINDOW_SHIFT_BITS) as u32)
    }
}

/// Identifies an entry. A value keeps its ID when it is overwritten, but the ID changes when a value becomes
/// a tombstone or vice versa.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EntryId {
    Value(SlotId),
    Tombstone { key_hash: u64, timestamp: Timestamp },
}

/// Maximum entries returned by [`Store::scan_from`], unless they all share one key hash.
const MAX_SCAN_ENTRIES: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct Store {
    slots: SlotArena,
    pins: Pins,
    key_index: KeyIndex,
    value_trie: DigestTrie,
    tombstones: BTreeMap<TimeWindow, TombstoneWindow>,
    pub(crate) digester: Digester,
    pub(crate) generations: Generations,
    /// Total size of values, their keys and per-entry overhead.
    value_bytes: usize,
    /// Whether all tombstones are for keys that never existed on another node.
    all_tombstones_local_only: bool,
}

/// A borrowed view of a stored value or tombstone.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredEntry<'a> {
    /// Empty if the entry no longer exists.
    pub(crate) key: &'a [u8],
    pub(crate) version: Version,
    /// Empty for a tombstone.
    pub(crate) value: &'a [u8],
}

impl Store {
    pub(crate) fn new(digest_key: &[u8; 16]) -> Self {
        Self { digester: Digester::new(digest_key), ..Self::default() }
    }

    /// Returns the total size of values, their keys and per-entry overhead.
    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes + self.generations.index_bytes
    }

    pub(crate) fn discarded_bytes(&self) -> u64 {
        self.slots.discarded_bytes
    }

    pub(crate) fn tombstone_bytes(&self) -> usize {
        self.tombstones.values().map(TombstoneWindow::bytes).sum()
    }

    pub(crate) fn value_count(&self) -> usize {
        self.value_trie.summary().count as usize
    }

    pub(crate) fn tombstone_count(&self) -> usize {
        self.tombstones.values().map(|window| window.summary().count as usize).sum()
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<EntryId> {
        self.find_value(key).or_else(|| self.find_tombstone(key))
    }

    /// Like [`Self::find`], but ignores tombstones.
    pub(crate) fn find_value(&self, key: &[u8]) -> Option<EntryId> {
        self.key_index.find(key, &self.slots).map(EntryId::Value)
    }

    /// Looks for the key's tombstone in every time window. This is cheap, because there are few windows
    /// unless a member is unreachable for hours. An index across windows would use too much memory.
    fn find_tombstone(&self, key: &[u8]) -> Option<EntryId> {
        if self.tombstones.is_empty() {
            return None;
        }
        let key_hash = self.digester.hash(key);
        let timestamp = self.tombstones.values().rev().find_map(|window| window.find(key, key_hash))?;
        Some(EntryId::Tombstone { key_hash, timestamp })
    }

    #[inline]
    pub(crate) fn entry(&self, id: EntryId) -> StoredEntry<'_> {
        match id {
            EntryId::Value(slot) => {
                let (key, value) = self.slots.key_and_value(slot);
                StoredEntry { key, version: self.slots[slot].version, value }
            }
            EntryId::Tombstone { key_hash, timestamp } => {
                let (key, version) = match self.tombstone(key_hash, timestamp) {
                    Some(Tombstone { key, version, .. }) => (key, version),
                    None => (&[][..], Version::NONE),
                };
                StoredEntry { key, version, value: &[] }
            }
        }
    }

    pub(crate) fn timestamp(&self, id: EntryId) -> Timestamp {
        match id {
            EntryId::Value(slot) => self.slots[slot].version.timestamp,
            EntryId::Tombstone { timestamp, .. } => timestamp,
        }
    }

    /// Iterates over all tombstones and their keys.
    pub(crate) fn tombstones(&self) -> impl Iterator<Item = (EntryId, &[u8])> {
        self.tombstones.values().flat_map(TombstoneWindow::iter)
    }

    pub(crate) fn pin(&self, key: &[u8]) -> Option<PinnedValue> {
        Some(self.pins.pin(self.key_index.find(key, &self.slots)?))
    }

    pub(crate) fn read_pinned(&self, pin: &PinnedValue) -> Option<&[u8]> {
        self.pins.slot(pin).map(|id| self.slots.value(id)).or_else(|| self.pins.replaced_value(pin))
    }

    pub(crate) fn prune_pins(&mut self) {
        self.pins.prune();
    }

    fn tombstone(&self, key_hash: u64, timestamp: Timestamp) -> Option<Tombstone<'_>> {
        self.tombstones.get(&TimeWindow::containing(timestamp))?.get(key_hash, timestamp)
    }

    pub(crate) fn key_hash(&self, id: EntryId) -> u64 {
        match id {
            EntryId::Value(slot) => self.slots[slot].key_hash,
            EntryId::Tombstone { key_hash, .. } => key_hash,
        }
    }

    /// Returns whether the entry is a local write that no peer has individually acknowledged.
    pub(crate) fn is_unacknowledged(&self, id: EntryId) -> bool {
        match id {
            EntryId::Value(slot) => self.slots[slot].is_unacknowledged,
            EntryId::Tombstone { key_hash, timestamp } => {
                self.tombstone(key_hash, timestamp).is_some_and(|tombstone| tombstone.is_unacknowledged)
            }
        }
    }

    pub(crate) fn mark_unacknowledged(&mut self, id: EntryId) {
        self.set_unacknowledged(id, true);
    }

    /// Marks the write with this timestamp as acknowledged. Does nothing if it has since been overwritten.
    pub(crate) fn acknowledge(&mut self, id: EntryId, timestamp: Timestamp) {
        if self.entry(id).version.timestamp == timestamp {
            self.set_unacknowledged(id, false);
        }
    }

    fn set_unacknowledged(&mut self, id: EntryId, is_unacknowledged: bool) {
        match id {
            EntryId::Value(slot) => self.slots[slot].is_unacknowledged = is_unacknowledged,
            EntryId::Tombstone { key_hash, timestamp } => {
                if let Some(window) = self.tombstones.get_mut(&TimeWindow::containing(timestamp)) {
                    window.set_unacknowledged(key_hash, timestamp, is_unacknowledged);
                }
            }
        }
    }

    /// Returns whether no other node has ever seen the key, in which case its deletion need not be
    /// replicated.
    pub(crate) fn is_local_only(&self, id: EntryId) -> bool {
        match id {
            EntryId::Value(slot) => self.slots[slot].is_local_only,
            EntryId::Tombstone { .. } => self.all_tombstones_local_only,
        }
    }

    /// Marks a value's key as never seen by another node. Does nothing for a tombstone.
    pub(crate) fn mark_local_only(&mut self, id: EntryId) {
        if let EntryId::Value(slot) = id {
            self.slots[slot].is_local_only = true;
        }
    }

    pub(crate) fn is_transient(&self, id: EntryId) -> bool {
        matches!(id, EntryId::Value(slot) if self.slots[slot].is_transient.get())
    }

    pub(crate) fn set_transient(&self, id: EntryId, is_transient: bool) {
        if let EntryId::Value(slot) = id {
            self.slots[slot].is_transient.set(is_transient);
        }
    }

    pub(crate) fn are_all_keys_local_only(&self) -> bool {
        (self.all_tombstones_local_only || self.tombstones.is_empty())
            && self.slots.iter().all(|slot| slot.is_local_only)
    }

    /// Marks all keys as never seen by another node, or clears that mark. Takes time linear in the number of
    /// values.
    pub(crate) fn set_all_keys_local_only(&mut self, is_local_only: bool) {
        self.all_tombstones_local_only = is_local_only;
        self.slots.iter_mut().for_each(|slot| slot.is_local_only = is_local_only);
    }

    /// Stores an entry unconditionally. The caller is responsible for comparing versions.
    pub(crate) fn set(&mut self, key: &[u8], version: Version, value: &[u8]) -> EntryId {
        self.replace(self.find(key), key, version, value)
    }

    /// Like [`Self::set`], but takes the key's `current` entry to avoid the lookup, which dominates the cost.
    pub(crate) fn replace(
        &mut self,
        current: Option<EntryId>,
        key: &[u8],
        version: Version,
        value: &[u8],
    ) -> EntryId {
        match current {
            Some(EntryId::Value(id)) if !version.is_tombstone() => {
                let old_value = self.slots.value(id);
                self.value_bytes = self.value_bytes - old_value.len() + value.len();
                self.value_trie.update(&self.slots[id], version, &self.digester);
                if old_value != value {
                    self.generations.count(key, value, 1);
                    self.generations.count(key, old_value, -1);
                    self.pins.preserve(id, old_value);
                    self.slots.set_value(id, key, value);
                }
                let slot = &mut self.slots[id];
                slot.version = version;
                (slot.is_unacknowledged, slot.is_local_only) = (false, false);
                slot.is_transient.set(false);
                return EntryId::Value(id);
            }
            Some(id) => self.remove(id),
            None => {}
        }
        let key_hash = self.digester.hash(key);
        if version.is_tombstone() {
            let window = TimeWindow::containing(version.timestamp);
            let tombstones = self.tombstones.entry(window).or_insert_with(|| TombstoneWindow::new(window));
            tombstones.insert(key, key_hash, version, &self.digester);
            self.all_tombstones_local_only = false;
            return EntryId::Tombstone { key_hash, timestamp: version.timestamp };
        }
        let id = self.slots.insert(key, key_hash, version, value);
        self.key_index.insert(id, &self.slots);
        self.add_to_trie(id);
        self.generations.count(key, value, 1);
        EntryId::Value(id)
    }

    /// Removes an entry without leaving a tombstone.
    pub(crate) fn remove(&mut self, id: EntryId) {
        match id {
            EntryId::Value(id) => {
                self.remove_from_trie(id);
                self.key_index.remove(id, &self.slots);
                let (key, value) = self.slots.key_and_value(id);
                self.generations.count(key, value, -1);
                self.pins.preserve(id, value);
                self.slots.remove(id);
            }
            EntryId::Tombstone { key_hash, timestamp } => {
                let window = TimeWindow::containing(timestamp);
                if let Some(tombstones) = self.tombstones.get_mut(&window) {
                    tombstones.remove(key_hash, timestamp, &self.digester);
                    // Remove the window now, because an empty one would never be collected.
                    if tombstones.summary().count == 0 {
                        self.tombstones.remove(&window);
                    }
                }
            }
        }
    }

    pub(crate) fn oldest_tombstone_window(&self) -> Option<TimeWindow> {
        self.tombstones.keys().next().copied()
    }

    /// Drops the oldest tombstone window if it is at or below the low watermark.
    pub(crate) fn drop_oldest_tombstone_window(&mut self, watermark: TimeWindow) {
        if self.oldest_tombstone_window().is_some_and(|oldest| oldest <= watermark) {
            self.tombstones.pop_first();
        }
    }

    /// Iterates in key order over the values whose keys sort after `after`.
    pub(crate) fn values_after<'a>(
        &'a self,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = EntryId> + use<'a> {
        self.key_index.iter_after(after, &self.slots).map(EntryId::Value)
    }

    /// Returns a batch of entries in key hash order, starting at `start_hash`. Also returns the hash to
    /// resume from, if there may be more. Tombstones up to the low watermark are skipped.
    ///
    /// A full scan visits each key once, even if the key changes between calls.
    pub(crate) fn scan_from(&self, start_hash: u64, watermark: TimeWindow) -> (Vec<EntryId>, Option<u64>) {
        let mut prefix = HashPrefix::ROOT;
        while self.count_under(prefix, watermark) > MAX_SCAN_ENTRIES
            && let Some(child) = prefix.child(prefix.child_index(start_hash))
        {
            prefix = child;
        }
        let mut ids = self.entries_under(prefix, watermark);
        ids.retain(|id| self.key_hash(*id) >= start_hash);
        ids.sort_unstable_by_key(|id| self.key_hash(*id));
        (ids, prefix.max_hash().checked_add(1))
    }

    /// Returns the digest of all entries, excluding tombstones up to the low watermark.
    pub(crate) fn root_digest(&self, watermark: TimeWindow) -> Digest {
        let mut total = self.value_trie.summary();
        self.windows_above(watermark).for_each(|window| total.merge(window.summary()));
        total.digest
    }

    /// Returns the digest and entry count of each child of `prefix`, excluding tombstones up to the low
    /// watermark.
    pub(crate) fn child_summaries(&self, prefix: HashPrefix, watermark: TimeWindow) -> [SubtreeSummary; 16] {
        let mut children = [SubtreeSummary::default(); 16];
        self.value_trie.add_child_summaries(prefix, &self.slots, &self.digester, &mut children);
        self.windows_above(watermark)
            .for_each(|window| window.add_child_summaries(prefix, &self.digester, &mut children));
        children
    }

    pub(crate) fn count_under(&self, prefix: HashPrefix, watermark: TimeWindow) -> usize {
        let tombstones: usize = self.windows_above(watermark).map(|window| window.count(prefix)).sum();
        self.value_trie.count(prefix, &self.slots) + tombstones
    }

    /// Returns the entries under `prefix`, excluding tombstones up to the low watermark. Intended for small
    /// subtrees.
    pub(crate) fn entries_under(&self, prefix: HashPrefix, watermark: TimeWindow) -> Vec<EntryId> {
        let values = self.value_trie.entries_under(prefix, &self.slots).into_iter().map(EntryId::Value);
        values.chain(self.windows_above(watermark).flat_map(|window| window.entries_under(prefix))).collect()
    }

    /// Returns the tombstone windows above the low watermark.
    fn windows_above(&self, watermark: TimeWindow) -> impl Iterator<Item = &TombstoneWindow> {
        self.tombstones.range(TimeWindow(watermark.0 + 1)..).map(|(_, window)| window)
    }

    fn add_to_trie(&mut self, id: SlotId) {
        self.value_bytes += self.slots[id].data_len() + VALUE_OVERHEAD_BYTES;
        self.value_trie.insert(id, &mut self.slots, &self.digester);
    }

    fn remove_from_trie(&mut self, id: SlotId) {
        self.value_bytes -= self.slots[id].data_len() + VALUE_OVERHEAD_BYTES;
        self.value_trie.remove(id, &mut self.slots, &self.digester);
    }
}
