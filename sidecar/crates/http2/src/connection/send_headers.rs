//! Sending header blocks: requests, responses and trailers.

use super::{CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA, Connection};
use crate::{
    frame::{self, FRAME_HEADER_LEN, MAX_PAYLOAD_LEN},
    head::{DecodedHead, HeaderField},
    hpack::encoder,
    names::HeaderId,
    streams::{Stream, StreamId},
};

/// The pseudo-header fields of a request. Absent fields are empty.
#[derive(Debug, Clone, Copy)]
pub struct PseudoHeaders<'a> {
    pub method: &'a [u8],
    pub scheme: &'a [u8],
    pub authority: &'a [u8],
    pub path: &'a [u8],
    /// The `:protocol` of an extended CONNECT request (RFC 8441).
    pub protocol: &'a [u8],
    /// Encode `:authority` and `:path` as never indexed, so that no hop stores them in an HPACK table.
    pub never_indexed: bool,
}

/// Encodes header fields into an outgoing header block, dropping connection-specific headers.
#[derive(Debug)]
pub struct HeaderWriter<'a> {
    out: &'a mut Vec<u8>,
    /// Whether `:authority` was sent. If so, the `host` header is left out.
    has_authority: bool,
}

impl HeaderWriter<'_> {
    /// Appends a header. The name may be in any case. The name and value must be valid in HTTP/1.1.
    pub fn add(&mut self, field: HeaderField<'_>) {
        let HeaderField { id, name, value, never_indexed } = field;
        let should_skip = match id {
            HeaderId::HOST => self.has_authority,
            HeaderId::TE => !value.eq_ignore_ascii_case(b"trailers"),
            id => id.is_connection_specific(),
        };
        if !should_skip {
            encoder::encode_field(self.out, id, name, value, never_indexed);
        }
    }
}

impl<'a> From<&'a DecodedHead> for PseudoHeaders<'a> {
    fn from(head: &'a DecodedHead) -> Self {
        Self {
            method: head.method(),
            scheme: head.scheme(),
            authority: head.authority(),
            path: head.path(),
            protocol: head.protocol(),
            never_indexed: head.has_never_indexed_pseudo_header,
        }
    }
}

impl PseudoHeaders<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self.method {
            b"GET" => encoder::encode_indexed(out, 2),
            b"POST" => encoder::encode_indexed(out, 3),
            method => encoder::encode_with_indexed_name(out, 2, method, false),
        }
        match self.scheme {
            b"" => {}
            b"http" => encoder::encode_indexed(out, 6),
            b"https" => encoder::encode_indexed(out, 7),
            scheme => encoder::encode_with_indexed_name(out, 6, scheme, false),
        }
        if !self.authority.is_empty() {
            encoder::encode_with_indexed_name(out, 1, self.authority, self.never_indexed);
        }
        match self.path {
            b"" => {}
            b"/" => encoder::encode_indexed(out, 4),
            path => encoder::encode_with_indexed_name(out, 4, path, self.never_indexed),
        }
        if !self.protocol.is_empty() {
            encoder::encode_field(out, HeaderId::OTHER, b":protocol", self.protocol, false);
        }
    }
}

impl Connection {
    /// Opens a stream and sends the request headers. Returns `None` if no stream can be opened.
    pub fn send_request(
        &mut self,
        pseudo: &PseudoHeaders<'_>,
        write_fields: impl FnOnce(&mut HeaderWriter<'_>),
        end: bool,
    ) -> Option<StreamId> {
        if self.is_server || !self.can_open_stream() {
            return None;
        }
        let wire_id = self.next_stream_id;
        self.next_stream_id += 2;
        let mut stream = Stream::new(i64::from(self.peer.initial_window), self.now);
        (stream.send_ended, stream.is_head_request) = (end, pseudo.method == b"HEAD");
        let id = self.streams.insert(wire_id, stream);
        let has_authority = !pseudo.authority.is_empty();
        self.write_header_block(wire_id, end, |out| {
            pseudo.encode(out);
            write_fields(&mut HeaderWriter { out, has_authority });
        });
        Some(id)
    }

    /// Sends response headers. An informational (1xx) response must be followed by another response.
    pub fn send_response(
        &mut self,
        id: StreamId,
        status: u16,
        write_fields: impl FnOnce(&mut HeaderWriter<'_>),
        end: bool,
    ) {
        let Some(stream) =
            self.streams.get(id).filter(|stream| !stream.is_reset && !stream.has_final_response)
        else {
            return;
        };
        stream.has_final_response = status >= 200;
        stream.send_ended = end;
        self.write_header_block(id.wire_id(), end, |out| {
            encoder::encode_status(out, status);
            write_fields(&mut HeaderWriter { out, has_authority: false });
        });
    }

    /// Sends trailers, which end the stream.
    pub fn send_trailers(&mut self, id: StreamId, write_fields: impl FnOnce(&mut HeaderWriter<'_>)) {
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset && !stream.send_ended)
        else {
            return;
        };
        stream.send_ended = true;
        self.remove_from_send_queue(id);
        self.write_header_block(id.wire_id(), true, |out| {
            write_fields(&mut HeaderWriter { out, has_authority: false })
        });
    }

    fn write_header_block(&mut self, wire_id: u32, end: bool, write: impl FnOnce(&mut Vec<u8>)) {
        self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
        let out = &mut self.output;
        let start = out.len();
        out.extend_from_slice(&[0; FRAME_HEADER_LEN]);
        self.encoder.begin_block(out);
        write(out);
        let length = out.len() - start - FRAME_HEADER_LEN;
        let end = if end { frame::END_STREAM } else { 0 };
        if length > MAX_PAYLOAD_LEN {
            return split_header_block(out, start, wire_id, end);
        }
        let header = frame::encode_header(length, frame::HEADERS, frame::END_HEADERS | end, wire_id);
        out[start..start + FRAME_HEADER_LEN].copy_from_slice(&header);
    }
}

/// Splits a header block that exceeds the frame size into HEADERS and CONTINUATION frames.
#[cold]
fn split_header_block(out: &mut Vec<u8>, start: usize, wire_id: u32, end_stream_flag: u8) {
    let block = out.split_off(start + FRAME_HEADER_LEN);
    out.truncate(start);
    let count = block.len().div_ceil(MAX_PAYLOAD_LEN);
    for (index, fragment) in block.chunks(MAX_PAYLOAD_LEN).enumerate() {
        let kind = if index == 0 { frame::HEADERS } else { frame::CONTINUATION };
        let end_stream = if index == 0 { end_stream_flag } else { 0 };
        let end_headers = if index + 1 == count { frame::END_HEADERS } else { 0 };
        frame::write_header(out, fragment.len(), kind, end_stream | end_headers, wire_id);
        out.extend_from_slice(fragment);
    }
}
