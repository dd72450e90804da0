//! Throttling for log messages that remote peers can trigger.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Limits a log message to once in `SECONDS`, so that remote peers cannot flood the log.
#[derive(Debug, Default)]
pub struct LogThrottle<const SECONDS: u64 = 60>(Mutex<Option<Instant>>);

impl<const SECONDS: u64> LogThrottle<SECONDS> {
    /// Returns `true` at most once per interval.
    pub fn should_log(&self) -> bool {
        let now = Instant::now();
        let mut last = self.0.lock();
        let allowed = last.is_none_or(|last| now.duration_since(last) >= Duration::from_secs(SECONDS));
        if allowed {
            *last = Some(now);
        }
        allowed
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn logs_at_most_once_per_minute() {
        let throttle: LogThrottle = LogThrottle::default();
        assert!(throttle.should_log() && !throttle.should_log());
        advance(Duration::from_secs(59)).await;
        assert!(!throttle.should_log());
        advance(Duration::from_secs(1)).await;
        assert!(throttle.should_log() && !throttle.should_log());
    }
}
