//! Writes and replays the journal, and determines whether a missing key was deleted or lost; see
//! [`continuity`](super::continuity).

use std::io::Read;

use super::{Node, change_log::Deletion, status::Readiness};
use crate::{
    clock::Now,
    snapshot::{
        BlockBuilder, JournalEntry, JournalWriter, SnapshotBlock, SnapshotEntry, SnapshotError,
        SnapshotMerge, SnapshotReader,
    },
    store::{EntryId, TimeWindow},
    version::Version,
    wire::WireEntry,
};

impl Node {
    /// Enables or disables recording changes for the journal.
    pub fn set_journaling(&mut self, enabled: bool) {
        self.change_log.set_enabled(enabled);
    }

    pub fn has_pending_deletions(&self) -> bool {
        self.change_log.has_deletions()
    }

    /// Discards pending deletions, because the next snapshot will cover them.
    pub fn clear_pending_deletions(&mut self) {
        self.change_log.clear();
    }

    /// Starts a journal by appending its header to `output`.
    pub fn begin_journal(&self, now: Now, output: &mut Vec<u8>) -> JournalWriter {
        JournalWriter::begin(self.begin_snapshot(now), &self.settings.group, output)
    }

    /// Appends the deletions since the last call to the journal.
    pub fn write_journal(&mut self, journal: &mut JournalWriter, output: &mut Vec<u8>) {
        let deletions = self.change_log.take();
        let started_at = journal.started_at();
        let entries = deletions.iter().map(|deletion| {
            let Deletion {
                ref key,
                version: Version { timestamp, boot_id, .. },
                is_local_only: is_unshared,
                lease,
            } = *deletion;
            let item = WireEntry {
                key,
                timestamp,
                boot_id,
                value: None,
                ttl: lease.map(|lease| lease.to_ttl(started_at)),
            };
            JournalEntry {
                wire_entry: item,
                is_unacknowledged: boot_id == self.settings.boot_id,
                may_exist_on_peers: !is_unshared,
            }
        });
        journal.append(entries, output);
    }

    pub fn has_pending_values(&self) -> bool {
        self.change_log.first_value().is_some()
    }

    /// Appends one block of the values that have changed since they were last journaled.
    pub fn write_journal_values(&mut self, now: Now, journal: &mut JournalWriter, output: &mut Vec<u8>) {
        let mut block = BlockBuilder::default();
        while let Some(id) = self.change_log.first_value() {
            // The slot may be vacant by now.
            if self.store.find_value(self.store.entry(id).key) == Some(id) {
                if !block.entries.push(self.wire_entry(now, id)) {
                    break;
                }
                block.set_last_entry_flags(self.is_unacknowledged(id), true);
            }
            self.change_log.pop_value();
        }
        journal.append_values(now, &block, output);
    }

    /// Replays a journal on a node that was restored from the preceding snapshot.
    pub fn apply_journal(&mut self, now: Now, input: impl Read) -> Result<(), SnapshotError> {
        let mut reader = SnapshotReader::open_journal(input)?;
        while let Some(block) = reader.next_block()? {
            if let Some(header) = block.header(&self.settings.group)? {
                self.clock.resume_after_restart(header.clock);
            }
            self.merge_snapshot_entries(now, block.written_entries(now)?, &mut SnapshotMerge::default());
            let expired = self.apply_journaled_expiries(now, &block)?;
            for entry in block.entries(now)?.into_iter().chain(expired) {
                let SnapshotEntry {
                    wire_entry: item, is_unacknowledged, may_exist_on_peers: is_shared, ..
                } = entry;
                self.clock.resume_after_restart(item.timestamp);
                let existing = self.store.find(item.key);
                let version = self.wire_entry_version(&item);
                let is_stale = TimeWindow::containing(item.timestamp)
                    <= self.tombstone_collector.watermark().window
                    || existing.is_some_and(|id| self.store.entry(id).version >= version);
                if is_stale {
                    continue;
                }
                if !is_shared {
                    self.record_removed_key(item.key);
                    if let Some(id) = existing {
                        self.expiry.clear(id);
                        self.store.remove(id);
                    }
                } else if self.admit_remote_entry(&item, existing, 0) {
                    existing.into_iter().for_each(|id| self.expiry.clear(id));
                    let id = self.store.replace(existing, item.key, version, &[]);
                    if is_unacknowledged {
                        self.store.mark_unacknowledged(id);
                    }
                }
            }
        }
        Ok(())
    }

    /// Applies the expiry times in a journal block to the restored values. A value is only affected if it is
    /// older than the journaled write. Returns a tombstone for each key that has already expired.
    pub(super) fn apply_journaled_expiries<'a>(
        &mut self,
        now: Now,
        block: &'a SnapshotBlock,
    ) -> Result<Vec<SnapshotEntry<'a>>, SnapshotError> {
        let mut entries = block.expiry_entries(now)?;
        for SnapshotEntry { wire_entry: item, .. } in &entries {
            if let Some(ttl) = item.ttl
                && let Some(id) = self.store.find_value(item.key)
                && self.store.entry(id).version.to_tombstone() < self.wire_entry_version(item)
            {
                self.cap_entry_ttl(now, id, ttl);
            }
        }
        entries.retain(|entry| entry.has_expired);
        Ok(entries)
    }

    /// Returns whether a missing key is known to have been deleted or to have expired, rather than lost in a
    /// restart.
    ///
    /// `existed_at_millis` is a time at which this node had the key, possibly before a restart. It is in
    /// Unix milliseconds, by this host's wall clock.
    pub fn was_deleted(&self, now: Now, key: &[u8], existed_at_millis: Option<u64>) -> bool {
        if let Some(id) = self.store.find(key) {
            return matches!(id, EntryId::Tombstone { .. });
        }
        if self.data_retention.removed_key_hashes.contains(&self.store.digester.hash(key)) {
            return true;
        }
        // The key has no tombstone, but its tombstone may have been collected. If neither a restart of this
        // node nor one of the whole group can explain the missing key, it must have been deleted.
        let group_start = now
            .wall_millis
            .saturating_sub(self.tombstone_collector.group_uptime_secs(now.monotonic).saturating_mul(1000));
        existed_at_millis.is_some_and(|time| {
            self.data_retention.retained_periods.iter().any(|run| run.contains(&time))
                || self.readiness() == Readiness::Synced && group_start <= time
        })
    }

    /// Remembers a key that the snapshot or journal shows as deleted or expired, but for which no tombstone
    /// is stored.
    pub(super) fn record_removed_key(&mut self, key: &[u8]) {
        self.data_retention.removed_key_hashes.insert(self.store.digester.hash(key));
    }

    /// Forgets which keys the restored snapshot or journal showed as deleted. Callers of
    /// [`Node::was_deleted`] only need that information shortly after startup.
    pub(super) fn prune_removed_keys(&mut self, now: Now) {
        if now.monotonic >= self.startup.started_at + self.timings.watermark_lag {
            self.data_retention.removed_key_hashes.clear();
        }
    }
}
