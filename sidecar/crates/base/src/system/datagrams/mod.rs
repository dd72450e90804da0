//! Batched UDP I/O. Receives many datagrams per system call, each with its source, destination and segment
//! size. Sends to one destination, either with segmentation offload (GSO) or as separate datagrams.
//!
//! Safety invariants:
//!
//! - Every pointer passed to the kernel comes with its true length and refers to memory that outlives the
//!   call. When sending, that memory is on the calling function's stack or borrowed by it. When receiving, it
//!   is a heap-allocated [`RecvBuffers`], which never moves and is accessed through a single pointer.
//! - Lengths reported by the kernel are clamped to the buffer size before use.
//! - Only plain data, for which every bit pattern is valid, is read from memory written by the kernel.

use std::{
    ffi::c_int,
    io::{self, IoSlice},
    mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6},
    os::fd::{AsFd, AsRawFd},
    ptr::{self, NonNull},
    slice,
};

/// Maximum number of messages per system call.
pub const BATCH_SIZE: usize = 32;

/// Maximum number of GSO segments per message. Newer kernels allow more.
pub const MAX_SEGMENTS: usize = 64;

/// Maximum size of a message: the largest UDP payload over IPv4.
pub const MAX_MESSAGE_BYTES: usize = 65_507;

/// Buffer size per received message, enough for the largest datagram or GRO-coalesced message.
const RECV_BUFFER_SIZE: usize = 64 * 1024;

/// Distance between receive buffers. The padding keeps their first bytes from mapping to the same CPU cache
/// set.
const RECV_BUFFER_STRIDE: usize = RECV_BUFFER_SIZE + 19 * 64;

/// Size of the control message buffer, enough for an IPv6 address and a segment size.
const CONTROL_BUFFER_SIZE: usize = 96;

/// The destination and source address of an outgoing UDP message.
#[derive(Debug, Clone, Copy)]
pub struct SendTarget {
    /// The destination, or `None` for the socket's connected peer.
    pub address: Option<SocketAddr>,
    /// The local source address, which must match the socket's family. `None` lets the kernel choose.
    pub source: Option<IpAddr>,
}

/// A received message.
#[derive(Debug, Clone, Copy)]
pub struct ReceivedMessage<'a> {
    /// One or more datagrams of `segment_size` bytes each. The last one may be shorter.
    pub bytes: &'a [u8],
    pub segment_size: usize,
    /// The sender, or `None` if it is not an IP address.
    pub source: Option<SocketAddr>,
    /// The local address that the message was sent to, if [`enable_pktinfo`] was called.
    pub destination: Option<IpAddr>,
    /// Whether the payload or its control messages were truncated.
    pub truncated: bool,
}

/// The messages received by one system call. Reserves 2 MiB, of which only the pages written to are resident.
#[derive(Debug)]
pub struct RecvBatch {
    buffers: NonNull<RecvBuffers>,
    metadata: Vec<MessageMeta>,
}

/// The metadata of a received message.
#[derive(Debug)]
struct MessageMeta {
    length: usize,
    segment_size: usize,
    source: Option<SocketAddr>,
    destination: Option<IpAddr>,
    truncated: bool,
}

/// The memory that `recvmmsg` writes to. All zeros is a valid value.
#[repr(C)]
struct RecvBuffers {
    headers: [libc::mmsghdr; BATCH_SIZE],
    iovecs: [libc::iovec; BATCH_SIZE],
    addresses: [RawSockAddr; BATCH_SIZE],
    controls: [ControlBuffer; BATCH_SIZE],
    payloads: [[u8; RECV_BUFFER_STRIDE]; BATCH_SIZE],
}

/// A socket address in the kernel's representation.
#[repr(C)]
#[derive(Clone, Copy)]
union RawSockAddr {
    family: libc::sa_family_t,
    v4: libc::sockaddr_in,
    v6: libc::sockaddr_in6,
}

/// A buffer with the alignment that control messages require.
#[repr(C, align(8))]
#[derive(Clone, Copy)]
struct ControlBuffer([u8; CONTROL_BUFFER_SIZE]);

