//! Merging of remote entries. The higher version wins, regardless of arrival order.

use super::{Node, expiry::Lease};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::Now,
    store::{EntryId, TimeWindow},
    version::Version,
    wire::{Ttl, WireEntry},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MergeOutcome {
    Applied,
    /// Two states of a counter resulted in a third, which is queued for pushing.
    Joined,
    /// This node already has the same or a newer version.
    AlreadyKnown,
    /// The entry was rejected because it is at or below the low watermark. Tombstones of that age may be
    /// gone, so accepting it could resurrect a deleted key.
    BelowWatermark,
    StoreFull,
}

impl Node {
    /// Merges an entry that a peer pushed or uploaded, or that was read from a snapshot.
    pub(super) fn merge(&mut self, now: Now, item: &WireEntry<'_>) -> MergeOutcome {
        let Some(item) = &self.screen_remote_entry(now, item) else { return MergeOutcome::AlreadyKnown };
        if let Some(outcome) = self.merge_counter(now, item, self.tombstone_collector.watermark().window) {
            return outcome;
        }
        let window = TimeWindow::containing(item.timestamp);
        let current = self.store.find(item.key);
        // The low watermark can pass a renewal that is on its way. Renewing a value cannot resurrect it.
        let is_renewal = self.has_same_origin(current, item);
        if window <= self.tombstone_collector.watermark().window && !is_renewal {
            return MergeOutcome::BelowWatermark;
        }
        if self.reject_if_expired(now, item) {
            return MergeOutcome::AlreadyKnown;
        }
        let item = &item.tombstone_if_expired();
        let version = self.wire_entry_version(item);
        let is_known = current.is_some_and(|id| self.store.entry(id).version >= version);
        #[cfg(test)]
        let is_known = match current {
            Some(id) if Invariant::HigherVersionWins.is_broken() => {
                self.store.entry(id).version.content_hash >= version.content_hash
            }
            _ => is_known,
        };
        if is_known {
            if let Some(id) = current.filter(|id| self.store.entry(*id).version == version)
                && let Some(ttl) = item.ttl
            {
                self.expiry.keep_earliest_original_write(id, ttl);
            }
            return MergeOutcome::AlreadyKnown;
        }
        if !self.admit_remote_entry(item, current, self.settings.max_size) {
            return MergeOutcome::StoreFull;
        }
        if !is_renewal {
            self.rounds.record_concurrent_merge(window);
        }
        self.restart_standalone_timer(now);
        self.clock.observe(now, item.timestamp);
        let id = self.store_entry(now, current, item.key, version, item.value.unwrap_or_default(), item.ttl);
        self.track_entry_if_arrived_late(now, id);
        MergeOutcome::Applied
    }

    pub(super) fn wire_entry_version(&self, item: &WireEntry<'_>) -> Version {
        match item.value {
            Some(value) => Version::for_value(item.timestamp, item.boot_id, self.store.digester.hash(value)),
            None => Version::for_tombstone(item.timestamp, item.boot_id),
        }
    }

    /// Stores a write, replacing the key's `current` entry. Notifies watchers unless the write only renews
    /// the TTL.
    pub(super) fn store_entry(
        &mut self,
        now: Now,
        current: Option<EntryId>,
        key: &[u8],
        version: Version,
        value: &[u8],
        ttl: Option<Ttl>,
    ) -> EntryId {
        self.record_undo(current, key, version);
        let ttl = ttl.filter(|_| !version.is_tombstone());
        let renewed = ttl.and_then(|ttl| self.original_write_if_renewal(current, value, ttl));
        // A TTL renewal keeps the client-visible version of the write that first stored the value. Prefer the
        // writer's record of that write to the local one, so that all nodes report the same version.
        let origin = ttl.and_then(|ttl| ttl.original_write).or(renewed);
        let lease = ttl.map(|ttl| Lease::new(now, Ttl { original_write: origin, ..ttl }, version));
        let is_transient = lease.is_some_and(|lease| self.hides_no_lasting_entry(current, lease));
        let repeats_expiry =
            current.is_none() && version.is_tombstone() && self.recently_expired.get(key).is_some();
        if renewed.is_none() && !repeats_expiry {
            self.history.record_change(key);
        }
        if version.is_tombstone() {
            self.change_log.record_deletion(key, version, false);
            current.into_iter().for_each(|id| self.record_removal(id));
        }
        if let Some(id) = current {
            if let Some(lease) = lease.filter(|lease| self.expiry.entry_outlives_lease(id, *lease)) {
                self.change_log.record_earlier_expiry(key, version, self.is_local_only(id), lease);
            }
            self.expiry.clear(id);
        }
        self.caches.record_entry(key, version.is_tombstone(), lease.is_some());
        self.folding.record_value(value);
        let id = self.store.replace(current, key, version, value);
        // Without peers, a deletion leaves no tombstone that would keep a replayed value out.
        if !self.is_standalone() {
            self.change_log.record_value(id);
        }
        if lease.is_some() {
            self.expiry.set(id, lease);
        }
        if is_transient {
            self.store.set_transient(id, true);
        }
        id
    }

    /// Returns an entry in the form that is sent to peers.
    pub(super) fn wire_entry(&self, now: Now, id: EntryId) -> WireEntry<'_> {
        let ttl = self.expiry.lease(id).map(|lease| lease.to_ttl(now));
        if ttl.is_none() {
            // The copy would outlive any TTL that the value gets later.
            self.store.set_transient(id, false);
        }
        WireEntry { ttl, ..self.store.entry(id).into() }
    }

    /// Returns whether this entry may never have reached the other nodes. If a peer lacks such an entry, that
    /// does not prove that the key was deleted.
    pub(super) fn may_be_unreplicated(&self, id: EntryId) -> bool {
        // An entry that arrived late counts as unreplicated only if it has no TTL. Other nodes may lack an
        // entry with a TTL simply because it expired there.
        let is_late = || self.replication.arrived_late(id, self.store.entry(id).version.timestamp);
        self.is_unacknowledged(id) || self.expiry.lease(id).is_none() && is_late()
    }

    /// Remembers an entry that arrived long after it was written. The other nodes may stop accepting entries
    /// of that age before this one reaches them.
    pub(super) fn track_entry_if_arrived_late(&mut self, now: Now, id: EntryId) {
        let timestamp = self.store.entry(id).version.timestamp;
        if timestamp <= self.tombstone_collector.clock_before_watermark_lag()
            && self.expiry.lease(id).is_none()
        {
            self.replication.record_late_entry(id, timestamp, now.monotonic);
        }
    }

    /// Writes an unreplicated entry again with a new timestamp. Peers would reject the old timestamp as too
    /// old, because it is at or below the low watermark.
    pub(super) fn reissue_with_new_timestamp(&mut self, now: Now, id: EntryId) {
        let entry = self.store.entry(id);
        let key = entry.key.to_vec();
        let value = entry.value.to_vec();
        let version = entry.version;
        let ttl = self.wire_entry(now, id).ttl;
        let timestamp = self.clock.next_timestamp(now);
        self.counters.retimestamped_entries += 1;
        self.apply_local_write(now, Some(id), &key, Version { timestamp, ..version }, &value, ttl);
    }
}
