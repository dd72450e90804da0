//! The requests of this node's clients, from their submission until their reply.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    time::Duration,
};

use super::{MAX_MESSAGE_BYTES, MAX_TRUSTED_PAUSE, Order, PING_INTERVAL};
use crate::{
    clock::Now,
    node::{Node, output::ConnectionId},
    wire::{OrderMessage, Position, Term},
};

/// A request fails if no primary has taken it within this time.
const MAX_UNSENT_WAIT: Duration = Duration::from_secs(10);

/// A primary that answers pings, but none of the requests for this long, is disconnected.
const MAX_REPLY_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub(super) u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    #[error("the request did not run, because the store's primary{} is overloaded or out of reach", at(*primary))]
    NotRun { primary: Option<SocketAddr> },
    #[error("it is unknown whether the request ran, because the store's primary{} failed before it replied", at(*primary))]
    Unknown { primary: Option<SocketAddr> },
}

fn at(primary: Option<SocketAddr>) -> String {
    primary.map(|address| format!(" at {address}")).unwrap_or_default()
}

#[derive(Debug)]
pub(super) struct Request {
    pub(super) bytes: Vec<u8>,
    pub(super) waits_for_peers: bool,
    pub(super) queued_at: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Outbox {
    last_id: RequestId,
    unsent: BTreeMap<RequestId, Request>,
    sent: BTreeMap<RequestId, Request>,
    /// Where all of the sent requests went.
    target: Option<(ConnectionId, Term)>,
    last_progress_at: Duration,
    uncommitted: VecDeque<UncommittedReply>,
    held_bytes: usize,
    replies: VecDeque<(RequestId, Result<Vec<u8>, OrderError>)>,
}

/// A reply from a late primary, which has handed over without waiting for acknowledgments.
#[derive(Debug)]
struct UncommittedReply {
    id: RequestId,
    /// The reply holds if the next term begins at this position.
    position: Position,
    bytes: Vec<u8>,
    received_at: Duration,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        !self.needs_primary() && self.sent.is_empty()
    }

    pub(super) fn clear(&mut self) {
        *self = Self { last_id: self.last_id, ..Self::default() };
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn needs_primary(&self) -> bool {
        self.has_unsent() || !self.uncommitted.is_empty()
    }

    pub(super) fn next_id(&self) -> RequestId {
        RequestId(self.last_id.0 + 1)
    }

    pub(super) fn first_unsent(&self) -> Option<&Request> {
        self.unsent.values().next()
    }

    pub(super) fn pop_unsent(&mut self) -> Option<(RequestId, Request)> {
        self.unsent.pop_first().inspect(|(_, request)| self.held_bytes -= request.bytes.len())
    }

    pub(super) fn finish(&mut self, id: RequestId, result: Result<Vec<u8>, OrderError>) {
        self.replies.push_back((id, result));
    }

    /// Queues the requests again that a primary has resigned without running.
    pub(super) fn take_back(&mut self, connection: ConnectionId, term: Term) {
        if self.target == Some((connection, term)) {
            self.unsent.append(&mut self.sent);
        }
    }
}

impl Node {
    /// Submits a request to the primary, which runs it at most once. [`Node::poll_reply`] returns exactly one result
    /// for it. With `waits_for_peers`, that happens once the reachable nodes have its effects.
    pub fn submit(&mut self, now: Now, bytes: Vec<u8>, waits_for_peers: bool) -> RequestId {
        self.advance_order_clock(now);
        let id = self.order.outbox.next_id();
        self.order.outbox.last_id = id;
        if self.order.outbox.held_bytes + bytes.len() > MAX_MESSAGE_BYTES {
            self.fail_request(id, self.order.term, false);
            return id;
        }
        self.order.outbox.held_bytes += bytes.len();
        self.order.outbox.unsent.insert(id, Request { bytes, waits_for_peers, queued_at: self.order.awake });
        self.advance_order(now);
        id
    }

    pub fn poll_reply(&mut self) -> Option<(RequestId, Result<Vec<u8>, OrderError>)> {
        self.order.outbox.replies.pop_front()
    }

