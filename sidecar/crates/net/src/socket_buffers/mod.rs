//! Keeps the kernel's buffers of TCP sockets within the [memory budget](crate::memory::BUDGET). Left alone, they
//! grow to megabytes each, and cgroup v2 charges them to the container.
//!
//! A connection that moves only a few KiB costs no system call here.

mod grown;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::TcpStream,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;
use sidecar_base::housekeeping::record_activity;

pub(crate) use self::{
    grown::GROWN_SOCKETS,
    receive::{limit_initial_receive_buffer, set_initial_receive_buffer, tunnel_initial_size},
};
use self::{grown::GrownSockets, receive::ReceiveBuffer, send::SendBuffer};
use crate::memory::{self, MAX_INITIAL_SIZE, MemoryLevel, OpenCount};

/// A direction is first sized before the call that could take it past this many bytes.
const UNSIZED_BYTES: u64 = 24 * 1024;
/// An idle receive buffer is sized again after this many bytes.
const WAKE_BYTES: u64 = 4 * 1024;

/// Sizes both buffers of one socket.
pub(crate) struct SocketBuffers {
    received: Progress,
    sent: Progress,
    sized: OnceLock<Box<Mutex<SizedSocket>>>,
    is_multiplexed: AtomicBool,
    grown: &'static GrownSockets,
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
    pub(crate) fn new(grown: &'static GrownSockets) -> Arc<Self> {
        let progress =
            || Progress { total: AtomicU64::new(0), next_resize_at: AtomicU64::new(UNSIZED_BYTES) };
        Arc::new(Self {
            received: progress(),
            sent: progress(),
            sized: OnceLock::new(),
            is_multiplexed: AtomicBool::new(false),
            grown,
            _open: grown.budget.count_open(1),
        })
    }

    /// Calls `read`, which takes up to `max_bytes` from the socket.
    #[inline]
    pub(crate) fn read(
        self: &Arc<Self>,
        socket: &Arc<TcpStream>,
        max_bytes: usize,
        read: impl FnOnce() -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.received.is_resize_due(max_bytes) {
            self.resize(socket, &self.received, |sized, now, total| {
                let buffer = match &mut sized.receive {
                    Some(buffer) => buffer,
                    none => {
                        none.insert(ReceiveBuffer::new(socket, self.grown.budget, MAX_INITIAL_SIZE, now)?)
                    }
                };
                if self.is_multiplexed.load(Relaxed) {
                    buffer.charge_as_nearby();
                }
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
        self: &Arc<Self>,
        socket: &Arc<TcpStream>,
        max_bytes: usize,
        write: impl FnOnce() -> io::Result<usize>,
    ) -> io::Result<usize> {
        if self.sent.is_resize_due(max_bytes) {
            self.resize(socket, &self.sent, |sized, now, total| {
                let buffer = match &mut sized.send {
                    Some(buffer) => buffer,
                    none => none.insert(SendBuffer::new(socket, self.grown.budget, now)?),
                };
                buffer.resize(socket, now, total, sized.max_unsent)
            });
        }
        let count = write()?;
        self.sent.add(count);
        Ok(count)
    }

    /// Gives a new connection a receive buffer of `size` bytes, which may exceed the initial size.
    pub(crate) fn start_with_size(self: &Arc<Self>, socket: &Arc<TcpStream>, size: usize) {
        if size > self.grown.budget.initial_size() {
            self.resize(socket, &self.received, |sized, now, _| {
                sized.receive = Some(ReceiveBuffer::with_size(socket, self.grown.budget, size, now)?);
                Ok(0)
            });
        } else if size < MAX_INITIAL_SIZE {
            receive::lock_initial_size(socket);
        }
    }

    pub(crate) fn set_multiplexed(&self) {
        self.is_multiplexed.store(true, Relaxed);
    }

    /// Limits the unsent bytes in the kernel further than the budget does, from the next write on.
    pub(crate) fn set_max_unsent(&self, socket: &Arc<TcpStream>, bytes: usize) {
        self.sized(socket).lock().max_unsent = bytes;
        self.sent.next_resize_at.store(0, Relaxed);
    }

    /// Calls `resize`, which returns after how many more bytes to call it again.
    #[cold]
    fn resize(
        self: &Arc<Self>,
        socket: &Arc<TcpStream>,
        progress: &Progress,
        resize: impl FnOnce(&mut SizedSocket, Instant, u64) -> io::Result<usize>,
    ) {
        let now = Instant::now();
        if memory::refresh_level() > MemoryLevel::Normal {
            self.grown.relieve_shortage(now);
        }
        let mut sized = self.sized(socket).lock();
        let total = progress.total.load(Relaxed);
        let next = match resize(&mut sized, now, total) {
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
        }
        if sized.has_grown() && !std::mem::replace(&mut sized.is_listed, true) {
            self.grown.insert(self);
        }
    }

    /// Calls `change`, which returns `true` if the receive buffer must be sized again as soon as it is in use.
    fn change_idle_receive_buffer(
        &self,
        sized: &mut SizedSocket,
        change: impl FnOnce(&mut ReceiveBuffer, &TcpStream) -> io::Result<bool>,
    ) -> io::Result<()> {
        if let Some(receive) = &mut sized.receive
            && change(receive, &sized.socket)?
        {
            let total = self.received.total.load(Relaxed);
            self.received.next_resize_at.fetch_min((total + WAKE_BYTES).max(UNSIZED_BYTES + 1), Relaxed);
        }
        Ok(())
    }

    fn sized(&self, socket: &Arc<TcpStream>) -> &Mutex<SizedSocket> {
        self.sized.get_or_init(|| {
            let socket = Arc::clone(socket);
            Box::new(Mutex::new(SizedSocket {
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

    fn has_grown(&self) -> bool {
        self.has_reservation() || self.receive.as_ref().is_some_and(ReceiveBuffer::has_grown)
    }
}
