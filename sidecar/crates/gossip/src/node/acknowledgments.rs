//! Replication tracking for local writes; see [`replication`](super::replication).

use super::{Node, output::ConnectionId};
use crate::{
    clock::{Now, Timestamp},
    store::EntryId,
    version::Version,
};

impl Node {
    /// Returns how many peers are known to have this local write, or a newer version of its key.
    pub fn replica_count(&self, version: Version) -> usize {
        let is_local = version.boot_id == self.settings.boot_id;
        if is_local { self.replication.replicas(version.timestamp).len() } else { 0 }
    }

    /// Returns the number of local writes that no peer is known to have.
    pub(crate) fn unreplicated_write_count(&self) -> usize {
        self.replication.unreplicated_count()
    }

    /// Returns whether an entry is a local write, possibly from before a restart, that no peer has
    /// acknowledged. Having been sent is not enough, because it may never have arrived.
    pub(super) fn is_unacknowledged(&self, id: EntryId) -> bool {
        self.store.is_unacknowledged(id)
            && self.store.entry(id).version.timestamp > self.replication.acknowledged_up_to
    }

    /// Returns whether a snapshot should mark a write as unacknowledged.
    ///
    /// A recent write is not marked while peers are connected, because its acknowledgment is probably in
    /// flight. A marked write can be sent to peers again after a restore, which would resurrect the key if
    /// the group has deleted it since.
    pub(super) fn should_persist_as_unacknowledged(&self, id: EntryId, clock: Timestamp) -> bool {
        let timeout = self.timings.reply_timeout.as_millis() as u64;
        let age = clock.as_millis().saturating_sub(self.store.entry(id).version.timestamp.as_millis());
        let has_no_peers = || self.connections.values().all(|connection| connection.peer_boot_id.is_none());
        self.is_unacknowledged(id) && (age > timeout || has_no_peers())
    }

    /// Records that the peer on `connection` acknowledged these local writes.
    pub(super) fn record_acks(&mut self, connection: ConnectionId, local_writes: &[(EntryId, Timestamp)]) {
        let Some(peer) =
            self.connections.get(&connection).and_then(|peer_connection| peer_connection.peer_boot_id)
        else {
            return;
        };
        for (id, timestamp) in local_writes {
            self.store.acknowledge(*id, *timestamp);
            self.replication.record_ack(*timestamp, peer);
        }
    }

    /// Records a completed anti-entropy round. This node now has the peer's entries older than
    /// `received_up_to`, and the peer has this node's entries older than `replicated_up_to`.
    pub(super) fn record_completed_round(
        &mut self,
        now: Now,
        peer: u64,
        peer_clock: Timestamp,
        received_up_to: Timestamp,
        replicated_up_to: Timestamp,
    ) {
        self.replication.record_round(now.monotonic, peer, peer_clock, received_up_to, replicated_up_to);
        self.counters.last_round_at = Some(now.monotonic);
    }

    /// Drops the replication state of peers that have been out of contact for the absence timeout.
    pub(super) fn prune_peers(&mut self, now: Now) {
        let connected: Vec<u64> =
            self.connections.values().filter_map(|connection| connection.peer_boot_id).collect();
        self.replication.prune_peers(now.monotonic, self.timings.absence_timeout, &connected);
    }
}
