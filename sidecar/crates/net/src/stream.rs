//! A connection over TCP or a Unix socket, with or without TLS. Protocol code just reads and writes bytes;
//! only zero-copy forwarding needs the underlying socket.
//!
//! A TLS connection sends `close_notify` on shutdown, or else on drop, so that the peer knows that no data
//! was truncated. A failed connection is [reset](Stream::reset_on_drop) instead.

use std::{
    io::{self, IoSlice},
    net::{Shutdown, SocketAddr},
    os::fd::{AsFd, BorrowedFd},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::FutureExt;
use rustix::io::ioctl_fionread;
use rustls::pki_types::CertificateDer;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest, ReadBuf},
    net::UnixStream,
    time::{Instant, sleep},
};
use tokio_rustls::TlsStream;

use super::{
    AsyncTcpStream, Keepalive, SendQueueProbe, deadlock,
    mesh::{Caller, PlaintextConnection, Tunnel, TunnelStream},
    options,
    tls::CertificateNames,
    tls_session::TlsSession,
};

/// Initial and maximum interval for polling the number of unacknowledged bytes.
const ACK_POLL_INTERVAL_RANGE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(50));

/// A connection to a client or to a backend.
#[derive(Debug, derive_more::From)]
pub enum Stream {
    #[from(Socket, AsyncTcpStream, UnixStream)]
    Plain(Socket),
    /// A TLS connection. It is boxed because a TLS session is much larger than a socket.
    Tls(Box<TlsSession<Socket>>),
}

/// A connected stream socket.
#[derive(Debug, derive_more::From)]
pub enum Socket {
    #[from]
    Tcp(AsyncTcpStream),
    #[from]
    Unix(UnixStream),
    /// A tunnel to or from another sidecar of the mesh. Protocols treat it like a plaintext TCP connection.
    Tunnel(Box<Tunnel>),
    /// A TCP connection that was redirected to the mesh, from a caller without an identity.
    Plaintext(Box<PlaintextConnection>),
}

