//! Reads snapshots, either to restore a node or to merge them into a running one.

use std::{
    io::{self, Read},
    ops::Range,
    time::Duration,
};

use super::{EntryFlags, FORMAT_VERSION, MAGIC, MAX_RETAINED_PERIODS, checksum, kind};
use crate::{
    clock::{Now, Timestamp},
    wire::{
        LowWatermark, MAX_BATCH_BYTES, MAX_FRAME_LEN, Ttl, WireEntry,
        bytes::{ByteReader, DecodeError},
    },
};

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("failed to read the snapshot: {0}")]
    Read(#[from] io::Error),
    #[error("not a key-value store snapshot: wrong magic bytes")]
    BadMagic,
    #[error(
        "the snapshot has format version {0}, but this release supports up to {FORMAT_VERSION}; use a newer release"
    )]
    UnsupportedVersion(u16),
    #[error(
        "the snapshot belongs to group {found:?}, but this node is in {expected:?}; give each group its own file"
    )]
    GroupMismatch { found: String, expected: String },
    #[error(
        "the snapshot is truncated: it was not fully written, or was cut short later; use an older \
         snapshot or start without one"
    )]
    Truncated,
    #[error("block {0} of the snapshot is corrupt; use an older snapshot or start without one")]
    Corrupt(u64),
    #[error("the snapshot exceeds the maximum size of {0} bytes; raise the maximum to its previous value")]
    TooLarge(usize),
}

/// Metadata that applies to the whole snapshot.
pub(crate) struct SnapshotHeader {
    pub(crate) clock: Timestamp,
    pub(crate) watermark: LowWatermark,
    /// Whether the node was running without peers when it wrote the snapshot. If so, a key exists only on
    /// that node unless its entry is flagged otherwise. `None` if an older release wrote the snapshot.
    pub(crate) was_standalone: Option<bool>,
    /// The time periods from which the node had lost no writes, in Unix milliseconds. Empty if the header
    /// omits them.
    pub(crate) retained_periods: Vec<Range<u64>>,
}

pub(crate) struct SnapshotEntry<'a> {
    pub(crate) wire_entry: WireEntry<'a>,
    /// The entry is a local write that no peer had acknowledged.
    pub(crate) is_unacknowledged: bool,
    /// Other nodes may have seen the key, so deleting it needs a tombstone.
    pub(crate) may_exist_on_peers: bool,
    /// The value expired after it was saved, so `item` holds a tombstone instead.
    pub(crate) has_expired: bool,
}

impl<'a> SnapshotEntry<'a> {
    /// Subtracts the time since `saved_at` from the item's TTL. Only the wall clock can measure time across a
    /// restart.
    fn new(mut item: WireEntry<'a>, now: Now, saved_at: Option<u64>) -> Self {
        let mut has_expired = false;
        if let Some(ttl) = item.ttl {
            // If the snapshot has no remaining time, count the full TTL from the write's timestamp.
            let (remaining, since) =
                ttl.remaining.zip(saved_at).unwrap_or((ttl.total, item.timestamp.as_millis()));
            #[cfg(test)]
            let since = if crate::simulation::Invariant::DowntimeCountsAgainstTtl.is_broken() {
                now.wall_millis
            } else {
                since
            };
            let remaining =
                remaining.saturating_sub(Duration::from_millis(now.wall_millis.saturating_sub(since)));
            has_expired = remaining.is_zero();
            item.ttl = Some(Ttl { remaining: Some(remaining), ..ttl });
        }
        if has_expired {
            // Give the tombstone a version just below that of the expired write, so that it only overrides
            // older values. The value may have expired only because this node's clock is ahead. In that case,
            // peers that still have the value can replicate it back.
            item = WireEntry { boot_id: item.boot_id.saturating_sub(1), value: None, ttl: None, ..item };
        }
        Self { wire_entry: item, is_unacknowledged: false, may_exist_on_peers: false, has_expired }
    }
}

/// The progress of merging one snapshot into a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotMerge {
    /// Number of values that were skipped because they are at or below the low watermark. Such values were
    /// either deleted or never reached the group.
    pub below_watermark: usize,
    /// Number of entries that did not fit.
    pub store_full: usize,
    /// Whether another pod wrote the snapshot. Its unacknowledged writes then get no protection from the low watermark.
    pub(crate) is_foreign: bool,
    pub(crate) watermark: LowWatermark,
}

impl SnapshotMerge {
    pub fn of_other_pod() -> Self {
        Self { is_foreign: true, ..Self::default() }
    }
}

