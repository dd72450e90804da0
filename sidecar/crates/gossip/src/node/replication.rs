//! Tracks which peers have this node's local writes, based on acknowledged pushes and completed rounds.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use super::watermark::Collection;
use crate::{
    clock::Timestamp,
    store::{EntryId, TimeWindow},
};

/// Maximum number of recent writes whose acknowledgments are tracked individually. An older write counts as
/// replicated only after a completed anti-entropy round.
const MAX_TRACKED_WRITES: usize = 4096;

/// Maximum number of entries that are tracked because they arrived long after they were written. The limit is
/// only reached if a member wrote heavily during a partition.
const MAX_TRACKED_LATE_ARRIVALS: usize = 4096;

/// Replication progress with one peer, identified by its boot ID.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PeerProgress {
    /// This node has all of the peer's entries that are older than this timestamp. The peer's future writes
    /// will all be newer.
    pub(super) received_up_to: Timestamp,
    /// The peer has all local writes below this timestamp.
    pub(super) replicated_up_to: Timestamp,
    /// The peer's clock at the start of the last completed round.
    pub(super) peer_clock: Timestamp,
    pub(super) last_round_at: Duration,
    /// The peer process has exited: another process now answers at its address.
    has_process_exited: bool,
}

#[derive(Debug, Default)]
pub(super) struct ReplicationTracker {
    peers: BTreeMap<u64, PeerProgress>,
    /// The peers that acknowledged each local write, sorted by the write's timestamp.
    acking_peers_by_write: VecDeque<(Timestamp, Vec<u64>)>,
    /// Unreplicated writes that are no longer tracked individually: their count, and the timestamp of the
    /// newest one.
    untracked_write_count_and_newest: (usize, Timestamp),
    /// All local writes up to this timestamp have reached a peer, even if that peer has since left.
    pub(super) acknowledged_up_to: Timestamp,
    /// The timestamp and arrival time of each entry that arrived long after it was written, typically after a
    /// partition. Other nodes may already reject entries of that age, so this node may have the only copy.
    late_arrivals: BTreeMap<EntryId, (Timestamp, Duration)>,
}

impl ReplicationTracker {
    pub(super) fn record_write(&mut self, timestamp: Timestamp) {
        if self.acking_peers_by_write.len() == MAX_TRACKED_WRITES
            && let Some((timestamp, peers)) = self.acking_peers_by_write.pop_front()
            && peers.is_empty()
            && timestamp > self.max_replicated_timestamp()
        {
            self.untracked_write_count_and_newest = (self.untracked_write_count_and_newest.0 + 1, timestamp);
        }
        self.acking_peers_by_write.push_back((timestamp, Vec::new()));
    }

    fn find_write(&self, timestamp: Timestamp) -> Option<usize> {
        self.acking_peers_by_write.binary_search_by_key(&timestamp, |(written_at, _)| *written_at).ok()
    }

    pub(super) fn record_ack(&mut self, timestamp: Timestamp, peer: u64) {
        if let Some(index) = self.find_write(timestamp)
            && let Some((_, peers)) = self.acking_peers_by_write.get_mut(index)
            && !peers.contains(&peer)
        {
            peers.push(peer);
        }
    }

    pub(super) fn record_late_entry(&mut self, id: EntryId, timestamp: Timestamp, now: Duration) {
        if self.late_arrivals.len() < MAX_TRACKED_LATE_ARRIVALS {
            self.late_arrivals.insert(id, (timestamp, now));
        }
    }

    pub(super) fn arrived_late(&self, id: EntryId, timestamp: Timestamp) -> bool {
        self.late_arrivals.get(&id).is_some_and(|(recorded, _)| *recorded == timestamp)
    }

    /// Stops tracking late entries that arrived more than `lag` ago. If the group raised its low watermark
    /// past such an entry, this node has caught up with that watermark by now.
    pub(super) fn prune_late_entries(&mut self, now: Duration, lag: Duration) {
        self.late_arrivals.retain(|_, (_, arrived_at)| now < *arrived_at + lag);
    }

