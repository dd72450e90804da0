//! An open tunnel, as the byte stream that it carries.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Caller, OpenEdgeGuard, header_scan::ClientIdScan};
use crate::{AsyncTcpStream, tls_session::TlsSession};

/// One end of an open tunnel. An inbound tunnel fails as soon as its caller's access is revoked.
#[derive(Debug)]
pub struct Tunnel {
    pub(crate) session: TlsSession<AsyncTcpStream>,
    caller: Option<Arc<Caller>>,
    _open: Option<OpenEdgeGuard>,
    /// Bytes that were inspected, and that the next reads return.
    unread: Vec<u8>,
    pub(super) client_id_scan: Option<ClientIdScan>,
}

impl Tunnel {
    pub(super) fn new(
        session: TlsSession<AsyncTcpStream>,
        caller: Option<Arc<Caller>>,
        open: Option<OpenEdgeGuard>,
    ) -> Box<Self> {
        Box::new(Self { session, caller, _open: open, unread: Vec::new(), client_id_scan: None })
    }

    /// Returns the authenticated caller, or `None` for an outbound tunnel.
    pub fn caller(&self) -> Option<&Arc<Caller>> {
        self.caller.as_ref()
    }

    pub(super) fn set_caller(&mut self, caller: Arc<Caller>) {
        self._open = Some(caller.edge().track_connection());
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
        !self.unread.is_empty() || self.session.peek().await.is_ok_and(|unread| !unread.is_empty())
    }

    fn check_for_client_id(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let (Some(scan), Some(caller)) = (&mut self.client_id_scan, &self.caller)
            && scan.revokes(caller, bytes)
        {
            self.authorized_session()?;
        }
        Ok(())
    }

    fn authorized_session(&mut self) -> io::Result<Pin<&mut TlsSession<AsyncTcpStream>>> {
        if self.caller.as_ref().is_some_and(|caller| caller.is_revoked()) {
            self.session.skip_close_notify();
            self.session.transport().reset_on_close();
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the caller is no longer allowed"));
        }
        Ok(Pin::new(&mut self.session))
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
            this.authorized_session()?.poll_read(context, buffer)
        } else {
            this.authorized_session()?;
            let (head, rest) = this.unread.split_at(this.unread.len().min(buffer.remaining()));
            buffer.put_slice(head);
            this.unread = rest.to_vec();
            Poll::Ready(Ok(()))
        };
        this.check_for_client_id(&buffer.filled()[start..]).inspect_err(|_| buffer.set_filled(start))?;
        if let Some(caller) = this.caller.as_ref().filter(|_| read.is_pending()) {
            caller.wake_on_revocation(context.waker());
        }
        // A sidecar ends each stream with close_notify, so a stream without one was truncated.
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::ErrorKind::ConnectionReset.into(),
            _ => error,
        })
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().authorized_session()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().authorized_session()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.session.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().authorized_session()?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().authorized_session()?.poll_shutdown(context)
    }
}
