//! Circuit breaker that stops using the store after consecutive failures and probes it until it recovers.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use parking_lot::Mutex;
use sidecar_base::{backoff::Backoff, problem::Problem};
use tokio::{sync::Notify, time::sleep};

use super::{Result, StoreError};

/// Number of consecutive failures that open the breaker.
const FAILURE_THRESHOLD: u32 = 3;

/// Circuit breaker for one kind of store request. Logs each outage once.
#[derive(Default)]
pub(super) struct CircuitBreaker {
    /// The effect of an open breaker, such as "cache reads are disabled". Used in log
    /// messages.
    outage_impact: &'static str,
    store_name: String,
    consecutive_failures: AtomicU32,
    is_open: AtomicBool,
    opened_notify: Notify,
    last_error: Mutex<Option<StoreError>>,
    /// Description of the most recent outage.
    outage: Mutex<Option<Problem>>,
    /// Whether a request has succeeded since the breaker last opened. If so, the next time it opens is logged
    /// as a new outage.
    has_succeeded_since_opening: AtomicBool,
}

impl CircuitBreaker {
    pub(super) fn new(store_name: String, outage_impact: &'static str) -> Self {
        Self {
            outage_impact,
            store_name,
            has_succeeded_since_opening: AtomicBool::new(true),
            ..Self::default()
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        !self.is_open.load(Relaxed)
    }

    /// Describes the outage and its cause, if the breaker is open.
    pub(super) fn current_outage(&self) -> Option<Problem> {
        if self.is_closed() { None } else { self.outage.lock().clone() }
    }

    pub(super) fn record_success(&self) {
        self.consecutive_failures.store(0, Relaxed);
        if !self.has_succeeded_since_opening.load(Relaxed)
            && !self.has_succeeded_since_opening.swap(true, Relaxed)
        {
            tracing::info!(store = self.store_name, "cache store recovered");
        }
    }

    pub(super) fn record_failure(&self, error: StoreError) {
        if self.consecutive_failures.fetch_add(1, Relaxed) + 1 >= FAILURE_THRESHOLD {
            self.trip(error);
        }
    }

    fn trip(&self, error: StoreError) {
        *self.last_error.lock() = Some(error);
        if !self.is_open.swap(true, Relaxed) {
            self.opened_notify.notify_one();
        }
    }

    /// Probes the store once at startup. Afterwards, whenever the breaker opens, probes with backoff until
    /// the store recovers. Calls `set_open` on every state change.
    pub(super) async fn run_probes<P: Future<Output = Result<()>>>(
        &self,
        probe: impl Fn() -> P,
        set_open: impl Fn(bool),
    ) {
        match probe().await {
            // A timeout of the startup probe does not open the breaker, because the first connection is
            // slower than later ones.
            Ok(()) | Err(StoreError::TimedOut(_)) => {}
            Err(error) => self.trip(error),
        }
        let mut backoff = Backoff::default();
        loop {
            self.opened_notify.notified().await;
            set_open(true);
            if self.has_succeeded_since_opening.swap(false, Relaxed) {
                backoff = Backoff::default();
                self.report_outage(probe().await.err());
            }
            sleep(backoff.next_delay()).await;
            while let Err(error) = probe().await {
                tracing::debug!(store = self.store_name, "cache store probe failed: {error}");
                sleep(backoff.next_delay()).await;
            }
            self.consecutive_failures.store(0, Relaxed);
            self.is_open.store(false, Relaxed);
            set_open(false);
        }
    }

    /// Logs that the store is unavailable. Reports `probe_error` as the cause if there is one, because it is
    /// usually more specific than the error of the request that opened the breaker.
    fn report_outage(&self, probe_error: Option<StoreError>) {
        let cause = self.last_error.lock().take();
        if let Some(cause) = probe_error.or(cause) {
            let store = &self.store_name;
            let impact = self.outage_impact;
            tracing::warn!(store, "{impact} until the cache store recovers: {cause}");
            let problem = Problem::from(&cause).or_remedy("check the store");
            *self.outage.lock() =
                Some(problem.with_context(format!("{impact} until the store {store} recovers")));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin, time::Duration};

    use tokio::time::{Instant, timeout};

    use super::*;

    const ERROR: StoreError = StoreError::NoSuchBucket;

    fn breaker() -> CircuitBreaker {
        CircuitBreaker::new("store".to_owned(), "nothing is read")
    }

    #[test]
    fn opens_after_consecutive_failures() {
        let breaker = breaker();
        for _ in 0..10 {
            (1..FAILURE_THRESHOLD).for_each(|_| breaker.record_failure(ERROR));
            assert!(breaker.is_closed());
            breaker.record_success();
        }
        (0..FAILURE_THRESHOLD).for_each(|_| breaker.record_failure(ERROR));
        assert!(!breaker.is_closed());
    }

    #[tokio::test(start_paused = true)]
    async fn probes_with_backoff_until_store_recovers() {
        let breaker = breaker();
        let healthy = Cell::new(false);
        let probes = Cell::new(0);
        let reported_open = Cell::new(false);
        let probe = || async {
            probes.set(probes.get() + 1);
            if healthy.get() { Ok(()) } else { Err(ERROR) }
        };
        let mut probing = pin!(breaker.run_probes(probe, |open| reported_open.set(open)));
        let hour = Duration::from_secs(3600);
        assert!(timeout(hour, &mut probing).await.is_err());
        assert!(!breaker.is_closed() && reported_open.get());
        let problem = breaker.current_outage().unwrap().message;
        assert!(problem.starts_with("nothing is read until the store store recovers: "), "{problem}");
        assert!((360..=1000).contains(&probes.get()), "{} probes in an hour", probes.get());
        healthy.set(true);
        assert!(timeout(Duration::from_secs(10), &mut probing).await.is_err());
        assert!(breaker.is_closed() && !reported_open.get() && breaker.current_outage().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn flapping_store_increases_backoff() {
        let breaker = breaker();
        let started = Instant::now();
        let mut probing = pin!(breaker.run_probes(|| async { Ok(()) }, |_| ()));
        let mut closed = 0;
        while started.elapsed() < Duration::from_secs(600) {
            (0..FAILURE_THRESHOLD).for_each(|_| breaker.record_failure(ERROR));
            let _ = timeout(Duration::from_secs(1), &mut probing).await;
            closed += u32::from(breaker.is_closed());
        }
        assert!((60..=250).contains(&closed), "closed {closed} times in ten minutes");
    }
}
