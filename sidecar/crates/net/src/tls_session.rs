//! An established TLS session. It sends `close_notify` on shutdown, or else on drop, so that the peer knows
//! that no data was truncated.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use futures::FutureExt;
use rustls::pki_types::CertificateDer;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf},
    task::unconstrained,
};
use tokio_rustls::TlsStream;

use crate::{buffer::bulk_buffer_size, tls::explain_session_error};

/// The default limit of rustls on records that wait for the transport.
const MAX_UNSENT_BYTES: usize = 64 * 1024;

/// A TLS stream over the transport `T`.
#[derive(Debug, derive_ctor::ctor)]
#[ctor(pub(crate) new)]
pub struct TlsSession<T: AsyncRead + AsyncWrite + Unpin> {
    stream: TlsStream<T>,
    /// Set once `close_notify` has been sent, or if it must not be sent.
    #[ctor(default)]
    skip_close_notify: bool,
}

impl<T: AsyncRead + AsyncWrite + Unpin> TlsSession<T> {
    pub(crate) fn transport(&self) -> &T {
        self.stream.get_ref().0
    }

    pub(crate) fn transport_mut(&mut self) -> &mut T {
        self.stream.get_mut().0
    }

    pub(crate) fn alpn(&self) -> Option<&[u8]> {
        self.stream.get_ref().1.alpn_protocol()
    }

    /// Returns the server name (SNI) that the client sent, or `None` on the client's side.
    pub(crate) fn server_name(&self) -> Option<&str> {
        match &self.stream {
            TlsStream::Server(stream) => stream.get_ref().1.server_name(),
            TlsStream::Client(_) => None,
        }
    }

    pub(crate) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.stream.get_ref().1.peer_certificates().unwrap_or_default()
    }

    /// Waits for data and returns it without consuming it. The slice is empty at EOF.
    pub(crate) async fn peek(&mut self) -> io::Result<&[u8]> {
        self.stream.fill_buf().await
    }

    /// Omits `close_notify` on drop, which tells the peer that data may be missing.
    pub(crate) fn skip_close_notify(&mut self) {
        self.skip_close_notify = true;
    }

    fn limit_unsent_bytes(&mut self) {
        let limit = Some(bulk_buffer_size().min(MAX_UNSENT_BYTES));
        match &mut self.stream {
            TlsStream::Client(stream) => stream.get_mut().1.set_buffer_limit(limit),
            TlsStream::Server(stream) => stream.get_mut().1.set_buffer_limit(limit),
        }
    }

    /// Replaces a write error with the TLS alert that the peer sent before closing the connection, if there
    /// is one.
    fn explain_write_error(&mut self, context: &mut Context<'_>, error: io::Error) -> io::Error {
        // Read into an empty buffer, which processes pending TLS alerts without consuming application data.
        match Pin::new(&mut self.stream).poll_read(context, &mut ReadBuf::new(&mut [])) {
            Poll::Ready(Err(error)) if error.get_ref().is_some() => explain_session_error(error),
            _ => explain_session_error(error),
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Drop for TlsSession<T> {
    fn drop(&mut self) {
        if !self.skip_close_notify {
            // Best effort: if the send buffer is full, the peer is not reading anyway.
            let _ = unconstrained(self.stream.shutdown()).now_or_never();
        }
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsSession<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer).map_err(explain_session_error)
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsSession<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.limit_unsent_bytes();
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        written.map_err(|error| self.explain_write_error(context, error))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.limit_unsent_bytes();
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        written.map_err(|error| self.explain_write_error(context, error))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        flushed.map_err(|error| self.explain_write_error(context, error))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(context);
        self.skip_close_notify |= closed.is_ready();
        closed.map_err(explain_session_error)
    }
}
