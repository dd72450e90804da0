//! An async TCP stream. Unlike tokio's, it learns about urgent data through readiness events, so that a proxy
//! does not have to query the kernel before every read. It also keeps its kernel buffers within the memory budget.

use std::{
    future::{pending, poll_fn},
    io::{self, IoSlice},
    net::{IpAddr, Shutdown, SocketAddr, TcpStream},
    os::fd::{AsFd, BorrowedFd},
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::FutureExt;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::{Errno, ioctl_fionread},
    net::{RecvFlags, SendFlags, recv, sockopt},
};
use sidecar_base::system::readiness;
use socket2::Socket;
use tokio::io::{
    AsyncRead, AsyncWrite, Interest, ReadBuf, Ready,
    unix::{AsyncFd, AsyncFdReadyGuard},
};

use super::{
    buffer::{Buffer, SMALL_BUFFER_SIZE},
    options,
    socket_buffers::{GROWN_SOCKETS, SocketBuffers},
};

/// A TCP connection registered with the runtime of its thread.
#[derive(derive_more::Debug)]
#[debug("{:?}", socket.get_ref())]
pub struct AsyncTcpStream {
    socket: AsyncFd<Arc<TcpStream>>,
    buffers: Arc<SocketBuffers>,
    /// Set if data may have arrived since the last readiness event. The readiness flags then cannot rule out
    /// urgent (out-of-band) data.
    readiness_may_be_stale: AtomicBool,
    /// Whether `SO_LINGER` has to be cleared before an orderly close.
    resets_if_killed: AtomicBool,
}

/// Observes the send queue of a socket that another task owns.
#[derive(Debug, Default)]
pub struct SendQueueProbe(Weak<TcpStream>);

impl SendQueueProbe {
    /// Returns the number of written bytes that the peer has not acknowledged.
    pub fn unacked_bytes(&self) -> usize {
        self.0.upgrade().and_then(|socket| options::unacked_bytes(socket).ok()).unwrap_or(0)
    }
}

impl AsyncTcpStream {
    /// Registers a non-blocking socket with the current runtime.
    pub fn from_std(socket: TcpStream) -> io::Result<Self> {
        Ok(Self {
            socket: readiness::register_connection(socket)?,
            buffers: SocketBuffers::new(&GROWN_SOCKETS),
            readiness_may_be_stale: AtomicBool::new(false),
            resets_if_killed: AtomicBool::new(false),
        })
    }

    /// Starts connecting a non-blocking socket.
    pub(super) fn start_connect(socket: &Socket, address: SocketAddr) -> io::Result<()> {
        match rustix::net::connect(socket, &address) {
            Ok(()) | Err(Errno::INPROGRESS) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits for the connection attempt to complete.
    pub(super) async fn finish_connect(socket: Socket) -> io::Result<Self> {
        let tcp = Self::from_std(socket.into())?;
        let is_closed = poll_fn(|context| {
            let ready = ready!(tcp.socket.poll_write_ready(context))?.ready();
            Poll::Ready(io::Result::Ok(ready.is_write_closed()))
        });
        // A failed connect marks the socket as closed, so query the socket error only in that case. This
        // saves a system call.
        let error = if is_closed.await? { tcp.socket.get_ref().take_error()? } else { None };
        error.map_or(Ok(tcp), Err)
    }

    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().peer_addr()
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.get_ref().local_addr()
    }

    /// Returns the address that the client connected to before a kernel rule redirected the connection.
    pub fn original_destination(&self) -> io::Result<SocketAddr> {
        Ok(match self.local_addr()?.ip().to_canonical() {
            IpAddr::V4(_) => sockopt::ip_original_dst(self)?.into(),
            IpAddr::V6(_) => sockopt::ipv6_original_dst(self)?.into(),
        })
    }

    /// Makes closing the socket send a reset.
    pub(crate) fn reset_on_close(&self) {
        if !self.resets_if_killed.swap(false, Ordering::Relaxed) {
            self.set_linger(Some(Duration::ZERO));
        }
    }

    /// Makes the kernel send a reset if the process ends before it has shut down or dropped the socket.
    pub fn reset_if_killed(&self) {
        if !self.resets_if_killed.swap(true, Ordering::Relaxed) {
            self.set_linger(Some(Duration::ZERO));
        }
    }

    fn prepare_orderly_close(&self) {
        if self.resets_if_killed.swap(false, Ordering::Relaxed) {
            self.set_linger(None);
        }
    }

    fn set_linger(&self, linger: Option<Duration>) {
        if let Err(error) = sockopt::set_socket_linger(self, linger) {
            tracing::debug!(%error, "failed to set SO_LINGER");
        }
    }

    /// Resets the connection now, from any thread. Unread data is discarded, and all further I/O fails.
    pub(crate) fn abort(&self) {
        if rustix::net::connect_unspec(self).is_err() {
            // This fails only if the connection has already ended.
            let _ = self.socket.get_ref().shutdown(Shutdown::Both);
        }
    }

    /// Returns `true` if the peer had closed its socket before any of the last `count` written bytes arrived.
    pub fn was_closed_before(&self, count: u64) -> bool {
        // The error is EPIPE only if the reset followed a FIN, which acknowledges everything that came before it.
        sockopt::socket_error(self) == Ok(Err(Errno::PIPE))
            && options::unacked_bytes(self).is_ok_and(|unacked| unacked as u64 >= count)
    }

    pub fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_read_ready(context).map_ok(drop)
    }

