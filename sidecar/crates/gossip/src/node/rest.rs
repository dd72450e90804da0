//! Lets a node that has nothing to replicate skip its ticks. Waking an idle thread costs more than a round.
//!
//! A node at rest ticks a little more often than the reply timeout, and then contacts all peers that it has dialed.
//! As on a busy node, a connection closes after about two reply timeouts of silence.

use std::time::Duration;

use super::{Node, Shortages};
use crate::{clock::Now, store::Digest, wire::encode::build_start_round_frame};

/// A node rests after this many reply timeouts without a change. By then it has had a round with each peer.
const QUIET_REPLY_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Rest {
    /// The node's data, and the tick that first saw it.
    unchanged_since: Option<(DataState, Duration)>,
    /// The number of connections at the last tick.
    connection_count: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DataState {
    revision: u64,
    root_digest: Digest,
    shortages: Shortages,
}

impl Node {
    /// Returns the time of the next round if the node is at rest. Any change ends the rest at once.
    pub fn resting_until(&self) -> Option<Duration> {
        self.rounds.postponed_until().filter(|_| self.is_settled())
    }

    /// Postpones the next round if the node can rest, and returns whether it did.
    pub(super) fn try_rest(&mut self, now: Now) -> bool {
        let state = self.data_state();
        // Peers may have started to rest before this node, so wake them after half of the quiet period.
        if let Some((_, since)) = self.rest.unchanged_since.take_if(|(previous, _)| *previous != state)
            && now.monotonic >= since + self.timings.reply_timeout
        {
            self.wake_peers(now, state.root_digest);
        }
        let (_, since) = *self.rest.unchanged_since.get_or_insert((state, now.monotonic));
        self.rest.connection_count = self.connections.len();
        let can_rest = now.monotonic >= since + QUIET_REPLY_TIMEOUTS * self.timings.reply_timeout
            && self.rounds.active_connection().is_none()
            && self.connections.values().all(|connection| connection.awaiting_reply_since.is_none())
            && self.is_settled();
        if can_rest {
            let interval = self.timings.reply_timeout.mul_f64(0.85 + 0.05 * self.rng.f64());
            self.rounds.postpone_next_round(now.monotonic + interval);
        }
        can_rest
    }

    /// Reports the root digest to all peers, so that one that the pushes miss ends its rest. The replies are ignored.
    fn wake_peers(&mut self, now: Now, root_digest: Digest) {
        let active = self.rounds.active_connection();
        let idle = self.connections.iter().filter(|(id, connection)| {
            Some(**id) != active && connection.peer_boot_id.is_some() && connection.is_writable()
        });
        for id in idle.map(|(id, _)| *id).collect::<Vec<_>>() {
            let (clock, request_id) = (self.clock.read(now), self.next_request_id());
            self.send(id, build_start_round_frame(clock, request_id, &self.local_info(now), root_digest));
        }
    }

    /// Returns whether nothing has changed since the last tick, all peers agree, and no work waits for a tick.
    fn is_settled(&self) -> bool {
        let state = self.data_state();
        self.rest.unchanged_since.is_some_and(|(previous, _)| previous == state)
            && self.rest.connection_count == self.connections.len()
            && self
                .connections
                .values()
                .all(|connection| connection.peer_root_digest == Some(state.root_digest))
            && self.outbound_addresses().count() >= self.members.target_connection_count()
            && self.members.pending_dial_count() == 0
            && self.startup.is_synced()
            && !self.is_leaving()
            && !self.is_handover_pending()
            && self.tombstone_collector.collection().is_none()
            && self.recently_expired.sealed.is_none()
            && self.folding.is_idle()
            && self.next_order_tick().is_none()
    }

    fn data_state(&self) -> DataState {
        DataState {
            revision: self.revision(),
            root_digest: self.store.root_digest(self.tombstone_collector.watermark().window),
            shortages: self.shortages,
        }
    }
}