impl Default for RecvBatch {
    fn default() -> Self {
        // SAFETY: `RecvBuffers` contains only integers and raw pointers, for which zero is valid.
        let buffers = unsafe { Box::<RecvBuffers>::new_zeroed().assume_init() };
        let buffers = NonNull::from(Box::leak(buffers));
        let base = buffers.as_ptr();
        for index in 0..BATCH_SIZE {
            // SAFETY: `base` points to an initialized `RecvBuffers`, and `index` is in bounds for its arrays.
            unsafe {
                (*base).iovecs[index] = libc::iovec {
                    iov_base: (&raw mut (*base).payloads[index]).cast(),
                    iov_len: RECV_BUFFER_SIZE,
                };
                let header = &raw mut (*base).headers[index].msg_hdr;
                (*header).msg_name = (&raw mut (*base).addresses[index]).cast();
                (*header).msg_iov = &raw mut (*base).iovecs[index];
                (*header).msg_iovlen = 1;
                (*header).msg_control = (&raw mut (*base).controls[index]).cast();
            }
        }
        Self { buffers, metadata: Vec::with_capacity(BATCH_SIZE) }
    }
}

impl RecvBatch {
    /// Receives up to [`BATCH_SIZE`] messages without blocking, replacing the previous ones. Returns their
    /// number.
    pub fn receive(&mut self, socket: impl AsFd) -> io::Result<usize> {
        self.metadata.clear();
        let base = self.buffers.as_ptr();
        for index in 0..BATCH_SIZE {
            // SAFETY: `base` points to an initialized `RecvBuffers`, and the index is in bounds for its
            // arrays. The lengths match the buffers that the header points to.
            unsafe {
                let header = &raw mut (*base).headers[index].msg_hdr;
                (*header).msg_namelen = mem::size_of::<RawSockAddr>() as libc::socklen_t;
                (*header).msg_controllen = CONTROL_BUFFER_SIZE as _;
            }
        }
        // SAFETY: there are `BATCH_SIZE` headers, whose pointers and lengths were set above and in `new`. The
        // timeout is null.
        let count = unsafe {
            libc::recvmmsg(
                socket.as_fd().as_raw_fd(),
                (&raw mut (*base).headers).cast(),
                BATCH_SIZE as _,
                libc::MSG_DONTWAIT as _,
                ptr::null_mut(),
            )
        };
        let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?.min(BATCH_SIZE);
        for index in 0..count {
            // SAFETY: the kernel has filled in this header and its buffers, and no longer writes to them.
            let meta = unsafe { MessageMeta::read(&(*base).headers[index], &(*base).addresses[index]) };
            self.metadata.push(meta);
        }
        Ok(count)
    }

    /// Discards the received messages.
    pub fn clear(&mut self) {
        self.metadata.clear();
    }

    pub fn is_empty(&self) -> bool {
        self.metadata.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = ReceivedMessage<'_>> {
        self.metadata.iter().enumerate().map(|(index, meta)| {
            // SAFETY: `index` is below `BATCH_SIZE`, `length` is at most `RECV_BUFFER_SIZE`, and nothing
            // writes to the buffer while `self` is borrowed.
            let bytes = unsafe {
                let payload: *const u8 = (&raw const (*self.buffers.as_ptr()).payloads[index]).cast();
                slice::from_raw_parts(payload, meta.length)
            };
            let &MessageMeta { segment_size, source, destination, truncated, .. } = meta;
            ReceivedMessage { bytes, segment_size, source, destination, truncated }
        })
    }
}

impl Drop for RecvBatch {
    fn drop(&mut self) {
        // SAFETY: the pointer came from a `Box` and is not used again.
        drop(unsafe { Box::from_raw(self.buffers.as_ptr()) });
    }
}

impl MessageMeta {
    /// # Safety
    /// The kernel must have filled in `header`, and its control buffer must still be valid.
    unsafe fn read(header: &libc::mmsghdr, address: &RawSockAddr) -> Self {
        let length = (header.msg_len as usize).min(RECV_BUFFER_SIZE);
        let mut meta = Self {
            length,
            segment_size: length,
            source: address.socket_addr(),
            destination: None,
            truncated: header.msg_hdr.msg_flags & (libc::MSG_TRUNC | libc::MSG_CTRUNC) != 0,
        };
        // SAFETY: the kernel has written a valid list of control messages and its length.
        let mut message = unsafe { libc::CMSG_FIRSTHDR(&header.msg_hdr) };
        while !message.is_null() {
            // SAFETY: the `CMSG_*` macros only return messages whose headers lie within the list.
            let (level, kind) = unsafe { ((*message).cmsg_level, (*message).cmsg_type) };
            match (level, kind) {
                (libc::SOL_UDP, libc::UDP_GRO) => {
                    // SAFETY: every bit pattern is a valid `c_int`.
                    let size = unsafe { read_cmsg_data::<c_int>(message) };
                    let size = size.and_then(|size| usize::try_from(size).ok()).filter(|size| *size > 0);
                    meta.segment_size = size.unwrap_or(length);
                }
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                    // SAFETY: `in_pktinfo` is plain data.
                    let info = unsafe { read_cmsg_data::<libc::in_pktinfo>(message) };
                    meta.destination =
                        info.map(|info| Ipv4Addr::from(u32::from_be(info.ipi_spec_dst.s_addr)).into());
                }
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    // SAFETY: `in6_pktinfo` is plain data.
                    let info = unsafe { read_cmsg_data::<libc::in6_pktinfo>(message) };
                    meta.destination = info.map(|info| Ipv6Addr::from(info.ipi6_addr.s6_addr).into());
                }
                _ => {}
            }
            // SAFETY: as for `CMSG_FIRSTHDR` above.
            message = unsafe { libc::CMSG_NXTHDR(&header.msg_hdr, message) };
        }
        meta
    }
}

