//! What the primary knows about one follower, and whether it waits for it.

use std::time::Duration;

use super::PATIENCE;
use crate::{node::output::ConnectionId, wire::Report};

/// An acknowledgment is late if it takes this much longer than twice the time of the fastest other follower.
pub(super) const MAX_EXTRA_DELAY: Duration = Duration::from_millis(150);

/// A follower that is skipped again and again stays out twice as long each time, up to this.
const MAX_PROBATION: Duration = Duration::from_secs(16);

#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) connection: ConnectionId,
    /// Whether its release has no primary. It then gets the effects as pushes.
    pub(super) is_legacy: bool,
    pub(super) report: Option<Report>,
    /// Whether it has joined with effects that the term lacked.
    pub(super) has_diverged: bool,
    pub(super) sent: u64,
    pub(super) acknowledged: u64,
    pub(super) last_request_id: u64,
    pub(super) is_awaited: bool,
    /// How long its last timed acknowledgment took.
    pub(super) delay: Duration,
    /// The sequence whose acknowledgment is being timed, and when it became due.
    timed: Option<(u64, Duration)>,
    /// The time that its recent late acknowledgments have cost.
    debt: Duration,
    probation: Duration,
    skipped_until: Duration,
    /// What it had been sent when it was skipped. Acknowledging more shows that it knows.
    skipped_after: u64,
}

impl Replica {
    pub(super) fn new(connection: ConnectionId, is_legacy: bool, sent: u64, is_awaited: bool) -> Self {
        let acknowledged = if is_legacy { sent } else { 0 };
        Self { connection, is_legacy, sent, acknowledged, is_awaited, skipped_after: sent, ..Self::default() }
    }

    /// Starts timing the acknowledgment of `sequence`, unless an earlier one is outstanding.
    pub(super) fn expect(&mut self, sequence: u64, due_at: Duration) {
        if self.acknowledged < sequence {
            self.timed.get_or_insert((sequence, due_at));
        }
    }

    /// Records an acknowledgment. Returns whether the follower is awaited again because of it.
    pub(super) fn acknowledge(&mut self, awake: Duration, sequence: u64, max_delay: Duration) -> bool {
        self.acknowledged = self.acknowledged.max(sequence);
        let Some((_, due_at)) = self.timed.take_if(|(timed, _)| *timed <= sequence) else { return false };
        self.delay = awake.saturating_sub(due_at);
        let is_prompt = self.delay <= max_delay;
        self.debt = if is_prompt { self.debt / 2 } else { (self.debt + self.delay).min(PATIENCE) };
        let returns =
            is_prompt && !self.is_awaited && awake >= self.skipped_until && sequence > self.skipped_after;
        self.is_awaited |= returns;
        returns
    }

    /// Returns how long the acknowledgment that is being timed has been due.
    pub(super) fn waited(&self, awake: Duration) -> Duration {
        self.timed.map_or(Duration::ZERO, |(_, due_at)| awake.saturating_sub(due_at))
    }

    /// Stops waiting for a follower that has cost too much time. Returns whether that has just happened.
    pub(super) fn skip_if_late(&mut self, awake: Duration, max_delay: Duration) -> bool {
        let waited = self.waited(awake);
        let is_skipped = self.is_awaited && waited >= max_delay && self.debt + waited >= PATIENCE;
        if is_skipped {
            self.is_awaited = false;
            self.skipped_after = self.sent;
            self.skipped_until = awake + self.probation;
            self.probation = (2 * self.probation).clamp(PATIENCE, MAX_PROBATION);
        }
        is_skipped
    }
}
