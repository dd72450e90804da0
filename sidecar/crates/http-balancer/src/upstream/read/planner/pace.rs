//! Notices when a client mostly waits for the origin, so that more connections would speed up its read.

use std::time::{Duration, Instant};

const MIN_MEASUREMENT: Duration = Duration::from_millis(150);
/// A read that ends sooner than this is not worth further requests.
const MIN_REMAINING_TIME: Duration = Duration::from_millis(500);
/// The detour through the disk would not speed up a faster connection.
const FAST_BYTES_PER_SECOND: f64 = 300e6;

#[derive(Default)]
pub(super) struct PaceMeter {
    period: Option<Period>,
    pub(super) is_origin_slow: bool,
}

struct Period {
    started_at: Instant,
    remaining_at_start: u64,
    waited: Duration,
    waiting_since: Option<Instant>,
}

impl PaceMeter {
    /// Records a pause in a response from the origin, with `remaining` bytes left for the client.
    pub(super) fn record_pause(&mut self, now: Instant, remaining: u64, is_waiting_for_origin: bool) {
        let new = || Period {
            started_at: now,
            remaining_at_start: remaining,
            waited: Duration::ZERO,
            waiting_since: None,
        };
        let period = self.period.get_or_insert_with(new);
        let elapsed = now - period.started_at;
        if elapsed >= MIN_MEASUREMENT {
            let rate = (period.remaining_at_start - remaining) as f64 / elapsed.as_secs_f64();
            self.is_origin_slow |= period.waited >= elapsed * 3 / 4
                && rate < FAST_BYTES_PER_SECOND
                && remaining as f64 > rate * MIN_REMAINING_TIME.as_secs_f64();
            *period = new();
        }
        period.waiting_since = is_waiting_for_origin.then_some(now);
    }

    pub(super) fn end_pause(&mut self, now: Instant) {
        if let Some(period) = &mut self.period
            && let Some(since) = period.waiting_since.take()
        {
            period.waited += now - since;
        }
    }
}
