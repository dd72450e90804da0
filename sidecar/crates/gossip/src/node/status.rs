//! Node status: readiness, convergence with the group, and counters.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use super::{
    capacity::Shortages,
    members::{MemberState, Membership},
    output::{CloseReason, ConnectFailure},
};

/// Factor by which the startup timeout is extended while a synced peer is connected.
const INITIAL_SYNC_TIMEOUT_MULTIPLIER: u32 = 4;

/// Whether a node is ready to serve, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// Not ready: the node is still catching up with the group.
    Syncing,
    /// The node has completed an anti-entropy round with a peer that has the group's data.
    Synced,
    /// The node is the only member.
    Alone,
    /// The group is new: this node has completed an anti-entropy round with every member, and none of them
    /// had finished its initial sync.
    NewGroup,
    /// The initial sync timed out with some members unresponsive. Keys may be missing until they respond.
    Unreachable,
}

impl Readiness {
    pub fn is_ready(self) -> bool {
        self != Self::Syncing
    }
}

/// How much of the group's data a node is known to have, which limits what it may tell clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completeness {
    /// The node is about to receive newer data, so it should not answer yet.
    Syncing,
    /// The node cannot sync, because it and a running member do not accept each other.
    Rejected,
    /// The node's values are the best available, but a key that it lacks may exist on another member.
    Partial,
    Complete,
}

/// Tracks a node from its start until it has synced with the group.
#[derive(Debug, Clone)]
pub(super) struct StartupState {
    started_at: Duration,
    readiness: Readiness,
    /// Whether this node has all data that the group had when the node joined. If so, new peers may use it
    /// for their initial sync.
    is_synced: bool,
    pub(super) accepts_early_writes: bool,
    /// Whether a synced peer has more data than this node can hold.
    pub(super) is_too_small: bool,
}

impl StartupState {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            started_at: now,
            readiness: Readiness::Syncing,
            is_synced: false,
            accepts_early_writes: false,
            is_too_small: false,
        }
    }

    pub(super) fn started_at(&self) -> Duration {
        self.started_at
    }

    pub(super) fn readiness(&self) -> Readiness {
        self.readiness
    }

    /// Returns whether the node is not ready to serve yet.
    pub(super) fn is_pending(&self) -> bool {
        !self.readiness.is_ready()
    }

    pub(super) fn is_synced(&self) -> bool {
        self.is_synced
    }

    pub(super) fn completeness(&self, members: &Membership) -> Completeness {
        let is_only_one_running = || {
            members.addresses().is_some()
                && members.failure_count(ConnectFailure::NotRunning) == members.peer_count()
        };
        if self.is_synced {
            Completeness::Complete
        } else if members.failure_count(ConnectFailure::Rejected) > 0 {
            Completeness::Rejected
        } else if !self.is_pending() || self.accepts_early_writes || is_only_one_running() {
            Completeness::Partial
        } else {
            Completeness::Syncing
        }
    }

    /// Records that the node has received the group's data from a peer.
    pub(super) fn mark_synced(&mut self) {
        self.is_synced = true;
        self.readiness = Readiness::Synced;
    }

    /// Decides whether the node may serve even though its initial sync has not finished. `has_synced_peer` is
    /// set if a connected peer has finished its own.
    pub(super) fn update_readiness(
        &mut self,
        now: Duration,
        members: &Membership,
        has_synced_peer: bool,
        timeout: Duration,
    ) {
        let is_unsynced =
            |member: Option<&MemberState>| member.is_some_and(|member| member.is_in_initial_sync);
        let has_member_list = members.addresses().is_some();
        let may_be_running = members.iter().filter(|member| {
            member.is_none_or(|member| member.last_failure != Some(ConnectFailure::NotRunning))
        });
        let (starting, silent): (Vec<_>, Vec<_>) = may_be_running.partition(|member| is_unsynced(*member));
        let would_lose_data = self.is_too_small && (has_synced_peer || !silent.is_empty());
        // Wait longer while a synced peer is connected, because a large store takes time to copy. Do not wait
        // forever: the sync never completes if the group is full.
        let factor = if has_synced_peer { INITIAL_SYNC_TIMEOUT_MULTIPLIER } else { 1 };
        let readiness = if has_member_list && members.peer_count() == 0 {
            Readiness::Alone
        } else if has_member_list && members.iter().all(is_unsynced) {
            Readiness::NewGroup
        } else if now >= self.started_at + factor * timeout
            && self.completeness(members) != Completeness::Rejected
            && !would_lose_data
        {
            // A rejected or too small node stays unready, or a rollout would replace the members that have the data.
            Readiness::Unreachable
        } else {
            return;
        };
        // Starting nodes form a new group if they outnumber the members that may be running with earlier data.
        let is_new_group = has_member_list && !has_synced_peer && starting.len() >= silent.len();
        self.is_synced = readiness != Readiness::Unreachable || is_new_group;
        self.readiness = readiness;
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct NodeStatus {
    pub readiness: Readiness,
    pub keys: usize,
    pub tombstones: usize,
    /// Bytes that count against `max_size`: values, their keys and per-entry overhead.
    pub value_bytes: usize,
    pub tombstone_bytes: usize,
    /// Number of discovered members, excluding this node.
    pub members: usize,
    /// Number of peers with an inbound or outbound connection.
    pub connected_peers: usize,
    /// Number of connected peers that report being synced.
    pub synced_peers: usize,
    /// Fraction of connected peers whose last reported root digest matches this node's, or 1 if none has
    /// reported.
    pub agreement_ratio: f64,
    /// Time since the last completed round with any peer.
    pub staleness: Option<Duration>,
    /// The largest wall clock offset of any connected peer, in milliseconds. Positive if the peer is ahead.
    pub max_clock_skew_ms: i64,
    /// Milliseconds by which the hybrid clock is ahead of the wall clock. A large value means that some
    /// node's wall clock was wrong.
    pub clock_lead_ms: u64,
    /// Number of local writes that no peer is known to have.
    pub unreplicated_writes: usize,
    pub is_primary: bool,
    /// The primary that this node follows, if its address is known.
    pub primary: Option<SocketAddr>,
    /// The followers for which this node, as the primary, does not wait.
    pub skipped_followers: Vec<SocketAddr>,
    pub shortages: Shortages,
    pub counters: NodeCounters,
}

/// Monotonically increasing counters for one node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeCounters {
    /// Anti-entropy rounds that this node initiated.
    pub rounds: u64,
    /// Anti-entropy rounds that ended without syncing all entries, because a store was full or the low
    /// watermark was changing.
    pub incomplete_rounds: u64,
    /// Total size of the frames sent.
    pub sent_bytes: u64,
    /// Connections closed because the peer misbehaved or was incompatible, by reason.
    pub rejected_connections: BTreeMap<CloseReason, u64>,
    /// Frames of an unknown kind, as sent by newer releases.
    pub unknown_frames: u64,
    /// Remote entries rejected for being at or below the low watermark.
    pub rejected_below_watermark: u64,
    /// Remote entries rejected for lack of capacity. Either the group has reached `max_size`, or the limit
    /// differs between nodes.
    pub rejected_store_full: u64,
    /// Number of entries that were removed because a peer lacked them and they were older than the low
    /// watermark. Such entries were either deleted, or held only by a node that was unreachable for too long.
    pub purged_entries: u64,
    /// Number of unreplicated writes that were given a new timestamp, because peers would have rejected the
    /// old one as too old.
    pub retimestamped_entries: u64,
    /// Values that were evicted from caches.
    pub evicted_values: u64,
    /// Monotonic time of the last completed round.
    pub(super) last_round_at: Option<Duration>,
}
