//! One direction of a proxied connection. Copies from the source to the sink until EOF, then shuts down the
//! sink.
//!
//! Memory is held only while data is pending. A flow starts with a buffer from the worker's pool and switches
//! to splicing through a pipe once it sees a bulk transfer, so small messages need no pipe and large ones no
//! copy.

use std::{
    io, mem,
    pin::Pin,
    task::{Context, Poll, ready},
};

use sidecar_net::{
    Stream,
    buffer::{Buffer, SMALL_BUFFER_SIZE, bulk_buffer_size},
    is_missing_close_notify,
    memory::StallGuard,
    pipe::Pipe,
    postgres::{MAX_SASL_MESSAGE_LEN, SaslFilter},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    cancel::BackendKeyObserver,
    replies::{Sent, declines_reply},
    urgent,
};

/// A flow switches to splicing after this many bytes of large reads. Below that, splicing is not worth its
/// extra system calls.
const SPLICE_THRESHOLD: u64 = 256 * 1024;

/// Reads smaller than this are cheaper to copy than to splice.
const SMALL_READ_THRESHOLD: usize = 8 * 1024;

/// Number of consecutive small reads after which a transfer no longer counts as bulk. A single small read may
/// only mean that the sender paused.
const SMALL_READS_TO_END_BULK_TRANSFER: u8 = 4;

/// After failing to get a pipe, a flow copies this many bytes before it tries splicing again.
const BYTES_BEFORE_SPLICE_RETRY: u64 = 4 * 1024 * 1024;

/// Forwards bytes in one direction of a connection.
#[derive(Default, getset::CopyGetters)]
pub(super) struct Flow {
    pending: PendingData,
    state: FlowState,
    /// Bytes read from the source.
    #[getset(get_copy = "pub(super)")]
    bytes_read: u64,
    /// Bytes written to the sink.
    #[getset(get_copy = "pub(super)")]
    bytes_written: u64,
    /// Bytes read in the current bulk transfer. The count restarts after several consecutive small reads.
    bulk_transfer_bytes: u64,
    /// Number of consecutive small reads.
    consecutive_small_reads: u8,
    /// The flow tries to switch from copying to splicing once the current bulk transfer reaches this many
    /// bytes.
    start_splicing_at_bytes: u64,
    /// Whether the sink may hold buffered data that it has not sent yet, as a TLS stream can.
    needs_flush: bool,
    /// Whether EOF before the source's first byte fails with [`FlowError::EofWithoutData`] instead of being
    /// forwarded.
    rejects_eof_without_data: bool,
    /// Whether the source's first message says that it wants no reply.
    declines_reply: bool,
    /// Whether the source's data stays in its socket because the sink cannot send it yet.
    is_source_held_back: bool,
    close_mode: CloseMode,
    stall_guard: StallGuard,
    /// Scans copied bytes for the PostgreSQL cancel key. It does not see spliced bytes.
    cancel_key_observer: Option<Box<BackendKeyObserver>>,
    /// The server's SASL mechanism list, buffered so that it can be rewritten for a plaintext client.
    sasl_mechanism_filter: Option<SaslFilter>,
}

#[derive(Debug, Default)]
enum PendingData {
    #[default]
    Empty,
    Buffered(Buffer),
    Piped(Pipe),
    /// A TCP urgent byte, to be forwarded as urgent data.
    Urgent(u8),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum FlowState {
    #[default]
    Open,
    /// The source reached EOF, but the sink has not been shut down yet.
    Closing,
    Closed,
}

/// How EOF is signaled to the sink.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum CloseMode {
    /// Shut down the write half. The peer can keep sending.
    #[default]
    HalfClose,
    /// Do not shut down the write half, because the connection is about to close, which signals EOF anyway. A
    /// TLS stream is still shut down, so that it sends close_notify.
    Close,
    /// The connection is about to be reset, to signal that the stream is incomplete.
    Reset,
}

/// Why a flow failed, and on which side.
#[derive(Debug, thiserror::Error)]
pub(super) enum FlowError {
    #[error("read failed: {0}")]
    Source(io::Error),
    #[error("write failed: {0}")]
    Sink(io::Error),
    /// Both connections have been reset.
    #[error(transparent)]
    Overloaded(io::Error),
    /// The source reached EOF before its first byte. Nothing was sent to the sink.
    #[error("connection closed before sending any data")]
    EofWithoutData,
}

