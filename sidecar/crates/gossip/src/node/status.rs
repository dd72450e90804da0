//! Node status: readiness, convergence with the group, and counters.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use super::{capacity::Shortages, output::CloseReason};

/// Whether a node is ready to serve, and why. The variants' names are part of `GET /status`.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize, derive_more::Display,
)]
pub enum Readiness {
    /// Not ready: the node is still catching up with the group.
    #[default]
    #[display("syncing: still catching up with its peers")]
    Syncing,
    /// The node has completed an anti-entropy round with a peer that has the group's data.
    #[display("synced")]
    Synced,
    /// The node is the only member.
    #[display("alone: no peers")]
    Alone,
    /// The group is new: this node has completed an anti-entropy round with every member, and none of them
    /// had finished its initial sync.
    #[display("synced: the group is new")]
    NewGroup,
    /// The node has stopped waiting for members that do not respond. Keys may be missing until they respond.
    #[display("cut off: no synced peer is reachable, so keys may be missing")]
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
    /// Total size of the frames sent.
    pub sent_bytes: u64,
    /// Connections closed because the peer misbehaved or was incompatible, by reason.
    pub rejected_connections: BTreeMap<CloseReason, u64>,
    /// Frames of an unknown kind, as sent by newer releases.
    pub unknown_frames: u64,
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
