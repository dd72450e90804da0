//! A hybrid logical clock (HLC). It tracks the wall clock as closely as possible, but never falls behind a
//! timestamp that it has issued or observed.
//!
//! A node that receives a message advances its clock past the sender's. A write therefore gets a higher
//! timestamp than every write its node has seen, regardless of clock skew.

use std::time::Duration;

/// The current time, supplied by the caller. This crate never reads a system clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Now {
    /// Milliseconds since the Unix epoch. May be wrong or jump; used to timestamp writes.
    pub wall_millis: u64,
    /// Time since an arbitrary fixed instant in this process. Used for timeouts and intervals.
    pub monotonic: Duration,
}

/// A hybrid logical clock timestamp: 48 bits of milliseconds since the Unix epoch, followed by a 16-bit
/// logical counter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub(crate) u64);

/// Wall clock readings are clamped to the range from 2020 to 2100.
const MIN_WALL_MILLIS: u64 = 1_577_836_800_000;
const MAX_WALL_MILLIS: u64 = 4_102_444_800_000;

/// Elapsed time never advances the clock beyond this timestamp, the year 2150. Only writes and timestamps
/// from peers can advance it further.
const MAX_TIMESTAMP_FROM_ELAPSED_TIME: Timestamp = Timestamp::from_millis(5_680_281_600_000);

impl Timestamp {
    /// The highest valid timestamp, the year 2200. A healthy node never reaches it, because that would take
    /// 2^57 writes after [`MAX_WALL_MILLIS`]. The limit is a fixed date, so that all nodes reject the same
    /// timestamps regardless of their clocks.
    pub(crate) const MAX: Self = Self::from_millis(7_258_118_400_000);

    pub(crate) const fn from_millis(millis: u64) -> Self {
        Self(millis << 16)
    }

    /// Returns the milliseconds since the Unix epoch.
    pub fn as_millis(self) -> u64 {
        self.0 >> 16
    }
}

#[derive(Debug, Default, getset::CopyGetters)]
pub(crate) struct HybridClock {
    #[getset(get_copy = "pub(crate)")]
    last_timestamp: Timestamp,
    /// Monotonic time of the last reading. `None` until the clock is first read.
    last_read_at: Option<Duration>,
}

impl HybridClock {
    /// Issues the timestamp for a new write. It is higher than any issued or observed so far.
    pub(crate) fn next_timestamp(&mut self, now: Now) -> Timestamp {
        let before = self.last_timestamp;
        self.last_timestamp = self.read(now).max(Timestamp(before.0 + 1));
        self.last_timestamp
    }

    /// Advances the clock to `now` and returns its reading. Timestamps issued later are higher.
    pub(crate) fn read(&mut self, now: Now) -> Timestamp {
        self.last_timestamp = self.peek(now);
        self.last_read_at = Some(now.monotonic);
        self.last_timestamp
    }

    /// Like [`Self::read`], but does not advance the clock, so the next timestamp may equal the result.
    ///
    /// The hybrid clock runs at half speed while it is ahead of the wall clock, so that the wall clock can
    /// catch up. It does not stop entirely, because tombstones are only collected as it advances.
    pub(crate) fn peek(&self, now: Now) -> Timestamp {
        let wall = Timestamp::from_millis(now.wall_millis.clamp(MIN_WALL_MILLIS, MAX_WALL_MILLIS));
        let latest = self.last_timestamp.max(wall);
        // The commands of a pipeline share one `now`, and skip the 128-bit division.
        let Some(read_at) = self.last_read_at.filter(|read_at| *read_at != now.monotonic) else {
            return latest;
        };
        let elapsed = now.monotonic.saturating_sub(read_at);
        let half_elapsed = u64::try_from(elapsed.as_nanos() * (1 << 16) / 2_000_000).unwrap_or(u64::MAX);
        let ahead = Timestamp(self.last_timestamp.0.saturating_add(half_elapsed))
            .min(MAX_TIMESTAMP_FROM_ELAPSED_TIME);
        latest.max(ahead)
    }

    /// Returns how many milliseconds this clock is ahead of the wall clock.
    pub(crate) fn millis_ahead_of_wall_clock(&self, now: Now) -> u64 {
        self.peek(now).as_millis().saturating_sub(now.wall_millis)
    }

    /// Advances the clock past a remote timestamp. The caller must have checked that it does not exceed
    /// [`Timestamp::MAX`].
    pub(crate) fn observe(&mut self, now: Now, remote: Timestamp) {
        #[cfg(test)]
        if crate::simulation::Invariant::ClockAdvancesPastPeerTimestamps.is_broken() {
            return;
        }
        // Advance the clock by the elapsed time before comparing it with `remote`. If that time were later
        // added on top of `remote`, peers would keep pushing each other's clocks forward.
        self.last_timestamp = self.read(now).max(remote);
    }

    /// Advances the clock past a persisted timestamp. Call this before the first reading.
    pub(crate) fn resume_after_restart(&mut self, persisted: Timestamp) {
        self.last_timestamp = self.last_timestamp.max(persisted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wall(wall: u64) -> Now {
        Now { wall_millis: wall, monotonic: Duration::ZERO }
    }

    #[test]
    fn timestamps_increase_when_wall_clock_jumps_back() {
        let mut clock = HybridClock::default();
        let first = clock.next_timestamp(wall(1_800_000_005_000));
        let second = clock.next_timestamp(wall(1_800_000_001_000));
        assert!(second > first);
        assert_eq!(second.as_millis(), 1_800_000_005_000);
        assert_eq!(clock.next_timestamp(wall(1_800_000_006_000)).as_millis(), 1_800_000_006_000);
    }

    #[test]
    fn new_timestamp_exceeds_observed_timestamps() {
        let mut clock = HybridClock::default();
        clock.observe(wall(1_800_000_000_000), Timestamp::from_millis(1_900_000_000_000));
        assert!(clock.next_timestamp(wall(1_800_000_000_000)) > Timestamp::from_millis(1_900_000_000_000));
    }

    #[test]
    fn max_wall_clock_leaves_timestamp_headroom() {
        let mut clock = HybridClock::default();
        assert!(clock.next_timestamp(wall(u64::MAX)).0 + (1 << 56) < Timestamp::MAX.0);
    }

    #[test]
    fn leading_clock_runs_at_half_speed() {
        let mut clocks = [HybridClock::default(), HybridClock::default()];
        let at = |seconds: u64| Now {
            wall_millis: 1_800_000_000_000 + seconds * 1_000,
            monotonic: Duration::from_secs(seconds),
        };
        clocks[0].observe(at(0), Timestamp::from_millis(at(1_000).wall_millis));
        // Peers that constantly exchange timestamps must not ratchet each other's clocks forward.
        for second in 1..=1_000 {
            let reading = clocks[0].read(at(second));
            clocks[1].observe(at(second), reading);
            let reading = clocks[1].read(at(second));
            clocks[0].observe(at(second), reading);
        }
        assert_eq!(clocks.each_ref().map(|clock| clock.millis_ahead_of_wall_clock(at(1_000))), [500_000; 2]);
        assert_eq!(clocks[0].millis_ahead_of_wall_clock(at(1_999)), 500);
        assert_eq!(clocks[0].millis_ahead_of_wall_clock(at(2_001)), 0);
        assert_eq!(clocks[0].read(at(2_001)).as_millis(), at(2_001).wall_millis);
    }
}
