//! Compact tombstone storage. Tombstones can far outnumber values, because each is kept until every peer has
//! it. One takes 24 bytes plus its key, in blocks ordered by key hash.
//!
//! The full key is stored. A hash would suffice locally, but peers and snapshot readers of every release
//! identify deletions by key.

use std::{
    collections::BTreeMap,
    ops::Bound::{Excluded, Included},
};

use super::{
    EntryId, TIME_WINDOW_SHIFT_BITS, TimeWindow,
    digest::{Digest, Digester},
    trie::{HashPrefix, SubtreeSummary},
};
use crate::{clock::Timestamp, version::Version};

/// A block is split in half when it exceeds this many tombstones.
const MAX_BLOCK_LEN: usize = 64;

/// Bytes that a tombstone uses in addition to its key: its header, its share of the block, and allocator
/// overhead.
const TOMBSTONE_OVERHEAD_BYTES: usize = 32;

/// Returns the bytes that a tombstone for `key` uses.
pub(crate) const fn tombstone_size_with_overhead(key: &[u8]) -> usize {
    TOMBSTONE_OVERHEAD_BYTES + key.len()
}

/// The tombstones of one time window.
#[derive(Debug, getset::CopyGetters)]
pub(super) struct TombstoneWindow {
    window: TimeWindow,
    /// The tombstone blocks, each keyed by a lower bound of its key hashes. There is always a block with the
    /// key 0, so that every hash maps to a block.
    blocks: BTreeMap<u64, TombstoneBlock>,
    #[getset(get_copy = "pub(super)")]
    summary: SubtreeSummary,
    #[getset(get_copy = "pub(super)")]
    bytes: usize,
}

#[derive(Debug, Default)]
struct TombstoneBlock {
    summary: SubtreeSummary,
    /// Sorted by key hash.
    headers: Vec<TombstoneHeader>,
    /// The concatenated keys, in the same order as `headers`.
    keys: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
struct TombstoneHeader {
    key_hash: u64,
    boot_id: u64,
    /// Three fields in one word: the low bits of the timestamp, the key length and [`UNACKNOWLEDGED_BIT`].
    /// The high bits of the timestamp are the same for the whole time window, so they are not stored.
    packed_fields: u64,
}

const TIMESTAMP_MASK: u64 = (1 << TIME_WINDOW_SHIFT_BITS) - 1;

/// Mask for a key's length. It has 11 bits, because the maximum length of 1024 does not fit in 10.
const KEY_LEN_MASK: u64 = (1 << 11) - 1;

/// Set on a local delete that no peer has acknowledged yet.
const UNACKNOWLEDGED_BIT: u64 = 1 << 63;

#[derive(Debug, Clone, Copy)]
pub(super) struct Tombstone<'a> {
    pub(super) key: &'a [u8],
    pub(super) version: Version,
    pub(super) is_unacknowledged: bool,
}

impl TombstoneWindow {
    pub(super) fn new(window: TimeWindow) -> Self {
        let blocks = BTreeMap::from([(0, TombstoneBlock::default())]);
        Self { window, blocks, summary: SubtreeSummary::default(), bytes: 0 }
    }

    /// Inserts a tombstone. The key must not already have one in this window.
    pub(super) fn insert(&mut self, key: &[u8], key_hash: u64, version: Version, digester: &Digester) {
        let header = TombstoneHeader::new(key, key_hash, version);
        let digest = header.digest(self.window, digester);
        self.summary.add_entry_digest(digest);
        self.bytes += tombstone_size_with_overhead(key);
        let Some((_, block)) = self.blocks.range_mut(..=key_hash).next_back() else { return };
        block.insert(header, key);
        block.summary.add_entry_digest(digest);
        if block.headers.len() > MAX_BLOCK_LEN
            && let Some((first_hash, upper)) = block.split(self.window, digester)
        {
            self.blocks.insert(first_hash, upper);
        }
    }

