//! Remembers an origin's pace, and decides into how many pieces a range is split. Performs no I/O.
//!
//! S3 limits the rate of each connection and not their sum, so pieces arrive sooner than one response. Each piece is a
//! billed request, so splitting goes on only while it is measured to save time.

#[cfg(test)]
mod tests;

use std::{
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

const MIN_PIECE_BYTES: u64 = 2 << 20;
const MAX_PIECES: u64 = 8;
pub(crate) const MIN_SPLIT_BYTES: u64 = 2 * MIN_PIECE_BYTES;
/// A longer range is read ahead in a growing window instead.
const MAX_SPLIT_BYTES: u64 = 64 << 20;
/// The limit on a range that may reach the object's end, until a client has been seen to read one to its end.
const MAX_UNPROVEN_BYTES: u64 = 16 << 20;
/// After a client has hung up, this many ranges must be read to their end before the next is split.
const READS_AFTER_HANG_UP: u32 = 2;

/// An origin that answers sooner is nearby, and one connection fills the link to it.
const MIN_LATENCY: Duration = Duration::from_millis(10);

/// One connection is first measured after this many splits, because that costs as much time as a split saves.
const SPLITS_BEFORE_MEASURING: usize = 3;
/// A measurement of one connection is renewed after this time.
const RATE_LIFETIME: Duration = Duration::from_secs(300);

/// A split pays if it takes at most this share of the time of one response.
const MAX_TIME_SHARE: f64 = 0.8;
/// Each split that pays earns a point, and each other loses one. Splitting stops at none.
const MAX_POINTS: u32 = 3;
/// Once it has stopped, one in this many ranges finds out whether it pays again.
const TRIAL_INTERVAL: u32 = 64;
const THROTTLING_PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct OriginPace(Mutex<State>);

#[derive(Default)]
struct State {
    /// The time to the first byte. It follows a faster response at once, and a slower one gradually.
    latency: Duration,
    bytes_per_second: Option<f64>,
    /// When the last range was left whole, and so could measure one connection.
    measured_at: Option<Instant>,
    /// The bytes and seconds of the splits before the first measurement, which then judges them.
    unjudged_splits: Vec<(u64, f64)>,
    has_complete_read: bool,
    reads_until_trusted: u32,
    lost_points: u32,
    skipped_ranges: u32,
    throttled_at: Option<Instant>,
}

/// Measures a range of which all bytes come from the origin.
pub(crate) struct RangeTiming {
    pace: Arc<OriginPace>,
    started_at: Instant,
    bytes: u64,
    is_split: bool,
}

impl OriginPace {
    /// Records the time to the first byte of a read.
    pub(crate) fn record_latency(&self, latency: Duration) {
        let usual = &mut self.0.lock().latency;
        *usual = if usual.is_zero() || latency < *usual {
            latency
        } else {
            *usual + (latency - *usual).min(*usual) / 8
        };
    }

    pub(crate) fn record_status(&self, status: u16, now: Instant) {
        if matches!(status, 429 | 503) {
            self.0.lock().throttled_at = Some(now);
        }
    }

    /// Returns the time to the first byte.
    pub(crate) fn latency(&self) -> Duration {
        self.0.lock().latency
    }

    /// Returns `true` if the origin must get no request that a client has not asked for.
    pub(crate) fn is_throttled(&self, now: Instant) -> bool {
        self.0.lock().throttled_at.is_some_and(|time| now < time + THROTTLING_PAUSE)
    }

    /// Returns the number of pieces for a range, which is 1 if it stays whole. With `starts_late`, the further pieces
    /// can be requested only after the first has been answered. A client that names an end within the object, so that
    /// the range `is_bounded`, is expected to read all of it.
    pub(crate) fn choose_pieces(&self, bytes: u64, is_bounded: bool, starts_late: bool, now: Instant) -> u64 {
        let is_throttled = self.is_throttled(now);
        let state = &mut *self.0.lock();
        let max_bytes =
            if is_bounded || state.has_complete_read { MAX_SPLIT_BYTES } else { MAX_UNPROVEN_BYTES };
        if is_throttled
            || !(MIN_SPLIT_BYTES..=max_bytes).contains(&bytes)
            || state.latency < MIN_LATENCY
            || state.reads_until_trusted > 0
        {
            return 1;
        }
        let may_measure =
            state.bytes_per_second.is_some() || state.unjudged_splits.len() >= SPLITS_BEFORE_MEASURING;
        if may_measure && state.measured_at.is_none_or(|time| now >= time + RATE_LIFETIME) {
            state.measured_at = Some(now);
            return 1;
        }
        let pieces = (bytes / MIN_PIECE_BYTES).min(MAX_PIECES);
        let delay = if starts_late { state.latency.as_secs_f64() } else { 0.0 };
        let may_pay = state.seconds_for(bytes / pieces).is_none_or(|piece| state.pays(bytes, delay + piece));
        let has_stopped = state.lost_points >= MAX_POINTS;
        state.skipped_ranges = state.skipped_ranges.wrapping_add(has_stopped.into());
        let is_due = !has_stopped || state.skipped_ranges.is_multiple_of(TRIAL_INTERVAL);
        if may_pay && is_due { pieces } else { 1 }
    }

    /// Records a split whose pieces did not make up the range.
    pub(crate) fn record_failed_split(&self) {
        self.0.lock().record_split(false);
    }

    pub(crate) fn time_range(
        self: &Arc<Self>,
        started_at: Instant,
        bytes: u64,
        is_split: bool,
    ) -> RangeTiming {
        RangeTiming { pace: Arc::clone(self), started_at, bytes, is_split }
    }
}

impl State {
    /// Returns the time that one response takes, once that has been measured.
    fn seconds_for(&self, bytes: u64) -> Option<f64> {
        Some(self.latency.as_secs_f64() + bytes as f64 / self.bytes_per_second?)
    }

    fn pays(&self, bytes: u64, split_seconds: f64) -> bool {
        self.seconds_for(bytes).is_none_or(|whole| split_seconds <= whole * MAX_TIME_SHARE)
    }

    fn record_split(&mut self, has_paid: bool) {
        let lost_points = if has_paid { self.lost_points.saturating_sub(1) } else { self.lost_points + 1 };
        self.lost_points = lost_points.min(MAX_POINTS);
    }
}

impl RangeTiming {
    /// Records the end of the response. Unless it `is_complete`, further pieces would have been wasted.
    pub(crate) fn finish(self, is_complete: bool, now: Instant) {
        let state = &mut *self.pace.0.lock();
        if !is_complete {
            state.reads_until_trusted = READS_AFTER_HANG_UP;
            return;
        }
        state.has_complete_read = true;
        state.reads_until_trusted = state.reads_until_trusted.saturating_sub(1);
        let elapsed = now - self.started_at;
        if !self.is_split && self.bytes <= MAX_SPLIT_BYTES {
            let transfer = elapsed.saturating_sub(state.latency).max(Duration::from_millis(1));
            state.bytes_per_second = Some(self.bytes as f64 / transfer.as_secs_f64());
            state.measured_at = Some(now);
        } else if self.is_split && state.unjudged_splits.len() < SPLITS_BEFORE_MEASURING {
            state.unjudged_splits.push((self.bytes, elapsed.as_secs_f64()));
        }
        if state.bytes_per_second.is_some() {
            for (bytes, seconds) in mem::take(&mut state.unjudged_splits) {
                state.record_split(state.pays(bytes, seconds));
            }
        }
    }
}
