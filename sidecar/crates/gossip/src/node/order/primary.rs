//! The primary. It collects the effects of earlier terms, executes requests, and holds each reply back until the
//! followers have the effects that it reflects.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::{
    MAX_CATCH_UP_WAIT, MAX_MESSAGE_BYTES, PATIENCE, PING_INTERVAL, TICK_INTERVAL,
    effects::{EncodedEffects, Handover, Part, Undo, time_to_apply},
    follower::CatchUp,
    outbox::{Request, RequestId},
    replica::{MAX_EXTRA_DELAY, Replica},
};
use crate::{
    clock::{Now, Timestamp},
    node::{Node, output::ConnectionId},
    store::EntryId,
    wire::{EffectsPart, Lead, OrderMessage, Position, Report, encode},
};

/// Followers that are all late, but not silent, are awaited for this long, so that this node can hand over.
const MAX_COMMON_DELAY: Duration = Duration::from_secs(5);

/// A primary hands over once all followers have been late for this long. With the two transits that a request and its
/// reply need anyway, that is about the time that it takes to replace a dead one.
const MAX_OWN_LATENESS: Duration = Duration::from_millis(400);

/// No request runs while this many bytes of effects and replies wait, or those for its own connection.
const MAX_BACKLOG_BYTES: usize = 4 << 20;

/// A push with effects, for a release without a primary, has this ID plus their sequence.
const FIRST_LEGACY_PUSH_ID: u64 = 1 << 60;

/// The connection on which a request arrived, or `None` for one of this node, and its ID there.
type Origin = (Option<ConnectionId>, RequestId);

#[derive(Debug, Default)]
pub(super) struct Primary {
    /// The position at which the term began, or `None` during the takeover.
    base: Option<Position>,
    takeover_deadline: Duration,
    /// The follower that has more effects than this node.
    source: Option<(u64, CatchUp)>,
    /// Set while members that may still answer reads are being dialed.
    dialing_since: Option<Duration>,
    next_dial_at: Duration,
    followers: BTreeMap<u64, Replica>,

    queue: VecDeque<(Origin, Request)>,
    queued_bytes: usize,
    /// The replies of the batch that is being executed, and whether each waits for the peers.
    executed: Vec<(Origin, Vec<u8>, bool)>,
    unacknowledged: VecDeque<Batch>,
    /// The latest parts of effects, which some followers have yet to be sent.
    log: VecDeque<LoggedPart>,
    backlog_bytes: usize,

    sequence: u64,
    /// When the acknowledgments of `sequence` are due.
    due_at: Duration,
    committed: u64,
    /// Requests wait until a follower has acknowledged this sequence, which proves that the term still holds.
    confirmation: u64,

    successor: Option<u64>,
    /// The delay of acknowledgments that another primary would not improve.
    usual_delay: Duration,
    late_since: Option<Duration>,
    /// Whether this node hands over because it is late. It then does not wait for acknowledgments.
    is_late: bool,
}

#[derive(Debug, Default)]
struct Batch {
    sequence: u64,
    replies: Vec<(Origin, Vec<u8>)>,
    writes: Vec<(EntryId, Timestamp)>,
    undo: Vec<Undo>,
}

#[derive(Debug)]
struct LoggedPart {
    part: Part,
    is_last: bool,
    written_at: Duration,
}

impl Node {
    /// Returns whether [`Node::execute_requests`] has anything to do.
    pub fn has_request(&self) -> bool {
        self.order.primary.as_ref().is_some_and(|primary| primary.next_request(self).is_some())
    }

    /// Executes a batch of requests, if this node is the primary. `execute` reads and writes as usual, at the time
    /// `now`, and returns the reply and whether it has time for another request. `keep_alive` is called during long
    /// work, and `clock` after it.
    pub fn execute_requests(
        &mut self,
        now: Now,
        mut execute: impl FnMut(&mut Self, &[u8]) -> (Vec<u8>, bool),
        keep_alive: &dyn Fn(),
        clock: impl Fn() -> Now,
    ) {
        self.advance_order_clock(now);
        self.expire_values(now);
        let mut has_time = true;
        while has_time && let Some((origin, request)) = self.with_primary(Primary::take_request).flatten() {
            self.order.effects.is_recording = true;
            let reply;
            (reply, has_time) = execute(self, &request.bytes);
            self.order.effects.is_recording = false;
            self.with_primary(|primary, _| {
                primary.backlog_bytes += reply.len();
                primary.executed.push((origin, reply, request.waits_for_peers));
            });
        }
        let now = clock();
        let effects = self.take_effects(now, keep_alive);
        self.advance_order_clock(now);
        self.with_primary(|primary, node| primary.finish_batch(node, now, effects));
        self.advance_order(now);
    }

