//! The snapshot format: the whole store as a stream of blocks, each with a length and a checksum. A node can
//! write it incrementally, and a truncated or corrupt block is detected before its contents are used.
//!
//! The magic bytes and format version are followed by a header block, entry blocks, and an end block with the
//! entry count. For forward compatibility, readers skip unknown block kinds and any bytes after the known
//! fields of a block.

mod chunks;
mod journal;
mod read;
mod write;

use siphasher::sip::SipHasher24;

pub use self::{
    chunks::ChunkReader,
    journal::JournalWriter,
    read::{SnapshotBlock, SnapshotError, SnapshotMerge, SnapshotReader},
    write::{SnapshotOutdated, SnapshotWriter},
};
pub(crate) use self::{journal::JournalEntry, read::SnapshotEntry, write::BlockBuilder};
use crate::wire::bytes::{ByteReader, DecodeError, EncodeExt};

/// Includes a non-ASCII byte and a newline to detect text-mode transfers.
const MAGIC: [u8; 8] = *b"\x89KVSNAP\n";

/// Incremented only for changes that older releases cannot read at all.
const FORMAT_VERSION: u16 = 1;

/// Maximum number of earlier process runs whose start and end times a snapshot records. If a missing key was
/// last seen before the oldest of these runs, the node may not know whether it was deleted or lost.
pub(crate) const MAX_RETAINED_PERIODS: usize = 32;

mod kind {
    pub(super) const HEADER: u8 = 0;
    pub(super) const ENTRIES: u8 = 1;
    pub(super) const END: u8 = 2;
    /// A journal block with the new expiry times of keys. It has the same layout as `ENTRIES`, but holds no
    /// values.
    pub(super) const EXPIRY_TIMES: u8 = 3;
    /// A journal block with written values, in the layout of `ENTRIES`.
    pub(super) const WRITES: u8 = 4;
}

/// Per-entry flags of a block, stored as lists of entry indexes. Trailing empty lists may be omitted.
#[derive(Debug, Default)]
struct EntryFlags {
    unacknowledged_indexes: Vec<usize>,
    /// Entries whose keys other nodes may have seen.
    maybe_replicated_indexes: Vec<usize>,
}

impl EntryFlags {
    /// Encodes the flags as lists of entry indexes. Trailing empty lists are omitted unless `include_empty`
    /// is set, which is required if more data follows.
    fn write(&self, payload: &mut Vec<u8>, include_empty: bool) {
        let lists = [&self.unacknowledged_indexes, &self.maybe_replicated_indexes];
        let filled = lists.iter().rposition(|list| !list.is_empty()).map_or(0, |last| last + 1);
        for list in &lists[..if include_empty { lists.len() } else { filled }] {
            payload.put_varint(list.len() as u64);
            list.iter().for_each(|index| payload.put_varint(*index as u64));
        }
    }

    /// Decodes the flags of a block with `entry_count` entries.
    fn read(reader: &mut ByteReader<'_>, entry_count: usize) -> Result<Self, DecodeError> {
        let mut flags = Self::default();
        for list in [&mut flags.unacknowledged_indexes, &mut flags.maybe_replicated_indexes] {
            if reader.is_empty() {
                break;
            }
            for _ in 0..reader.read_len(entry_count)? {
                list.push(reader.read_len(entry_count.saturating_sub(1))?);
            }
        }
        Ok(flags)
    }
}

/// Computes a block's checksum. It is keyed by the block number, so that missing or reordered blocks are
/// detected.
fn checksum(block_number: u64, payload: &[u8]) -> u64 {
    SipHasher24::new_with_keys(block_number, 0).hash(payload)
}
