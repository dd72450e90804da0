//! Keeps the kernel's buffers of TCP sockets within the [memory budget](crate::memory::BUDGET). Left alone, they
//! grow to megabytes each, and cgroup v2 charges them to the container.
//!
//! A connection that moves only a few KiB costs no system call here.

mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::TcpStream,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;
use sidecar_base::housekeeping::record_activity;

pub(crate) use self::receive::{limit_initial_receive_buffer, set_initial_receive_buffer};
use self::{receive::ReceiveBuffer, send::SendBuffer};
use crate::memory::{self, Budget, OpenCount};

/// A direction is first sized before the call that could take it past this many bytes.
const UNSIZED_BYTES: u64 = 24 * 1024;

/// The sockets that hold a reservation.
static GROWN_SOCKETS: Mutex<Vec<Weak<Mutex<SizedSocket>>>> = Mutex::new(Vec::new());

/// Sizes both buffers of one socket.
pub(crate) struct SocketBuffers {
    received: Progress,
    sent: Progress,
    sized: OnceLock<Arc<Mutex<SizedSocket>>>,
    budget: &'static Budget,
    _open: OpenCount,
}

/// The bytes moved in one direction. Only one task at a time updates them.
struct Progress {
    total: AtomicU64,
    next_resize_at: AtomicU64,
}

struct SizedSocket {
    socket: Arc<TcpStream>,
    receive: Option<ReceiveBuffer>,
    send: Option<SendBuffer>,
    max_unsent: usize,
    is_listed: bool,
}

impl SocketBuffers {
    pub(crate) fn new(budget: &'static Budget) -> Self {
        let progress =
            || Progress { total: AtomicU64::new(0), next_resize_at: AtomicU64::new(UNSIZED_BYTES) };
        Self {
            received: progress(),
            sent: progress(),
            sized: OnceLock::new(),
            budget,
            _open: budget.count_open(1),
        }
    }

    /// Calls `read`, which takes up to `max_bytes` from the socket.
    #[inline]
    pub(crate) fn read(
        &self,
        socket: &Arc<TcpStream>,
        max_bytes: usize,
        read: impl FnOnce() -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.received.is_resize_due(max_bytes) {
            self.resize(socket, &self.received, |sized, now, total| {
                let buffer = match &mut sized.receive {
                    Some(buffer) => buffer,
                    none => none.insert(ReceiveBuffer::new(socket, self.budget, now)?),
                };
                buffer.resize(socket, now, total)
            });
        }
        let count = read()?;
        self.received.add(count);
        Ok(count)
    }

    /// Calls `write`, which gives up to `max_bytes` to the socket.
    #[inline]
    pub(crate) fn write(
        &self,
        socket: &Arc<TcpStream>,
        max_bytes: usize,
        write: impl FnOnce() -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.sent.is_resize_due(max_bytes) {
            self.resize(socket, &self.sent, |sized, now, total| {
                let buffer = match &mut sized.send {
                    Some(buffer) => buffer,
                    none => none.insert(SendBuffer::new(socket, self.budget, now)?),
                };
                buffer.resize(socket, now, total, sized.max_unsent)
            });
        }
        let count = write()?;
        self.sent.add(count);
        Ok(count)
    }

    /// Limits the unsent bytes in the kernel further than the budget does, from the next write on.
    pub(crate) fn set_max_unsent(&self, socket: &Arc<TcpStream>, bytes: usize) {
        self.sized(socket).lock().max_unsent = bytes;
        self.sent.next_resize_at.store(0, Relaxed);
    }

    /// Calls `resize`, which returns after how many more bytes to call it again.
    #[cold]
    fn resize(
        &self,
        socket: &Arc<TcpStream>,
        progress: &Progress,
        resize: impl FnOnce(&mut SizedSocket, Instant, u64) -> io::Result<usize>,
    ) {
        memory::refresh_level();
        let shared = self.sized(socket);
        let mut sized = shared.lock();
        let total = progress.total.load(Relaxed);
        let next = match resize(&mut sized, Instant::now(), total) {
            Ok(interval) => (total + interval as u64).max(UNSIZED_BYTES + 1),
            // Some sandboxes lack these options.
            Err(error) => {
                tracing::debug!(%error, "failed to size a socket buffer; leaving it to the kernel");
                u64::MAX
            }
        };
        progress.next_resize_at.store(next, Relaxed);
        if sized.has_reservation() {
            record_activity();
            if !std::mem::replace(&mut sized.is_listed, true) {
                GROWN_SOCKETS.lock().push(Arc::downgrade(shared));
            }
        }
    }

    fn sized(&self, socket: &Arc<TcpStream>) -> &Arc<Mutex<SizedSocket>> {
        self.sized.get_or_init(|| {
            let socket = Arc::clone(socket);
            Arc::new(Mutex::new(SizedSocket {
                socket,
                receive: None,
                send: None,
                max_unsent: usize::MAX,
                is_listed: false,
            }))
        })
    }
}

impl Progress {
    #[inline]
    fn is_resize_due(&self, max_bytes: usize) -> bool {
        let next = self.next_resize_at.load(Relaxed);
        let remaining = next.saturating_sub(self.total.load(Relaxed));
        remaining == 0 || next == UNSIZED_BYTES && max_bytes as u64 > remaining
    }

    #[inline]
    fn add(&self, count: usize) {
        self.total.store(self.total.load(Relaxed) + count as u64, Relaxed);
    }
}

impl SizedSocket {
    fn has_reservation(&self) -> bool {
        self.receive.as_ref().is_some_and(ReceiveBuffer::has_reservation)
            || self.send.as_ref().is_some_and(SendBuffer::has_reservation)
    }

    fn reclaim_if_idle(&mut self, now: Instant, is_starved: bool) -> io::Result<()> {
        if let Some(send) = &mut self.send {
            send.reclaim_if_idle(&self.socket, now)?;
        }
        match &mut self.receive {
            Some(receive) if is_starved => receive.reclaim_if_idle(&self.socket, now),
            _ => Ok(()),
        }
    }
}

/// Returns the buffers of idle sockets to the budget. Receive buffers are reclaimed only if a transfer
/// `is_starved`, because that can cost their peers a retransmission.
pub(crate) fn reclaim_idle(is_starved: bool) {
    let now = Instant::now();
    let mut sockets = std::mem::take(&mut *GROWN_SOCKETS.lock());
    sockets.retain(|socket| {
        let Some(socket) = socket.upgrade() else { return false };
        let mut sized = socket.lock();
        sized.is_listed = sized.reclaim_if_idle(now, is_starved).is_ok() && sized.has_reservation();
        sized.is_listed
    });
    GROWN_SOCKETS.lock().append(&mut sockets);
}
