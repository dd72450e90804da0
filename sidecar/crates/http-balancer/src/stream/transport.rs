//! The transport under a connection: a socket, an HTTP/2 stream, a cached body or a mirrored request.

use std::{
    cell::RefCell,
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use http2::{Reason, StreamId};
use sidecar_http_types::message::Trailers;
use sidecar_net::{AsyncTcpStream, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    appended_md5::AppendedMd5Body,
    cached_body::CachedBodyStream,
    http2::{DownstreamStream, Http2BodyWriter, Http2Session, UpstreamStream},
    mirror::MirroredBody,
};

#[derive(derive_more::From)]
pub(crate) enum Transport {
    #[from]
    Socket(Stream),
    /// The streams of an HTTP/2 client, served one after another.
    Http2Downstream(Box<DownstreamStream>),
    /// A request to an HTTP/2 backend.
    Http2Upstream(Box<UpstreamStream>),
    /// A body from the cache.
    Cached(Box<CachedBodyStream>),
    /// A backend's connection, while its body has an appended checksum.
    AppendedMd5(Box<AppendedMd5Body<Self>>),
    /// A mirrored request, whose response is discarded.
    Mirrored(Box<MirroredBody>),
}

impl Transport {
    /// Returns the socket if this is a plaintext TCP connection.
    pub(crate) fn as_tcp(&self) -> Option<&AsyncTcpStream> {
        self.socket().and_then(Stream::as_tcp)
    }

    /// Returns `true` if ALPN selected HTTP/2.
    pub(crate) fn negotiated_http2(&self) -> bool {
        self.socket().and_then(Stream::alpn) == Some(b"h2")
    }

    pub(crate) fn needs_flush(&self) -> bool {
        self.socket().is_some_and(Stream::needs_flush)
    }

    /// Returns `true` if this is a stream from an HTTP/2 client.
    pub(crate) fn is_downstream_http2(&self) -> bool {
        matches!(self, Self::Http2Downstream(_))
    }

    /// Resets the stream of an HTTP/2 client with this error code.
    pub(crate) fn reset(&mut self, reason: Reason) {
        if let Self::Http2Downstream(downstream) = self {
            downstream.reset(reason);
        }
    }

    /// Returns the error code if an HTTP/2 peer reset the stream.
    pub(crate) fn peer_reset_reason(&self) -> Option<Reason> {
        self.http2_stream().and_then(|(session, stream)| session.borrow().peer_reset_reason(stream))
    }

    /// If the client has reset its stream or connection, arranges for the same to happen to this backend's.
    pub(crate) fn propagate_reset(&mut self, client: &Self) {
        match (self, client, client.peer_reset_reason()) {
            (Self::Http2Upstream(upstream), _, Some(reason)) => upstream.reset_reason = reason,
            (Self::Socket(backend), Self::Socket(client), _) if client.socket().has_failed() => {
                backend.reset_on_drop()
            }
            _ => {}
        }
    }

    /// Waits until the peer of a socket closes its write side, even if data is unread.
    pub(crate) async fn wait_for_peer_close(&self) {
        if let Self::Socket(stream) = self {
            stream.socket().wait_for_peer_close().await;
        }
    }

    /// Returns `true` for an HTTP/2 peer that answers pings. Sends at most one ping per `period`.
    pub(crate) fn answers_pings(&self, period: Duration) -> bool {
        self.http2_stream().is_some_and(|(session, _)| session.borrow_mut().probe_liveness(period))
    }

    /// Returns `true` for a downstream or upstream HTTP/2 stream.
    pub(super) fn is_http2_stream(&self) -> bool {
        matches!(self, Self::Http2Downstream(_) | Self::Http2Upstream(_))
    }

    /// Returns `true` once an HTTP/2 peer has ended the stream and all of its data has been read.
    pub(super) fn is_stream_fully_read(&self) -> bool {
        self.http2_stream().is_some_and(|(session, stream)| session.borrow().is_stream_fully_read(stream))
    }

    /// Waits for an HTTP/2 peer to end the stream after the declared length has been read.
    pub(super) fn poll_stream_end(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.http2_stream() {
            Some((session, stream)) => session.borrow_mut().poll_end_stream(stream, context),
            None => Poll::Ready(Ok(())),
        }
    }

    /// Like [`sidecar_net::Socket::poll_send_turn`], but also for an HTTP/2 stream.
    pub(super) fn poll_send_turn(&self, context: &Context<'_>, source: &AsyncTcpStream) -> Poll<usize> {
        match (self.http2_stream(), self.socket()) {
            (Some((session, stream)), _) => {
                session.borrow_mut().poll_send_turn(stream, context, || source.unread_bytes())
            }
            (None, Some(stream)) => stream.socket().poll_send_turn(context, source),
            (None, None) => Poll::Ready(usize::MAX),
        }
    }

    fn http2_stream(&self) -> Option<(&RefCell<Http2Session>, StreamId)> {
        match self {
            Self::Http2Downstream(downstream) => downstream.stream(),
            Self::Http2Upstream(upstream) => upstream.session_and_stream_if_sent(),
            Self::Socket(_) | Self::Cached(_) | Self::AppendedMd5(_) | Self::Mirrored(_) => None,
        }
    }

    /// Returns the local address of a connection to a backend.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Http2Upstream(upstream) => upstream.connection().local_address,
            _ => self.socket()?.socket().local_address(),
        }
    }

    /// Returns `true` if the peer has reset the connection.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.socket().is_some_and(|stream| stream.socket().is_reset())
    }

    /// Returns `true` if a socket or an unfinished HTTP/2 stream has failed, even if data is still unread.
    pub(crate) fn has_failed(&self) -> bool {
        match self.http2_stream() {
            Some((session, stream)) => session.borrow().is_broken(stream),
            None => self.socket().is_some_and(|stream| stream.socket().has_failed()),
        }
    }

    /// Ready when the client cancels the request. Only HTTP/2 can signal this.
    pub(crate) fn poll_canceled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Http2Downstream(downstream) => downstream.poll_canceled(context),
            _ => Poll::Pending,
        }
    }

    /// Returns the writer of the outgoing body on an HTTP/2 stream.
    pub(super) fn http2_body(&mut self) -> Option<&mut Http2BodyWriter> {
        match self {
            Self::Http2Downstream(downstream) => downstream.body(),
            Self::Http2Upstream(upstream) => Some(&mut upstream.body),
            Self::Socket(_) | Self::Cached(_) | Self::AppendedMd5(_) | Self::Mirrored(_) => None,
        }
    }

    /// Ends the outgoing body on an HTTP/2 stream.
    pub(super) fn end_body(&mut self, trailers: &Trailers) -> io::Result<()> {
        match self {
            Self::Http2Downstream(downstream) => downstream.end_body(trailers),
            Self::Http2Upstream(upstream) => upstream.end_body(trailers),
            Self::Socket(_) | Self::Cached(_) | Self::AppendedMd5(_) | Self::Mirrored(_) => Ok(()),
        }
    }

    /// Takes the trailers of the incoming body on an HTTP/2 stream.
    pub(super) fn take_trailers(&mut self) -> io::Result<Trailers> {
        match self {
            Self::Http2Downstream(downstream) => downstream.take_trailers(),
            Self::Http2Upstream(upstream) => upstream.take_trailers(),
            Self::Socket(_) | Self::Cached(_) | Self::AppendedMd5(_) | Self::Mirrored(_) => {
                Ok(Trailers::default())
            }
        }
    }

    /// Makes the socket close with a RST, so that the close cannot be mistaken for the end of a response.
    /// HTTP/2 streams do not need this.
    pub(crate) fn set_reset_on_close(&mut self) {
        if let Self::Socket(stream) = self {
            stream.reset_on_drop();
        }
    }

    /// Protects a message that only EOF delimits. See [`AsyncTcpStream::reset_if_killed`].
    pub(crate) fn reset_if_killed(&self) {
        if let Self::Socket(stream) = self {
            stream.socket().reset_if_killed();
        }
    }

    /// See [`Stream::deliver_before_reset`].
    pub(crate) async fn deliver_before_reset(&mut self, idle_timeout: Duration) {
        if let Self::Socket(stream) = self {
            stream.deliver_before_reset(idle_timeout).await;
        }
    }

    /// Resets a socket now, which frees the data in its buffers.
    pub(super) fn abort(&self) {
        if let Self::Socket(stream) = self {
            stream.socket().abort();
        }
    }

    /// Waits until the peer has acknowledged all written bytes, or has made no progress for `idle_timeout`.
    pub(crate) async fn wait_until_acked(&mut self, idle_timeout: Duration) {
        if let Self::Socket(stream) = self {
            stream.wait_until_data_acked(idle_timeout).await;
        }
    }

    /// Returns the number of written bytes that the peer has not acknowledged.
    pub(crate) fn unacked_bytes(&self) -> usize {
        self.socket().map_or(0, |stream| stream.socket().unacked_bytes())
    }

    /// Like [`Self::unacked_bytes`], but also for an HTTP/2 stream that waits for its connection's socket. The count
    /// shows a slow reader's progress long before the socket takes more.
    pub(crate) fn queued_bytes(&self) -> usize {
        match self.http2_stream() {
            Some((session, stream)) => session.borrow_mut().bytes_ahead_of(stream),
            None => self.unacked_bytes(),
        }
    }

    /// Like [`Self::queued_bytes`], but also counts the bytes that a local peer has received and not read yet.
    pub(crate) fn unread_bytes(&self) -> u64 {
        // Bytes only move from the first queue to the second, so this order misses none.
        let queued = self.queued_bytes() as u64;
        let received =
            self.socket().and_then(|stream| sidecar_net::local_peer::unread_bytes(stream.socket()));
        queued + u64::from(received.unwrap_or(0))
    }

    /// Returns the stream if this is a request to an HTTP/2 backend.
    pub(crate) fn as_upstream_stream(&self) -> Option<&UpstreamStream> {
        match self {
            Self::Http2Upstream(upstream) => Some(upstream),
            _ => None,
        }
    }

    pub(crate) fn socket(&self) -> Option<&Stream> {
        match self {
            Self::Socket(stream) => Some(stream),
            _ => None,
        }
    }
}

sidecar_net::impl_async_io!(
    Transport,
    Socket | Http2Downstream | Http2Upstream | Cached | AppendedMd5 | Mirrored
);
