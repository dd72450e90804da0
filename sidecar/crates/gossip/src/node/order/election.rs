//! Finds the primary, or replaces it. An idle group sends nothing, so a primary is only missed by a node that has a
//! request for it.
//!
//! Such a node first holds a *survey*, which binds nobody, like the pre-vote of Raft. It starts a term only if no
//! peer hears a primary, so that a node that is new or slow displaces none.

use std::{collections::BTreeMap, time::Duration};

use super::{PATIENCE, PING_INTERVAL, primary::Primary};
use crate::{
    clock::Now,
    node::{Node, output::ConnectionId},
    wire::{OrderMessage, Position, Report, Term},
};

/// A follower vouches for a primary that it has heard within this time.
const MAX_VOUCHED_SILENCE: Duration = Duration::from_millis(750);

/// The round trip time that extends [`PATIENCE`] counts up to this.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);

/// How long a node that stops stays for its successor.
const MAX_HANDOVER_WAIT: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Survey {
    started_at: Duration,
    /// Whether the peer on each connection hears a primary.
    answers: BTreeMap<ConnectionId, bool>,
    pleaded_at: Duration,
}

impl Node {
    pub(super) fn advance_survey(&mut self, now: Now) {
        let order = &mut self.order;
        if order.primary.is_some() || order.following.is_some() || !order.outbox.needs_primary() {
            order.survey = None;
            return;
        }
        if order.awake < order.survey_after {
            return;
        }
        let fresh = Survey { started_at: now.monotonic, answers: BTreeMap::new(), pleaded_at: order.awake };
        let mut survey = order.survey.take().unwrap_or(fresh);
        let mut is_pending = self.dial_unconnected_members(now, survey.started_at);
        let mut witness = None;
        let capable = self.connections.iter().filter(|(_, connection)| connection.supports_order);
        for id in capable.map(|(id, _)| *id).collect::<Vec<_>>() {
            let answer = survey.answers.get(&id).copied();
            if answer == Some(false) || self.peer_on(id).is_some_and(|peer| self.is_silent(peer)) {
                continue;
            }
            is_pending = true;
            self.ping(now, id);
            witness = witness.or(answer.map(|_| id));
        }
        if !is_pending {
            return self.start_term(now, Duration::ZERO);
        }
        if let Some(id) = witness.filter(|_| self.order.awake >= survey.pleaded_at + PATIENCE) {
            survey.pleaded_at = self.order.awake;
            self.send_order(now, id, OrderMessage::Stranded);
        }
        self.order.survey = Some(survey);
    }

    /// Dials the members that have no connection. Returns whether one of them may still answer.
    pub(super) fn dial_unconnected_members(&mut self, now: Now, since: Duration) -> bool {
        let peers: Vec<u64> = self.connections.values().filter_map(|peer| peer.peer_boot_id).collect();
        let progress = self.dial_other_members(now, since, Some(PATIENCE), |peer| peers.contains(&peer));
        progress.pending > 0 && now.monotonic < since + 2 * PATIENCE
    }

    pub(super) fn ping(&mut self, now: Now, id: ConnectionId) {
        let awake = self.order.awake;
        let Some(connection) = self.connections.get_mut(&id) else { return };
        // Further pings show a late primary that it is not cut off.
        if awake >= connection.next_ping_at {
            connection.unanswered_since.get_or_insert(awake);
            connection.next_ping_at = awake + PING_INTERVAL;
            self.send_order(now, id, OrderMessage::Ping { sent_at_millis: awake.as_millis() as u64 });
        }
    }

    /// Returns whether a peer has sent nothing for too long after a ping.
    pub(super) fn is_silent(&self, peer: u64) -> bool {
        let connections = || self.connections.values().filter(|other| other.peer_boot_id == Some(peer));
        let is_overdue = connections().any(|connection| {
            let deadline = connection.unanswered_since.map(|since| since + PATIENCE + connection.round_trip);
            deadline.is_some_and(|deadline| self.order.awake >= deadline)
        });
        is_overdue
            && connections()
                .all(|connection| self.order.last_event_at >= connection.last_received_at + PATIENCE)
    }

