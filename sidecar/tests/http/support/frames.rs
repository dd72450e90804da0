//! Backends in HTTP/2, frame by frame: for what a good library does not do.

use std::{
    future::Future,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};
use tokio_util::task::AbortOnDropHandle;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACK: u8 = 1;

/// A reason of RST_STREAM for streams that may have been processed.
pub(crate) const INTERNAL_ERROR: u32 = 2;
/// Reasons of RST_STREAM for streams that were not processed.
pub(crate) const REFUSED_STREAM: u32 = 7;
pub(crate) const HTTP_1_1_REQUIRED: u32 = 13;

/// A server on a free port, until it is dropped. It says so where it is asked in HTTP/1.1.
pub(crate) struct FrameBackend {
    pub(crate) address: SocketAddr,
    connections: Arc<AtomicUsize>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    flags: u8,
    pub(crate) stream: u32,
    pub(crate) payload: Vec<u8>,
}

impl Frame {
    /// The next one, whatever it is; none when the connection ends.
    pub(crate) async fn read(stream: &mut TcpStream) -> Option<Self> {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.ok()?;
        let [a, b, c, kind, flags, stream_id @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        stream.read_exact(&mut payload).await.ok()?;
        Some(Self { kind, flags, stream: u32::from_be_bytes(stream_id), payload })
    }

    /// The head of a GET.
    pub(crate) fn is_get(&self) -> bool {
        self.kind == HEADERS && self.payload.first() == Some(&0x82)
    }

    pub(crate) fn is_last(&self) -> bool {
        self.kind <= HEADERS && self.flags & END_STREAM != 0
    }
}

/// One connection, whose preface was read.
pub(crate) struct Connection {
    stream: TcpStream,
    /// How many there were before.
    pub(crate) number: usize,
}

impl FrameBackend {
    /// Does the same with every connection. `window`: bytes of each body that may come unasked.
    pub(crate) async fn start<V: Future<Output = Option<()>> + Send + 'static>(
        window: u32,
        visit: impl Fn(Connection) -> V + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, connections) = (listener.local_addr().unwrap(), Arc::<AtomicUsize>::default());
        let (counted, visit) = (Arc::clone(&connections), Arc::new(visit));
        let task = tokio::spawn(async move {
            let mut visits = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_nodelay(true).unwrap();
                let (counted, visit) = (Arc::clone(&counted), Arc::clone(&visit));
                visits.spawn(async move {
                    let mut connection = Connection { stream, number: 0 };
                    let mut preface = [0; 24];
                    // Checks of the sidecar connect, and say nothing.
                    connection.stream.read_exact(&mut preface).await.ok()?;
                    if !preface.starts_with(b"PRI ") {
                        let response =
                            b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 8\r\n\r\nHTTP/1.1";
                        return connection.stream.write_all(response).await.ok();
                    }
                    connection.number = counted.fetch_add(1, Ordering::Relaxed);
                    let window = [&[0, 4][..], &window.to_be_bytes()].concat();
                    connection.send(SETTINGS, 0, 0, &window).await?;
                    visit(connection).await
                });
            }
        });
        Self { address, connections, _task: AbortOnDropHandle::new(task) }
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}

impl Connection {
    /// The next frame of a stream; none when the connection ends.
    pub(crate) async fn next(&mut self) -> Option<Frame> {
        loop {
            let frame = Frame::read(&mut self.stream).await?;
            match frame.kind {
                SETTINGS | PING if frame.flags & ACK == 0 => {
                    let payload = if frame.kind == PING { &frame.payload[..] } else { &[] };
                    self.send(frame.kind, ACK, 0, payload).await?;
                }
                DATA | HEADERS => return Some(frame),
                _ => {}
            }
        }
    }

    async fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Option<()> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
        self.stream.write_all(&[&head, payload].concat()).await.ok()
    }

    /// So many at once.
    pub(crate) async fn ping(&mut self, count: usize) -> Option<()> {
        self.stream.write_all(&b"\x00\x00\x08\x06\x00\x00\x00\x00\x0012345678".repeat(count)).await.ok()
    }

    /// 200, without a body.
    pub(crate) async fn respond(&mut self, stream: u32) -> Option<()> {
        self.send(HEADERS, END_HEADERS | END_STREAM, stream, &[0x88]).await
    }

    /// 103, without a hint.
    pub(crate) async fn hint(&mut self, stream: u32) -> Option<()> {
        self.send(HEADERS, END_HEADERS, stream, b"\x08\x03103").await
    }

    /// 200, and a body that goes on.
    pub(crate) async fn begin(&mut self, stream: u32, data: &[u8]) -> Option<()> {
        self.send(HEADERS, END_HEADERS, stream, &[0x88]).await?;
        self.send(DATA, 0, stream, data).await
    }

    /// Ends a body with this many frames of one byte.
    pub(crate) async fn send_bytewise(&mut self, stream: u32, count: usize) -> Option<()> {
        let frame = [&[0, 0, 1, DATA, 0], &stream.to_be_bytes()[..], b"x"].concat();
        self.stream.write_all(&frame.repeat(count)).await.ok()?;
        self.send(DATA, END_STREAM, stream, &[]).await
    }

    /// A response without a status: a stream that breaks the rules.
    pub(crate) async fn lie(&mut self, stream: u32) -> Option<()> {
        self.send(HEADERS, END_HEADERS | END_STREAM, stream, &[0x90]).await
    }

    pub(crate) async fn refuse(&mut self, stream: u32, reason: u32) -> Option<()> {
        self.send(RST_STREAM, 0, stream, &reason.to_be_bytes()).await
    }

    /// Leave to send so many bytes more of a body; stream 0 is all of them.
    pub(crate) async fn allow(&mut self, stream: u32, bytes: usize) -> Option<()> {
        let bytes = u32::try_from(bytes).unwrap();
        if bytes == 0 { Some(()) } else { self.send(WINDOW_UPDATE, 0, stream, &bytes.to_be_bytes()).await }
    }

    /// Takes no streams above this one, and those above that are here already are not processed.
    pub(crate) async fn go_away(&mut self, last: u32) -> Option<()> {
        self.send(GOAWAY, 0, 0, &[last.to_be_bytes(), [0; 4]].concat()).await
    }
}
