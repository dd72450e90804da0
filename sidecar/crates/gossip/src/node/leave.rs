//! Graceful shutdown: before it leaves the group, a node hands off its unreplicated writes to three peers.

use std::collections::BTreeSet;

use super::Node;
use crate::clock::Now;

/// Number of peers that a leaving node hands its unreplicated writes to.
const HANDOFF_PEER_COUNT: usize = 3;

impl Node {
    /// Starts leaving the group: syncs with each peer in turn until [`Node::is_leave_complete`] returns
    /// `true`. Call it again to also hand off writes made since the last call. A primary hands over.
    pub fn leave(&mut self, now: Now) {
        self.stop_leading(now);
        if self.unreplicated_write_count() > 0 {
            self.leave_started_at = Some(self.clock.read(now));
            self.rounds.schedule_next_round(now.monotonic);
        }
    }

    /// Returns whether all local writes have been handed off to three peers, or to all connected peers if
    /// there are fewer. This never becomes true if there are unreplicated writes and no peers, so the caller
    /// needs a timeout. After [`Node::retire`], it also waits for a peer to take the shares in counters.
    pub fn is_leave_complete(&self) -> bool {
        let peers: BTreeSet<u64> =
            self.connections.values().filter_map(|connection| connection.peer_boot_id).collect();
        let handed_off = peers.iter().filter(|peer| self.has_handed_off_writes_to(Some(**peer))).count();
        self.unreplicated_write_count() == 0
            && !self.is_handover_pending()
            && !self.is_succession_pending()
            && (self.leave_started_at.is_none() || handed_off >= peers.len().min(HANDOFF_PEER_COUNT))
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leave_started_at.is_some()
    }

    /// Returns whether `peer` has every write made before the leave started. Always `false` unless the node
    /// is leaving.
    pub(super) fn has_handed_off_writes_to(&self, peer: Option<u64>) -> bool {
        let replicated_up_to =
            peer.and_then(|peer| self.replication.peer_progress(peer)).map(|peer| peer.replicated_up_to);
        self.leave_started_at.is_some_and(|leave_started_at| replicated_up_to >= Some(leave_started_at))
    }
}
