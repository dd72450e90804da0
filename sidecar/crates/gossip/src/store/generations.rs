//! Counts the heads and members of each [collection](crate::collection) in the store.

use std::collections::BTreeMap;

use super::VALUE_OVERHEAD_BYTES;
use crate::collection::Generation;

#[derive(Debug, Default)]
pub(crate) struct Generations(pub(crate) BTreeMap<Generation, GenerationSize>);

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
        let size = self.0.entry(generation).or_default();
        let count = match member_of {
            Some(_) if value.is_empty() => &mut size.removed_members,
            Some(_) => &mut size.members,
            None => &mut size.heads,
        };
        *count = count.saturating_add_signed(change);
        let bytes = (VALUE_OVERHEAD_BYTES + key.len() + value.len()).cast_signed();
        size.bytes = size.bytes.saturating_add_signed(change * bytes);
        size.has_had_head |= size.heads > 0;
        if size.bytes == 0 {
            self.0.remove(&generation);
        }
    }
}
