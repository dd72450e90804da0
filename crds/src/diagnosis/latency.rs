//! The buckets of every latency histogram, and the percentiles that are estimated from them.

/// The upper bounds of the buckets. A final unbounded bucket is implied. Each bound is at most 1.6 times the
/// previous one, which [`estimate_quantile`] relies on.
pub const LATENCY_BOUNDS_MICROS: [u64; 31] = [
    500, 700, 1_000, 1_600, 2_500, 3_500, 5_000, 7_000, 10_000, 16_000, 25_000, 35_000, 50_000, 70_000,
    100_000, 160_000, 250_000, 350_000, 500_000, 700_000, 1_000_000, 1_600_000, 2_500_000, 3_500_000,
    5_000_000, 7_000_000, 10_000_000, 16_000_000, 25_000_000, 40_000_000, 60_000_000,
];

/// An estimate differs from every latency of its bucket by at most this share.
const MAX_ERROR: f64 = 0.24;

/// Returns the index of the bucket that counts a latency.
#[inline]
pub fn latency_bucket(micros: u64) -> usize {
    // Most calls are fast, so this takes fewer steps than a binary search.
    LATENCY_BOUNDS_MICROS.iter().position(|bound| micros <= *bound).unwrap_or(LATENCY_BOUNDS_MICROS.len())
}

/// Estimates a quantile in seconds. `buckets` has each bucket's upper bound in seconds and its own count, in
/// ascending order. Returns `None` if all buckets are empty.
///
/// This interpolates like Prometheus's `histogram_quantile`, but stays away from the ends of a bucket, where
/// that can be wrong by the bucket's whole width.
pub fn estimate_quantile(buckets: impl Iterator<Item = (f64, f64)> + Clone, quantile: f64) -> Option<f64> {
    let mut rank = buckets.clone().map(|(_, count)| count).sum::<f64>() * quantile;
    if rank <= 0.0 {
        return None;
    }
    let mut lower = 0.0;
    for (upper, count) in buckets.take_while(|(upper, _)| upper.is_finite()) {
        if rank <= count {
            let estimate = lower + (upper - lower) * rank / count;
            let (min, max) = (upper * (1.0 - MAX_ERROR), lower * (1.0 + MAX_ERROR));
            // The first bucket is too wide for this.
            return Some(if min <= max { estimate.clamp(min, max) } else { estimate });
        }
        rank -= count;
        lower = upper;
    }
    Some(lower)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_a_quarter_up_to_a_minute() {
        let latencies = std::iter::successors(Some(501), |micros| Some(micros + micros / 100));
        for micros in
            latencies.take_while(|micros| *micros <= 60_000_000).chain(LATENCY_BOUNDS_MICROS).skip(1)
        {
            let buckets = LATENCY_BOUNDS_MICROS.iter().enumerate().map(|(index, bound)| {
                (*bound as f64 / 1e6, if index == latency_bucket(micros) { 100.0 } else { 0.0 })
            });
            for quantile in [0.5, 0.95, 0.99].into_iter().filter(|_| micros > 500) {
                let ratio = estimate_quantile(buckets.clone(), quantile).unwrap() / (micros as f64 / 1e6);
                assert!((0.75..=1.25).contains(&ratio), "{micros} µs, quantile {quantile}: {ratio}");
            }
        }
    }

    #[test]
    fn slower_calls_show_as_last_bound() {
        assert_eq!(estimate_quantile([(60.0, 1.0), (f64::INFINITY, 9.0)].into_iter(), 0.5), Some(60.0));
        assert_eq!(estimate_quantile([(60.0, 0.0)].into_iter(), 0.5), None);
    }
}
