//! Records the writes of the requests that the primary executes, and what they have replaced.

use std::{collections::VecDeque, time::Duration};

use super::Order;
use crate::{
    clock::{Now, Timestamp},
    node::{Node, expiry::Lease, output::ConnectionId, watch::MAX_REMOVALS},
    store::EntryId,
    version::Version,
    wire::{EntryBatch, Position},
};

/// Writes that replace more than this at a time cannot be taken back.
const MAX_UNDO_BYTES: usize = 8 << 20;

/// This many of the latest gossiped writes reach the primary ahead of a request.
const MAX_RECENT_WRITES: usize = 1024;

#[derive(Debug, Default)]
pub(in crate::node) struct Effects {
    pub(super) is_recording: bool,
    writes: Vec<LocalWrite>,
    /// The key hashes of the values that this batch has both written and removed.
    removed: Vec<[u8; 8]>,
    pub(super) undo: Vec<Undo>,
    /// The size of the records in `undo` and in the primary's unacknowledged batches.
    undo_bytes: usize,
    /// The writes that were not ordered, since the last request that this node has forwarded.
    recent_writes: VecDeque<LocalWrite>,
}

#[derive(Debug, Clone, Copy)]
struct LocalWrite {
    id: EntryId,
    version: Version,
    /// Identifies the write in acknowledgments.
    requested_at: Timestamp,
}

#[derive(Debug)]
pub(super) struct Undo {
    key: Box<[u8]>,
    written: Version,
    replaced: Option<(Version, Box<[u8]>, Option<Lease>)>,
}

/// The effects that a former primary has sent, but whose acknowledgments it has not awaited.
#[derive(Debug)]
pub(super) struct Handover {
    pub(super) successor: Option<u64>,
    pub(super) committed: Position,
    pub(super) end: Position,
    pub(super) undo: Vec<Undo>,
}

/// The entries of a batch and then its messages, split into parts that fit into a frame.
pub(super) struct EncodedEffects {
    pub(super) parts: Vec<Part>,
    pub(super) writes: Vec<(EntryId, Timestamp)>,
}

#[derive(Debug)]
pub(super) struct Part {
    pub(super) entries: Vec<u8>,
    /// Empty if there is none.
    pub(super) message: Vec<u8>,
    pub(super) removed: Vec<u8>,
}

impl Part {
    pub(super) fn without_entries(message: Vec<u8>) -> Self {
        Self { entries: vec![0], message, removed: Vec::new() }
    }

    pub(super) fn size(&self) -> usize {
        self.entries.len() + self.message.len() + self.removed.len()
    }
}

impl Effects {
    /// Returns `true` if the write is an effect, which needs no gossip.
    pub(in crate::node) fn record_write(
        &mut self,
        id: EntryId,
        version: Version,
        requested_at: Timestamp,
    ) -> bool {
        let write = LocalWrite { id, version, requested_at };
        if self.is_recording {
            self.writes.push(write);
        } else {
            self.recent_writes.truncate(MAX_RECENT_WRITES - 1);
            self.recent_writes.push_front(write);
        }
        self.is_recording
    }

    /// Notes the removal of a value that was written at `written_at`, if the followers will never see that value.
    pub(in crate::node) fn record_removal(&mut self, key_hash: u64, written_at: Timestamp) {
        let is_in_batch = self.writes.first().is_some_and(|first| written_at >= first.version.timestamp);
        // One more than a follower remembers makes it count all missing keys as changed.
        if is_in_batch && self.removed.len() <= MAX_REMOVALS {
            self.removed.push(key_hash.to_le_bytes());
        }
    }

    pub(super) fn discard(&mut self, records: Vec<Undo>) {
        self.undo_bytes -= records.iter().map(Undo::size).sum::<usize>();
    }
}

impl Undo {
    fn size(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.replaced.as_ref().map_or(0, |(_, value, _)| value.len())
    }
}

impl Node {
    /// Remembers the `current` entry of a key, if an effect is about to replace it.
    #[inline]
    pub(in crate::node) fn record_undo(&mut self, current: Option<EntryId>, key: &[u8], written: Version) {
        if !self.order.effects.is_recording || self.order.effects.undo_bytes >= MAX_UNDO_BYTES {
            return;
        }
        let replaced = current.map(|id| {
            let entry = self.store.entry(id);
            (entry.version, entry.value.into(), self.expiry.lease(id))
        });
        let undo = Undo { key: key.into(), written, replaced };
        self.order.effects.undo_bytes += undo.size();
        self.order.effects.undo.push(undo);
    }

