//! Snapshots; see [`crate::snapshot`] for the format.

use std::io::{self, Read};

use super::{Node, expiry::Lease, merge::MergeOutcome, settings::NodeSettings, timings::Timings};
use crate::{
    clock::Now,
    counter,
    snapshot::{
        BlockBuilder, ChunkReader, SnapshotBlock, SnapshotEntry, SnapshotError, SnapshotMerge,
        SnapshotOutdated, SnapshotReader, SnapshotWriter,
    },
    store::EntryId,
};

/// Bytes that [`Node::move_to_new_node`] copies before it removes the originals.
const MOVE_BATCH_BYTES: usize = 512 * 1024;

impl Node {
    /// Starts a snapshot. Pass the result to [`Node::write_snapshot`].
    pub fn begin_snapshot(&self, now: Now) -> SnapshotWriter {
        SnapshotWriter {
            started_at: now,
            retained_periods: self.data_retention.retained_periods_at(now),
            clock: self.clock.peek(now),
            watermark: self.tombstone_collector.watermark(),
            is_standalone: self.is_standalone(),
            next_key_hash: Some(0),
            block_count: 0,
            entry_count: 0,
        }
    }

    /// Appends the next chunk of a snapshot: about 64 KiB, or one large entry. Returns `true` once the
    /// snapshot is complete. Other calls may be interleaved; an entry that changes meanwhile is saved in
    /// either its old or its new state.
    pub fn write_snapshot(
        &self,
        snapshot: &mut SnapshotWriter,
        output: &mut Vec<u8>,
    ) -> Result<bool, SnapshotOutdated> {
        if snapshot.is_outdated(self.tombstone_collector.watermark(), self.is_standalone()) {
            return Err(SnapshotOutdated);
        }
        if !snapshot.has_header() {
            snapshot.write_header(&self.settings.group, output);
        }
        let mut block = BlockBuilder::default();
        while let Some(first) = snapshot.next_key_hash {
            let (entries, next) = self.store.scan_from(first, self.newest_collectable_window());
            let mut last_hash = None;
            for id in entries {
                let key_hash = Some(self.store.key_hash(id));
                if !block.entries.push(self.wire_entry(snapshot.started_at, id)) {
                    snapshot.write_entries(&block, output);
                    if key_hash != last_hash {
                        snapshot.next_key_hash = key_hash;
                        return Ok(false);
                    }
                    // The block is full, but this key has the same hash as the previous one. A later call
                    // resumes by hash and could not start between the two, so continue in a new block now.
                    block = BlockBuilder::default();
                    block.entries.push(self.wire_entry(snapshot.started_at, id));
                }
                last_hash = key_hash;
                self.set_last_entry_flags(id, snapshot, &mut block);
            }
            snapshot.next_key_hash = next;
        }
        snapshot.write_entries(&block, output);
        snapshot.write_end(output);
        Ok(true)
    }

    /// Sets the flags of the entry that was last added to `block`.
    fn set_last_entry_flags(&self, id: EntryId, snapshot: &SnapshotWriter, block: &mut BlockBuilder) {
        block.set_last_entry_flags(
            self.should_persist_as_unacknowledged(id, snapshot.clock),
            snapshot.is_standalone && !self.is_local_only(id),
        );
    }

    /// Restores a node from a snapshot. It rejoins the group like a member that has been offline since the
    /// snapshot was taken.
    pub fn restore(settings: NodeSettings, now: Now, input: impl Read) -> Result<Self, SnapshotError> {
        Self::restore_with_timings(settings, Timings::default(), now, input)
    }

    pub(crate) fn restore_with_timings(
        settings: NodeSettings,
        timings: Timings,
        now: Now,
        input: impl Read,
    ) -> Result<Self, SnapshotError> {
        let max_size = settings.max_size;
        let mut node = Self::with_timings(settings, timings, now);
        let mut reader = SnapshotReader::open(input)?;
        let mut was_standalone = None;
        let mut all_unacknowledged = true;
        while let Some(block) = reader.next_block()? {
            if let Some(header) = block.header(&node.settings.group)? {
                node.clock.resume_after_restart(header.clock);
                node.tombstone_collector.reset_watermark(header.watermark);
                was_standalone = header.was_standalone;
                node.data_retention.retained_periods = header.retained_periods;
            }
            for entry in block.entries(now)? {
                let item = &entry.wire_entry;
                node.clock.resume_after_restart(item.timestamp);
                let is_unshared = was_standalone == Some(true) && !entry.may_exist_on_peers;
                if is_unshared && entry.has_expired {
                    node.record_removed_key(item.key);
                    continue;
                }
                let version = node.wire_entry_version(item);
                node.folding.record_value(item.value.unwrap_or_default());
                let id = node.store.set(item.key, version, item.value.unwrap_or_default());
                node.expiry.set(id, item.ttl.map(|ttl| Lease::new(now, ttl, version)));
                if entry.is_unacknowledged {
                    node.store.mark_unacknowledged(id);
                }
                if is_unshared {
                    node.store.mark_local_only(id);
                }
                all_unacknowledged &= entry.is_unacknowledged;
            }
            let is_too_large = node.store.value_bytes() > max_size / 4 * 5;
            if is_too_large || node.store.tombstone_bytes() > node.tombstone_hard_limit() {
                return Err(SnapshotError::TooLarge(max_size));
            }
        }
        // Snapshots from older releases do not record which keys exist on other nodes. If no peer ever
        // acknowledged an entry, assume that the node never had peers.
        if was_standalone.is_none() && all_unacknowledged {
            node.store.set_all_keys_local_only(true);
        }
        node.caches.has_changed_horizons = true;
        node.startup.has_own_snapshot = true;
        Ok(node)
    }

