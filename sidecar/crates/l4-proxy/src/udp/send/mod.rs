//! Forwards received datagrams to one destination, in order, with as few system calls as possible.
//!
//! Datagrams coalesced by GRO and consecutive datagrams of equal size are sent as one GSO message, if the
//! kernel supports that. All others are sent as individual messages, many per call.

use std::{
    cell::Cell,
    io::{self, IoSlice},
    os::fd::BorrowedFd,
};

use sidecar_net::datagrams::{
    BATCH_SIZE, MAX_MESSAGE_BYTES, MAX_SEGMENTS, SendTarget, send_batch, send_segments,
};

/// One received message: a single datagram, or several coalesced datagrams of `segment_size` bytes, of which
/// the last may be shorter.
#[derive(Debug, Clone, Copy, Default, derive_ctor::ctor)]
pub(super) struct Payload<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) segment_size: usize,
}

/// A position in a list of payloads: the index of the next payload to send and a byte offset into it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SendCursor {
    payload_index: usize,
    offset: usize,
}

/// Counts of sent and dropped datagrams.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SendStats {
    pub(super) datagrams: u64,
    pub(super) bytes: u64,
    /// Datagrams dropped for exceeding the maximum size of the outgoing path.
    pub(super) dropped_too_long: u64,
    /// Datagrams dropped because the send buffer was full.
    pub(super) dropped_buffer_full: u64,
}

/// A destination and the socket used to reach it.
#[derive(Debug)]
pub(super) struct SendPath<'a> {
    pub(super) socket: BorrowedFd<'a>,
    pub(super) destination: SendTarget,
    /// Whether to use UDP segmentation offload (GSO). Cleared if the kernel rejects it.
    pub(super) gso_enabled: &'a Cell<bool>,
}

/// The data for one system call.
struct SendBatch<'a> {
    slices: [IoSlice<'a>; BATCH_SIZE],
    slice_count: usize,
    datagram_count: usize,
    byte_count: usize,
    next_cursor: SendCursor,
}

impl<'a> Payload<'a> {
    pub(super) fn byte_count(&self) -> u64 {
        self.bytes.len() as u64
    }

    pub(super) fn datagram_count(&self) -> u64 {
        count_datagrams(self.bytes.len(), self.segment_size) as u64
    }
}

