//! Limits the total size of the request bodies being read that are larger than a connection's buffer.

use std::{cell::Cell, pin::pin, time::Duration};

use sidecar_net::limits::LogThrottle;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

const SMALL_UPLOADS_BUDGET_BYTES: usize = 4 << 20;
const LARGE_UPLOADS_BUDGET_BYTES: usize = 16 << 20;
pub(super) const MAX_SMALL_UPLOAD_BYTES: usize = 128 * 1024;

/// An upload stops waiting after a period in which its queue has not moved, or after the last period.
const WAIT_PERIOD: Duration = Duration::from_secs(10);
const MAX_WAIT_PERIODS: usize = 6;

/// Small bodies have their own budget, so that they do not wait behind large ones.
pub(super) struct UploadBudget {
    small: Pool,
    large: Pool,
    log_throttle: LogThrottle,
}

struct Pool {
    bytes: Semaphore,
    admitted_count: Cell<u64>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "other uploads have held the upload memory for too long; retry, or send fewer large values at a time"
)]
pub(super) struct BudgetExhausted;

impl UploadBudget {
    pub(super) fn new() -> Self {
        let pool = |bytes| Pool { bytes: Semaphore::new(bytes), admitted_count: Cell::new(0) };
        Self {
            small: pool(SMALL_UPLOADS_BUDGET_BYTES),
            large: pool(LARGE_UPLOADS_BUDGET_BYTES),
            log_throttle: LogThrottle::default(),
        }
    }

    /// Waits until there is memory for a request body of `length` bytes.
    pub(super) async fn reserve(&self, length: usize) -> Result<SemaphorePermit<'_>, BudgetExhausted> {
        let pool = if length <= MAX_SMALL_UPLOAD_BYTES { &self.small } else { &self.large };
        let mut acquire = pin!(pool.bytes.acquire_many(length as u32));
        for _ in 0..MAX_WAIT_PERIODS {
            let admitted_before = pool.admitted_count.get();
            match timeout(WAIT_PERIOD, &mut acquire).await {
                Ok(Ok(permit)) => {
                    pool.admitted_count.update(|count| count + 1);
                    return Ok(permit);
                }
                Err(_) if pool.admitted_count.get() > admitted_before => {}
                _ => break,
            }
        }
        if self.log_throttle.should_log() {
            tracing::warn!(error = %BudgetExhausted, "the key-value store rejected an upload");
        }
        Err(BudgetExhausted)
    }
}
