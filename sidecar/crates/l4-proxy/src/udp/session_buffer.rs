//! Sizes the receive buffer of a session's socket within the memory budget. It fills when a backend sends faster
//! than the worker forwards.

use std::os::fd::AsFd;

use sidecar_net::memory::{BUDGET, Demand, OpenCount, Reservation};
use socket2::SockRef;

const FULL_SIZE: Demand = Demand { needed: 0, preferred: 2 << 20 };

pub(super) struct SessionBuffer {
    initial_size: usize,
    /// The largest size that the kernel was asked for, which `net.core.rmem_max` may cap.
    requested_size: usize,
    reservation: Reservation,
    _open: OpenCount,
}

impl SessionBuffer {
    /// Takes over a socket that has the budget's initial size.
    pub(super) fn new(socket: impl AsFd) -> Self {
        let initial_size = BUDGET.initial_size();
        // Like a TCP connection, a session counts for both of its ends.
        let _open = BUDGET.count_open(2);
        let mut buffer =
            Self { initial_size, requested_size: initial_size, reservation: BUDGET.reservation(), _open };
        // UDP has no backpressure, so a buffer that grows after the first burst has already lost part of it.
        if BUDGET.reserved() < BUDGET.capacity() / 8 {
            buffer.grow(socket);
        }
        buffer
    }

    /// Call this when datagrams queue up.
    pub(super) fn grow(&mut self, socket: impl AsFd) {
        let size = self.reservation.allowance(FULL_SIZE, self.initial_size);
        if size < 2 * self.requested_size {
            return;
        }
        self.requested_size = size;
        let socket = SockRef::from(&socket);
        // The kernel doubles the value.
        if let Ok(size) = socket.set_recv_buffer_size(size / 2).and_then(|()| socket.recv_buffer_size()) {
            self.reservation.set(size.saturating_sub(self.initial_size));
        }
    }
}
