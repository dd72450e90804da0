//! Scripted HTTP/1 backends. A closure handles each connection.

use std::{
    future::Future,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use socket2::SockRef;
use testkit::free_port;
use tokio::{
    io::{AsyncWriteExt, BufReader},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    task::JoinSet,
};
use tokio_util::task::AbortOnDropHandle;

use super::wire::{HttpMessage, read_body, read_head};

/// A mock backend on a free port. It stops when dropped.
pub(crate) struct MockBackend {
    pub(crate) address: SocketAddr,
    stats: Arc<BackendStats>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Default)]
struct BackendStats {
    connections: AtomicUsize,
    requests: Mutex<Vec<HttpMessage>>,
}

/// A connection accepted by a [`MockBackend`].
pub(crate) struct BackendConnection {
    pub(crate) reader: BufReader<OwnedReadHalf>,
    pub(crate) writer: OwnedWriteHalf,
    stats: Arc<BackendStats>,
    is_counted: bool,
}

impl MockBackend {
    /// Starts a backend that runs `handler` for every connection. Connections that send no request, such as
    /// the sidecar's health checks, are not counted.
    pub(crate) async fn start<V: Future<Output = ()> + Send + 'static>(
        handler: impl Fn(BackendConnection) -> V + Send + 'static,
    ) -> Self {
        // The kernel would give an ephemeral port to another test's server once this one has stopped.
        Self::from_listener(TcpListener::bind(("127.0.0.1", free_port())).await.unwrap(), handler)
    }

    pub(crate) fn from_listener<V: Future<Output = ()> + Send + 'static>(
        listener: TcpListener,
        handler: impl Fn(BackendConnection) -> V + Send + 'static,
    ) -> Self {
        let address = listener.local_addr().unwrap();
        let stats = Arc::<BackendStats>::default();
        let shared = Arc::clone(&stats);
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                connections.spawn(handler(BackendConnection::new(stream, Arc::clone(&shared))));
            }
        });
        Self { address, stats, _task: AbortOnDropHandle::new(task) }
    }

    /// Starts a backend that answers every request with the raw bytes of `response`.
    pub(crate) async fn returning(response: impl Into<Vec<u8>>) -> Self {
        let response: Arc<[u8]> = response.into().into();
        Self::start(move |mut conn| {
            let response = Arc::clone(&response);
            async move {
                while conn.read_request().await.is_some() {
                    conn.send(&response).await;
                }
            }
        })
        .await
    }

    /// Starts a backend that answers every request with 200 and `name` as the body.
    pub(crate) async fn named(name: &str) -> Self {
        let length = name.len();
        Self::returning(format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{name}")).await
    }

    /// Returns the requests received so far.
    pub(crate) fn requests(&self) -> Vec<HttpMessage> {
        self.stats.requests.lock().unwrap().clone()
    }

    /// Returns the number of connections that carried at least one request.
    pub(crate) fn connections(&self) -> usize {
        self.stats.connections.load(Ordering::Relaxed)
    }
}

impl BackendConnection {
    fn new(stream: TcpStream, stats: Arc<BackendStats>) -> Self {
        stream.set_nodelay(true).unwrap();
        let (reader, writer) = stream.into_split();
        Self { reader: BufReader::new(reader), writer, stats, is_counted: false }
    }

    /// Reads the next request, including its body. Returns `None` if the connection closes.
    pub(crate) async fn read_request(&mut self) -> Option<HttpMessage> {
        let mut request = self.read_request_head().await?;
        let index = self.stats.requests.lock().unwrap().len() - 1;
        read_body(&mut self.reader, &mut request).await.ok()?;
        self.stats.requests.lock().unwrap()[index] = request.clone();
        Some(request)
    }

    /// Reads only the head of the next request.
    pub(crate) async fn read_request_head(&mut self) -> Option<HttpMessage> {
        let request = read_head(&mut self.reader).await.ok()?;
        if !std::mem::replace(&mut self.is_counted, true) {
            self.stats.connections.fetch_add(1, Ordering::Relaxed);
        }
        self.stats.requests.lock().unwrap().push(request.clone());
        Some(request)
    }

    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        // Ignore write errors: the client side of the test decides whether a disconnect is a failure.
        let _ = self.writer.write_all(bytes.as_ref()).await;
    }

    /// Aborts the connection with a TCP reset.
    pub(crate) fn reset(self) {
        let stream = self.reader.into_inner().reunite(self.writer).unwrap();
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    }
}