    /// Returns `false` if the acknowledgment is that of an ordinary push.
    pub(in crate::node) fn handle_legacy_ack(&mut self, now: Now, id: ConnectionId, request_id: u64) -> bool {
        let Some(sequence) = request_id.checked_sub(FIRST_LEGACY_PUSH_ID) else { return false };
        self.with_primary(|primary, node| primary.acknowledge(node, now, id, sequence));
        true
    }
}

/// Execution.
impl Primary {
    pub(super) fn new(now: Now, awake: Duration, usual_delay: Duration) -> Self {
        let takeover_deadline = awake + MAX_CATCH_UP_WAIT;
        Self { takeover_deadline, dialing_since: Some(now.monotonic), usual_delay, ..Self::default() }
    }

    pub(super) fn advance(&mut self, node: &mut Node, now: Now) {
        self.dialing_since.take_if(|since| !node.dial_unconnected_members(now, *since));
        if self.base.is_none() && !self.take_over(node, now) {
            return;
        }
        if !self.queue.is_empty() || node.order.outbox.has_unsent() {
            self.ask_for_confirmation(node, now);
        }
        self.skip_late_followers(node, now);
        self.send_log(node, now);
        self.commit(node, now);
        self.hand_over_if_late(node, now);
        self.successor.take_if(|peer| !self.followers.contains_key(peer));
        if node.order.is_stopping {
            self.successor = self.best_successor();
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.base.is_none() || self.dialing_since.is_some() || !self.unacknowledged.is_empty()
    }

    pub(super) fn enqueue(
        &mut self,
        node: &mut Node,
        now: Now,
        (connection, id): (ConnectionId, RequestId),
        waits_for_peers: bool,
        bytes: Vec<u8>,
    ) {
        let follower = node.peer_on(connection).and_then(|peer| self.followers.get_mut(&peer));
        let Some(follower) = follower.filter(|follower| id.0 > follower.last_request_id) else { return };
        follower.last_request_id = id.0;
        if self.queued_bytes + bytes.len() > MAX_MESSAGE_BYTES {
            return node.send_order(now, connection, OrderMessage::Failure { id: id.0, has_run: false });
        }
        self.queued_bytes += bytes.len();
        let request = Request { bytes, waits_for_peers, queued_at: node.order.awake };
        self.queue.push_back(((Some(connection), id), request));
    }

    /// Picks the oldest request that may run, and returns its index in the queue, or `None` for this node's own.
    fn next_request(&self, node: &Node) -> Option<Option<usize>> {
        let is_ending = self.successor.is_some() || node.order.rival.is_some();
        if self.base.is_none() || is_ending || self.backlog_bytes >= MAX_BACKLOG_BYTES {
            return None;
        }
        let has_room =
            |id| node.connections.get(&id).is_none_or(|peer| peer.unsent_bytes < MAX_BACKLOG_BYTES);
        let remote = self.queue.iter().position(|((connection, _), _)| connection.is_none_or(has_room));
        let remote = remote.map(|index| (Some(index), &self.queue[index].1));
        let own = node.order.outbox.first_unsent().map(|request| (None, request));
        let (index, request) = remote.into_iter().chain(own).min_by_key(|(_, request)| request.queued_at)?;
        (!request.waits_for_peers || self.is_confirmed()).then_some(index)
    }

    fn take_request(&mut self, node: &mut Node) -> Option<(Origin, Request)> {
        match self.next_request(node)? {
            Some(index) => {
                self.queue.remove(index).inspect(|(_, request)| self.queued_bytes -= request.bytes.len())
            }
            None => node.order.outbox.pop_unsent().map(|(id, request)| ((None, id), request)),
        }
    }

    fn finish_batch(&mut self, node: &mut Node, now: Now, effects: EncodedEffects) {
        // A skipped follower needs something to acknowledge before it is awaited again.
        let is_from_skipped = |((connection, _), ..): &(Origin, _, _)| {
            let follower = connection.and_then(|id| self.followers.get(&node.peer_on(id)?));
            follower.is_some_and(|follower| !follower.is_awaited)
        };
        if !effects.parts.is_empty() || self.executed.iter().any(is_from_skipped) {
            self.append(node, now, effects.parts);
        }
        let mut undo = std::mem::take(&mut node.order.effects.undo);
        let mut replies = Vec::new();
        for (origin, reply, waits_for_peers) in std::mem::take(&mut self.executed) {
            if waits_for_peers {
                replies.push((origin, reply));
            } else {
                node.order.effects.discard(std::mem::take(&mut undo));
                self.reply(node, now, origin, self.sequence, reply);
            }
        }
        self.unacknowledged.push_back(Batch {
            sequence: self.sequence,
            replies,
            writes: effects.writes,
            undo,
        });
        // This finds the other side of a partition that has healed.
        if now.monotonic >= self.next_dial_at {
            self.next_dial_at = now.monotonic + PATIENCE;
            node.dial_unconnected_members(now, now.monotonic);
        }
    }

    fn commit(&mut self, node: &mut Node, now: Now) {
        if self.dialing_since.is_some() {
            return;
        }
        let slowest = self.awaited().map(|follower| (follower.acknowledged, follower.connection)).min();
        let previous = self.committed;
        self.committed = slowest.map_or(self.sequence, |(sequence, _)| sequence).max(previous);
        while let Some(batch) = self.unacknowledged.pop_front_if(|batch| batch.sequence <= self.committed) {
            if let Some((_, connection)) = slowest {
                node.record_acks(connection, &batch.writes);
            }
            node.order.effects.discard(batch.undo);
            for (origin, reply) in batch.replies {
                self.reply(node, now, origin, batch.sequence, reply);
            }
        }
        if self.committed > previous {
            let fastest = self.fastest_delay(node.order.awake);
            self.usual_delay = self.usual_delay.min(fastest);
            self.late_since.take_if(|_| fastest <= MAX_EXTRA_DELAY + 2 * self.usual_delay);
        }
    }

    fn reply(&mut self, node: &mut Node, now: Now, (connection, id): Origin, sequence: u64, reply: Vec<u8>) {
        self.backlog_bytes -= reply.len();
        let Some(connection) = connection else { return node.order.outbox.finish(id, Ok(reply)) };
        let bytes = node.send_fragments(now, connection, &reply);
        node.send_order(
            now,
            connection,
            OrderMessage::Reply { id: id.0, sequence, is_committed: true, bytes },
        );
    }
}

/// Replication.
impl Primary {
    /// Makes a follower of each connected peer that is none yet.
    pub(super) fn add_followers(&mut self, node: &mut Node, now: Now) {
        let connections = node
            .connections
            .iter()
            .filter_map(|(id, connection)| Some((connection.peer_boot_id?, *id, !connection.supports_order)));
        for (peer, id, is_legacy) in connections.collect::<Vec<_>>() {
            if !self.followers.contains_key(&peer) {
                let mut follower = Replica::new(id, is_legacy, self.sequence, !node.is_silent(peer));
                follower.expect(self.sequence, node.order.awake);
                self.followers.insert(peer, follower);
                self.send_lead(node, now, peer);
            }
        }
    }