/// Reads the payload of a control message, or returns `None` if it is too short for a `T`.
///
/// # Safety
/// Every bit pattern must be a valid `T`, and `message` must point into a list written by the kernel.
unsafe fn read_cmsg_data<T: Copy>(message: *const libc::cmsghdr) -> Option<T> {
    // SAFETY: `CMSG_LEN` only does arithmetic.
    let min_len = unsafe { libc::CMSG_LEN(mem::size_of::<T>() as u32) } as usize;
    // SAFETY: `message` is valid, and its length covers the bytes that are read.
    unsafe { ((*message).cmsg_len >= min_len).then(|| libc::CMSG_DATA(message).cast::<T>().read_unaligned()) }
}

impl RawSockAddr {
    fn from_socket_addr(address: SocketAddr) -> (Self, libc::socklen_t) {
        match address {
            SocketAddr::V4(address) => {
                let v4 = libc::sockaddr_in {
                    sin_family: libc::AF_INET as libc::sa_family_t,
                    sin_port: address.port().to_be(),
                    sin_addr: in_addr(*address.ip()),
                    sin_zero: [0; 8],
                };
                (Self { v4 }, mem::size_of::<libc::sockaddr_in>() as libc::socklen_t)
            }
            SocketAddr::V6(address) => {
                let v6 = libc::sockaddr_in6 {
                    sin6_family: libc::AF_INET6 as libc::sa_family_t,
                    sin6_port: address.port().to_be(),
                    sin6_flowinfo: address.flowinfo(),
                    sin6_addr: libc::in6_addr { s6_addr: address.ip().octets() },
                    sin6_scope_id: address.scope_id(),
                };
                (Self { v6 }, mem::size_of::<libc::sockaddr_in6>() as libc::socklen_t)
            }
        }
    }

    fn socket_addr(&self) -> Option<SocketAddr> {
        // SAFETY: every variant is plain data that starts with the family, and all bytes are initialized.
        match c_int::from(unsafe { self.family }) {
            libc::AF_INET => {
                // SAFETY: as above.
                let v4 = unsafe { self.v4 };
                let ip = Ipv4Addr::from(u32::from_be(v4.sin_addr.s_addr));
                Some(SocketAddrV4::new(ip, u16::from_be(v4.sin_port)).into())
            }
            libc::AF_INET6 => {
                // SAFETY: as above.
                let v6 = unsafe { self.v6 };
                let ip = Ipv6Addr::from(v6.sin6_addr.s6_addr);
                let port = u16::from_be(v6.sin6_port);
                Some(SocketAddrV6::new(ip, port, v6.sin6_flowinfo, v6.sin6_scope_id).into())
            }
            _ => None,
        }
    }
}

fn in_addr(ip: Ipv4Addr) -> libc::in_addr {
    libc::in_addr { s_addr: u32::from(ip).to_be() }
}

/// The address and control messages shared by all messages to one destination.
struct SendMetadata {
    address: Option<(RawSockAddr, libc::socklen_t)>,
    control: ControlBuffer,
    control_length: usize,
}

