//! Polls at a pace that a small cluster can afford while several rows run.

use std::time::{Duration, SystemTime};

use anyhow::Result;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Repeats `attempt` until it succeeds. Unlike `eventually`, this finishes a last attempt at the deadline, so that
/// the error shows the state at that time.
pub(super) async fn poll_until<T>(
    deadline: SystemTime,
    description: &str,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    loop {
        let is_last = SystemTime::now() >= deadline;
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if is_last => {
                return Err(error.context(format!("timed out waiting until {description}")));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Runs `work`, and fails as soon as `invariant` does.
pub(super) async fn hold_during(
    mut invariant: impl AsyncFnMut() -> Result<()>,
    work: impl Future<Output = Result<()>>,
) -> Result<()> {
    let violation = async {
        loop {
            if let Err(error) = invariant().await {
                break error;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        error = violation => Err(error),
        result = work => result,
    }
}
