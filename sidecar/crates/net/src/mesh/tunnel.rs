//! An open tunnel, as the byte stream that it carries.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Caller, OpenEdgeGuard};
use crate::{AsyncTcpStream, tls_session::TlsSession};

/// One end of an open tunnel. An inbound tunnel fails as soon as its caller's access is revoked.
#[derive(Debug)]
pub struct Tunnel {
    pub(crate) session: TlsSession<AsyncTcpStream>,
    caller: Option<Arc<Caller>>,
    _open: Option<OpenEdgeGuard>,
}

impl Tunnel {
    pub(super) fn new(
        session: TlsSession<AsyncTcpStream>,
        caller: Option<Arc<Caller>>,
        open: Option<OpenEdgeGuard>,
    ) -> Box<Self> {
        Box::new(Self { session, caller, _open: open })
    }

    /// Returns the authenticated caller, or `None` for an outbound tunnel.
    pub fn caller(&self) -> Option<&Arc<Caller>> {
        self.caller.as_ref()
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
        let read = this.authorized_session()?.poll_read(context, buffer);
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
