//! Sizes a TCP socket's receive buffer, in place of the kernel's autotuning.
//!
//! `SO_RCVBUF` stops autotuning, but cannot exceed `net.core.rmem_max`, which is often 208 KiB. `SO_RCVLOWAT` grows
//! a buffer without that limit, but only while `SO_BUF_LOCK` has unlocked it.

use std::{
    fs, io,
    net::TcpStream,
    os::fd::AsFd,
    sync::LazyLock,
    time::{Duration, Instant},
};

use rustix::{
    io::ioctl_fionread,
    net::sockopt::{set_socket_recv_buffer_size, socket_recv_buffer_size},
};

use crate::{
    memory::{self, Budget, DemandMeter, MAX_INITIAL_SIZE, MAX_PREFERRED_SIZE, Reservation, is_nearby},
    options::{self, SocketBuffer},
};

/// A buffer also holds the packets' metadata, for which Linux allows as much again as for the window.
const OVERHEAD_FACTOR: usize = 2;
/// A smaller window would not stay above two segments on the loopback interface while it shrinks.
const MIN_SHRUNK_WINDOW: usize = 256 * 1024;
/// Covers the resolution of the kernel's time since the last segment.
const KERNEL_TICK: Duration = Duration::from_millis(10);

/// The size of a new socket's buffer.
static KERNEL_DEFAULT_SIZE: LazyLock<usize> = LazyLock::new(|| read_tcp_rmem(1));
/// The size at which autotuning stops.
static KERNEL_MAX_SIZE: LazyLock<usize> = LazyLock::new(|| read_tcp_rmem(2));

pub(super) struct ReceiveBuffer {
    initial_size: usize,
    /// The most memory that the kernel may use.
    size: usize,
    window: usize,
    shrink: Option<PendingShrink>,
    round_trip: Duration,
    meter: DemandMeter,
    reservation: Reservation,
}

/// The greater one has the better claim to its size. A distant peer restarts with a small congestion window, but a
/// nearby one would overflow a smaller buffer at once.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LargeIdleBuffer {
    is_nearby: bool,
    used_at: Instant,
    pub(super) size: usize,
}

/// The peer is offered less first, and the buffer follows. The kernel would otherwise drop data that is in flight.
#[derive(Clone, Copy)]
struct PendingShrink {
    window: usize,
    /// The total of received bytes at which the peer has used up the larger window.
    old_window_end: u64,
}

/// Limits the buffer of a socket that is about to connect. Later, the peer would already have a window that the
/// buffer cannot hold, and would wait for a retransmission timeout.
pub(crate) fn limit_initial_receive_buffer(socket: impl AsFd, size: usize) {
    if size < *KERNEL_DEFAULT_SIZE {
        set_initial_receive_buffer(socket, size);
    }
}

/// Sets the buffer of a socket that is about to connect, or of the connections that a listener will accept.
pub(crate) fn set_initial_receive_buffer(socket: impl AsFd, size: usize) {
    // A buffer that is locked during the handshake gets a window scale with which it can never grow.
    let unlock = || options::set_autotuning(&socket, SocketBuffer::Receive, true);
    if let Err(error) = unlock().and_then(|()| set_size(&socket, size)).and_then(|()| unlock()) {
        tracing::debug!(%error, "failed to set the initial receive buffer; leaving it to the kernel");
    }
}

/// Keeps a small buffer at its size after the handshake. Autotuning would grow it to megabytes as soon as one window
/// has been read, which is before a [`ReceiveBuffer`] takes over.
pub(super) fn lock_initial_size(socket: &TcpStream) {
    if let Err(error) = options::set_autotuning(socket, SocketBuffer::Receive, false) {
        tracing::debug!(%error, "failed to lock the initial receive buffer; leaving it to the kernel");
    }
}

/// Returns the size with which a shared tunnel connects. Its streams' windows limit what it receives, so it may keep
/// a default that the node has raised. The kernel takes a round trip to triple a smaller window.
pub(crate) fn tunnel_initial_size(budget: &'static Budget) -> usize {
    let size = budget.remote_initial_size();
    if *KERNEL_DEFAULT_SIZE <= budget.room_for_idle().min(budget.headroom()) {
        size.max(*KERNEL_DEFAULT_SIZE)
    } else {
        size
    }
}

impl ReceiveBuffer {
    /// Takes over a new socket that may have `size` bytes. Like an idle one, it is not charged for what exceeds the
    /// initial size until data moves, and gives that up while memory is short.
    pub(super) fn with_size(
        socket: &TcpStream,
        budget: &'static Budget,
        size: usize,
        now: Instant,
    ) -> io::Result<Self> {
        // An accepted socket has inherited the listener's small buffer.
        if socket_recv_buffer_size(socket)? < size {
            set_size(socket, size)?;
            options::set_window_clamp(socket, size)?;
        }
        let mut buffer = Self::new(socket, budget, size, now)?;
        buffer.initial_size = buffer.size.min(budget.initial_size());
        buffer.update_reservation(socket, 0)?;
        Ok(buffer)
    }