    pub fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_write_ready(context).map_ok(drop)
    }

    /// Performs one read once the socket is readable. The `buffer` callback is not called before then.
    pub fn poll_read_into<'a>(
        &self,
        context: &mut Context<'_>,
        buffer: impl FnOnce() -> &'a mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut ready = ready!(self.socket.poll_read_ready(context))?;
        let buffer = buffer();
        let length = buffer.len();
        loop {
            // Unlike `read`, `recv` does not pass through the kernel's file layer and its permission checks.
            let receive = || Ok(recv(self, &mut *buffer, RecvFlags::empty())?.0);
            if let Ok(read) = ready.try_io(|socket| self.buffers.read(socket.get_ref(), length, receive)) {
                let count = read?;
                let is_full = count == length;
                self.readiness_may_be_stale.store(is_full, Ordering::Relaxed);
                // A short read means that the socket has no more data, so clear its readiness. The exception
                // is a read that stopped early at an urgent byte.
                if 0 < count && !is_full && !self.has_urgent_data() {
                    ready.clear_ready();
                }
                return Poll::Ready(Ok(count));
            }
            self.readiness_may_be_stale.store(false, Ordering::Relaxed);
            ready = ready!(self.socket.poll_read_ready(context))?;
        }
    }

    /// Waits for data or EOF, and passes the unread bytes to `inspect`. A reset is also left for the next read.
    pub(crate) async fn peek<T>(&self, inspect: impl Fn(&[u8]) -> T) -> io::Result<T> {
        loop {
            poll_fn(|context| self.poll_read_ready(context)).await?;
            // Even a peek would consume the socket's error, and the next read would then report an orderly end.
            if self.has_pending_error() && ioctl_fionread(self)? == 0 {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            let mut buffer = Buffer::acquire(SMALL_BUFFER_SIZE);
            match self.try_read_with(|| Ok(recv(self, buffer.spare_mut(), RecvFlags::PEEK)?.0)) {
                Ok(count) => return Ok(inspect(&buffer.spare_mut()[..count])),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns `true` if the runtime currently considers the socket readable.
    pub fn is_readable(&self) -> bool {
        self.socket.try_io(Interest::READABLE, |_| Ok(())).is_ok()
    }

    /// Returns the number of received bytes that wait in the kernel, or 0 if the socket has failed.
    pub fn unread_bytes(&self) -> usize {
        ioctl_fionread(self).unwrap_or(0) as usize
    }

    /// Returns `true` if the runtime currently considers the socket writable.
    pub fn is_writable(&self) -> bool {
        self.socket.try_io(Interest::WRITABLE, |_| Ok(())).is_ok()
    }

    /// Waits until the peer closes its write side or the connection fails. Neither is detected while an
    /// urgent byte is unread.
    pub async fn wait_for_peer_close(&self) {
        // `PRIORITY` readiness is signaled not only for urgent data, but also when the peer closes its write
        // side.
        if let Ok(guard) = self.socket.ready(Interest::PRIORITY).await
            && !guard.ready().is_read_closed()
        {
            pending().await
        }
    }

    pub(crate) fn has_pending_error(&self) -> bool {
        self.socket.try_io(Interest::ERROR, |_| Ok(())).is_ok()
    }

    /// Waits until the connection fails.
    pub async fn wait_for_error(&self) {
        // This only fails if the runtime is gone, and then there is nothing to wait for.
        let _ = self.socket.ready(Interest::ERROR).await;
    }

    /// Calls `read` if the runtime considers the socket readable. If it returns `WouldBlock`, the readiness
    /// is cleared.
    pub fn try_read_with<R>(&self, read: impl FnOnce() -> io::Result<R>) -> io::Result<R> {
        let read = self.socket.try_io(Interest::READABLE, |_| read());
        self.readiness_may_be_stale.fetch_or(read.is_ok(), Ordering::Relaxed);
        read
    }

    /// Calls `splice`, which takes bytes from the socket, and sizes the receive buffer for them.
    pub fn track_splice(&self, splice: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        self.buffers.read(self.socket.get_ref(), usize::MAX, splice)
    }

    /// Like [`Self::try_read_with`], for a `write` that returns the number of bytes written.
    pub fn try_write_with(&self, write: impl FnOnce() -> io::Result<usize>) -> io::Result<usize> {
        self.socket.try_io(Interest::WRITABLE, |socket| self.buffers.write(socket, usize::MAX, write))
    }

    pub(crate) fn send_queue_probe(&self) -> SendQueueProbe {
        SendQueueProbe(Arc::downgrade(self.socket.get_ref()))
    }

    pub(crate) fn start_with_receive_buffer(&self, size: usize) {
        self.buffers.start_with_size(self.socket.get_ref(), size);
    }

    /// See [`Socket::set_multiplexed`](crate::Socket::set_multiplexed).
    pub(crate) fn set_multiplexed(&self) {
        self.buffers.set_multiplexed();
    }

    /// Limits the bytes that wait in the kernel, and thereby the delay of the next write.
    pub(crate) fn set_max_unsent(&self, bytes: usize) {
        self.buffers.set_max_unsent(self.socket.get_ref(), bytes);
    }

    /// Ready once the unsent bytes are below their limit. A write cannot tell, because it succeeds as long as it
    /// fits into the last segment.
    pub(crate) fn poll_below_unsent_limit(&self, context: &mut Context<'_>) -> Poll<()> {
        while let Ok(mut ready) = ready!(self.socket.poll_write_ready(context))
            && poll(&mut [PollFd::new(self, PollFlags::OUT)], Some(&Timespec::default())) == Ok(0)
        {
            ready.clear_ready();
        }
        Poll::Ready(())
    }

    /// Writes without waiting, and lets the kernel hold the bytes back to share a packet with the next write. That
    /// write must follow immediately.
    pub fn try_write_before_more(&self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write_with(|| Ok(rustix::net::send(self, bytes, SendFlags::NOSIGNAL | SendFlags::MORE)?))
    }

    /// Sends a partial segment that the kernel holds back for more data. `sendfile` leaves one when it would block, and
    /// that alone can keep the socket unwritable until a timer fires after 200 ms.
    pub fn push(&self) -> io::Result<()> {
        self.socket.get_ref().set_nodelay(true)
    }

    /// Returns `true` if the next byte is urgent data. Skips the system call if the readiness state rules
    /// that out.
    pub fn is_at_urgent_mark(&self) -> bool {
        (self.readiness_may_be_stale.load(Ordering::Relaxed) || self.has_urgent_data())
            && options::is_at_urgent_mark(self)
    }

    /// Returns `true` if the runtime has seen an unread urgent byte, which need not be the next byte.
    pub fn has_urgent_data(&self) -> bool {
        self.urgent_readiness().is_some()
    }

    /// Clears the urgent readiness after the urgent byte has been read.
    pub fn clear_urgent_readiness(&self) {
        if let Some(mut guard) = self.urgent_readiness() {
            guard.clear_ready_matching(Ready::PRIORITY);
        }
    }

    fn urgent_readiness(&self) -> Option<AsyncFdReadyGuard<'_, Arc<TcpStream>>> {
        // Return early if there is no `PRIORITY` readiness. `try_io` is cheaper than `ready` because it takes
        // no lock. A positive result must be confirmed below, because EOF also signals `PRIORITY`.
        self.socket.try_io(Interest::PRIORITY, |_| Ok(())).ok()?;
        let guard = self.socket.ready(Interest::PRIORITY).now_or_never()?.ok()?;
        guard.ready().is_priority().then_some(guard)
    }

    pub(crate) fn poll_send(&self, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_with(context, bytes.len(), |socket| {
            Ok(rustix::net::send(socket, bytes, SendFlags::NOSIGNAL)?)
        })
    }

    pub(crate) fn poll_send_vectored(
        &self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // TLS writes most messages as a single slice, and `send` is cheaper than `writev`.
        if let [slice] = slices {
            return self.poll_send(context, slice);
        }
        let length = slices.iter().map(|slice| slice.len()).sum();
        self.poll_write_with(context, length, |socket| Ok(rustix::io::writev(socket, slices)?))
    }

    pub(crate) fn shutdown_write(&self) -> io::Result<()> {
        self.prepare_orderly_close();
        match self.socket.get_ref().shutdown(Shutdown::Write) {
            // The connection is already closed.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(()),
            result => result,
        }
    }

    /// Calls `write` once the socket is writable, and again whenever it would block.
    fn poll_write_with(
        &self,
        context: &mut Context<'_>,
        length: usize,
        mut write: impl FnMut(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.socket.poll_write_ready(context))?;
            let socket = self.socket.get_ref();
            if let Ok(written) = ready.try_io(|_| self.buffers.write(socket, length, || write(socket))) {
                // A short write means that the buffer is full, so skip the call that would return
                // `WouldBlock`.
                if matches!(written, Ok(count) if 0 < count && count < length) {
                    ready.clear_ready();
                }
                return Poll::Ready(written);
            }
        }
    }
}

impl Drop for AsyncTcpStream {
    fn drop(&mut self) {
        self.prepare_orderly_close();
    }
}

impl AsyncRead for AsyncTcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let count = ready!(self.poll_read_into(context, || buffer.initialize_unfilled()))?;
        buffer.advance(count);
        Poll::Ready(Ok(()))
    }
}

