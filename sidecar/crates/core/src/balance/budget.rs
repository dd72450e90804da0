//! The budgets of retries and of hedges, which keep them from amplifying an overload. Retries may add 20% to the recent
//! requests, plus a few per second regardless of traffic, and hedges 5%. Only retries of requests that may have reached a
//! backend are charged.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Instant,
};

/// The budget gains one retry for this many requests.
const REQUESTS_PER_EARNED_RETRY: u64 = 5;
const REQUESTS_PER_EARNED_HEDGE: u64 = 20;

/// Maximum number of retries that the budget can save up. It is large enough to retry the in-flight requests
/// of a busy backend that crashes.
const MAX_RETRY_BURST: u64 = 500;
const MAX_HEDGE_BURST: u64 = 20;

/// Retries per second that are allowed regardless of traffic.
const MIN_RETRIES_PER_SECOND: u64 = 10;

/// A token bucket, shared by all workers of a listener. Each request adds one token.
#[derive(Debug)]
pub struct RetryBudget {
    tokens: AtomicU64,
    /// The tokens that one retry or hedge takes.
    price: u64,
    capacity: u64,
    free_per_second: u64,
    start: Instant,
    /// The number of free retries granted between `start` and the last refill.
    free_so_far: AtomicU64,
}

impl RetryBudget {
    pub fn new(now: Instant) -> Self {
        let capacity = MAX_RETRY_BURST * REQUESTS_PER_EARNED_RETRY;
        Self {
            tokens: AtomicU64::new(capacity),
            price: REQUESTS_PER_EARNED_RETRY,
            capacity,
            free_per_second: MIN_RETRIES_PER_SECOND,
            start: now,
            free_so_far: AtomicU64::new(0),
        }
    }

    /// Creates a budget that has only what the requests have earned.
    pub fn for_hedges(now: Instant) -> Self {
        Self {
            tokens: AtomicU64::new(0),
            price: REQUESTS_PER_EARNED_HEDGE,
            capacity: MAX_HEDGE_BURST * REQUESTS_PER_EARNED_HEDGE,
            free_per_second: 0,
            ..Self::new(now)
        }
    }

    /// Adds one request's credit to the budget. While the budget is full, this costs only one atomic load.
    pub fn deposit(&self) {
        if self.tokens.load(Ordering::Relaxed) < self.capacity {
            self.tokens.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Spends one retry or hedge. Returns `false` if the budget is exhausted.
    pub fn withdraw(&self, now: Instant) -> bool {
        let due = now.saturating_duration_since(self.start).as_millis() as u64 * self.free_per_second / 1000;
        let free = due.saturating_sub(self.free_so_far.fetch_max(due, Ordering::Relaxed));
        let refill = free.min(self.free_per_second) * self.price;
        let debit = |balance: u64| (balance + refill).min(self.capacity).checked_sub(self.price);
        self.tokens.try_update(Ordering::Relaxed, Ordering::Relaxed, debit).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
        assert_eq!((0..10_000).filter(|_| budget.withdraw(now)).count() as u64, MAX_RETRY_BURST);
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
        fn retry_budget_is_fifth_of_requests(requests in 0u64..2_000) {
            let now = Instant::now();
            let budget = exhausted_budget(now);
            for _ in 0..requests {
                budget.deposit();
            }
            prop_assert_eq!((0..5_000).filter(|_| budget.withdraw(now)).count() as u64, requests / REQUESTS_PER_EARNED_RETRY);
        }
    }
}
