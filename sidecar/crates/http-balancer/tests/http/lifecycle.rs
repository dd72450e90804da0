//! Listener lifecycle tests: startup, backpressure and draining.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use sidecar_core::balance::{BackendSet, ListenerStatus};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::Notify,
    time::{interval, timeout},
};

use crate::support::{
    MockBackend, TestSidecar, TestSite,
    frames::{Frame, HEADERS},
    h2::{H2Client, collect_body, get},
    wait_until, with_step_timeout,
};

const BODY_SIZE: usize = 64 << 20;

/// Starts a backend that holds each response until the returned [`Notify`] is signaled.
async fn gated_backend() -> (MockBackend, Arc<Notify>) {
    let release = Arc::new(Notify::new());
    let shared = Arc::clone(&release);
    let backend = MockBackend::start(move |mut conn| {
        let shared = Arc::clone(&shared);
        async move {
            while conn.read_request().await.is_some() {
                shared.notified().await;
                conn.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await;
            }
        }
    })
    .await;
    (backend, release)
}

#[tokio::test]
async fn drain_finishes_inflight_and_stops_accepting() {
    let (backend, release) = gated_backend().await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let address = sidecar.address();
    let mut busy = sidecar.client().await;
    let mut idle = sidecar.client().await;
    idle.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    release.notify_one();
    assert_eq!(idle.receive().await.unwrap().text(), "ok");
    busy.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    wait_until("the request reaches the backend", || backend.requests().len() == 2).await;
    let (listener, _rest) = sidecar.into_parts();
    let drain = tokio::spawn(listener.drain(Duration::from_secs(30)));
    with_step_timeout("the idle connection is closed", idle.is_closed()).await;
    wait_until("the port is closed", || std::net::TcpStream::connect(address).is_err()).await;
    assert!(!drain.is_finished());
    release.notify_one();
    let response = busy.receive().await.unwrap();
    assert_eq!((response.text().as_str(), response.header("connection")), ("ok", Some("close")));
    assert!(busy.is_closed().await);
    with_step_timeout("the drain", drain).await.unwrap();
}

