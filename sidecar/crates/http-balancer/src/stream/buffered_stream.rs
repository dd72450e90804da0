//! A connection with read and write buffers.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, Waker, ready},
};

use sidecar_http_types::message::{Framing, RequestEdits, RequestHead, ResponseHead};
use sidecar_net::{
    Socket, Stream,
    buffer::{Buffer, SMALL_BUFFER_SIZE},
    is_missing_close_notify,
    mesh::{Liveness, Tunnel},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    TunnelLease, appended_md5::AppendedMd5Body, cached_body::CachedBodyStream, http2::UpstreamStream,
    transport::Transport,
};

/// Bodies up to this size are copied into the output buffer after the head, which is cheaper than a vectored
/// write.
const MAX_INLINE_BODY_BYTES: usize = 4 * 1024;

/// Output buffer capacity kept between messages, so that most heads need no allocation.
const RETAINED_OUTPUT_CAPACITY: usize = 2 * 1024;

/// A [`Transport`] with input and output buffers.
#[derive(getset::CopyGetters)]
pub(crate) struct BufferedStream {
    pub(crate) transport: Transport,
    /// Unconsumed input. `None` while empty, so that an idle connection holds no buffer.
    input: Option<Buffer>,
    pub(crate) output: OutputBuffer,
    /// Total bytes written to the transport.
    #[getset(get_copy = "pub(crate)")]
    pub(super) bytes_written: u64,
}

/// Pending output: message heads and body framing.
#[derive(Debug, Default)]
pub(crate) struct OutputBuffer {
    bytes: Vec<u8>,
    sent: usize,
    /// Whether the transport, such as TLS, may still be buffering written bytes.
    needs_flush: bool,
    /// Whether the first byte of the next status line was sent early, to test whether a half-closed client is
    /// still connected.
    is_first_status_byte_written: bool,
}

impl BufferedStream {
    pub(crate) fn new(transport: Transport) -> Self {
        Self { transport, input: None, output: OutputBuffer::default(), bytes_written: 0 }
    }

    /// See [`sidecar_net::mesh::try_stop_parsing`]. Only an HTTP/1 connection between two responses qualifies.
    pub(crate) fn try_stop_parsing(&mut self) -> bool {
        let buffered = self.input().to_vec();
        let has_started_response = self.is_first_status_byte_written();
        let Transport::Socket(stream) = &mut self.transport else { return false };
        !has_started_response && sidecar_net::mesh::try_stop_parsing(stream, &buffered)
    }

    /// Returns `true` for an HTTP/1 connection with another sidecar of the mesh.
    pub(crate) fn is_tunnel(&self) -> bool {
        matches!(&self.transport, Transport::Socket(Stream::Plain(Socket::Tunnel(_))))
    }

    /// Returns the tunnel that carries the connection, even below the application's own TLS.
    pub(crate) fn tunnel(&self) -> Option<&Tunnel> {
        let Transport::Socket(stream) = &self.transport else { return None };
        stream.socket().as_tunnel()
    }

    /// Returns `true` while a tunnel cannot reach its peer. A task that reads is woken when this begins.
    pub(crate) fn is_tunnel_silent(&self) -> bool {
        match &self.transport {
            Transport::Http2Upstream(stream) => {
                stream.connection().lease.as_ref().is_some_and(TunnelLease::is_tunnel_silent)
            }
            _ => self.tunnel().and_then(Tunnel::liveness).is_some_and(Liveness::is_silent),
        }
    }

    pub(crate) fn from_cached_body(mut body: CachedBodyStream) -> Self {
        let input = body.take_buffer();
        Self { input, ..Self::new(Transport::Cached(Box::new(body))) }
    }

    /// Makes the stream deliver the next `length` bytes only, and verify the MD5 digest that follows them.
    pub(crate) fn start_appended_md5(&mut self, length: u64) {
        let body = AppendedMd5Body::new(self.take_transport(), self.input.take(), length);
        self.transport = Transport::AppendedMd5(Box::new(body));
    }

    /// Undoes [`Self::start_appended_md5`], if it was called, after the whole body has been read.
    #[inline]
    pub(crate) fn end_appended_md5(&mut self) {
        if matches!(self.transport, Transport::AppendedMd5(_))
            && let Transport::AppendedMd5(body) = self.take_transport()
        {
            (self.transport, self.input) = body.into_parts();
        }
    }

    fn take_transport(&mut self) -> Transport {
        std::mem::replace(&mut self.transport, Transport::Cached(Box::new(CachedBodyStream::Buffered(None))))
    }

    /// Returns the input that has not been consumed yet.
    pub(crate) fn input(&self) -> &[u8] {
        self.input.as_ref().map_or(&[], Buffer::filled)
    }

    /// Takes the input buffer, including all unconsumed bytes.
    pub(crate) fn take_input(&mut self) -> Option<Buffer> {
        self.input.take()
    }

