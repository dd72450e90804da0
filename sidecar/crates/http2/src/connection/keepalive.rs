//! Keepalive pings that detect a dead peer.

use std::time::{Duration, Instant};

use super::{Connection, NO_DEADLINE};
use crate::{
    budget::Micros,
    error::{PeerLimit, Result},
    frame,
};

const KEEPALIVE_PING_PAYLOAD: [u8; 8] = *b"alive?  ";
/// A ping is a keepalive if the peer has been sent nothing for this long. Earlier ones measure the bandwidth.
const MIN_KEEPALIVE_SILENCE: Micros = 500_000;
const MAX_HELD_PINGS: usize = 16;

/// Pings a peer that has been silent for `interval` while streams are open, and closes the connection if the
/// peer stays silent for `timeout` after that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    pub interval: Duration,
    pub timeout: Duration,
}

#[derive(Debug, Default)]
pub(super) struct KeepaliveState {
    last_input_at: Micros,
    /// When the unanswered ping was sent. Any input counts as an answer.
    pub(super) ping_sent_at: Option<Micros>,
    pub(super) last_output_at: Micros,
    /// The peer's unanswered keepalive pings, or `None` if all pings are answered at once.
    pub(super) held_pings: Option<Vec<[u8; 8]>>,
}

impl KeepaliveState {
    pub(super) fn record_input(&mut self, now: Micros) {
        self.last_input_at = now;
        self.ping_sent_at = None;
    }

    pub(super) fn answer_or_hold(&mut self, payload: [u8; 8], now: Micros, output: &mut Vec<u8>) {
        let is_keepalive = now >= self.last_output_at + MIN_KEEPALIVE_SILENCE;
        match &mut self.held_pings {
            Some(held) if is_keepalive && held.len() < MAX_HELD_PINGS => held.push(payload),
            _ => write_ack(payload, output),
        }
    }

    pub(super) fn answer_held_pings(&mut self, output: &mut Vec<u8>) {
        self.held_pings.iter_mut().flat_map(std::mem::take).for_each(|payload| write_ack(payload, output));
    }

    /// Implements [`Connection::probe_liveness`](super::Connection::probe_liveness). If a ping is due, it is
    /// appended to `output`.
    pub(super) fn probe_liveness(&mut self, now: Micros, period: Duration, output: &mut Vec<u8>) -> bool {
        let period = to_micros(period);
        if let Some(sent) = self.ping_sent_at {
            return now < sent + period;
        }
        if now >= self.last_input_at + period {
            self.send_ping(now, output);
        }
        true
    }

    /// Runs the [`Keepalive`] timer and returns its next deadline.
    pub(super) fn run_keepalive(
        &mut self,
        now: Micros,
        keepalive: Option<Keepalive>,
        has_streams: bool,
        output: &mut Vec<u8>,
    ) -> Result<Micros> {
        let Some(keepalive) = keepalive else { return Ok(NO_DEADLINE) };
        let interval = to_micros(keepalive.interval);
        if self.ping_sent_at.is_none() {
            let ping_at = self.last_input_at + interval;
            if now < ping_at {
                return Ok(ping_at);
            }
            if has_streams {
                self.send_ping(now, output);
            }
        }
        let deadline = self.ping_sent_at.map_or(NO_DEADLINE, |sent| sent + to_micros(keepalive.timeout));
        (now < deadline).ok_or(PeerLimit::PingTimeout)?;
        Ok(deadline.min(now + interval))
    }

    fn send_ping(&mut self, now: Micros, output: &mut Vec<u8>) {
        self.ping_sent_at = Some(now);
        frame::write_header(output, KEEPALIVE_PING_PAYLOAD.len(), frame::PING, 0, 0);
        output.extend_from_slice(&KEEPALIVE_PING_PAYLOAD);
    }
}

fn write_ack(payload: [u8; 8], output: &mut Vec<u8>) {
    frame::write_header(output, payload.len(), frame::PING, frame::ACK, 0);
    output.extend_from_slice(&payload);
}

fn to_micros(duration: Duration) -> Micros {
    duration.as_micros().min(u128::from(NO_DEADLINE / 2)) as Micros
}

impl Connection {
    /// Pings the peer if it has been silent for `period`. Returns `false` once a ping has gone unanswered for
    /// another `period`.
    ///
    /// Pings are at least `period` apart no matter how many streams call this, because gRPC servers
    /// disconnect clients that ping too often.
    pub fn probe_liveness(&mut self, now: Instant, period: Duration) -> bool {
        self.set_time(now);
        self.keepalive.probe_liveness(self.now, period, &mut self.output)
    }

    /// Returns `true` if the peer has been silent since the latest ping.
    pub fn has_unanswered_ping(&self) -> bool {
        self.keepalive.ping_sent_at.is_some()
    }

    /// Leaves the peer's keepalive pings to [`Self::answer_held_pings`], so that a proxy can ask its server first.
    pub fn hold_keepalive_pings(&mut self) {
        self.keepalive.held_pings = Some(Vec::new());
    }

    pub fn has_held_pings(&self) -> bool {
        matches!(&self.keepalive.held_pings, Some(held) if !held.is_empty())
    }

    pub fn answer_held_pings(&mut self) {
        self.keepalive.answer_held_pings(&mut self.output);
    }

    pub(super) fn run_keepalive(&mut self) -> Result<Micros> {
        self.keepalive.run_keepalive(
            self.now,
            self.settings.keepalive,
            self.streams.len() > 0,
            &mut self.output,
        )
    }
}
