//! Decides which requests to reject while the process is short of memory.

use std::sync::atomic::Ordering;

use sidecar_net::memory::{self, GUARANTEED_CONCURRENCY, MemoryLevel};

use super::{connection::ServerConnection, worker::HttpWorker};

/// Returns `true`, and counts a rejection, if there is no memory for another request on this connection.
#[inline]
pub(super) fn must_reject(worker: &HttpWorker, connection: &ServerConnection) -> bool {
    let is_busy = worker.counters.inflight_requests.load(Ordering::Relaxed) >= GUARANTEED_CONCURRENCY;
    if is_busy && memory::refresh_level() == MemoryLevel::Critical {
        memory::record_rejection();
        return true;
    }
    connection.permit.as_ref().is_some_and(|permit| permit.arrived_during_overload && permit.check_overload())
}