/// Returns the number of datagrams from `cursor` to the end.
pub(super) fn remaining_datagrams(payloads: &[Payload<'_>], cursor: SendCursor) -> u64 {
    let rest = payloads.get(cursor.payload_index..).unwrap_or_default();
    let sent = rest.first().map_or(0, |payload| cursor.offset / payload.segment_size.max(1));
    rest.iter().map(Payload::datagram_count).sum::<u64>() - sent as u64
}

/// Sends datagrams starting at `cursor`, and advances it past everything sent or dropped. An error means that
/// the destination is unreachable; the cursor then points at the datagrams that can be retried elsewhere.
pub(super) fn send(
    target: &SendPath<'_>,
    payloads: &[Payload<'_>],
    cursor: &mut SendCursor,
    stats: &mut SendStats,
) -> io::Result<()> {
    while cursor.payload_index < payloads.len() {
        if target.gso_enabled.get()
            && let Some((batch, segment_size)) = gso_batch(payloads, *cursor)
        {
            match send_segments(target.socket, &target.destination, batch.slices(), segment_size) {
                Ok(()) => batch.advance_cursor_and_count(cursor, stats),
                Err(error) => match classify_error(&error) {
                    SendErrorKind::Interrupted => {}
                    SendErrorKind::BufferFull => {
                        drop_remaining(payloads, cursor, stats);
                        return Ok(());
                    }
                    SendErrorKind::TooLong | SendErrorKind::GsoUnsupported => target.gso_enabled.set(false),
                    SendErrorKind::Unreachable => return Err(error),
                },
            }
            continue;
        }
        let batch = datagram_batch(payloads, *cursor, target.gso_enabled.get());
        match send_batch(target.socket, &target.destination, batch.slices()) {
            Ok(count) if count == batch.slice_count => batch.advance_cursor_and_count(cursor, stats),
            Ok(count) => {
                for _ in 0..count {
                    let datagram = next_datagram(payloads, cursor);
                    stats.datagrams += 1;
                    stats.bytes += datagram.len() as u64;
                }
            }
            Err(error) => match classify_error(&error) {
                SendErrorKind::Interrupted => {}
                SendErrorKind::BufferFull => {
                    drop_remaining(payloads, cursor, stats);
                    return Ok(());
                }
                SendErrorKind::TooLong => {
                    next_datagram(payloads, cursor);
                    stats.dropped_too_long += 1;
                }
                SendErrorKind::GsoUnsupported | SendErrorKind::Unreachable => return Err(error),
            },
        }
    }
    Ok(())
}

/// The category of a send error.
enum SendErrorKind {
    Interrupted,
    BufferFull,
    TooLong,
    /// GSO is unavailable: the driver does not support it, or the segment size is invalid.
    GsoUnsupported,
    Unreachable,
}

fn classify_error(error: &io::Error) -> SendErrorKind {
    match error.raw_os_error() {
        Some(libc::EINTR) => SendErrorKind::Interrupted,
        Some(libc::EAGAIN | libc::ENOBUFS | libc::ENOMEM) => SendErrorKind::BufferFull,
        Some(libc::EMSGSIZE) => SendErrorKind::TooLong,
        Some(libc::EIO | libc::EINVAL | libc::EOPNOTSUPP | libc::ENOPROTOOPT) => {
            SendErrorKind::GsoUnsupported
        }
        _ => SendErrorKind::Unreachable,
    }
}

fn drop_remaining(payloads: &[Payload<'_>], cursor: &mut SendCursor, stats: &mut SendStats) {
    stats.dropped_buffer_full += remaining_datagrams(payloads, *cursor);
    *cursor = SendCursor { payload_index: payloads.len(), offset: 0 };
}

/// Builds a GSO batch of equal-sized datagrams and returns it with its segment size. Returns `None` if the
/// next datagrams cannot be combined.
fn gso_batch<'a>(payloads: &[Payload<'a>], mut cursor: SendCursor) -> Option<(SendBatch<'a>, u16)> {
    let mut batch = SendBatch::new(cursor);
    let mut size = 0;
    while batch.slice_count < BATCH_SIZE
        && let Some(payload) = payloads.get(cursor.payload_index)
    {
        let rest = &payload.bytes[cursor.offset..];
        let segment_size = payload.segment_size.min(rest.len());
        if batch.slice_count == 0 {
            size = segment_size;
        }
        // GSO needs datagrams of equal size, except that the last one may be shorter. End the batch at a
        // payload that does not fit this rule.
        if segment_size == 0 || segment_size > size || (segment_size < size && rest.len() > segment_size) {
            break;
        }
        let free_segments =
            (MAX_SEGMENTS - batch.datagram_count).min((MAX_MESSAGE_BYTES - batch.byte_count) / size);
        let fits = rest.len() <= MAX_MESSAGE_BYTES - batch.byte_count
            && batch.datagram_count + count_datagrams(rest.len(), size) <= MAX_SEGMENTS;
        let len = if fits { rest.len() } else { free_segments * size };
        if len == 0 {
            break;
        }
        cursor = if fits {
            SendCursor { payload_index: cursor.payload_index + 1, offset: 0 }
        } else {
            SendCursor { offset: cursor.offset + len, ..cursor }
        };
        batch.push(&rest[..len], count_datagrams(len, size), cursor);
        if !fits || !len.is_multiple_of(size) {
            break;
        }
    }
    let segment_size = u16::try_from(size).ok()?;
    (batch.datagram_count > 1).then_some((batch, segment_size))
}

/// Builds a batch of at least one individual datagram. If `gso_enabled`, stops where a GSO batch could start.
fn datagram_batch<'a>(payloads: &[Payload<'a>], mut cursor: SendCursor, gso_enabled: bool) -> SendBatch<'a> {
    let mut batch = SendBatch::new(cursor);
    while batch.slice_count < BATCH_SIZE && cursor.payload_index < payloads.len() {
        if gso_enabled && batch.slice_count > 0 && gso_batch(payloads, cursor).is_some() {
            break;
        }
        let datagram = next_datagram(payloads, &mut cursor);
        batch.push(datagram, 1, cursor);
    }
    batch
}

/// Returns the next datagram and advances the cursor past it.
fn next_datagram<'a>(payloads: &[Payload<'a>], cursor: &mut SendCursor) -> &'a [u8] {
    let Some(payload) = payloads.get(cursor.payload_index) else { return &[] };
    let rest = &payload.bytes[cursor.offset..];
    let datagram = &rest[..payload.segment_size.min(rest.len())];
    cursor.offset += datagram.len();
    if cursor.offset == payload.bytes.len() {
        *cursor = SendCursor { payload_index: cursor.payload_index + 1, offset: 0 };
    }
    datagram
}

/// Returns the number of datagrams in `bytes` bytes. An empty payload is one empty datagram.
fn count_datagrams(bytes: usize, segment_size: usize) -> usize {
    if segment_size == 0 { 1 } else { bytes.div_ceil(segment_size).max(1) }
}

impl<'a> SendBatch<'a> {
    fn new(cursor: SendCursor) -> Self {
        Self {
            slices: [IoSlice::new(&[]); BATCH_SIZE],
            slice_count: 0,
            datagram_count: 0,
            byte_count: 0,
            next_cursor: cursor,
        }
    }

    fn push(&mut self, bytes: &'a [u8], datagrams: usize, next_cursor: SendCursor) {
        self.slices[self.slice_count] = IoSlice::new(bytes);
        self.slice_count += 1;
        self.datagram_count += datagrams;
        self.byte_count += bytes.len();
        self.next_cursor = next_cursor;
    }

    fn slices(&self) -> &[IoSlice<'a>] {
        &self.slices[..self.slice_count]
    }

    fn advance_cursor_and_count(&self, cursor: &mut SendCursor, sent: &mut SendStats) {
        sent.datagrams += self.datagram_count as u64;
        sent.bytes += self.byte_count as u64;
        *cursor = self.next_cursor;
    }
}

#[cfg(test)]
mod tests;