/// Reads a snapshot block by block, so that a node can merge it between requests.
#[derive(Debug)]
pub struct SnapshotReader<R> {
    pub input: R,
    block_count: u64,
    entry_count: u64,
    /// A journal has no end block, and is read up to the first truncated or corrupt block.
    is_journal: bool,
    is_finished: bool,
}

/// A snapshot block whose checksum has been verified.
#[derive(Debug)]
pub struct SnapshotBlock {
    block_number: u64,
    payload: Vec<u8>,
}

impl<R: Read> SnapshotReader<R> {
    pub fn open(mut input: R) -> Result<Self, SnapshotError> {
        let mut preamble = [0; MAGIC.len() + 2];
        read_exact(&mut input, &mut preamble)?;
        let (magic, format) = preamble.split_at(MAGIC.len());
        let format = u16::from_le_bytes([format[0], format[1]]);
        match format {
            _ if magic != MAGIC => Err(SnapshotError::BadMagic),
            FORMAT_VERSION => {
                Ok(Self { input, block_count: 0, entry_count: 0, is_journal: false, is_finished: false })
            }
            unsupported => Err(SnapshotError::UnsupportedVersion(unsupported)),
        }
    }

    /// Opens a journal written by [`Node::write_journal`](crate::Node::write_journal).
    pub fn open_journal(input: R) -> Result<Self, SnapshotError> {
        Ok(Self { is_journal: true, ..Self::open(input)? })
    }

    /// Returns the next block, which holds about 64 KiB or one large entry. Returns `None` after a valid end
    /// block.
    pub fn next_block(&mut self) -> Result<Option<SnapshotBlock>, SnapshotError> {
        if self.is_finished {
            return Ok(None);
        }
        let payload = match self.read_verified_payload() {
            Err(SnapshotError::Truncated | SnapshotError::Corrupt(_)) if self.is_journal => {
                self.is_finished = true;
                return Ok(None);
            }
            payload => payload?,
        };
        let corrupt = |_: DecodeError| SnapshotError::Corrupt(self.block_count);
        let reader = &mut ByteReader::new(&payload);
        match reader.read_u8().map_err(corrupt)? {
            kind::ENTRIES => self.entry_count += reader.read_varint().map_err(corrupt)?,
            kind::END if reader.read_u64() == Ok(self.entry_count) => {
                self.is_finished = true;
                return Ok(None);
            }
            kind::END => return Err(SnapshotError::Corrupt(self.block_count)),
            _ => {}
        }
        Ok(Some(SnapshotBlock { block_number: self.block_count, payload }))
    }

    fn read_verified_payload(&mut self) -> Result<Vec<u8>, SnapshotError> {
        self.block_count += 1;
        let mut header = [0; 12];
        read_exact(&mut self.input, &mut header)?;
        let reader = &mut ByteReader::new(&header);
        let corrupt = |_: DecodeError| SnapshotError::Corrupt(self.block_count);
        let length = u32::from_le_bytes(reader.read_array().map_err(corrupt)?) as usize;
        let expected = reader.read_u64().map_err(corrupt)?;
        (length <= MAX_FRAME_LEN).ok_or(SnapshotError::Corrupt(self.block_count))?;
        let mut payload = vec![0; length];
        read_exact(&mut self.input, &mut payload)?;
        (checksum(self.block_count, &payload) == expected).ok_or(SnapshotError::Corrupt(self.block_count))?;
        Ok(payload)
    }
}

impl SnapshotBlock {
    /// Parses the block as a header, or returns `None` if it is of another kind. Fails if the header names a
    /// different group.
    pub(crate) fn header(&self, group: &str) -> Result<Option<SnapshotHeader>, SnapshotError> {
        let Some(mut reader) = self.reader_for_kind(kind::HEADER) else { return Ok(None) };
        let corrupt = |_: DecodeError| SnapshotError::Corrupt(self.block_number);
        let snapshot_group = reader.read_bytes(MAX_BATCH_BYTES).map_err(corrupt)?;
        if snapshot_group != group.as_bytes() {
            let snapshot_group = String::from_utf8_lossy(snapshot_group).into_owned();
            return Err(SnapshotError::GroupMismatch { found: snapshot_group, expected: group.to_owned() });
        }
        let clock = Timestamp(reader.read_u64().map_err(corrupt)?);
        let watermark = LowWatermark::read(&mut reader).map_err(corrupt)?;
        let was_standalone = reader.read_u8().ok().map(|byte| byte & 1 != 0);
        let retained_periods = read_retained_periods(&mut reader).unwrap_or_default();
        Ok(Some(SnapshotHeader {
            clock: clock.min(Timestamp::MAX),
            watermark,
            was_standalone,
            retained_periods,
        }))
    }

