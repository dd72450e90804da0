//! Rate calculation for counters.

use serde::Serialize;

/// A counter's total and its per-second rate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct CounterStats {
    pub total: u64,
    pub per_second: Option<f64>,
}

impl CounterStats {
    /// Computes the rate between two values. A counter that is new or has decreased is assumed to have
    /// started from zero.
    pub(super) fn new(earlier: Option<u64>, later: u64, seconds: Option<f64>) -> Self {
        let increase = later.checked_sub(earlier.unwrap_or(0)).unwrap_or(later);
        Self { total: later, per_second: seconds.map(|seconds| increase as f64 / seconds) }
    }

    /// Returns this total with its rate since an earlier reading of the counter.
    pub(super) fn since(self, earlier: Option<Self>, seconds: Option<f64>) -> Self {
        Self::new(earlier.map(|earlier| earlier.total), self.total, seconds)
    }

    pub(super) fn add_to_total(&mut self, value: u64) {
        self.total = self.total.saturating_add(value);
    }

    pub(super) fn add(&mut self, other: Self) {
        self.total = self.total.saturating_add(other.total);
        self.per_second = self.per_second.zip(other.per_second).map(|(a, b)| a + b);
    }
}
