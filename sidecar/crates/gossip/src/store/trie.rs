//! The digest trie: a 16-ary Merkle-style trie over key hashes, in which each node stores the sum of the
//! hashes of all values below it. Two sets of entries are equal if and only if their digests are, and the
//! child digests locate any difference.
//!
//! Changing an entry updates the digests along one path, in O(log n). The trie's shape is not observable: a
//! prefix has the same digest whether it falls on a branch or within a leaf.

use super::{
    digest::{Digest, Digester},
    slots::{NO_SLOT, Slot, SlotArena, SlotId},
};
use crate::version::Version;

/// A leaf is split when it exceeds this many entries, which form a linked list through their slots.
const MAX_LEAF_ENTRIES: u32 = 32;

/// A branch with at most this many entries is collapsed into a leaf. This is far below [`MAX_LEAF_ENTRIES`],
/// so that inserting and removing one key does not split and collapse a node repeatedly.
const COLLAPSE_THRESHOLD: u32 = 8;

/// Number of hex digits in a key hash, which is also the maximum depth of the trie.
const KEY_HASH_HEX_DIGIT_COUNT: u8 = 16;

/// The leading hex digits of a key hash, which identify a subtree of the trie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HashPrefix {
    /// The digits, left-aligned and padded with zeros.
    pub(crate) bits: u64,
    pub(crate) digit_count: u8,
}

impl HashPrefix {
    pub(crate) const ROOT: Self = Self { bits: 0, digit_count: 0 };

    /// Creates a prefix from the first `digits` hex digits of `bits`. Returns `None` if `digits` exceeds the
    /// length of a hash, or if `bits` has a bit set after those digits.
    pub(crate) fn new(bits: u64, digits: u8) -> Option<Self> {
        let prefix = Self { bits, digit_count: digits };
        (digits <= KEY_HASH_HEX_DIGIT_COUNT && prefix.contains(bits) && bits & !prefix.mask() == 0)
            .then_some(prefix)
    }

    /// Appends a digit. Returns `None` if the prefix is already a full hash.
    pub(crate) fn child(self, digit: usize) -> Option<Self> {
        let bits = self.bits | (digit as u64) << 60 >> (4 * u32::from(self.digit_count)).min(63);
        (self.digit_count < KEY_HASH_HEX_DIGIT_COUNT)
            .then_some(Self { bits, digit_count: self.digit_count + 1 })
    }

    pub(crate) fn contains(self, key_hash: u64) -> bool {
        key_hash & self.mask() == self.bits
    }

    /// Returns the prefix that matches exactly one key hash.
    pub(crate) fn from_key_hash(key_hash: u64) -> Self {
        Self { bits: key_hash, digit_count: KEY_HASH_HEX_DIGIT_COUNT }
    }

    /// Returns the highest hash with this prefix.
    pub(crate) fn max_hash(self) -> u64 {
        self.bits | !self.mask()
    }

    /// Returns the index of the child that contains `key_hash`.
    pub(super) fn child_index(self, key_hash: u64) -> usize {
        digit_at(key_hash, self.digit_count.min(KEY_HASH_HEX_DIGIT_COUNT - 1))
    }

    fn mask(self) -> u64 {
        u64::MAX.checked_shl(4 * u32::from(KEY_HASH_HEX_DIGIT_COUNT - self.digit_count)).unwrap_or(0)
    }
}

#[derive(Debug, educe::Educe)]
#[educe(Default)]
pub(crate) struct DigestTrie {
    #[educe(Default = EMPTY_LEAF)]
    root: TrieNode,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SubtreeSummary {
    pub(crate) digest: Digest,
    pub(crate) count: u32,
}

#[derive(Debug)]
enum TrieNode {
    Leaf { summary: SubtreeSummary, first_slot: SlotId },
    Branch(Box<Branch>),
}

#[derive(Debug)]
struct Branch {
    summary: SubtreeSummary,
    children: [TrieNode; 16],
}

const EMPTY_LEAF: TrieNode =
    TrieNode::Leaf { summary: SubtreeSummary { digest: 0, count: 0 }, first_slot: NO_SLOT };

impl DigestTrie {
    pub(crate) fn summary(&self) -> SubtreeSummary {
        self.root.summary()
    }