    pub(crate) fn entries(&self, now: Now) -> Result<Vec<SnapshotEntry<'_>>, SnapshotError> {
        self.decode_entries(kind::ENTRIES, now)
    }

    /// Returns the entries of a journal block that records expiry times. Each has a key and a TTL, but no
    /// value.
    pub(crate) fn expiry_entries(&self, now: Now) -> Result<Vec<SnapshotEntry<'_>>, SnapshotError> {
        self.decode_entries(kind::EXPIRY_TIMES, now)
    }

    /// Returns the values in a block of a journal.
    pub(crate) fn written_entries(&self, now: Now) -> Result<Vec<SnapshotEntry<'_>>, SnapshotError> {
        self.decode_entries(kind::WRITES, now)
    }

    fn decode_entries(&self, kind: u8, now: Now) -> Result<Vec<SnapshotEntry<'_>>, SnapshotError> {
        let Some(mut reader) = self.reader_for_kind(kind) else { return Ok(Vec::new()) };
        let corrupt = |_: DecodeError| SnapshotError::Corrupt(self.block_number);
        let mut items = WireEntry::read_all(&mut reader).map_err(corrupt)?;
        let flags = EntryFlags::read(&mut reader, items.len()).map_err(corrupt)?;
        WireEntry::read_ttls(&mut reader, &mut items).map_err(corrupt)?;
        let saved_at = reader.read_u64().ok();
        let entry = |item| SnapshotEntry::new(item, now, saved_at);
        let mut entries: Vec<_> = items.into_iter().map(entry).collect();
        flags.unacknowledged_indexes.into_iter().for_each(|index| entries[index].is_unacknowledged = true);
        flags.maybe_replicated_indexes.into_iter().for_each(|index| entries[index].may_exist_on_peers = true);
        Ok(entries)
    }

    fn reader_for_kind(&self, kind: u8) -> Option<ByteReader<'_>> {
        let (first, rest) = self.payload.split_first()?;
        (*first == kind).then(|| ByteReader::new(rest))
    }
}

fn read_retained_periods(reader: &mut ByteReader<'_>) -> Result<Vec<Range<u64>>, DecodeError> {
    (0..reader.read_len(MAX_RETAINED_PERIODS)?).map(|_| Ok(reader.read_u64()?..reader.read_u64()?)).collect()
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> Result<(), SnapshotError> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => SnapshotError::Truncated,
        _ => SnapshotError::Read(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Node, NodeSettings, WriteCondition};

    /// Rewrites a snapshot with the legacy header, which ends after the low watermark.
    fn with_short_header(snapshot: &[u8]) -> Vec<u8> {
        let (start, rest) = snapshot.split_at(MAGIC.len() + 2);
        let length = u32::from_le_bytes(rest[..4].try_into().unwrap()) as usize;
        let (header, blocks) = rest[12..].split_at(length);
        let header = &header[..length - 18];
        let length = (header.len() as u32).to_le_bytes();
        [start, &length, &checksum(1, header).to_le_bytes(), header, blocks].concat()
    }

    /// A snapshot from an older release may be full of tombstones that no peer needs.
    #[test]
    fn standalone_node_drops_legacy_tombstones() {
        let now = Now { wall_millis: 1_800_000_000_000, monotonic: Duration::ZERO };
        let settings = |boot_id| NodeSettings {
            group: "test".into(),
            max_size: 100_000,
            digest_key: [1; 16],
            boot_id,
            seed: boot_id,
        };
        let mut node = Node::new(settings(1), now);
        for number in 0..500_u32 {
            node.put(now, &number.to_be_bytes(), b"1", WriteCondition::Always).unwrap();
            node.delete(now, &number.to_be_bytes(), WriteCondition::Always).unwrap();
        }
        node.put(now, b"a", b"1", WriteCondition::Always).unwrap();
        let mut snapshot = node.begin_snapshot(now);
        let mut bytes = Vec::new();
        while !node.write_snapshot(&mut snapshot, &mut bytes).unwrap() {}

        let mut node = Node::restore(settings(2), now, &*with_short_header(&bytes)).unwrap();
        assert_eq!(
            node.status(now).tombstones,
            500,
            "tombstones are kept until the node is known to be standalone"
        );
        node.set_standalone(now);
        node.tick(now);
        let status = node.status(now);
        assert_eq!((status.keys, status.tombstones), (1, 0));
    }
}
