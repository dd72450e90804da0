//! The state of one connection to a peer.

use std::{collections::VecDeque, net::SocketAddr, time::Duration};

use super::{order::Subscriptions, output::CloseReason};
use crate::{
    clock::Timestamp,
    store::{Digest, EntryId},
    wire::{FrameReader, LowWatermark, NodeInfo, ShareOffer, Term},
};

/// Backpressure threshold. Once this many bytes are buffered for a peer, pushes skip it and its requests are
/// deferred.
const MAX_UNSENT_BYTES: usize = 256 * 1024;

/// Maximum requests deferred until the peer reads earlier replies. A well-behaved peer has only one
/// outstanding.
const MAX_DEFERRED_REQUESTS: usize = 4;

/// Maximum unacknowledged pushes tracked per connection, and maximum local writes in all of them.
/// Untracked writes are confirmed by the next anti-entropy round instead.
const UNACKED_PUSH_AND_WRITE_LIMITS: (usize, usize) = (1024, 4096);

#[derive(Debug, Default)]
pub(super) struct PeerConnection {
    /// The address that this node dialed, or `None` for an inbound connection.
    pub(super) dialed_address: Option<SocketAddr>,
    pub(super) connected_at: Duration,
    pub(super) last_received_at: Duration,
    /// When this node last started an anti-entropy round on this connection.
    pub(super) last_round_at: Option<Duration>,
    /// How long the first reply of a round last took.
    pub(super) first_reply_delay: Duration,
    /// When the oldest unanswered `StartRound` request or liveness probe was sent.
    pub(super) awaiting_reply_since: Option<Duration>,
    /// The peer's boot ID, known once its `Hello` has arrived.
    pub(super) peer_boot_id: Option<u64>,
    /// The peer's latest offer, or `None` if its release does not pass on share IDs.
    pub(super) share_offer: Option<ShareOffer>,
    pub(super) peer_info: Option<NodeInfo>,
    /// The root digest that the peer last reported.
    pub(super) peer_root_digest: Option<Digest>,
    /// Milliseconds by which the peer's wall clock is ahead of ours.
    pub(super) clock_skew_ms: i64,
    /// The last round that the peer initiated.
    pub(super) inbound_round: Option<InboundRound>,
    /// Whether the peer's release has a primary.
    pub(super) supports_order: bool,
    /// When a ping was sent, unless something has arrived since. These times are on the clock of the order's timeouts.
    pub(super) unanswered_since: Option<Duration>,
    pub(super) next_ping_at: Duration,
    pub(super) round_trip: Duration,
    /// The start of a long request or reply.
    pub(super) fragments: Vec<u8>,
    /// What the peer has told this node, as its primary.
    pub(super) subscriptions: Subscriptions,
    /// The term in which the peer, as the primary, is told about this node's subscriptions.
    pub(super) subscriptions_sent_in: Option<Term>,
    /// Unacknowledged pushes: the request ID of each, and the local writes that it carried.
    pending_pushes: VecDeque<(u64, Vec<(EntryId, Timestamp)>)>,
    reader: FrameReader,
    pub(super) unsent_bytes: usize,
    deferred_requests: VecDeque<Vec<u8>>,
}

/// The state of an anti-entropy round that the peer initiated. It is kept until the peer's `FinishRound`
/// frame arrives.
#[derive(Debug, Clone, Copy)]
pub(super) struct InboundRound {
    pub(super) request_id: u64,
    pub(super) watermark: LowWatermark,
    /// The peer's clock at the start of the round.
    pub(super) peer_clock: Timestamp,
    pub(super) local_clock: Timestamp,
    /// The reading of the local clock from [`Timings::watermark_lag`](super::Timings::watermark_lag) before
    /// the start of the round.
    pub(super) clock_before_watermark_lag: Timestamp,
}

impl PeerConnection {
    pub(super) fn new(now: Duration, dialed: Option<SocketAddr>) -> Self {
        Self { dialed_address: dialed, connected_at: now, last_received_at: now, ..Self::default() }
    }

    pub(super) fn receive(&mut self, now: Duration, bytes: &[u8]) {
        self.reader.push(bytes);
        self.last_received_at = now;
        self.unanswered_since = None;
    }

    /// Returns the next complete frame that was received.
    pub(super) fn next_frame(&mut self) -> Result<Option<Vec<u8>>, CloseReason> {
        self.reader.next_frame().map_err(|_| CloseReason::TooLong)
    }

    pub(super) fn partial_frame_bytes(&self) -> usize {
        self.reader.buffered_bytes() + self.fragments.len()
    }

    pub(super) fn is_writable(&self) -> bool {
        self.unsent_bytes < MAX_UNSENT_BYTES
    }

    /// Defers a request until the send buffer can take its reply.
    pub(super) fn defer_request(&mut self, frame: Vec<u8>) -> Result<(), CloseReason> {
        (self.deferred_requests.len() != MAX_DEFERRED_REQUESTS).ok_or(CloseReason::Flooding)?;
        self.deferred_requests.push_back(frame);
        Ok(())
    }

    /// Returns the oldest deferred request if the send buffer can take its reply.
    pub(super) fn next_deferred_request(&mut self) -> Option<Vec<u8>> {
        if self.is_writable() { self.deferred_requests.pop_front() } else { None }
    }

    /// Remembers the local writes in a push until the peer acknowledges it.
    pub(super) fn record_push(&mut self, request_id: u64, local_writes: Vec<(EntryId, Timestamp)>) {
        self.pending_pushes.truncate(UNACKED_PUSH_AND_WRITE_LIMITS.0 - 1);
        self.pending_pushes.push_front((request_id, local_writes));
        let mut writes = 0;
        self.pending_pushes.retain(|(_, local_writes)| {
            writes += local_writes.len();
            writes <= UNACKED_PUSH_AND_WRITE_LIMITS.1
        });
    }

    /// Removes an acknowledged push and returns the local writes in it.
    pub(super) fn take_acknowledged_push(&mut self, request_id: u64) -> Option<Vec<(EntryId, Timestamp)>> {
        let index = self.pending_pushes.iter().position(|(pending_id, _)| *pending_id == request_id)?;
        self.pending_pushes.remove(index).map(|(_, local_writes)| local_writes)
    }
}
