//! An arena of values and their keys, addressed by stable IDs. Slots are allocated in pages, so growing never
//! copies them. They are kept without gaps, so that pages are freed as values are removed.

use std::cell::Cell;

use super::log::{Record, RecordLog};
use crate::version::Version;

/// Identifies a value in the arena.
pub(crate) type SlotId = u32;

/// Sentinel that terminates a linked list of slots.
pub(crate) const NO_SLOT: SlotId = SlotId::MAX;

/// Must be a power of two. One page takes 224 KiB.
const SLOTS_PER_PAGE: usize = 4096;

/// The position of an empty slot that all unused IDs refer to. Its version tells holders of a stale ID that
/// the value has been removed.
const VACANT_POSITION: u32 = 0;

#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub(crate) struct Slot {
    #[educe(Default = NO_SLOT)]
    id: SlotId,
    /// The key followed by the value.
    record: Record,
    pub(crate) key_hash: u64,
    #[educe(Default = Version::NONE)]
    pub(crate) version: Version,
    /// The next slot in the same trie leaf.
    #[educe(Default = NO_SLOT)]
    pub(crate) next: SlotId,
    key_length: u16,
    /// This is a local write that no peer has acknowledged yet.
    pub(crate) is_unacknowledged: bool,
    /// No other node has ever seen this key.
    pub(crate) is_local_only: bool,
    /// The value has replaced nothing that would outlive it, so its expiry needs no lasting tombstone.
    /// A counter without a TTL has this mark until it is first sent or saved.
    pub(crate) is_transient: Cell<bool>,
}

impl Slot {
    pub(crate) fn data_len(&self) -> usize {
        self.record.len()
    }
}

#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub(crate) struct SlotArena {
    // Let the first page grow on demand, so that a small store uses little memory.
    #[educe(Default = vec![vec![Slot::default()]])]
    pages: Vec<Vec<Slot>>,
    /// The position in `pages` of each ID's slot.
    positions: Vec<u32>,
    free_ids: Vec<SlotId>,
    log: RecordLog,
    /// Total size of all records that were ever removed.
    pub(super) discarded_bytes: u64,
}

impl SlotArena {
    pub(crate) fn key(&self, id: SlotId) -> &[u8] {
        self.key_and_value(id).0
    }

    pub(crate) fn value(&self, id: SlotId) -> &[u8] {
        self.key_and_value(id).1
    }

    #[inline]
    pub(crate) fn key_and_value(&self, id: SlotId) -> (&[u8], &[u8]) {
        let slot = &self[id];
        self.log.get(slot.record).split_at(usize::from(slot.key_length))
    }

    pub(crate) fn insert(&mut self, key: &[u8], key_hash: u64, version: Version, value: &[u8]) -> SlotId {
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.positions.push(VACANT_POSITION);
            (self.positions.len() - 1) as SlotId
        });
        let position = self.last_position();
        self.positions[id as usize] = position as u32;
        if position / SLOTS_PER_PAGE == self.pages.len() {
            self.pages.push(Vec::with_capacity(SLOTS_PER_PAGE));
        }
        let record = self.log.append(id, &[key, value]);
        // The length fits, because every input path rejects longer keys.
        let key_length = key.len() as u16;
        let slot = Slot { id, record, key_hash, version, key_length, ..Slot::default() };
        self.pages[position / SLOTS_PER_PAGE].push(slot);
        id
    }

    /// Replaces the value of a slot, whose key must be `key`.
    pub(crate) fn set_value(&mut self, id: SlotId, key: &[u8], value: &[u8]) {
        let record = self[id].record;
        if record.len() == key.len() + value.len() {
            self.log.get_mut(record)[key.len()..].copy_from_slice(value);
        } else {
            self.remove_record(record);
            self[id].record = self.log.append(id, &[key, value]);
        }
    }

    /// Removes a value, and moves the last slot into the gap.
    pub(crate) fn remove(&mut self, id: SlotId) {
        self.remove_record(self[id].record);
        let last_page = self.last_position() / SLOTS_PER_PAGE;
        self.pages.truncate(last_page + 1);
        if let Some(last) = self.pages[last_page].pop().filter(|last| last.id != id) {
            self.positions[last.id as usize] = self.positions[id as usize];
            self[id] = last;
        }
        self.positions[id as usize] = VACANT_POSITION;
        self.free_ids.push(id);
    }

    fn remove_record(&mut self, record: Record) {
        self.discarded_bytes += record.len() as u64;
        self.log.remove(record, |id, moved| {
            let (page, index) = split_position(self.positions[id as usize]);
            self.pages[page][index].record = moved;
        });
    }

    fn last_position(&self) -> usize {
        self.positions.len() - self.free_ids.len()
    }

    /// Iterates over the slots that hold a value.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Slot> {
        self.pages.iter().flatten().skip(1)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.pages.iter_mut().flatten().skip(1)
    }
}

impl std::ops::Index<SlotId> for SlotArena {
    type Output = Slot;

    fn index(&self, id: SlotId) -> &Slot {
        let (page, index) = split_position(self.positions[id as usize]);
        &self.pages[page][index]
    }
}

impl std::ops::IndexMut<SlotId> for SlotArena {
    fn index_mut(&mut self, id: SlotId) -> &mut Slot {
        let (page, index) = split_position(self.positions[id as usize]);
        &mut self.pages[page][index]
    }
}

fn split_position(position: u32) -> (usize, usize) {
    (position as usize / SLOTS_PER_PAGE, position as usize % SLOTS_PER_PAGE)
}
