//! Forwards a body from one connection to another, tracking where it ends. At most one buffer is read ahead,
//! so a slow sink applies backpressure to the source. Large bodies of known length are spliced through a pipe
//! without copying.

mod chunk_signer;
mod error;
mod replay;
mod sendfile;
mod signed_chunks;
mod splice;
mod tap;
mod tee;
#[cfg(test)]
mod tests;

use std::{
    io::{self, Write as _},
    task::{Context, Poll, ready},
};

use sidecar_http_types::message::{ChunkDefect, ChunkParser, ChunkSegment, Framing, Trailers};
use sidecar_net::{
    buffer::{Buffer, LARGE_BUFFER_SIZE, SMALL_BUFFER_SIZE, bulk_buffer_size},
    is_missing_close_notify,
    memory::StallGuard,
    pipe::Pipe,
};

pub(super) use self::replay::MAX_REPLAY_BYTES;
use self::replay::ReplayBuffer;
pub(crate) use self::{
    chunk_signer::{ChunkSigner, EMPTY_SHA256, SignatureChain},
    error::PumpError,
    tap::BodyTap,
    tee::TeeTap,
};
use super::buffered_stream::BufferedStream;

type Result<T, E = PumpError> = std::result::Result<T, E>;

/// The bytes that follow the final data of a chunked body without trailers.
const CHUNKED_TERMINATOR: &[u8] = b"\r\n0\r\n\r\n";

/// Transfers one body from a source to a sink.
#[derive(educe::Educe, getset::CopyGetters, getset::Getters, getset::WithSetters)]
#[educe(Default)]
pub(crate) struct BodyPump {
    #[educe(Default = BodyReadState::Done)]
    read_state: BodyReadState,
    /// Whether the source uses chunked encoding.
    source_is_chunked: bool,
    source_is_http2: bool,
    /// Whether both sides are HTTP/2 streams, where trailers may follow a body of known length.
    source_and_sink_are_http2: bool,
    chunking: ChunkingMode,
    /// Number of bytes at the start of the source's input that are ready to send, including any forwarded
    /// chunk framing.
    sendable_input_len: usize,
    /// Length of the final empty chunk that follows the sendable bytes in the input. These bytes are consumed
    /// without being forwarded.
    terminator_len: usize,
    /// Whether the size line of the current outgoing chunk has been written.
    is_chunk_size_written: bool,
    /// Bytes forwarded so far, including any chunk framing that is forwarded unchanged.
    #[getset(get_copy = "pub(crate)")]
    bytes_sent: u64,
    stall_guard: StallGuard,
    pipe: Option<Pipe>,
    /// Whether splicing is disabled because no suitable pipe was available.
    splice_disabled: bool,
    /// Whether bytes that are still in the source's file or socket are waiting for the sink.
    is_source_held_back: bool,
    /// Size limit for a body of unknown length. A declared length is checked before the transfer starts.
    #[educe(Default = u64::MAX)]
    /// The transfer fails before it forwards more than this.
    #[getset(set_with = "pub(crate)")]
    max_bytes: u64,
    /// Bytes read so far of an HTTP/2 body of unknown length.
    unsized_body_bytes_read: u64,
    /// Whether unsent bytes stay in the source's buffer, so that a retry can send them to another backend.
    is_retryable: bool,
    /// Body bytes consumed in an earlier attempt, which are sent first.
    pending_replay: Vec<u8>,
    /// The bytes sent in this attempt, or `None` if they are not retained.
    replay: Option<ReplayBuffer>,
    /// The unsent last bytes of the body. They are moved here so that the source connection can be released
    /// before the sink has accepted them.
    unsent_tail: Option<Buffer>,
    /// Whether the source sent extra bytes after the body, so that its connection must not be reused.
    #[getset(get_copy = "pub(crate)")]
    has_bytes_after_body: bool,
    /// Available once the body has been read.
    #[getset(get = "pub(crate)")]
    trailers: Trailers,
    /// Whether the end of the body has been signaled to the sink.
    finished: bool,
    /// Whether another pump continues the sink's body after this one.
    is_continued: bool,
    /// Receives a copy of the decoded body as it arrives.
    #[getset(set_with = "pub(crate)")]
    tap: Option<Box<dyn BodyTap>>,
    chunk_signer: Option<Box<ChunkSigner>>,
}

