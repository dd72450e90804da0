//! A single node of a gossip group. The driver calls it from one thread, supplies the time, and delivers its
//! messages to peers.
//!
//! This file has the node's state. Its methods are in one submodule per job. The application calls
//! [`Node::get`] and [`Node::put`] (`client`), frames from peers arrive in [`Node::on_received`] (`frames`),
//! and all other work starts in [`Node::tick`] (`timers`).

mod acknowledgments;
mod admission;
mod cache;
mod capacity;
mod change_log;
mod client;
mod collection;
mod connections;
mod continuity;
mod counters;
mod error;
mod eviction;
mod expired;
mod expiry;
mod folding;
mod frames;
mod generations;
mod handover;
mod initiator;
mod journal;
mod leave;
mod local;
mod members;
mod merge;
mod order;
mod output;
mod peer_mode;
mod push;
mod readiness;
mod replication;
mod responder;
mod rest;
mod round;
mod rumors;
mod settings;
mod snapshots;
mod standalone;
mod startup;
mod status;
#[cfg(test)]
mod tests;
mod timers;
mod timings;
mod ttl;
mod waiting;
mod watch;
mod watermark;
mod write_wait;

use std::collections::{BTreeMap, VecDeque};

use self::{
    cache::Caches, change_log::ChangeLog, connections::PeerConnection, continuity::DataRetention,
    expired::RecentlyExpired, expiry::ExpiryIndex, folding::Folding, generations::Orphans,
    handover::ShareIds, members::Membership, order::Order, push::PushQueue, replication::ReplicationTracker,
    rest::Rest, round::RoundScheduler, standalone::PeerMode, startup::StartupState, watch::Removals,
    watermark::TombstoneCollector,
};
pub use self::{
    capacity::{Shortage, Shortages},
    error::WriteError,
    local::{
        ChangeSet, KeyChange, KeyInfo, KeyPage, RevisionTooOld, VersionedValue, WriteCondition, WriteReceipt,
    },
    order::{OrderError, RequestId, Subscriptions},
    output::{CloseReason, ConnectFailure, ConnectionId, NodeOutput},
    settings::{MAX_VALUE_LEN, NodeSettings},
    startup::PodState,
    status::{Completeness, NodeCounters, NodeStatus, Readiness},
    watch::WatchToken,
    write_wait::{Replicas, WaitProgress, WriteWait},
};
pub(crate) use self::{settings::MAX_KEY_LEN, timings::Timings};
use crate::{
    clock::{HybridClock, Now, Timestamp},
    store::{ChangeHistory, Store},
};

pub struct Node {
    settings: NodeSettings,
    timings: Timings,
    rng: fastrand::Rng,
    clock: HybridClock,
    pub(crate) store: Store,
    history: ChangeHistory,
    expiry: ExpiryIndex,
    recently_expired: RecentlyExpired,
    data_retention: DataRetention,
    change_log: ChangeLog,
    caches: Caches,
    orphans: Orphans,
    removals: Removals,
    pub(crate) tombstone_collector: TombstoneCollector,

    peer_mode: PeerMode,
    members: Membership,
    connections: BTreeMap<ConnectionId, PeerConnection>,
    replication: ReplicationTracker,
    push_queue: PushQueue,
    outputs: VecDeque<NodeOutput>,
    last_request_id: u64,
    rounds: RoundScheduler,
    rest: Rest,
    order: Order,
    pub(crate) share_ids: ShareIds,
    folding: Folding,

    /// Extra bytes allowed for tombstones, on top of one fifth of `max_size`. Tests lower this value.
    pub(crate) tombstone_headroom_bytes: usize,

    startup: StartupState,
    leave_started_at: Option<Timestamp>,
    counters: NodeCounters,
    shortages: Shortages,
}

impl Node {
    /// Creates an empty node.
    pub fn new(settings: NodeSettings, now: Now) -> Self {
        Self::with_timings(settings, Timings::default(), now)
    }

    pub(crate) fn with_timings(settings: NodeSettings, timings: Timings, now: Now) -> Self {
        Self {
            timings,
            rng: fastrand::Rng::with_seed(settings.seed),
            clock: HybridClock::default(),
            store: Store::new(&settings.digest_key),
            history: ChangeHistory::new(initial_revision(now.wall_millis)),
            expiry: ExpiryIndex::default(),
            recently_expired: RecentlyExpired::new(settings.digest_key),
            data_retention: DataRetention::new(now),
            change_log: ChangeLog::default(),
            caches: Caches::default(),
            orphans: Orphans::default(),
            removals: Removals::default(),
            settings,
            peer_mode: PeerMode::Unknown,
            members: Membership::new(timings.connection_rotation_interval),
            connections: BTreeMap::new(),
            replication: ReplicationTracker::default(),
            push_queue: PushQueue::default(),
            outputs: VecDeque::new(),
            last_request_id: 0,
            order: Order::default(),
            share_ids: ShareIds::default(),
            folding: Folding::default(),
            rest: Rest::default(),
            rounds: RoundScheduler::new(now.monotonic, timings.connection_rotation_interval),
            tombstone_headroom_bytes: capacity::TOMBSTONE_HEADROOM_BYTES,
            tombstone_collector: TombstoneCollector::new(now.monotonic),
            startup: StartupState::new(now.monotonic),
            leave_started_at: None,
            counters: NodeCounters::default(),
            shortages: Shortages::default(),
        }
    }

    /// Resumes after a restart. `previous_clock_millis` is the highest Unix time that the clock may have
    /// reached before the restart. New timestamps and revisions start above it. Must be called before any
    /// other method.
    pub fn resume_after_restart(&mut self, previous_clock_millis: u64) {
        #[cfg(test)]
        if crate::simulation::Invariant::ClockSurvivesRestarts.is_broken() {
            return;
        }
        let previous_clock_millis =
            Timestamp::from_millis(previous_clock_millis.min(Timestamp::MAX.as_millis()));
        self.clock.resume_after_restart(previous_clock_millis);
        self.history.resume_after_restart(initial_revision(previous_clock_millis.as_millis()));
    }

    /// Changes the size limit. Existing entries are kept even if they exceed it.
    pub fn set_max_size(&mut self, max_size: usize) {
        self.settings.max_size = max_size;
    }

    /// Returns the current hybrid clock reading. At millisecond precision, it is at least as high as every
    /// timestamp that this node has issued or seen.
    pub fn clock(&self, now: Now) -> Timestamp {
        self.clock.peek(now)
    }

    fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }
}

/// Returns the first revision for a node that starts at Unix time `millis`. It is above all revisions from
/// before the restart, so that watchers notice the restart and list the keys again.
fn initial_revision(millis: u64) -> u64 {
    millis.saturating_mul(1000)
}