/// Implements [`AsyncWrite`] for [`AsyncTcpStream`], or for a type that shares one in the field `$socket`.
macro_rules! impl_tcp_write {
    ($kind:ty $(, $socket:ident)?) => {
        impl AsyncWrite for $kind {
            fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
                self$(.$socket)?.poll_send(context, bytes)
            }

            fn poll_write_vectored(
                self: Pin<&mut Self>,
                context: &mut Context<'_>,
                slices: &[IoSlice<'_>],
            ) -> Poll<io::Result<usize>> {
                self$(.$socket)?.poll_send_vectored(context, slices)
            }

            fn is_write_vectored(&self) -> bool {
                true
            }

            fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(Ok(()))
            }

            fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
                Poll::Ready(self$(.$socket)?.shutdown_write())
            }
        }
    };
}
pub(crate) use impl_tcp_write;

impl_tcp_write!(AsyncTcpStream);

impl AsFd for AsyncTcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.get_ref().as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, net::TcpListener, time::Duration};

    use socket2::SockRef;
    use tokio::{io::AsyncReadExt, time::timeout};

    use super::*;

    fn connected_pair() -> (TcpStream, AsyncTcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (receiver, _) = listener.accept().unwrap();
        receiver.set_nonblocking(true).unwrap();
        (sender, AsyncTcpStream::from_std(receiver).unwrap())
    }

    async fn wait_readable(tcp: &AsyncTcpStream) {
        let ready = poll_fn(|context| tcp.poll_read_ready(context));
        timeout(Duration::from_secs(20), ready).await.expect("the socket should become readable").unwrap();
    }

    #[tokio::test]
    async fn knows_whether_peer_can_have_read_last_write() {
        for (closes_first, reads) in [(true, false), (false, false), (false, true)] {
            let (peer, mut socket) = connected_pair();
            let peer = (!closes_first).then_some(peer);
            tokio::io::AsyncWriteExt::write_all(&mut socket, b"POST").await.unwrap();
            if let Some(mut peer) = peer.filter(|_| reads) {
                io::Read::read_exact(&mut peer, &mut [0; 4]).unwrap();
            }
            assert!(socket.read_u8().await.is_err());
            assert_eq!(socket.was_closed_before(4), closes_first, "reads: {reads}");
        }
    }

    #[tokio::test]
    async fn detects_urgent_byte_regardless_of_timing() {
        // A read stops at the urgent byte, whether or not the buffer has space left.
        for (send_early, buffer_len) in [(false, 4), (false, 5), (true, 4), (true, 5)] {
            let (mut sender, mut receiver) = connected_pair();
            sender.write_all(b"1234").unwrap();
            let send = || SockRef::from(&sender).send_out_of_band(b"!").unwrap();
            if send_early {
                send();
            }
            wait_readable(&receiver).await;
            assert!(!receiver.is_at_urgent_mark());
            if !send_early {
                send();
            }
            let mut bytes = vec![0; buffer_len];
            assert_eq!(receiver.read(&mut bytes).now_or_never().unwrap().unwrap(), 4);
            wait_readable(&receiver).await;
            assert!(receiver.is_at_urgent_mark(), "sent early: {send_early}, buffer of {buffer_len} bytes");
        }
    }

    #[tokio::test]
    async fn clears_urgent_readiness_after_read() {
        let (sender, mut receiver) = connected_pair();
        SockRef::from(&receiver).set_out_of_band_inline(true).unwrap();
        SockRef::from(&sender).send_out_of_band(b"!").unwrap();
        wait_readable(&receiver).await;
        assert!(receiver.has_urgent_data());
        assert_eq!(receiver.read_u8().await.unwrap(), b'!');
        receiver.clear_urgent_readiness();
        assert!(!receiver.has_urgent_data());
    }
}