    pub(super) fn advance_outbox(&mut self, now: Now) {
        let awake = self.order.awake;
        while self.order.outbox.first_unsent().is_some_and(|first| awake >= first.queued_at + MAX_UNSENT_WAIT)
            && let Some((id, _)) = self.order.outbox.pop_unsent()
        {
            self.fail_request(id, self.order.term, false);
        }
        self.settle_uncommitted_replies();
        let outbox = &self.order.outbox;
        let followed = self.order.following.as_ref().map(|following| (following.connection, self.order.term));
        let target = if outbox.sent.is_empty() { followed } else { outbox.target };
        let Some((id, term)) = target.filter(|_| !outbox.is_empty()) else { return };
        let Some(connection) = self.connections.get(&id) else { return };
        let silence = now.monotonic.saturating_sub(connection.last_received_at);
        if !outbox.sent.is_empty() && awake >= outbox.last_progress_at + MAX_REPLY_WAIT {
            return self.close(now, id, crate::CloseReason::Silent);
        }
        if self.is_silent(term.primary) {
            return self.give_up_primary(now, id);
        }
        if silence >= PING_INTERVAL {
            self.ping(now, id);
        }
        let is_merging = self.order.following.as_ref().is_some_and(|following| following.is_merging(awake));
        // A request that waits for a sign of life can go to a successor, while one that was sent has to fail.
        if target == followed && silence < MAX_TRUSTED_PAUSE && !is_merging && self.order.rival.is_none() {
            self.forward_requests(now, id);
        }
    }

    fn forward_requests(&mut self, now: Now, connection: ConnectionId) {
        while self.connections.get(&connection).is_some_and(|primary| primary.is_writable())
            && let Some((id, request)) = self.order.outbox.unsent.pop_first()
        {
            self.push_recent_writes(now, connection);
            let bytes = self.send_fragments(now, connection, &request.bytes);
            let waits_for_peers = request.waits_for_peers;
            self.send_order(now, connection, OrderMessage::Request { id: id.0, waits_for_peers, bytes });
            let outbox = &mut self.order.outbox;
            if outbox.sent.is_empty() {
                outbox.last_progress_at = self.order.awake;
            }
            outbox.target = Some((connection, self.order.term));
            outbox.sent.insert(id, request);
        }
    }

    pub(super) fn handle_reply(
        &mut self,
        id: RequestId,
        position: Position,
        is_committed: bool,
        bytes: Vec<u8>,
    ) {
        if !self.take_sent(id) {
            return;
        }
        if !is_committed {
            return self.hold_uncommitted_reply(id, position, bytes);
        }
        self.order.required = self.order.required.max(position);
        self.order.torn_before.take_if(|first| id >= *first);
        self.order.outbox.finish(id, Ok(bytes));
    }

    pub(super) fn hold_uncommitted_reply(&mut self, id: RequestId, position: Position, bytes: Vec<u8>) {
        let reply = UncommittedReply { id, position, bytes, received_at: self.order.awake };
        self.order.outbox.uncommitted.push_back(reply);
    }

    /// Once a term has begun, every reachable node has the effects before it, or answers no reads until it does.
    fn settle_uncommitted_replies(&mut self) {
        let Order { term, base, awake, .. } = self.order;
        let is_decided = |reply: &mut UncommittedReply| {
            base.is_some() && term > reply.position.term || awake >= reply.received_at + MAX_UNSENT_WAIT
        };
        while let Some(reply) = self.order.outbox.uncommitted.pop_front_if(is_decided) {
            match base == Some(reply.position) {
                true => self.order.outbox.finish(reply.id, Ok(reply.bytes)),
                false => self.fail_request(reply.id, reply.position.term, true),
            }
        }
    }

    pub(super) fn handle_failure(&mut self, id: RequestId, has_run: bool) {
        if let Some((_, term)) = self.order.outbox.target
            && self.take_sent(id)
        {
            self.fail_request(id, term, has_run);
        }
    }

    /// Stops relying on a connection that is closed or silent.
    pub(super) fn give_up_primary(&mut self, now: Now, connection: ConnectionId) {
        while self.order.outbox.target.is_some_and(|(target, _)| target == connection)
            && let Some(id) = self.order.outbox.sent.keys().next().copied()
        {
            self.handle_failure(id, true);
        }
        if self.order.following.take_if(|following| following.connection == connection).is_some() {
            self.order.is_skipped = true;
            // Peers that look for a primary wait for this node to stop vouching for it.
            self.broadcast_report(now);
        }
    }

    pub(super) fn fail_request(&mut self, id: RequestId, term: Term, has_run: bool) {
        let primary = self.members.address_of(term.primary);
        let error = if has_run { OrderError::Unknown { primary } } else { OrderError::NotRun { primary } };
        self.order.outbox.finish(id, Err(error));
    }

    fn take_sent(&mut self, id: RequestId) -> bool {
        let outbox = &mut self.order.outbox;
        let Some(request) = outbox.sent.remove(&id) else { return false };
        outbox.held_bytes -= request.bytes.len();
        outbox.last_progress_at = self.order.awake;
        true
    }
}
