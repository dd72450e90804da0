//! Socket I/O for an HTTP/2 connection. Feeds received bytes to the session, and writes the output of all
//! streams together.

use std::{
    borrow::BorrowMut,
    cell::RefCell,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use http2::StreamId;
use sidecar_net::{
    DeadlineTimer,
    buffer::{LARGE_BUFFER_SIZE, SMALL_BUFFER_SIZE},
};
use tokio::{io::AsyncWrite, time::Instant};

use super::session::Http2Session;
use crate::stream::BufferedStream;

#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct SessionIo<W> {
    stream: W,
    /// Whether the last read filled a small buffer, so that the next one should use a large buffer.
    #[ctor(default)]
    use_large_buffer: bool,
    /// Whether anything was written to the socket since this flag was last read and cleared.
    #[ctor(default)]
    wrote_output: bool,
    /// Whether TLS may still be buffering written bytes.
    #[ctor(default)]
    needs_flush: bool,
    #[ctor(expr(DeadlineTimer::new(Duration::ZERO)))]
    timer: DeadlineTimer,
}

/// The error that ended an HTTP/2 connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionIoError {
    /// The peer violated the protocol.
    #[error(transparent)]
    Protocol(#[from] http2::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl<W: BorrowMut<BufferedStream>> SessionIo<W> {
    /// Processes available input, calling `on_request` for each new request. Pending if there is no input, or
    /// if output must be written before more can be processed.
    pub(crate) fn poll_receive(
        &mut self,
        session: &RefCell<Http2Session>,
        context: &mut Context<'_>,
        mut on_request: impl FnMut(StreamId),
    ) -> Poll<Result<(), SessionIoError>> {
        let stream = self.stream.borrow_mut();
        loop {
            let mut input = stream.input();
            let before = input.len();
            loop {
                let received = session.borrow_mut().receive(&mut input);
                let Some(request) = received? else { break };
                on_request(request);
            }
            let consumed = before - input.len();
            let remaining = input.len();
            stream.consume(consumed);
            if consumed > 0 {
                return Poll::Ready(Ok(()));
            }
            if remaining > 0 {
                return Poll::Pending;
            }
            let size = if self.use_large_buffer { LARGE_BUFFER_SIZE } else { SMALL_BUFFER_SIZE };
            match ready!(stream.poll_fill(context, size, size))? {
                0 => return Poll::Ready(Err(io::Error::from(io::ErrorKind::UnexpectedEof).into())),
                count => self.use_large_buffer = count >= SMALL_BUFFER_SIZE,
            }
        }
    }

    /// Writes all pending output. Ready once it is flushed.
    pub(crate) fn poll_send(
        &mut self,
        session: &RefCell<Http2Session>,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        let stream = &mut self.stream.borrow_mut().transport;
        let mut session = session.borrow_mut();
        while !session.connection.output().is_empty() {
            let output = session.connection.output();
            let written = match ready!(Pin::new(&mut *stream).poll_write(context, output)) {
                Ok(count @ 1..) => count,
                // Discard the output after a write error, but do not fail yet. The read side reports the
                // closed connection after it has processed any frames that the peer sent before closing.
                Ok(0) | Err(_) => output.len(),
            };
            session.connection.consume_output(written);
            (self.wrote_output, self.needs_flush) = (true, true);
        }
        if self.needs_flush && stream.needs_flush() {
            // A flush error will surface again on the next operation.
            let _ = ready!(Pin::new(stream).poll_flush(context));
        }
        self.needs_flush = false;
        Poll::Ready(())
    }

    /// Returns `true` if there is received input that cannot be processed until pending output has been
    /// written.
    pub(crate) fn has_input(&self) -> bool {
        !self.stream.borrow().input().is_empty()
    }

    /// Ready once `deadline` has passed.
    pub(crate) fn poll_deadline(&mut self, context: &mut Context<'_>, deadline: Instant) -> Poll<()> {
        // Poll the timer even if the deadline is unchanged. The timer is rearmed lazily, so it may still be
        // set for an earlier deadline.
        self.timer.set(deadline);
        self.timer.poll(context)
    }

    /// Returns `true` if anything was written since the last call.
    pub(crate) fn take_wrote_output_flag(&mut self) -> bool {
        std::mem::take(&mut self.wrote_output)
    }

    pub(crate) fn stream(&mut self) -> &mut BufferedStream {
        self.stream.borrow_mut()
    }
}
