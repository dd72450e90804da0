//! Values with a TTL; see [`expiry`](super::expiry).

use super::{Node, expired::DEADLINE_TOLERANCE, expiry::Lease, push::PushSource};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::{Now, Timestamp},
    store::EntryId,
    version::Version,
    wire::{Ttl, WireEntry},
};

/// The random step that keeps the versions of simultaneous renewals apart. It equals a quarter of a millisecond.
const MAX_RENEWAL_STEP: u64 = 1 << 14;

/// Expired values get tombstones unless the peers confirm them within this many rounds, plus two per connection.
const MAX_ROUNDS_TO_CONFIRM_EXPIRY: u32 = 60;

impl Node {
    /// Replaces the TTL of an entry that holds `value`. `requested_at` identifies the renewal in acknowledgments.
    pub(super) fn renew(
        &mut self,
        now: Now,
        id: EntryId,
        value: &[u8],
        ttl: Ttl,
        requested_at: Timestamp,
    ) -> Option<EntryId> {
        // No other write can exist for a key that only this node has.
        if self.expiry.lease(id).is_none() || self.store.entry(id).value != value || self.is_local_only(id) {
            return None;
        }
        let version = self.renewed_version(id, requested_at)?;
        let key = self.store.entry(id).key.to_vec();
        let is_unacknowledged = self.is_unacknowledged(id);
        let id = self.store_entry(now, Some(id), &key, version, value, Some(ttl));
        // A renewal alone must not be reissued, because that would undo a deletion.
        if is_unacknowledged {
            self.store.mark_unacknowledged(id);
        }
        self.replication.record_write(requested_at);
        self.enqueue_push(now, id, PushSource::Local(requested_at));
        Some(id)
    }

    /// Returns a version above the value's own and those of its earlier renewals, but below every later write.
    fn renewed_version(&mut self, id: EntryId, requested_at: Timestamp) -> Option<Version> {
        #[cfg(test)]
        if Invariant::RenewalLosesToWrites.is_broken() {
            return None;
        }
        let stored = self.store.entry(id).version;
        // Peers reject older timestamps. Skipping them is safe, because this node has every write of that age.
        let timestamp = stored.timestamp.max(self.tombstone_collector.watermark().window.end());
        let rank = |version: Version| if version.timestamp == timestamp { version.boot_id } else { 0 };
        let age = requested_at.0.saturating_sub(timestamp.0);
        let boot_id = rank(self.client_visible_version(id)).checked_add(age)?.max(rank(stored));
        let boot_id = boot_id.checked_add(self.rng.u64(2..MAX_RENEWAL_STEP))?;
        Some(Version { timestamp, boot_id, ..stored })
    }

    /// Returns whether `item` is the same write as the `current` value, apart from renewals.
    pub(super) fn has_same_origin(&self, current: Option<EntryId>, item: &WireEntry<'_>) -> bool {
        let origin = item.ttl.and_then(|ttl| ttl.original_write).unwrap_or((item.timestamp, item.boot_id));
        let value = current.and_then(|id| self.versioned_value(id));
        item.value.is_some()
            && value.is_some_and(|value| (value.version.timestamp, value.version.boot_id) == origin)
    }

    /// Deletes all values whose TTL has elapsed. Call this before serving a client, because ticks can lag behind.
    pub fn expire_values(&mut self, now: Now) {
        self.expire_some_values(now, usize::MAX);
    }

    pub(super) fn expire_some_values(&mut self, now: Now, max_count: usize) {
        for _ in 0..max_count {
            let Some(id) = self.expiry.first_expired(now) else { return };
            let entry = self.store.entry(id);
            let key = entry.key.to_vec();
            let tombstone = entry.version.to_tombstone();
            // If no peer acknowledged the expired write, peers may still hold an older value. Mark the
            // tombstone as unacknowledged too, so that it is sure to reach them.
            let is_unacknowledged = self.is_unacknowledged(id);
            if self.remove_if_local_only(id) {
                self.change_log.record_deletion(&key, tombstone, true);
            } else if self.store.is_transient(id) && (!is_unacknowledged || self.members.peer_count() == 0) {
                self.remove_without_tombstone(id);
                self.change_log.record_deletion(&key, tombstone, true);
                self.recently_expired.insert(&key, tombstone);
            } else {
                let id = self.store_entry(now, Some(id), &key, tombstone, &[], None);
                if is_unacknowledged {
                    self.store.mark_unacknowledged(id);
                }
            }
        }
    }

