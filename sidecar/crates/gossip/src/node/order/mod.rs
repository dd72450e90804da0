//! Gives writes one order: one node, the *primary*, executes the requests of all nodes, and sends their *effects*
//! to the others, its *followers*. Requests and replies are opaque bytes. See `ALGORITHM.md`.
//!
//! A request waits in the [`outbox`] of its node, which holds an [`election`] if it has no primary. The [`primary`]
//! records the [`effects`], streams them to each [`replica`], and replies once every [`follower`] has applied them.

mod effects;
mod election;
mod follower;
mod messages;
mod outbox;
mod partition;
mod primary;
mod replica;

use std::{net::SocketAddr, time::Duration};

use self::{
    effects::{Effects, Handover},
    election::Survey,
    follower::Following,
    messages::Messages,
    outbox::Outbox,
    primary::Primary,
};
pub use self::{
    messages::Subscriptions,
    outbox::{OrderError, RequestId},
};
use super::{
    Node,
    output::{CloseReason, ConnectionId},
};
use crate::{
    clock::Now,
    wire::{MAX_BATCH_BYTES, OrderMessage, Position, Report, Term, encode},
};

/// A peer is given up after it has kept this node waiting for this long.
const PATIENCE: Duration = Duration::from_secs(1);

/// A peer from which something is expected is pinged after this much silence.
const PING_INTERVAL: Duration = Duration::from_millis(200);

/// Requests wait for earlier effects only for this long, because a full store never has all of them.
const MAX_CATCH_UP_WAIT: Duration = Duration::from_secs(8);

/// The interval of ticks while anything waits for a peer.
const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// A longer pause between two events counts only this much towards timeouts, because this node may have been
/// frozen or busy, with the answers waiting in its sockets.
const MAX_COUNTED_PAUSE: Duration = Duration::from_millis(150);

/// After this long without an event, the primary may have been replaced without knowing it.
const MAX_TRUSTED_PAUSE: Duration = Duration::from_millis(500);

/// Maximum size of a request or a reply.
const MAX_MESSAGE_BYTES: usize = 32 << 20;

#[derive(Debug, Default)]
pub(super) struct Order {
    /// The highest term that this node has heard of.
    term: Term,
    /// The position at which that term began, once it is known.
    base: Option<Position>,
    /// This node has all effects up to here.
    position: Position,
    /// This node knows of effects up to here.
    required: Position,
    /// Whether the primary may reply without this node's acknowledgment.
    is_skipped: bool,
    /// Set while the store may have only a part of a batch: the next request whose reply says how much is needed.
    torn_before: Option<RequestId>,
    is_stopping: bool,

    primary: Option<Box<Primary>>,
    following: Option<Following>,
    survey: Option<Survey>,
    handover: Option<Handover>,
    /// A higher term, which this node adopts once its own has ended, or at this time.
    rival: Option<(Term, Duration)>,
    /// A successor is expected, so no survey starts before this time.
    survey_after: Duration,
    /// A node that has handed over stays until this time, in case its successor needs its data.
    needed_until: Duration,

    outbox: Outbox,
    messages: Messages,
    pub(super) effects: Effects,

    /// The clock of all timeouts, which leaves out long pauses.
    awake: Duration,
    last_event_at: Duration,
}

impl Node {
    /// Returns whether this node has every ordered write that has returned, as far as it can tell. If not, a read
    /// must be [submitted](Node::submit) like a write.
    pub fn is_up_to_date(&self) -> bool {
        let order = &self.order;
        let is_in_doubt = order.is_skipped || order.torn_before.is_some() || order.rival.is_some();
        self.has_known_effects() && !is_in_doubt || !self.may_have_peers()
    }

    /// Returns whether this node has the effects of the requests whose replies it has received.
    pub fn has_known_effects(&self) -> bool {
        self.order.position >= self.order.required
    }

    /// Acts on the timeouts and on whatever the last event has changed.
    pub(super) fn advance_order(&mut self, now: Now) {
        self.advance_order_clock(now);
        self.adopt_rival_if_due(now);
        self.settle_handover();
        self.advance_following(now);
        self.advance_outbox(now);
        self.advance_survey(now);
        self.with_primary(|primary, node| primary.advance(node, now));
        self.hand_over_if_due(now);
    }

    pub(super) fn advance_order_clock(&mut self, now: Now) {
        let order = &mut self.order;
        let pause = now.monotonic.saturating_sub(order.last_event_at);
        order.last_event_at += pause;
        order.awake += pause.min(MAX_COUNTED_PAUSE);
        if let Some(primary) = order.primary.as_mut().filter(|_| pause > MAX_TRUSTED_PAUSE) {
            primary.require_confirmation();
        }
    }

    pub(super) fn next_order_tick(&self) -> Option<Duration> {
        let order = &self.order;
        let is_waiting = !order.outbox.is_empty()
            || order.awake < order.needed_until
            || order.rival.is_some()
            || order.primary.as_ref().is_some_and(|primary| primary.is_waiting());
        is_waiting.then_some(order.last_event_at + TICK_INTERVAL)
    }

