//! Frames (RFC 9113, 4 and 6).

use crate::error::{Error, Reason, Result};

/// The client connection preface (RFC 9113, 3.4).
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Size of a frame header: length, type, flags and stream ID.
pub(crate) const FRAME_HEADER_LEN: usize = 9;

/// Maximum payload size in either direction. Every peer supports this size, and larger frames gain very
/// little.
pub(crate) const MAX_PAYLOAD_LEN: usize = 16 * 1024;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;
/// An extension between sidecars, which other peers ignore (RFC 9113, 5.5). It asks the peer to give up as many
/// bytes of a stream's window as its 32-bit payload says. The reply has the ACK flag, and the bytes given up.
pub(crate) const WINDOW_RETURN: u8 = 0xf5;

pub(crate) const ACK: u8 = 0x1;
pub(crate) const END_STREAM: u8 = 0x1;
pub(crate) const END_HEADERS: u8 = 0x4;
pub(crate) const PADDED: u8 = 0x8;
const PRIORITY_FLAG: u8 = 0x20;

/// Mask and maximum for stream IDs and window sizes, whose top bit is reserved.
pub(crate) const MAX_U31: u32 = u32::MAX >> 1;

/// The 9-byte header that precedes every frame payload.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameHeader {
    pub(crate) length: usize,
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
}

impl FrameHeader {
    pub(crate) fn parse(bytes: &[u8; FRAME_HEADER_LEN]) -> Self {
        let [a, b, c, kind, flags, stream @ ..] = *bytes;
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        Self { length, kind, flags, stream: u32::from_be_bytes(stream) & MAX_U31 }
    }

    pub(crate) fn has_flag(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// Encodes a frame header for a payload of `length` bytes.
pub(crate) fn encode_header(length: usize, kind: u8, flags: u8, stream: u32) -> [u8; FRAME_HEADER_LEN] {
    let [_, a, b, c] = (length as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    [a, b, c, kind, flags, d, e, f, g]
}

/// Appends a frame header for a payload of `length` bytes.
pub(crate) fn write_header(out: &mut Vec<u8>, length: usize, kind: u8, flags: u8, stream: u32) {
    out.extend_from_slice(&encode_header(length, kind, flags, stream));
}

/// Appends a frame whose payload is a single `u32`, such as RST_STREAM or WINDOW_UPDATE.
pub(crate) fn write_u32_frame(out: &mut Vec<u8>, kind: u8, stream: u32, value: u32) {
    write_header(out, 4, kind, 0, stream);
    out.extend_from_slice(&value.to_be_bytes());
}

/// Parses a payload that consists of a single `u32`.
pub(crate) fn parse_u32_payload(payload: &[u8]) -> Result<u32> {
    match payload.try_into() {
        Ok(bytes) => Ok(u32::from_be_bytes(bytes)),
        Err(_) => Err(Error::new(Reason::FRAME_SIZE_ERROR, "invalid payload length for frame type")),
    }
}

/// Returns the header block fragment of a HEADERS frame and its stream dependency, if any.
pub(crate) fn parse_headers_payload(header: FrameHeader, mut payload: &[u8]) -> Result<(&[u8], Option<u32>)> {
    let too_short = || Error::new(Reason::FRAME_SIZE_ERROR, "HEADERS frame is too short");
    let mut padding = 0;
    if header.has_flag(PADDED) {
        let (length, rest) = payload.split_first().ok_or_else(too_short)?;
        (padding, payload) = (usize::from(*length), rest);
    }
    let mut dependency = None;
    if header.has_flag(PRIORITY_FLAG) {
        let (priority, rest) = payload.split_first_chunk::<5>().ok_or_else(too_short)?;
        let [a, b, c, d, _] = *priority;
        (dependency, payload) = (Some(u32::from_be_bytes([a, b, c, d]) & MAX_U31), rest);
    }
    let length =
        payload.len().checked_sub(padding).ok_or(Error::protocol("padding exceeds the frame payload"))?;
    Ok((&payload[..length], dependency))
}