    pub(super) fn peer_progress(&self, boot_id: u64) -> Option<&PeerProgress> {
        self.peers.get(&boot_id)
    }

    /// Returns whether this node has all of a peer's entries that the collection covers.
    pub(super) fn has_confirmed(&self, collection: Collection, boot_id: Option<u64>) -> bool {
        boot_id.and_then(|boot_id| self.peer_progress(boot_id)).is_some_and(|peer| {
            TimeWindow::containing(peer.received_up_to) > collection.target
                && peer.last_round_at >= collection.started_at
        })
    }

    /// Returns the peers that may still be running.
    pub(super) fn live_peers(&self) -> impl Iterator<Item = &PeerProgress> {
        self.peers.values().filter(|peer| !peer.has_process_exited)
    }

    pub(super) fn mark_peer_process_exited(&mut self, boot_id: u64) {
        self.peers.get_mut(&boot_id).into_iter().for_each(|peer| peer.has_process_exited = true);
    }

    /// Returns the timestamp up to which every local write is on at least one peer.
    fn max_replicated_timestamp(&self) -> Timestamp {
        self.peers.values().map(|peer| peer.replicated_up_to).max().unwrap_or_default()
    }

    /// Returns the peers that are known to have the local write with this timestamp.
    pub(super) fn replicas(&self, timestamp: Timestamp) -> BTreeSet<u64> {
        let acked_by =
            self.find_write(timestamp).into_iter().flat_map(|index| &self.acking_peers_by_write[index].1);
        let by_rounds = self.peers.iter().filter(|(_, peer)| peer.replicated_up_to >= timestamp);
        acked_by.chain(by_rounds.map(|(boot_id, _)| boot_id)).copied().collect()
    }

    /// Counts the local writes that no peer is known to have.
    pub(super) fn unreplicated_count(&self) -> usize {
        let replicated_up_to = self.max_replicated_timestamp();
        let recent = self
            .acking_peers_by_write
            .iter()
            .filter(|(timestamp, peers)| *timestamp > replicated_up_to && peers.is_empty());
        recent.count()
            + if self.untracked_write_count_and_newest.1 > replicated_up_to {
                self.untracked_write_count_and_newest.0
            } else {
                0
            }
    }

    /// Records a completed anti-entropy round with a peer. `received_up_to` and `replicated_up_to` have the
    /// same meaning as in [`PeerProgress`].
    pub(super) fn record_round(
        &mut self,
        now: Duration,
        peer: u64,
        peer_clock: Timestamp,
        received_up_to: Timestamp,
        replicated_up_to: Timestamp,
    ) {
        let progress = self.peers.entry(peer).or_default();
        progress.received_up_to = progress.received_up_to.max(received_up_to);
        progress.replicated_up_to = progress.replicated_up_to.max(replicated_up_to);
        progress.peer_clock = progress.peer_clock.max(peer_clock);
        progress.last_round_at = now;
        progress.has_process_exited = false;
        self.acknowledged_up_to = self.acknowledged_up_to.max(replicated_up_to);
        if self.untracked_write_count_and_newest.1 <= replicated_up_to {
            self.untracked_write_count_and_newest = Default::default();
        }
    }

    /// Returns whether a round with `peer` has completed that began after `time` by both nodes' clocks.
    pub(super) fn has_synced_since(&self, peer: u64, time: Timestamp) -> bool {
        self.peers
            .get(&peer)
            .is_some_and(|progress| progress.peer_clock.min(progress.replicated_up_to) > time)
    }

    /// Drops disconnected peers that have not completed a round within `absence_timeout`.
    pub(super) fn prune_peers(&mut self, now: Duration, absence_timeout: Duration, connected: &[u64]) {
        self.peers.retain(|boot_id, peer| {
            now < peer.last_round_at + absence_timeout || connected.contains(boot_id)
        });
    }
}
