//! Decides which requests to reject while the process is short of memory.

use std::sync::atomic::Ordering;

use sidecar_http_types::message::{Framing, RequestHead, ResponseHead};
use sidecar_net::memory::{self, GUARANTEED_CONCURRENCY, MAX_INITIAL_SIZE, MemoryLevel};

use super::{connection::ServerConnection, worker::HttpWorker};

/// Returns `true`, and counts a rejection, if there is no memory for another request on this connection.
#[inline]
pub(super) fn must_reject(worker: &HttpWorker, connection: &ServerConnection, request: &RequestHead) -> bool {
    let level = if is_large(request.framing) { MemoryLevel::Full } else { MemoryLevel::Critical };
    rejects_at(worker, level)
        || connection
            .permit
            .as_ref()
            .is_some_and(|permit| permit.arrived_during_overload && permit.check_overload())
}

/// Like [`must_reject`], for a download whose size is now known. A burst of requests is admitted before the
/// responses take their memory, and a GET can safely be repeated.
#[inline]
pub(super) fn must_reject_download(
    worker: &HttpWorker,
    request: &RequestHead,
    response: &ResponseHead,
) -> bool {
    let level = match response.framing {
        framing if is_large(framing) => MemoryLevel::Full,
        Framing::Chunked | Framing::UntilClose => MemoryLevel::Critical,
        Framing::None | Framing::Length(_) => return false,
    };
    request.method() == b"GET" && matches!(response.status, 200 | 206) && rejects_at(worker, level)
}

fn is_large(framing: Framing) -> bool {
    matches!(framing, Framing::Length(length) if length > MAX_INITIAL_SIZE as u64)
}

#[inline]
fn rejects_at(worker: &HttpWorker, level: MemoryLevel) -> bool {
    let is_busy = worker.counters.inflight_requests.load(Ordering::Relaxed) >= GUARANTEED_CONCURRENCY;
    let is_rejected = is_busy && memory::refresh_level() >= level;
    if is_rejected {
        memory::record_rejection();
    }
    is_rejected
}