    pub(super) fn remove_follower(&mut self, node: &mut Node, now: Now, id: ConnectionId) {
        let Some((_, lost)) = self.followers.extract_if(.., |_, follower| follower.connection == id).next()
        else {
            return;
        };
        if lost.is_awaited && !lost.report.is_some_and(|report| report.is_stopping) {
            self.dialing_since = Some(now.monotonic);
        }
        self.add_followers(node, now);
    }

    pub(super) fn connections(&self) -> impl Iterator<Item = ConnectionId> {
        self.followers.values().map(|follower| follower.connection)
    }

    pub(super) fn skipped_followers(&self) -> impl Iterator<Item = u64> {
        self.followers.iter().filter(|(_, follower)| !follower.is_awaited).map(|(peer, _)| *peer)
    }

    pub(super) fn handle_ping(&mut self, node: &mut Node, now: Now, id: ConnectionId) {
        if let Some(peer) = node.peer_on(id) {
            self.send_lead(node, now, peer);
        }
        // The ping announces a request, so the confirmation can overlap with its transit.
        self.ask_for_confirmation(node, now);
    }

    pub(super) fn handle_report(&mut self, node: &mut Node, now: Now, id: ConnectionId, report: Report) {
        let Some((peer, follower)) = self.follower_on(node, id) else { return };
        follower.report = Some(report);
        if node.has_diverged(report.position) && !std::mem::replace(&mut follower.has_diverged, true) {
            node.order.messages.has_gap = true;
            self.connections().for_each(|id| node.send_order(now, id, OrderMessage::MissedMessages));
        }
        match report.applied {
            Some(sequence) => self.acknowledge(node, now, id, sequence),
            None if self.base.is_some() => self.send_lead(node, now, peer),
            None => {}
        }
    }

