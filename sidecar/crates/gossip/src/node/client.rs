//! The client API: local reads, writes and watches.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    Node,
    admission::check_key_and_value,
    capacity::value_size_with_overhead,
    counters::CounterUpdate,
    error::WriteError,
    expiry::ExpiryIndex,
    local::{
        ChangeSet, KeyChange, KeyInfo, KeyPage, RevisionTooOld, VersionedValue, WriteCondition, WriteReceipt,
    },
    push::PushSource,
    settings::MAX_KEY_LEN,
};
use crate::{
    clock::Now,
    counter::{self, Counter},
    database,
    store::{EntryId, PinnedValue, TimeWindow},
    version::Version,
    wire::Ttl,
};

impl Node {
    pub fn get(&self, key: &[u8]) -> Option<VersionedValue<'_>> {
        self.versioned_value(self.store.find_value(key)?)
    }

    /// Returns a handle through which the current value of `key` stays readable after the key changes.
    pub fn pin(&self, key: &[u8]) -> Option<PinnedValue> {
        self.store.pin(key)
    }

    /// Returns a pinned value, or `None` if it was dropped because too many pinned values were replaced.
    pub fn read_pinned(&self, pin: &PinnedValue) -> Option<&[u8]> {
        self.store.read_pinned(pin).map(counter::visible_bytes)
    }

    /// Returns the time until the value of `key` expires, or `None` if there is no value with a TTL.
    pub fn remaining_ttl(&self, now: Now, key: &[u8]) -> Option<Duration> {
        self.expiry.lease(self.store.find_value(key)?)?.to_ttl(now).remaining
    }

    /// Writes a value. Concurrent writes are resolved by last-writer-wins: every node keeps the one with the
    /// higher timestamp.
    pub fn put(
        &mut self,
        now: Now,
        key: &[u8],
        value: &[u8],
        condition: WriteCondition<'_>,
    ) -> Result<WriteReceipt, WriteError> {
        self.put_with_ttl(now, key, value, condition, None)
    }

    /// Writes a value that expires on all nodes after `ttl` unless it is written again. Writing the same
    /// bytes again with a TTL is a renewal: it only moves the expiry time, does not wake watchers, and loses
    /// to any write or deletion that this node has not received yet.
    pub fn put_with_ttl(
        &mut self,
        now: Now,
        key: &[u8],
        value: &[u8],
        condition: WriteCondition<'_>,
        ttl: Option<Duration>,
    ) -> Result<WriteReceipt, WriteError> {
        let written = self.write_value(now, key, value, condition, ttl);
        if let Err(WriteError::Full { .. } | WriteError::ValueTooLarge(_)) = written {
            self.invalidate_cached_value(now, key);
        }
        written
    }

    #[inline]
    pub(super) fn write_value(
        &mut self,
        now: Now,
        key: &[u8],
        value: &[u8],
        condition: WriteCondition<'_>,
        ttl: Option<Duration>,
    ) -> Result<WriteReceipt, WriteError> {
        check_key_and_value(key, value)?;
        self.make_room(now, Self::max_entry_bytes(key, value));
        let existing = self.store.find(key);
        let current = existing.and_then(|id| self.versioned_value(id)).map(|value| value.version);
        condition.check(current)?;
        self.check_value_capacity(
            existing,
            value_size_with_overhead(key, value) + ExpiryIndex::overhead_bytes(ttl.is_some()),
        )?;
        if ttl.is_some() && current.is_none() && !self.is_standalone() {
            self.check_tombstone_capacity(key)?;
        }
        let hash = self.store.digester.hash(value);
        let version = Version::for_value(self.clock.next_timestamp(now), self.settings.boot_id, hash);
        let ttl = ttl.map(Ttl::new);
        let renewed =
            existing.zip(ttl).and_then(|(id, ttl)| self.renew(now, id, value, ttl, version.timestamp));
        let id = renewed.unwrap_or_else(|| self.apply_local_write(now, existing, key, version, value, ttl));
        Ok(WriteReceipt {
            created: current.is_none(),
            version,
            client_visible_version: self.client_visible_version(id),
        })
    }

    /// Writes all of the key-value pairs, or none of them.
    pub fn put_all(&mut self, now: Now, pairs: &[[&[u8]; 2]]) -> Result<(), WriteError> {
        let pairs: BTreeMap<&[u8], &[u8]> = pairs.iter().map(|[key, value]| (*key, *value)).collect();
        if let Err(error) = self.reserve_all(now, &pairs) {
            pairs.keys().for_each(|key| self.invalidate_cached_value(now, key));
            return Err(error);
        }
        pairs.iter().try_for_each(|(key, value)| self.put(now, key, value, WriteCondition::Always).map(drop))
    }

    fn reserve_all(&mut self, now: Now, pairs: &BTreeMap<&[u8], &[u8]>) -> Result<(), WriteError> {
        pairs.iter().try_for_each(|(key, value)| check_key_and_value(key, value))?;
        self.make_room(now, pairs.iter().map(|(key, value)| Self::max_entry_bytes(key, value)).sum());
        let mut growth = 0;
        for (key, value) in pairs {
            let old_cost = self.store.find_value(key).map_or(0, |id| self.value_size_with_overhead(id));
            growth += value_size_with_overhead(key, value).saturating_sub(old_cost);
        }
        self.check_value_capacity(None, growth)
    }

    /// Sets or removes the TTL of a key, if it has a value.
    pub fn set_ttl(&mut self, now: Now, key: &[u8], ttl: Option<Duration>) -> Result<(), WriteError> {
        let Some(id) = self.store.find_value(key) else { return Ok(()) };
        let adds_ttl = ttl.is_some() && self.expiry.lease(id).is_none();
        let value = self.store.entry(id).value.to_vec();
        let Some(mut counter) = Counter::decode(&value) else {
            return self.put_with_ttl(now, key, &value, WriteCondition::Always, ttl).map(drop);
        };
        let clock = self.clock.next_timestamp(now);
        counter.ttl_set_at = clock;
        // The first TTL counts as a write, so that its expiry also removes the copies that never got it.
        let timestamp = if adds_ttl { clock } else { self.store.entry(id).version.timestamp };
        let update = CounterUpdate { value: counter.encode(), timestamp, clock, ttl: ttl.map(Ttl::new) };
        self.write_counter(now, Some(id), key, &update);
        Ok(())
    }

    /// Deletes a key, even if it has no value here, because an earlier write may still be on its way. Returns
    /// `None` if there is nothing to replicate. Succeeds even if the size limit for values has been reached.
    pub fn delete(
        &mut self,
        now: Now,
        key: &[u8],
        condition: WriteCondition<'_>,
    ) -> Result<Option<WriteReceipt>, WriteError> {
        self.make_room(now, 0);
        let existing = self.store.find(key);
        let current = existing.and_then(|id| self.versioned_value(id)).map(|value| value.version);
        condition.check(current)?;
        if current.is_none() && (self.is_standalone() || !(1..=MAX_KEY_LEN).contains(&key.len())) {
            return Ok(None);
        }
        if existing.is_none() && self.is_short_of_tombstones() && !self.caches.evicts_tombstone(key) {
            return self.delete_missing_key(now, key).map(|()| None);
        }
        let adds_tombstone = existing.is_none_or(|id| current.is_some() && !self.is_local_only(id));
        if adds_tombstone {
            self.check_tombstone_capacity(key)?;
        }
        let version = Version::for_tombstone(self.clock.next_timestamp(now), self.settings.boot_id);
        if existing.is_some_and(|id| self.remove_if_local_only(id)) {
            self.change_log.record_deletion(key, version, true);
        } else {
            self.apply_local_write(now, existing, key, version, &[], None);
        }
        Ok(Some(WriteReceipt { created: false, version, client_visible_version: version }))
    }

    /// Deletes a key that this node has never seen, without a lasting tombstone. Like an expired value, it gets
    /// one only if a peer turns out to have the key, or cannot confirm that it has not.
    fn delete_missing_key(&mut self, now: Now, key: &[u8]) -> Result<(), WriteError> {
        self.check_tombstone_capacity_within(key, self.tombstone_soft_limit() / 4 * 3)?;
        let version = Version::for_tombstone(self.clock.next_timestamp(now), self.settings.boot_id);
        self.recently_expired.insert(key, version);
        Ok(())
    }

    /// Lists up to `limit` keys that start with `prefix` and sort after `after`, in byte order. Only an
    /// [encoded](database) prefix matches encoded keys.
    pub fn list_keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> KeyPage {
        let mut page = KeyPage::default();
        // A key can equal the prefix. That key sorts before all other keys with the prefix.
        if after.is_none_or(|after| after < prefix)
            && let Some(value) = self.get(prefix)
        {
            page.keys.push(KeyInfo { key: prefix.to_vec(), version: value.version, size: value.bytes.len() });
        }
        let start = after.map_or(prefix, |after| after.max(prefix));
        let hides_encoded = !database::is_encoded(prefix);
        let is_visible = |id: &EntryId| !(hides_encoded && database::is_encoded(self.store.entry(*id).key));
        let mut ids = self.store.values_after(Some(start));
        while let Some(id) = ids.next() {
            if !is_visible(&id) {
                ids = self.store.values_after(Some(database::AFTER_ENCODED_KEYS));
                continue;
            }
            let entry = self.store.entry(id);
            if !entry.key.starts_with(prefix) {
                break;
            }
            if page.keys.len() >= limit {
                page.next_cursor = Some(page.keys.last().map_or(start, |last| &last.key).to_vec());
                break;
            }
            page.keys.push(KeyInfo {
                key: entry.key.to_vec(),
                version: self.client_visible_version(id),
                size: counter::visible_bytes(entry.value).len(),
            });
        }
        page
    }

    /// Iterates in byte order over the keys that start with `prefix`, including encoded ones.
    pub fn keys_with_prefix(&self, prefix: &[u8]) -> impl Iterator<Item = &[u8]> {
        let ids = self.store.find_value(prefix).into_iter().chain(self.store.values_after(Some(prefix)));
        ids.map(|id| self.store.entry(id).key).take_while(move |key| key.starts_with(prefix))
    }

    /// Iterates over the keys that have a TTL.
    pub fn expiring_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.expiry.entries().map(|id| self.store.entry(id).key)
    }

    /// Returns a batch of keys, and the cursor of the next one. A scan starts and ends with cursor 0, and visits
    /// each key once. Cursors have 48 bits, so that they survive conversion to floating point.
    pub fn scan_keys(&self, cursor: u64) -> (impl Iterator<Item = &[u8]>, u64) {
        let (ids, next) = self.store.scan_from(cursor << 16, TimeWindow::MAX);
        (ids.into_iter().map(|id| self.store.entry(id).key), next.map_or(0, |hash| hash.div_ceil(1 << 16)))
    }

    /// Counts the keys that have a value, which excludes the members of collections.
    pub fn key_count(&self) -> usize {
        let collections = self.store.generations.sizes.values();
        self.store.value_count() - collections.map(|size| size.members + size.removed_members).sum::<usize>()
    }

    /// Returns a counter that increases with every local or replicated change. It is only meaningful for this
    /// run of this node.
    pub fn revision(&self) -> u64 {
        self.history.revision()
    }

    /// Keeps a separate change log for `prefix`, so that changes to other keys cannot evict its history. Call
    /// this on every client poll, because the log is dropped a few minutes after the last call.
    pub fn watch_prefix(&mut self, now: Now, prefix: &[u8]) {
        self.history.watch_prefix(now.monotonic, prefix);
    }

    /// Returns the keys that changed after revision `since`, possibly with duplicates, or `None` if the
    /// history no longer reaches back that far.
    pub fn keys_changed_since(&self, since: u64) -> Option<impl Iterator<Item = &[u8]>> {
        Some(self.history.changes_since(since, b"")?.map(|(_, key)| key))
    }

    /// Returns up to `limit` changes under `prefix` after revision `since`.
    pub fn changes(&self, since: u64, prefix: &[u8], limit: usize) -> Result<ChangeSet, RevisionTooOld> {
        let current = self.history.revision();
        let history =
            self.history.changes_since(since, prefix).ok_or(RevisionTooOld { current_revision: current })?;
        let mut result = ChangeSet { revision: current, changes: Vec::new() };
        let mut seen = BTreeSet::new();
        for (revision, key) in history {
            if database::is_encoded(key) || !seen.insert(key) {
                continue;
            }
            if result.changes.len() == limit {
                result.revision = revision - 1;
                break;
            }
            result
                .changes
                .push(KeyChange { key: key.to_vec(), version: self.get(key).map(|value| value.version) });
        }
        Ok(result)
    }

    /// Returns the value of an entry, or `None` for a tombstone.
    pub(super) fn versioned_value(&self, id: EntryId) -> Option<VersionedValue<'_>> {
        let entry = self.store.entry(id);
        (!entry.version.is_tombstone()).then(|| VersionedValue {
            bytes: counter::visible_bytes(entry.value),
            version: self.client_visible_version(id),
        })
    }

    /// Stores a local write and queues it for pushing. `current` is the key's existing entry.
    pub(super) fn apply_local_write(
        &mut self,
        now: Now,
        current: Option<EntryId>,
        key: &[u8],
        version: Version,
        value: &[u8],
        ttl: Option<Ttl>,
    ) -> EntryId {
        let is_unshared = self.is_standalone() && current.is_none_or(|id| self.store.is_local_only(id));
        let id = self.store_entry(now, current, key, version, value, ttl);
        self.store.mark_unacknowledged(id);
        self.replication.record_write(version.timestamp);
        if is_unshared {
            self.store.mark_local_only(id);
        }
        if !self.is_standalone() {
            self.enqueue_push(now, id, PushSource::Local(version.timestamp));
        }
        id
    }
}
