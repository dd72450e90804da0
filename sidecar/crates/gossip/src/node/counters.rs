//! Counters; see [`counter`].

use super::{
    Node, admission::check_key_and_value, capacity::value_size_with_overhead, error::WriteError,
    expiry::ExpiryIndex, merge::MergeOutcome, push::PushSource, settings::MAX_VALUE_LEN,
};
use crate::{
    clock::{Now, Timestamp},
    counter::{self, Counter, parse_integer},
    store::{EntryId, TimeWindow},
    version::Version,
    wire::{Ttl, WireEntry},
};

/// A client's change to a counter.
pub(super) struct CounterUpdate {
    pub(super) value: Vec<u8>,
    /// The change loses to writes and deletions after this time.
    pub(super) timestamp: Timestamp,
    /// Identifies the change in acknowledgments.
    pub(super) clock: Timestamp,
    pub(super) ttl: Option<Ttl>,
}

impl Node {
    /// Adds to the integer in `key`, or to 0, and returns the total that this node knows. Concurrent increments
    /// add up. They keep the key's TTL, and lose to a concurrent write or deletion.
    pub fn increment(&mut self, now: Now, key: &[u8], amount: i64) -> Result<i64, WriteError> {
        check_key_and_value(key, &[])?;
        self.make_room(now, Self::max_entry_bytes(key, &[0; counter::MAX_GROWTH_BYTES]));
        let existing = self.store.find(key);
        let current =
            existing.filter(|id| matches!(id, EntryId::Value(_))).map(|id| self.store.entry(id).value);
        let number = current
            .map(counter::visible_bytes)
            .map_or(Some(0), parse_integer)
            .ok_or(WriteError::NotAnInteger)?;
        let total = number.checked_add(amount).ok_or(WriteError::Overflow)?;
        let ttl = existing.and_then(|id| self.counter_ttl(now, id));
        // Most new counters get a TTL next. Rejecting that instead would leave them in place forever.
        let is_new = current.is_none();
        let overhead =
            value_size_with_overhead(key, &[]) + ExpiryIndex::overhead_bytes(ttl.is_some() || is_new);
        let clock = self.clock.next_timestamp(now);
        let is_unshared = existing.map_or(self.is_standalone(), |id| self.is_local_only(id));
        let loaded = (!is_unshared).then(|| self.load_counter(existing, key, number, clock));
        if let Some((mut counter, timestamp)) = loaded
            && counter.share_count() < counter::MAX_SHARES
        {
            counter.add(amount, self.share_ids.use_at(clock, self.settings.boot_id), timestamp, clock);
            let value = counter.encode();
            self.check_value_capacity(existing, overhead + value.len())?;
            if existing.is_none() {
                self.check_tombstone_capacity(key)?;
            }
            self.write_counter(now, existing, key, &CounterUpdate { value, timestamp, clock, ttl });
        } else {
            let mut digits = itoa::Buffer::new();
            let value = digits.format(total).as_bytes();
            self.check_value_capacity(existing, overhead + value.len())?;
            let version = Version::for_value(clock, self.settings.boot_id, self.store.digester.hash(value));
            self.apply_local_write(now, existing, key, version, value, ttl);
        }
        Ok(total)
    }

    /// Returns the counter of a key whose value is `number`, and the timestamp for its next increment.
    fn load_counter(
        &self,
        existing: Option<EntryId>,
        key: &[u8],
        number: i64,
        clock: Timestamp,
    ) -> (Counter, Timestamp) {
        let Some(id @ EntryId::Value(_)) = existing else {
            let tombstone =
                existing.map(|id| self.store.entry(id).version).max(self.recently_expired.get(key));
            let collected = Timestamp(self.tombstone_collector.watermark().window.end().0 - 1);
            return (Counter::new(tombstone.map_or(collected, |version| version.timestamp)), clock);
        };
        let entry = self.store.entry(id);
        match Counter::decode(entry.value) {
            Some(counter) => (counter, entry.version.timestamp),
            // The next timestamp puts the counter above all renewals of the number.
            None => (
                Counter::from_number(number, self.client_visible_version(id)),
                Timestamp(entry.version.timestamp.0 + 1),
            ),
        }
    }

