//! Tracks a backend's request outcomes: consecutive failures and latency.
//!
//! Outlier detection must know whether other backends succeeded while one was failing. For this, a listener's
//! backends share a logical clock. The clock advances when a failure streak starts, and each success records
//! its value. This is cheaper than reading the system time.

use std::{
    num::NonZeroU32,
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::{Duration, Instant},
};

use super::liveness::timestamp_millis;

/// The outcome of one attempt to send a request to a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptOutcome {
    Success,
    /// A complete response that blames the request: a 4xx other than 429, or a 501. It shows that the backend is
    /// healthy, but not that it has room.
    ClientError,
    /// A complete 5xx response that is the backend's fault.
    ServerError,
    /// Like `ServerError`, for the statuses that may mean too much load: 502, 503 and 504.
    Unavailable,
    /// The backend is shedding load, as with 429 or S3's `SlowDown`. Never counts as a failure.
    Throttled,
    /// The connection attempt failed because of the backend.
    ConnectFailed,
    /// The connection was lost before the response was complete. Excludes a reused connection that fails
    /// before the first response byte, which happens when servers close idle connections.
    ConnectionLost,
    TimedOut,
    /// The client or the sidecar canceled the request. Never counts as a failure.
    ClientAborted,
    /// The request was canceled because its hedge was answered first. Never counts as a failure.
    Outrun,
}

/// The hash of a sticky session, whose requests all go to one backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionHash(NonZeroU32);

impl SessionHash {
    pub fn new(hash: u64) -> Self {
        Self(NonZeroU32::MIN | (hash >> 32) as u32)
    }
}

/// The consecutive failures of one backend, for outlier detection.
#[derive(Debug, Default)]
pub(super) struct FailureStreak {
    /// Number of consecutive failures.
    failures: AtomicU32,
    /// The value of the listener's logical clock when the current run of failures started.
    start_logical_time: AtomicU64,
    /// Logical time of the last success.
    last_success_logical_time: AtomicU64,
    start_millis: AtomicU64,
    /// The session that all of the consecutive failures belong to, or 0 if there is no such session.
    only_session: AtomicU32,
    /// One bit for each of the last 64 outcomes, set for a failure. Concurrent updates may lose an outcome.
    history: AtomicU64,
}

impl FailureStreak {
    pub(super) fn record_success(&self, clock: &AtomicU64) {
        if self.failures.load(Ordering::Relaxed) != 0 {
            self.failures.store(0, Ordering::Relaxed);
        }
        let history = self.history.load(Ordering::Relaxed);
        if history != 0 {
            self.history.store(history << 1, Ordering::Relaxed);
        }
        let now = clock.load(Ordering::Relaxed);
        if self.last_success_logical_time.load(Ordering::Relaxed) != now {
            self.last_success_logical_time.store(now, Ordering::Relaxed);
        }
    }

    /// Records a failure and returns the number of consecutive failures.
    pub(super) fn record_failure(&self, clock: &AtomicU64, session: Option<SessionHash>) -> u32 {
        self.history.store(self.history.load(Ordering::Relaxed) << 1 | 1, Ordering::Relaxed);
        let session = session.map_or(0, |session| session.0.get());
        let previous = self.failures.fetch_add(1, Ordering::Relaxed);
        if previous == 0 {
            self.start_logical_time.store(clock.fetch_add(1, Ordering::Relaxed) + 1, Ordering::Relaxed);
            self.start_millis.store(timestamp_millis(Instant::now()), Ordering::Relaxed);
            self.only_session.store(session, Ordering::Relaxed);
        } else if self.only_session.load(Ordering::Relaxed) != session {
            self.clear_session();
        }
        previous.saturating_add(1)
    }

    pub(super) fn failures(&self) -> u32 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns `true` if this backend's latest request succeeded, and did so after the backend of `other`
    /// started failing.
    pub(super) fn has_succeeded_during_streak(&self, other: &Self) -> bool {
        self.failures() == 0
            && self.last_success_logical_time.load(Ordering::Relaxed)
                >= other.start_logical_time.load(Ordering::Relaxed)
    }

    /// Returns how many of the last 64 outcomes were failures.
    pub(super) fn recent_failures(&self) -> u32 {
        self.history.load(Ordering::Relaxed).count_ones()
    }

    /// Returns how long the streak has lasted, if a single session may have caused it.
    pub(super) fn single_session_duration(&self) -> Option<Duration> {
        let millis =
            timestamp_millis(Instant::now()).saturating_sub(self.start_millis.load(Ordering::Relaxed));
        (self.only_session.load(Ordering::Relaxed) != 0).then_some(Duration::from_millis(millis))
    }

    pub(super) fn clear_session(&self) {
        self.only_session.store(0, Ordering::Relaxed);
    }

