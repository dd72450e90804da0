//! Reads and writes [collections](crate::collection), and drops the members of those that have ended.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use super::{
    Node, admission::check_key_and_value, capacity::value_size_with_overhead, error::WriteError,
    local::WriteCondition,
};
use crate::{
    clock::{Now, Timestamp},
    collection::{Generation, MemberId},
    store::{EntryId, GenerationSize},
    version::Version,
};

/// Members outlive their head for this long, because a renewal or an undone deletion can bring it back.
const ORPHAN_LIFETIME: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Orphans {
    /// When each generation was first found without a head.
    noticed_at: BTreeMap<Generation, (Duration, Timestamp)>,
    /// When each generation was dropped. Peers that have yet to do so must not bring its members back.
    dropped_at: BTreeMap<Generation, Duration>,
}

impl Node {
    pub fn generation_size(&self, generation: Generation) -> GenerationSize {
        self.store.generations.sizes.get(&generation).copied().unwrap_or_default()
    }

    pub fn member(&self, generation: Generation, id: &MemberId) -> Option<&[u8]> {
        let id = self.store.find_value(&generation.member_key(id))?;
        Some(self.store.entry(id).value).filter(|value| !value.is_empty())
    }

    /// Iterates in order over the members whose IDs are at least `start`, which is shorter than an ID.
    pub fn members_from<'a>(
        &'a self,
        generation: Generation,
        start: &[u8],
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let entries = self.entries_in(generation, start).map(|id| self.store.entry(id).value);
        entries.filter(|value| !value.is_empty())
    }

    /// Iterates in order over the members of a sorted generation whose values are in `range`, which is not reversed.
    pub fn sorted_members<'a>(
        &'a self,
        generation: Generation,
        range: Range<Box<[u8]>>,
    ) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
        let entries = self.store.generations.index.range((generation, range.start)..(generation, range.end));
        entries.map(|(_, value)| &**value)
    }

    pub fn new_generation(&mut self, tag: u8) -> Generation {
        Generation((u64::from(tag) << 56 | self.rng.u64(..1 << 56)).to_be_bytes())
    }

    /// Writes all of `members` or none, and points `key` to their generation. An empty value removes a member. Call
    /// [`Node::make_room_for_members`] before reading what this depends on.
    pub fn put_members(
        &mut self,
        now: Now,
        key: &[u8],
        generation: Generation,
        members: &[(MemberId, Vec<u8>)],
        ttl: Option<Duration>,
    ) -> Result<(), WriteError> {
        let head = generation.head();
        let size = |key: &[u8]| self.store.find_value(key).map_or(0, |id| self.value_size_with_overhead(id));
        let mut growth = value_size_with_overhead(key, &head).saturating_sub(size(key));
        for (id, value) in members {
            let key = generation.member_key(id);
            check_key_and_value(&key, value)?;
            let replaced = self.member(generation, id).map_or(0, |value| generation.index_bytes(value));
            let added = value_size_with_overhead(&key, value) + generation.index_bytes(value);
            growth += added.saturating_sub(size(&key) + replaced);
        }
        self.check_value_capacity(None, growth)?;
        // The new version of the head tells watchers and caches that the collection has changed.
        self.write_value(now, key, &head, WriteCondition::Always, ttl)?;
        for (id, value) in members {
            let key = generation.member_key(id);
            let hash = self.store.digester.hash(value);
            let version = Version::for_value(self.clock.next_timestamp(now), self.settings.boot_id, hash);
            self.apply_local_write(now, self.store.find(&key), &key, version, value, None);
        }
        Ok(())
    }

    /// Evicts until `count` members with `bytes` in total fit under `key`, if possible. That may evict `key`.
    pub fn make_room_for_members(&mut self, now: Now, key: &[u8], count: usize, bytes: usize) {
        let overhead = Self::max_entry_bytes(&Generation([0; 8]).member_key(&MemberId::default()), &[]);
        self.make_room(now, key.len() + (count + 1) * overhead + bytes);
    }

    /// Returns the memory that evicting a value frees.
    pub(super) fn evicted_size(&self, id: EntryId) -> usize {
        let generation = Generation::from_head(self.store.entry(id).value);
        generation
            .map_or(self.value_size_with_overhead(id), |generation| self.generation_size(generation).bytes)
    }

    pub(super) fn is_dropped_member(&self, key: &[u8]) -> bool {
        Generation::from_member_key(key).is_some_and(|generation| {
            self.orphans.dropped_at.contains_key(&generation) && self.generation_size(generation).heads == 0
        })
    }

    /// Drops the generations that still have no head after a while, and after a round that would have brought it.
    pub(super) fn review_orphans(&mut self, now: Now) {
        let lag = self.timings.watermark_lag;
        self.orphans.dropped_at.retain(|_, dropped_at| now.monotonic < *dropped_at + lag);
        let noticed_at = std::mem::take(&mut self.orphans.noticed_at);
        for generation in self.headless_generations(|_| true) {
            let (time, clock) =
                noticed_at.get(&generation).copied().unwrap_or((now.monotonic, self.clock(now)));
            let is_confirmed = self.replication.acknowledged_up_to > clock || !self.may_have_peers();
            if is_confirmed && self.startup.is_synced() && now.monotonic >= time + ORPHAN_LIFETIME {
                self.drop_generation(now, generation);
            } else {
                self.orphans.noticed_at.insert(generation, (time, clock));
            }
        }
    }

    /// Drops the members that have outlived their head, if `bytes` more would exceed `limit`.
    pub(super) fn drop_orphans_for_room(&mut self, now: Now, bytes: usize, limit: usize) {
        if self.value_bytes() + bytes > limit {
            for generation in self.headless_generations(|size| size.has_had_head) {
                self.drop_generation(now, generation);
            }
        }
    }

    fn headless_generations(&self, is_eligible: impl Fn(&GenerationSize) -> bool) -> Vec<Generation> {
        let all = self.store.generations.sizes.iter();
        all.filter(|(_, size)| size.heads == 0 && is_eligible(size))
            .map(|(generation, _)| *generation)
            .collect()
    }

    fn drop_generation(&mut self, now: Now, generation: Generation) {
        self.orphans.dropped_at.insert(generation, now.monotonic);
        for id in self.entries_in(generation, &[]).collect::<Vec<_>>() {
            self.expiry.clear(id);
            self.store.remove(id);
        }
    }

    fn entries_in<'a>(
        &'a self,
        generation: Generation,
        start: &[u8],
    ) -> impl Iterator<Item = EntryId> + use<'a> {
        let entries = self.store.values_after(Some(&generation.member_key(start)));
        entries
            .take_while(move |id| Generation::from_member_key(self.store.entry(*id).key) == Some(generation))
    }
}
