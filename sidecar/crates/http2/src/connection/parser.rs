//! Parsing of received bytes into events. DATA payloads are passed to the caller as they arrive. Other frames
//! are buffered until they are complete.

use super::{Connection, output::MAX_UNSENT_BYTES, recv_headers::PartialHeaderBlock};
use crate::{
    error::{Error, PeerLimit, Reason, Result},
    event::Event,
    frame::{self, FRAME_HEADER_LEN, FrameHeader, MAX_PAYLOAD_LEN},
    head::DecodedHead,
    streams::StreamId,
};

/// Parser state carried between reads.
#[derive(Debug)]
pub(super) struct ParserState {
    /// The part of the client connection preface that has not been received yet.
    remaining_preface: &'static [u8],
    /// The buffered start of an incomplete frame.
    partial_frame: Vec<u8>,
    payload: Option<IncrementalPayload>,
    pub(super) header_block: Option<PartialHeaderBlock>,
}

impl ParserState {
    pub(super) fn new(preface: &'static [u8]) -> Self {
        Self { remaining_preface: preface, partial_frame: Vec::new(), payload: None, header_block: None }
    }

    /// Frees the buffer unless it holds an incomplete frame.
    pub(super) fn release_idle_buffer(&mut self) {
        if self.partial_frame.is_empty() {
            self.partial_frame = Vec::new();
        }
    }
}

/// A frame payload that is consumed incrementally.
#[derive(Debug, Clone, Copy, Default)]
struct IncrementalPayload {
    /// The receiving stream, or `None` if the payload is discarded.
    stream: Option<StreamId>,
    remaining_bytes: usize,
    padding: usize,
    /// The next byte is the Pad Length field.
    expects_pad_length: bool,
    end_stream: bool,
}

/// The result of parsing the start of a frame.
enum ParsedFrame<'a> {
    /// A frame header whose payload is consumed incrementally.
    HeaderOnly(FrameHeader),
    Complete(FrameHeader, &'a [u8]),
    /// More input is required. Holds the total number of bytes needed.
    Incomplete(usize),
}

