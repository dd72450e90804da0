//! The state of *turns*, which let one node at a time decide about a key.
//!
//! This is the mutual exclusion of Ricart and Agrawala (1981), per key: a node asks every peer, and a peer answers
//! once it has no earlier turn of its own. It departs from the paper in that a grant carries the peer's newer
//! entries, requests are repeated, and silent peers are skipped. See `ALGORITHM.md`.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{clock::Timestamp, wire::TurnRequest};

/// A pending turn repeats its requests at this interval. That replaces lost frames and keeps its grants fresh.
pub const TURN_REQUEST_INTERVAL: Duration = Duration::from_millis(250);

/// A peer is skipped after this many intervals without any frame from it. Counting requests instead of time keeps
/// a node that was paused itself from skipping anyone.
const MAX_SILENT_INTERVALS: u32 = 4;

/// A grant counts for this long after its request, so that it lapses before its sender could skip this node.
pub(super) const GRANT_LIFETIME: Duration = Duration::from_millis(750);

/// Further requests are not remembered. They are answered when their peers repeat them.
const MAX_DEFERRED_KEYS: usize = 65_536;

/// A claim to decide about some keys. It blocks other nodes until [`Node::end_turn`](super::Node::end_turn).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Turn(pub(super) Timestamp);

#[derive(Debug, Default)]
pub(super) struct TurnTable {
    pub(super) own: BTreeMap<Timestamp, OwnTurn>,
    /// The key hashes of the own turns.
    claims: BTreeSet<(u64, Timestamp)>,
    /// The requests that wait for an own turn, by their turn and peer.
    deferred: BTreeMap<(Timestamp, u64), TurnRequest>,
    deferred_key_count: usize,
    silences: BTreeMap<u64, Silence>,
}

#[derive(Debug)]
pub(super) struct OwnTurn {
    pub(super) key_hashes: Vec<u64>,
    pub(super) started_at: Duration,
    /// When each peer was last asked.
    pub(super) asked_at: BTreeMap<u64, Duration>,
    pub(super) granted_until: BTreeMap<u64, Duration>,
}

/// The requests that a peer has left unanswered.
#[derive(Debug, Clone, Copy)]
struct Silence {
    since: Duration,
    counted_at: Duration,
    intervals: u32,
}

impl TurnTable {
    pub(super) fn begin(&mut self, now: Duration, turn: Turn, key_hashes: Vec<u64>) {
        self.claims.extend(key_hashes.iter().map(|hash| (*hash, turn.0)));
        let own = OwnTurn {
            key_hashes,
            started_at: now,
            asked_at: BTreeMap::new(),
            granted_until: BTreeMap::new(),
        };
        self.own.insert(turn.0, own);
    }

    /// Ends a turn, and returns the peers and requests that no longer have to wait.
    pub(super) fn end(&mut self, turn: Turn, boot_id: u64) -> Vec<(u64, TurnRequest)> {
        for hash in self.own.remove(&turn.0).into_iter().flat_map(|own| own.key_hashes) {
            self.claims.remove(&(hash, turn.0));
        }
        let free =
            self.deferred.iter().filter(|((_, peer), request)| !self.precedes(boot_id, *peer, request));
        let free: Vec<_> = free.map(|(id, _)| *id).collect();
        free.into_iter().filter_map(|id| Some((id.1, self.take_deferred(id)?))).collect()
    }

    /// Returns whether the node `boot_id` has an earlier turn for one of the keys that `peer` asks for.
    pub(super) fn precedes(&self, boot_id: u64, peer: u64, request: &TurnRequest) -> bool {
        request.keys.iter().any(|(hash, _)| {
            let earliest = self.claims.range((*hash, Timestamp(0))..).next();
            earliest.is_some_and(|(claimed, turn)| claimed == hash && (*turn, boot_id) < (request.turn, peer))
        })
    }

    pub(super) fn defer(&mut self, peer: u64, request: TurnRequest) {
        self.take_deferred((request.turn, peer));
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

    pub(super) fn is_silent(&self, peer: u64, heard_at: Duration) -> bool {
        self.silences
            .get(&peer)
            .is_some_and(|silence| heard_at <= silence.since && silence.intervals >= MAX_SILENT_INTERVALS)
    }

    pub(super) fn prune_silences(&mut self, connected: &[u64]) {
        self.silences.retain(|peer, _| connected.contains(peer));
    }

    fn take_deferred(&mut self, id: (Timestamp, u64)) -> Option<TurnRequest> {
        self.deferred.remove(&id).inspect(|request| self.deferred_key_count -= request.keys.len())
    }
}
