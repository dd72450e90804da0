//! Handles transfers that take their memory only after their connections were admitted.

use std::{io, sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::{Instant, sleep_until};

use super::{
    BUDGET, CONTROLLER, GUARANTEED_CONCURRENCY, MAX_INITIAL_SIZE, MemoryLevel, record_rejection,
    refresh_level,
};
use crate::Stream;

/// A smaller message takes about as much memory as its connection.
const MIN_BULK_BYTES: u64 = 16 * 1024;
/// A transfer's socket is checked for a backlog at most once per this many bytes.
const BACKLOG_CHECK_BYTES: u64 = 4 * 1024;
/// Exempts a small request that arrives before its stream is read.
const MIN_BACKLOG_BYTES: usize = 1024;
/// From this usage on, a transfer is reset when it first has to wait for its reader, and then whenever it has to.
const FIRST_STALL_PERCENT: u8 = 92;
const ANY_STALL_PERCENT: u8 = 95;
/// How long a new transfer may take to fill its buffers.
const FILL_TIME: Duration = Duration::from_millis(250);

/// The last defense against an OOM kill, for connections that were idle and then fill their buffers all at once.
#[derive(Debug, Default)]
pub struct StallGuard {
    has_stalled: bool,
    checked_bytes: u64,
}

/// Leaves a burst of slow transfers in the listen backlog until the memory of the earlier ones can be measured. The
/// excess is then rejected at its start, instead of being reset later.
pub(crate) struct AcceptPacer {
    period_end: Instant,
    max_open: usize,
}

impl StallGuard {
    /// Fails, and counts a rejection, if there is no memory for a transfer to wait for its reader.
    pub fn admit_stall(&mut self, transferred_bytes: u64) -> io::Result<()> {
        if transferred_bytes < MIN_BULK_BYTES { Ok(()) } else { self.admit() }
    }

    /// Like [`Self::admit_stall`], for a transfer that waits for its source. Its reader may be slow even so, because the
    /// kernel takes tens of KiB before a write has to wait.
    #[inline]
    pub fn admit_backlog(&mut self, transferred_bytes: u64, sink: Option<&Stream>) -> io::Result<()> {
        if transferred_bytes.abs_diff(self.checked_bytes) < BACKLOG_CHECK_BYTES {
            return Ok(());
        }
        self.checked_bytes = transferred_bytes;
        let has_backlog = |sink: &Stream| sink.socket().unsent_bytes() >= MIN_BACKLOG_BYTES;
        if refresh_level() == MemoryLevel::Critical && sink.is_some_and(has_backlog) {
            self.admit()
        } else {
            Ok(())
        }
    }

    fn admit(&mut self) -> io::Result<()> {
        let max_percent = if std::mem::replace(&mut self.has_stalled, true) {
            ANY_STALL_PERCENT
        } else {
            CONTROLLER.stalled_transfers.fetch_add(1, Relaxed);
            FIRST_STALL_PERCENT
        };
        if CONTROLLER.are_many_stalled() && sheds_at(max_percent) {
            return Err(io::Error::new(
                io::ErrorKind::OutOfMemory,
                "the reader is slow, and memory is short",
            ));
        }
        Ok(())
    }
}

impl Drop for StallGuard {
    fn drop(&mut self) {
        if self.has_stalled {
            CONTROLLER.stalled_transfers.fetch_sub(1, Relaxed);
        }
    }
}

impl AcceptPacer {
    pub(crate) fn new() -> Self {
        Self { period_end: Instant::now(), max_open: 0 }
    }

    /// Waits if the sockets that were opened recently, and are still open, could use up the free memory.
    pub(crate) async fn wait(&mut self) {
        if !CONTROLLER.are_many_stalled() || refresh_level() >= MemoryLevel::Full {
            return;
        }
        if BUDGET.open_count() >= self.max_open && Instant::now() < self.period_end {
            sleep_until(self.period_end).await;
        }
        if Instant::now() >= self.period_end {
            self.period_end = Instant::now() + FILL_TIME;
            self.max_open =
                BUDGET.open_count() + BUDGET.headroom() / MAX_INITIAL_SIZE + 2 * GUARANTEED_CONCURRENCY;
        }
    }
}

/// Returns `true`, and counts a rejection, if there is no memory for `bytes` that no reader is waiting for.
#[inline]
pub(crate) fn must_shed_backlog(bytes: usize) -> bool {
    bytes >= MIN_BACKLOG_BYTES && CONTROLLER.are_many_stalled() && sheds_at(ANY_STALL_PERCENT)
}

/// Returns `true`, and counts a rejection, if there is no memory for a backlog that the budget has not covered. Even a
/// few of those can be large.
pub(crate) fn must_shed_overdraft() -> bool {
    sheds_at(FIRST_STALL_PERCENT)
}

fn sheds_at(percent: u8) -> bool {
    let is_shed = refresh_level() == MemoryLevel::Critical && CONTROLLER.percent_used() >= percent;
    if is_shed {
        record_rejection();
    }
    is_shed
}