    pub(crate) fn insert(&mut self, id: SlotId, slots: &mut SlotArena, digester: &Digester) {
        let added = SubtreeSummary { digest: slot_digest(&slots[id], digester), count: 1 };
        let (leaf, depth) = self.add_along_path(slots[id].key_hash, added);
        if let TrieNode::Leaf { summary, first_slot } = leaf {
            slots[id].next = std::mem::replace(first_slot, id);
            if summary.count > MAX_LEAF_ENTRIES && depth < KEY_HASH_HEX_DIGIT_COUNT {
                *leaf = split_leaf(*summary, id, depth, slots, digester);
            }
        }
    }

    /// Updates the digests for an entry that is about to get `version`.
    pub(crate) fn update(&mut self, slot: &Slot, version: Version, digester: &Digester) {
        let digest = digester.entry_digest(slot.key_hash, version).wrapping_sub(slot_digest(slot, digester));
        self.add_along_path(slot.key_hash, SubtreeSummary { digest, count: 0 });
    }

    /// Adds to each summary that covers `key_hash`. Returns the leaf and its depth.
    fn add_along_path(&mut self, key_hash: u64, difference: SubtreeSummary) -> (&mut TrieNode, u8) {
        let (mut node, mut depth) = (&mut self.root, 0);
        while let TrieNode::Branch(branch) = node {
            branch.summary.merge(difference);
            node = &mut branch.children[digit_at(key_hash, depth)];
            depth += 1;
        }
        if let TrieNode::Leaf { summary, .. } = node {
            summary.merge(difference);
        }
        (node, depth)
    }

    /// Removes an entry. It must be in the trie and still have the version that it was inserted with.
    pub(crate) fn remove(&mut self, id: SlotId, slots: &mut SlotArena, digester: &Digester) {
        let digest = slot_digest(&slots[id], digester);
        let mut node = &mut self.root;
        let mut depth = 0;
        loop {
            if let TrieNode::Branch(branch) = node
                && branch.summary.count <= COLLAPSE_THRESHOLD
            {
                *node = collapse_branch(branch, slots);
            }
            match node {
                TrieNode::Branch(branch) => {
                    branch.summary.remove_entry_digest(digest);
                    node = &mut branch.children[digit_at(slots[id].key_hash, depth)];
                    depth += 1;
                }
                TrieNode::Leaf { summary, first_slot: first } => {
                    summary.remove_entry_digest(digest);
                    unlink_from_leaf(first, id, slots);
                    return;
                }
            }
        }
    }

    /// Adds the entries under each child of `prefix` to that child's summary.
    pub(crate) fn add_child_summaries(
        &self,
        prefix: HashPrefix,
        slots: &SlotArena,
        digester: &Digester,
        children: &mut [SubtreeSummary; 16],
    ) {
        match self.find_node(prefix) {
            TrieNode::Branch(branch) => {
                children
                    .iter_mut()
                    .zip(&branch.children)
                    .for_each(|(summary, child)| summary.merge(child.summary()));
            }
            TrieNode::Leaf { first_slot: first, .. } => {
                for id in iter_leaf(*first, slots).filter(|id| prefix.contains(slots[*id].key_hash)) {
                    let slot = &slots[id];
                    children[prefix.child_index(slot.key_hash)].add_entry_digest(slot_digest(slot, digester));
                }
            }
        }
    }

    pub(crate) fn count(&self, prefix: HashPrefix, slots: &SlotArena) -> usize {
        match self.find_node(prefix) {
            TrieNode::Branch(branch) => branch.summary.count as usize,
            TrieNode::Leaf { first_slot: first, .. } => {
                iter_leaf(*first, slots).filter(|id| prefix.contains(slots[*id].key_hash)).count()
            }
        }
    }