    fn acknowledge(&mut self, node: &mut Node, now: Now, id: ConnectionId, sequence: u64) {
        let (latest, due_at) = (self.sequence, self.due_at);
        let max_delay = self.max_delay_for(node, now, id);
        let Some((peer, follower)) = self.follower_on(node, id) else { return };
        let returns = follower.acknowledge(node.order.awake, sequence.min(latest), max_delay);
        follower.expect(latest, due_at);
        if returns {
            self.send_lead(node, now, peer);
        }
    }

    fn skip_late_followers(&mut self, node: &mut Node, now: Now) {
        let awake = node.order.awake;
        let overdue = self
            .followers
            .iter()
            .filter(|(_, follower)| follower.is_awaited && follower.waited(awake) >= MAX_EXTRA_DELAY);
        for (peer, id) in overdue.map(|(peer, follower)| (*peer, follower.connection)).collect::<Vec<_>>() {
            let max_delay = self.max_delay_for(node, now, id);
            if self.followers.get_mut(&peer).is_some_and(|follower| follower.skip_if_late(awake, max_delay)) {
                self.send_lead(node, now, peer);
            }
        }
    }

    /// Returns the time after which the follower on `id` is late. If the others are as slow, this node is to blame.
    fn max_delay_for(&self, node: &Node, now: Now, id: ConnectionId) -> Duration {
        let awake = node.order.awake;
        let others = self.awaited().filter(|follower| follower.connection != id);
        let fastest =
            others.map(|follower| follower.delay.max(follower.waited(awake))).min().unwrap_or_default();
        let peer = node.peer_on(id);
        let mut connections = node.connections.values().filter(|connection| connection.peer_boot_id == peer);
        let is_heard = connections.any(|connection| now.monotonic < connection.last_received_at + PATIENCE);
        (MAX_EXTRA_DELAY + 2 * fastest).min(if is_heard { MAX_COMMON_DELAY } else { PATIENCE })
    }

    pub(super) fn require_confirmation(&mut self) {
        #[cfg(test)]
        if crate::simulation::Invariant::PausedPrimaryConfirmsTerm.is_broken() {
            return;
        }
        self.confirmation = self.sequence + 1;
    }

    /// Stops waiting for a peer in a higher term. Returns `false` if this node has been replaced instead.
    pub(super) fn carry_on_without(&mut self, node: &Node, id: ConnectionId) -> bool {
        let follower = node.peer_on(id).and_then(|peer| self.followers.get_mut(&peer));
        let has_deserted =
            follower.is_some_and(|peer| std::mem::take(&mut peer.is_awaited) && peer.report.is_some());
        self.base.is_some() && self.is_confirmed() && !has_deserted
    }

    fn ask_for_confirmation(&mut self, node: &mut Node, now: Now) {
        if self.base.is_some() && self.sequence < self.confirmation {
            self.append_empty_batch(node, now);
        }
    }

    fn append_empty_batch(&mut self, node: &mut Node, now: Now) {
        self.append(node, now, Vec::new());
        self.unacknowledged.push_back(Batch { sequence: self.sequence, ..Batch::default() });
    }

    fn is_confirmed(&self) -> bool {
        let confirms = |follower: &Replica| !follower.is_legacy && follower.acknowledged >= self.confirmation;
        self.committed >= self.confirmation || self.followers.values().any(confirms)
    }

    /// Appends the parts of a batch to the log, or an empty part if it has none.
    fn append(&mut self, node: &mut Node, now: Now, mut parts: Vec<Part>) {
        if parts.is_empty() {
            parts.push(Part::without_entries(Vec::new()));
        }
        let bytes = parts.iter().map(Part::size).sum();
        let count = parts.len();
        self.log.extend(parts.into_iter().enumerate().map(|(index, part)| LoggedPart {
            part,
            is_last: index + 1 == count,
            written_at: now.monotonic,
        }));
        self.backlog_bytes += bytes;
        self.sequence += count as u64;
        self.due_at = self.due_at.max(node.order.awake + time_to_apply(bytes));
        node.order.position.sequence = self.sequence;
        self.followers.values_mut().for_each(|follower| follower.expect(self.sequence, self.due_at));
        self.send_log(node, now);
    }