    pub(super) fn remove(&mut self, key_hash: u64, timestamp: Timestamp, digester: &Digester) {
        let Some((first_hash, block)) = self.blocks.range_mut(..=key_hash).next_back() else { return };
        let Some(index) = block.index_of(key_hash, timestamp) else { return };
        let header = block.remove(index);
        let digest = header.digest(self.window, digester);
        self.summary.remove_entry_digest(digest);
        self.bytes -= TOMBSTONE_OVERHEAD_BYTES + header.key_length();
        block.summary.remove_entry_digest(digest);
        let first_hash = *first_hash;
        if block.headers.is_empty() && first_hash > 0 {
            self.blocks.remove(&first_hash);
        }
    }

    /// Returns the timestamp of the key's tombstone.
    pub(super) fn find(&self, key: &[u8], key_hash: u64) -> Option<Timestamp> {
        let block = self.block(key_hash)?;
        let index = block.index_range(key_hash).find(|index| block.key(*index) == key)?;
        Some(block.headers[index].timestamp(self.window))
    }

    pub(super) fn get(&self, key_hash: u64, timestamp: Timestamp) -> Option<Tombstone<'_>> {
        let block = self.block(key_hash)?;
        let index = block.index_of(key_hash, timestamp)?;
        let header = block.headers[index];
        Some(Tombstone {
            key: block.key(index),
            version: header.version(self.window),
            is_unacknowledged: header.packed_fields & UNACKNOWLEDGED_BIT != 0,
        })
    }

    pub(super) fn set_unacknowledged(
        &mut self,
        key_hash: u64,
        timestamp: Timestamp,
        is_unacknowledged: bool,
    ) {
        let Some((_, block)) = self.blocks.range_mut(..=key_hash).next_back() else { return };
        let Some(index) = block.index_of(key_hash, timestamp) else { return };
        let packed = &mut block.headers[index].packed_fields;
        *packed =
            if is_unacknowledged { *packed | UNACKNOWLEDGED_BIT } else { *packed & !UNACKNOWLEDGED_BIT };
    }

    /// Adds the tombstones under each child of `prefix` to that child's summary.
    pub(super) fn add_child_summaries(
        &self,
        prefix: HashPrefix,
        digester: &Digester,
        children: &mut [SubtreeSummary; 16],
    ) {
        for block in self.blocks_overlapping(prefix) {
            let headers = block.headers_under(prefix);
            let digit = |header: &TombstoneHeader| prefix.child_index(header.key_hash);
            match headers {
                [first, .., last] if headers.len() == block.headers.len() && digit(first) == digit(last) => {
                    children[digit(first)].merge(block.summary);
                }
                _ => headers.iter().for_each(|header| {
                    children[digit(header)].add_entry_digest(header.digest(self.window, digester))
                }),
            }
        }
    }

    pub(super) fn count(&self, prefix: HashPrefix) -> usize {
        if prefix == HashPrefix::ROOT {
            return self.summary.count as usize;
        }
        self.blocks_overlapping(prefix).map(|block| block.headers_under(prefix).len()).sum()
    }

    /// Returns the tombstones under `prefix`. Intended for small subtrees.
    pub(super) fn entries_under(&self, prefix: HashPrefix) -> impl Iterator<Item = EntryId> {
        self.blocks_overlapping(prefix).flat_map(move |block| block.headers_under(prefix)).map(|header| {
            EntryId::Tombstone { key_hash: header.key_hash, timestamp: header.timestamp(self.window) }
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (EntryId, &[u8])> {
        self.blocks.values().flat_map(move |block| {
            let mut keys = block.keys.as_slice();
            block.headers.iter().map(move |header| {
                let key = keys.split_off(..header.key_length()).unwrap_or_default();
                (
                    EntryId::Tombstone {
                        key_hash: header.key_hash,
                        timestamp: header.timestamp(self.window),
                    },
                    key,
                )
            })
        })
    }

    fn block(&self, key_hash: u64) -> Option<&TombstoneBlock> {
        self.blocks.range(..=key_hash).next_back().map(|(_, block)| block)
    }

    /// Returns the blocks that may contain tombstones under `prefix`.
    fn blocks_overlapping(&self, prefix: HashPrefix) -> impl Iterator<Item = &TombstoneBlock> {
        let rest = self.blocks.range((Excluded(prefix.bits), Included(prefix.max_hash())));
        self.block(prefix.bits).into_iter().chain(rest.map(|(_, block)| block))
    }
}

impl TombstoneBlock {
    /// Inserts a tombstone without reserving spare capacity, because there may be many blocks.
    fn insert(&mut self, header: TombstoneHeader, key: &[u8]) {
        let index = self.headers.partition_point(|other| other.key_hash < header.key_hash);
        let start = self.key_offset(index);
        self.headers.reserve_exact(1);
        self.headers.insert(index, header);
        self.keys.reserve_exact(key.len());
        self.keys.extend_from_slice(key);
        self.keys[start..].rotate_right(key.len());
    }

    fn remove(&mut self, index: usize) -> TombstoneHeader {
        let start = self.key_offset(index);
        let header = self.headers.remove(index);
        self.keys.drain(start..start + header.key_length());
        self.keys.shrink_to_fit();
        self.headers.shrink_to_fit();
        header
    }

    /// Splits off the upper half of the block and returns it with its first key hash. Returns `None` if the
    /// block cannot be split because too many keys have the same hash.
    fn split(&mut self, window: TimeWindow, digester: &Digester) -> Option<(u64, Self)> {
        let first_hash = self.headers.get(self.headers.len() / 2)?.key_hash;
        let index = self.headers.partition_point(|header| header.key_hash < first_hash);
        if index == 0 {
            return None;
        }
        let keys = self.keys.split_off(self.key_offset(index));
        let headers = self.headers.split_off(index);
        self.keys.shrink_to_fit();
        self.headers.shrink_to_fit();
        let mut summary = SubtreeSummary::default();
        headers.iter().for_each(|header| summary.add_entry_digest(header.digest(window, digester)));
        self.summary.subtract_summary(summary);
        Some((first_hash, Self { summary, headers, keys }))
    }

    fn headers_under(&self, prefix: HashPrefix) -> &[TombstoneHeader] {
        let start = self.headers.partition_point(|header| header.key_hash < prefix.bits);
        let end = self.headers.partition_point(|header| header.key_hash <= prefix.max_hash());
        &self.headers[start..end]
    }

    /// Returns the index range of the tombstones with this key hash. Hash collisions can yield more than one.
    fn index_range(&self, key_hash: u64) -> std::ops::Range<usize> {
        let start = self.headers.partition_point(|header| header.key_hash < key_hash);
        let equal = self.headers[start..].iter().take_while(|header| header.key_hash == key_hash).count();
        start..start + equal
    }

    fn index_of(&self, key_hash: u64, timestamp: Timestamp) -> Option<usize> {
        self.index_range(key_hash)
            .find(|index| self.headers[*index].packed_fields & TIMESTAMP_MASK == timestamp.0 & TIMESTAMP_MASK)
    }

    fn key(&self, index: usize) -> &[u8] {
        let start = self.key_offset(index);
        &self.keys[start..start + self.headers[index].key_length()]
    }

    /// Returns the offset of a tombstone's key in `keys`.
    fn key_offset(&self, index: usize) -> usize {
        self.headers[..index].iter().map(|header| header.key_length()).sum()
    }
}

impl TombstoneHeader {
    fn new(key: &[u8], key_hash: u64, version: Version) -> Self {
        // The length fits, because every input path rejects longer keys.
        let length = key.len() as u64 & KEY_LEN_MASK;
        Self {
            key_hash,
            boot_id: version.boot_id,
            packed_fields: length << TIME_WINDOW_SHIFT_BITS | version.timestamp.0 & TIMESTAMP_MASK,
        }
    }

    fn key_length(self) -> usize {
        (self.packed_fields >> TIME_WINDOW_SHIFT_BITS & KEY_LEN_MASK) as usize
    }

    fn timestamp(self, window: TimeWindow) -> Timestamp {
        Timestamp(u64::from(window.0) << TIME_WINDOW_SHIFT_BITS | self.packed_fields & TIMESTAMP_MASK)
    }

    fn version(self, window: TimeWindow) -> Version {
        Version::for_tombstone(self.timestamp(window), self.boot_id)
    }

    fn digest(self, window: TimeWindow, digester: &Digester) -> Digest {
        digester.entry_digest(self.key_hash, self.version(window))
    }
}