/// How much of the body remains to be read.
#[derive(Debug)]
enum BodyReadState {
    Length(u64),
    Chunked(ChunkParser),
    UntilClose,
    /// The body ends with END_STREAM. Unlike a connection close, this cannot be confused with an abort.
    UntilEndStream,
    /// The declared length has been read, but the stream has not ended yet.
    AwaitingTrailers,
    Done,
}

/// How chunked encoding is translated between the source and the sink.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct ChunkingMode {
    /// Whether the source's chunks are decoded.
    decodes_chunks: bool,
    /// Whether the pump generates chunk framing, which lets the receiver detect truncation.
    encodes_chunks: bool,
    /// Whether the output is chunked, either passed through or generated here.
    sink_is_chunked: bool,
}

impl BodyPump {
    /// Creates a pump for a body that `source` delimits with `framing`.
    pub(crate) fn new(framing: Framing, source: &BufferedStream) -> Self {
        let read_state = match framing {
            Framing::None => BodyReadState::Done,
            Framing::Length(length) => BodyReadState::Length(length),
            Framing::Chunked if source.transport_delimits_body() => BodyReadState::UntilEndStream,
            Framing::Chunked => BodyReadState::Chunked(ChunkParser::lenient()),
            Framing::UntilClose => BodyReadState::UntilClose,
        };
        Self {
            source_is_chunked: matches!(read_state, BodyReadState::Chunked(_)),
            source_is_http2: source.transport.is_http2_stream(),
            read_state,
            ..Self::default()
        }
    }

    /// Sets the sink and the framing to use for it.
    pub(crate) fn with_sink(mut self, framing: Framing, sink: &BufferedStream) -> Self {
        self.configure_sink(framing, sink);
        self
    }

    /// Leaves the sink's body open, and any further input in the source, so that other pumps can continue with
    /// either. Call it after [`Self::with_sink`].
    pub(crate) fn without_end(self) -> Self {
        Self { is_continued: true, source_and_sink_are_http2: false, ..self }
    }

    /// Undoes [`Self::without_end`], once it turns out that no other pump follows.
    pub(crate) fn allow_end(&mut self) {
        self.is_continued = false;
        self.finished = false;
    }

    /// Restarts the body from its first byte and directs it to `sink`. Called for each attempt of a request.
    pub(crate) fn restart(&mut self, framing: Framing, sink: &BufferedStream) {
        self.rewind();
        self.configure_sink(framing, sink);
    }

    fn configure_sink(&mut self, framing: Framing, sink: &BufferedStream) {
        let chunked = framing == Framing::Chunked && !sink.transport_delimits_body();
        self.source_and_sink_are_http2 = self.source_is_http2 && sink.transport.is_http2_stream();
        // Chunks cannot be passed through once decoding has started, or if a tap or a signer needs the decoded body.
        let pass_through = self.source_is_chunked
            && chunked
            && !self.chunking.decodes_chunks
            && self.tap.is_none()
            && self.chunk_signer.is_none();
        self.chunking = ChunkingMode {
            decodes_chunks: self.source_is_chunked && !pass_through,
            encodes_chunks: chunked && !pass_through,
            sink_is_chunked: chunked,
        };
        (self.finished, self.is_chunk_size_written) = (false, false);
    }

    /// Adds a tap. Must be called before any bytes are transferred.
    pub(crate) fn add_tap(&mut self, tap: Box<dyn BodyTap>) {
        self.tap = Some(TeeTap::join(self.tap.take(), tap));
    }

