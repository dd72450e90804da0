//! Passes the shares of counters from processes that exit to those that start, so that counters do not grow.
//!
//! A process adds to counters under a *share ID*, and creates one only if it holds none. The rule is that
//! **an ID has at most one holder, which has every increment that was made under it.** To the other nodes, an
//! ID's successive holders are then the same as one process that never exits.
//!
//! - An ID changes hands only in the last reply of an anti-entropy round. The giver forgets the ID before it
//!   replies, the claimant accepts one reply per request, and no snapshot contains IDs.
//! - In that round, the claimant joins every counter that differs from the giver's. The giver keeps the IDs
//!   that it has used or received since the round began.
//!
//! A fault can therefore only lose an ID, whose shares then stay until they are [folded](super::folding).

use std::time::Duration;

use super::{Node, connections::PeerConnection, output::ConnectionId};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::{Now, Timestamp},
    wire::{MAX_LIST_LEN, ShareOffer, encode},
};

/// A retiring node waits about this long for a peer to claim its IDs. The peers may be full or cut off.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The share IDs that a node holds. It uses the first one, and keeps the others for processes that start
/// later.
#[derive(Debug, Default)]
pub(crate) struct ShareIds {
    /// Each ID, and when it was last used or received.
    held: Vec<(u64, Timestamp)>,
    is_retiring: bool,
    /// Set while a retiring node waits for a claim.
    handover_deadline: Option<Duration>,
}

impl ShareIds {
    /// Returns the ID for the increment with the timestamp `clock`.
    pub(super) fn use_at(&mut self, clock: Timestamp, boot_id: u64) -> u64 {
        if self.held.is_empty() {
            // The boot ID alone would repeat an ID that this process has given away.
            self.held.push((boot_id ^ clock.0, clock));
        }
        self.held[0].1 = clock;
        self.held[0].0
    }

    pub(crate) fn in_use(&self) -> Option<u64> {
        self.held.first().map(|(id, _)| *id)
    }

    pub(super) fn offer(&self) -> ShareOffer {
        ShareOffer { held_count: self.held.len() as u64, is_retiring: self.is_retiring }
    }

    /// Returns whether this node should claim IDs from the peer on `connection`.
    fn wants_from(&self, connection: &PeerConnection) -> bool {
        let count = connection.share_offer.map_or(0, |offer| spare_count(offer, self.held.len() as u64));
        count > 0 && !self.is_retiring
    }

    /// Removes the IDs for a peer that holds `peer_count`, and has this node's counters as of `synced_at`.
    fn give(&mut self, peer_count: u64, synced_at: Timestamp) -> Vec<u64> {
        #[cfg(test)]
        let synced_at = if Invariant::GiverKeepsIdInUse.is_broken() { Timestamp::MAX } else { synced_at };
        let kept = self.held.len() - spare_count(self.offer(), peer_count) as usize;
        let given = self.held.extract_if(kept.., |(_, touched_at)| *touched_at <= synced_at);
        given.take(MAX_LIST_LEN).map(|(id, _)| id).collect()
    }
}

/// Returns how many IDs a node gives to a peer that holds `peer_count`. Spare IDs spread evenly, so that a
/// new process finds one among the few members that it connects to.
fn spare_count(giver: ShareOffer, peer_count: u64) -> u64 {
    if giver.is_retiring { giver.held_count } else { giver.held_count.saturating_sub(peer_count) / 2 }
}

impl Node {
    /// Starts to [leave](Node::leave) for good, which also hands this node's shares in counters to a peer.
    /// Call this once clients can no longer write.
    pub fn retire(&mut self, now: Now) {
        self.share_ids.is_retiring = true;
        self.share_ids.handover_deadline = Some(now.monotonic + HANDOVER_TIMEOUT);
        self.offer_share_ids(now);
        self.leave(now);
    }

    /// Returns whether a retiring node holds or expects IDs that a peer can still take.
    pub(crate) fn is_handover_pending(&self) -> bool {
        let can_claim =
            |connection: &PeerConnection| connection.share_offer.is_some_and(|offer| !offer.is_retiring);
        self.share_ids.handover_deadline.is_some()
            && (!self.share_ids.held.is_empty() || self.rounds.is_claiming_share_ids())
            && self.connections.values().any(can_claim)
    }

    /// Repeats the offer of a retiring node, or gives up.
    pub(super) fn review_handover(&mut self, now: Now) {
        self.share_ids.handover_deadline.take_if(|deadline| now.monotonic >= *deadline);
        if self.is_handover_pending() {
            self.offer_share_ids(now);
        }
    }

    fn offer_share_ids(&mut self, now: Now) {
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            self.offer_share_ids_on(now, id);
        }
    }

    pub(super) fn offer_share_ids_on(&mut self, now: Now, id: ConnectionId) {
        if self.connections.get(&id).is_some_and(|connection| connection.share_offer.is_some()) {
            let frame = encode::build_share_offer_frame(self.clock.read(now), self.share_ids.offer());
            self.send(id, frame);
        }
    }

    pub(super) fn handle_share_offer(&mut self, now: Now, id: ConnectionId, offer: ShareOffer) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.share_offer = Some(offer);
        if self.share_ids.wants_from(connection) && self.rounds.active_connection() != Some(id) {
            self.rounds.expedite_next_round(now.monotonic);
        }
    }

    /// Returns a connection whose peer has IDs for this node. Skips peers that have stopped answering.
    pub(super) fn connection_with_share_ids(&self, now: Now) -> Option<ConnectionId> {
        let is_answering = |since| now.monotonic < since + self.timings.round_interval;
        let found = self.connections.iter().find(|(_, connection)| {
            self.share_ids.wants_from(connection)
                && connection.is_writable()
                && connection.awaiting_reply_since.is_none_or(is_answering)
        });
        found.map(|(id, _)| *id)
    }

    /// Returns whether the round on a connection should claim IDs. Each offer is tried once, so that rounds
    /// that fail do not repeat in a loop.
    pub(super) fn accept_share_offer(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get_mut(&id) else { return false };
        let is_wanted = self.share_ids.wants_from(connection);
        if is_wanted && let Some(offer) = &mut connection.share_offer {
            offer.held_count = 0;
        }
        is_wanted
    }

    pub(super) fn handle_share_claim(
        &mut self,
        now: Now,
        id: ConnectionId,
        request_id: u64,
        held_count: u64,
        synced_at: Timestamp,
    ) {
        let share_ids = self.share_ids.give(held_count, synced_at);
        let clock = self.clock.next_timestamp(now);
        self.send(id, encode::build_share_grant_frame(clock, request_id, &share_ids));
        self.offer_share_ids(now);
        if self.share_ids.is_retiring && !share_ids.is_empty() {
            // Wait for another round, or the process could exit before it has sent the reply.
            self.leave_started_at = Some(clock);
            self.rounds.expedite_next_round(now.monotonic);
        }
    }

    pub(super) fn receive_share_ids(&mut self, now: Now, share_ids: &[u64]) {
        let clock = self.clock.next_timestamp(now);
        self.share_ids.held.extend(share_ids.iter().map(|id| (*id, clock)));
        self.offer_share_ids(now);
    }
}
