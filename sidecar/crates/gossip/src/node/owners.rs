//! Decides which peers a turn can leave out, because they meet this node at the key's *owner*.
//!
//! A *view* is a checksum of the nodes that can own keys. A node adopts the view of every request that it sends
//! or receives, and then forgets who agreed with the previous one. A peer that has answered therefore cannot turn
//! to other owners without asking this node first. See `ALGORITHM.md`.

use std::collections::BTreeMap;

use super::replication::ReplicationTracker;
use crate::clock::Timestamp;
#[cfg(test)]
use crate::simulation::Invariant;

#[derive(Debug, Default)]
pub(super) struct Agreement {
    view: u64,
    adopted_at: Timestamp,
    /// When each peer first answered a request with this view.
    agreed_at: BTreeMap<u64, Timestamp>,
}

impl Agreement {
    pub(super) fn view(&self) -> u64 {
        self.view
    }

    pub(super) fn adopt(&mut self, view: u64, clock: Timestamp) {
        #[cfg(test)]
        if Invariant::NewViewEndsAgreement.is_broken() {
            return;
        }
        if view != self.view {
            *self = Self { view, adopted_at: clock, agreed_at: BTreeMap::new() };
        }
    }

    pub(super) fn record_answer(&mut self, peer: u64, turn: Timestamp, clock: Timestamp) {
        // An earlier turn may have asked with another view.
        if turn > self.adopted_at {
            self.agreed_at.entry(peer).or_insert(clock);
        }
    }

    pub(super) fn forget(&mut self, peer: u64) {
        self.agreed_at.remove(&peer);
    }

    /// Returns whether `peer` asks the same owners, and this node has what it decided under earlier ones.
    pub(super) fn includes(&self, peer: u64, replication: &ReplicationTracker) -> bool {
        self.agreed_at.get(&peer).is_some_and(|time| replication.has_synced_since(peer, *time))
    }
}

/// Picks one of `peers` by rendezvous hashing. Both factors are random, and all releases must rank alike.
///
/// The owner itself gets the second in rank, which knows what was decided while the owner was frozen.
pub(super) fn owner_among(peers: impl Iterator<Item = u64>, key_hash: u64) -> Option<u64> {
    peers.max_by_key(|peer| key_hash.wrapping_mul(peer | 1))
}
