//! One connection in a shared tunnel. It behaves like a TCP socket: written data is delivered even after it is
//! dropped, and received data can be read even after a reset.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    net::IpAddr,
    sync::Arc,
    task::{Context, Poll},
};

use http2::{Reason, StreamId};
use sidecar_base::housekeeping;
use tokio::io::ReadBuf;

use super::{Liveness, SharedTunnel, session::StreamState};
use crate::{
    AsyncTcpStream,
    mesh::{TunnelHeader, TunnelReply},
};

#[derive(derive_more::Debug)]
#[debug("TunnelStream({:?}, {:?})", self.socket(), id.wire_id())]
pub(crate) struct TunnelStream {
    tunnel: Arc<SharedTunnel>,
    id: StreamId,
    /// How dropping the stream ends it.
    close_reason: Reason,
    has_written_after_close: bool,
    is_health_check: bool,
}

impl TunnelStream {
    pub(super) fn new(tunnel: &Arc<SharedTunnel>, id: StreamId, header: &TunnelHeader) -> Self {
        Self {
            tunnel: Arc::clone(tunnel),
            id,
            close_reason: Reason::REFUSED_STREAM,
            has_written_after_close: false,
            is_health_check: header.is_health_check,
        }
    }

    /// Opens a stream to the pod at `ip`, and waits for the reply. The caller must apply a timeout.
    pub(in crate::mesh) async fn open(
        tunnel: &Arc<SharedTunnel>,
        ip: IpAddr,
        header: &TunnelHeader,
    ) -> io::Result<(Self, TunnelReply)> {
        let mut stream = Self::send_request(tunnel, ip, header)?;
        stream.reset_on_drop();
        stream
            .wait_until(|state| {
                state.status.is_some() || state.reset.is_some() || tunnel.liveness.is_silent()
            })
            .await;
        let mut session = tunnel.session.lock();
        let status = match *session.stream(stream.id) {
            StreamState { status: Some(status), .. } => Ok(status),
            StreamState { reset: Some(_), .. } => Err(session.reset_error()),
            _ => Err(io::Error::new(io::ErrorKind::TimedOut, "the peer has stopped answering")),
        };
        drop(session);
        let reply = TunnelReply::from_status(status?);
        stream.close_reason = Reason::NO_ERROR;
        Ok((stream, reply))
    }

    fn send_request(tunnel: &Arc<SharedTunnel>, ip: IpAddr, header: &TunnelHeader) -> io::Result<Self> {
        let mut session = tunnel.session.lock();
        let id = session.can_open_stream().then(|| header.send_request(&mut session.http2, ip));
        let id = id.flatten().ok_or_else(|| session.reset_error())?;
        *session.stream(id) = StreamState::default();
        session.expect_data(id);
        session.wake_driver();
        Ok(Self::new(tunnel, id, header))
    }

    pub(in crate::mesh) fn send_reply(&mut self, reply: TunnelReply) {
        self.close_reason = Reason::NO_ERROR;
        let mut session = self.tunnel.session.lock();
        session.http2.send_response(self.id, reply.status(), |_| {}, reply != TunnelReply::Accepted);
        session.wake_driver();
    }

