//! Estimates how large a transfer's buffer should be from the rate at which it is read, as TCP's receive buffer
//! autotuning does.

use std::time::{Duration, Instant};

use super::{Budget, IDLE_PERIOD};

/// A buffer holds this many round trips of data. A sender in slow start doubles its rate in each, and the
/// measurement lags by one.
const ROUND_TRIPS: usize = 4;
/// The round-trip time that the preferred size allows for, which covers scheduling delays and queues.
const PREFERRED_DELAY: Duration = Duration::from_millis(25);
/// Larger buffers save no more CPU time.
pub(crate) const MAX_PREFERRED_SIZE: usize = 1 << 20;

/// The first bytes only fill the buffers behind this one, so even a paused reader seems fast.
const ABSORBED_BYTES: usize = 256 * 1024;
/// The size until a transfer is past those bytes. Most messages fit.
pub(crate) const EARLY_SIZE: usize = 512 * 1024;

/// A peer that is closer than this loses next to no time to a small window.
const NEARBY_ROUND_TRIP: Duration = Duration::from_micros(250);
/// While the budget is overcommitted, a nearby peer's window grows by a byte for this many that it sends without a
/// pause.
const NEARBY_BYTES_PER_GROWTH: u64 = 16;

/// A gigabit per second, which a distant path is assumed to carry until its rate is measured.
const ASSUMED_BYTES_PER_MICROSECOND: u128 = 125;

/// The buffer sizes that a transfer can use, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Demand {
    /// The size that the peer's distance calls for.
    pub needed: usize,
    /// The size that saves wakeups and system calls, at any distance.
    pub preferred: usize,
}

#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct DemandMeter {
    #[ctor(default)]
    per_round_trip: RateMeter,
    #[ctor(default)]
    per_preferred_delay: RateMeter,
    pub(crate) sampled_at: Instant,
    /// The preferred size that a transfer can have before it has shown that it is long.
    early_preferred_size: usize,
    #[ctor(default)]
    total: u64,
    /// The total when the transfer was last idle.
    #[ctor(default)]
    total_at_pause: u64,
    #[ctor(default)]
    underused_since: Option<Instant>,
}

/// Measures bytes per period.
#[derive(Debug, Default)]
struct RateMeter {
    /// Absent until the first sample, so that the wait for the first data does not lower the rate.
    started_at: Option<Instant>,
    total_at_start: u64,
    previous: usize,
}

impl Demand {
    /// Returns `true` if a buffer of `size` bytes limits the transfer's rate.
    pub(crate) fn is_starved_by(self, size: usize) -> bool {
        size < self.needed / 2
    }

    pub(crate) fn size(self) -> usize {
        self.needed.max(self.preferred)
    }

    pub(crate) fn map(self, convert: impl Fn(usize) -> usize) -> Self {
        Self { needed: convert(self.needed), preferred: convert(self.preferred) }
    }
}

impl DemandMeter {
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        now >= self.sampled_at + IDLE_PERIOD
    }

    /// Returns `true` if the latest `demand` is far below a buffer's `size`, but has not been for long. Every message
    /// starts that way, and would lose round trips if its window shrank.
    pub(crate) fn is_in_lull(&mut self, demand: Demand, size: usize) -> bool {
        let is_underused = demand.size() < size / 2;
        self.underused_since = is_underused.then(|| self.underused_since.unwrap_or(self.sampled_at));
        self.underused_since.is_some_and(|since| self.sampled_at < since + IDLE_PERIOD)
    }

    /// Like [`Self::sample`], for a window that the peer keeps when it is idle. `default_size` is what it would be
    /// without the sidecar.
    ///
    /// Each step of a distant peer's window costs a round trip, so it takes a single one while the budget is lightly used.
    ///
    /// A nearby peer, such as the application, can fill thousands of windows faster than memory can be measured. If
    /// idle windows already overcommit it, a message therefore earns that peer much less than a long transfer. The same
    /// holds for its first bytes while the budget is in demand, because they say nothing about the reader's speed.
    pub(crate) fn sample_window(
        &mut self,
        now: Instant,
        total: u64,
        round_trip: Duration,
        default_size: usize,
        budget: &Budget,
    ) -> Demand {
        let demand = self.sample(now, total, round_trip);
        let since_pause = total - self.total_at_pause;
        if !is_nearby(round_trip) {
            let min_needed = if demand.needed < default_size / 8 { 0 } else { default_size };
            let path_size = if demand.needed >= default_size && budget.is_lightly_used() {
                (round_trip.min(IDLE_PERIOD).as_micros() * ASSUMED_BYTES_PER_MICROSECOND) as usize
            } else {
                0
            };
            Demand { needed: demand.needed.max(min_needed), preferred: demand.preferred.max(path_size) }
        } else if budget.is_overcommitted()
            || since_pause < ABSORBED_BYTES as u64 && !budget.is_lightly_used()
        {
            let earned = since_pause / NEARBY_BYTES_PER_GROWTH;
            demand.map(|size| size.min(earned as usize))
        } else {
            demand
        }
    }

    /// Returns the demand of a transfer that has moved `total` bytes so far.
    pub(crate) fn sample(&mut self, now: Instant, total: u64, round_trip: Duration) -> Demand {
        if self.is_idle(now) {
            (self.total_at_pause, self.underused_since) = (self.total, None);
        }
        (self.sampled_at, self.total) = (now, total);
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
        let elapsed = now.saturating_duration_since(*self.started_at.get_or_insert(now));
        if elapsed <= period {
            return bytes.max(self.previous);
        }
        let previous = (bytes as f64 * period.div_duration_f64(elapsed)) as usize;
        *self = Self { started_at: Some(now), total_at_start: total, previous };
        previous
    }
}

