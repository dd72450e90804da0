//! Retry delays. [`Backoff`] retries quickly. [`FullJitterBackoff`] spreads out the retries of many clients.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};

const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Exponential backoff from 100 ms to 5 s. Jitter lengthens each delay by up to 100%.
pub struct Backoff(ExponentialBackoff);

impl Default for Backoff {
    fn default() -> Self {
        let delays = ExponentialBuilder::new()
            .with_min_delay(INITIAL_BACKOFF)
            .with_max_delay(MAX_BACKOFF)
            .with_jitter()
            .without_max_times()
            .build();
        Self(delays)
    }
}

impl Backoff {
    pub fn next_delay(&mut self) -> Duration {
        self.0.next().unwrap_or(MAX_BACKOFF)
    }
}

/// Full-jitter backoff that avoids a thundering herd, such as thousands of watches reconnecting after an API
/// server restart. Each delay is random within a window that starts at 5 s and doubles after every failure,
/// up to 30 s.
#[derive(educe::Educe)]
#[educe(Default(expression = Self(Self::INITIAL_WINDOW)))]
pub struct FullJitterBackoff(Duration);

impl FullJitterBackoff {
    const INITIAL_WINDOW: Duration = Duration::from_secs(5);
    const MAX_WINDOW: Duration = Duration::from_secs(30);

    pub fn next_delay(&mut self) -> Duration {
        let delay = self.0.mul_f64(fastrand::f64());
        self.0 = (self.0 * 2).min(Self::MAX_WINDOW);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_spreads_evenly_over_growing_window() {
        let mut backoffs: Vec<FullJitterBackoff> = (0..3_000).map(|_| FullJitterBackoff::default()).collect();
        for window in [5, 10, 20, 30, 30] {
            let mut buckets = [0; 3];
            for backoff in &mut backoffs {
                let fraction = backoff.next_delay().as_secs_f64() / f64::from(window);
                buckets[(fraction * 3.0) as usize] += 1;
            }
            assert!(buckets.iter().all(|count| (800..1_200).contains(count)), "{window} s: {buckets:?}");
        }
    }
}
