//! An index of values in key order. Slot IDs are kept in sorted blocks, and each block is looked up by a
//! lower bound of its keys. The keys themselves stay in their slots, so the index costs about six bytes per
//! value, plus at most 1 MiB of hints.

use std::{
    cell::Cell,
    collections::BTreeMap,
    ops::Bound::{Excluded, Included, Unbounded},
};

use siphasher::sip::SipHasher13;

use super::slots::{NO_SLOT, SlotArena, SlotId};

/// A block is split when it exceeds this many values.
const MAX_BLOCK_LEN: usize = 128;

const HINTS_PER_BLOCK: usize = 4 * MAX_BLOCK_LEN;
const MAX_HINTS: usize = 1 << 18;

#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub(crate) struct KeyIndex {
    /// The blocks of slot IDs, each keyed by a lower bound of its keys. There is always a block for the empty
    /// key, so that every key maps to a block.
    #[educe(Default = BTreeMap::from([(Box::default(), Vec::new())]))]
    blocks: BTreeMap<Box<[u8]>, Vec<SlotId>>,
    /// The slot that was last found for each hash of a key. It saves the cache misses of a binary search.
    #[educe(Default = vec![Cell::new(NO_SLOT); HINTS_PER_BLOCK])]
    hints: Vec<Cell<SlotId>>,
}

impl KeyIndex {
    pub(crate) fn find(&self, key: &[u8], slots: &SlotArena) -> Option<SlotId> {
        let hint = &self.hints[SipHasher13::new().hash(key) as usize & (self.hints.len() - 1)];
        // The slot may have been reused since, or be vacant and have an empty key.
        if hint.get() != NO_SLOT && !key.is_empty() && slots.key(hint.get()) == key {
            return Some(hint.get());
        }
        let (_, block) = self.blocks.range::<[u8], _>((Unbounded, Included(key))).next_back()?;
        let index = block.binary_search_by(|id| slots.key(*id).cmp(key)).ok()?;
        hint.set(block[index]);
        Some(block[index])
    }

    /// Inserts a value. Its key must not be in the index yet.
    pub(crate) fn insert(&mut self, id: SlotId, slots: &SlotArena) {
        let key = slots.key(id);
        let Some((_, block)) = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key))).next_back()
        else {
            return;
        };
        let index = block.partition_point(|other| slots.key(*other) < key);
        block.insert(index, id);
        if block.len() > MAX_BLOCK_LEN {
            // If the new key sorts last, move only that key to the new block. Inserting keys in order then
            // produces full blocks.
            let middle = if index == MAX_BLOCK_LEN { MAX_BLOCK_LEN } else { MAX_BLOCK_LEN / 2 };
            let upper = block.split_off(middle);
            self.blocks.insert(slots.key(upper[0]).into(), upper);
            let hint_count = (self.blocks.len() * HINTS_PER_BLOCK).next_power_of_two();
            self.hints.resize(hint_count.clamp(self.hints.len(), MAX_HINTS), Cell::new(NO_SLOT));
        }
    }

    pub(crate) fn remove(&mut self, id: SlotId, slots: &SlotArena) {
        let key = slots.key(id);
        let mut preceding = self.blocks.range_mut::<[u8], _>((Unbounded, Included(key)));
        let Some((first, block)) = preceding.next_back() else { return };
        if let Ok(index) = block.binary_search_by(|other| slots.key(*other).cmp(key)) {
            block.remove(index);
        }
        if block.len() < MAX_BLOCK_LEN / 8
            && let Some((_, previous)) = preceding.next_back()
            && previous.len() + block.len() <= MAX_BLOCK_LEN * 3 / 4
        {
            previous.append(block);
            let first = first.clone();
            self.blocks.remove(&first);
        }
    }

    /// Iterates over the values whose keys sort after `after`, or over all values if it is `None`.
    pub(crate) fn iter_after<'a>(
        &'a self,
        after: Option<&[u8]>,
        slots: &'a SlotArena,
    ) -> impl Iterator<Item = SlotId> + use<'a> {
        let key = after.unwrap_or_default();
        let mut blocks = self.blocks.range::<[u8], _>((Unbounded, Included(key)));
        let first = blocks.next_back().map_or(&[][..], |(_, block)| block);
        let skipped = after.map_or(0, |key| first.partition_point(|id| slots.key(*id) <= key));
        let rest = self.blocks.range::<[u8], _>((Excluded(key), Unbounded)).flat_map(|(_, block)| block);
        first[skipped..].iter().chain(rest).copied()
    }
}