pub(crate) fn is_nearby(round_trip: Duration) -> bool {
    round_trip < NEARBY_ROUND_TRIP
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{MIN_INITIAL_SIZE, Reservation};

    fn budget_with_idle_holder(overcommits: bool) -> (&'static Budget, Reservation) {
        let budget = &*Box::leak(Box::new(Budget::new(128 << 20)));
        let mut idle = budget.reservation();
        idle.set(if overcommits { budget.capacity() } else { 0 });
        idle.lapse();
        (budget, idle)
    }

    #[test]
    fn nearby_messages_earn_no_large_window_while_overcommitted() {
        const MESSAGE: u64 = 64 * 1024;
        for (round_trip_micros, is_overcommitted, grows) in
            [(30, true, false), (30, false, true), (900, true, true)]
        {
            let round_trip = Duration::from_micros(round_trip_micros);
            let (budget, _idle) = budget_with_idle_holder(is_overcommitted);
            let mut now = Instant::now();
            let mut meter = DemandMeter::new(now, 0);
            let mut largest = 0;
            for message in 0..100 {
                for total in [message * MESSAGE + 1, (message + 1) * MESSAGE] {
                    largest = largest.max(meter.sample_window(now, total, round_trip, 0, budget).size());
                }
                now += IDLE_PERIOD;
            }
            assert_eq!(largest as u64 > MESSAGE / 16, grows, "{round_trip:?} {largest}");
        }
    }

    #[test]
    fn nearby_broadcast_leaves_most_of_the_budget() {
        let (budget, _idle) = budget_with_idle_holder(false);
        let now = Instant::now();
        let receive = |bytes| {
            let demand =
                DemandMeter::new(now, 0).sample_window(now, bytes, Duration::from_micros(30), 0, budget);
            let mut reservation = budget.reservation();
            reservation.set(reservation.allowance(demand, MIN_INITIAL_SIZE) - MIN_INITIAL_SIZE);
            reservation
        };
        let mut random = fastrand::Rng::with_seed(1);
        let held: Vec<_> = (0..2400).map(|_| receive(random.u64(8192..ABSORBED_BYTES as u64))).collect();
        assert!(held[0].bytes() > 0 && budget.reserved() < budget.capacity() / 3, "{budget:?}");
        assert!(receive(4 << 20).bytes() >= MAX_PREFERRED_SIZE);
    }

    #[test]
    fn long_nearby_transfer_earns_the_usual_window_while_overcommitted() {
        let [usual, overcommitted] = [false, true].map(|is_overcommitted| {
            let (budget, _idle) = budget_with_idle_holder(is_overcommitted);
            let start = Instant::now();
            let mut meter = DemandMeter::new(start, 0);
            let sample = |millis| {
                let now = start + Duration::from_millis(millis);
                meter.sample_window(now, millis << 20, Duration::from_micros(30), 0, budget)
            };
            (1..=20).map(sample).collect::<Vec<_>>().pop()
        });
        assert_eq!(overcommitted, usual);
    }

    #[test]
    fn lull_ends_only_for_a_transfer_that_stays_slow() {
        const WINDOW: usize = 4 << 20;
        const ROUND_TRIP: Duration = Duration::from_millis(50);
        for (interval_millis, stays_in_lull) in [(100, false), (1500, true)] {
            let start = Instant::now();
            let mut meter = DemandMeter::new(start, 0);
            let sample = |message: u64| {
                let now = start + Duration::from_millis(message * interval_millis);
                let demand = meter.sample(now, message * 10_000, ROUND_TRIP);
                meter.is_in_lull(demand, WINDOW)
            };
            let lulls: Vec<_> = (1..=20).map(sample).collect();
            assert_eq!((lulls[5], lulls[19]), (true, stays_in_lull));
        }
    }

    #[test]
    fn wait_for_the_first_data_does_not_lower_the_demand() {
        const ROUND_TRIP: Duration = Duration::from_millis(50);
        let start = Instant::now();
        let [prompt, late] = [0, 3].map(|round_trips| {
            DemandMeter::new(start, 0).sample(start + ROUND_TRIP * round_trips, 30_000, ROUND_TRIP)
        });
        assert_eq!(late, prompt);
    }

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