    pub(super) fn new(
        socket: &TcpStream,
        budget: &'static Budget,
        max_size: usize,
        now: Instant,
    ) -> io::Result<Self> {
        let round_trip = options::tcp_times(socket)?.min_round_trip;
        let current = socket_recv_buffer_size(socket)?;
        let size = current.min(max_size);
        match options::set_autotuning(socket, SocketBuffer::Receive, false) {
            Ok(()) if size == current => {}
            // Without `SO_BUF_LOCK`, a bound slows distant transfers. That is worthwhile only to avoid an OOM kill.
            Err(error) if !memory::limit_includes_sockets() => return Err(error),
            _ => set_size(socket, size)?,
        }
        Ok(Self {
            initial_size: size,
            size,
            window: size / OVERHEAD_FACTOR,
            shrink: None,
            round_trip,
            meter: DemandMeter::new(now, 0),
            reservation: budget.reservation(),
        })
    }

    pub(super) fn has_reservation(&self) -> bool {
        self.reservation.bytes() > 0
    }

    pub(super) fn has_grown(&self) -> bool {
        self.reservation.size() > 0
    }

    /// Lowers the charge of a multiplexed buffer, until it is found with data that nobody reads.
    pub(super) fn charge_as_nearby(&mut self) {
        self.reservation.set_max_charge(MAX_PREFERRED_SIZE * OVERHEAD_FACTOR);
    }

    /// Adapts the buffer after `total` bytes were read. Returns after how many more bytes to call this again.
    pub(super) fn resize(&mut self, socket: &TcpStream, now: Instant, total: u64) -> io::Result<usize> {
        let budget = self.reservation.budget;
        let default_window = MAX_INITIAL_SIZE / OVERHEAD_FACTOR;
        let demand = self.meter.sample_window(now, total, self.round_trip, default_window, budget);
        let demand = demand.map(|window| (window * OVERHEAD_FACTOR).min(*KERNEL_MAX_SIZE));
        let window = self.reservation.allowance(demand, self.initial_size) / OVERHEAD_FACTOR;
        let shrunk_window = window.max(MIN_SHRUNK_WINDOW);
        let is_in_lull = self.meter.is_in_lull(demand, self.window * OVERHEAD_FACTOR);
        if window > self.window && (window >= self.window / 2 * 3 || is_kernel_max(window)) {
            self.set_window(socket, window)?;
            self.reservation.set(self.size.saturating_sub(self.initial_size));
        } else if let Some(shrink) = self.shrink {
            if self.can_shrink(socket, shrink, total)? {
                self.set_window(socket, shrink.window)?;
            }
        } else if shrunk_window < self.window / 2 && !is_in_lull && budget.is_contended() {
            options::set_window_clamp(socket, shrunk_window / 2)?;
            self.shrink =
                Some(PendingShrink { window: shrunk_window, old_window_end: total + self.size as u64 });
        }
        self.update_reservation(socket, demand.size())?;
        Ok((self.window / 4).min(MIN_SHRUNK_WINDOW))
    }

    /// Lets the reservation of an idle, empty buffer lapse. Returns `true` if it has just done so.
    pub(super) fn lapse_if_idle(&mut self, socket: &TcpStream, now: Instant) -> io::Result<bool> {
        if !self.has_reservation() || !self.meter.is_idle(now) {
            return Ok(false);
        }
        let is_empty = ioctl_fionread(socket)? == 0;
        if is_empty {
            self.reservation.lapse();
        } else {
            self.reservation.set_max_charge(usize::MAX);
            self.reservation.renew(self.reservation.size(), usize::MAX);
        }
        Ok(is_empty)
    }

    /// Describes the buffer if it is idle and larger than the kernel's default.
    pub(super) fn as_large_idle(&self, now: Instant) -> Option<LargeIdleBuffer> {
        (self.size > MAX_INITIAL_SIZE && !self.has_reservation() && self.meter.is_idle(now)).then(|| {
            LargeIdleBuffer {
                is_nearby: is_nearby(self.round_trip),
                used_at: self.meter.sampled_at,
                size: self.size,
            }
        })
    }

    /// Gives up the part of the buffer that is not reserved, down to `min_size`. If the peer later sends more than fits,
    /// it has to retransmit. Returns `true` if the buffer has shrunk.
    pub(super) fn shrink_to_reservation(&mut self, socket: &TcpStream, min_size: usize) -> io::Result<bool> {
        let size = (self.initial_size + self.reservation.bytes()).max(min_size);
        let should_shrink = self.size > size;
        if should_shrink {
            set_size(socket, size)?;
            let size = socket_recv_buffer_size(socket)?.min(size);
            (self.size, self.window, self.shrink) = (size, size / OVERHEAD_FACTOR, None);
            self.update_reservation(socket, 0)?;
        }
        Ok(should_shrink)
    }

    /// Returns `true` if the data in flight fits the smaller buffer, or if a backlog has stopped the peer.
    fn can_shrink(&self, socket: &TcpStream, shrink: PendingShrink, total: u64) -> io::Result<bool> {
        let unread = ioctl_fionread(socket)? as usize;
        if unread < self.window / 2 {
            return Ok(total >= shrink.old_window_end && unread <= shrink.window / 2);
        }
        Ok(options::tcp_times(socket)?.since_data_received > self.round_trip + KERNEL_TICK)
    }

