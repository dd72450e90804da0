//! Tells whether a key has changed since a client began to watch it, without any state for that client. The answer
//! therefore survives a change of the primary.

use std::collections::VecDeque;

use super::Node;
use crate::{
    clock::{Now, Timestamp},
    store::EntryId,
    version::Version,
};

/// A missing key counts as changed once this many values have been removed since the watch began.
pub(super) const MAX_REMOVALS: usize = 8192;

/// The version of a key's value and the clock, at the start of a watch.
pub type WatchToken = [u8; 32];

/// The latest removals of values, newest first. They reveal a key that was created and removed again.
#[derive(Debug, Default)]
pub(super) struct Removals {
    key_hashes: VecDeque<(Timestamp, u64)>,
    forgotten_up_to: Timestamp,
    /// The end of the last gap in this node's effects. A tombstone up to here may stand for a value that it never saw.
    pub(super) missed_up_to: Timestamp,
}

impl Node {
    pub fn begin_watch(&mut self, now: Now, key: &[u8]) -> WatchToken {
        let since = self.clock.next_timestamp(now);
        self.watch_token(key, since)
    }

    pub fn has_changed_since(&self, key: &[u8], token: &WatchToken) -> bool {
        let since = Timestamp(token.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)));
        let was_removed = || {
            let hash = self.store.digester.hash(key);
            let mut later = self.removals.key_hashes.iter().take_while(|(time, _)| *time >= since);
            let deleted_at = self.store.find(key).map(|id| self.store.entry(id).version.timestamp);
            deleted_at.is_some_and(|time| (since..=self.removals.missed_up_to).contains(&time))
                || self.removals.forgotten_up_to >= since
                || later.any(|(_, removed)| *removed == hash)
        };
        self.watch_token(key, since) != *token || self.store.find_value(key).is_none() && was_removed()
    }

    /// Call this before an entry is removed or becomes a tombstone.
    pub(super) fn record_removal(&mut self, id: EntryId) {
        if matches!(id, EntryId::Value(_)) {
            let key_hash = self.store.key_hash(id);
            self.order.effects.record_removal(key_hash, self.store.entry(id).version.timestamp);
            self.remember_removal(key_hash);
        }
    }

    pub(super) fn remember_removal(&mut self, key_hash: u64) {
        let removals = &mut self.removals;
        if removals.key_hashes.len() == MAX_REMOVALS {
            removals.forgotten_up_to = removals.key_hashes.pop_back().unwrap_or_default().0;
        }
        removals.key_hashes.push_front((self.clock.last_timestamp(), key_hash));
    }

    fn watch_token(&self, key: &[u8], since: Timestamp) -> WatchToken {
        let version = self.store.find_value(key).map_or(Version::NONE, |id| self.store.entry(id).version);
        let words = [since.0, version.timestamp.0, version.boot_id, version.content_hash];
        std::array::from_fn(|index| words[index / 8].to_le_bytes()[index % 8])
    }
}
