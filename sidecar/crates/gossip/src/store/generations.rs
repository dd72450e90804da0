//! Counts the heads and members of each [collection](crate::collection) in the store, and indexes the sorted ones.

use std::collections::{BTreeMap, BTreeSet};

use super::VALUE_OVERHEAD_BYTES;
use crate::collection::Generation;

/// The memory that an index takes for a member, besides a copy of its value.
const INDEX_OVERHEAD_BYTES: usize = 56;

#[derive(Debug, Default)]
pub(crate) struct Generations {
    pub(crate) sizes: BTreeMap<Generation, GenerationSize>,
    /// The values of the members of sorted collections.
    pub(crate) index: BTreeSet<(Generation, Box<[u8]>)>,
    pub(super) index_bytes: usize,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct GenerationSize {
    pub members: usize,
    pub removed_members: usize,
    pub(crate) bytes: usize,
    pub(crate) heads: usize,
    /// Without a head, the members either have outlived it or have arrived before it.
    pub(crate) has_had_head: bool,
}

impl Generations {
    /// Counts a value that enters the store if `change` is 1, and one that leaves it if it is -1.
    #[inline]
    pub(super) fn count(&mut self, key: &[u8], value: &[u8], change: isize) {
        let member_of = Generation::from_member_key(key);
        let Some(generation) = member_of.or_else(|| Generation::from_head(value)) else { return };
        let size = self.sizes.entry(generation).or_default();
        let count = match member_of {
            Some(_) if value.is_empty() => &mut size.removed_members,
            Some(_) => &mut size.members,
            None => &mut size.heads,
        };
        *count = count.saturating_add_signed(change);
        let index_bytes = member_of.map_or(0, |generation| generation.index_bytes(value));
        if index_bytes > 0 {
            let entry = (generation, value.into());
            let _ = if change > 0 { self.index.insert(entry) } else { self.index.remove(&entry) };
            self.index_bytes = self.index_bytes.saturating_add_signed(change * index_bytes.cast_signed());
        }
        let bytes = (VALUE_OVERHEAD_BYTES + key.len() + value.len() + index_bytes).cast_signed();
        size.bytes = size.bytes.saturating_add_signed(change * bytes);
        size.has_had_head |= size.heads > 0;
        if size.bytes == 0 {
            self.sizes.remove(&generation);
        }
    }
}

impl Generation {
    /// Returns the memory that the index takes for a member's value.
    pub(crate) fn index_bytes(self, value: &[u8]) -> usize {
        if self.tag() == Self::SORTED && !value.is_empty() { INDEX_OVERHEAD_BYTES + value.len() } else { 0 }
    }
}