    /// Takes back the unacknowledged effects, unless the chosen successor begins its term with them.
    pub(super) fn settle_handover(&mut self) {
        let Order { term, base, .. } = self.order;
        let is_decided = |handover: &mut Handover| {
            handover
                .successor
                .is_none_or(|peer| term > handover.end.term && (base.is_some() || term.primary != peer))
        };
        let Some(Handover { successor, committed, end, undo }) = self.order.handover.take_if(is_decided)
        else {
            return;
        };
        if successor.is_some() && base == Some(end) {
            return self.order.effects.discard(undo);
        }
        self.undo(undo);
        if self.order.position == end {
            self.order.position = committed;
        }
    }

    /// Takes back effects, except those that a peer's write has replaced since.
    fn undo(&mut self, records: Vec<Undo>) {
        #[cfg(test)]
        if crate::simulation::Invariant::DeposedPrimaryUndoesEffects.is_broken() {
            return self.order.effects.discard(records);
        }
        for Undo { key, written, replaced } in records.iter().rev() {
            // The effect may have expired, which leaves a tombstone with its timestamp.
            let is_effect =
                |id: &EntryId| self.store.entry(*id).version.to_tombstone() == written.to_tombstone();
            let Some(id) = self.store.find(key).filter(is_effect) else { continue };
            self.remove_without_tombstone(id);
            if let Some((version, value, lease)) = replaced {
                let id = self.store.replace(None, key, *version, value);
                self.expiry.set(id, *lease);
            }
        }
        self.order.effects.discard(records);
    }

    /// Encodes the last state of each entry that has been written since the previous call.
    pub(super) fn take_effects(&mut self, now: Now, keep_alive: &dyn Fn()) -> EncodedEffects {
        let mut writes = std::mem::take(&mut self.order.effects.writes);
        writes.retain(|write| self.store.entry(write.id).version == write.version);
        let removed = std::mem::take(&mut self.order.effects.removed).into_flattened();
        let removed = (!removed.is_empty()).then(|| Part { removed, ..Part::without_entries(Vec::new()) });
        let messages = std::mem::take(&mut self.order.messages.published);
        let parts = self.batch_entries(now, &writes).map(|batch| {
            keep_alive();
            let mut entries = Vec::new();
            batch.write_with_ttls(&mut entries);
            Part { entries, message: Vec::new(), removed: Vec::new() }
        });
        let parts = parts.chain(removed).chain(messages.into_iter().map(Part::without_entries)).collect();
        EncodedEffects { parts, writes: writes.iter().map(|write| (write.id, write.requested_at)).collect() }
    }

    /// Sends the primary the gossiped writes that it may lack, so that a client's request follows its earlier writes.
    pub(super) fn push_recent_writes(&mut self, now: Now, connection: ConnectionId) {
        let primary = self.order.term.primary;
        let mut writes = Vec::from(std::mem::take(&mut self.order.effects.recent_writes));
        let mut bytes = 0;
        writes.retain(|write| {
            let entry = self.store.entry(write.id);
            let is_needed = entry.version == write.version
                && !self.replication.replicas(write.requested_at).contains(&primary);
            bytes += if is_needed { entry.value.len() } else { 0 };
            is_needed && bytes <= MAX_UNDO_BYTES
        });
        for batch in self.batch_entries(now, &writes).collect::<Vec<_>>() {
            self.send_push(now, connection, &batch, Vec::new());
        }
    }

    fn batch_entries(&self, now: Now, writes: &[LocalWrite]) -> impl Iterator<Item = EntryBatch> {
        let mut entries = writes.iter().map(move |write| self.wire_entry(now, write.id)).peekable();
        std::iter::from_fn(move || {
            let mut batch = EntryBatch::default();
            while entries.next_if(|entry| batch.push(*entry)).is_some() {}
            (batch.count() > 0).then_some(batch)
        })
    }
}

/// Returns how much longer a follower may take for effects of this size: a second per megabyte.
pub(super) fn time_to_apply(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64)
}
