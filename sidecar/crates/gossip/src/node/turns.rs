//! Takes and grants turns; see [`turn_table`](super::turn_table).

use std::{collections::BTreeMap, time::Duration};

use super::{
    Node,
    merge::MergeOutcome,
    output::ConnectionId,
    owners::owner_among,
    turn_table::{GRANT_LIFETIME, MAX_SILENT_INTERVALS, OwnTurn, TURN_REQUEST_INTERVAL, Turn},
    write_wait::Replicas,
};
use crate::{
    clock::Now,
    counter,
    store::{EntryId, HashPrefix},
    version::Version,
    wire::{
        EntryBatch, MAX_BATCH_BYTES, MAX_LIST_LEN, MAX_TURN_KEYS, TurnAnswer, TurnRelease, TurnReply,
        TurnRequest, encode,
    },
};

impl Node {
    /// Starts waiting for a turn with the first [`MAX_TURN_KEYS`] of `keys`. Callers that wait for the same keys
    /// may share one, which each of them must advance and end. With `collects_increments`, a turn with a counter
    /// asks every peer, because increments bypass the owner.
    pub fn begin_turn(&mut self, now: Now, keys: &[impl AsRef<[u8]>], collects_increments: bool) -> Turn {
        self.rest.record_turn(now.monotonic);
        let hashes = keys.iter().take(MAX_TURN_KEYS).map(|key| self.store.digester().hash(key.as_ref()));
        let hashes: Vec<u64> = hashes.collect();
        let mut values = keys.iter().filter_map(|key| self.store.find_value(key.as_ref()));
        let asks_everyone =
            collects_increments && values.any(|id| counter::is_counter(self.store.entry(id).value));
        if !asks_everyone && let Some(turn) = self.turns.share(now.monotonic, &hashes) {
            return turn;
        }
        let turn = Turn(self.clock.next_timestamp(now));
        self.turns.begin(now.monotonic, turn, hashes, asks_everyone);
        turn
    }

    /// Returns `true` if no reachable peer has a turn with one of the keys, and this node has the writes of their
    /// earlier turns. The caller must then read and write at once, and end the turn. Until then, call this after
    /// every change to the node, and at least every [`TURN_REQUEST_INTERVAL`].
    pub fn advance_turn(&mut self, now: Now, turn: Turn) -> bool {
        let Some(own) = self.turns.own.get(&turn.0) else { return false };
        let started_at = own.started_at;
        // When each peer was last heard, on any connection.
        let mut peers = BTreeMap::<u64, Duration>::new();
        for connection in self.connections.values() {
            let Some(boot_id) = connection.peer_boot_id else { continue };
            let heard_at = peers.entry(boot_id).or_default();
            *heard_at = connection.last_received_at.max(*heard_at);
        }
        let unconnected =
            self.dial_other_members(now, started_at, Replicas::Reachable, |peer| peers.contains_key(&peer));
        let mut is_granted = unconnected.pending == 0;
        if is_granted {
            let view = peers.keys().copied().fold(self.settings.boot_id, u64::wrapping_add);
            self.agreement.adopt(view, self.clock.read(now));
        }
        for peer in self.peers_to_ask(&self.turns.own[&turn.0], &peers) {
            is_granted &= self.ask_for_turn(now, turn, peer, peers[&peer]);
        }
        if is_granted && self.turns.own[&turn.0].versions_read.is_empty() {
            let versions = self.key_versions(turn);
            self.turns.own.entry(turn.0).and_modify(|own| own.versions_read = versions);
        }
        is_granted
    }

    /// Ends or abandons a turn, and passes the keys on to the peers that wait for them.
    pub fn end_turn(&mut self, now: Now, turn: Turn) {
        let Some(own) = self.turns.end(turn) else { return };
        let (writes, is_complete) = self.entries_newer_than(now, &own.versions_read);
        // Large writes are left to replication, so that they are not sent twice.
        let writes = Some(&writes).filter(|writes| is_complete && writes.byte_count() <= MAX_BATCH_BYTES);
        for id in own.release_on.into_values() {
            let is_writable = self.connections.get(&id).is_some_and(|connection| connection.is_writable());
            let frame = encode::build_turn_release_frame(
                self.clock.read(now),
                turn.0,
                writes.filter(|_| is_writable),
            );
            self.send(id, frame);
        }
        self.grant_deferred_turns(now);
    }

