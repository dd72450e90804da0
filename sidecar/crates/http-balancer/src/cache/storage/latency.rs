//! Decides whether to wait briefly for an index lookup before requesting an unknown object from the origin.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

/// Requests wait for an index lookup only if the store is at least this many times faster than the origin.
const MIN_STORE_SPEEDUP_OVER_ORIGIN: u32 = 5;
/// After this many consecutive cache misses, requests go to the origin without waiting for the lookup in the
/// store's index.
const MAX_CONSECUTIVE_LOOKUP_MISSES: u32 = 32;

/// Moving averages of the time to first byte, in microseconds. Zero means that there is no sample yet.
#[derive(Debug, Default)]
pub(in crate::cache) struct LatencyTracker {
    store_micros: AtomicU32,
    origin_micros: AtomicU32,
    consecutive_misses: AtomicU32,
}

impl LatencyTracker {
    /// Records the latency and outcome of an index lookup.
    pub(super) fn record_lookup(&self, latency: Duration, is_hit: bool) {
        update_average(&self.store_micros, latency);
        let misses = if is_hit { 0 } else { self.consecutive_misses.load(Relaxed).saturating_add(1) };
        self.consecutive_misses.store(misses, Relaxed);
    }

    pub(in crate::cache) fn record_origin_response(&self, latency: Duration) {
        update_average(&self.origin_micros, latency);
    }

    /// Returns how long a request may wait for the store, or `None` if it should go to the origin
    /// immediately.
    pub(super) fn max_lookup_wait(&self) -> Option<Duration> {
        let store = self.store_micros.load(Relaxed);
        let limit = self.origin_micros.load(Relaxed) / MIN_STORE_SPEEDUP_OVER_ORIGIN;
        let is_worthwhile = store > 0
            && store <= limit
            && self.consecutive_misses.load(Relaxed) < MAX_CONSECUTIVE_LOOKUP_MISSES;
        is_worthwhile.then(|| Duration::from_micros(limit.into()))
    }
}

/// Updates an exponentially weighted moving average. Concurrent updates may lose a sample, which is harmless.
fn update_average(average: &AtomicU32, latency: Duration) {
    let latency = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX).max(1);
    let previous = average.load(Relaxed);
    let updated = if previous == 0 { latency } else { previous - previous / 4 + latency / 4 };
    average.store(updated, Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_start_requires_fast_store_with_hits() {
        let ms = Duration::from_millis;
        let tracker = LatencyTracker::default();
        assert_eq!(tracker.max_lookup_wait(), None);
        tracker.record_lookup(ms(2), true);
        assert_eq!(tracker.max_lookup_wait(), None, "the origin's latency is still unknown");
        tracker.record_origin_response(ms(20));
        assert_eq!(tracker.max_lookup_wait(), Some(ms(4)));
        (0..MAX_CONSECUTIVE_LOOKUP_MISSES).for_each(|_| tracker.record_lookup(ms(2), false));
        assert_eq!(tracker.max_lookup_wait(), None);
        tracker.record_lookup(ms(2), true);
        assert!(tracker.max_lookup_wait().is_some());
        (0..20).for_each(|_| tracker.record_lookup(ms(9), true));
        assert_eq!(tracker.max_lookup_wait(), None, "the store has become too slow");
    }
}
