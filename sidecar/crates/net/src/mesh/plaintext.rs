//! A redirected connection from a caller that has no identity.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Caller, OpenEdgeGuard, header_scan::ClientIdScan};
use crate::AsyncTcpStream;

/// An admitted plaintext connection. It is reset as soon as its caller's access is revoked.
#[derive(Debug)]
pub struct PlaintextConnection {
    pub(crate) socket: Arc<AsyncTcpStream>,
    pub caller: Arc<Caller>,
    pub(super) client_id_scan: Option<ClientIdScan>,
    _open: OpenEdgeGuard,
}

impl PlaintextConnection {
    pub(super) fn new(socket: Arc<AsyncTcpStream>, caller: Arc<Caller>) -> Box<Self> {
        Box::new(Self { socket, _open: caller.edge.track_connection(), caller, client_id_scan: None })
    }

    /// Makes the connection fail instead of returning a `sidecar-client-id` header.
    pub fn forbid_client_id_header(&mut self) {
        self.client_id_scan = Some(ClientIdScan::default());
    }

    /// Returns the socket for zero-copy forwarding, unless its bytes have to be inspected.
    pub(crate) fn as_tcp(&self) -> Option<&AsyncTcpStream> {
        self.client_id_scan.is_none().then_some(&*self.socket)
    }
}

impl AsyncRead for PlaintextConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let count = ready!(this.socket.poll_read_into(context, || buffer.initialize_unfilled()))?;
        if let Some(scan) = &mut this.client_id_scan
            && scan.revokes(&this.caller, buffer.initialize_unfilled_to(count))
        {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

crate::tcp::impl_tcp_write!(PlaintextConnection, socket);
