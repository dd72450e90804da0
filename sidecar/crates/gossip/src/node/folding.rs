//! Removes the shares that crashes and scaling down leave in counters. See `ALGORITHM.md`.
//!
//! Nobody can tell a crashed process from one that is cut off, so no share is singled out. A counter with too
//! many is *sealed* instead, after which its writers start new shares. Once every member has the seal and this
//! node has their last increments from before it, the sealed shares are final, and are *folded* into their sum.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use super::{Node, counters::CounterUpdate};
#[cfg(test)]
use crate::simulation::Invariant;
use crate::{
    clock::{Now, Timestamp},
    counter::{self, Counter},
    store::{EntryId, TimeWindow},
};

/// Sealed shares must be unchanged for this long, so that a process that is no longer listed can still return.
const FOLD_DELAY_MILLIS: u64 = 24 * 3_600_000;

/// The first pass collects the members' seals, the second delivers them, and the third collects what the
/// members added before they had them.
const PASS_COUNT: u8 = 3;

/// A node waits this many connection rotation intervals between attempts.
const ROTATIONS_PER_ATTEMPT: u32 = 60;

#[derive(Debug, Default)]
pub(super) struct Folding {
    /// The most shares that any counter has had since the last sweep began.
    max_share_count: usize,
    next_attempt_at: Duration,
    /// The current attempt folds the shares that last changed before this time.
    cutoff: Timestamp,
    phase: Phase,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Syncing(Pass),
    Sweeping {
        next_key_hash: u64,
    },
}

/// A round with every member, in which both sides join every counter that differs.
#[derive(Debug)]
struct Pass {
    number: u8,
    started_at: Timestamp,
    members: Vec<SocketAddr>,
    synced_peers: BTreeSet<u64>,
    last_progress_at: Duration,
}

impl Folding {
    pub(super) fn record_value(&mut self, value: &[u8]) {
        self.max_share_count = self.max_share_count.max(counter::share_count(value));
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    pub(super) fn is_syncing(&self) -> bool {
        matches!(self.phase, Phase::Syncing(_))
    }

    pub(super) fn needs_round_with(&self, peer: Option<u64>) -> bool {
        matches!(&self.phase, Phase::Syncing(pass) if !pass.includes(peer))
    }

    /// Records a complete round that this node began at `start_clock`.
    pub(super) fn record_round(&mut self, now: Now, peer: u64, start_clock: Timestamp) {
        if let Phase::Syncing(pass) = &mut self.phase
            && start_clock >= pass.started_at
            && pass.synced_peers.insert(peer)
        {
            pass.last_progress_at = now.monotonic;
        }
    }
}

impl Pass {
    fn includes(&self, peer: Option<u64>) -> bool {
        #[cfg(test)]
        if Invariant::FoldWaitsForMembers.is_broken() {
            return true;
        }
        peer.is_some_and(|peer| self.synced_peers.contains(&peer))
    }
}

impl Node {
    /// Starts an attempt at random if a counter is too large, so that the nodes seldom repeat each other's work.
    pub(super) fn maybe_start_folding(&mut self, now: Now) {
        if self.folding.is_idle()
            && self.folding.max_share_count > self.tolerated_share_count()
            && now.monotonic >= self.folding.next_attempt_at
            && self.rng.usize(..=self.members.peer_count()) == 0
        {
            self.folding.next_attempt_at =
                now.monotonic + ROTATIONS_PER_ATTEMPT * self.timings.connection_rotation_interval;
            self.folding.cutoff = Timestamp::from_millis(self.clock(now).as_millis() - FOLD_DELAY_MILLIS);
            self.folding.phase = self.begin_pass(now, 1);
        }
    }

    pub(super) fn advance_folding(&mut self, now: Now) {
        self.folding.phase = match std::mem::take(&mut self.folding.phase) {
            Phase::Idle => Phase::Idle,
            Phase::Syncing(pass) => self.review_pass(now, pass),
            Phase::Sweeping { next_key_hash } => {
                let (ids, next) = self.store.scan_from(next_key_hash, TimeWindow::MAX);
                ids.into_iter().for_each(|id| self.shrink_counter(now, id));
                next.map_or(Phase::Idle, |next_key_hash| Phase::Sweeping { next_key_hash })
            }
        };
    }

    /// Allows for the spare shares of rollouts, and for a seal and a sum.
    fn tolerated_share_count(&self) -> usize {
        3 * (self.members.peer_count() + 1) + 2
    }

    fn begin_pass(&mut self, now: Now, number: u8) -> Phase {
        Phase::Syncing(Pass {
            number,
            started_at: self.clock.next_timestamp(now),
            members: self.members.addresses().unwrap_or_default().to_vec(),
            synced_peers: BTreeSet::new(),
            last_progress_at: now.monotonic,
        })
    }

    fn review_pass(&mut self, now: Now, pass: Pass) -> Phase {
        let has_stalled = now.monotonic >= pass.last_progress_at + self.timings.watermark_lag;
        // A node that knows no members cannot speak for its former peers.
        if has_stalled || self.is_standalone() || pass.members.is_empty() {
            Phase::Idle
        } else if self.members.addresses() != Some(pass.members.as_slice()) {
            // A member may have left its increments with one that this pass has already visited.
            self.begin_pass(now, pass.number)
        } else if !self.members.iter().all(|member| pass.includes(member.and_then(|member| member.boot_id))) {
            Phase::Syncing(pass)
        } else if pass.number < PASS_COUNT {
            self.begin_pass(now, pass.number + 1)
        } else {
            self.folding.max_share_count = 0;
            Phase::Sweeping { next_key_hash: 0 }
        }
    }

    /// Folds the final shares of a counter, and seals the others if they are still too many.
    fn shrink_counter(&mut self, now: Now, id: EntryId) {
        let entry = self.store.entry(id);
        let Some(mut counter) = Counter::decode(entry.value) else { return };
        let clock = self.clock.next_timestamp(now);
        let mut timestamp = entry.version.timestamp;
        let is_folded = counter.fold(self.folding.cutoff);
        if counter.share_count() > self.tolerated_share_count() && counter.sealed_count() == 0 {
            // The entry's timestamp is the generation of the shares that start from now on.
            timestamp = Timestamp(timestamp.0 + 1);
            counter.seal(timestamp, clock);
        } else if !is_folded {
            return self.folding.record_value(entry.value);
        }
        let key = entry.key.to_vec();
        let update =
            CounterUpdate { value: counter.encode(), timestamp, clock, ttl: self.counter_ttl(now, id) };
        self.write_counter(now, Some(id), &key, &update);
    }
}
