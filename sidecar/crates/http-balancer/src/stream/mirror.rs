//! Streams a request body to its mirrors. The original request never waits: a mirror that falls too far
//! behind is aborted.

use std::{
    cell::Cell,
    io,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{mpsc, oneshot},
};

use super::BodyTap;

/// Maximum number of body bytes buffered for all mirrors of one worker.
const MAX_BUFFERED_BYTES: usize = 4 << 20;

/// Counts the bytes buffered for all mirrors of one worker.
#[derive(Debug, Default, Clone)]
pub(crate) struct MirrorBufferUsage(Rc<Cell<usize>>);

/// A message to a mirror.
enum MirrorMessage {
    Data(QueuedBytes),
    /// The body is complete.
    End,
}

/// Body bytes that count toward [`MirrorBufferUsage`] until they are dropped.
struct QueuedBytes {
    bytes: Bytes,
    reserved: usize,
    buffer_usage: MirrorBufferUsage,
}

/// Fans a request body out to its mirrors.
pub(crate) struct MirrorFanout {
    buffer_usage: MirrorBufferUsage,
    mirrors: Vec<MirrorSender>,
}

/// The sending end of the channel to one mirror.
struct MirrorSender {
    messages: mpsc::UnboundedSender<MirrorMessage>,
    body_complete_sender: oneshot::Sender<()>,
}

/// The request body, presented as a transport for one mirrored request. Data written to it is the mirror's
/// response, and is discarded.
pub(crate) struct MirroredBody {
    messages: mpsc::UnboundedReceiver<MirrorMessage>,
    current: Option<QueuedBytes>,
    eof: bool,
}

impl MirroredBody {
    /// Returns the body of a request that has none, for a response that only fills the cache.
    pub(crate) fn empty() -> Self {
        Self { messages: mpsc::unbounded_channel().1, current: None, eof: true }
    }
}

impl QueuedBytes {
    /// Wraps `bytes` and counts them toward `usage`. Returns `None` if the buffer limit would be exceeded.
    fn new(bytes: &Bytes, usage: &MirrorBufferUsage) -> Option<Self> {
        let count = bytes.len();
        let total = usage.0.get() + count;
        (total <= MAX_BUFFERED_BYTES).then(|| {
            usage.0.set(total);
            Self { bytes: bytes.clone(), reserved: count, buffer_usage: usage.clone() }
        })
    }
}

impl Drop for QueuedBytes {
    fn drop(&mut self) {
        self.buffer_usage.0.set(self.buffer_usage.0.get() - self.reserved);
    }
}

impl MirrorFanout {
    pub(crate) fn new(usage: &MirrorBufferUsage) -> Self {
        Self { buffer_usage: usage.clone(), mirrors: Vec::new() }
    }

    /// Adds a mirror. Returns its body, and a receiver that succeeds once the whole body is queued or fails
    /// if the mirror is aborted.
    pub(crate) fn add_mirror(&mut self) -> (MirroredBody, oneshot::Receiver<()>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        let (completed_tx, completed_rx) = oneshot::channel();
        self.mirrors.push(MirrorSender { messages: sender, body_complete_sender: completed_tx });
        (MirroredBody { messages: receiver, current: None, eof: false }, completed_rx)
    }
}

impl BodyTap for MirrorFanout {
    fn is_active(&self) -> bool {
        !self.mirrors.is_empty()
    }

    fn push(&mut self, bytes: &[u8]) {
        if self.mirrors.is_empty() {
            return;
        }
        let bytes = Bytes::copy_from_slice(bytes);
        // Abort mirrors that exceed the buffer limit or are no longer being read.
        self.mirrors.retain(|mirror| {
            QueuedBytes::new(&bytes, &self.buffer_usage)
                .is_some_and(|queued| mirror.messages.send(MirrorMessage::Data(queued)).is_ok())
        });
    }

    fn finish(self: Box<Self>) {
        for MirrorSender { messages, body_complete_sender: completed } in self.mirrors {
            // The mirror may already have failed.
            let _ = (messages.send(MirrorMessage::End), completed.send(()));
        }
    }
}

impl AsyncRead for MirroredBody {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if let Some(queued) = &mut self.current {
                let count = queued.bytes.len().min(buffer.remaining());
                buffer.put_slice(&queued.bytes[..count]);
                queued.bytes.advance(count);
                if queued.bytes.is_empty() {
                    self.current = None;
                }
                return Poll::Ready(Ok(()));
            }
            if self.eof {
                return Poll::Ready(Ok(()));
            }
            match ready!(self.messages.poll_recv(context)) {
                Some(MirrorMessage::Data(queued)) => self.current = Some(queued),
                Some(MirrorMessage::End) => self.eof = true,
                None => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            }
        }
    }
}

impl AsyncWrite for MirroredBody {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn aborts_slow_mirror_and_frees_buffers() {
        let usage = MirrorBufferUsage::default();
        let mut fanout = MirrorFanout::new(&usage);
        let (mut fast, fast_done) = fanout.add_mirror();
        let (mut slow, slow_done) = fanout.add_mirror();
        let mut read = vec![0; MAX_BUFFERED_BYTES / 4];
        for number in 0..5 {
            fanout.push(&vec![number; MAX_BUFFERED_BYTES / 4]);
            fast.read_exact(&mut read).await.unwrap();
            assert!(read.iter().all(|byte| *byte == number));
        }
        Box::new(fanout).finish();
        assert_eq!(fast.read(&mut read).await.unwrap(), 0);
        assert_eq!(fast.read(&mut read).await.unwrap(), 0, "EOF is repeatable");
        let error = slow.read_to_end(&mut Vec::new()).await.unwrap_err();
        assert_eq!((error.kind(), usage.0.get()), (io::ErrorKind::UnexpectedEof, 0));
        assert!(fast_done.await.is_ok() && slow_done.await.is_err());

        let mut fanout = MirrorFanout::new(&usage);
        let unread = fanout.add_mirror();
        fanout.push(b"a");
        drop((fanout, unread));
        assert_eq!(usage.0.get(), 0);
    }
}
