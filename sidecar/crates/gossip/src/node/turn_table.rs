//! The state of *turns*, which let one node at a time decide about a key.
//!
//! This is the mutual exclusion of Ricart and Agrawala (1981), per key: a peer grants a turn once it knows of no
//! earlier one. Unlike in the paper, the peer remembers its grants, so that any two turns that ask the same node
//! exclude each other, and asking the key's [owner](super::owners) is enough. See `ALGORITHM.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{output::ConnectionId, replication::ReplicationTracker};
use crate::{clock::Timestamp, version::Version, wire::TurnRequest};

/// A pending turn repeats its requests at this interval. That replaces lost frames and keeps its grants fresh.
pub const TURN_REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// A peer is skipped after this many intervals without any frame from it. Counting requests instead of time keeps
/// a node that was paused itself from skipping anyone.
pub(super) const MAX_SILENT_INTERVALS: u32 = 4;

/// A grant counts for this long after its request, so that it lapses before its sender could skip this node.
pub(super) const GRANT_LIFETIME: Duration = Duration::from_millis(750);

/// Further requests are not remembered. They are answered when their peers repeat them.
const MAX_DEFERRED_KEYS: usize = 65_536;

/// A grant that is neither repeated nor released for this long has lapsed at its holder.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Requests wait while the grants that are not released have this many keys.
const MAX_GRANTED_KEYS: usize = 131_072;

/// Identifies and orders turns: the timestamp, and the boot ID of the node that takes it.
type TurnId = (Timestamp, u64);

/// A claim to decide about some keys. It blocks other nodes until [`Node::end_turn`](super::Node::end_turn).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Turn(pub(super) Timestamp);

#[derive(Debug, Default)]
pub(super) struct TurnTable {
    pub(super) own: BTreeMap<Timestamp, OwnTurn>,
    /// The key hashes of the own turns.
    claims: BTreeSet<(u64, Timestamp)>,
    grants: BTreeMap<TurnId, Grant>,
    /// The key hashes of the grants.
    granted_keys: BTreeSet<(u64, TurnId)>,
    /// The peers whose turn ended without its writes arriving here, and when that last happened.
    pub(super) unreported: BTreeMap<u64, Timestamp>,
    /// The requests that wait for an earlier turn.
    pub(super) deferred: BTreeMap<TurnId, TurnRequest>,
    deferred_key_count: usize,
    silences: BTreeMap<u64, Silence>,
}

#[derive(Debug, Default)]
pub(super) struct OwnTurn {
    pub(super) key_hashes: Vec<u64>,
    pub(super) started_at: Duration,
    /// When each peer was last asked.
    pub(super) asked_at: BTreeMap<u64, Duration>,
    pub(super) granted_until: BTreeMap<u64, Duration>,
    /// The connection of the last request to each peer, so that the release does not overtake it.
    pub(super) release_on: BTreeMap<u64, ConnectionId>,
    /// The peers that grants have named, which must be asked too.
    pub(super) rivals: BTreeSet<u64>,
    pub(super) asks_everyone: bool,
    caller_count: usize,
    /// The version of each key when the turn was first granted. Newer ones are its writes.
    pub(super) versions_read: Vec<(u64, Version)>,
}

/// A peer's turn that this node has granted.
#[derive(Debug)]
struct Grant {
    key_hashes: Vec<u64>,
    sent_at: Duration,
}

/// The requests that a peer has left unanswered.
#[derive(Debug, Clone, Copy)]
struct Silence {
    since: Duration,
    counted_at: Duration,
    intervals: u32,
}

impl TurnTable {
    pub(super) fn is_idle(&self) -> bool {
        self.own.is_empty() && self.grants.is_empty() && self.unreported.is_empty()
    }

    pub(super) fn begin(&mut self, now: Duration, turn: Turn, key_hashes: Vec<u64>, asks_everyone: bool) {
        self.claims.extend(key_hashes.iter().map(|hash| (*hash, turn.0)));
        self.own.insert(
            turn.0,
            OwnTurn { key_hashes, started_at: now, asks_everyone, caller_count: 1, ..OwnTurn::default() },
        );
    }

    /// Adds a caller to the latest turn with these keys. A turn that is old or has been granted takes no more, so
    /// that it ends and the peers get theirs.
    pub(super) fn share(&mut self, now: Duration, key_hashes: &[u64]) -> Option<Turn> {
        let (_, turn) = *self.claims.range(..=(*key_hashes.first()?, Timestamp::MAX)).next_back()?;
        let own = self.own.get_mut(&turn).filter(|own| {
            own.key_hashes == key_hashes
                && own.versions_read.is_empty()
                && now < own.started_at + TURN_REQUEST_INTERVAL
        })?;
        own.caller_count += 1;
        Some(Turn(turn))
    }

