//! The transport for requests from an HTTP/2 client. One instance serves several streams, one after another.

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use http2::{Reason, StreamId};
use sidecar_http_types::message::{BadRequest, Framing, RequestHead, ResponseHead, Trailers};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    body::Http2BodyWriter,
    fields,
    session::{Http2Session, recycle_head},
};

/// Reads requests from and writes responses to an HTTP/2 client, in place of a socket.
#[derive(Debug, derive_ctor::ctor)]
pub(crate) struct DownstreamStream {
    session: Rc<RefCell<Http2Session>>,
    slot: usize,
    #[ctor(default)]
    request: Option<ActiveRequest>,
}

/// The request in progress.
#[derive(Debug)]
struct ActiveRequest {
    stream: StreamId,
    /// Whether the reader still needs an EOF, because the body has no declared length.
    reader_needs_eof: bool,
    /// The response body. `None` until the response head has been sent.
    response: Option<Http2BodyWriter>,
}

impl DownstreamStream {
    /// Ready when the next request has arrived.
    pub(crate) fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut session = self.session.borrow_mut();
        if session.has_head(self.slot) {
            return Poll::Ready(());
        }
        session.register_waker(self.slot, context);
        Poll::Pending
    }

    /// Decodes the pending request into `head` and makes it the active request.
    pub(crate) fn take_request(&mut self, head: &mut RequestHead) -> Result<(), BadRequest> {
        let next = self.session.borrow_mut().take_head(self.slot);
        let (stream, headers, end_stream) = next.ok_or(BadRequest::TruncatedBody)?;
        let result = fields::decode_request(head, &headers, end_stream);
        recycle_head(headers);
        let needs_eof = head.framing == Framing::Chunked;
        self.request = Some(ActiveRequest { stream, reader_needs_eof: needs_eof, response: None });
        result
    }

    /// Finishes the active request, resetting its stream if the response is incomplete.
    pub(crate) fn finish(&mut self) {
        let Some(request) = self.request.take() else { return };
        let is_complete = request.response.as_ref().is_some_and(Http2BodyWriter::is_finished);
        let reason = if is_complete { Reason::NO_ERROR } else { Reason::INTERNAL_ERROR };
        self.session.borrow_mut().close_stream(request.stream, reason);
    }

    /// Resets the stream of the active request.
    pub(crate) fn reset(&mut self, reason: Reason) {
        if let Some(request) = self.request.take() {
            self.session.borrow_mut().close_stream(request.stream, reason);
        }
    }

    /// Returns the session and stream of the active request.
    pub(crate) fn stream(&self) -> Option<(&RefCell<Http2Session>, StreamId)> {
        self.request.as_ref().map(|request| (&*self.session, request.stream))
    }

    /// Ready when the client cancels the active request.
    pub(crate) fn poll_canceled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &self.request {
            Some(request) if !request.response.as_ref().is_some_and(Http2BodyWriter::is_finished) => {
                self.session.borrow_mut().poll_error(request.stream, context).map(drop)
            }
            _ => Poll::Pending,
        }
    }

    /// Sends a final or interim response head.
    pub(crate) fn send_response(&mut self, response: &ResponseHead) -> io::Result<()> {
        let request = self.request.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let is_bodiless = response.framing == Framing::None && !response.is_interim();
        let mut session = self.session.borrow_mut();
        fields::send_response(&mut session.connection, request.stream, response, is_bodiless);
        if !response.is_interim() {
            request.response = Some(Http2BodyWriter::new(response.framing));
        }
        Ok(())
    }

    /// Returns the response body writer, once the head has been sent.
    pub(crate) fn body(&mut self) -> Option<&mut Http2BodyWriter> {
        self.request.as_mut()?.response.as_mut()
    }

    pub(crate) fn end_body(&mut self, trailers: &Trailers) -> io::Result<()> {
        let Some(ActiveRequest { stream, response: Some(response), .. }) = &mut self.request else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        response.finish(&mut self.session.borrow_mut(), *stream, trailers)
    }

    pub(crate) fn take_trailers(&mut self) -> io::Result<Trailers> {
        let Some(request) = &mut self.request else { return Ok(Trailers::default()) };
        request.reader_needs_eof = false;
        let trailers = self.session.borrow_mut().take_trailers(request.stream)?;
        trailers.check_request().map_err(io::Error::other)?;
        Ok(trailers)
    }
}

impl AsyncRead for DownstreamStream {
    /// Reads the request body. Once the body has ended, this stays pending until the client cancels the
    /// request, and then fails.
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let Some(request) = &mut this.request else { return Poll::Ready(Ok(())) };
        let filled_before = buffer.filled().len();
        ready!(this.session.borrow_mut().poll_read(request.stream, context, buffer))?;
        if buffer.filled().len() > filled_before || std::mem::take(&mut request.reader_needs_eof) {
            return Poll::Ready(Ok(()));
        }
        this.poll_canceled(context).map(|()| Err(io::ErrorKind::ConnectionReset.into()))
    }
}

impl AsyncWrite for DownstreamStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let Some(ActiveRequest { stream, response: Some(response), .. }) = &mut this.request else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        response.poll_write(&mut this.session.borrow_mut(), *stream, context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for DownstreamStream {
    fn drop(&mut self) {
        self.finish();
    }
}
