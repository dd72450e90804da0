//! Detects a canary that fails more often than the other sites of its route, and withdraws it for a while.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// Length of one counting window. Request counts cover the current and the previous window.
const REQUEST_COUNT_WINDOW: Duration = Duration::from_secs(30);

/// Minimum number of failures before a canary is withdrawn from traffic. Fewer could be chance.
const MIN_FAILURES_TO_WITHDRAW_CANARY: u64 = 5;

/// How long a failing canary is first withdrawn from traffic. The duration doubles each time, up to
/// `MAX_WITHDRAWAL_DURATION`.
const INITIAL_WITHDRAWAL_DURATION: Duration = Duration::from_secs(300);
const MAX_WITHDRAWAL_DURATION: Duration = Duration::from_secs(3600);
const MAX_BACKOFF_EXPONENT: u64 = 4;

/// For each period of this length that a canary stays healthy, the duration of its next withdrawal from
/// traffic is halved. Old failures matter less, because the canary may be running a new release by then.
const BACKOFF_DECAY_PERIOD: Duration = Duration::from_secs(600);

/// Lock-free request counts for the last minute. A few requests may be lost when a window rolls over.
#[derive(Debug, Default)]
pub(super) struct RecentRequests([WindowCounts; 2]);

#[derive(Debug, Default)]
struct WindowCounts {
    window_index: AtomicU64,
    total: AtomicU64,
    failed: AtomicU64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, derive_more::Add)]
pub(super) struct RequestCounts {
    pub(super) total: u64,
    pub(super) failed: u64,
}

/// Tracks when, and for how long, a failing canary is withdrawn from traffic. Times are relative to a
/// process-wide start instant.
#[derive(Debug, Default)]
pub(super) struct CanaryBackoff {
    /// End of the most recent withdrawal, in milliseconds.
    withdrawn_until_ms: AtomicU64,
    /// The number of doublings of the duration of the canary's next withdrawal from traffic. Time spent
    /// healthy reduces this when it is applied.
    backoff_exponent: AtomicU64,
}

impl RecentRequests {
    pub(super) fn record(&self, now: Duration, failed: bool) {
        let window = window_index(now);
        let slot = &self.0[usize::from(!window.is_multiple_of(2))];
        if slot.window_index.swap(window, Ordering::Relaxed) != window {
            slot.total.store(0, Ordering::Relaxed);
            slot.failed.store(0, Ordering::Relaxed);
        }
        slot.total.fetch_add(1, Ordering::Relaxed);
        slot.failed.fetch_add(u64::from(failed), Ordering::Relaxed);
    }

    pub(super) fn counts(&self, now: Duration) -> RequestCounts {
        let current =
            |slot: &&WindowCounts| slot.window_index.load(Ordering::Relaxed) + 1 >= window_index(now);
        self.0.iter().filter(current).fold(RequestCounts::default(), |sum, slot| {
            sum + RequestCounts {
                total: slot.total.load(Ordering::Relaxed),
                failed: slot.failed.load(Ordering::Relaxed),
            }
        })
    }
}

impl RequestCounts {
    /// Returns `true` if the failure rate exceeds `2 * baseline rate + 5%`. Returns `false` if the baseline
    /// has no requests.
    pub(super) fn is_failure_rate_outlier(self, baseline: Self) -> bool {
        let scaled_failures = self.failed * baseline.total;
        let scaled_baseline = baseline.failed * self.total;
        self.failed >= MIN_FAILURES_TO_WITHDRAW_CANARY
            && 20 * scaled_failures > 40 * scaled_baseline + self.total * baseline.total
    }
}

impl CanaryBackoff {
    /// Starts a withdrawal and returns its length, or `None` if one is already in progress.
    pub(super) fn withdraw(&self, now: Duration) -> Option<Duration> {
        let previous_end = self.withdrawn_until_ms.load(Ordering::Relaxed);
        if self.is_withdrawn_from_traffic(now) {
            return None;
        }
        let healthy_periods =
            (now.as_millis() as u64 - previous_end) / BACKOFF_DECAY_PERIOD.as_millis() as u64;
        let doublings = self.backoff_exponent.load(Ordering::Relaxed).saturating_sub(healthy_periods);
        let duration = MAX_WITHDRAWAL_DURATION.min(INITIAL_WITHDRAWAL_DURATION * (1 << doublings));
        let until = (now + duration).as_millis() as u64;
        let exchanged = self.withdrawn_until_ms.compare_exchange(
            previous_end,
            until,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        exchanged.ok()?;
        self.backoff_exponent.store(MAX_BACKOFF_EXPONENT.min(doublings + 1), Ordering::Relaxed);
        Some(duration)
    }

    pub(super) fn is_withdrawn_from_traffic(&self, now: Duration) -> bool {
        (now.as_millis() as u64) < self.withdrawn_until_ms.load(Ordering::Relaxed)
    }
}

fn window_index(now: Duration) -> u64 {
    now.as_secs() / REQUEST_COUNT_WINDOW.as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn old_windows_are_not_counted() {
        let recent = RecentRequests::default();
        for second in 0..30 {
            recent.record(SECOND * (100 + second), second % 3 == 0);
        }
        assert_eq!(recent.counts(SECOND * 129), RequestCounts { total: 30, failed: 10 });
        assert_eq!(recent.counts(SECOND * 150), RequestCounts { total: 10, failed: 3 });
        assert_eq!(recent.counts(SECOND * 180), RequestCounts::default());
        recent.record(SECOND * 180, true);
        assert_eq!(recent.counts(SECOND * 180), RequestCounts { total: 1, failed: 1 });
    }

    #[test]
    fn outlier_needs_significant_excess_failures() {
        let requests = |failed, total| RequestCounts { total, failed };
        for (canary, baseline, expected) in [
            (requests(5, 20), requests(0, 100), true),
            (requests(4, 4), requests(0, 100), false),
            (requests(5, 20), requests(0, 0), false),
            (requests(50, 100), requests(50, 100), false),
            (requests(50, 100), requests(20, 100), true),
            (requests(50, 100), requests(23, 100), false),
            (requests(5, 100), requests(0, 100), false),
            (requests(6, 100), requests(0, 100), true),
        ] {
            assert_eq!(canary.is_failure_rate_outlier(baseline), expected, "{canary:?} {baseline:?}");
        }
    }

    #[test]
    fn withdrawal_backoff_doubles_and_decays() {
        let backoff = CanaryBackoff::default();
        let mut now = SECOND;
        for minutes in [5, 10, 20, 40, 60, 60] {
            let duration = backoff.withdraw(now).unwrap();
            assert_eq!(duration, SECOND * 60 * minutes);
            assert_eq!(backoff.withdraw(now + SECOND), None);
            assert!(backoff.is_withdrawn_from_traffic(now + duration - SECOND));
            now += duration;
            assert!(!backoff.is_withdrawn_from_traffic(now));
        }
        for (healthy, minutes) in [(9, 60), (10, 40), (20, 20), (100, 5), (0, 10)] {
            let duration = backoff.withdraw(now + SECOND * 60 * healthy).unwrap();
            assert_eq!(duration, SECOND * 60 * minutes, "after {healthy} healthy minutes");
            now += SECOND * 60 * healthy + duration;
        }
    }
}