    /// Takes the first `count` bytes of the input, and keeps the others.
    pub(super) fn split_input(&mut self, count: usize) -> Option<Buffer> {
        if count == self.input().len() {
            return self.input.take();
        }
        let taken = Buffer::exact(&self.input()[..count]);
        self.consume(count);
        Some(taken)
    }

    /// Discards `count` bytes from the start of the input.
    pub(crate) fn consume(&mut self, count: usize) {
        if let Some(input) = &mut self.input {
            input.consume(count);
            self.input.take_if(|input| input.is_empty());
        }
    }

    /// Returns the underlying stream if this is an HTTP/2 request to a backend.
    pub(crate) fn as_upstream_stream(&self) -> Option<&UpstreamStream> {
        self.transport.as_upstream_stream()
    }

    /// Reads more input, buffering at most `limit` bytes in total. A new buffer gets `size` bytes. Returns 0
    /// at EOF.
    pub(crate) fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        size: usize,
        limit: usize,
    ) -> Poll<io::Result<usize>> {
        self.poll_fill_at_most(context, size, limit, usize::MAX)
    }

    /// Like [`Self::poll_fill`], but takes at most `max_bytes` from a plain TCP socket.
    pub(crate) fn poll_fill_at_most(
        &mut self,
        context: &mut Context<'_>,
        size: usize,
        limit: usize,
        max_bytes: usize,
    ) -> Poll<io::Result<usize>> {
        if let Some(input) = &mut self.input
            && !input.ensure_spare(limit)
        {
            return Poll::Ready(Err(io::Error::from(io::ErrorKind::StorageFull)));
        }
        let Self { transport, input, .. } = self;
        let polled = match transport.as_tcp() {
            // Acquire a buffer only if the socket is readable.
            Some(socket) => socket.poll_read_into(context, || {
                input.get_or_insert_with(|| Buffer::acquire(size)).spare_up_to(max_bytes)
            }),
            None => {
                let mut spare = ReadBuf::new(input.get_or_insert_with(|| Buffer::acquire(size)).spare_mut());
                let polled = Pin::new(transport).poll_read(context, &mut spare);
                polled.map_ok(|()| spare.filled().len())
            }
        };
        let Some(buffer) = input else { return polled };
        if let Poll::Ready(Ok(count)) = polled {
            buffer.mark_filled(count);
        }
        if buffer.is_empty() {
            *input = None;
        }
        polled
    }

    /// Waits for EOF or an error on a connection that should send no data. Any bytes that do arrive stay
    /// buffered.
    pub(crate) fn poll_eof(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.input().len() < SMALL_BUFFER_SIZE {
            match ready!(self.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE)) {
                Ok(1..) => {}
                Ok(0) => return Poll::Ready(Ok(())),
                Err(error) if is_missing_close_notify(&error) => return Poll::Ready(Ok(())),
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Pending
    }

    /// Returns `true` if the transport signals the end of a body out of band, so that no transfer coding is
    /// needed.
    pub(crate) fn transport_delimits_body(&self) -> bool {
        !matches!(self.transport, Transport::Socket(_))
    }

    /// Tells an HTTP/2 stream that the body ends after `count` more bytes.
    pub(crate) fn set_body_remaining(&mut self, count: usize) {
        if let Some(body) = self.transport.http2_body() {
            body.set_remaining(count as u64);
        }
    }

    /// Keeps an HTTP/2 stream open after the declared body length, because trailers may follow.
    pub(crate) fn defer_end_stream(&mut self) {
        if let Some(body) = self.transport.http2_body() {
            body.defer_end_stream();
        }
    }

    /// Queues a request head for a backend.
    pub(crate) fn write_request(&mut self, request: &RequestHead, edits: RequestEdits<'_>) {
        let is_tunnel = self.is_tunnel();
        match &mut self.transport {
            Transport::Http2Upstream(outbound) => {
                outbound.send_request(request, edits);
                self.output.needs_flush = true;
            }
            _ => request.write_for_hop(self.output.buffer_mut(), edits, is_tunnel),
        }
    }

    /// Queues the first byte of the next status line before the response is known. This is possible because
    /// every status line starts with `H`.
    pub(super) fn start_status_line(&mut self) {
        self.output.bytes.push(b'H');
        self.output.is_first_status_byte_written = true;
    }

    pub(super) fn is_first_status_byte_written(&self) -> bool {
        self.output.is_first_status_byte_written
    }

    /// Queues a final or interim response head for a client.
    pub(crate) fn write_response(
        &mut self,
        response: &ResponseHead,
        request: &RequestHead,
        framing: Framing,
        close: bool,
    ) -> io::Result<()> {
        match &mut self.transport {
            Transport::Http2Downstream(inbound) => inbound.send_response(response),
            _ => {
                let start = self.output.bytes.len();
                response.write(self.output.buffer_mut(), request, framing, close);
                if std::mem::take(&mut self.output.is_first_status_byte_written) {
                    self.output.bytes.remove(start);
                }
                Ok(())
            }
        }
    }

    /// Queues a local reply that is already serialized as HTTP/1.1.
    pub(crate) fn write_local_reply(&mut self, reply: &[u8], request: &RequestHead) -> io::Result<()> {
        let Transport::Http2Downstream(inbound) = &mut self.transport else {
            let start = usize::from(std::mem::take(&mut self.output.is_first_status_byte_written));
            self.output.buffer_mut().extend_from_slice(&reply[start..]);
            return Ok(());
        };
        let mut response = ResponseHead::default();
        match response.parse(reply, request) {
            Ok(Some(length)) => {
                inbound.send_response(&response)?;
                self.output.buffer_mut().extend_from_slice(&reply[length..]);
                Ok(())
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Discards all buffered input and output.
    pub(crate) fn clear(&mut self) {
        (self.input, self.output) = (None, OutputBuffer::default());
    }

    /// Copies a small body into the output after a pending head. Returns the number of bytes copied, which is
    /// all or none.
    pub(crate) fn try_append_body(&mut self, body: &[u8]) -> usize {
        if self.output.is_empty() || body.len() > MAX_INLINE_BODY_BYTES {
            return 0;
        }
        self.output.bytes.extend_from_slice(body);
        body.len()
    }

    /// Sends the pending output, followed by `body`. Returns the number of body bytes written. With an empty
    /// `body`, it is ready once all output is flushed.
    pub(crate) fn poll_send(&mut self, context: &mut Context<'_>, body: &[u8]) -> Poll<io::Result<usize>> {
        let mut body_written = 0;
        while !self.output.is_empty() {
            let pending = &self.output.bytes[self.output.sent..];
            let rest = &body[body_written..];
            let written = if rest.is_empty() {
                Pin::new(&mut self.transport).poll_write(context, pending)
            } else {
                let slices = [IoSlice::new(pending), IoSlice::new(rest)];
                Pin::new(&mut self.transport).poll_write_vectored(context, &slices)
            };
            let written = match written {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => written,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending if body_written > 0 => return Poll::Ready(Ok(body_written)),
                Poll::Pending => return Poll::Pending,
            };
            self.output.needs_flush |= self.transport.needs_flush();
            self.bytes_written += written as u64;
            body_written += self.output.advance(written);
        }
        while body_written == 0 && !body.is_empty() {
            match ready!(Pin::new(&mut self.transport).poll_write(context, body))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => body_written = written,
            }
            self.bytes_written += body_written as u64;
            self.output.needs_flush |= self.transport.needs_flush();
        }
        if self.output.needs_flush && body_written == body.len() {
            match Pin::new(&mut self.transport).poll_flush(context) {
                Poll::Ready(Ok(())) => self.output.needs_flush = false,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending if body_written > 0 => return Poll::Ready(Ok(body_written)),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(Ok(body_written))
    }

    /// Writes as much of the pending output as a plaintext socket takes, to be sent together with the next write.
    pub(super) fn try_send_before_body(&mut self) -> io::Result<()> {
        let Some(socket) = self.transport.as_tcp() else { return Ok(()) };
        match socket.try_write_before_more(&self.output.bytes[self.output.sent..]) {
            Ok(written) => {
                self.bytes_written += written as u64;
                self.output.advance(written);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns `true` if no data has arrived and the peer has not closed the connection.
    pub(crate) fn is_idle_and_open(&mut self) -> bool {
        let is_unreadable = self.transport.as_tcp().is_some_and(|socket| !socket.is_readable());
        self.input.is_none() && is_unreadable
            || self.poll_data_or_close(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    /// Ready when data arrives or the peer closes the connection.
    pub(crate) fn poll_data_or_close(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.input.is_some() {
            return Poll::Ready(());
        }
        self.poll_fill(context, SMALL_BUFFER_SIZE, SMALL_BUFFER_SIZE).map(drop)
    }

    /// Returns `true` if all queued output has been sent.
    pub(crate) fn is_flushed(&self) -> bool {
        self.output.is_empty() && !self.output.needs_flush
    }
}

impl OutputBuffer {
    pub(crate) fn is_empty(&self) -> bool {
        self.sent == self.bytes.len()
    }

    /// Returns the buffer, for appending output.
    pub(crate) fn buffer_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Marks `written` bytes of a combined write of this buffer and a body as sent. Returns how many of those
    /// bytes came from the body.
    fn advance(&mut self, written: usize) -> usize {
        let pending = self.bytes.len() - self.sent;
        if written < pending {
            self.sent += written;
            return 0;
        }
        self.sent = 0;
        self.bytes.clear();
        // Limit the memory that an idle connection holds.
        self.bytes.shrink_to(RETAINED_OUTPUT_CAPACITY);
        written - pending
    }
}
