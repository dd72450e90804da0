//! Capacity checks; see [`capacity`](super::capacity).

use super::{
    Node,
    capacity::value_size_with_overhead,
    error::WriteError,
    expiry::ExpiryIndex,
    settings::{MAX_KEY_LEN, MAX_VALUE_LEN},
};
use crate::{
    counter,
    store::{EntryId, tombstone_size_with_overhead},
    wire::WireEntry,
};

type Result<T, E = WriteError> = std::result::Result<T, E>;

impl Node {
    /// Rejects a local write that would grow the store beyond 80% of `max_size`. The rest is reserved for
    /// writes that peers accept concurrently.
    pub(super) fn check_value_capacity(&mut self, existing: Option<EntryId>, new_cost: usize) -> Result<()> {
        let used = self.value_bytes();
        let old_cost = existing.map_or(0, |id| self.value_size_with_overhead(id));
        let max_size = self.settings.max_size;
        let free = self.client_value_limit().saturating_sub(used);
        if !self.shortages.values.admit(new_cost.saturating_sub(old_cost), free) {
            return Err(WriteError::Full { used, max_size });
        }
        Ok(())
    }

    pub(super) fn client_value_limit(&self) -> usize {
        self.settings.max_size / 5 * 4
    }

    /// Returns the bytes that a value counts against `max_size` if it has a TTL.
    pub(super) fn max_entry_bytes(key: &[u8], value: &[u8]) -> usize {
        value_size_with_overhead(key, value) + ExpiryIndex::overhead_bytes(true)
    }

    /// Checks that a tombstone for `key` would fit. A value with a TTL eventually needs one too.
    pub(super) fn check_tombstone_capacity(&mut self, key: &[u8]) -> Result<()> {
        if self.caches.evicts_tombstone(key) {
            return Ok(());
        }
        self.check_tombstone_capacity_within(key, self.tombstone_soft_limit())
    }

    pub(super) fn is_short_of_tombstones(&self) -> bool {
        self.store.tombstone_bytes() > self.tombstone_soft_limit() / 2
    }

    pub(super) fn check_tombstone_capacity_within(&mut self, key: &[u8], limit: usize) -> Result<()> {
        let used = self.store.tombstone_bytes() + self.recently_expired.bytes();
        let free = limit.saturating_sub(used);
        if !self.shortages.tombstones.admit(tombstone_size_with_overhead(key), free) {
            let count = self.store.tombstone_count();
            return Err(WriteError::TooManyTombstones { count });
        }
        Ok(())
    }

    /// Returns whether there is room for an entry from a peer, and counts a rejection if not. An entry that
    /// is no larger than the one it replaces always fits. `limit` is in bytes and applies to values only.
    pub(super) fn admit_remote_entry(
        &mut self,
        item: &WireEntry<'_>,
        current: Option<EntryId>,
        limit: usize,
    ) -> bool {
        let (needed, free) = match item.value {
            Some(value) => {
                let old_cost = current.map_or(0, |id| self.value_size_with_overhead(id));
                let new_cost = value_size_with_overhead(item.key, value)
                    + ExpiryIndex::overhead_bytes(item.ttl.is_some());
                (new_cost.saturating_sub(old_cost), limit.saturating_sub(self.value_bytes()))
            }
            None if current.is_some() => return true,
            None => (
                tombstone_size_with_overhead(item.key),
                self.tombstone_hard_limit().saturating_sub(self.store.tombstone_bytes()),
            ),
        };
        let fits = self.shortages.remote_entries.admit(needed, free);
        self.counters.rejected_store_full += u64::from(!fits);
        fits
    }

    /// Returns the bytes that count against `max_size`: values, their keys and per-entry overhead.
    pub fn value_bytes(&self) -> usize {
        self.store.value_bytes() + self.expiry.memory_bytes()
    }

    /// Returns the bytes that an entry counts against `max_size`, which is zero for a tombstone.
    pub(super) fn value_size_with_overhead(&self, id: EntryId) -> usize {
        let entry = self.store.entry(id);
        match id {
            EntryId::Value(_) => {
                value_size_with_overhead(entry.key, entry.value)
                    + ExpiryIndex::overhead_bytes(self.expiry.lease(id).is_some())
            }
            EntryId::Tombstone { .. } => 0,
        }
    }

    /// Returns the total size of tombstones, in bytes, above which deletes from clients are rejected.
    pub(super) fn tombstone_soft_limit(&self) -> usize {
        self.settings.max_size / 5 + self.tombstone_headroom_bytes
    }

    /// Returns the total tombstone size, in bytes, above which tombstones from peers and snapshots are
    /// rejected.
    ///
    /// This is higher than the limit for client deletes. During a partition, each side can fill up to the
    /// client limit, and the tombstones of both must fit afterward.
    pub(super) fn tombstone_hard_limit(&self) -> usize {
        self.settings.max_size.saturating_add(2 * self.tombstone_soft_limit())
    }
}

pub(super) fn check_key_and_value(key: &[u8], value: &[u8]) -> Result<()> {
    match (key.len(), value.len()) {
        (0, _) => Err(WriteError::EmptyKey),
        (length, _) if length > MAX_KEY_LEN => Err(WriteError::KeyTooLarge(length)),
        (_, length) if length > MAX_VALUE_LEN => Err(WriteError::ValueTooLarge(length)),
        _ if counter::is_counter(value) => Err(WriteError::ReservedValue),
        _ => Ok(()),
    }
}
