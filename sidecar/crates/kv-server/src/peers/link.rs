//! Moves bytes between the node and one peer connection. Reading and writing proceed independently.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::Pin,
    rc::Rc,
    task::Poll,
    time::Duration,
};

use gossip::ConnectionId;
use sidecar_net::tls::ClientAuthorization;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    sync::Notify,
    time::timeout,
};

use super::PeerManager;

const READ_BUFFER_SIZE: usize = 8 * 1024;

/// Reading more than this of one frame takes a permit. A batch of small values stays below it.
const LARGE_FRAME_BYTES: usize = 72 * 1024;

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

/// The send queue of a peer connection.
#[derive(Default)]
pub(super) struct PeerLink {
    queue: RefCell<VecDeque<Vec<u8>>>,
    /// Bytes that are queued or currently being written to the socket.
    unsent_bytes: Cell<usize>,
    closing: Cell<bool>,
    wakeup: Notify,
}

impl PeerLink {
    pub(super) fn send(&self, bytes: Vec<u8>) {
        self.unsent_bytes.set(self.unsent_bytes.get() + bytes.len());
        self.queue.borrow_mut().push_back(bytes);
        self.wakeup.notify_one();
    }

    /// Closes the connection once the queue is empty.
    pub(super) fn close(&self) {
        self.closing.set(true);
        self.wakeup.notify_one();
    }

    /// Waits for the next chunk to send. Returns `None` once the link is closed and the queue is empty.
    async fn next_chunk(&self) -> Option<Vec<u8>> {
        loop {
            if let Some(bytes) = self.queue.borrow_mut().pop_front() {
                return Some(bytes);
            }
            if self.closing.get() {
                return None;
            }
            self.wakeup.notified().await;
        }
    }
}

/// Transfers bytes until either side closes the connection, or the peer is no longer trusted.
pub(super) async fn serve(peers: &Rc<PeerManager>, id: ConnectionId, link: &PeerLink, stream: PeerStream) {
    let PeerStream { io, authorization: admission } = stream;
    let _admitted =
        poll_fn(|context| Poll::Ready(peers.authorized_connections.register(&admission, context.waker())))
            .await;
    let revoked = poll_fn(|_| if admission.must_close() { Poll::Ready(()) } else { Poll::Pending });
    let (mut input, mut output) = split(io);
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
        while let Some(bytes) = link.next_chunk().await {
            timeout(WRITE_TIMEOUT, async {
                output.write_all(&bytes).await?;
                output.flush().await
            })
            .await??;
            link.unsent_bytes.set(link.unsent_bytes.get() - bytes.len());
            peers.report_unsent_bytes(id, link.unsent_bytes.get());
        }
        timeout(WRITE_TIMEOUT, output.shutdown()).await?
    };
    let result: io::Result<()> = tokio::select! {
        () = revoked => Ok(()),
        () = reading => Ok(()),
        result = writing => result,
    };
    if let Err(error) = result {
        tracing::debug!(%error, "peer connection failed");
    }
}
