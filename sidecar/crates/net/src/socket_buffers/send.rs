//! Sizes a TCP socket's send buffer.
//!
//! A slow reader leaves unsent bytes, which `TCP_NOTSENT_LOWAT` limits. Bytes in flight follow the congestion
//! window, and are limited with `SO_SNDBUF` only while the budget cannot cover them.
//!
//! A peer in the same pod or host has next to nothing in flight while it reads. When it pauses, its kernel delays the
//! acknowledgement by 40 ms, in which a fast sender fills the whole buffer. That buffer is therefore limited to its
//! reservation while the budget is in demand.

use std::{
    io,
    net::TcpStream,
    time::{Duration, Instant},
};

use socket2::SockRef;

use crate::{
    local_address::is_remote_client,
    memory::{Budget, Demand, DemandMeter, MAX_INITIAL_SIZE, Reservation, is_nearby},
    options::{self, SocketBuffer},
};

pub(super) struct SendBuffer {
    initial_unsent_limit: usize,
    unsent_limit: usize,
    /// The value of `SO_SNDBUF`, unless the kernel tunes it.
    locked_size: Option<usize>,
    round_trip: Duration,
    is_peer_local: bool,
    meter: DemandMeter,
    reservation: Reservation,
}

impl SendBuffer {
    pub(super) fn new(socket: &TcpStream, budget: &'static Budget, now: Instant) -> io::Result<Self> {
        let round_trip = options::tcp_times(socket)?.min_round_trip;
        Ok(Self {
            // The kernel also fills its last segment, which takes up to 64 KiB more.
            initial_unsent_limit: budget.initial_size() / 4,
            unsent_limit: 0,
            locked_size: None,
            round_trip,
            is_peer_local: is_nearby(round_trip)
                && !is_remote_client(socket.peer_addr()?.ip(), socket.local_addr()?.ip()),
            meter: DemandMeter::new(now, 0),
            reservation: budget.reservation(),
        })
    }

    pub(super) fn has_reservation(&self) -> bool {
        self.reservation.bytes() > 0
    }

    /// Adapts the buffer after `total` bytes were written. Returns after how many more bytes to call this again.
    pub(super) fn resize(
        &mut self,
        socket: &TcpStream,
        now: Instant,
        total: u64,
        max_unsent: usize,
    ) -> io::Result<usize> {
        let Demand { needed, preferred } = self.meter.sample(now, total, self.round_trip);
        // Unlike a receiver, a sender knows its rate without a round trip's delay.
        let demand = Demand { needed: needed / 2, preferred: preferred.min(max_unsent) };
        let size = self.reservation.allowance(demand, self.initial_unsent_limit);
        let unsent_limit = size.min(preferred).max(self.initial_unsent_limit).min(max_unsent);
        self.set_unsent_limit(socket, round_down(unsent_limit))?;
        let max_size = size.max(MAX_INITIAL_SIZE);
        let should_lock = demand.is_starved_by(max_size)
            || self.is_peer_local && !self.reservation.budget.is_lightly_used();
        self.set_locked_size(socket, should_lock.then(|| round_down(max_size)))?;
        self.reservation.set(size - self.initial_unsent_limit);
        Ok(max_size / 2)
    }

    /// Reduces the reservation of a socket that is not in use to the bytes that it still holds.
    pub(super) fn reclaim_if_idle(&mut self, socket: &TcpStream, now: Instant) -> io::Result<()> {
        if self.has_reservation() && self.meter.is_idle(now) {
            self.set_unsent_limit(socket, self.unsent_limit.min(self.initial_unsent_limit))?;
            self.reservation.set(options::unacked_bytes(socket)?.min(self.reservation.bytes()));
        }
        Ok(())
    }

    fn set_unsent_limit(&mut self, socket: &TcpStream, limit: usize) -> io::Result<()> {
        if std::mem::replace(&mut self.unsent_limit, limit) != limit {
            SockRef::from(socket).set_tcp_notsent_lowat(limit as u32)?;
        }
        Ok(())
    }

    fn set_locked_size(&mut self, socket: &TcpStream, size: Option<usize>) -> io::Result<()> {
        // A kernel that cannot unlock the buffer would slow the connection for good.
        if std::mem::replace(&mut self.locked_size, size) != size
            && options::set_autotuning(socket, SocketBuffer::Send, true).is_ok()
            && let Some(size) = size
        {
            // The kernel doubles the value.
            SockRef::from(socket).set_send_buffer_size(size / 2)?;
        }
        Ok(())
    }
}

/// Rounds to a power of two, so that a steady transfer does not keep changing its options.
fn round_down(size: usize) -> usize {
    1 << size.ilog2()
}
