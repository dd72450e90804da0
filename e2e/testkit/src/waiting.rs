//! Helpers that wait for a condition or a value. On timeout, they report what they were waiting for.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

/// Default timeout for one test step, generous enough for a busy machine.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Cluster state changes slowly, so it is polled less often.
const CLUSTER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Awaits `future`, and panics if it takes longer than [`STEP_TIMEOUT`].
pub async fn with_step_timeout<T>(description: &str, future: impl Future<Output = T>) -> T {
    timeout_or_panic(STEP_TIMEOUT, description, future).await
}

/// Like [`with_step_timeout`], with a custom timeout.
pub async fn timeout_or_panic<T>(limit: Duration, description: &str, future: impl Future<Output = T>) -> T {
    tokio::time::timeout(limit, future)
        .await
        .unwrap_or_else(|_| panic!("timed out after {limit:?} waiting for: {description}"))
}

/// Polls until `condition` holds, yielding to other tasks. Panics after [`STEP_TIMEOUT`].
pub async fn wait_until(description: &str, condition: impl FnMut() -> bool) {
    with_step_timeout(description, poll_until_true(condition)).await;
}

/// Polls until `condition` holds, without a timeout.
pub async fn poll_until_true(mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        // An interval would not yield if `condition` took longer than its period.
        tokio::time::sleep(poll_interval(started_at)).await;
    }
}

/// Backs off, because a poll of `/metrics` costs a debug sidecar 3 ms of CPU time. A wait gets 5% longer at most.
fn poll_interval(started_at: Instant) -> Duration {
    (started_at.elapsed() / 20).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)
}

/// Blocks until `attempt` returns a value. Panics after [`STEP_TIMEOUT`].
pub fn retry<T>(description: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    retry_with_timeout(STEP_TIMEOUT, description, || Ok(attempt())).unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`retry`], with a custom timeout. Errors are retried, and the last one is returned on timeout.
pub fn retry_with_timeout<T>(
    limit: Duration,
    description: &str,
    mut attempt: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started_at = Instant::now();
    loop {
        match attempt() {
            Ok(Some(value)) => return Ok(value),
            _ if started_at.elapsed() < limit => thread::park_timeout(poll_interval(started_at)),
            Ok(None) => bail!("timed out after {limit:?} waiting for: {description}"),
            Err(error) => {
                return Err(error.context(format!("timed out after {limit:?} waiting for: {description}")));
            }
        }
    }
}

/// Polls the cluster until `condition` returns a value. Errors are retried, and the last one is returned on
/// timeout.
pub async fn eventually<T>(
    limit: Duration,
    description: &str,
    mut condition: impl AsyncFnMut() -> Result<Option<T>>,
) -> Result<T> {
    let started_at = Instant::now();
    let mut last_error = None;
    loop {
        match tokio::time::timeout(
            limit.saturating_sub(started_at.elapsed()).max(CLUSTER_POLL_INTERVAL),
            condition(),
        )
        .await
        {
            Ok(Ok(Some(value))) => return Ok(value),
            Ok(Ok(None)) => last_error = None,
            Ok(Err(error)) => last_error = Some(error),
            Err(_) => {}
        }
        if started_at.elapsed() >= limit {
            let context = format!("timed out after {limit:?} waiting for: {description}");
            return match last_error {
                Some(error) => Err(error.context(context)),
                None => bail!(context),
            };
        }
        tokio::time::sleep(CLUSTER_POLL_INTERVAL).await;
    }
}