    fn set_window(&mut self, socket: &TcpStream, window: usize) -> io::Result<()> {
        if window < self.window {
            set_size(socket, window)?;
        }
        let can_unlock = options::set_autotuning(socket, SocketBuffer::Receive, true).is_ok();
        if can_unlock {
            options::set_recv_low_water_mark(socket, window.try_into().unwrap_or(i32::MAX))?;
            options::set_recv_low_water_mark(socket, 1)?;
            // Only autotuning reaches the kernel's largest window.
            options::set_autotuning(socket, SocketBuffer::Receive, is_kernel_max(window))?;
        } else {
            set_size(socket, window * OVERHEAD_FACTOR)?;
        }
        let is_autotuned = can_unlock && is_kernel_max(window);
        self.size = socket_recv_buffer_size(socket)?.max(if is_autotuned { *KERNEL_MAX_SIZE } else { 0 });
        (self.window, self.shrink) = (window, None);
        options::set_window_clamp(socket, self.size)
    }

    fn update_reservation(&mut self, socket: &TcpStream, in_use: usize) -> io::Result<()> {
        // A backlog stays reserved after its buffer has shrunk, and renews a reservation that has lapsed.
        let has_shrunk = self.initial_size + self.reservation.size() > self.size;
        let has_lapsed = self.reservation.bytes() < self.reservation.size();
        let unread = if has_shrunk || has_lapsed { ioctl_fionread(socket)? as usize } else { 0 };
        let growth = |size: usize| size.max(unread).saturating_sub(self.initial_size);
        self.reservation.renew(growth(self.size), growth(in_use));
        Ok(())
    }
}

/// Returns a field of `net.ipv4.tcp_rmem`, or `usize::MAX` if it is unknown.
fn read_tcp_rmem(index: usize) -> usize {
    let sizes = fs::read_to_string("/proc/sys/net/ipv4/tcp_rmem").unwrap_or_default();
    sizes.split_whitespace().nth(index).and_then(|size| size.parse().ok()).unwrap_or(usize::MAX)
}

fn is_kernel_max(window: usize) -> bool {
    window >= *KERNEL_MAX_SIZE / OVERHEAD_FACTOR
}

/// Sets and locks the buffer, up to twice `net.core.rmem_max`.
fn set_size(socket: impl AsFd, size: usize) -> io::Result<()> {
    Ok(set_socket_recv_buffer_size(socket, size / OVERHEAD_FACTOR)?)
}

#[cfg(test)]
mod tests {
    use std::{io::Write, net::TcpListener};

    use super::*;
    use crate::memory::IDLE_PERIOD;

    const MIB: u64 = 1 << 20;

    /// Returns a buffer that has just seen a fast transfer from a distant peer, its socket and the peer's.
    fn after_transfer(seed: u64, is_multiplexed: bool) -> (ReceiveBuffer, TcpStream, TcpStream) {
        let mut random = fastrand::Rng::with_seed(seed);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let socket = listener.accept().unwrap().0;
        let budget = Box::leak(Box::new(Budget::new(128 << 20)));
        let start = Instant::now();
        let round_trip = Duration::from_millis(random.u64(10..200));
        let new = ReceiveBuffer::new(&socket, budget, MAX_INITIAL_SIZE, start).unwrap();
        let mut buffer = ReceiveBuffer { round_trip, ..new };
        if is_multiplexed {
            buffer.charge_as_nearby();
        }
        let mut total = 0;
        for round in 1..=random.u32(2..10) {
            total += random.u64(MIB..4 * MIB);
            buffer.resize(&socket, start + round_trip * round, total).unwrap();
        }
        (buffer, socket, peer)
    }

    #[test]
    fn multiplexed_buffer_grows_as_far_but_is_not_charged_for_the_distance() {
        for seed in 0..20 {
            let [plain, multiplexed] =
                [false, true].map(|is_multiplexed| after_transfer(seed, is_multiplexed).0);
            assert_eq!(multiplexed.size, plain.size, "seed {seed}");
            assert_eq!(plain.reservation.bytes(), plain.size - plain.initial_size, "seed {seed}");
            let nearby_size = MAX_PREFERRED_SIZE * OVERHEAD_FACTOR;
            assert_eq!(
                multiplexed.reservation.bytes(),
                plain.reservation.bytes().min(nearby_size),
                "seed {seed}"
            );
        }
    }

    #[test]
    fn multiplexed_buffer_that_is_not_read_is_charged_in_full() {
        let (mut buffer, socket, mut peer) = after_transfer(0, true);
        peer.write_all(b"unread").unwrap();
        socket.peek(&mut [0]).unwrap();
        assert!(!buffer.lapse_if_idle(&socket, buffer.meter.sampled_at + IDLE_PERIOD).unwrap());
        assert_eq!(buffer.reservation.bytes(), buffer.size - buffer.initial_size);
    }
}
