//! Standalone mode, in which the node runs without peers; see [`standalone`](super::standalone).

use std::sync::Arc;

use super::{
    Node,
    output::{CloseReason, ConnectionId},
    standalone::PeerMode,
};
use crate::{clock::Now, store::EntryId, wire::LowWatermark};

impl Node {
    /// Switches to standalone mode and closes all connections. No peer may connect until
    /// [`Node::set_members`] is called again.
    pub fn set_standalone(&mut self, now: Now) {
        let connection_ids: Vec<ConnectionId> = self.connections.keys().copied().collect();
        connection_ids.into_iter().for_each(|id| self.close(now, id, CloseReason::Replaced));
        self.members.set_addresses(Arc::default(), false);
        self.tombstone_collector.cancel_collection();
        self.rounds.expedite_next_round(now.monotonic);
        if !self.is_standalone() {
            self.peer_mode = PeerMode::Standalone { since: now.monotonic, all_keys_local_only: false };
            if self.store.are_all_keys_local_only() {
                self.forget_former_peers(now);
            }
        }
    }

    pub(super) fn is_standalone(&self) -> bool {
        matches!(self.peer_mode, PeerMode::Standalone { .. })
    }

    /// Restarts the timer after which a node without peers assumes that no other node has its keys. This is
    /// needed after merging a snapshot, whose entries may exist on other nodes.
    pub(super) fn restart_standalone_timer(&mut self, now: Now) {
        if self.is_standalone() {
            self.peer_mode = PeerMode::Standalone { since: now.monotonic, all_keys_local_only: false };
        }
    }

    /// Switches to clustered mode, in which any key may also exist on a peer.
    pub(super) fn set_clustered(&mut self) {
        if self.peer_mode != PeerMode::Clustered {
            self.peer_mode = PeerMode::Clustered;
            self.store.set_all_keys_local_only(false);
        }
    }

    /// Forgets this node's former peers once it has run without peers for [`Timings::absence_timeout`]. All
    /// keys then count as existing only on this node.
    pub(super) fn forget_former_peers_after_timeout(&mut self, now: Now) {
        if let PeerMode::Standalone { since, all_keys_local_only: false } = self.peer_mode
            && now.monotonic >= since + self.timings.absence_timeout
        {
            self.store.set_all_keys_local_only(true);
            self.forget_former_peers(now);
        }
    }

    fn forget_former_peers(&mut self, now: Now) {
        self.peer_mode = PeerMode::Standalone { since: now.monotonic, all_keys_local_only: true };
        // Reset the low watermark. Otherwise, peers that join later would adopt it and drop their older
        // entries.
        if self.store.value_count() + self.store.tombstone_count() > 0 {
            self.tombstone_collector.reset_watermark(LowWatermark::default());
        }
    }

    /// Removes an entry without a tombstone if no other node has ever seen its key. Returns whether it was
    /// removed.
    pub(super) fn remove_if_local_only(&mut self, id: EntryId) -> bool {
        let is_unshared = self.is_local_only(id);
        if is_unshared {
            self.remove_without_tombstone(id);
        }
        is_unshared
    }

    pub(super) fn remove_without_tombstone(&mut self, id: EntryId) {
        self.history.record_change(self.store.entry(id).key);
        self.record_removal(id);
        self.expiry.clear(id);
        self.store.remove(id);
    }

    pub(super) fn is_local_only(&self, id: EntryId) -> bool {
        self.is_standalone() && self.store.is_local_only(id)
    }
}
