//! Decides the outcomes of a session's datagrams by counting their replies. Does no I/O.
//!
//! A missing reply is a failure only in a protocol that has one reply per request, such as DNS.

use std::{mem, time::Duration};

use crds::diagnosis::Outcome;
use sidecar_net::ReplyHistory;
use tokio::time::Instant;

/// A datagram is unanswered after one to two such periods.
const PERIOD: Duration = Duration::from_secs(3);
/// After this many complete exchanges in a row, a session expects a reply to every datagram.
const MIN_EXCHANGES: u8 = 3;
/// A session that loses replies from its start completes few exchanges. It expects replies while it has had more than
/// this many for each missing one. A protocol that acknowledges every second datagram, as QUIC does, has one.
const REPLIES_PER_MISSING: u64 = 2;

#[derive(Debug, Default)]
pub(super) struct ReplyCounter {
    period_end: Option<Instant>,
    /// The datagrams that have no outcome yet, and the fewest that there were during the period.
    pending: u64,
    min_pending: u64,
    /// Unanswered datagrams, whose replies may still come.
    overdue: u64,
    /// The datagrams that have had a reply in time.
    answered: u64,
    exchanges: u8,
    has_reply: bool,
    /// Whether the server has sent more than replies, as in QUIC or a media stream.
    is_stream: bool,
}

impl ReplyCounter {
    pub(super) fn record_requests(&mut self, count: u64, now: Instant) {
        self.pending += count;
        if self.period_end.is_none() {
            (self.period_end, self.min_pending) = (Some(now + PERIOD), self.pending);
        }
    }

    /// Returns the number of datagrams that these replies answer.
    pub(super) fn record_replies(&mut self, count: u64, history: &ReplyHistory) -> u64 {
        let answered = count.min(self.pending);
        self.is_stream |= count > self.pending + self.overdue;
        self.overdue = self.overdue.saturating_sub(count - answered);
        self.pending -= answered;
        self.answered += answered;
        self.min_pending = self.min_pending.min(self.pending);
        self.has_reply = true;
        if self.pending == 0 {
            if self.exchanges == 0 && self.overdue == 0 {
                history.record_reply(true);
            }
            self.exchanges = self.exchanges.saturating_add(1);
        }
        answered
    }

    /// Returns the outcome and the number of the datagrams that have gone unanswered, if a period has ended.
    pub(super) fn expire(&mut self, history: &ReplyHistory, now: Instant) -> Option<(Outcome, u64)> {
        self.period_end.take_if(|end| *end <= now)?;
        let count = mem::take(&mut self.min_pending);
        self.pending -= count;
        self.overdue += count;
        if self.pending > 0 {
            self.record_requests(0, now);
        }
        if count > 0 && self.exchanges < MIN_EXCHANGES {
            self.exchanges = 0;
        }
        let is_due = match self.has_reply {
            true => self.has_one_reply_per_request(),
            false => history.is_reply_due(true),
        };
        (count > 0).then_some((if is_due { Outcome::Abandoned } else { Outcome::Success }, count))
    }

    fn has_one_reply_per_request(&self) -> bool {
        let is_mostly_answered = self.answered > REPLIES_PER_MISSING * (self.pending + self.overdue);
        !self.is_stream && (self.exchanges >= MIN_EXCHANGES || is_mostly_answered)
    }

    /// Returns `true` if the client has got nothing yet. Otherwise, its last datagram may be an acknowledgment,
    /// so only a further one is a reason to call [`Self::expire`].
    pub(super) fn awaits_first_reply(&self) -> bool {
        self.pending > 0 && !self.has_reply
    }

    /// Removes a datagram that the backend's host has rejected.
    pub(super) fn record_rejection(&mut self) {
        self.pending = self.pending.saturating_sub(1);
        self.min_pending = self.min_pending.min(self.pending);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `rate` datagrams per second, and returns the failures. Each digit is the number of replies that follow.
    fn play(replies: &str, rate: u32, history: &ReplyHistory) -> u64 {
        let mut counter = ReplyCounter::default();
        let mut now = Instant::now();
        let mut failures = 0;
        for count in replies.bytes().map(|digit| u64::from(digit - b'0')) {
            if let Some((Outcome::Abandoned, count)) = counter.expire(history, now) {
                failures += count;
            }
            counter.record_requests(1, now);
            if count > 0 {
                counter.record_replies(count, history);
            }
            now += Duration::from_secs(1) / rate;
        }
        failures
    }

    #[test]
    fn only_replies_that_are_due_are_missed() {
        for (name, earlier, replies, expected) in [
            ("one-way", "0000", "0000000000", 0),
            ("occasional reports", "00001", "000010000100001", 0),
            ("stream", "1", "131111000000000", 0),
            ("slow replies", "1", "111003003003", 0),
            ("two losses", "1", "11101101111111111", 2),
            ("hung for a new client", "1", "0000", 1),
            ("hung during a session", "", "1110000000000", 6),
        ] {
            let history = ReplyHistory::default();
            play(earlier, 1, &history);
            assert_eq!(play(replies, 1, &history), expected, "{name}");
        }
    }

    /// Returns the replies to `count` datagrams. The first has none, and neither has `percent` of all.
    fn generate_replies(count: u32, percent: u32, rng: &mut fastrand::Rng) -> String {
        let mut digits: Vec<_> =
            (0..count).map(|n| if n * percent % 100 < percent { '0' } else { '1' }).collect();
        digits[1..].chunks_mut(10).for_each(|digits| rng.shuffle(digits));
        String::from_iter(digits)
    }

    #[test]
    fn losses_count_from_the_start_of_a_session() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (rate, percent) = (rng.choice([1, 2, 5, 20, 200]).unwrap(), rng.u32(10..=25));
            let replies = generate_replies(60 * rate, percent, &mut rng);
            let losses = replies.matches('0').count() as u64;
            let failures = play(&replies, rate, &ReplyHistory::default());
            assert!((losses / 2..=losses).contains(&failures), "seed {seed}: {failures} of {losses} losses");
        }
    }

    #[test]
    fn acknowledgments_of_an_upload_are_not_replies() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (rate, percent) = (rng.choice([20, 200]).unwrap(), rng.u32(40..=95));
            let replies = generate_replies(60 * rate, percent, &mut rng);
            assert_eq!(play(&replies, rate, &ReplyHistory::default()), 0, "seed {seed}");
        }
    }
}