/// The layer that tracks a connection's state.
enum Carrier<'a> {
    Tcp(&'a AsyncTcpStream),
    Unix(&'a UnixStream),
    SharedTunnel(&'a TunnelStream),
}

impl Stream {
    /// Wraps the client's or the server's end of a TLS session.
    pub fn from_tls(stream: impl Into<TlsStream<Socket>>) -> Self {
        Self::Tls(Box::new(TlsSession::new(stream.into())))
    }

    /// Returns the TCP socket of a plaintext connection, or `None` for TLS and Unix sockets.
    pub fn as_tcp(&self) -> Option<&AsyncTcpStream> {
        match self {
            Self::Plain(Socket::Tcp(stream)) => Some(stream),
            Self::Plain(Socket::Plaintext(connection)) => connection.as_tcp(),
            _ => None,
        }
    }

    /// Returns the underlying socket.
    pub fn socket(&self) -> &Socket {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(session) => session.transport(),
        }
    }

    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }

    /// Returns `true` if written data can stay in a buffer until it is flushed, and if the end of the data must
    /// be signaled by a shutdown. This applies to TLS and to tunnels.
    pub fn needs_flush(&self) -> bool {
        matches!(self, Self::Tls(_) | Self::Plain(Socket::Tunnel(_)))
    }

    /// Returns the caller if the connection arrived through the mesh.
    pub fn mesh_caller(&self) -> Option<&Arc<Caller>> {
        self.socket().mesh_caller()
    }

    /// Returns the peer's address, or `None` for a Unix socket.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.socket().peer_address()
    }

    /// Returns the negotiated ALPN protocol, such as `h2`, or `None` if there is none.
    pub fn alpn(&self) -> Option<&[u8]> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(session) => session.alpn(),
        }
    }

    /// Returns the server name (SNI) from the client's ClientHello.
    pub fn server_name(&self) -> Option<&str> {
        match self {
            Self::Tls(session) => session.server_name(),
            Self::Plain(_) => None,
        }
    }

    /// Returns the names in the peer's verified certificate. This parses the certificate, so call it only
    /// once per connection.
    pub fn peer_identity(&self) -> Option<CertificateNames> {
        CertificateNames::from_certificate(self.peer_certificates()?.first()?)
    }

    /// Returns the name of the client for logs, from its certificate or else from its mesh tunnel.
    pub fn client_id(&self) -> Option<Box<str>> {
        let from_certificate = self.peer_identity().and_then(|identity| identity.client_id());
        from_certificate.or_else(|| Some(self.mesh_caller()?.client_id()?.into()))
    }

    /// Returns the peer's certificate chain, which may be empty, or `None` without TLS.
    pub fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        match self {
            Self::Plain(_) => None,
            Self::Tls(session) => Some(session.peer_certificates()),
        }
    }

    /// Waits until the peer closes its write side or the connection fails. Returns `true` if unread data
    /// remains.
    pub async fn wait_for_peer_close(&mut self) -> bool {
        self.socket().wait_for_peer_close().await;
        match self {
            Self::Plain(Socket::Tunnel(tunnel)) => tunnel.has_unread_data().await,
            Self::Plain(socket) => socket.has_unread_data(),
            Self::Tls(session) => session.peek().await.is_ok_and(|unread| !unread.is_empty()),
        }
    }

    /// Makes dropping the connection send a reset instead of a clean close, which tells the peer that data is
    /// missing. Data that the peer has not [acknowledged](Self::wait_until_data_acked) yet is lost.
    pub fn reset_on_drop(&mut self) {
        let socket = match self {
            Self::Plain(socket) => socket,
            Self::Tls(session) => {
                session.skip_close_notify();
                session.transport_mut()
            }
        };
        if let Socket::Tunnel(tunnel) = socket {
            tunnel.reset_on_drop();
        } else if let Carrier::Tcp(socket) = socket.carrier() {
            socket.reset_on_close();
        }
    }

    /// Waits until the peer has acknowledged all written data, has disconnected, or has made no progress for
    /// `idle_timeout`.
    pub async fn wait_until_data_acked(&mut self, idle_timeout: Duration) {
        self.deliver(|_, stalled_for| stalled_for >= idle_timeout).await;
    }

    /// Like [`Self::wait_until_data_acked`] for a connection that is no longer read, whose peer may therefore be
    /// [blocked in a write](crate::DeadlockWatch).
    pub async fn deliver_before_reset(&mut self, idle_timeout: Duration) {
        self.deliver(|socket, stalled_for| {
            stalled_for >= idle_timeout || stalled_for >= deadlock::CHECK_INTERVAL && socket.has_unread_data()
        })
        .await;
    }

    async fn deliver(&mut self, should_give_up: impl Fn(&Socket, Duration) -> bool) {
        let mut previous = 0;
        let mut interval = ACK_POLL_INTERVAL_RANGE.0;
        let mut last_progress = Instant::now();
        while let Ok(flushed) = self.flush().now_or_never().transpose() {
            let unacked = self.socket().unacked_bytes();
            if std::mem::replace(&mut previous, unacked) != unacked {
                last_progress = Instant::now();
            }
            if flushed.is_some() && unacked == 0 || should_give_up(self.socket(), last_progress.elapsed()) {
                return;
            }
            sleep(interval).await;
            interval = (interval * 2).min(ACK_POLL_INTERVAL_RANGE.1);
        }
    }
}

/// Returns `true` if a read failed because the peer closed the connection without `close_notify`, as many
/// servers do. All received data has been read, but it may be truncated.
pub fn is_missing_close_notify(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof
}

impl Socket {
    pub fn as_tunnel(&self) -> Option<&Tunnel> {
        match self {
            Self::Tunnel(tunnel) => Some(tunnel),
            Self::Tcp(_) | Self::Unix(_) | Self::Plaintext(_) => None,
        }
    }

    fn mesh_caller(&self) -> Option<&Arc<Caller>> {
        match self {
            Self::Tunnel(tunnel) => tunnel.caller(),
            Self::Plaintext(connection) => Some(&connection.caller),
            Self::Tcp(_) | Self::Unix(_) => None,
        }
    }