    /// Sends each follower as much of the log as its connection takes. A skipped one that cannot keep up gets a gap.
    fn send_log(&mut self, node: &mut Node, now: Now) {
        if self.log.is_empty() {
            return;
        }
        let before_log = self.sequence - self.log.len() as u64;
        for follower in self.followers.values_mut() {
            let id = follower.connection;
            while node.connections.get(&id).is_some_and(|connection| connection.is_writable())
                && let Some(logged) = self.log.get(follower.sent.saturating_sub(before_log) as usize)
            {
                follower.sent = follower.sent.max(before_log) + 1;
                let LoggedPart { part: Part { ref entries, ref message, ref removed }, is_last, written_at } =
                    *logged;
                if follower.is_legacy {
                    let push_id = FIRST_LEGACY_PUSH_ID + follower.sent;
                    let frame = encode::build_encoded_push_frame(node.clock.read(now), push_id, entries);
                    node.send(id, frame);
                } else {
                    let written_at_millis = written_at.as_millis() as u64;
                    let part = EffectsPart {
                        sequence: follower.sent,
                        is_last,
                        written_at_millis,
                        entries,
                        message,
                        removed,
                    };
                    node.send_order(now, id, OrderMessage::Effects(part));
                }
            }
        }
        let sent_to_all = self.awaited().map(|follower| follower.sent).min().unwrap_or(self.sequence);
        let sent = self.log.drain(..sent_to_all.saturating_sub(before_log) as usize);
        self.backlog_bytes -= sent.map(|logged| logged.part.size()).sum::<usize>();
    }

    fn send_lead(&self, node: &mut Node, now: Now, peer: u64) {
        if let Some(&Replica { connection, sent, is_awaited, .. }) = self.followers.get(&peer) {
            let lead = Lead { base: self.base, sent, latest: self.sequence, is_awaited };
            node.send_order(now, connection, OrderMessage::Lead(lead));
        }
    }

    fn follower_on(&mut self, node: &Node, id: ConnectionId) -> Option<(u64, &mut Replica)> {
        let peer = node.peer_on(id)?;
        Some((peer, self.followers.get_mut(&peer).filter(|follower| follower.connection == id)?))
    }

    fn awaited(&self) -> impl Iterator<Item = &Replica> {
        self.followers.values().filter(|follower| follower.is_awaited)
    }
}

/// The start and the end of a term.
impl Primary {
    /// Fetches what the most advanced follower has, once all have joined. Returns whether the term has begun.
    fn take_over(&mut self, node: &mut Node, now: Now) -> bool {
        let mut is_pending = self.dialing_since.is_some();
        let source = self.source.map(|(peer, _)| peer);
        for (peer, follower) in self.followers.iter_mut().filter(|(_, follower)| !follower.is_legacy) {
            if follower.report.is_none() || source == Some(*peer) {
                node.ping(now, follower.connection);
                follower.is_awaited &= !node.is_silent(*peer);
                is_pending |= follower.report.is_none() && follower.is_awaited;
            }
        }
        if is_pending {
            return false;
        }
        let reports = self.followers.iter().filter(|(_, follower)| follower.is_awaited);
        let ranks = reports.filter_map(|(peer, follower)| {
            Some((
                follower.report.map(|report| (report.is_synced, report.position))?,
                *peer,
                follower.connection,
            ))
        });
        let ahead = ranks.max().filter(|(rank, ..)| *rank > (node.startup.is_synced(), node.order.position));
        #[cfg(test)]
        let ahead = ahead.filter(|_| !crate::simulation::Invariant::SuccessorCollectsEffects.is_broken());
        if let Some(((_, position), peer, id)) = ahead {
            self.source.take_if(|(source, _)| *source != peer);
            let (_, catch_up) = self.source.get_or_insert_with(|| (peer, CatchUp::new(node, now)));
            node.order.messages.has_gap = true;
            if catch_up.advance(node, now, id) {
                node.order.position = position;
            } else if node.order.awake < self.takeover_deadline {
                return false;
            }
        }
        let order = &mut node.order;
        self.base = Some(std::mem::replace(&mut order.position, Position { term: order.term, sequence: 0 }));
        order.base = self.base;
        self.confirmation = 0;
        (order.is_skipped, order.torn_before, order.needed_until) = (false, None, Duration::ZERO);
        self.followers.keys().for_each(|peer| self.send_lead(node, now, *peer));
        true
    }