impl SendMetadata {
    fn new(target: &SendTarget, segment_size: Option<u16>) -> Self {
        let mut metadata = Self {
            address: target.address.map(RawSockAddr::from_socket_addr),
            control: ControlBuffer([0; CONTROL_BUFFER_SIZE]),
            control_length: 0,
        };
        match target.source {
            Some(IpAddr::V4(ip)) => {
                let info = libc::in_pktinfo {
                    ipi_ifindex: 0,
                    ipi_spec_dst: in_addr(ip),
                    ipi_addr: in_addr(Ipv4Addr::UNSPECIFIED),
                };
                metadata.push_control_message(libc::IPPROTO_IP, libc::IP_PKTINFO, info);
            }
            Some(IpAddr::V6(ip)) => {
                let ipi6_addr = libc::in6_addr { s6_addr: ip.octets() };
                let info = libc::in6_pktinfo { ipi6_addr, ipi6_ifindex: 0 };
                metadata.push_control_message(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, info);
            }
            None => {}
        }
        if let Some(segment_size) = segment_size {
            metadata.push_control_message(libc::SOL_UDP, libc::UDP_SEGMENT, segment_size);
        }
        metadata
    }

    /// Appends a control message.
    fn push_control_message<T: Copy>(&mut self, level: c_int, kind: c_int, value: T) {
        let size = mem::size_of::<T>() as u32;
        // SAFETY: `CMSG_LEN` and `CMSG_SPACE` only do arithmetic.
        let (length, space) = unsafe { (libc::CMSG_LEN(size), libc::CMSG_SPACE(size) as usize) };
        let slot = &mut self.control.0[self.control_length..][..space];
        let message: *mut libc::cmsghdr = slot.as_mut_ptr().cast();
        // SAFETY: `slot` is `CMSG_SPACE` bytes long, so the header and value fit. It is aligned like the
        // start of the buffer, because `CMSG_SPACE` returns whole words.
        unsafe {
            (*message).cmsg_len = length as _;
            (*message).cmsg_level = level;
            (*message).cmsg_type = kind;
            libc::CMSG_DATA(message).cast::<T>().write_unaligned(value);
        }
        self.control_length += space;
    }

    /// Builds the `msghdr` for a message made of `slices`. It is valid only as long as `slices` and `self`
    /// are.
    fn header(&self, slices: &[IoSlice<'_>]) -> libc::msghdr {
        // SAFETY: `msghdr` is plain data, for which zero is valid.
        let mut header: libc::msghdr = unsafe { mem::zeroed() };
        if let Some((name, length)) = &self.address {
            header.msg_name = ptr::from_ref(name).cast_mut().cast();
            header.msg_namelen = *length;
        }
        // `IoSlice` is guaranteed to be ABI-compatible with `iovec`. The kernel does not write to the slices,
        // address or control messages.
        header.msg_iov = slices.as_ptr().cast_mut().cast();
        header.msg_iovlen = slices.len() as _;
        if self.control_length > 0 {
            header.msg_control = self.control.0.as_ptr().cast_mut().cast();
            header.msg_controllen = self.control_length as _;
        }
        header
    }
}

/// Sends the concatenated `slices` as one message, which the kernel splits into datagrams of `segment_size`
/// bytes. The total must not exceed [`MAX_MESSAGE_BYTES`] or [`MAX_SEGMENTS`]. Does not block.
pub fn send_segments(
    socket: impl AsFd,
    target: &SendTarget,
    slices: &[IoSlice<'_>],
    segment_size: u16,
) -> io::Result<()> {
    let metadata = SendMetadata::new(target, Some(segment_size));
    let header = metadata.header(slices);
    // SAFETY: the header points to `metadata` and `slices`, which outlive the call.
    let sent = unsafe { libc::sendmsg(socket.as_fd().as_raw_fd(), &raw const header, SEND_FLAGS) };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Sends up to [`BATCH_SIZE`] slices as separate datagrams without blocking, and returns how many were sent.
/// Fails only if the first one cannot be sent.
pub fn send_batch(socket: impl AsFd, target: &SendTarget, datagrams: &[IoSlice<'_>]) -> io::Result<usize> {
    let metadata = SendMetadata::new(target, None);
    // SAFETY: `mmsghdr` is plain data, for which zero is valid.
    let mut headers: [libc::mmsghdr; BATCH_SIZE] = unsafe { mem::zeroed() };
    let datagrams = &datagrams[..datagrams.len().min(BATCH_SIZE)];
    for (header, datagram) in headers.iter_mut().zip(datagrams) {
        header.msg_hdr = metadata.header(slice::from_ref(datagram));
    }
    let socket = socket.as_fd().as_raw_fd();
    // SAFETY: one header per datagram was filled in. They point to `metadata` and `datagrams`, which outlive
    // the call.
    let sent = unsafe { libc::sendmmsg(socket, headers.as_mut_ptr(), datagrams.len() as _, SEND_FLAGS as _) };
    usize::try_from(sent).map_err(|_| io::Error::last_os_error())
}

const SEND_FLAGS: c_int = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

#[cfg(test)]
mod tests;
