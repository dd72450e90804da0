//! Tracks a backend's total and most recent downtime. One task writes it, and metric scrapes read it.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// Downtime counters in milliseconds. Timestamps are relative to `origin`.
#[derive(Debug, derive_ctor::ctor)]
pub(super) struct Downtime {
    origin: Instant,
    /// Total duration of all finished outages.
    #[ctor(default)]
    total_ms: AtomicU64,
    #[ctor(default)]
    last_outage_ms: AtomicU64,
    /// Start of the current outage, or [`NO_CURRENT_OUTAGE`].
    #[ctor(expr(AtomicU64::new(NO_CURRENT_OUTAGE)))]
    down_since_ms: AtomicU64,
}

const NO_CURRENT_OUTAGE: u64 = u64::MAX;

impl Downtime {
    /// Records whether the backend is down as of `now`. Repeating the current state has no effect.
    pub(super) fn set_down(&self, down: bool, now: Instant) {
        let since = self.down_since_ms.load(Ordering::Relaxed);
        if down && since == NO_CURRENT_OUTAGE {
            self.down_since_ms.store(self.millis_since_origin(now), Ordering::Relaxed);
        } else if !down && since != NO_CURRENT_OUTAGE {
            let span = self.millis_since_origin(now).saturating_sub(since);
            self.last_outage_ms.store(span, Ordering::Relaxed);
            self.total_ms.fetch_add(span, Ordering::Relaxed);
            self.down_since_ms.store(NO_CURRENT_OUTAGE, Ordering::Relaxed);
        }
    }

    /// Returns the total downtime, including the current outage.
    pub(super) fn total(&self, now: Instant) -> Duration {
        Duration::from_millis(self.total_ms.load(Ordering::Relaxed))
            + self.current_outage(now).unwrap_or_default()
    }

    /// Returns the duration of the current or most recent outage, or `None` if there has been none.
    pub(super) fn last_outage(&self, now: Instant) -> Option<Duration> {
        let finished = Duration::from_millis(self.last_outage_ms.load(Ordering::Relaxed));
        self.current_outage(now).or_else(|| (!finished.is_zero()).then_some(finished))
    }

    fn current_outage(&self, now: Instant) -> Option<Duration> {
        let since = self.down_since_ms.load(Ordering::Relaxed);
        (since != NO_CURRENT_OUTAGE)
            .then(|| Duration::from_millis(self.millis_since_origin(now).saturating_sub(since)))
    }

    fn millis_since_origin(&self, now: Instant) -> u64 {
        u64::try_from(now.saturating_duration_since(self.origin).as_millis()).unwrap_or(NO_CURRENT_OUTAGE - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_includes_current_outage() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let downtime = Downtime::new(start);
        assert_eq!((downtime.total(at(9)), downtime.last_outage(at(9))), (Duration::ZERO, None));
        downtime.set_down(true, at(10));
        downtime.set_down(true, at(11));
        assert_eq!(downtime.total(at(13)), Duration::from_secs(3));
        downtime.set_down(false, at(15));
        downtime.set_down(false, at(16));
        assert_eq!(
            (downtime.total(at(20)), downtime.last_outage(at(20))),
            (Duration::from_secs(5), Some(Duration::from_secs(5)))
        );
        downtime.set_down(true, at(20));
        assert_eq!(
            (downtime.total(at(21)), downtime.last_outage(at(21))),
            (Duration::from_secs(6), Some(Duration::from_secs(1)))
        );
    }
}
