//! Evicts the oldest entries of caches; see [`cache`](super::cache).

use super::{Node, cache::horizon_key, settings::MAX_KEY_LEN};
use crate::{
    clock::{Now, Timestamp},
    database::{self, DATABASE_COUNT},
    store::{EntryId, tombstone_size_with_overhead},
    version::Version,
    wire::WireEntry,
};

/// An eviction visits the whole cache, so it frees one part in this many of the store at a time.
const EVICTION_STEPS: usize = 16;

/// An entry's timestamp, database and size.
type Victim = (Timestamp, u8, u32);

impl Node {
    pub fn has_caches(&self) -> bool {
        self.caches.is_any_declared()
    }

    pub fn is_cache(&self, database: u8) -> bool {
        self.caches.is_declared(database)
    }

    /// Sets the databases from which this node evicts when it needs room.
    pub fn set_cache_databases(&mut self, databases: &[u8]) {
        self.caches.declare(databases);
    }

    /// Evicts until a client's write of `bytes` fits, if possible. This invalidates entry IDs.
    pub(super) fn make_room(&mut self, now: Now, bytes: usize) {
        self.make_room_within(now, bytes, self.client_value_limit());
    }

    /// Makes room for a peer's entry, and returns what to merge in its place, if anything.
    pub(super) fn screen_remote_entry<'a>(
        &mut self,
        now: Now,
        item: &WireEntry<'a>,
    ) -> Option<WireEntry<'a>> {
        self.apply_changed_horizons(now);
        if self.is_dropped_member(item.key) {
            return None;
        }
        let bytes = item.value.map_or(0, |value| Self::max_entry_bytes(item.key, value));
        self.make_room_within(now, bytes, self.settings.max_size);
        if !self.caches.is_evicted(item.key, item.timestamp, item.ttl.is_some()) {
            return Some(*item);
        }
        // In database 0, the evicted value may have replaced a permanent one.
        self.store.find_value(item.key).map(|_| WireEntry { value: None, ttl: None, ..*item })
    }

    /// Deletes a cached value whose replacement was rejected. Applications ignore such errors, and would keep
    /// reading the outdated value.
    pub fn invalidate_cached_value(&mut self, now: Now, key: &[u8]) {
        let current = self.store.find(key);
        let has_ttl = current.is_some_and(|id| self.expiry.lease(id).is_some());
        if key.len() <= MAX_KEY_LEN && self.caches.evicting_database(key, has_ttl).is_some() {
            let version = Version::for_tombstone(self.clock.next_timestamp(now), self.settings.boot_id);
            self.apply_local_write(now, current, key, version, &[], None);
        }
    }

    /// Adopts the stored horizons that are higher than this node's, and replaces those that are lower.
    pub(super) fn apply_changed_horizons(&mut self, now: Now) {
        if !self.caches.has_changed_horizons {
            return;
        }
        for number in 0..DATABASE_COUNT {
            let key = horizon_key(number);
            let stored = self.get(&key).and_then(|value| value.bytes.try_into().ok());
            let stored = Timestamp(stored.map_or(0, u64::from_le_bytes)).min(Timestamp::MAX);
            if self.caches.raise_horizon(number, stored) {
                self.drop_evicted_entries(now, number);
            } else if stored < self.caches.horizon(number) {
                self.publish_horizon(now, number);
            }
        }
        self.caches.has_changed_horizons = false;
    }

    fn make_room_within(&mut self, now: Now, bytes: usize, limit: usize) {
        self.drop_orphans_for_room(now, bytes, limit);
        if !self.caches.is_any_declared() {
            return;
        }
        self.apply_changed_horizons(now);
        let needed = self.value_bytes() + bytes;
        if needed > limit && self.caches.may_have_values {
            let target = self.client_value_limit() / EVICTION_STEPS * (EVICTION_STEPS - 1);
            let declared = (0..DATABASE_COUNT).filter(|number| self.caches.is_declared(*number));
            let values =
                declared.flat_map(|number| self.evictable_values(number).map(move |id| (number, id)));
            let victims = values.map(|(number, id)| {
                (
                    self.store.entry(id).version.timestamp,
                    number,
                    u32::try_from(self.evicted_size(id)).unwrap_or(u32::MAX),
                )
            });
            let victims: Vec<Victim> = victims.collect();
            self.caches.may_have_values = !victims.is_empty();
            self.evict_oldest(now, victims, needed - target);
            self.drop_orphans_for_room(now, bytes, target);
        }
        let tombstone_share = self.tombstone_soft_limit() / 4;
        if self.caches.max_tombstone_bytes > tombstone_share {
            let victims = self.store.tombstones().filter_map(|(id, key)| {
                let number = self.caches.evicting_database(key, false)?;
                Some((self.store.timestamp(id), number, tombstone_size_with_overhead(key) as u32))
            });
            let victims: Vec<Victim> = victims.collect();
            let used: usize = victims.iter().map(|(.., size)| *size as usize).sum();
            let target = tombstone_share / 4 * 3;
            self.evict_oldest(now, victims, used.saturating_sub(target));
            self.caches.max_tombstone_bytes = used.min(target);
        }
    }

    /// Raises the horizons past the oldest `victims` that add up to `bytes`.
    fn evict_oldest(&mut self, now: Now, mut victims: Vec<Victim>, mut bytes: usize) {
        victims.sort_unstable();
        let mut horizons = [Timestamp::default(); DATABASE_COUNT as usize];
        for (timestamp, number, size) in victims {
            if bytes == 0 {
                break;
            }
            horizons[usize::from(number)] = timestamp;
            bytes = bytes.saturating_sub(size as usize);
        }
        for (number, horizon) in (0..).zip(horizons) {
            if self.caches.raise_horizon(number, horizon) {
                self.drop_evicted_entries(now, number);
                self.publish_horizon(now, number);
            }
        }
    }

    fn publish_horizon(&mut self, now: Now, database: u8) {
        let key = horizon_key(database);
        let horizon = self.caches.horizon(database);
        let value = horizon.0.to_le_bytes();
        self.clock.observe(now, horizon);
        let hash = self.store.digester.hash(&value);
        let version = Version::for_value(self.clock.next_timestamp(now), self.settings.boot_id, hash);
        self.apply_local_write(now, self.store.find(&key), &key, version, &value, None);
    }

    fn drop_evicted_entries(&mut self, now: Now, database: u8) {
        let horizon = self.caches.horizon(database);
        let values = self.evictable_values(database).filter(|id| self.store.timestamp(*id) <= horizon);
        let values: Vec<EntryId> = values.collect();
        self.counters.evicted_values += values.len() as u64;
        let has_failing_members = !self.members.failing_addresses().is_empty();
        for id in values {
            let may_hide_permanent_value = has_failing_members || !self.store.is_transient(id);
            if database == 0 && may_hide_permanent_value && !self.is_local_only(id) {
                let entry = self.store.entry(id);
                let key = entry.key.to_vec();
                self.store_entry(now, Some(id), &key, entry.version.to_tombstone(), &[], None);
            } else {
                self.remove_without_tombstone(id);
            }
        }
        let tombstones = self.store.tombstones();
        let evicted =
            tombstones.filter(|(id, key)| self.caches.is_evicted(key, self.store.timestamp(*id), false));
        for id in evicted.map(|(id, _)| id).collect::<Vec<_>>() {
            self.store.remove(id);
        }
    }

    fn evictable_values(&self, number: u8) -> Box<dyn Iterator<Item = EntryId> + '_> {
        let is_inside = move |id: &EntryId| {
            database::decode(self.store.entry(*id).key).is_some_and(|(found, _)| found == number)
        };
        if number == 0 {
            return Box::new(self.expiry.entries().filter(is_inside));
        }
        let prefix = database::encode(number, b"");
        let ids = self.store.find_value(&prefix).into_iter().chain(self.store.values_after(Some(&prefix)));
        Box::new(ids.take_while(is_inside))
    }
}
