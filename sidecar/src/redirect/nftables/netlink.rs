//! A minimal netfilter netlink encoder. A message consists of a header and attributes, which may be nested.
//! The messages of a batch are applied atomically.

use std::{io, time::Duration};

use rustix::{
    io::{Errno, retry_on_intr},
    net::{
        AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType,
        netlink::NETFILTER,
        recv, send, socket_with,
        sockopt::{Timeout, set_socket_send_buffer_size, set_socket_timeout},
    },
};

/// Timeout for the kernel's response, which is immediate unless the kernel has to load a module.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Send buffer size to request, since a batch must fit in one datagram. The kernel caps the size at
/// `net.core.wmem_max`, which is still enough for all the rules of a pod.
const SEND_BUFFER_BYTES: usize = 1 << 20;

const NLMSG_ALIGNTO: usize = 4;
const NLMSG_HDRLEN: usize = 16;
/// Offset of the flags in a message header.
const FLAGS_OFFSET: usize = 6;

// From linux/netlink.h and linux/netfilter/nfnetlink.h.
const NLMSG_ERROR: u16 = 2;
const NFNL_MSG_BATCH_BEGIN: u16 = 16;
const NFNL_MSG_BATCH_END: u16 = 17;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLA_F_NESTED: u16 = 1 << 15;

/// Creates the object if it does not exist.
pub(super) const NLM_F_CREATE: u16 = 0x400;
/// Adds the object to the end of the list.
pub(super) const NLM_F_APPEND: u16 = 0x800;

/// A builder for a sequence of netlink attributes.
#[derive(Debug, Clone, educe::Educe)]
#[educe(Default(new))]
pub(super) struct NetlinkAttrs(Vec<u8>);

impl NetlinkAttrs {
    pub(super) fn put_bytes(mut self, kind: u16, value: &[u8]) -> Self {
        let length = u16::try_from(2 * size_of::<u16>() + value.len()).unwrap_or(u16::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        pad_to_alignment(&mut self.0);
        self
    }

    /// Appends a big-endian `u32`, the encoding that netfilter uses for most integers.
    pub(super) fn put_u32(self, kind: u16, value: u32) -> Self {
        self.put_bytes(kind, &value.to_be_bytes())
    }

    pub(super) fn put_str(self, kind: u16, value: &str) -> Self {
        self.put_bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    pub(super) fn put_nested(self, kind: u16, inner: &Self) -> Self {
        self.put_bytes(kind | NLA_F_NESTED, &inner.0)
    }
}

fn pad_to_alignment(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(NLMSG_ALIGNTO), 0);
}

/// A batch of nftables messages that the kernel applies atomically.
#[derive(Debug)]
pub(super) struct NetlinkBatch {
    bytes: Vec<u8>,
    /// Sequence number of the last message.
    sequence: u32,
    /// Offset of the last message in `bytes`.
    last_message_offset: usize,
}

impl NetlinkBatch {
    pub(super) fn new() -> Self {
        let mut batch = Self { bytes: Vec::new(), sequence: 0, last_message_offset: 0 };
        batch.push_message(NFNL_MSG_BATCH_BEGIN, 0, 0, NFNL_SUBSYS_NFTABLES, &NetlinkAttrs::new());
        batch
    }

    /// Appends a message. `kind` is an `NFT_MSG_*` value from linux/netfilter/nf_tables.h.
    pub(super) fn add(&mut self, kind: u16, flags: u16, family: u8, attributes: &NetlinkAttrs) {
        self.push_message(NFNL_SUBSYS_NFTABLES << 8 | kind, flags, family, 0, attributes);
    }

    fn push_message(&mut self, kind: u16, flags: u16, family: u8, resource: u16, attributes: &NetlinkAttrs) {
        const NFNETLINK_V0: u8 = 0;
        self.sequence += 1;
        self.last_message_offset = self.bytes.len();
        self.bytes.extend([0; size_of::<u32>()]);
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend((flags | NLM_F_REQUEST).to_ne_bytes());
        self.bytes.extend(self.sequence.to_ne_bytes());
        // The sender's port ID can be zero, because the kernel knows it.
        self.bytes.extend([0; size_of::<u32>()]);
        self.bytes.extend([family, NFNETLINK_V0]);
        self.bytes.extend(resource.to_be_bytes());
        self.bytes.extend(&attributes.0);
        let length = u32::try_from(self.bytes.len() - self.last_message_offset).unwrap_or(u32::MAX);
        self.bytes[self.last_message_offset..][..size_of::<u32>()].copy_from_slice(&length.to_ne_bytes());
    }