    pub(in crate::mesh) fn poll_read(
        &self,
        context: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let session = &mut *self.tunnel.session.lock();
        let state = session.stream(self.id);
        if !state.received.is_empty() {
            self.record_activity();
            session.read(self.id, buffer);
        } else if !state.has_ended {
            if state.reset.is_some() {
                return Poll::Ready(Err(session.reset_error()));
            }
            state.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for data, and passes its start to `inspect` without consuming it. The slice is empty at EOF.
    pub(in crate::mesh) async fn peek<T>(&self, inspect: impl FnOnce(&[u8]) -> T) -> io::Result<T> {
        let is_readable = |state: &StreamState| !state.received.is_empty() || state.has_ended;
        self.wait_until(|state| is_readable(state) || state.reset.is_some()).await;
        let mut session = self.tunnel.session.lock();
        let state = session.stream(self.id);
        if is_readable(state) { Ok(inspect(state.received.front())) } else { Err(session.reset_error()) }
    }

    pub(in crate::mesh) fn poll_write(
        &mut self,
        context: &Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let session = &mut *self.tunnel.session.lock();
        match session.stream(self.id).reset {
            None => {}
            // As with TCP, the first write after the peer's close succeeds. It is often a goodbye of the protocol.
            Some(Reason::NO_ERROR) if !self.has_written_after_close => self.has_written_after_close = true,
            Some(Reason::NO_ERROR) => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            Some(_) => return Poll::Ready(Err(session.reset_error())),
        }
        self.record_activity();
        session.expect_data(self.id);
        session.wake_driver();
        let mut written = 0;
        for slice in slices {
            let mut rest = &**slice;
            while !rest.is_empty() {
                let count = session.http2.send_prioritized_data(self.id, rest);
                if count == 0 {
                    session.stream(self.id).writer = Some(context.waker().clone());
                    return if written == 0 { Poll::Pending } else { Poll::Ready(Ok(written)) };
                }
                written += count;
                rest = &rest[count..];
            }
        }
        Poll::Ready(Ok(written))
    }

    /// Waits while the tunnel is crowded, if the caller has many bytes `available` to write. Returns how many to read.
    pub(crate) fn poll_send_turn(
        &self,
        context: &Context<'_>,
        available: impl FnOnce() -> usize,
    ) -> Poll<usize> {
        let session = &mut *self.tunnel.session.lock();
        if session.stream(self.id).reset.is_some() {
            return Poll::Ready(usize::MAX);
        }
        if let Some(max_bytes) = session.http2.take_send_turn(self.id, available) {
            return Poll::Ready(max_bytes);
        }
        session.stream(self.id).writer = Some(context.waker().clone());
        Poll::Pending
    }

    pub(in crate::mesh) fn shutdown_write(&self) {
        let mut session = self.tunnel.session.lock();
        session.http2.send_data(self.id, &[], true);
        session.wake_driver();
    }

    pub(in crate::mesh) fn reset_on_drop(&mut self) {
        self.close_reason = Reason::CANCEL;
    }

    pub(crate) fn set_multiplexed(&self) {
        self.tunnel.session.lock().stream(self.id).window.set_multiplexed();
    }

    /// Returns the tunnel's socket, which other streams use too.
    pub(crate) fn socket(&self) -> &AsyncTcpStream {
        &self.tunnel.socket
    }

    /// Discards the received data and fails all further I/O. The peer gets a reset on drop.
    pub(crate) fn abort(&self) {
        self.tunnel.session.lock().stream(self.id).abort();
    }

    pub(in crate::mesh) fn liveness(&self) -> &Liveness {
        &self.tunnel.liveness
    }

    pub(in crate::mesh) fn is_tunnel_retired(&self) -> bool {
        self.tunnel.session.lock().http2.is_draining()
    }

    pub(crate) fn has_unread_data(&self) -> bool {
        !self.tunnel.session.lock().stream(self.id).received.is_empty()
    }

    pub(crate) fn is_writable(&self) -> bool {
        self.tunnel.session.lock().stream(self.id).writer.is_none()
    }

    /// Returns `true` if the peer can no longer receive anything.
    pub(crate) fn is_reset(&self) -> bool {
        self.tunnel.session.lock().stream(self.id).reset.is_some()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.tunnel.session.lock().stream(self.id).has_failed()
    }

    pub(crate) async fn wait_for_peer_close(&self) {
        self.wait_until(|state| state.has_ended || state.reset.is_some()).await;
    }

    pub(crate) async fn wait_for_error(&self) {
        self.wait_until(StreamState::has_failed).await;
    }

    /// Health checks never stop, so they must not end the rest.
    fn record_activity(&self) {
        if !self.is_health_check {
            housekeeping::record_activity();
        }
    }

    async fn wait_until(&self, condition: impl Fn(&StreamState) -> bool) {
        poll_fn(|context| {
            let mut session = self.tunnel.session.lock();
            let state = session.stream(self.id);
            if condition(state) {
                return Poll::Ready(());
            }
            state.reader = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

impl Drop for TunnelStream {
    fn drop(&mut self) {
        self.record_activity();
        let mut session = self.tunnel.session.lock();
        let reason = session.stream(self.id).reset.unwrap_or(self.close_reason);
        if reason == Reason::NO_ERROR {
            session.http2.send_data(self.id, &[], true);
        }
        if self.is_health_check {
            session.finish_health_check(self.id);
        }
        session.release(self.id, reason);
    }
}
