//! Estimates how large a transfer's buffer should be from the rate at which it is read, as TCP's receive buffer
//! autotuning does.

use std::time::{Duration, Instant};

/// A buffer holds this many round trips of data. A sender in slow start doubles its rate in each, and the
/// measurement lags by one.
const ROUND_TRIPS: usize = 4;
/// The round-trip time that the preferred size allows for, which covers scheduling delays and queues.
const PREFERRED_DELAY: Duration = Duration::from_millis(25);
/// Larger buffers save no more CPU time.
const MAX_PREFERRED_SIZE: usize = 1 << 20;

/// The first bytes only fill the buffers behind this one, so even a paused reader seems fast.
const ABSORBED_BYTES: usize = 256 * 1024;
/// The size until a transfer is past those bytes. Most messages fit.
pub(crate) const EARLY_SIZE: usize = 512 * 1024;

/// The buffer sizes that a transfer can use, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Demand {
    /// The size that the peer's distance calls for.
    pub needed: usize,
    /// The size that saves wakeups and system calls, at any distance.
    pub preferred: usize,
}

#[derive(Debug)]
pub(crate) struct DemandMeter {
    per_round_trip: RateMeter,
    per_preferred_delay: RateMeter,
    /// The preferred size that a transfer can have before it has shown that it is long.
    early_preferred_size: usize,
}

/// Measures bytes per period.
#[derive(Debug)]
struct RateMeter {
    started_at: Instant,
    total_at_start: u64,
    previous: usize,
}

impl Demand {
    /// Returns `true` if a buffer of `size` bytes limits the transfer's rate.
    pub(crate) fn is_starved_by(self, size: usize) -> bool {
        size < self.needed / 2
    }

    pub(crate) fn map(self, convert: impl Fn(usize) -> usize) -> Self {
        Self { needed: convert(self.needed), preferred: convert(self.preferred) }
    }
}

impl DemandMeter {
    pub(crate) fn new(now: Instant, early_preferred_size: usize) -> Self {
        let meter = || RateMeter { started_at: now, total_at_start: 0, previous: 0 };
        Self { per_round_trip: meter(), per_preferred_delay: meter(), early_preferred_size }
    }

    /// Returns the demand of a transfer that has moved `total` bytes so far.
    pub(crate) fn sample(&mut self, now: Instant, total: u64, round_trip: Duration) -> Demand {
        let max_needed = (ROUND_TRIPS * (total as usize).saturating_sub(ABSORBED_BYTES)).max(EARLY_SIZE);
        let max_preferred = (total as usize / 4).clamp(self.early_preferred_size, MAX_PREFERRED_SIZE);
        let preferred = ROUND_TRIPS * self.per_preferred_delay.sample(now, total, PREFERRED_DELAY);
        let needed = ROUND_TRIPS * self.per_round_trip.sample(now, total, round_trip);
        Demand { needed: needed.min(max_needed), preferred: preferred.min(max_preferred) }
    }
}

impl RateMeter {
    /// Returns the bytes of the current period or of the previous one, whichever has more.
    fn sample(&mut self, now: Instant, total: u64, period: Duration) -> usize {
        let bytes = (total - self.total_at_start) as usize;
        let elapsed = now.saturating_duration_since(self.started_at);
        if elapsed <= period {
            return bytes.max(self.previous);
        }
        let previous = (bytes as f64 * period.div_duration_f64(elapsed)) as usize;
        *self = Self { started_at: now, total_at_start: total, previous };
        previous
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn demand_follows_rate_and_distance() {
        for (bytes_per_milli, round_trip_micros, needed, preferred) in [
            (10_000, 100_000, 4_000_000, 1_000_000),
            (1_000_000, 10, 40_000, MAX_PREFERRED_SIZE),
            (32, 100_000, 12_800, 3200),
        ] {
            let start = Instant::now();
            let mut meter = DemandMeter::new(start, 0);
            let sample = |millis| {
                let now = start + Duration::from_millis(millis);
                meter.sample(now, bytes_per_milli * millis, Duration::from_micros(round_trip_micros))
            };
            let demand = (1..1000).map(sample).collect::<Vec<_>>().pop().unwrap();
            assert!(
                demand.needed.abs_diff(needed) < 8 && demand.preferred.abs_diff(preferred) < 8,
                "{demand:?}"
            );
        }
    }
}
