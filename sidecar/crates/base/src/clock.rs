//! Wall-clock time. A clock set before the Unix epoch reads as zero.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the current Unix time in seconds.
pub fn now() -> i64 {
    i64::try_from(since_epoch().as_secs()).unwrap_or(i64::MAX)
}

/// Returns the time elapsed since the Unix epoch.
pub fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