#[tokio::test]
async fn drain_deadline_aborts_slow_request() {
    let (backend, _release) = gated_backend().await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    wait_until("the request reaches the backend", || backend.requests().len() == 1).await;
    let (listener, _rest) = sidecar.into_parts();
    with_step_timeout("the drain", listener.drain(Duration::from_millis(50))).await;
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn drain_truncation_never_ends_cleanly() {
    let backend = MockBackend::start(|mut conn| async move {
        // Health check connections carry no request.
        let Some(_) = conn.read_request().await else { return };
        conn.send("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n").await;
        std::future::pending::<()>().await;
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    client.send("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    client.receive_head().await;
    client.reader.read_exact(&mut [0; 3]).await.unwrap();
    let (listener, _rest) = sidecar.into_parts();
    with_step_timeout("the drain", listener.drain(Duration::from_millis(50))).await;
    let mut rest = Vec::new();
    let result = with_step_timeout("the connection to close", client.reader.read_to_end(&mut rest)).await;
    assert!(result.is_err(), "ended cleanly after {rest:?}");
}

#[tokio::test]
async fn counts_connections_until_closed() {
    let backend = MockBackend::named("a").await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    assert!(sidecar.listener.is_idle());
    let mut client = sidecar.client().await;
    client.get("/").await;
    assert_eq!((sidecar.listener.connections(), sidecar.listener.inflight_requests()), (1, 0));
    drop(client);
    wait_until("the connection is closed", || sidecar.listener.is_idle()).await;
}

#[tokio::test]
async fn reports_synced_once_backends_known() {
    let site = TestSite::new("primary", &[]);
    site.send_backend_set(BackendSet::default());
    let sidecar = TestSidecar::with_sites(vec![site]);
    let mut synced = sidecar.listener.synced();
    assert!(!*synced.borrow_and_update());
    assert!(sidecar.get("/").await.text().contains("site primary: backends have not been discovered yet"));
    sidecar.sites[0].set_backends(&[]);
    with_step_timeout("the first backend set", synced.wait_for(|synced| *synced)).await.unwrap();
}

/// Writes up to about `limit` bytes, stopping once a write blocks for a second. Adds the bytes written to
/// `written`.
async fn write_until_blocked(writer: &mut (impl AsyncWriteExt + Unpin), written: &AtomicUsize, limit: usize) {
    let block = vec![7; 1 << 16];
    while written.load(Ordering::Relaxed) < limit {
        match timeout(Duration::from_secs(1), writer.write(&block)).await {
            Ok(Ok(count)) => written.fetch_add(count, Ordering::Relaxed),
            Ok(Err(error)) => panic!("{error}"),
            Err(_) => return,
        };
    }
}

/// A backend that streams a large response and signals when its writes block.
struct StreamingBackend {
    backend: MockBackend,
    written: Arc<AtomicUsize>,
    blocked: Arc<Notify>,
}

impl StreamingBackend {
    async fn start() -> Self {
        let written = Arc::new(AtomicUsize::new(0));
        let blocked = Arc::new(Notify::new());
        let shared = (Arc::clone(&written), Arc::clone(&blocked));
        let backend = MockBackend::start(move |mut conn| {
            let (written, blocked) = shared.clone();
            async move {
                conn.read_request().await;
                conn.send(format!("HTTP/1.1 200 OK\r\nContent-Length: {BODY_SIZE}\r\n\r\n")).await;
                write_until_blocked(&mut conn.writer, &written, BODY_SIZE).await;
                blocked.notify_one();
                conn.send(&vec![7; BODY_SIZE - written.load(Ordering::Relaxed)]).await;
            }
        })
        .await;
        Self { backend, written, blocked }
    }

    async fn assert_stalls(&self) {
        with_step_timeout("the backend stalls", self.blocked.notified()).await;
        let written = self.written.load(Ordering::Relaxed);
        // The kernel may buffer 32 MiB on the backend connection, plus a 4 MiB send buffer on each
        // connection.
        assert!(written < BODY_SIZE / 4 * 3, "the proxy buffered {written} unread bytes");
    }
}

#[tokio::test]
async fn slow_client_backpressures_backend() {
    let streaming = StreamingBackend::start().await;
    let sidecar = TestSidecar::start(&[streaming.backend.address]).await;
    let mut client = sidecar.client().await;
    client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    streaming.assert_stalls().await;
    client.receive_head().await;
    let mut body = vec![0; BODY_SIZE];
    with_step_timeout("the response body", client.reader.read_exact(&mut body)).await.unwrap();
    assert!(body.iter().all(|byte| *byte == 7));
}

#[tokio::test]
async fn slow_http2_client_backpressures_backend() {
    let streaming = StreamingBackend::start().await;
    let sidecar = TestSidecar::start(&[streaming.backend.address]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let response = client.start_request(get("/")).await;
    streaming.assert_stalls().await;
    let body = with_step_timeout("a response", response).await.unwrap().into_body();
    let (body, _) = with_step_timeout("the response body", collect_body(body)).await.unwrap();
    assert!(body.len() == BODY_SIZE && body.iter().all(|byte| *byte == 7));
}

#[tokio::test]
async fn request_after_many_pings_survives_backpressure() {
    /// SETTINGS and WINDOW_UPDATE frames with large windows, so that only TCP backpressure limits sending.
    const LARGE_WINDOWS: &[u8] = b"\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x04\x00\xff\xff\xff\
        \x00\x00\x04\x08\x00\x00\x00\x00\x00\x00\xff\xff\xff";
    const GET_LONG: &[u8] = b"\x00\x00\x0c\x01\x05\x00\x00\x00\x01\x82\x86\x04\x05/long\x01\x01a";
    const RESET: &[u8] = b"\x00\x00\x04\x03\x00\x00\x00\x00\x01\x00\x00\x00\x08";
    const PING: [u8; 17] = *b"\x00\x00\x08\x06\x00\x00\x00\x00\x0012345678";
    const GET_ROOT: &[u8] = b"\x00\x00\x06\x01\x05\x00\x00\x00\x03\x82\x86\x84\x01\x01a";
    let streaming = StreamingBackend::start().await;
    let routes = serde_json::json!({"routes": [{"name": "long", "matches": [{"path": {"value": "/long"}}]}]});
    let sidecar =
        TestSidecar::with_config(routes, vec![TestSite::new("primary", &[streaming.backend.address])]);
    sidecar.wait_ready().await;
    let mut stream = TcpStream::connect(sidecar.address()).await.unwrap();
    let opened = Instant::now();
    stream.write_all(&[http2::PREFACE, LARGE_WINDOWS, GET_LONG].concat()).await.unwrap();
    streaming.assert_stalls().await;
    stream.write_all(RESET).await.unwrap();
    wait_until("the large response is canceled", || sidecar.listener.inflight_requests() == 0).await;
    // Trigger more PING ACKs than may be queued, behind data that the client has not read.
    stream.write_all(&[&PING.repeat(990), GET_ROOT].concat()).await.unwrap();
    // The connection's timer fires after ten seconds and would mask a missed wakeup, so wait until it has
    // passed.
    let mut tick = interval(Duration::from_millis(100));
    while opened.elapsed() < Duration::from_secs(11) {
        tick.tick().await;
    }
    let response = async {
        while !matches!(Frame::read(&mut stream).await.unwrap(), Frame { kind: HEADERS, stream_id: 3, .. }) {}
    };
    timeout(Duration::from_secs(10), response).await.expect("the next response should arrive promptly");
}

#[tokio::test]
async fn slow_backend_backpressures_client() {
    /// Large enough to exceed the 32 MiB that the kernel may buffer on each of the two connections.
    const UPLOAD_SIZE: usize = 3 * BODY_SIZE;
    let release = Arc::new(Notify::new());
    let shared = Arc::clone(&release);
    let backend = MockBackend::start(move |mut conn| {
        let shared = Arc::clone(&shared);
        async move {
            // Health check connections carry no request.
            let Some(_) = conn.read_request_head().await else { return };
            shared.notified().await;
            let mut body = vec![0; 1 << 20];
            let mut total = 0;
            while total < UPLOAD_SIZE {
                total += conn.reader.read(&mut body).await.unwrap();
            }
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await;
        }
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut stream = TcpStream::connect(sidecar.address()).await.unwrap();
    stream
        .write_all(format!("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {UPLOAD_SIZE}\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let written = AtomicUsize::new(0);
    write_until_blocked(&mut stream, &written, UPLOAD_SIZE).await;
    let stopped_at = written.load(Ordering::Relaxed);
    assert!(stopped_at < UPLOAD_SIZE / 2, "the proxy buffered {stopped_at} unread bytes");
    release.notify_one();
    with_step_timeout("the rest of the upload", stream.write_all(&vec![7; UPLOAD_SIZE - stopped_at]))
        .await
        .unwrap();
    let mut response = vec![0; 64];
    let count = with_step_timeout("the response", stream.read(&mut response)).await.unwrap();
    assert!(response[..count].starts_with(b"HTTP/1.1 200 OK"));
}
