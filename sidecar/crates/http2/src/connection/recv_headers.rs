//! Receiving header blocks: requests, responses and trailers.

use super::{CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA, Connection};
use crate::{
    error::{Error, PeerLimit, Reason, Result},
    event::{Event, ResetCause},
    frame::{self, FrameHeader},
    head::{DecodeError, DecodedHead, MAX_HEADER_LIST_BYTES},
    streams::{Stream, StreamId},
};

/// Maximum size of an encoded request header block. Exceeding it closes the connection. A block within this
/// size that exceeds the header list limit only fails its own stream.
const MAX_REQUEST_HEADER_BLOCK_BYTES: usize = 4 * MAX_HEADER_LIST_BYTES;
/// Maximum size of an encoded response header block. It is higher than for requests, because closing an
/// upstream connection affects many unrelated requests.
const MAX_RESPONSE_HEADER_BLOCK_BYTES: usize = 64 * MAX_HEADER_LIST_BYTES;

/// A header block that is waiting for CONTINUATION frames.
#[derive(Debug)]
pub(super) struct PartialHeaderBlock {
    pub(super) stream: u32,
    end_stream: bool,
    depends_on_itself: bool,
    bytes: Vec<u8>,
}

impl Connection {
    pub(super) fn recv_headers(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>> {
        (header.stream != 0).ok_or(Error::protocol("HEADERS frame on stream 0"))?;
        let (fragment, dependency) = frame::parse_headers_payload(header, payload)?;
        let end_stream = header.has_flag(frame::END_STREAM);
        let depends_on_itself = dependency == Some(header.stream);
        if header.has_flag(frame::END_HEADERS) {
            return self.recv_header_block(header.stream, end_stream, depends_on_itself, fragment, head);
        }
        let bytes = fragment.to_vec();
        self.parser.header_block =
            Some(PartialHeaderBlock { stream: header.stream, end_stream, depends_on_itself, bytes });
        Ok(None)
    }

    pub(super) fn recv_continuation(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>> {
        let Some(mut block) = self.parser.header_block.take() else { return Ok(None) };
        self.check_control_frame_rate_limit()?;
        let max_size =
            if self.is_server { MAX_REQUEST_HEADER_BLOCK_BYTES } else { MAX_RESPONSE_HEADER_BLOCK_BYTES };
        (block.bytes.len() + payload.len() <= max_size).ok_or(PeerLimit::HeaderSize)?;
        block.bytes.extend_from_slice(payload);
        if header.has_flag(frame::END_HEADERS) {
            return self.recv_header_block(
                block.stream,
                block.end_stream,
                block.depends_on_itself,
                &block.bytes,
                head,
            );
        }
        self.parser.header_block = Some(block);
        Ok(None)
    }

    /// Decodes and dispatches a complete header block. Even a block that will be ignored must be decoded, to
    /// keep the HPACK table in sync.
    fn recv_header_block(
        &mut self,
        wire_id: u32,
        end: bool,
        depends_on_itself: bool,
        block: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>> {
        self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
        head.clear(block.len());
        self.decoder.decode(block, head).map_err(|error| match error {
            DecodeError::Malformed => {
                Error::new(Reason::COMPRESSION_ERROR, "failed to decode HPACK header block")
            }
            DecodeError::TooLarge => PeerLimit::HeaderSize.into(),
        })?;
        head.finish();
        match self.streams.find(wire_id) {
            Some(id) => self.recv_response_or_trailers(id, end, depends_on_itself, head),
            None if self.is_server && wire_id > self.last_peer_stream_id => {
                self.recv_request(wire_id, end, depends_on_itself, head)
            }
            None => self.recv_headers_on_closed_stream(wire_id),
        }
    }

    fn recv_request(
        &mut self,
        wire_id: u32,
        end: bool,
        depends_on_itself: bool,
        head: &DecodedHead,
    ) -> Result<Option<Event<'static>>> {
        (!wire_id.is_multiple_of(2)).ok_or(Error::protocol("client opened a stream with an even ID"))?;
        self.last_peer_stream_id = wire_id;
        if wire_id > self.max_accepted_stream_id {
            // Ignore the stream. It is above the last stream ID in our GOAWAY, so the client will retry it on
            // another connection.
            return Ok(None);
        }
        // Streams that were reset but not yet released by the caller do not count against the concurrency
        // limit. The total is still capped at twice the limit.
        let max_streams = self.settings.max_streams as usize;
        if self.streams.len() >= max_streams + self.unreleased_reset_stream_count.min(max_streams) {
            self.has_refused_stream = true;
            return self.reject_stream(wire_id, Reason::REFUSED_STREAM);
        }
        let length = head.content_length();
        let lacks_body = end && length.is_some_and(|length| length > 0);
        let is_acceptable =
            head.is_too_large() || head.is_valid_request(self.settings.extended_connect) && !lacks_body;
        if depends_on_itself || !is_acceptable {
            return self.reject_stream(wire_id, Reason::PROTOCOL_ERROR);
        }
        let mut stream = Stream::new(i64::from(self.peer.initial_window), self.now);
        (stream.receive_ended, stream.remaining_content_length) = (end, length);
        Ok(Some(Event::Head { stream: self.streams.insert(wire_id, stream), end }))
    }

    /// Handles a header block on an open stream.
    fn recv_response_or_trailers(
        &mut self,
        id: StreamId,
        end: bool,
        depends_on_itself: bool,
        head: &DecodedHead,
    ) -> Result<Option<Event<'static>>> {
        if self.streams.get(id).is_some_and(|stream| stream.reset_by_peer) {
            return self.recv_headers_on_closed_stream(id.wire_id());
        }
        let is_server = self.is_server;
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return Ok(None) };
        if stream.receive_ended {
            return self.fail_stream(id, Reason::STREAM_CLOSED).map(Some);
        }
        if head.is_too_large() {
            self.fail_stream(id, Reason::PROTOCOL_ERROR)?;
            return Ok(Some(Event::Reset {
                stream: id,
                reason: Reason::PROTOCOL_ERROR,
                cause: ResetCause::HeaderSize,
            }));
        }
        if is_server || stream.has_final_response {
            let is_body_complete = stream.remaining_content_length.is_none_or(|remaining| remaining == 0);
            if depends_on_itself || !end || !is_body_complete || !head.is_valid_trailers() {
                return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
            }
            stream.receive_ended = true;
            return Ok(Some(Event::Trailers { stream: id }));
        }
        let status = head.status();
        let is_interim = status < 200;
        if depends_on_itself || !head.is_valid_response() || is_interim && end {
            return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
        }
        if !is_interim {
            stream.has_final_response = true;
            let has_no_body = stream.is_head_request || matches!(status, 204 | 304);
            stream.remaining_content_length = if has_no_body { Some(0) } else { head.content_length() };
            if end && stream.remaining_content_length.is_some_and(|remaining| remaining > 0) {
                return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
            }
            stream.receive_ended = end;
        }
        Ok(Some(Event::Head { stream: id, end }))
    }

    /// Handles a header block on a stream that is not open. The peer may have sent it before seeing our
    /// reset.
    fn recv_headers_on_closed_stream(&mut self, wire_id: u32) -> Result<Option<Event<'static>>> {
        (!self.is_idle_stream(wire_id)).ok_or(Error::protocol("HEADERS on an idle stream"))?;
        if self.was_reset_locally(wire_id) {
            return Ok(None);
        }
        Err(Error::new(Reason::STREAM_CLOSED, "HEADERS on a closed stream"))
    }
}