impl Connection {
    /// Consumes bytes from `input` until they produce an event. Received headers and trailers are decoded
    /// into `head`. Returns `None` if more input is needed, or if [output](Self::output) must be written
    /// first.
    ///
    /// Call this until it returns `None`, and call it again after writing output, even without new input.
    pub fn receive<'a>(&mut self, input: &mut &'a [u8], head: &mut DecodedHead) -> Result<Option<Event<'a>>> {
        if let Some(error) = self.error {
            return Err(error);
        }
        if !input.is_empty() {
            self.keepalive.record_input(self.now);
        }
        self.next_event(input, head).map_err(|error| self.fail(error))
    }

    fn next_event<'a>(&mut self, input: &mut &'a [u8], head: &mut DecodedHead) -> Result<Option<Event<'a>>> {
        loop {
            if self.has_pending_events
                && let Some(event) = self.next_pending_event()
            {
                return Ok(Some(event));
            }
            (self.unsent_len() <= MAX_UNSENT_BYTES).ok_or(PeerLimit::UnsentBytes)?;
            // A client keeps reading while congested. If both sides stopped, they would deadlock.
            if input.is_empty() || self.is_server && self.is_congested() {
                return Ok(None);
            }
            if !self.parser.remaining_preface.is_empty() {
                self.recv_preface(input)?;
            } else if let Some(payload) = self.parser.payload {
                if let Some(event) = self.recv_payload(payload, input)? {
                    return Ok(Some(event));
                }
            } else if let Some(event) = self.recv_frame(input, head)? {
                return Ok(Some(event));
            }
        }
    }

    fn recv_preface(&mut self, input: &mut &[u8]) -> Result<()> {
        let preface = self.parser.remaining_preface;
        let count = preface.len().min(input.len());
        (input[..count] == preface[..count]).ok_or(Error::protocol("invalid HTTP/2 connection preface"))?;
        (self.parser.remaining_preface, *input) = (&preface[count..], &input[count..]);
        Ok(())
    }

    fn recv_frame(&mut self, input: &mut &[u8], head: &mut DecodedHead) -> Result<Option<Event<'static>>> {
        if self.parser.partial_frame.is_empty() {
            match peek_frame(input)? {
                ParsedFrame::HeaderOnly(header) => {
                    *input = &input[FRAME_HEADER_LEN..];
                    self.begin_incremental_payload(header)
                }
                ParsedFrame::Complete(header, payload) => {
                    *input = &input[FRAME_HEADER_LEN + payload.len()..];
                    self.recv_complete_frame(header, payload, head)
                }
                ParsedFrame::Incomplete(_) => {
                    self.parser.partial_frame.extend_from_slice(input);
                    *input = &[];
                    Ok(None)
                }
            }
        } else {
            let mut partial = std::mem::take(&mut self.parser.partial_frame);
            let result = self.resume_partial_frame(&mut partial, input, head);
            self.parser.partial_frame = partial;
            result
        }
    }

    /// Resumes parsing a frame that started in an earlier read.
    fn resume_partial_frame(
        &mut self,
        partial: &mut Vec<u8>,
        input: &mut &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>> {
        loop {
            let event = match peek_frame(partial)? {
                ParsedFrame::Incomplete(needed) => {
                    if input.is_empty() {
                        return Ok(None);
                    }
                    let (chunk, rest) = input.split_at(input.len().min(needed - partial.len()));
                    partial.extend_from_slice(chunk);
                    *input = rest;
                    continue;
                }
                ParsedFrame::HeaderOnly(header) => self.begin_incremental_payload(header),
                ParsedFrame::Complete(header, payload) => self.recv_complete_frame(header, payload, head),
            };
            partial.clear();
            return event;
        }
    }

    /// Starts streaming the payload of a DATA frame or a frame of unknown type.
    fn begin_incremental_payload(&mut self, header: FrameHeader) -> Result<Option<Event<'static>>> {
        self.check_frame_order(header)?;
        let mut payload =
            IncrementalPayload { remaining_bytes: header.length, ..IncrementalPayload::default() };
        if header.kind == frame::DATA {
            payload.expects_pad_length = header.has_flag(frame::PADDED);
            if payload.expects_pad_length && payload.remaining_bytes == 0 {
                return Err(Error::protocol("padding exceeds the frame payload"));
            }
            payload.end_stream = header.has_flag(frame::END_STREAM);
            match self.recv_data_frame_header(header)? {
                Ok(stream) => payload.stream = stream,
                Err(event) => {
                    self.parser.payload = Some(payload).filter(|payload| payload.remaining_bytes > 0);
                    return Ok(Some(event));
                }
            }
        } else {
            self.check_control_frame_rate_limit()?;
        }
        if payload.remaining_bytes > 0 {
            self.parser.payload = Some(payload);
            return Ok(None);
        }
        if payload.end_stream { self.deliver_data(payload, &[]) } else { Ok(None) }
    }

    fn recv_payload<'a>(
        &mut self,
        mut payload: IncrementalPayload,
        input: &mut &'a [u8],
    ) -> Result<Option<Event<'a>>> {
        if payload.expects_pad_length {
            let Some((length, rest)) = input.split_first() else { return Ok(None) };
            (payload.padding, payload.remaining_bytes, *input) =
                (usize::from(*length), payload.remaining_bytes - 1, rest);
            payload.expects_pad_length = false;
            if payload.padding > payload.remaining_bytes {
                return Err(Error::protocol("padding exceeds the frame payload"));
            }
            if let Some(id) = payload.stream {
                // Padding counts against flow control but is never delivered to the caller, so add it back to
                // the stream's window now.
                self.replenish_stream_window(id, payload.padding as u32 + 1);
            }
        }
        let is_data = payload.remaining_bytes > payload.padding;
        let max_len =
            if is_data { payload.remaining_bytes - payload.padding } else { payload.remaining_bytes };
        let (chunk, rest) = input.split_at(max_len.min(input.len()));
        (payload.remaining_bytes, *input) = (payload.remaining_bytes - chunk.len(), rest);
        self.parser.payload = Some(payload).filter(|payload| payload.remaining_bytes > 0);
        let end_stream = payload.remaining_bytes == 0 && payload.end_stream;
        match (is_data, end_stream) {
            (true, _) => self.deliver_data(payload, chunk),
            (false, true) => self.deliver_data(payload, &[]),
            (false, false) => Ok(None),
        }
    }

    /// Checks data against `content-length` and emits it to the caller, unless the stream was reset or
    /// released.
    fn deliver_data<'a>(&mut self, payload: IncrementalPayload, data: &'a [u8]) -> Result<Option<Event<'a>>> {
        let Some(id) = payload.stream else { return Ok(None) };
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return Ok(None) };
        let end = payload.remaining_bytes == 0 && payload.end_stream;
        if let Some(remaining) = &mut stream.remaining_content_length {
            match remaining.checked_sub(data.len() as u64) {
                Some(rest) if rest == 0 || !end => *remaining = rest,
                _ => return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some),
            }
        }
        stream.receive_ended |= end;
        stream.buffered_bytes += data.len() as u32;
        self.add_buffered_bytes(data.len())?;
        Ok(Some(Event::Data { stream: id, data, end }))
    }

    fn recv_complete_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        head: &mut DecodedHead,
    ) -> Result<Option<Event<'static>>> {
        self.check_frame_order(header)?;
        match header.kind {
            frame::HEADERS => self.recv_headers(header, payload, head),
            frame::CONTINUATION => self.recv_continuation(header, payload, head),
            frame::WINDOW_RETURN => self.recv_window_return(header, payload).map(|()| None),
            _ => self.recv_control_frame(header, payload),
        }
    }

    /// Checks that the first frame is SETTINGS and that no other frame interrupts a header block.
    fn check_frame_order(&self, header: FrameHeader) -> Result<()> {
        if self.peer.awaiting_settings && (header.kind != frame::SETTINGS || header.has_flag(frame::ACK)) {
            return Err(Error::protocol("first frame is not SETTINGS"));
        }
        let expected = self.parser.header_block.as_ref().map(|block| block.stream);
        let continued_stream = (header.kind == frame::CONTINUATION).then_some(header.stream);
        (expected == continued_stream).ok_or(Error::protocol("missing or unexpected CONTINUATION frame"))
    }

    pub(super) fn check_control_frame_rate_limit(&mut self) -> Result<()> {
        self.control_frame_rate_limiter.try_consume(self.now).ok_or_else(|| PeerLimit::ControlFrames.into())
    }
}

/// Parses the frame at the start of `bytes` without consuming it.
fn peek_frame(bytes: &[u8]) -> Result<ParsedFrame<'_>> {
    let Some((header, rest)) = bytes.split_first_chunk::<FRAME_HEADER_LEN>() else {
        return Ok(ParsedFrame::Incomplete(FRAME_HEADER_LEN));
    };
    let header = FrameHeader::parse(header);
    if header.length > MAX_PAYLOAD_LEN {
        return Err(Error::new(Reason::FRAME_SIZE_ERROR, "frame exceeds SETTINGS_MAX_FRAME_SIZE"));
    }
    if header.kind == frame::DATA
        || header.kind > frame::CONTINUATION && (header.kind, header.length) != (frame::WINDOW_RETURN, 4)
    {
        return Ok(ParsedFrame::HeaderOnly(header));
    }
    match rest.get(..header.length) {
        Some(payload) => Ok(ParsedFrame::Complete(header, payload)),
        None => Ok(ParsedFrame::Incomplete(FRAME_HEADER_LEN + header.length)),
    }
}
