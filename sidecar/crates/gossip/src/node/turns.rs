//! Takes and grants turns; see [`turn_table`](super::turn_table).

use std::{collections::BTreeMap, time::Duration};

use super::{
    Node,
    merge::MergeOutcome,
    output::ConnectionId,
    turn_table::{GRANT_LIFETIME, TURN_REQUEST_INTERVAL, Turn},
    write_wait::Replicas,
};
use crate::{
    clock::Now,
    counter,
    store::{EntryId, HashPrefix},
    version::Version,
    wire::{EntryBatch, MAX_TURN_KEYS, TurnAnswer, TurnReply, TurnRequest, encode},
};

impl Node {
    /// Starts waiting for a turn with the first [`MAX_TURN_KEYS`] of `keys`.
    pub fn begin_turn(&mut self, now: Now, keys: &[impl AsRef<[u8]>]) -> Turn {
        let hashes = keys.iter().take(MAX_TURN_KEYS).map(|key| self.store.digester().hash(key.as_ref()));
        let hashes = hashes.collect();
        let turn = Turn(self.clock.next_timestamp(now));
        self.turns.begin(now.monotonic, turn, hashes);
        turn
    }

    /// Returns `true` if this node has the reachable peers' latest entries for the keys, and none of them has a
    /// turn with one. The caller must then read and write at once, and end the turn. Until then, call this after
    /// every change to the node, and at least every [`TURN_REQUEST_INTERVAL`].
    pub fn advance_turn(&mut self, now: Now, turn: Turn) -> bool {
        let Some(own) = self.turns.own.get(&turn.0) else { return false };
        let started_at = own.started_at;
        let mut heard_at = BTreeMap::new();
        let mut deciding_peers = Vec::new();
        for connection in self.connections.values() {
            let Some(peer) = connection.peer_boot_id else { continue };
            if connection.takes_turns && !heard_at.contains_key(&peer) {
                deciding_peers.push(peer);
            }
            let time = heard_at.entry(peer).or_insert(Duration::ZERO);
            *time = connection.last_received_at.max(*time);
        }
        let unconnected = self
            .dial_other_members(now, started_at, Replicas::Reachable, |peer| heard_at.contains_key(&peer));
        let mut is_granted = unconnected.pending == 0;
        for peer in deciding_peers {
            is_granted &= self.ask_for_turn(now, turn, peer, heard_at[&peer]);
        }
        is_granted
    }

    /// Ends or abandons a turn, and passes the keys on to the peers that wait for them.
    pub fn end_turn(&mut self, now: Now, turn: Turn) {
        for (peer, request) in self.turns.end(turn, self.settings.boot_id) {
            if let Some(connection) = self.writable_connection_to(peer) {
                self.grant_turn(now, connection, &request);
            }
        }
    }

    pub(super) fn handle_turn_request(&mut self, now: Now, id: ConnectionId, request: TurnRequest) {
        let connection = self.connections.get(&id).filter(|connection| connection.is_writable());
        let Some(peer) = connection.and_then(|connection| connection.peer_boot_id) else { return };
        if !self.turns.precedes(self.settings.boot_id, peer, &request) {
            return self.grant_turn(now, id, &request);
        }
        // The answer shows that this node is alive, so that it is not skipped.
        let frame = encode::build_turn_reply_frame(
            self.clock.read(now),
            &request,
            TurnAnswer::Wait,
            &EntryBatch::default(),
        );
        self.send(id, frame);
        self.turns.defer(peer, request);
    }

    pub(super) fn handle_turn_reply(&mut self, now: Now, id: ConnectionId, reply: &TurnReply<'_>) {
        let Some(peer) = self.connections.get(&id).and_then(|connection| connection.peer_boot_id) else {
            return;
        };
        let Some(own) = self.turns.own.get(&reply.turn) else { return };
        let deadline = own.started_at.saturating_add(reply.turn_age).saturating_add(GRANT_LIFETIME);
        if now.monotonic >= deadline {
            return;
        }
        let mut has_progressed = false;
        for item in &reply.entries {
            match self.merge(now, item) {
                // Deciding without the entry could give a second winner.
                MergeOutcome::StoreFull => return,
                MergeOutcome::Applied | MergeOutcome::Joined => has_progressed = true,
                MergeOutcome::AlreadyKnown | MergeOutcome::BelowWatermark => {}
            }
        }
        let Some(own) = self.turns.own.get_mut(&reply.turn) else { return };
        match reply.answer {
            TurnAnswer::Granted => _ = own.granted_until.insert(peer, deadline),
            TurnAnswer::MoreEntries if has_progressed => _ = own.asked_at.remove(&peer),
            TurnAnswer::MoreEntries | TurnAnswer::Wait => {}
        }
    }

    /// Sends a request if one is due. Returns whether the peer has granted the turn or is skipped.
    fn ask_for_turn(&mut self, now: Now, turn: Turn, peer: u64, heard_at: Duration) -> bool {
        let Some(own) = self.turns.own.get_mut(&turn.0) else { return false };
        let is_granted = own.granted_until.get(&peer).is_some_and(|deadline| now.monotonic < *deadline);
        if own.asked_at.get(&peer).is_none_or(|time| now.monotonic >= *time + TURN_REQUEST_INTERVAL) {
            own.asked_at.insert(peer, now.monotonic);
            let turn_age = now.monotonic.saturating_sub(own.started_at);
            let key_hashes = own.key_hashes.clone();
            self.turns.record_request(now.monotonic, peer, heard_at);
            if let Some(connection) = self.writable_connection_to(peer) {
                let version =
                    |hash| self.entries_with_hash(hash).first().map(|id| self.store.entry(*id).version);
                let keys = key_hashes.into_iter().map(|hash| (hash, version(hash).unwrap_or(Version::NONE)));
                let request = TurnRequest { turn: turn.0, turn_age, keys: keys.collect() };
                let frame = encode::build_turn_request_frame(self.clock.read(now), &request);
                self.send(connection, frame);
            }
        }
        is_granted || self.turns.is_silent(peer, heard_at)
    }

    fn grant_turn(&mut self, now: Now, connection: ConnectionId, request: &TurnRequest) {
        let mut batch = EntryBatch::default();
        let is_complete = request.keys.iter().all(|(hash, known)| {
            self.entries_with_hash(*hash).into_iter().all(|id| {
                let entry = self.store.entry(id);
                // An older state of a counter can have increments that the newer one lacks.
                let is_news =
                    entry.version > *known || entry.version != *known && counter::is_counter(entry.value);
                !is_news || batch.push(self.wire_entry(now, id))
            })
        });
        let answer = if is_complete { TurnAnswer::Granted } else { TurnAnswer::MoreEntries };
        let frame = encode::build_turn_reply_frame(self.clock.read(now), request, answer, &batch);
        self.send(connection, frame);
    }

    fn entries_with_hash(&self, hash: u64) -> Vec<EntryId> {
        self.store.entries_under(HashPrefix::from_key_hash(hash), self.tombstone_collector.watermark().window)
    }

    fn writable_connection_to(&self, peer: u64) -> Option<ConnectionId> {
        let mut connections = self.connections.iter();
        connections
            .find(|(_, connection)| connection.peer_boot_id == Some(peer) && connection.is_writable())
            .map(|(id, _)| *id)
    }
}
