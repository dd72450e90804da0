//! One of the application's connections in a tunnel, as a byte stream.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Caller, Liveness, OpenEdgeGuard, TunnelStream, header_scan::ClientIdScan};
use crate::{AsyncTcpStream, tls_session::TlsSession};

/// One end of a tunneled connection. An inbound one fails as soon as its caller's access is revoked.
#[derive(Debug)]
pub struct Tunnel {
    transport: TunnelTransport,
    caller: Option<Arc<Caller>>,
    _open: Option<OpenEdgeGuard>,
    /// Bytes that were inspected, and that the next reads return.
    unread: Vec<u8>,
    pub(super) client_id_scan: Option<ClientIdScan>,
}

#[derive(Debug)]
pub(super) enum TunnelTransport {
    Shared(TunnelStream),
    Dedicated(Box<TlsSession<AsyncTcpStream>>),
}

impl Tunnel {
    pub(super) fn new(
        transport: TunnelTransport,
        caller: Option<Arc<Caller>>,
        open: Option<OpenEdgeGuard>,
    ) -> Box<Self> {
        Box::new(Self { transport, caller, _open: open, unread: Vec::new(), client_id_scan: None })
    }

    /// Returns the authenticated caller, or `None` for an outbound tunnel.
    pub fn caller(&self) -> Option<&Arc<Caller>> {
        self.caller.as_ref()
    }

    /// Returns `true` if the tunnel is shared and only waits for its connections to end.
    pub fn is_retired(&self) -> bool {
        self.as_shared().is_some_and(TunnelStream::is_tunnel_retired)
    }

    /// Returns `None` for a dedicated tunnel, whose loss affects no other connection.
    pub fn liveness(&self) -> Option<&Liveness> {
        self.as_shared().map(TunnelStream::liveness)
    }

    pub(crate) fn as_shared(&self) -> Option<&TunnelStream> {
        match &self.transport {
            TunnelTransport::Shared(stream) => Some(stream),
            TunnelTransport::Dedicated(_) => None,
        }
    }

    pub(crate) fn socket(&self) -> &AsyncTcpStream {
        match &self.transport {
            TunnelTransport::Shared(stream) => stream.socket(),
            TunnelTransport::Dedicated(session) => session.transport(),
        }
    }

    pub(crate) fn reset_on_drop(&mut self) {
        match &mut self.transport {
            TunnelTransport::Shared(stream) => stream.reset_on_drop(),
            TunnelTransport::Dedicated(session) => {
                session.skip_close_notify();
                session.transport().reset_on_close();
            }
        }
    }

    /// Waits for new data, and passes it to `inspect` without consuming it. The slice is empty at EOF.
    pub(super) async fn peek<T>(&mut self, inspect: impl FnOnce(&[u8]) -> T) -> io::Result<T> {
        match &mut self.transport {
            TunnelTransport::Shared(stream) => stream.peek(inspect).await,
            TunnelTransport::Dedicated(session) => session.peek().await.map(inspect),
        }
    }

    pub(super) fn set_caller(&mut self, caller: Arc<Caller>) {
        self._open = Some(caller.edge.track_connection());
        self.caller = Some(caller);
    }

    pub(super) fn put_back(&mut self, bytes: &[u8]) {
        self.unread = bytes.to_vec();
    }

    /// Makes the tunnel fail instead of returning a `sidecar-client-id` header.
    pub(super) fn forbid_client_id_header(&mut self) {
        self.client_id_scan = Some(ClientIdScan::default());
    }

    /// Waits for data or the end of the stream, and returns `true` if there is data.
    pub(crate) async fn has_unread_data(&mut self) -> bool {
        !self.unread.is_empty() || self.peek(|unread| !unread.is_empty()).await.unwrap_or(false)
    }

    fn check_for_client_id(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let (Some(scan), Some(caller)) = (&mut self.client_id_scan, &self.caller)
            && scan.revokes(caller, bytes)
        {
            self.authorized_transport()?;
        }
        Ok(())
    }

    fn authorized_transport(&mut self) -> io::Result<&mut TunnelTransport> {
        if self.caller.as_ref().is_some_and(|caller| caller.is_revoked()) {
            self.reset_on_drop();
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the caller is no longer allowed"));
        }
        Ok(&mut self.transport)
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let start = buffer.filled().len();
        let read = if this.unread.is_empty() {
            match this.authorized_transport()? {
                TunnelTransport::Shared(stream) => stream.poll_read(context, buffer),
                TunnelTransport::Dedicated(session) => Pin::new(session).poll_read(context, buffer),
            }
        } else {
            this.authorized_transport()?;
            let (head, rest) = this.unread.split_at(this.unread.len().min(buffer.remaining()));
            buffer.put_slice(head);
            this.unread = rest.to_vec();
            Poll::Ready(Ok(()))
        };
        this.check_for_client_id(&buffer.filled()[start..]).inspect_err(|_| buffer.set_filled(start))?;
        if let Some(caller) = this.caller.as_ref().filter(|_| read.is_pending()) {
            caller.wake_on_revocation(context.waker());
        }
        // A sidecar ends each dedicated tunnel with close_notify, so one without it was truncated.
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::ErrorKind::ConnectionReset.into(),
            _ => error,
        })
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut().authorized_transport()? {
            TunnelTransport::Shared(stream) => stream.poll_write(context, &[IoSlice::new(bytes)]),
            TunnelTransport::Dedicated(session) => Pin::new(session).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut().authorized_transport()? {
            TunnelTransport::Shared(stream) => stream.poll_write(context, slices),
            TunnelTransport::Dedicated(session) => Pin::new(session).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut().authorized_transport()? {
            TunnelTransport::Shared(_) => Poll::Ready(Ok(())),
            TunnelTransport::Dedicated(session) => Pin::new(session).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut().authorized_transport()? {
            TunnelTransport::Shared(stream) => {
                stream.shutdown_write();
                Poll::Ready(Ok(()))
            }
            TunnelTransport::Dedicated(session) => Pin::new(session).poll_shutdown(context),
        }
    }
}
