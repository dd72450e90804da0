//! Socket options and ioctls. Each one passes a single integer, which the kernel accesses only during the
//! call.

use std::{
    ffi::c_int,
    io, mem,
    os::fd::{AsFd, AsRawFd},
};

/// The ioctl that tests whether a socket is at urgent data. The value is from `asm-generic/sockios.h`, and is
/// valid on all Linux architectures that Kubernetes supports.
const SIOCATMARK: libc::Ioctl = 0x8905;

/// Enables UDP GRO, which lets the kernel coalesce several datagrams from one sender into one message.
pub fn enable_gro(socket: impl AsFd) -> io::Result<()> {
    set_int_option(socket, libc::SOL_UDP, libc::UDP_GRO, 1)
}

/// Returns `true` if the kernel supports UDP GSO. Kernels before Linux 4.18 would silently send a segmented
/// message as one datagram.
pub fn supports_gso(socket: impl AsFd) -> bool {
    let (mut size, mut length): (c_int, _) = (0, mem::size_of::<c_int>() as libc::socklen_t);
    let socket = socket.as_fd().as_raw_fd();
    // SAFETY: the kernel writes at most `length` bytes to `size`, and updates `length`. Both outlive the
    // call.
    let result = unsafe {
        libc::getsockopt(socket, libc::SOL_UDP, libc::UDP_SEGMENT, (&raw mut size).cast(), &raw mut length)
    };
    result == 0
}

/// Makes each received message report the local address that it was sent to.
pub fn enable_pktinfo(socket: impl AsFd, ipv6: bool) -> io::Result<()> {
    if ipv6 {
        set_int_option(socket, libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, 1)
    } else {
        set_int_option(socket, libc::IPPROTO_IP, libc::IP_PKTINFO, 1)
    }
}

/// Sets `SO_RCVLOWAT`, so that a TCP socket becomes readable only with this many bytes or at EOF. The default
/// is 1.
///
/// The kernel caps the value at half the receive buffer, counts data that is already queued, and signals
/// readiness early if the sender cannot send more. A reader therefore never waits for bytes that cannot
/// arrive (see `tcp_set_rcvlowat` in Linux).
pub fn set_recv_low_water_mark(socket: impl AsFd, bytes: c_int) -> io::Result<()> {
    set_int_option(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, bytes)
}

/// Returns the number of written bytes that the peer has not acknowledged.
pub fn unacked_bytes(socket: impl AsFd) -> io::Result<usize> {
    let mut count: c_int = 0;
    // SAFETY: the kernel writes one integer, which outlives the call.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut count) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(usize::try_from(count).unwrap_or(0)) }
}

/// Returns `true` if the next byte on a TCP socket is urgent (out-of-band) data.
pub fn is_at_urgent_mark(socket: impl AsFd) -> bool {
    let mut at_mark: c_int = 0;
    // SAFETY: the kernel writes one integer, which outlives the call.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), SIOCATMARK, &raw mut at_mark) };
    result == 0 && at_mark != 0
}

fn set_int_option(socket: impl AsFd, level: c_int, option: c_int, value: c_int) -> io::Result<()> {
    let length = mem::size_of::<c_int>() as libc::socklen_t;
    // SAFETY: the value is an integer of the given length, outlives the call, and is only read.
    let result = unsafe {
        libc::setsockopt(socket.as_fd().as_raw_fd(), level, option, (&raw const value).cast(), length)
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