    pub(super) fn handle_order_message(
        &mut self,
        now: Now,
        id: ConnectionId,
        term: Term,
        message: OrderMessage<'_>,
    ) {
        if term > self.order.term {
            if self.defer_term(now, id, term) {
                return;
            }
            self.adopt_term(now, term);
        }
        let is_current = term == self.order.term;
        match message {
            OrderMessage::Ping { sent_at_millis } => {
                self.send_report(now, id, Some(sent_at_millis));
                self.with_primary(|primary, node| primary.handle_ping(node, now, id));
            }
            OrderMessage::Fragment(bytes) => self.handle_fragment(now, id, bytes),
            OrderMessage::Request { id: request, waits_for_peers, bytes } => {
                let bytes = self.join_fragments(id, bytes);
                // The sender of an outdated request gets `Resign`, and submits it again.
                if is_current {
                    self.with_primary(|primary, node| {
                        primary.enqueue(node, now, (id, RequestId(request)), waits_for_peers, bytes);
                    });
                }
            }
            OrderMessage::Reply { id: request, sequence, is_committed, bytes } => {
                let bytes = self.join_fragments(id, bytes);
                self.handle_reply(RequestId(request), Position { term, sequence }, is_committed, bytes);
            }
            OrderMessage::Failure { id: request, has_run } => {
                self.handle_failure(RequestId(request), has_run)
            }
            OrderMessage::Resign { is_to_successor, delay_millis } => {
                self.order.outbox.take_back(id, term);
                if is_current {
                    self.handle_resignation(now, is_to_successor, Duration::from_millis(delay_millis));
                }
            }
            _ if !is_current => self.send_report(now, id, None),
            OrderMessage::Report(report) => {
                self.record_answer(id, &report);
                self.with_primary(|primary, node| primary.handle_report(node, now, id, report));
            }
            OrderMessage::Lead(lead) => self.handle_lead(now, id, lead),
            OrderMessage::Effects(part) => self.handle_effects(now, id, part),
            OrderMessage::Subscribers { topic, count } => self.handle_subscribers(id, topic, count),
            OrderMessage::Stranded => self.handle_stranded(now, id),
            OrderMessage::MissedMessages => self.order.messages.has_gap = true,
        }
    }

    /// Tells a new peer about the term, if there has been any.
    pub(super) fn greet_for_order(&mut self, now: Now, id: ConnectionId) {
        if self.order.term != Term::default() {
            self.send_report(now, id, None);
        }
        self.with_primary(|primary, node| primary.add_followers(node, now));
    }

    /// Call this after removing a connection.
    pub(super) fn forget_order_connection(&mut self, now: Now, id: ConnectionId) {
        self.give_up_primary(now, id);
        self.with_primary(|primary, node| primary.remove_follower(node, now, id));
    }

    /// Returns whether closing a connection would fail requests or make a node catch up.
    pub(super) fn carries_order(&self, id: ConnectionId) -> bool {
        self.order.following.as_ref().is_some_and(|following| following.connection == id)
            || self
                .order
                .primary
                .as_ref()
                .is_some_and(|primary| primary.connections().any(|other| other == id))
    }

    /// Returns whether this node is the primary, the address of the one that it follows, and those that it skips.
    pub(super) fn order_status(&self) -> (bool, Option<SocketAddr>, Vec<SocketAddr>) {
        let order = &self.order;
        let followed = order.following.as_ref().and_then(|_| self.members.address_of(order.term.primary));
        let skipped = order.primary.iter().flat_map(|primary| primary.skipped_followers());
        (
            order.primary.is_some(),
            followed,
            skipped.filter_map(|peer| self.members.address_of(peer)).collect(),
        )
    }

    fn with_primary<T>(&mut self, action: impl FnOnce(&mut Primary, &mut Self) -> T) -> Option<T> {
        let mut primary = self.order.primary.take()?;
        let result = action(&mut primary, self);
        self.order.primary = Some(primary);
        Some(result)
    }

    fn peer_on(&self, id: ConnectionId) -> Option<u64> {
        self.connections.get(&id)?.peer_boot_id
    }

    fn broadcast_report(&mut self, now: Now) {
        for id in self.connections.keys().copied().collect::<Vec<_>>() {
            self.send_report(now, id, None);
        }
    }

    fn send_report(&mut self, now: Now, id: ConnectionId, ping_sent_at_millis: Option<u64>) {
        self.announce_subscriptions(now, id);
        let report = Report {
            position: self.order.position,
            applied: self.order.following.as_ref().and_then(Following::applied),
            ping_sent_at_millis,
            is_synced: self.startup.is_synced(),
            is_stopping: self.order.is_stopping,
            hears_primary: self.hears_primary(now),
        };
        self.send_order(now, id, OrderMessage::Report(report));
    }

    fn send_order(&mut self, now: Now, id: ConnectionId, message: OrderMessage<'_>) {
        if self.connections.get(&id).is_some_and(|connection| connection.supports_order) {
            let frame = encode::build_order_frame(self.clock.read(now), self.order.term, &message);
            self.send(id, frame);
        }
    }

    /// Sends the start of a long request or reply, and returns the rest.
    fn send_fragments<'a>(&mut self, now: Now, id: ConnectionId, mut bytes: &'a [u8]) -> &'a [u8] {
        while let Some(fragment) = bytes.split_off(..MAX_BATCH_BYTES) {
            self.send_order(now, id, OrderMessage::Fragment(fragment));
        }
        bytes
    }

    fn handle_fragment(&mut self, now: Now, id: ConnectionId, bytes: &[u8]) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        connection.fragments.extend_from_slice(bytes);
        if connection.fragments.len() > MAX_MESSAGE_BYTES {
            self.close(now, id, CloseReason::TooLong);
        }
    }

    fn join_fragments(&mut self, id: ConnectionId, end: &[u8]) -> Vec<u8> {
        let start = self.connections.get_mut(&id).map(|connection| std::mem::take(&mut connection.fragments));
        let mut bytes = start.unwrap_or_default();
        bytes.extend_from_slice(end);
        bytes
    }
}
