//! The retry budget, which keeps retries from amplifying an overload. It allows retries for 20% of recent
//! requests, plus a few per second regardless of traffic. Only retries of requests that may have reached a
//! backend are charged.

use std::{
    sync::atomic::{AtomicI64, AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// The budget gains one retry for this many requests.
const REQUESTS_PER_EARNED_RETRY: i64 = 5;

/// Maximum number of retries that the budget can save up. It is large enough to retry the in-flight requests
/// of a busy backend that crashes.
const MAX_RETRY_BURST: i64 = 500;

/// Retries per second that are allowed regardless of traffic.
const MIN_RETRIES_PER_SECOND: u64 = 10;

/// A token bucket for retries, shared by all workers of a listener.
#[derive(Debug)]
pub struct RetryBudget {
    tokens: AtomicI64,
    start: Instant,
    /// Time of the last refill, in milliseconds since `start`.
    last_refill_ms: AtomicU64,
}

impl RetryBudget {
    pub fn new(now: Instant) -> Self {
        Self {
            tokens: AtomicI64::new(MAX_RETRY_BURST * REQUESTS_PER_EARNED_RETRY),
            start: now,
            last_refill_ms: AtomicU64::new(0),
        }
    }

    /// Adds one request's credit to the retry budget. While the budget is full, this costs only one atomic
    /// load.
    pub fn deposit(&self) {
        if self.tokens.load(Ordering::Relaxed) < MAX_RETRY_BURST * REQUESTS_PER_EARNED_RETRY {
            self.tokens.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Spends one retry. Returns `false` if the budget is exhausted.
    pub fn withdraw(&self, now: Instant) -> bool {
        self.refill(now);
        let debit = |balance: i64| {
            (balance >= REQUESTS_PER_EARNED_RETRY).then(|| balance - REQUESTS_PER_EARNED_RETRY)
        };
        self.tokens.try_update(Ordering::Relaxed, Ordering::Relaxed, debit).is_ok()
    }

    fn refill(&self, now: Instant) {
        let step = Duration::from_secs(1).as_millis() as u64 / MIN_RETRIES_PER_SECOND;
        let elapsed = now.saturating_duration_since(self.start).as_millis() as u64;
        let last_refill = self.last_refill_ms.load(Ordering::Relaxed);
        let free = elapsed.saturating_sub(last_refill) / step;
        if free == 0 {
            return;
        }
        let claimed = self.last_refill_ms.compare_exchange(
            last_refill,
            last_refill + free * step,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        if claimed.is_ok() {
            let free = (free.min(MIN_RETRIES_PER_SECOND) as i64) * REQUESTS_PER_EARNED_RETRY;
            let add = |balance: i64| Some((balance + free).min(MAX_RETRY_BURST * REQUESTS_PER_EARNED_RETRY));
            let _ = self.tokens.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn exhausted_budget(now: Instant) -> RetryBudget {
        let budget = RetryBudget::new(now);
        while budget.withdraw(now) {}
        budget
    }

    #[test]
    fn retry_burst_is_bounded() {
        let now = Instant::now();
        let budget = RetryBudget::new(now);
        assert_eq!((0..10_000).filter(|_| budget.withdraw(now)).count() as i64, MAX_RETRY_BURST);
    }

    #[test]
    fn retry_budget_refills_at_minimum_rate() {
        let now = Instant::now();
        let budget = exhausted_budget(now);
        let later = now + Duration::from_secs(1);
        assert_eq!((0..100).filter(|_| budget.withdraw(later)).count() as u64, MIN_RETRIES_PER_SECOND);
        let much_later = now + Duration::from_secs(100);
        assert_eq!((0..100).filter(|_| budget.withdraw(much_later)).count() as u64, MIN_RETRIES_PER_SECOND);
    }

    proptest! {
        #[test]
        fn retry_budget_is_fifth_of_requests(requests in 0i64..2_000) {
            let now = Instant::now();
            let budget = exhausted_budget(now);
            for _ in 0..requests {
                budget.deposit();
            }
            prop_assert_eq!((0..5_000).filter(|_| budget.withdraw(now)).count() as i64, requests / REQUESTS_PER_EARNED_RETRY);
        }
    }
}
