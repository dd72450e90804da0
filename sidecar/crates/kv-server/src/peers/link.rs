//! Moves bytes between the node and one peer connection. Reading and writing proceed independently.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::{Pin, pin},
    rc::Rc,
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use gossip::ConnectionId;
use sidecar_net::tls::ClientAuthorization;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, WriteHalf, split},
    sync::Notify,
    task::unconstrained,
    time::timeout,
};

use super::PeerManager;

const READ_BUFFER_SIZE: usize = 8 * 1024;

/// Reading more than this of one frame takes a permit. A batch of small values stays below it.
const LARGE_FRAME_BYTES: usize = 72 * 1024;

/// Frames share a write up to this size, that of a TLS record.
const MAX_JOINED_BYTES: usize = 16 * 1024;

/// A peer that blocks a write for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// A bidirectional byte stream.
pub(crate) trait Duplex: AsyncRead + AsyncWrite {}
impl<T: AsyncRead + AsyncWrite> Duplex for T {}

/// An authenticated connection with a peer.
pub(crate) struct PeerStream {
    pub(super) io: Pin<Box<dyn Duplex>>,
    pub(super) authorization: Rc<ClientAuthorization>,
}

type Output = WriteHalf<Pin<Box<dyn Duplex>>>;

/// The send queue of a peer connection.
#[derive(Default)]
pub(super) struct PeerLink {
    queue: RefCell<VecDeque<Vec<u8>>>,
    /// How much of the first chunk in the queue has been written.
    written_bytes: Cell<usize>,
    /// Whether a chunk has left the queue since the node was last told.
    has_progressed: Cell<bool>,
    /// The stream, and the waker of the task that serves it.
    output: RefCell<Option<(Output, Waker)>>,
    /// Bytes that are queued or currently being written to the socket.
    unsent_bytes: Cell<usize>,
    closing: Cell<bool>,
    wakeup: Notify,
}

impl PeerLink {
    pub(super) fn send(&self, bytes: Vec<u8>) {
        self.unsent_bytes.set(self.unsent_bytes.get() + bytes.len());
        let mut queue = self.queue.borrow_mut();
        match queue.back_mut() {
            Some(last) if last.len() + bytes.len() <= MAX_JOINED_BYTES => last.extend_from_slice(&bytes),
            _ => queue.push_back(bytes),
        }
        self.wakeup.notify_one();
    }

    /// Like [`Self::send`], but writes as much as the socket takes before it returns.
    pub(super) fn send_now(&self, bytes: Vec<u8>) {
        self.send(bytes);
        let Some(waker) = self.output.borrow().as_ref().map(|(_, waker)| waker.clone()) else { return };
        let mut write = pin!(unconstrained(poll_fn(|context| {
            // The link's task runs into any error again.
            while !self.queue.borrow().is_empty() && ready!(self.poll_write_chunk(context)).is_ok() {}
            Poll::Ready(())
        })));
        if write.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
            waker.wake();
        }
    }

    /// Closes the connection once the queue is empty.
    pub(super) fn close(&self) {
        self.closing.set(true);
        self.wakeup.notify_one();
    }

    fn poll_write_chunk(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut queue = self.queue.borrow_mut();
        let mut output = self.output.borrow_mut();
        let Some((chunk, (output, _))) = queue.front().zip(output.as_mut()) else {
            return Poll::Ready(Ok(()));
        };
        while self.written_bytes.get() < chunk.len() {
            match ready!(Pin::new(&mut *output).poll_write(context, &chunk[self.written_bytes.get()..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written_bytes.update(|written| written + count),
            }
        }
        ready!(Pin::new(output).poll_flush(context))?;
        self.unsent_bytes.update(|unsent| unsent - self.written_bytes.take());
        self.has_progressed.set(true);
        queue.pop_front();
        Poll::Ready(Ok(()))
    }
}

/// Transfers bytes until either side closes the connection, or the peer is no longer trusted.
pub(super) async fn serve(peers: &Rc<PeerManager>, id: ConnectionId, link: &PeerLink, stream: PeerStream) {
    let PeerStream { io, authorization: admission } = stream;
    let _admitted =
        poll_fn(|context| Poll::Ready(peers.authorized_connections.register(&admission, context.waker())))
            .await;
    let revoked = poll_fn(|_| if admission.must_close() { Poll::Ready(()) } else { Poll::Pending });
    let (mut input, output) = split(io);
    link.output.replace(Some((output, poll_fn(|context| Poll::Ready(context.waker().clone())).await)));
    let reading = async {
        let mut buffer = vec![0; READ_BUFFER_SIZE];
        let mut permit = None;
        while let Ok(count @ 1..) = input.read(&mut buffer).await {
            peers.on_received(id, &buffer[..count]);
            if peers.local_store.node().partial_frame_bytes(id) < LARGE_FRAME_BYTES {
                permit = None;
            } else if permit.is_none() {
                permit = peers.large_frame_permits.acquire().await.ok();
            }
        }
    };
    let writing = async {
        loop {
            if link.has_progressed.take() {
                peers.report_unsent_bytes(id, link.unsent_bytes.get());
            }
            if link.unsent_bytes.get() > 0 {
                timeout(WRITE_TIMEOUT, poll_fn(|context| link.poll_write_chunk(context))).await??;
            } else if link.closing.get() {
                break;
            } else {
                link.wakeup.notified().await;
            }
        }
        let Some((mut output, _)) = link.output.take() else { return Ok(()) };
        timeout(WRITE_TIMEOUT, output.shutdown()).await?
    };
    let result: io::Result<()> = tokio::select! {
        () = revoked => Ok(()),
        () = reading => Ok(()),
        result = writing => result,
    };
    link.output.take();
    if let Err(error) = result {
        tracing::debug!(%error, "peer connection failed");
    }
}