    pub(super) fn reset(&self) {
        self.history.store(0, Ordering::Relaxed);
        self.failures.store(0, Ordering::Relaxed);
    }
}

/// Latency samples are capped at this value.
const MAX_LATENCY_SAMPLE: Duration = Duration::from_secs(60);

/// A peak EWMA of a backend's time to response headers. It jumps to any higher sample and falls slowly
/// through [`decay`](Self::decay). Errors, which are often fast, never make a backend look faster.
#[derive(Debug, Default)]
pub(super) struct LatencyEstimate {
    /// The estimate in microseconds, or 0 if unknown.
    estimate_micros: AtomicU64,
    /// The latest sample since the last decay in microseconds, or 0 if there is none.
    last_sample_micros: AtomicU64,
}

impl LatencyEstimate {
    pub(super) fn record_success(&self, latency: Duration) {
        self.record(clamped_micros(latency));
    }

    /// Records a failed request as a latency sample. The sample is twice the current estimate, or the
    /// request's actual duration if that is longer.
    pub(super) fn record_failure(&self, latency: Duration) {
        self.record(
            self.as_micros()
                .saturating_mul(2)
                .clamp(clamped_micros(latency), clamped_micros(MAX_LATENCY_SAMPLE)),
        );
    }

    /// Returns the estimate in microseconds, which is at least 1.
    pub(super) fn as_micros(&self) -> u64 {
        self.estimate_micros.load(Ordering::Relaxed).max(1)
    }

    /// Creates an estimate with an initial value. 0 means unknown.
    pub(super) fn from_micros(micros: u64) -> Self {
        Self { estimate_micros: AtomicU64::new(micros), last_sample_micros: AtomicU64::new(0) }
    }

    /// Decays the estimate toward the latest sample, or toward 0 if there is none. `factor` is the fraction
    /// of the difference that remains. Only one task may call this.
    pub(super) fn decay(&self, factor: f64) {
        let last = self.last_sample_micros.swap(0, Ordering::Relaxed);
        let before = self.estimate_micros.load(Ordering::Relaxed);
        if before > last {
            let after = last + ((before - last) as f64 * factor) as u64;
            // Do not overwrite a higher sample that was recorded concurrently.
            let _ =
                self.estimate_micros.compare_exchange(before, after, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    fn record(&self, micros: u64) {
        if micros > self.estimate_micros.load(Ordering::Relaxed) {
            self.estimate_micros.fetch_max(micros, Ordering::Relaxed);
        }
        self.last_sample_micros.store(micros, Ordering::Relaxed);
    }
}

fn clamped_micros(latency: Duration) -> u64 {
    latency.min(MAX_LATENCY_SAMPLE).as_micros().max(1) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn success_resets_failure_streak() {
        let clock = AtomicU64::default();
        let streak = FailureStreak::default();
        assert_eq!((1..=4).map(|_| streak.record_failure(&clock, None)).max(), Some(4));
        streak.record_success(&clock);
        assert_eq!(streak.failures(), 0);
        assert_eq!(streak.record_failure(&clock, None), 1);
    }

    #[test]
    fn only_success_during_streak_counts() {
        let clock = AtomicU64::default();
        let [bad, before, during, failing] = [(); 4].map(|()| FailureStreak::default());
        before.record_success(&clock);
        bad.record_failure(&clock, None);
        assert!(!before.has_succeeded_during_streak(&bad), "the success predates the failures");
        during.record_success(&clock);
        assert!(during.has_succeeded_during_streak(&bad));
        failing.record_success(&clock);
        failing.record_failure(&clock, None);
        assert!(!failing.has_succeeded_during_streak(&bad), "this backend is failing too");
    }

    #[test]
    fn latency_rises_immediately_and_decays_slowly() {
        let latency = LatencyEstimate::default();
        latency.record_success(Duration::from_millis(1));
        latency.record_success(Duration::from_millis(100));
        assert_eq!(latency.as_micros(), 100_000);
        latency.record_success(Duration::from_millis(1));
        assert_eq!(latency.as_micros(), 100_000);
        latency.decay(0.5);
        assert_eq!(latency.as_micros(), 50_500, "halfway to the last sample");
        latency.decay(0.5);
        assert_eq!(latency.as_micros(), 25_250, "halfway to zero while idle");
    }

    #[test]
    fn fast_failure_raises_latency_estimate() {
        let latency = LatencyEstimate::default();
        latency.record_success(Duration::from_millis(10));
        latency.record_failure(Duration::from_micros(5));
        assert_eq!(latency.as_micros(), 20_000);
        latency.decay(0.0);
        assert_eq!(latency.as_micros(), 20_000);
        for _ in 0..100 {
            latency.record_failure(Duration::from_micros(5));
        }
        assert_eq!(latency.as_micros(), clamped_micros(MAX_LATENCY_SAMPLE));
    }
}