    pub(super) fn handle_turn_request(&mut self, now: Now, id: ConnectionId, request: TurnRequest) {
        let connection = self.connections.get(&id).filter(|connection| connection.is_writable());
        let Some(peer) = connection.and_then(|connection| connection.peer_boot_id) else { return };
        self.agreement.adopt(request.view, self.clock.read(now));
        self.turns.take_deferred((request.turn, peer));
        if !self.turns.blocks(self.settings.boot_id, peer, &request) {
            return self.grant_turn(now, id, peer, &request);
        }
        // The answer shows that this node is alive, so that it is not skipped.
        let frame = encode::build_turn_reply_frame(
            self.clock.read(now),
            &request,
            &TurnAnswer::Wait,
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
        match &reply.answer {
            TurnAnswer::Granted { rivals } => {
                own.granted_until.insert(peer, deadline);
                own.rivals.extend(rivals);
                self.agreement.record_answer(peer, reply.turn, self.clock.read(now));
            }
            TurnAnswer::MoreEntries if has_progressed => _ = own.asked_at.remove(&peer),
            TurnAnswer::MoreEntries | TurnAnswer::Wait => {}
        }
    }

    pub(super) fn handle_turn_release(&mut self, now: Now, id: ConnectionId, release: &TurnRelease<'_>) {
        let Some(peer) = self.connections.get(&id).and_then(|connection| connection.peer_boot_id) else {
            return;
        };
        self.turns.take_deferred((release.turn, peer));
        let Some(granted_at) = self.turns.remove_grant((release.turn, peer)) else { return };
        // The values in a delayed frame may have expired since.
        let writes = release.writes.as_ref().filter(|_| now.monotonic < granted_at + GRANT_LIFETIME);
        let has_writes = writes
            .is_some_and(|writes| writes.iter().all(|item| self.merge(now, item) != MergeOutcome::StoreFull));
        if !has_writes {
            self.turns.unreported.insert(peer, self.clock.read(now));
        }
        self.grant_deferred_turns(now);
    }

    /// Returns the owners of the keys, the rivals, and the peers that may not ask the same owners.
    fn peers_to_ask(&self, own: &OwnTurn, peers: &BTreeMap<u64, Duration>) -> Vec<u64> {
        let everyone = peers.keys().copied();
        if own.asks_everyone || own.key_hashes.len() > peers.len() {
            return everyone.collect();
        }
        let mut needed = self.turns.rivals(own.key_hashes.iter().copied());
        needed.extend(&own.rivals);
        for owner in own.key_hashes.iter().filter_map(|hash| owner_among(peers.keys().copied(), *hash)) {
            if self.turns.silent_intervals(owner, peers[&owner]) > 0 {
                return everyone.collect();
            }
            needed.insert(owner);
        }
        everyone
            .filter(|peer| needed.contains(peer) || !self.agreement.includes(*peer, &self.replication))
            .collect()
    }

    /// Sends a request if one is due. Returns whether the peer has granted the turn or is skipped.
    fn ask_for_turn(&mut self, now: Now, turn: Turn, peer: u64, heard_at: Duration) -> bool {
        let Some(own) = self.turns.own.get_mut(&turn.0) else { return false };
        let is_granted = own.granted_until.get(&peer).is_some_and(|deadline| now.monotonic < *deadline);
        if own.asked_at.get(&peer).is_none_or(|time| now.monotonic >= *time + TURN_REQUEST_INTERVAL) {
            own.asked_at.insert(peer, now.monotonic);
            let turn_age = now.monotonic.saturating_sub(own.started_at);
            self.turns.record_request(now.monotonic, peer, heard_at);
            if let Some(connection) = self.writable_connection_to(peer) {
                if let Some(own) = self.turns.own.get_mut(&turn.0) {
                    own.release_on.insert(peer, connection);
                }
                let view = self.agreement.view();
                let request = TurnRequest { turn: turn.0, turn_age, keys: self.key_versions(turn), view };
                let frame = encode::build_turn_request_frame(self.clock.read(now), &request);
                self.send(connection, frame);
            }
        }
        is_granted || self.turns.silent_intervals(peer, heard_at) >= MAX_SILENT_INTERVALS
    }

    /// Grants the requests that no longer have to wait, earliest first. Each grant can block the later ones.
    fn grant_deferred_turns(&mut self, now: Now) {
        for id @ (_, peer) in self.turns.deferred.keys().copied().collect::<Vec<_>>() {
            if !self.turns.blocks(self.settings.boot_id, peer, &self.turns.deferred[&id])
                && let Some(request) = self.turns.take_deferred(id)
                && let Some(connection) = self.writable_connection_to(peer)
            {
                self.grant_turn(now, connection, peer, &request);
            }
        }
    }

    fn grant_turn(&mut self, now: Now, connection: ConnectionId, peer: u64, request: &TurnRequest) {
        let (batch, is_complete) = self.entries_newer_than(now, &request.keys);
        let answer = if is_complete {
            let rivals = self.turns.rivals(request.key_hashes()).into_iter().take(MAX_LIST_LEN).collect();
            self.turns.record_grant(now.monotonic, peer, request);
            TurnAnswer::Granted { rivals }
        } else {
            TurnAnswer::MoreEntries
        };
        let frame = encode::build_turn_reply_frame(self.clock.read(now), request, &answer, &batch);
        self.send(connection, frame);
    }

    fn key_versions(&self, turn: Turn) -> Vec<(u64, Version)> {
        let version = |hash| self.entries_with_hash(hash).first().map(|id| self.store.entry(*id).version);
        let hashes = self.turns.own.get(&turn.0).into_iter().flat_map(|own| &own.key_hashes);
        hashes.map(|hash| (*hash, version(*hash).unwrap_or(Version::NONE))).collect()
    }

    /// Returns the entries that a node with these versions lacks, and whether all of them fit into the batch.
    fn entries_newer_than(&self, now: Now, versions: &[(u64, Version)]) -> (EntryBatch, bool) {
        let mut batch = EntryBatch::default();
        let is_complete = versions.iter().all(|(hash, known)| {
            self.entries_with_hash(*hash).into_iter().all(|id| {
                let entry = self.store.entry(id);
                // An older state of a counter can have increments that the newer one lacks.
                let is_news =
                    entry.version > *known || entry.version != *known && counter::is_counter(entry.value);
                !is_news || batch.push(self.wire_entry(now, id))
            })
        });
        (batch, is_complete)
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
