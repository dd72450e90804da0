//! Pushing recent writes to random peers (rumor mongering); see [`push`](super::push).

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Node,
    merge::MergeOutcome,
    output::ConnectionId,
    push::{PushSource, QueuedWrite},
};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::{Now, Timestamp},
    store::EntryId,
    wire::{EntryBatch, WireEntry, encode},
};

/// Number of peers that a write is sent to in each push.
pub(super) const PUSH_FANOUT: usize = 3;

/// Maximum size in bytes of a value that is pushed to peers repeatedly, about log10(group size) times. A
/// larger value is pushed only once.
pub(super) const MAX_RETRANSMIT_VALUE_LEN: usize = 4096;

impl Node {
    /// Queues an entry to be pushed to peers. A peer that delivered the entry is skipped.
    pub(super) fn enqueue_push(&mut self, now: Now, id: EntryId, source: PushSource) {
        let entry = self.store.entry(id);
        if let PushSource::Local(requested_at) = source
            && self.order.effects.record_write(id, entry.version, requested_at)
        {
            return;
        }
        let digits = (self.members.peer_count() + 1).checked_ilog10().unwrap_or_default() + 1;
        let pushes_left = if entry.value.len() > MAX_RETRANSMIT_VALUE_LEN { 1 } else { digits };
        let sender = match source {
            PushSource::Peer(from) => {
                self.connections.get(&from).and_then(|connection| connection.peer_boot_id)
            }
            PushSource::Local(_) => None,
        };
        let sent_to = sender.into_iter().collect();
        let write = QueuedWrite { id, version: entry.version, source, sent_to, pushes_left };
        self.push_queue.enqueue(write, now.monotonic + self.timings.push_coalesce_delay);
    }

    pub(super) fn flush_push_queue(&mut self, now: Now) {
        let writable = self.connections.iter().filter(|(_, connection)| connection.is_writable());
        let mut targets: Vec<(ConnectionId, u64)> =
            writable.filter_map(|(id, connection)| Some((*id, connection.peer_boot_id?))).collect();
        if targets.is_empty() {
            // No peer can take a push, so drop the queued writes. The next peer to connect gets them through
            // anti-entropy.
            return self.push_queue.clear();
        }
        self.rng.shuffle(&mut targets);
        // Use only one connection per peer.
        let mut peers = BTreeSet::new();
        targets.retain(|(_, peer)| peers.insert(*peer));
        let mut batches: BTreeMap<ConnectionId, (EntryBatch, Vec<(EntryId, Timestamp)>)> = BTreeMap::new();
        let is_congested = self.is_congested();
        for _ in 0..self.push_queue.len() {
            let Some(mut write) = self.push_queue.pop() else { break };
            if self.store.entry(write.id).version != write.version {
                // Skip a write that has since been overwritten or purged. Any newer write is queued
                // separately.
                continue;
            }
            let item = self.wire_entry(now, write.id);
            if is_congested && item.value.is_some_and(|value| value.len() > MAX_RETRANSMIT_VALUE_LEN) {
                // Anti-entropy replicates the value later.
                continue;
            }
            let missing = targets.iter().filter(|(_, peer)| !write.sent_to.contains(peer));
            let recipients: Vec<(ConnectionId, u64)> = missing.take(PUSH_FANOUT).copied().collect();
            let mut full = false;
            for (target, peer) in &recipients {
                let (batch, local_writes) = batches.entry(*target).or_default();
                if !batch.push(item) {
                    full = true;
                    continue;
                }
                write.sent_to.push(*peer);
                if let PushSource::Local(timestamp) = write.source {
                    local_writes.push((write.id, timestamp));
                }
            }
            #[cfg(test)]
            if !recipients.is_empty() && Invariant::ReplicationRequiresAck.is_broken() {
                self.store.acknowledge(write.id, write.version.timestamp);
            }
            write.pushes_left -= u32::from(!full);
            if write.pushes_left > 0 && !recipients.is_empty() {
                self.push_queue.requeue(write);
            }
            if full {
                break;
            }
        }
        for (target, (batch, local_writes)) in batches {
            self.send_push(now, target, &batch, local_writes);
        }
        self.push_queue.reschedule(now.monotonic + self.timings.push_coalesce_delay);
    }

    pub(super) fn send_push(
        &mut self,
        now: Now,
        target: ConnectionId,
        batch: &EntryBatch,
        local_writes: Vec<(EntryId, Timestamp)>,
    ) {
        let request_id = self.next_request_id();
        if let Some(connection) = self.connections.get_mut(&target)
            && !local_writes.is_empty()
        {
            connection.record_push(request_id, local_writes);
        }
        let frame = encode::build_push_frame(self.clock.read(now), request_id, batch);
        self.send(target, frame);
    }

    pub(super) fn handle_push(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
        entries: &[WireEntry<'_>],
    ) {
        let mut rejected = false;
        for item in entries {
            match self.merge(now, item) {
                MergeOutcome::Applied => {
                    if let Some(entry) = self.store.find(item.key) {
                        self.enqueue_push(now, entry, PushSource::Peer(id));
                    }
                }
                // A peer that forwards one of our own writes must have it, so treat this as an
                // acknowledgment.
                MergeOutcome::AlreadyKnown if item.boot_id == self.settings.boot_id => {
                    if let Some(entry) = self.store.find(item.key) {
                        self.record_acks(id, &[(entry, item.timestamp)]);
                    }
                }
                MergeOutcome::AlreadyKnown | MergeOutcome::Joined => {}
                MergeOutcome::BelowWatermark | MergeOutcome::StoreFull => rejected = true,
            }
        }
        // Do not acknowledge a push with rejected entries. The sender would wrongly count this node as a
        // replica.
        if !rejected {
            let frame = encode::build_push_ack_frame(self.clock.read(now), request_id);
            self.send(id, frame);
        }
    }

    pub(super) fn handle_push_ack(&mut self, now: Now, id: ConnectionId, request_id: u64) {
        if !self.handle_legacy_ack(now, id, request_id)
            && let Some(local_writes) = self
                .connections
                .get_mut(&id)
                .and_then(|connection| connection.take_acknowledged_push(request_id))
        {
            self.record_acks(id, &local_writes);
        }
    }
}
