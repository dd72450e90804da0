//! A request to a backend on an HTTP/2 stream. Dropping it early cancels the request.

use std::{
    cell::RefCell,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll},
};

use http2::{Reason, StreamId};
use sidecar_http_types::message::{Framing, RequestEdits, RequestHead, ResponseHead, Trailers};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    body::Http2BodyWriter,
    client_connection::{Http2ClientConnection, StreamPermit},
    error::UnprocessedRequest,
    fields,
    session::{Http2Session, recycle_head},
};

/// An HTTP/2 stream to a backend, carrying one request and its response.
#[derive(Debug)]
pub(crate) struct UpstreamStream {
    /// `None` until the request is sent.
    stream: Option<StreamId>,
    pub(crate) body: Http2BodyWriter,
    /// Why the request could not be sent. Reading the response fails with the same error.
    send_error: Option<UnprocessedRequest>,
    /// The error code sent to the backend if the stream is dropped early.
    pub(crate) reset_reason: Reason,
    permit: StreamPermit,
}

impl UpstreamStream {
    /// Reserves a stream on `connection`. Returns `None` if its concurrent stream limit is reached.
    pub(crate) fn try_new(connection: &Rc<Http2ClientConnection>) -> Option<Self> {
        let permit = connection.try_reserve_stream()?;
        Some(Self {
            stream: None,
            body: Http2BodyWriter::default(),
            send_error: None,
            reset_reason: Reason::CANCEL,
            permit,
        })
    }

    /// Returns the session and stream, once the request has been sent.
    pub(crate) fn session_and_stream_if_sent(&self) -> Option<(&RefCell<Http2Session>, StreamId)> {
        self.stream.map(|stream| (&**self.permit.connection.session(), stream))
    }

    /// Returns the connection that this stream belongs to.
    pub(crate) fn connection(&self) -> &Rc<Http2ClientConnection> {
        &self.permit.connection
    }

    /// Returns `true` if this is the first request on its connection.
    pub(crate) fn is_first_on_connection(&self) -> bool {
        self.permit.is_first_on_connection
    }

    /// Sends the request head. A failure is reported by the next read or write.
    pub(crate) fn send_request(&mut self, request: &RequestHead, edits: RequestEdits<'_>) {
        if !fields::is_valid_for_http2(request) {
            self.send_error = Some(UnprocessedRequest::InvalidForHttp2);
            return;
        }
        let client = &self.permit.connection;
        let mut session = client.session().borrow_mut();
        if session.is_closed() {
            self.send_error = Some(UnprocessedRequest::ConnectionClosed);
            return;
        }
        let end_stream = request.framing == Framing::None;
        let connection = &mut session.connection;
        if request.extended_connect().is_some() && !connection.peer_supports_extended_connect() {
            self.send_error = Some(UnprocessedRequest::Http1Required);
            return;
        }
        let Some(stream) = fields::send_request(connection, request, edits, client.scheme(), end_stream)
        else {
            self.send_error = Some(if connection.is_draining() {
                UnprocessedRequest::GoAway
            } else {
                UnprocessedRequest::Refused
            });
            return;
        };
        session.init_stream(stream, true);
        session.wake_writer();
        (self.stream, self.body) = (Some(stream), Http2BodyWriter::new(request.framing));
    }

    /// Returns the stream ID, or the reason why the request was not sent.
    fn stream_id(&self) -> io::Result<StreamId> {
        match (self.send_error, self.stream) {
            (Some(error), _) => Err(error.into()),
            (None, Some(stream)) => Ok(stream),
            (None, None) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    /// Ready when a final or interim response head has been decoded into `head`.
    pub(crate) fn poll_response(
        &mut self,
        context: &mut Context<'_>,
        request: &RequestHead,
        head: &mut ResponseHead,
    ) -> Poll<io::Result<()>> {
        let stream = self.stream_id()?;
        let mut session = self.permit.connection.session().borrow_mut();
        let Some((_, headers, end_stream)) = session.take_head(stream.slot()) else {
            return session.poll_error(stream, context).map(Err);
        };
        let result = fields::decode_response(head, &headers, end_stream || headers.status() < 200, request);
        let is_interim = headers.status() < 200;
        drop(session);
        recycle_head(headers);
        if !is_interim {
            self.permit.record_response();
        }
        Poll::Ready(result.map_err(io::Error::other))
    }

    /// Ready when the stream is reset or its connection fails.
    pub(crate) fn poll_failed(&self, context: &mut Context<'_>) -> Poll<()> {
        let Some((session, stream)) = self.session_and_stream_if_sent() else { return Poll::Ready(()) };
        session.borrow_mut().poll_error(stream, context).map(drop)
    }

    /// Returns `true` if nothing more will arrive on the stream.
    pub(crate) fn is_recv_closed(&self) -> bool {
        self.stream.is_none_or(|stream| self.permit.connection.session().borrow().is_recv_closed(stream))
    }

    pub(crate) fn end_body(&mut self, trailers: &Trailers) -> io::Result<()> {
        let stream = self.stream_id()?;
        self.body.finish(&mut self.permit.connection.session().borrow_mut(), stream, trailers)
    }

    pub(crate) fn take_trailers(&mut self) -> io::Result<Trailers> {
        let stream = self.stream_id()?;
        self.permit.connection.session().borrow_mut().take_trailers(stream)
    }
}

impl AsyncRead for UpstreamStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = self.stream_id()?;
        self.permit.connection.session().borrow_mut().poll_read(stream, context, buffer)
    }
}

impl AsyncWrite for UpstreamStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let stream = this.stream_id()?;
        let polled = {
            let mut session = this.permit.connection.session().borrow_mut();
            this.body.poll_write(&mut session, stream, context, bytes)
        };
        let Poll::Ready(written) = polled else {
            this.permit.record_upload_blocked();
            return Poll::Pending;
        };
        let written = written?;
        this.permit.record_upload_progress();
        Poll::Ready(Ok(written))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.send_error.map_or(Ok(()), |error| Err(error.into())))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for UpstreamStream {
    fn drop(&mut self) {
        if let Some(stream) = self.stream {
            let mut session = self.permit.connection.session().borrow_mut();
            if !session.is_recv_closed(stream) {
                self.permit.connection.record_reset();
            }
            session.close_stream(stream, self.reset_reason);
            session.clear_waker(stream.slot());
        }
    }
}
