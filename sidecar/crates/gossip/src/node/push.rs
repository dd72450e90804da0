//! Rumor mongering. New writes are pushed to random peers, which forward them, so a write reaches the whole
//! group in a few hops. Anti-entropy later repairs anything that was missed.

use std::{collections::VecDeque, time::Duration};

use super::output::ConnectionId;
use crate::{clock::Timestamp, store::EntryId, version::Version};

/// When the push queue is full, its oldest writes are dropped. Anti-entropy replicates them later.
const MAX_QUEUED_WRITES: usize = 8192;

#[derive(Debug, Default, getset::CopyGetters)]
pub(super) struct PushQueue {
    writes: VecDeque<QueuedWrite>,
    /// When the next push is due.
    #[getset(get_copy = "pub(super)")]
    next_flush: Option<Duration>,
}

impl PushQueue {
    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    /// Queues a write, and schedules a push for `flush_at` unless one is already scheduled.
    pub(super) fn enqueue(&mut self, write: QueuedWrite, flush_at: Duration) {
        if self.writes.len() == MAX_QUEUED_WRITES {
            self.writes.pop_front();
        }
        self.writes.push_back(write);
        self.next_flush.get_or_insert(flush_at);
    }

    pub(super) fn pop(&mut self) -> Option<QueuedWrite> {
        self.writes.pop_front()
    }

    /// Requeues a write for retransmission.
    pub(super) fn requeue(&mut self, write: QueuedWrite) {
        self.writes.push_back(write);
    }

    /// Schedules the next push if any writes remain.
    pub(super) fn reschedule(&mut self, flush_at: Duration) {
        self.next_flush = (!self.writes.is_empty()).then_some(flush_at);
    }

    pub(super) fn clear(&mut self) {
        self.writes.clear();
        self.next_flush = None;
    }
}

#[derive(Debug)]
pub(super) struct QueuedWrite {
    pub(super) id: EntryId,
    pub(super) version: Version,
    pub(super) source: PushSource,
    /// Peers to skip: the sender, and those that this node has already pushed the write to.
    pub(super) sent_to: Vec<u64>,
    pub(super) pushes_left: u32,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum PushSource {
    /// A client of this node wrote or renewed the entry at this time.
    Local(Timestamp),
    Peer(ConnectionId),
}