    /// Returns all entries under `prefix`. Intended for small subtrees.
    pub(crate) fn entries_under(&self, prefix: HashPrefix, slots: &SlotArena) -> Vec<SlotId> {
        let mut ids = Vec::new();
        let mut stack = vec![self.find_node(prefix)];
        while let Some(node) = stack.pop() {
            match node {
                TrieNode::Branch(branch) => stack.extend(&branch.children),
                TrieNode::Leaf { first_slot: first, .. } => {
                    ids.extend(iter_leaf(*first, slots).filter(|id| prefix.contains(slots[*id].key_hash)));
                }
            }
        }
        ids
    }

    /// Returns the branch at `prefix`, or the leaf that contains all entries under it.
    fn find_node(&self, prefix: HashPrefix) -> &TrieNode {
        let mut node = &self.root;
        for depth in 0..prefix.digit_count {
            match node {
                TrieNode::Branch(branch) => node = &branch.children[digit_at(prefix.bits, depth)],
                TrieNode::Leaf { .. } => break,
            }
        }
        node
    }
}

impl SubtreeSummary {
    pub(super) fn add_entry_digest(&mut self, digest: Digest) {
        self.merge(Self { digest, count: 1 });
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.digest = self.digest.wrapping_add(other.digest);
        self.count += other.count;
    }

    pub(super) fn remove_entry_digest(&mut self, digest: Digest) {
        self.subtract_summary(Self { digest, count: 1 });
    }

    /// The inverse of [`Self::merge`].
    pub(super) fn subtract_summary(&mut self, other: Self) {
        self.digest = self.digest.wrapping_sub(other.digest);
        self.count -= other.count;
    }
}

impl TrieNode {
    fn summary(&self) -> SubtreeSummary {
        match self {
            Self::Leaf { summary, .. } => *summary,
            Self::Branch(branch) => branch.summary,
        }
    }
}

fn slot_digest(slot: &Slot, digester: &Digester) -> Digest {
    digester.entry_digest(slot.key_hash, slot.version)
}

fn digit_at(key_hash: u64, depth: u8) -> usize {
    (key_hash >> (60 - 4 * u32::from(depth)) & 15) as usize
}

fn iter_leaf(first: SlotId, slots: &SlotArena) -> impl Iterator<Item = SlotId> {
    std::iter::successors((first != NO_SLOT).then_some(first), |id| {
        let next = slots[*id].next;
        (next != NO_SLOT).then_some(next)
    })
}

/// Splits a leaf into a branch of leaves. A child that is still too large is split by the next insertion.
fn split_leaf(
    summary: SubtreeSummary,
    first: SlotId,
    depth: u8,
    slots: &mut SlotArena,
    digester: &Digester,
) -> TrieNode {
    let mut children = [EMPTY_LEAF; 16];
    let mut next = first;
    while next != NO_SLOT {
        let id = next;
        next = slots[id].next;
        let digest = slot_digest(&slots[id], digester);
        if let TrieNode::Leaf { summary, first_slot: first } =
            &mut children[digit_at(slots[id].key_hash, depth)]
        {
            summary.add_entry_digest(digest);
            slots[id].next = *first;
            *first = id;
        }
    }
    TrieNode::Branch(Box::new(Branch { summary, children }))
}

/// Collapses a branch with few entries into a leaf.
fn collapse_branch(branch: &Branch, slots: &mut SlotArena) -> TrieNode {
    let mut ids = Vec::new();
    let mut stack: Vec<&TrieNode> = branch.children.iter().collect();
    while let Some(node) = stack.pop() {
        match node {
            TrieNode::Branch(branch) => stack.extend(&branch.children),
            TrieNode::Leaf { first_slot: first, .. } => ids.extend(iter_leaf(*first, slots)),
        }
    }
    let mut first = NO_SLOT;
    for id in ids {
        slots[id].next = first;
        first = id;
    }
    TrieNode::Leaf { summary: branch.summary, first_slot: first }
}

fn unlink_from_leaf(first: &mut SlotId, id: SlotId, slots: &mut SlotArena) {
    let next = slots[id].next;
    if *first == id {
        *first = next;
        return;
    }
    let previous = iter_leaf(*first, slots).find(|other| slots[*other].next == id);
    if let Some(previous) = previous {
        slots[previous].next = next;
    }
}
