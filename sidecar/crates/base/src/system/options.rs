//! Socket options and ioctls. Each one passes only integers, which the kernel accesses only during the
//! call.

use std::{
    ffi::c_int,
    io, mem,
    os::fd::{AsFd, AsRawFd},
    time::Duration,
};

/// The ioctl that tests whether a socket is at urgent data. The value is from `asm-generic/sockios.h`, and is
/// valid on all Linux architectures that Kubernetes supports.
const SIOCATMARK: libc::Ioctl = 0x8905;

/// From `asm-generic/socket.h`, since Linux 5.14.
const SO_BUF_LOCK: c_int = 72;

/// From `linux/tcp.h`, since Linux 6.15.
const TCP_RTO_MAX_MS: c_int = 44;

/// Positions in `struct tcp_info`, in units of 32 bits. The C libraries declare only the start of it.
const TCPI_LAST_DATA_RECV: usize = 13;
const TCPI_LAST_ACK_RECV: usize = 14;
const TCPI_RTT: usize = 17;
const TCPI_NOTSENT_BYTES: usize = 36;
const TCPI_MIN_RTT: usize = 37;
/// The position in the value of `SO_MEMINFO`.
const SK_MEMINFO_DROPS: usize = 8;

/// The values are the bits of `SO_BUF_LOCK`.
#[derive(Debug, Clone, Copy)]
pub enum SocketBuffer {
    Send = 1,
    Receive = 2,
}

#[derive(Debug, Clone, Copy)]
pub struct TcpTimes {
    pub min_round_trip: Duration,
    pub since_data_received: Duration,
    pub since_ack_received: Duration,
}

/// Enables UDP GRO, which lets the kernel coalesce several datagrams from one sender into one message.
pub fn enable_gro(socket: impl AsFd) -> io::Result<()> {
    set_int_option(socket, libc::SOL_UDP, libc::UDP_GRO, 1)
}

/// Returns `true` if the kernel supports UDP GSO. Kernels before Linux 4.18 would silently send a segmented
/// message as one datagram.
pub fn supports_gso(socket: impl AsFd) -> bool {
    get_option::<1>(socket, libc::SOL_UDP, libc::UDP_SEGMENT).is_ok()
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

/// Lets the kernel resize a buffer, or locks it at its current size. Fails before Linux 5.14.
pub fn set_autotuning(socket: impl AsFd, buffer: SocketBuffer, is_enabled: bool) -> io::Result<()> {
    let [locks] = get_option(&socket, libc::SOL_SOCKET, SO_BUF_LOCK)?;
    let wanted = if is_enabled { locks & !(buffer as u32) } else { locks | buffer as u32 };
    if wanted == locks {
        Ok(())
    } else {
        set_int_option(socket, libc::SOL_SOCKET, SO_BUF_LOCK, wanted as c_int)
    }
}

/// Limits the window that a TCP socket advertises from now on.
pub fn set_window_clamp(socket: impl AsFd, bytes: usize) -> io::Result<()> {
    set_int_option(socket, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, bytes.try_into().unwrap_or(c_int::MAX))
}

/// Limits the backoff between retransmissions, from 1 s to the default of 120 s. Fails before Linux 6.15.
pub fn set_max_retransmit_interval(socket: impl AsFd, interval: Duration) -> io::Result<()> {
    set_int_option(
        socket,
        libc::IPPROTO_TCP,
        TCP_RTO_MAX_MS,
        interval.as_millis().try_into().unwrap_or(c_int::MAX),
    )
}

pub fn tcp_times(socket: impl AsFd) -> io::Result<TcpTimes> {
    let info = get_option::<{ TCPI_MIN_RTT + 1 }>(socket, libc::IPPROTO_TCP, libc::TCP_INFO)?;
    let micros = match info[TCPI_MIN_RTT] {
        // The kernel lacks the field, or has no sample.
        0 | u32::MAX => info[TCPI_RTT],
        micros => micros,
    };
    Ok(TcpTimes {
        min_round_trip: Duration::from_micros(micros.into()),
        since_data_received: Duration::from_millis(info[TCPI_LAST_DATA_RECV].into()),
        since_ack_received: Duration::from_millis(info[TCPI_LAST_ACK_RECV].into()),
    })
}

/// Returns the number of received packets that the socket has dropped, usually because its buffer was full.
pub fn dropped_packets(socket: impl AsFd) -> io::Result<u32> {
    Ok(get_option::<{ SK_MEMINFO_DROPS + 1 }>(socket, libc::SOL_SOCKET, libc::SO_MEMINFO)?[SK_MEMINFO_DROPS])
}

/// Returns the number of written bytes that the peer has not acknowledged.
pub fn unacked_bytes(socket: impl AsFd) -> io::Result<usize> {
    let mut count: c_int = 0;
    // SAFETY: the kernel writes one integer, which outlives the call.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut count) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(usize::try_from(count).unwrap_or(0)) }
}

/// Returns the number of written bytes that the peer's window or the congestion window holds back.
pub fn unsent_bytes(socket: impl AsFd) -> io::Result<usize> {
    let info = get_option::<{ TCPI_NOTSENT_BYTES + 1 }>(socket, libc::IPPROTO_TCP, libc::TCP_INFO)?;
    Ok(info[TCPI_NOTSENT_BYTES] as usize)
}

/// Returns `true` if the next byte on a TCP socket is urgent (out-of-band) data.
pub fn is_at_urgent_mark(socket: impl AsFd) -> bool {
    let mut at_mark: c_int = 0;
    // SAFETY: the kernel writes one integer, which outlives the call.
    let result = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), SIOCATMARK, &raw mut at_mark) };
    result == 0 && at_mark != 0
}

/// Returns the first `N` words of an option. Those that the kernel does not have are zero.
fn get_option<const N: usize>(socket: impl AsFd, level: c_int, option: c_int) -> io::Result<[u32; N]> {
    let mut words = [0; N];
    let mut length = mem::size_of_val(&words) as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes to `words`, and updates `length`. Both outlive the call.
    let result = unsafe {
        libc::getsockopt(
            socket.as_fd().as_raw_fd(),
            level,
            option,
            words.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(words) }
}

fn set_int_option(socket: impl AsFd, level: c_int, option: c_int, value: c_int) -> io::Result<()> {
    let length = mem::size_of::<c_int>() as libc::socklen_t;
    // SAFETY: the value is an integer of the given length, outlives the call, and is only read.
    let result = unsafe {
        libc::setsockopt(socket.as_fd().as_raw_fd(), level, option, (&raw const value).cast(), length)
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
