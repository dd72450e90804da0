//! Sizes the receive buffer of a session's socket within the memory budget. It fills when a backend sends faster
//! than the worker forwards.
//!
//! Only active sessions draw on the budget. UDP promises its peer nothing, so the buffers of idle ones can shrink.

use std::{
    os::fd::AsFd,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use sidecar_net::{
    memory::{self, BUDGET, Demand, MAX_INITIAL_SIZE, MIN_INITIAL_SIZE, OpenCount, Reservation},
    options,
};
use socket2::SockRef;

const FULL_SIZE: usize = 2 << 20;

/// Bytes that all idle sessions keep beyond the smallest size, for datagrams that a backend sends unasked.
static IDLE_BYTES: AtomicUsize = AtomicUsize::new(0);

pub(super) struct SessionBuffer {
    initial_size: usize,
    /// The size that the kernel was asked for, which `net.core.rmem_max` may cap.
    requested_size: usize,
    size: usize,
    reservation: Reservation,
    /// Absent while the session is idle.
    open: Option<OpenCount>,
    idle_bytes: usize,
    was_used: bool,
    had_backlog: bool,
    dropped: u32,
}

impl SessionBuffer {
    /// Takes over a socket that has the budget's initial size.
    pub(super) fn new() -> Self {
        let size = BUDGET.initial_size();
        Self {
            initial_size: size,
            requested_size: size,
            size,
            reservation: BUDGET.reservation(),
            open: None,
            idle_bytes: 0,
            was_used: false,
            had_backlog: false,
            dropped: 0,
        }
    }

    /// Returns `true` if the session was idle. The caller must then call [`Self::release_if_idle`] periodically.
    #[inline]
    pub(super) fn record_use(&mut self, socket: impl AsFd) -> bool {
        self.was_used = true;
        let was_idle = self.open.is_none();
        if was_idle {
            self.activate(socket);
        }
        was_idle
    }

    fn activate(&mut self, socket: impl AsFd) {
        self.set_idle_bytes(0);
        self.initial_size = BUDGET.initial_size();
        // Like a TCP connection, a session counts for both of its ends.
        self.open = Some(BUDGET.count_open(2));
        // UDP has no backpressure, so a buffer that grows after the first burst has already lost part of it.
        let has_room = BUDGET.reserved() < BUDGET.capacity() / 8;
        self.reserve(socket, self.allowance(if has_room { FULL_SIZE } else { self.size }));
    }

    /// Grows the buffer if a batch of `bytes` shows that datagrams queue up.
    pub(super) fn record_batch(&mut self, socket: impl AsFd, messages: usize, bytes: u64, has_more: bool) {
        let is_large = has_more || bytes > self.initial_size as u64 / 4;
        self.had_backlog |= is_large || messages > 1;
        if is_large {
            let size = self.allowance(FULL_SIZE);
            if size >= 2 * self.requested_size {
                self.reserve(socket, size);
            }
        }
    }

    /// Returns how many datagrams have not fit into the buffer since the last call.
    pub(super) fn take_dropped(&mut self, socket: impl AsFd) -> u64 {
        if !std::mem::take(&mut self.had_backlog) {
            return 0;
        }
        let total = options::dropped_packets(socket).unwrap_or(self.dropped);
        let dropped = total.wrapping_sub(std::mem::replace(&mut self.dropped, total)).into();
        if dropped > 0 && self.requested_size <= MAX_INITIAL_SIZE {
            memory::record_dropped_datagrams(dropped);
        }
        dropped
    }

    /// Returns the buffer to the budget, and `true`, if it was not used since the last call.
    pub(super) fn release_if_idle(&mut self, socket: impl AsFd) -> bool {
        if std::mem::take(&mut self.was_used) {
            return false;
        }
        let max_size = max_idle_size(IDLE_BYTES.load(Relaxed), BUDGET.capacity());
        if self.size > max_size {
            self.resize(socket, max_size);
        }
        self.open = None;
        self.reservation.set(0);
        self.set_idle_bytes(self.size.saturating_sub(MIN_INITIAL_SIZE));
        true
    }

    fn allowance(&self, preferred: usize) -> usize {
        self.reservation.allowance(Demand { needed: 0, preferred }, self.initial_size)
    }

    fn reserve(&mut self, socket: impl AsFd, size: usize) {
        self.resize(socket, size);
        self.reservation.set(self.size.saturating_sub(self.initial_size));
    }

    fn resize(&mut self, socket: impl AsFd, size: usize) {
        let socket = SockRef::from(&socket);
        // The kernel doubles the value.
        if std::mem::replace(&mut self.requested_size, size) != size
            && let Ok(size) = socket.set_recv_buffer_size(size / 2).and_then(|()| socket.recv_buffer_size())
        {
            self.size = size;
        }
    }

    fn set_idle_bytes(&mut self, bytes: usize) {
        IDLE_BYTES.fetch_add(bytes.wrapping_sub(std::mem::replace(&mut self.idle_bytes, bytes)), Relaxed);
    }
}

impl Drop for SessionBuffer {
    fn drop(&mut self) {
        self.set_idle_bytes(0);
    }
}

/// Returns how much a session may keep when it becomes idle. All of them can fill while the process gets no CPU time.
fn max_idle_size(idle_bytes: usize, capacity: usize) -> usize {
    if idle_bytes < capacity / 8 {
        FULL_SIZE
    } else if idle_bytes < capacity / 2 {
        MAX_INITIAL_SIZE
    } else {
        MIN_INITIAL_SIZE
    }
}