    /// Moves all entries into a node of the same group with other settings. Two copies may not fit into
    /// memory, so entries are removed as they are copied, and `on_freed` is called after each batch.
    pub fn move_to_new_node(
        &mut self,
        settings: NodeSettings,
        now: Now,
        on_freed: impl Fn(),
    ) -> Result<Self, SnapshotError> {
        let mut snapshot = self.begin_snapshot(now);
        let input = ChunkReader::new(|| {
            let mut chunk = Vec::new();
            let mut cursor = snapshot.next_key_hash;
            while snapshot.next_key_hash.is_some() && chunk.len() < MOVE_BATCH_BYTES {
                self.write_snapshot(&mut snapshot, &mut chunk).map_err(io::Error::other)?;
            }
            let is_copied = |hash: &u64| snapshot.next_key_hash.is_none_or(|next| *hash < next);
            while let Some(first) = cursor.filter(is_copied) {
                let (mut ids, next) = self.store.scan_from(first, self.newest_collectable_window());
                ids.retain(|id| is_copied(&self.store.key_hash(*id)));
                for id in ids {
                    self.expiry.clear(id);
                    self.store.remove(id);
                }
                cursor = next;
            }
            on_freed();
            Ok(chunk)
        });
        // Lift the size limit during the move, because rejecting the data halfway would lose it.
        let max_size = settings.max_size;
        let mut node = Self::restore(NodeSettings { max_size: usize::MAX / 2, ..settings }, now, input)?;
        node.set_max_size(max_size);
        node.startup = self.startup.clone();
        node.share_ids = std::mem::take(&mut self.share_ids);
        Ok(node)
    }

    /// Merges one block of a snapshot into this node, and counts the entries that it rejects in `merge`.
    pub fn merge_snapshot_block(
        &mut self,
        now: Now,
        block: &SnapshotBlock,
        merge: &mut SnapshotMerge,
    ) -> Result<(), SnapshotError> {
        if let Some(header) = block.header(&self.settings.group)? {
            self.clock.observe(now, header.clock);
            merge.watermark = header.watermark;
        }
        self.merge_snapshot_entries(now, block.entries(now)?, merge);
        self.merge_snapshot_entries(now, block.written_entries(now)?, merge);
        for tombstone in self.apply_journaled_expiries(now, block)? {
            self.merge(now, &tombstone.wire_entry);
        }
        Ok(())
    }

    /// Takes over the low watermark of a snapshot that has been merged whole into an empty node. Older snapshots then
    /// bring back no key whose tombstone had been collected.
    pub fn adopt_watermark_of(&mut self, merge: &SnapshotMerge) {
        self.tombstone_collector.advance_watermark(self.tombstone_collector.watermark().max(merge.watermark));
    }

    /// Returns a digest of the entries, which is 0 if there are none. Nodes with equal digests have the same data.
    pub fn digest(&self) -> u128 {
        self.store.root_digest(self.tombstone_collector.watermark().window)
    }

    pub(super) fn merge_snapshot_entries(
        &mut self,
        now: Now,
        entries: Vec<SnapshotEntry<'_>>,
        merge: &mut SnapshotMerge,
    ) {
        for SnapshotEntry { wire_entry: item, is_unacknowledged, .. } in entries {
            let version = self.wire_entry_version(&item);
            // An older state of a counter can have increments that the newer one lacks.
            let is_joined = |value| counter::is_counter(value) && item.value.is_some_and(counter::is_counter);
            let stored = self.store.find(item.key).map(|id| self.store.entry(id));
            if stored.is_some_and(|entry| entry.version >= version && !is_joined(entry.value)) {
                continue;
            }
            match self.merge(now, &item) {
                MergeOutcome::BelowWatermark => merge.below_watermark += usize::from(item.value.is_some()),
                MergeOutcome::StoreFull => merge.store_full += 1,
                MergeOutcome::Applied | MergeOutcome::Joined | MergeOutcome::AlreadyKnown => {
                    if is_unacknowledged
                        && !merge.is_foreign
                        && let Some(id) = self.store.find(item.key)
                    {
                        self.store.mark_unacknowledged(id);
                    }
                }
            }
        }
    }
}