    pub(super) fn write_counter(
        &mut self,
        now: Now,
        current: Option<EntryId>,
        key: &[u8],
        update: &CounterUpdate,
    ) {
        let CounterUpdate { ref value, timestamp, clock, ttl } = *update;
        let stored = current.map_or(Version::NONE, |id| self.store.entry(id).version);
        let timestamp = timestamp.max(self.tombstone_collector.watermark().window.end());
        let mut version = stored.successor(timestamp, self.store.digester.hash(value));
        // As with renewals, a later change must beat the expiry of an earlier one.
        version.boot_id = version.boot_id.max(clock.0.saturating_sub(timestamp.0));
        let is_unacknowledged = timestamp == clock || current.is_some_and(|id| self.is_unacknowledged(id));
        let hides_nothing = self.startup.is_synced()
            && current.is_none_or(|id| self.store.is_transient(id) && self.expiry.lease(id).is_none());
        let id = self.store_entry(now, current, key, version, value, ttl);
        if hides_nothing {
            self.store.set_transient(id, true);
        }
        if is_unacknowledged {
            self.store.mark_unacknowledged(id);
        }
        self.replication.record_write(clock);
        self.enqueue_push(now, id, PushSource::Local(clock));
    }

    /// Joins a peer's counter with the local one. Returns `None` if the higher version wins instead.
    pub(super) fn merge_counter(
        &mut self,
        now: Now,
        item: &WireEntry<'_>,
        watermark: TimeWindow,
    ) -> Option<MergeOutcome> {
        let remote = Counter::decode(item.value?)?;
        let id = self.store.find_value(item.key)?;
        let local =
            Counter::decode(self.store.entry(id).value).or_else(|| self.unseen_number(id, item, &remote))?;
        let joined = local.join(&remote);
        let value = Some(joined.encode()).filter(|value| value.len() <= MAX_VALUE_LEN)?;
        let stored = self.store.entry(id).version;
        let newest = stored.max(self.wire_entry_version(item));
        let hash = self.store.digester.hash(&value);
        let is_new = hash != newest.content_hash;
        let version = if is_new { newest.successor(watermark.end(), hash) } else { newest };
        if version == stored {
            return Some(MergeOutcome::AlreadyKnown);
        }
        // Prefer the local deadline, because each hop would add its transit time.
        let ttl = match joined.ttl_set_at == local.ttl_set_at {
            true => self.counter_ttl(now, id),
            false => item.ttl.map(|ttl| Ttl { original_write: None, ..ttl }),
        };
        let entry = WireEntry { value: Some(&value), ttl, ..*item };
        if !self.admit_remote_entry(&entry, Some(id), self.settings.max_size) {
            return Some(MergeOutcome::StoreFull);
        }
        self.clock.observe(now, item.timestamp);
        self.store_entry(now, Some(id), item.key, version, &value, ttl);
        if !is_new {
            return Some(MergeOutcome::Applied);
        }
        let clock = self.clock.next_timestamp(now);
        self.enqueue_push(now, id, PushSource::Local(clock));
        // A round counts a write as delivered if the peer has a higher version, but this one lacks increments.
        if self.share_ids.in_use().is_some_and(|id| joined.sequence_of(id) > remote.sequence_of(id)) {
            self.replication.record_write(clock);
            if self.is_leaving() {
                self.leave_started_at = Some(clock);
            }
        }
        Some(MergeOutcome::Joined)
    }

    /// Converts a local number that `remote` would replace, although its node had not seen that write.
    fn unseen_number(&self, id: EntryId, item: &WireEntry<'_>, remote: &Counter) -> Option<Counter> {
        let entry = self.store.entry(id);
        let local = Counter::from_number(parse_integer(entry.value)?, self.client_visible_version(id));
        (entry.version < self.wire_entry_version(item) && local.reset_at > remote.reset_at).then_some(local)
    }

    /// Returns the TTL with which a new state of a counter keeps the entry's deadline.
    pub(super) fn counter_ttl(&self, now: Now, id: EntryId) -> Option<Ttl> {
        self.expiry.lease(id).map(|lease| Ttl { original_write: None, ..lease.to_ttl(now) })
    }
}