    fn carrier(&self) -> Carrier<'_> {
        match self {
            Self::Tcp(stream) => Carrier::Tcp(stream),
            Self::Unix(stream) => Carrier::Unix(stream),
            Self::Tunnel(tunnel) => {
                tunnel.as_shared().map_or(Carrier::Tcp(tunnel.socket()), Carrier::SharedTunnel)
            }
            Self::Plaintext(connection) => Carrier::Tcp(&connection.socket),
        }
    }

    /// Returns the peer's address, or `None` for a Unix socket.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        if let Some(caller) = self.mesh_caller() {
            return Some(caller.addresses.source);
        }
        match self.carrier() {
            Carrier::Tcp(stream) => stream.peer_addr().ok(),
            Carrier::SharedTunnel(stream) => stream.socket().peer_addr().ok(),
            Carrier::Unix(_) => None,
        }
    }

    /// Returns the local address, or `None` for a Unix socket. In the mesh, it is the address that was called.
    pub fn local_address(&self) -> Option<SocketAddr> {
        if let Some(caller) = self.mesh_caller() {
            return Some(caller.addresses.destination);
        }
        match self.carrier() {
            Carrier::Tcp(stream) => stream.local_addr().ok(),
            Carrier::SharedTunnel(stream) => stream.socket().local_addr().ok(),
            Carrier::Unix(_) => None,
        }
    }

    /// Returns `true` if the last write did not fill the send buffer.
    pub fn is_writable(&self) -> bool {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.is_writable(),
            Carrier::SharedTunnel(stream) => stream.is_writable(),
            Carrier::Unix(stream) => stream.writable().now_or_never().is_some(),
        }
    }

    /// Returns how many bytes to read from `source` for this socket. While a shared tunnel is the bottleneck of many
    /// connections, each would otherwise hold a full copy buffer on top of its full socket.
    pub fn poll_send_turn(&self, context: &Context<'_>, source: &AsyncTcpStream) -> Poll<usize> {
        match self.carrier() {
            Carrier::SharedTunnel(stream) => stream.poll_send_turn(context, || source.unread_bytes()),
            Carrier::Tcp(_) | Carrier::Unix(_) => Poll::Ready(usize::MAX),
        }
    }

    /// Waits until the peer closes its write side or the connection fails.
    pub async fn wait_for_peer_close(&self) {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.wait_for_peer_close().await,
            Carrier::SharedTunnel(stream) => stream.wait_for_peer_close().await,
            // Wait for `PRIORITY` readiness, which is signaled when the peer closes its write side. Its other
            // cause, urgent data, does not occur on Unix sockets.
            Carrier::Unix(stream) => drop(stream.ready(Interest::PRIORITY).await),
        }
    }

    /// Waits until the connection fails.
    pub async fn wait_for_error(&self) {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.wait_for_error().await,
            Carrier::SharedTunnel(stream) => stream.wait_for_error().await,
            Carrier::Unix(stream) => drop(stream.ready(Interest::ERROR).await),
        }
    }

    /// Returns the number of written bytes that the peer has not acknowledged, or 0 after a reset. A shared
    /// tunnel has none, because it delivers them however the connection ends.
    pub fn unacked_bytes(&self) -> usize {
        let is_shared = matches!(self.carrier(), Carrier::SharedTunnel(_));
        if is_shared || self.is_reset() { 0 } else { options::unacked_bytes(self).unwrap_or(0) }
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        match self.carrier() {
            Carrier::Tcp(stream) => options::unsent_bytes(stream).unwrap_or(0),
            Carrier::Unix(_) | Carrier::SharedTunnel(_) => 0,
        }
    }

    /// Returns a probe for [`Self::unacked_bytes`], which reports none unless the socket has its own TCP connection.
    pub fn send_queue_probe(&self) -> SendQueueProbe {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.send_queue_probe(),
            Carrier::Unix(_) | Carrier::SharedTunnel(_) => SendQueueProbe::default(),
        }
    }

    /// Declares that the connection carries HTTP/2 streams, so that the [budget](crate::memory::BUDGET) does not count
    /// their data twice. The caller must keep reading, even while a stream's reader is paused.
    pub fn set_multiplexed(&self) {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.set_multiplexed(),
            Carrier::SharedTunnel(stream) => stream.set_multiplexed(),
            Carrier::Unix(_) => {}
        }
    }

    pub(crate) fn has_unread_data(&self) -> bool {
        match self.carrier() {
            Carrier::SharedTunnel(stream) => stream.has_unread_data(),
            Carrier::Tcp(_) | Carrier::Unix(_) => ioctl_fionread(self).is_ok_and(|unread| unread > 0),
        }
    }

    /// See [`AsyncTcpStream::reset_if_killed`]. The streams of a shared tunnel always behave that way.
    pub fn reset_if_killed(&self) {
        if let Carrier::Tcp(stream) = self.carrier() {
            stream.reset_if_killed();
        }
    }

    /// Resets the connection now, which frees the data in its buffers.
    pub fn abort(&self) {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.abort(),
            Carrier::SharedTunnel(stream) => stream.abort(),
            // This fails only if the connection has already ended.
            Carrier::Unix(stream) => drop(SockRef::from(stream).shutdown(Shutdown::Both)),
        }
    }

    /// Returns `true` if the connection was reset.
    pub fn is_reset(&self) -> bool {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.peer_addr().is_err(),
            Carrier::SharedTunnel(stream) => stream.is_reset(),
            Carrier::Unix(_) => false,
        }
    }

    /// Like [`Self::is_reset`], but `false` for a stream of a tunnel that the peer has closed in an orderly way.
    pub fn has_failed(&self) -> bool {
        match self.carrier() {
            Carrier::SharedTunnel(stream) => stream.has_failed(),
            Carrier::Tcp(_) | Carrier::Unix(_) => self.is_reset(),
        }
    }

    /// Enables TCP keepalive to detect a dead peer on an idle connection. This takes four system calls, so it
    /// is meant for long-lived connections. Accepted connections inherit it from the listening socket.
    pub fn enable_keepalive(&self, keepalive: &Keepalive) -> io::Result<()> {
        match self.carrier() {
            Carrier::Tcp(stream) => keepalive.enable(stream),
            Carrier::Unix(_) | Carrier::SharedTunnel(_) => Ok(()),
        }
    }

    /// Sets `TCP_USER_TIMEOUT`, if configured, so that the kernel aborts the connection when sent data stays
    /// unacknowledged.
    pub fn set_user_timeout(&self, keepalive: &Keepalive) -> io::Result<()> {
        match self.carrier() {
            Carrier::Tcp(stream) if keepalive.user_timeout.is_some() => keepalive.set_user_timeout(stream),
            Carrier::Tcp(_) | Carrier::Unix(_) | Carrier::SharedTunnel(_) => Ok(()),
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self.carrier() {
            Carrier::Tcp(stream) => stream.as_fd(),
            Carrier::SharedTunnel(stream) => stream.socket().as_fd(),
            Carrier::Unix(stream) => stream.as_fd(),
        }
    }
}

/// Implements `AsyncRead` and `AsyncWrite` for an enum by delegating to the stream in each variant. The caller imports
/// both traits and the types of their methods.
#[macro_export]
macro_rules! impl_async_io {
    ($kind:ty, $($variant:ident)|+) => {
        impl AsyncRead for $kind {
            fn poll_read(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                buffer: &mut ReadBuf<'_>,
            ) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_read(context, buffer),)+
                }
            }
        }

        impl AsyncWrite for $kind {
            fn poll_write(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                bytes: &[u8],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_write(context, bytes),)+
                }
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                slices: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_write_vectored(context, slices),)+
                }
            }

            fn is_write_vectored(&self) -> bool {
                match self {
                    $(Self::$variant(inner) => inner.is_write_vectored(),)+
                }
            }

            fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_flush(context),)+
                }
            }

            fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
                match self.get_mut() {
                    $(Self::$variant(inner) => Pin::new(inner).poll_shutdown(context),)+
                }
            }
        }
    };
}

impl_async_io!(Socket, Tcp | Unix | Tunnel | Plaintext);
impl_async_io!(Stream, Plain | Tls);