    pub(crate) fn tap(&self) -> Option<&dyn BodyTap> {
        self.tap.as_deref()
    }

    pub(crate) fn take_tap(&mut self) -> Option<Box<dyn BodyTap>> {
        self.tap.take()
    }

    /// Tells the tap that the body is complete.
    pub(crate) fn finish_tap(&mut self) {
        if let Some(tap) = self.tap.take() {
            tap.finish();
        }
    }

    /// Configures the pump for a request body. Bytes stay in the source until the sink accepts them, polling
    /// completes only when everything is sent, and chunks are parsed strictly.
    pub(crate) fn for_request_body(self) -> Self {
        let read_state = match self.read_state {
            BodyReadState::Chunked(_) => BodyReadState::Chunked(ChunkParser::default()),
            read_state => read_state,
        };
        Self { is_retryable: true, read_state, replay: Some(ReplayBuffer::default()), ..self }
    }

    /// Returns the number of bytes received so far, including any chunk framing that is forwarded unchanged.
    pub(crate) fn bytes_received(&self) -> u64 {
        self.bytes_sent + self.sendable_input_len as u64
    }

    /// Returns the number of bytes of a declared length that have not been read from the source.
    pub(crate) fn unread_len(&self) -> u64 {
        if let BodyReadState::Length(remaining) = self.read_state { remaining } else { 0 }
    }

    /// Releases the source of a [continued](Self::without_end) body at the current byte. [`Self::poll_flush_tail`]
    /// sends what has been read.
    pub(crate) fn stop_reading(&mut self, source: &mut BufferedStream) -> io::Result<()> {
        self.read_state = BodyReadState::Done;
        self.is_source_held_back = false;
        if self.unsent_tail.is_none() {
            self.unsent_tail = source.split_input(self.sendable_input_len);
        }
        match (&mut self.pipe, source.transport.as_tcp()) {
            (Some(pipe), Some(socket)) => pipe.reset_low_water_mark(socket),
            _ => Ok(()),
        }
    }

    /// Returns `true` if the pump parses the body's trailers. It does not when a chunked body is forwarded
    /// without decoding.
    pub(crate) fn parses_trailers(&self) -> bool {
        !self.source_is_chunked || self.chunking.decodes_chunks
    }

    /// Returns `true` if the declared length has been read but the stream has not ended yet.
    pub(crate) fn awaits_trailers(&self) -> bool {
        matches!(self.read_state, BodyReadState::AwaitingTrailers)
    }

    /// Returns `true` if the output is chunked and the next byte would start a chunk size line.
    pub(crate) fn is_between_chunks(&self) -> bool {
        let is_between = self.chunking.encodes_chunks
            || matches!(&self.read_state, BodyReadState::Chunked(parser) if parser.is_at_chunk_boundary());
        self.chunking.sink_is_chunked
            && is_between
            && self.sendable_input_len == 0
            && self.pending_replay.is_empty()
    }

    /// Ends the body early with `trailers`, dropping unsent bytes. The sink must be an HTTP/2 stream or
    /// [between chunks](BodyPump::is_between_chunks).
    pub(crate) fn end_with_trailers(
        &mut self,
        trailers: Trailers,
        sink: &mut BufferedStream,
    ) -> io::Result<()> {
        (self.read_state, self.trailers) = (BodyReadState::Done, trailers);
        self.sendable_input_len = 0;
        sink.defer_end_stream();
        self.finish_body(sink)
    }

    /// Returns `true` once the whole body has been read from the source.
    pub(crate) fn is_fully_read(&self) -> bool {
        matches!(self.read_state, BodyReadState::Done)
    }

    /// Returns `true` if the transfer is waiting for the sink to accept pending bytes.
    pub(crate) fn is_blocked_on_sink(&self, sink: &BufferedStream) -> bool {
        let has_pending =
            self.sendable_input_len > 0 || !self.pending_replay.is_empty() || !sink.is_flushed();
        has_pending || self.is_source_held_back || self.pipe.as_ref().is_some_and(|pipe| !pipe.is_empty())
    }

