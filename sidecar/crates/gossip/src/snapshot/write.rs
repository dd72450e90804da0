//! Writes snapshots incrementally, between requests.

use std::ops::Range;

use super::{EntryFlags, FORMAT_VERSION, MAGIC, checksum, kind};
use crate::{
    clock::{Now, Timestamp},
    wire::{EntryBatch, LowWatermark, bytes::EncodeExt},
};

/// A snapshot that is being written.
#[derive(Debug)]
pub struct SnapshotWriter {
    /// When the snapshot was started. The remaining TTLs in the snapshot are measured from this time.
    pub(crate) started_at: Now,
    /// The time periods from which the node has lost no writes, in Unix milliseconds.
    pub(crate) retained_periods: Vec<Range<u64>>,
    pub(crate) clock: Timestamp,
    pub(crate) watermark: LowWatermark,
    /// Whether the node is running without peers. If so, the snapshot flags each key that may also exist on
    /// another node.
    pub(crate) is_standalone: bool,
    /// The key hash to resume from, or `None` once all entries are written.
    pub(crate) next_key_hash: Option<u64>,
    pub(crate) block_count: u64,
    pub(crate) entry_count: u64,
}

/// The snapshot must be restarted, because the low watermark changed or the node entered or left standalone
/// mode while it was being written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("tombstones were collected while writing the snapshot; start it again")]
pub struct SnapshotOutdated;

/// Accumulates the entries of one snapshot block.
#[derive(Debug, Default)]
pub(crate) struct BlockBuilder {
    pub(crate) entries: EntryBatch,
    flags: EntryFlags,
}

impl BlockBuilder {
    /// Sets the flags of the most recently added entry.
    pub(crate) fn set_last_entry_flags(&mut self, is_unacknowledged: bool, may_exist_on_peers: bool) {
        let index = self.entries.count() - 1;
        self.flags.unacknowledged_indexes.extend(is_unacknowledged.then_some(index));
        self.flags.maybe_replicated_indexes.extend(may_exist_on_peers.then_some(index));
    }
}

impl SnapshotWriter {
    /// Returns whether the node's state no longer matches the snapshot's header.
    pub(crate) fn is_outdated(&self, watermark: LowWatermark, is_standalone: bool) -> bool {
        self.watermark != watermark || self.is_standalone != is_standalone
    }

    pub(crate) fn has_header(&self) -> bool {
        self.block_count > 0
    }

    /// Marks the snapshot so that readers treat each key as existing only on this node, unless its entry is
    /// flagged otherwise.
    pub(super) fn with_keys_local_only_by_default(self) -> Self {
        Self { is_standalone: true, ..self }
    }

    pub(crate) fn write_header(&mut self, group: &str, output: &mut Vec<u8>) {
        output.extend(MAGIC);
        output.extend(FORMAT_VERSION.to_le_bytes());
        let mut payload = vec![kind::HEADER];
        payload.put_bytes(group.as_bytes());
        payload.put_u64_le(self.clock.0);
        self.watermark.write(&mut payload);
        payload.push(self.is_standalone.into());
        payload.put_varint(self.retained_periods.len() as u64);
        for run in &self.retained_periods {
            payload.put_u64_le(run.start);
            payload.put_u64_le(run.end);
        }
        self.write_block(&payload, output);
    }

    pub(crate) fn write_entries(&mut self, block: &BlockBuilder, output: &mut Vec<u8>) {
        self.write_entry_block(kind::ENTRIES, block, output);
    }

    pub(super) fn write_entry_block(
        &mut self,
        kind: u8,
        BlockBuilder { entries, flags }: &BlockBuilder,
        output: &mut Vec<u8>,
    ) {
        if entries.count() > 0 {
            self.entry_count += entries.count() as u64;
            let mut payload = vec![kind];
            entries.write(&mut payload);
            flags.write(&mut payload, entries.has_ttls());
            entries.write_ttls(&mut payload);
            if entries.has_ttls() {
                payload.put_u64_le(self.started_at.wall_millis);
            }
            self.write_block(&payload, output);
        }
    }

    pub(crate) fn write_end(&mut self, output: &mut Vec<u8>) {
        let mut payload = vec![kind::END];
        payload.put_u64_le(self.entry_count);
        self.write_block(&payload, output);
    }

    fn write_block(&mut self, payload: &[u8], output: &mut Vec<u8>) {
        self.block_count += 1;
        output.extend((payload.len() as u32).to_le_bytes());
        output.put_u64_le(checksum(self.block_count, payload));
        output.extend_from_slice(payload);
    }
}