impl Flow {
    /// Creates a flow that first forwards `bytes`, which were already read from the source.
    pub(super) fn new(bytes: &[u8]) -> Self {
        if bytes.is_empty() {
            return Self::default();
        }
        let buffer = Buffer::from_slice(bytes);
        Self {
            bytes_read: buffer.filled().len() as u64,
            pending: PendingData::Buffered(buffer),
            declines_reply: declines_reply(bytes),
            ..Self::default()
        }
    }

    /// Creates a flow from a backend, whose EOF before the first byte fails with [`FlowError::EofWithoutData`]
    /// until [`Self::allow_eof_without_data`] is called.
    ///
    /// `observer` inspects the first bytes as they are forwarded. `strip_channel_binding` removes the
    /// channel-binding SASL mechanisms that a PostgreSQL server offers, since a plaintext client cannot use them.
    pub(super) fn for_backend(
        bytes: &[u8],
        observer: Option<BackendKeyObserver>,
        strip_channel_binding: bool,
    ) -> Self {
        Self {
            rejects_eof_without_data: true,
            cancel_key_observer: observer.map(Box::new),
            sasl_mechanism_filter: strip_channel_binding.then(SaslFilter::default),
            ..Self::new(bytes)
        }
    }

    pub(super) fn allow_eof_without_data(&mut self) {
        self.rejects_eof_without_data = false;
    }

    /// Makes this flow close both connections when it reaches EOF, instead of half-closing. Called when the
    /// opposite direction has already finished.
    pub(super) fn close_on_eof(&mut self) {
        if self.close_mode == CloseMode::HalfClose {
            self.close_mode = CloseMode::Close;
        }
    }

    /// Makes this flow reset both connections once it has forwarded the source's remaining data. Called when
    /// the opposite direction has failed.
    pub(super) fn reset_on_eof(&mut self) {
        self.close_mode = CloseMode::Reset;
    }

    /// Returns `true` once the source has reached EOF, and all of its data has been forwarded.
    pub(super) fn has_ended(&self) -> bool {
        self.state == FlowState::Closed
    }

    pub(super) fn sent(&self) -> Sent {
        Sent { bytes: self.bytes_read, has_closed: self.has_ended(), declines_reply: self.declines_reply }
    }