    /// Forwards as much as possible. Ready once the body has been fully read. The source can then be
    /// released, and [`BodyPump::poll_flush_tail`] sends the remainder.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Poll<Result<()>> {
        let polled = match self.chunk_signer {
            None => self.poll_forward(context, source, sink),
            Some(_) => self.poll_signed_chunks(context, source, sink),
        };
        if polled.is_pending()
            && let Err(error) = self.admit_wait(sink)
        {
            sink.transport.abort();
            // The error is the client's, so that no backend is retried or ejected for it.
            if self.is_retryable {
                return Poll::Ready(Err(PumpError::Source(error)));
            }
            source.transport.abort();
            return Poll::Ready(Err(PumpError::Sink(error)));
        }
        polled
    }

    fn admit_wait(&mut self, sink: &BufferedStream) -> io::Result<()> {
        if self.is_blocked_on_sink(sink) {
            self.stall_guard.admit_stall(self.bytes_received())
        } else {
            self.stall_guard.admit_backlog(self.bytes_received(), sink.transport.socket())
        }
    }

    fn poll_forward(
        &mut self,
        context: &mut Context<'_>,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Poll<Result<()>> {
        while !self.pending_replay.is_empty() {
            ready!(self.poll_replay(context, sink)).map_err(PumpError::Sink)?;
        }
        loop {
            self.update_sendable_input_len(source, sink)?;
            if self.is_fully_read() && !self.is_retryable && self.pipe.as_ref().is_none_or(Pipe::is_empty) {
                self.has_bytes_after_body =
                    source.input().len() > self.sendable_input_len + self.terminator_len;
                self.unsent_tail = match self.is_continued {
                    true => source.split_input(self.sendable_input_len),
                    false => source.take_input(),
                };
                return Poll::Ready(Ok(()));
            }
            if self.sendable_input_len > 0 {
                self.prepare_write(self.sendable_input_len, sink);
                let body = &source.input()[..self.sendable_input_len];
                let sent = sink.poll_send(context, body);
                if sent.is_pending()
                    && let Some(tap) = &mut self.tap
                {
                    tap.on_backpressure();
                }
                let written = ready!(sent).map_err(PumpError::Sink)?;
                if self.is_retryable {
                    replay::append_for_replay(&mut self.replay, &body[..written]);
                }
                source.consume(written);
                self.record_written(written, sink);
                if self.sendable_input_len == 0 {
                    source.consume(std::mem::take(&mut self.terminator_len));
                }
                continue;
            }
            if self.is_fully_read() && self.pipe.as_ref().is_none_or(Pipe::is_empty) {
                self.finish_body(sink).map_err(PumpError::Sink)?;
            }
            if !sink.is_flushed() && self.is_sendfile_ready(source) {
                sink.try_send_before_body().map_err(PumpError::Sink)?;
            }
            if !sink.is_flushed() {
                ready!(sink.poll_send(context, &[])).map_err(PumpError::Sink)?;
                continue;
            }
            if self.finished {
                return Poll::Ready(Ok(()));
            }
            if self.awaits_trailers() {
                ready!(source.transport.poll_stream_end(context)).map_err(PumpError::Source)?;
                self.handle_eof(source)?;
                continue;
            }
            if ready!(self.poll_sendfile(context, source, sink))? {
                continue;
            }
            if let Some(tap) = &mut self.tap
                && self.pipe.as_ref().is_none_or(Pipe::is_empty)
            {
                ready!(tap.poll_ready(context));
            }
            if self.prepare_splice(source, sink) {
                self.replay = None;
                ready!(self.poll_splice(context, source, sink))?;
                continue;
            }
            let turn = match source.transport.as_tcp() {
                Some(source) => sink.transport.poll_send_turn(context, source),
                None => Poll::Ready(usize::MAX),
            };
            self.is_source_held_back = turn.is_pending();
            let max_bytes = ready!(turn);
            // A large buffer saves no system calls between two HTTP/2 streams.
            let size = if !self.source_and_sink_are_http2 && self.is_large_body() {
                bulk_buffer_size()
            } else {
                SMALL_BUFFER_SIZE
            };
            match ready!(source.poll_fill_at_most(context, size, size, max_bytes)) {
                Ok(0) => self.handle_eof(source)?,
                Ok(_) => {}
                Err(error)
                    if is_missing_close_notify(&error)
                        && matches!(self.read_state, BodyReadState::UntilClose) =>
                {
                    return Poll::Ready(Err(PumpError::MissingCloseNotify));
                }
                Err(error) => return Poll::Ready(Err(PumpError::Source(error))),
            }
        }
    }

    fn is_large_body(&self) -> bool {
        match self.read_state {
            BodyReadState::Length(remaining) => remaining > SMALL_BUFFER_SIZE as u64 * 2,
            BodyReadState::Chunked(_) | BodyReadState::UntilClose | BodyReadState::UntilEndStream => {
                self.bytes_sent > LARGE_BUFFER_SIZE as u64
            }
            BodyReadState::AwaitingTrailers | BodyReadState::Done => false,
        }
    }

    /// Determines how much of the buffered input is ready to send.
    fn update_sendable_input_len(
        &mut self,
        source: &mut BufferedStream,
        sink: &mut BufferedStream,
    ) -> Result<()> {
        if self.chunking.decodes_chunks {
            return self.decode_chunks(source);
        }
        // The current chunk's size is already written, so the chunk cannot grow.
        if self.is_chunk_size_written {
            return Ok(());
        }
        loop {
            self.repair_chunk_framing(source, sink)?;
            self.scan_input(source)?;
            // Check now whether the stream has ended, so that the last data frame can carry END_STREAM.
            if self.source_is_http2
                && matches!(self.read_state, BodyReadState::UntilEndStream | BodyReadState::AwaitingTrailers)
                && source.transport.is_stream_fully_read()
            {
                return self.handle_eof(source);
            }
            let next = source.input().get(self.sendable_input_len);
            let has_defect = matches!(&self.read_state, BodyReadState::Chunked(parser) if parser.framing_defect_at(next).is_some());
            // A chunk framing error can only be repaired after all bytes before it have been sent.
            if self.sendable_input_len > 0 || !has_defect {
                return Ok(());
            }
        }
    }

    /// Repairs chunk framing defects at the start of the input.
    fn repair_chunk_framing(&mut self, source: &mut BufferedStream, sink: &mut BufferedStream) -> Result<()> {
        while let BodyReadState::Chunked(parser) = &mut self.read_state
            && self.sendable_input_len == 0
            && let Some(defect) = parser.framing_defect_at(source.input().first())
        {
            parser.repair(defect)?;
            match defect {
                ChunkDefect::StrayWhitespace => source.consume(1),
                ChunkDefect::BareLineFeed => sink.output.buffer_mut().push(b'\r'),
            }
        }
        Ok(())
    }

    /// Decodes chunk framing up to the next body data.
    fn decode_chunks(&mut self, source: &mut BufferedStream) -> Result<()> {
        while let BodyReadState::Chunked(parser) = &mut self.read_state
            && self.sendable_input_len == 0
            && let Some(next) = source.input().first()
        {
            let in_trailers = parser.is_in_trailers();
            if let Some(defect) = parser.framing_defect_at(Some(next)) {
                parser.repair(defect)?;
                match defect {
                    ChunkDefect::StrayWhitespace => source.consume(1),
                    ChunkDefect::BareLineFeed if in_trailers => self.trailers.extend_raw(b"\r"),
                    ChunkDefect::BareLineFeed => {}
                }
                continue;
            }
            let segment = parser.parse_segment(source.input())?;
            (parser.declared_len() <= self.max_bytes).ok_or(PumpError::TooLarge(self.max_bytes))?;
            match segment {
                ChunkSegment::Data(length) => {
                    self.sendable_input_len = length;
                    if let Some(tap) = &mut self.tap {
                        tap.push(&source.input()[..length]);
                    }
                    if parser.data_remaining() == 0
                        && source.input()[length..].starts_with(CHUNKED_TERMINATOR)
                    {
                        // Only the final empty chunk follows this data. Mark the body as done now, so that
                        // the last data frame can carry END_STREAM.
                        (self.terminator_len, self.read_state) =
                            (CHUNKED_TERMINATOR.len(), BodyReadState::Done);
                    }
                }
                ChunkSegment::Framing(length) | ChunkSegment::End(length) => {
                    if in_trailers {
                        self.trailers.extend_raw(&source.input()[..length]);
                    }
                    source.consume(length);
                    if matches!(segment, ChunkSegment::End(_)) {
                        self.trailers.finish();
                        self.read_state = BodyReadState::Done;
                    }
                }
            }
        }
        Ok(())
    }

    /// Determines how much of the source's input belongs to the body and marks it as sendable, without
    /// decoding it.
    fn scan_input(&mut self, source: &BufferedStream) -> Result<()> {
        let input = &source.input()[self.sendable_input_len..];
        if input.is_empty() {
            return Ok(());
        }
        match &mut self.read_state {
            BodyReadState::AwaitingTrailers | BodyReadState::Done => {}
            BodyReadState::Length(remaining) => {
                let length = usize::try_from(*remaining).unwrap_or(usize::MAX).min(input.len());
                self.sendable_input_len += length;
                *remaining -= length as u64;
                if let Some(tap) = &mut self.tap {
                    tap.push(&input[..length]);
                }
                if *remaining == 0 {
                    self.read_state = if self.source_and_sink_are_http2 {
                        BodyReadState::AwaitingTrailers
                    } else {
                        BodyReadState::Done
                    };
                }
            }
            BodyReadState::UntilClose => self.sendable_input_len += input.len(),
            BodyReadState::UntilEndStream => {
                self.unsized_body_bytes_read += input.len() as u64;
                (self.unsized_body_bytes_read <= self.max_bytes)
                    .ok_or(PumpError::TooLarge(self.max_bytes))?;
                self.sendable_input_len += input.len();
                if let Some(tap) = &mut self.tap {
                    tap.push(input);
                }
            }
            BodyReadState::Chunked(parser) => {
                let (length, is_complete) = parser.scan(input)?;
                (parser.declared_len() <= self.max_bytes).ok_or(PumpError::TooLarge(self.max_bytes))?;
                self.sendable_input_len += length;
                if is_complete {
                    self.read_state = BodyReadState::Done;
                }
            }
        }
        Ok(())
    }

    /// Handles EOF from the source. Fails if the body is incomplete.
    fn handle_eof(&mut self, source: &mut BufferedStream) -> Result<()> {
        match self.read_state {
            BodyReadState::UntilClose => {}
            BodyReadState::UntilEndStream | BodyReadState::AwaitingTrailers => {
                self.trailers = source.transport.take_trailers().map_err(PumpError::Source)?
            }
            BodyReadState::Length(_) | BodyReadState::Chunked(_) | BodyReadState::Done => {
                return Err(PumpError::Truncated);
            }
        }
        self.read_state = BodyReadState::Done;
        Ok(())
    }

    /// Sends the rest of the body and flushes the sink.
    pub(crate) fn poll_flush_tail(
        &mut self,
        context: &mut Context<'_>,
        sink: &mut BufferedStream,
    ) -> Poll<io::Result<()>> {
        if self.pipe.is_some() {
            ready!(self.poll_drain_pipe(context, sink))?;
        }
        loop {
            if self.sendable_input_len == 0 {
                self.finish_body(sink)?;
                if sink.is_flushed() {
                    self.unsent_tail = None;
                    return Poll::Ready(Ok(()));
                }
                ready!(sink.poll_send(context, &[]))?;
                continue;
            }
            self.prepare_write(self.sendable_input_len, sink);
            let tail =
                self.unsent_tail.as_ref().map_or(&[][..], |tail| &tail.filled()[..self.sendable_input_len]);
            let written = match sink.try_append_body(tail) {
                0 => ready!(sink.poll_send(context, tail))?,
                appended => appended,
            };
            if let Some(tail) = &mut self.unsent_tail {
                tail.consume(written);
            }
            self.record_written(written, sink);
        }
    }

    /// Resends the bytes consumed in an earlier attempt.
    fn poll_replay(&mut self, context: &mut Context<'_>, sink: &mut BufferedStream) -> Poll<io::Result<()>> {
        if self.chunking.encodes_chunks && !self.is_chunk_size_written {
            write_chunk_size(sink.output.buffer_mut(), self.pending_replay.len());
            self.is_chunk_size_written = true;
        }
        if self.source_and_sink_are_http2 {
            sink.defer_end_stream();
        }
        let written = ready!(sink.poll_send(context, &self.pending_replay))?;
        replay::append_for_replay(&mut self.replay, &self.pending_replay[..written]);
        self.pending_replay.drain(..written);
        self.bytes_sent += written as u64;
        if self.pending_replay.is_empty() && std::mem::take(&mut self.is_chunk_size_written) {
            sink.output.buffer_mut().extend_from_slice(b"\r\n");
        }
        Poll::Ready(Ok(()))
    }

    /// Prepares the sink for the next `count` body bytes.
    fn prepare_write(&mut self, count: usize, sink: &mut BufferedStream) {
        if self.chunking.encodes_chunks && !std::mem::replace(&mut self.is_chunk_size_written, true) {
            write_chunk_size(sink.output.buffer_mut(), count);
        }
        if self.is_fully_read() && self.trailers.is_empty() && !self.is_continued {
            sink.set_body_remaining(count);
        } else if self.source_and_sink_are_http2 {
            sink.defer_end_stream();
        }
    }

    /// Records that the sink accepted `count` of the ready bytes.
    fn record_written(&mut self, count: usize, sink: &mut BufferedStream) {
        self.sendable_input_len -= count;
        self.bytes_sent += count as u64;
        if self.sendable_input_len == 0 && std::mem::take(&mut self.is_chunk_size_written) {
            sink.output.buffer_mut().extend_from_slice(b"\r\n");
        }
    }

    /// Signals the end of the body to the sink.
    fn finish_body(&mut self, sink: &mut BufferedStream) -> io::Result<()> {
        if std::mem::replace(&mut self.finished, true) || self.is_continued {
            return Ok(());
        }
        if sink.transport_delimits_body() {
            return sink.transport.end_body(&self.trailers);
        }
        if self.chunking.encodes_chunks || self.chunking.sink_is_chunked && !self.trailers.is_empty() {
            for bytes in [&b"0\r\n"[..], self.trailers.as_bytes(), b"\r\n"] {
                sink.output.buffer_mut().extend_from_slice(bytes);
            }
        }
        Ok(())
    }

    /// Reads the whole body into memory without sending it. Fails if it exceeds `max_bytes`.
    pub(crate) fn poll_buffer_body(
        &mut self,
        context: &mut Context<'_>,
        source: &mut BufferedStream,
        max_bytes: usize,
    ) -> Poll<Result<&[u8]>> {
        self.rewind();
        self.chunking.decodes_chunks = self.source_is_chunked;
        loop {
            let input = source.input();
            self.pending_replay.extend_from_slice(&input[..self.sendable_input_len]);
            source.consume(
                std::mem::take(&mut self.sendable_input_len) + std::mem::take(&mut self.terminator_len),
            );
            if self.pending_replay.len() > max_bytes {
                return Poll::Ready(Err(PumpError::TooLarge(max_bytes as u64)));
            }
            if self.is_fully_read() || self.awaits_trailers() {
                return Poll::Ready(Ok(&self.pending_replay));
            }
            if self.chunking.decodes_chunks {
                self.decode_chunks(source)?
            } else {
                self.scan_input(source)?
            }
            if self.sendable_input_len == 0
                && !self.is_fully_read()
                && ready!(source.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE))
                    .map_err(PumpError::Source)?
                    == 0
            {
                self.handle_eof(source)?;
            }
        }
    }

    /// Returns what [`Self::poll_buffer_body`] has read so far.
    pub(super) fn buffered_body(&self) -> &[u8] {
        &self.pending_replay
    }

    /// Discards the body bytes received so far. Returns `true` if the body is complete, so that any remaining
    /// input belongs to the next message.
    pub(crate) fn discard(&mut self, source: &mut BufferedStream) -> bool {
        self.tap = None;
        loop {
            source.consume(
                std::mem::take(&mut self.sendable_input_len) + std::mem::take(&mut self.terminator_len),
            );
            if self.is_fully_read() {
                return true;
            }
            let result = if self.chunking.decodes_chunks {
                self.decode_chunks(source)
            } else {
                self.scan_input(source)
            };
            if result.is_err() || self.sendable_input_len == 0 && !self.is_fully_read() {
                return false;
            }
        }
    }

    /// Returns `true` if every byte sent so far is retained for replay.
    pub(crate) fn can_rewind(&self) -> bool {
        self.replay.is_some()
    }

    /// Frees the replay buffer and stops retaining bytes.
    pub(crate) fn release_replay_buffer(&mut self) {
        self.replay = None;
    }

    /// Restarts the body from its first byte.
    fn rewind(&mut self) {
        let mut sent = self.replay.as_mut().map(ReplayBuffer::take).unwrap_or_default();
        self.bytes_sent = self.bytes_sent.saturating_sub(sent.len() as u64);
        if self.source_is_chunked && !self.chunking.decodes_chunks {
            sent = self.decode_sent_chunks(&sent);
        }
        if !sent.is_empty() {
            sent.append(&mut self.pending_replay);
            self.pending_replay = sent;
        }
    }

    /// Decodes chunks that an earlier attempt forwarded unchanged, and returns their data. Decoding of the
    /// source continues from that position.
    fn decode_sent_chunks(&mut self, mut sent: &[u8]) -> Vec<u8> {
        let mut parser = ChunkParser::default();
        let mut data = Vec::new();
        self.sendable_input_len = 0;
        self.chunking.decodes_chunks = !sent.is_empty();
        while !sent.is_empty() {
            let in_trailers = parser.is_in_trailers();
            // Parsing should not fail, because these bytes were validated before they were sent. If it does,
            // `parser` rejects all further input, so the error is not lost.
            let Ok(segment) = parser.parse_segment(sent) else { break };
            let (ChunkSegment::Data(length) | ChunkSegment::Framing(length) | ChunkSegment::End(length)) =
                segment;
            match segment {
                ChunkSegment::Data(_) => data.extend_from_slice(&sent[..length]),
                _ if in_trailers => self.trailers.extend_raw(&sent[..length]),
                _ => {}
            }
            if matches!(segment, ChunkSegment::End(_)) {
                self.trailers.finish();
                self.read_state = BodyReadState::Done;
                return data;
            }
            sent = &sent[length..];
        }
        self.read_state = BodyReadState::Chunked(parser);
        data
    }
}

/// Writes a chunk size line.
fn write_chunk_size(out: &mut Vec<u8>, size: usize) {
    // Writing to a Vec cannot fail.
    let _ = write!(out, "{size:x}\r\n");
}