    /// Sends the batch to the kernel. Fails with the first error that the kernel reports.
    pub(super) fn commit(mut self) -> Result<(), Errno> {
        // The kernel always reports errors, but acknowledges success only on request. Request an ACK for the
        // last message only, since one per message would overflow the socket buffer.
        let last = self.sequence;
        let flags = &mut self.bytes[self.last_message_offset + FLAGS_OFFSET..][..size_of::<u16>()];
        let with_ack = u16::from_ne_bytes([flags[0], flags[1]]) | NLM_F_ACK;
        flags.copy_from_slice(&with_ack.to_ne_bytes());
        self.push_message(NFNL_MSG_BATCH_END, 0, 0, NFNL_SUBSYS_NFTABLES, &NetlinkAttrs::new());
        let socket =
            socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(NETFILTER))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(RECEIVE_TIMEOUT))?;
        set_socket_send_buffer_size(&socket, SEND_BUFFER_BYTES)?;
        retry_on_intr(|| send(&socket, &self.bytes, SendFlags::empty()))?;
        let mut buffer = [0; 1 << 16];
        loop {
            let length = match recv(&socket, &mut buffer[..], RecvFlags::empty()) {
                Ok((length, _)) => length,
                // `ENOBUFS` means that errors overflowed the socket buffer. The first ones can still be read.
                Err(Errno::INTR | Errno::NOBUFS) => continue,
                Err(errno) => return Err(errno),
            };
            for (sequence, result) in parse_acks(&buffer[..length]) {
                result?;
                if sequence == last {
                    return Ok(());
                }
            }
        }
    }
}

/// Parses the ACKs and errors in a packet from the kernel, each with its sequence number.
fn parse_acks(mut packet: &[u8]) -> Vec<(u32, Result<(), Errno>)> {
    let mut acks = Vec::new();
    let read_u32 =
        |offset: usize, packet: &[u8]| packet.get(offset..)?.first_chunk().copied().map(u32::from_ne_bytes);
    while let (Some(length), Some(sequence)) = (read_u32(0, packet), read_u32(8, packet)) {
        let is_error = packet[4..6] == NLMSG_ERROR.to_ne_bytes();
        if let Some(code) = read_u32(NLMSG_HDRLEN, packet).filter(|_| is_error) {
            let error = io::Error::from_raw_os_error(code.cast_signed().wrapping_neg());
            let failed = || Err(Errno::from_io_error(&error).unwrap_or(Errno::IO));
            acks.push((sequence, if code == 0 { Ok(()) } else { failed() }));
        }
        let next = usize::try_from(length).unwrap_or(usize::MAX).max(NLMSG_HDRLEN);
        packet = packet.get(next.next_multiple_of(NLMSG_ALIGNTO)..).unwrap_or_default();
    }
    acks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_length_prefixed_and_aligned() {
        let attributes = NetlinkAttrs::new().put_nested(4, &NetlinkAttrs::new().put_str(1, "nat"));
        let expected = [[12, 0, 4, 0x80], [8, 0, 1, 0], *b"nat\0"].concat();
        assert_eq!(attributes.0, expected);
        assert_eq!(NetlinkAttrs::new().put_bytes(2, &[7, 7]).0, [6, 0, 2, 0, 7, 7, 0, 0]);
    }

    #[test]
    fn parse_acks_stops_at_end_of_packet() {
        let response = |kind: u16, sequence: u32, code: i32| {
            let head =
                [&20_u32.to_ne_bytes()[..], &kind.to_ne_bytes(), &[0; 2], &sequence.to_ne_bytes(), &[0; 4]];
            [head.concat(), code.to_ne_bytes().to_vec()].concat()
        };
        let packet = [response(NLMSG_ERROR, 3, 0), response(9, 4, 0), response(NLMSG_ERROR, 5, -1)].concat();
        assert_eq!(parse_acks(&packet), [(3, Ok(())), (5, Err(Errno::PERM))]);
        assert_eq!(parse_acks(&packet[..30]), [(3, Ok(()))]);
        assert_eq!(parse_acks(&[0; 40]), []);
    }
}