    /// Forwards as much data as possible. Completes once the source has reached EOF and the sink is shut
    /// down.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        source: &mut Stream,
        sink: &mut Stream,
    ) -> Poll<Result<(), FlowError>> {
        let admitted = match (self.poll_forward(context, source, sink), &self.pending) {
            (Poll::Pending, PendingData::Empty) if !self.is_source_held_back => {
                self.stall_guard.admit_backlog(self.bytes_read, Some(sink))
            }
            (Poll::Pending, _) => self.stall_guard.admit_stall(self.bytes_read),
            (result, _) => return result,
        };
        let Err(error) = admitted else { return Poll::Pending };
        source.socket().abort();
        sink.socket().abort();
        Poll::Ready(Err(FlowError::Overloaded(error)))
    }

    fn poll_forward(
        &mut self,
        context: &mut Context<'_>,
        source: &mut Stream,
        sink: &mut Stream,
    ) -> Poll<Result<(), FlowError>> {
        loop {
            ready!(self.poll_write_pending(context, source, sink)).map_err(FlowError::Sink)?;
            match self.state {
                FlowState::Open => ready!(self.poll_read_from_source(context, source, sink))?,
                FlowState::Closing if self.bytes_read == 0 && self.rejects_eof_without_data => {
                    return Poll::Ready(Err(FlowError::EofWithoutData));
                }
                FlowState::Closing if self.close_mode == CloseMode::Reset => self.state = FlowState::Closed,
                FlowState::Closing if self.close_mode == CloseMode::Close && !sink.needs_flush() => {
                    self.state = FlowState::Closed;
                }
                FlowState::Closing => {
                    let result = ready!(Pin::new(&mut *sink).poll_shutdown(context));
                    self.state = FlowState::Closed;
                    match result {
                        // The peer has already disconnected, so there is nobody to notify.
                        Err(error) if is_disconnect(&error) => {}
                        result => result.map_err(FlowError::Sink)?,
                    }
                }
                FlowState::Closed => return Poll::Ready(Ok(())),
            }
        }
    }

    /// Writes all pending data to the sink.
    fn poll_write_pending(
        &mut self,
        context: &mut Context<'_>,
        source: &Stream,
        sink: &mut Stream,
    ) -> Poll<io::Result<()>> {
        match &mut self.pending {
            PendingData::Empty => {}
            PendingData::Buffered(buffer) => {
                while !buffer.is_empty() {
                    let count = ready!(Pin::new(&mut *sink).poll_write(context, buffer.filled()))?;
                    if count == 0 {
                        return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
                    }
                    self.needs_flush = true;
                    self.bytes_written += count as u64;
                    buffer.consume(count);
                }
            }
            PendingData::Piped(pipe) => {
                let (Some(from), Some(to)) = (source.as_tcp(), sink.as_tcp()) else {
                    return Poll::Ready(Err(not_tcp_error()));
                };
                while !pipe.is_empty() {
                    if to.poll_write_ready(context)?.is_pending() {
                        pipe.raise_low_water_mark(from);
                        return Poll::Pending;
                    }
                    match to.try_write_with(|| pipe.drain_to_socket(to)) {
                        Ok(count) => self.bytes_written += count as u64,
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        Err(error) => return Poll::Ready(Err(error)),
                    }
                }
                pipe.reset_low_water_mark(from)?;
            }
            PendingData::Urgent(byte) => {
                let Some(to) = sink.as_tcp() else { return Poll::Ready(Err(not_tcp_error())) };
                ready!(urgent::poll_send_urgent_byte(context, to, *byte))?;
                self.bytes_written += 1;
                self.pending = PendingData::Empty;
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Reads one chunk from the source and updates the counters. Flushes the sink if no data is available.
    fn poll_read_from_source(
        &mut self,
        context: &mut Context<'_>,
        source: &mut Stream,
        sink: &mut Stream,
    ) -> Poll<Result<(), FlowError>> {
        let count = match self.poll_read_chunk(context, source, sink) {
            Poll::Ready(count) => count.map_err(FlowError::Source)?,
            Poll::Pending => {
                self.pending = PendingData::Empty;
                if self.needs_flush {
                    // Flush now, since the source may stay idle for a long time.
                    ready!(Pin::new(sink).poll_flush(context)).map_err(FlowError::Sink)?;
                    self.needs_flush = false;
                }
                return Poll::Pending;
            }
        };
        if count == 0 {
            self.pending = PendingData::Empty;
            self.state = FlowState::Closing;
        }
        if let (0, PendingData::Buffered(buffer)) = (self.bytes_read, &self.pending) {
            self.declines_reply = declines_reply(buffer.filled());
        }
        self.bytes_read += count as u64;
        self.bulk_transfer_bytes += count as u64;
        self.consecutive_small_reads =
            if count < SMALL_READ_THRESHOLD { self.consecutive_small_reads + 1 } else { 0 };
        if self.consecutive_small_reads == SMALL_READS_TO_END_BULK_TRANSFER {
            (self.bulk_transfer_bytes, self.consecutive_small_reads) = (0, 0);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read_chunk(
        &mut self,
        context: &mut Context<'_>,
        source: &mut Stream,
        sink: &Stream,
    ) -> Poll<io::Result<usize>> {
        if self.bulk_transfer_bytes < SPLICE_THRESHOLD {
            self.start_splicing_at_bytes = SPLICE_THRESHOLD;
        }
        if self.bulk_transfer_bytes >= self.start_splicing_at_bytes && !self.ensure_pipe(source, sink) {
            self.start_splicing_at_bytes = self.bulk_transfer_bytes + BYTES_BEFORE_SPLICE_RETRY;
        }
        if let (PendingData::Piped(pipe), Some(from)) = (&mut self.pending, source.as_tcp()) {
            if self.bulk_transfer_bytes >= SPLICE_THRESHOLD {
                let filled = loop {
                    ready!(from.poll_read_ready(context))?;
                    match from.try_read_with(|| urgent::splice_until_urgent_byte(pipe, from)) {
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                        filled => break filled?,
                    }
                };
                if let Some(count) = filled {
                    return Poll::Ready(Ok(count));
                }
            }
            self.pending = PendingData::Empty;
        }
        if self.sasl_mechanism_filter.is_some() {
            return self.poll_read_sasl_mechanisms(context, source);
        }
        let (max_bytes, urgent) = match source.as_tcp() {
            // Wait for readiness first, so that an idle socket holds no buffer.
            Some(source) => {
                ready!(source.poll_read_ready(context))?;
                let turn = sink.socket().poll_send_turn(context, source);
                self.is_source_held_back = turn.is_pending();
                (ready!(turn), urgent::is_next_byte_urgent(source)?)
            }
            None => (usize::MAX, false),
        };
        let mut buffer = self.take_buffer();
        let mut read_buf = ReadBuf::new(buffer.spare_up_to(if urgent { 1 } else { max_bytes }));
        ready!(poll_read(source, context, &mut read_buf))?;
        let count = read_buf.filled().len();
        if urgent && let Some(source) = source.as_tcp() {
            source.clear_urgent_readiness();
        }
        if let Some(observer) = &mut self.cancel_key_observer {
            observer.observe(read_buf.filled());
        }
        buffer.mark_filled(count);
        self.pending = match buffer.filled() {
            [byte] if urgent && sink.as_tcp().is_some() => PendingData::Urgent(*byte),
            _ => PendingData::Buffered(buffer),
        };
        Poll::Ready(Ok(count))
    }

    /// Reads the PostgreSQL server's first message, which may list its SASL mechanisms, and removes those
    /// that need channel binding. Waits for the complete message unless the server closes the connection
    /// first.
    fn poll_read_sasl_mechanisms(
        &mut self,
        context: &mut Context<'_>,
        source: &mut Stream,
    ) -> Poll<io::Result<usize>> {
        let Some(offer) = &mut self.sasl_mechanism_filter else { return Poll::Ready(Ok(0)) };
        let mut buf = [0; MAX_SASL_MESSAGE_LEN];
        while let missing @ 1.. = offer.bytes_needed() {
            let mut buf = ReadBuf::new(&mut buf[..missing]);
            ready!(poll_read(source, context, &mut buf))?;
            if buf.filled().is_empty() {
                break;
            }
            offer.push(buf.filled());
        }
        let next = offer.expects_next_message().then(SaslFilter::default);
        let message = mem::replace(&mut self.sasl_mechanism_filter, next)
            .map_or_else(Vec::new, SaslFilter::into_filtered);
        if let Some(observer) = &mut self.cancel_key_observer {
            observer.observe(&message);
        }
        self.pending = PendingData::Buffered(Buffer::from_slice(&message));
        Poll::Ready(Ok(message.len()))
    }

    /// Switches to splicing if possible. Returns `true` if the flow has a pipe.
    fn ensure_pipe(&mut self, source: &Stream, sink: &Stream) -> bool {
        if !matches!(self.pending, PendingData::Piped(_)) {
            let plain = source.as_tcp().is_some() && sink.as_tcp().is_some();
            let Some(pipe) = plain.then(Pipe::try_acquire).flatten() else { return false };
            self.pending = PendingData::Piped(pipe);
        }
        true
    }

    /// Returns an empty buffer, using the large size during a bulk transfer.
    fn take_buffer(&mut self) -> Buffer {
        let size =
            if self.bulk_transfer_bytes >= SPLICE_THRESHOLD { bulk_buffer_size() } else { SMALL_BUFFER_SIZE };
        match mem::replace(&mut self.pending, PendingData::Empty) {
            PendingData::Buffered(buffer) if buffer.capacity() == size => buffer,
            _ => Buffer::acquire(size),
        }
    }
}

/// Reads from `source`; zero bytes means EOF. A missing TLS close_notify also counts as EOF, because
/// detecting truncation is up to the proxied protocol.
fn poll_read(
    source: &mut Stream,
    context: &mut Context<'_>,
    read_buf: &mut ReadBuf<'_>,
) -> Poll<io::Result<()>> {
    match ready!(Pin::new(source).poll_read(context, read_buf)) {
        Err(error) if is_missing_close_notify(&error) => Poll::Ready(Ok(())),
        read => Poll::Ready(read),
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
    matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected)
}

/// The error for an operation that needs a plain TCP socket, such as splicing.
fn not_tcp_error() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "splicing requires a plain TCP socket")
}