    pub(super) fn record_answer(&mut self, id: ConnectionId, report: &Report) {
        if let Some((sent_at, connection)) = report.ping_sent_at_millis.zip(self.connections.get_mut(&id)) {
            let round_trip = self.order.awake.saturating_sub(Duration::from_millis(sent_at));
            connection.round_trip = round_trip.min(MAX_ROUND_TRIP);
        }
        if let Some(survey) = &mut self.order.survey {
            survey.answers.insert(id, report.hears_primary);
        }
    }

    pub(super) fn hears_primary(&self, now: Now) -> bool {
        let followed = self.order.following.as_ref();
        let connection = followed.and_then(|following| self.connections.get(&following.connection));
        self.order.primary.is_some()
            || connection
                .is_some_and(|primary| now.monotonic < primary.last_received_at + MAX_VOUCHED_SILENCE)
    }

    /// Makes this node the primary. `usual_delay` is how late the followers of its predecessor were.
    fn start_term(&mut self, now: Now, usual_delay: Duration) {
        self.enter_term(Term { number: self.order.term.number + 1, primary: self.settings.boot_id });
        self.order.primary = Some(Box::new(Primary::new(now, self.order.awake, usual_delay)));
        self.with_primary(|primary, node| primary.add_followers(node, now));
    }

    /// Ends this node's part in the current term, because it has heard of a higher one.
    pub(super) fn adopt_term(&mut self, now: Now, term: Term) {
        if let Some(primary) = self.order.primary.take() {
            primary.resign(self, now, None);
        }
        self.enter_term(term);
        // Peers that the new primary cannot reach must stop answering reads too.
        self.broadcast_report(now);
    }

    fn enter_term(&mut self, term: Term) {
        self.connections.values_mut().for_each(|connection| connection.subscriptions.clear());
        let order = &mut self.order;
        order.term = term;
        order.base = None;
        order.required = Position { term, sequence: 0 };
        order.survey = None;
        order.rival.take_if(|(rival, _)| *rival <= term);
        // The new primary dials all members, but a node that has just started may have missed that.
        if order.following.take().is_some() {
            order.survey_after = order.awake + PING_INTERVAL;
        }
    }

    pub(super) fn hand_over_if_due(&mut self, now: Now) {
        let Some(successor) = self.order.primary.as_ref().and_then(|primary| primary.due_successor()) else {
            return;
        };
        if let Some(primary) = self.order.primary.take() {
            primary.resign(self, now, Some(successor));
        }
        // The successor may reply without waiting for this node.
        self.order.is_skipped = true;
        self.order.survey_after = self.order.awake + PATIENCE;
        self.order.needed_until = self.order.awake + MAX_HANDOVER_WAIT;
    }

    pub(super) fn handle_resignation(&mut self, now: Now, is_successor: bool, usual_delay: Duration) {
        self.order.following = None;
        self.order.survey_after = self.order.awake + PING_INTERVAL;
        if is_successor && self.order.rival.is_none() {
            let predecessor = self.order.term.primary;
            self.start_term(now, usual_delay);
            self.with_primary(|primary, _| primary.skip_late_predecessor(predecessor));
        }
    }

    /// Passes a plea on to the primary, which hands over to the follower that the stranded node can reach.
    pub(super) fn handle_stranded(&mut self, now: Now, id: ConnectionId) {
        if let Some(following) = &self.order.following {
            self.send_order(now, following.connection, OrderMessage::Stranded);
        } else if let Some(primary) = &mut self.order.primary {
            primary.hand_over_on(id);
        }
    }

    /// Makes a primary hand over, and keeps this node from being chosen as a successor.
    pub(in crate::node) fn stop_leading(&mut self, now: Now) {
        self.order.is_stopping = true;
        if self.order.term != Term::default() {
            self.broadcast_report(now);
        }
        self.advance_order(now);
    }

    /// Resigns, and forgets the submitted requests. Call this before the node is set aside.
    pub fn leave_order(&mut self, now: Now) {
        if let Some(primary) = self.order.primary.take() {
            primary.resign(self, now, None);
        }
        self.order.outbox.clear();
    }

    /// Returns whether a successor has yet to take over from this node.
    pub(in crate::node) fn is_succession_pending(&self) -> bool {
        self.order.awake < self.order.needed_until
            || self.order.primary.as_ref().is_some_and(|primary| primary.best_successor().is_some())
    }
}