    /// Chooses a successor if even the fastest of several followers has been late for a while. A primary that hears none
    /// of them is cut off instead, and carries on alone.
    fn hand_over_if_late(&mut self, node: &mut Node, now: Now) {
        let awake = node.order.awake;
        let waited = self.awaited().map(|follower| follower.waited(awake)).min().unwrap_or_default();
        if self.is_late || waited <= MAX_EXTRA_DELAY + 2 * self.usual_delay || self.awaited().count() < 2 {
            return;
        }
        let late_since = *self.late_since.get_or_insert(awake - waited);
        let is_heard = self
            .awaited()
            .filter_map(|follower| node.connections.get(&follower.connection))
            .any(|peer| now.monotonic <= peer.last_received_at + PING_INTERVAL + TICK_INTERVAL);
        if is_heard
            && awake >= late_since + MAX_OWN_LATENESS
            && let Some(successor) = self.best_successor()
        {
            (self.successor, self.is_late) = (Some(successor), true);
            // A term that begins with this batch has begun after every request that this node has executed.
            self.append_empty_batch(node, now);
        }
    }

    fn fastest_delay(&self, awake: Duration) -> Duration {
        self.awaited().map(|follower| follower.delay.max(follower.waited(awake))).min().unwrap_or_default()
    }

    /// Spares the takeover the round trip to a predecessor that has handed over because it was late.
    pub(super) fn skip_late_predecessor(&mut self, peer: u64) {
        if let Some(predecessor) = self.followers.get_mut(&peer) {
            predecessor.is_awaited &= self.usual_delay <= MAX_EXTRA_DELAY;
        }
    }

    pub(super) fn hand_over_on(&mut self, id: ConnectionId) {
        let pleading = self.followers.iter().find(|(_, follower)| follower.connection == id);
        self.successor = pleading.map(|(peer, _)| *peer).or(self.successor);
    }

    pub(super) fn best_successor(&self) -> Option<u64> {
        let candidates = self.followers.iter().filter_map(|(peer, follower)| {
            let report = follower.report.filter(|report| report.is_synced && !report.is_stopping)?;
            follower.is_awaited.then_some((
                report.applied != Some(report.position.sequence),
                follower.delay,
                *peer,
            ))
        });
        candidates.min().map(|(.., peer)| peer)
    }

    pub(super) fn due_successor(&self) -> Option<u64> {
        self.successor.filter(|_| !self.is_waiting() || self.is_late && self.log.is_empty())
    }

    /// Ends the term. The next primary may lack what the followers have not acknowledged.
    pub(super) fn resign(mut self, node: &mut Node, now: Now, successor: Option<u64>) {
        let end = Position { term: node.order.term, sequence: self.sequence };
        let committed = Position { sequence: self.committed, ..end };
        let mut undo = Vec::new();
        for batch in std::mem::take(&mut self.unacknowledged) {
            undo.extend(batch.undo);
            for ((connection, id), reply) in batch.replies {
                match (connection, successor) {
                    (Some(peer), Some(_)) => {
                        let bytes = node.send_fragments(now, peer, &reply);
                        let reply = OrderMessage::Reply {
                            id: id.0,
                            sequence: end.sequence,
                            is_committed: false,
                            bytes,
                        };
                        node.send_order(now, peer, reply);
                    }
                    (Some(peer), None) => {
                        node.send_order(now, peer, OrderMessage::Failure { id: id.0, has_run: true })
                    }
                    (None, Some(_)) => node.hold_uncommitted_reply(id, end, reply),
                    (None, None) => node.fail_request(id, node.order.term, true),
                }
            }
        }
        node.order.handover = Some(Handover { successor, committed, end, undo });
        node.settle_handover();
        let fastest = self.fastest_delay(node.order.awake);
        for (peer, follower) in &self.followers {
            let is_to_successor = successor == Some(*peer);
            let message = OrderMessage::Resign { is_to_successor, delay_millis: fastest.as_millis() as u64 };
            node.send_order(now, follower.connection, message);
        }
    }
}