    /// Removes a caller from a turn, and returns the turn if that was the last.
    pub(super) fn end(&mut self, turn: Turn) -> Option<OwnTurn> {
        let own = self.own.get_mut(&turn.0)?;
        own.caller_count -= 1;
        if own.caller_count > 0 {
            return None;
        }
        let own = self.own.remove(&turn.0)?;
        for hash in &own.key_hashes {
            self.claims.remove(&(*hash, turn.0));
        }
        Some(own)
    }

    /// Returns whether the node `boot_id` must keep the request of `peer` waiting.
    pub(super) fn blocks(&self, boot_id: u64, peer: u64, request: &TurnRequest) -> bool {
        let id = (request.turn, peer);
        let has_earlier_turn = |hash| {
            let earliest = self.claims.range((hash, Timestamp(0))..).next();
            earliest.is_some_and(|(claimed, turn)| *claimed == hash && (*turn, boot_id) < id)
        };
        // Queueing behind other peers only saves frames. A repeated request is referred to them instead, because
        // they may be gone.
        let may_queue = request.turn_age < TURN_REQUEST_INTERVAL;
        let has_earlier_grant = |hash| self.grants_of(hash).any(|other| other < id && other.1 != peer);
        let is_full = self.granted_keys.len() >= MAX_GRANTED_KEYS && !self.grants.contains_key(&id);
        is_full
            || request.key_hashes().any(|hash| has_earlier_turn(hash) || may_queue && has_earlier_grant(hash))
    }

    /// Returns the peers that may write the keys, or have written them, without this node having the result.
    pub(super) fn rivals(&self, key_hashes: impl Iterator<Item = u64>) -> BTreeSet<u64> {
        #[cfg(test)]
        if crate::simulation::Invariant::RivalsAreAsked.is_broken() {
            return BTreeSet::new();
        }
        let holders = key_hashes.flat_map(|hash| self.grants_of(hash)).map(|(_, peer)| peer);
        holders.chain(self.unreported.keys().copied()).collect()
    }

    pub(super) fn record_grant(&mut self, now: Duration, peer: u64, request: &TurnRequest) {
        let id = (request.turn, peer);
        self.remove_grant(id);
        self.granted_keys.extend(request.key_hashes().map(|hash| (hash, id)));
        self.grants.insert(id, Grant { key_hashes: request.key_hashes().collect(), sent_at: now });
    }

    /// Forgets a grant, and returns when it was sent.
    pub(super) fn remove_grant(&mut self, id: TurnId) -> Option<Duration> {
        let grant = self.grants.remove(&id)?;
        for hash in grant.key_hashes {
            self.granted_keys.remove(&(hash, id));
        }
        Some(grant.sent_at)
    }

    /// Gives up on overdue releases. Their peers are rivals for every key until a round has brought their writes.
    pub(super) fn expire_grants(
        &mut self,
        now: Duration,
        clock: Timestamp,
        replication: &ReplicationTracker,
    ) {
        self.unreported.retain(|peer, time| !replication.has_synced_since(*peer, *time));
        let overdue = self.grants.iter().filter(|(_, grant)| now >= grant.sent_at + RELEASE_TIMEOUT);
        for id in overdue.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove_grant(id);
            self.unreported.insert(id.1, clock);
        }
    }

    pub(super) fn defer(&mut self, peer: u64, request: TurnRequest) {
        if self.deferred_key_count + request.keys.len() <= MAX_DEFERRED_KEYS {
            self.deferred_key_count += request.keys.len();
            self.deferred.insert((request.turn, peer), request);
        }
    }

    /// Records that a peer is being asked. `heard_at` is when it last sent anything.
    pub(super) fn record_request(&mut self, now: Duration, peer: u64, heard_at: Duration) {
        let fresh = Silence { since: now, counted_at: now, intervals: 0 };
        let silence = self.silences.entry(peer).or_insert(fresh);
        if heard_at > silence.since {
            *silence = fresh;
        } else if now >= silence.counted_at + TURN_REQUEST_INTERVAL {
            silence.counted_at = now;
            silence.intervals = silence.intervals.saturating_add(1);
        }
    }

    pub(super) fn silent_intervals(&self, peer: u64, heard_at: Duration) -> u32 {
        let silence = self.silences.get(&peer).filter(|silence| heard_at <= silence.since);
        silence.map_or(0, |silence| silence.intervals)
    }

    /// Forgets disconnected peers. Writes from before `settled_at` have had the time to replicate.
    pub(super) fn prune_peers(&mut self, connected: &[u64], settled_at: Timestamp) {
        self.silences.retain(|peer, _| connected.contains(peer));
        self.unreported.retain(|peer, time| connected.contains(peer) || *time > settled_at);
    }

    fn grants_of(&self, hash: u64) -> impl Iterator<Item = TurnId> {
        let from_key = self.granted_keys.range((hash, TurnId::default())..);
        from_key.take_while(move |(granted, _)| *granted == hash).map(|(_, id)| *id)
    }

    pub(super) fn take_deferred(&mut self, id: TurnId) -> Option<TurnRequest> {
        self.deferred.remove(&id).inspect(|request| self.deferred_key_count -= request.keys.len())
    }
}