    /// Returns the version that clients see for a value. Unlike the stored version, it does not change when
    /// the TTL is renewed.
    pub(super) fn client_visible_version(&self, id: EntryId) -> Version {
        let version = self.store.entry(id).version;
        self.expiry.lease(id).map_or(version, |lease| lease.client_visible_version(version))
    }

    /// If a write only renews the TTL of the current value, returns the timestamp and boot ID of the write
    /// that first stored that value.
    pub(super) fn original_write_if_renewal(
        &self,
        current: Option<EntryId>,
        value: &[u8],
        ttl: Ttl,
    ) -> Option<(Timestamp, u64)> {
        let id = current.filter(|id| matches!(id, EntryId::Value(_)))?;
        let entry = self.store.entry(id);
        // A renewal names the write that first stored the value. If that write is newer than the stored
        // entry, the key was deleted or changed in between, and the stored entry is not the one being
        // renewed.
        let is_recreated = ttl
            .original_write
            .is_some_and(|origin| origin > (entry.version.timestamp, entry.version.boot_id));
        let visible = self.client_visible_version(id);
        (entry.value == value && !is_recreated).then_some((visible.timestamp, visible.boot_id))
    }

    /// Makes a value expire within `ttl`, unless it already expires sooner.
    pub(super) fn cap_entry_ttl(&mut self, now: Now, id: EntryId, ttl: Ttl) {
        let lease = Lease::new(now, Ttl { original_write: None, ..ttl }, self.client_visible_version(id));
        if self.expiry.entry_outlives_lease(id, lease) {
            self.expiry.set(id, Some(lease));
        }
    }
}

/// Expiry without lasting tombstones; see [`expired`](super::expired).
impl Node {
    /// Returns whether every earlier value of a key is known to expire by the end of `lease`.
    pub(super) fn hides_no_lasting_entry(&self, current: Option<EntryId>, lease: Lease) -> bool {
        self.startup.is_synced()
            && current.is_none_or(|id| {
                self.store.is_transient(id)
                    && !self.expiry.entry_outlives_lease(id, lease.extended_by(DEADLINE_TOLERANCE))
            })
    }

    /// Returns whether a peer's value has expired here, or was replaced by one that has. Unless the peer's copy
    /// is about to expire too, the group gets a tombstone.
    pub(super) fn reject_if_expired(&mut self, now: Now, item: &WireEntry<'_>) -> bool {
        let Some(tombstone) = self.recently_expired.get(item.key) else { return false };
        if item.value.is_none() || Version::for_tombstone(item.timestamp, item.boot_id) > tombstone {
            return false;
        }
        if item.ttl.and_then(|ttl| ttl.remaining).is_none_or(|remaining| remaining > DEADLINE_TOLERANCE)
            && let Some(id) = self.keep_tombstone(item.key, tombstone)
        {
            self.enqueue_push(now, id, PushSource::Local(tombstone.timestamp));
        }
        true
    }

    /// Stores the tombstone of an expired value, unless the key has been written since.
    pub(super) fn keep_tombstone(&mut self, key: &[u8], tombstone: Version) -> Option<EntryId> {
        if self.caches.is_evicted(key, tombstone.timestamp, false) {
            return None;
        }
        self.caches.record_entry(key, true, false);
        let current = self.store.find(key);
        let is_newest = current.is_none_or(|id| self.store.entry(id).version < tombstone);
        is_newest.then(|| self.store.replace(current, key, tombstone, &[]))
    }

    /// Forgets the expired values that every connected peer has confirmed, provided that no member is failing.
    pub(super) fn review_expired(&mut self, now: Now) {
        let is_fully_connected = self.outbound_addresses().count() >= self.members.target_connection_count();
        if let Some(sealed) = &mut self.recently_expired.sealed {
            let failing = self.members.failing_addresses();
            let is_confirmed = self.connections.values().all(|connection| {
                let progress = connection.peer_boot_id.and_then(|peer| self.replication.peer_progress(peer));
                progress.is_some_and(|progress| progress.replicated_up_to > sealed.clock)
            });
            let age = now.monotonic.saturating_sub(sealed.sealed_at);
            let max_rounds = MAX_ROUNDS_TO_CONFIRM_EXPIRY + 2 * self.connections.len() as u32;
            sealed.is_overdue |= age > self.timings.round_interval * max_rounds;
            let has_expired_on_peers = age > DEADLINE_TOLERANCE || self.connections.is_empty();
            if is_confirmed && is_fully_connected && failing.is_empty() && has_expired_on_peers {
                self.recently_expired.sealed = None;
            }
            // In a large group, a member that has recovered would otherwise not be dialed for a long time.
            self.dial_urgently(now, failing);
        }
        self.recently_expired.seal(now.monotonic, self.clock.read(now));
    }
}
