//! Tests the routing of PostgreSQL cancel requests.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    sync::mpsc,
};
use tokio_util::task::AbortOnDropHandle;

use super::server::{
    AsyncStream, CANCEL_REQUEST as REQUEST, CancelKey, MockPostgres, SSL_REQUEST, TlsFiles, login_response,
    negotiate, send_cancel, start_session,
};
use crate::support::{TcpSidecar, wait_until, with_step_timeout};

const CANCEL_FAILURES_METRIC: &str = "sidecar_tcp_failed_total{listener=\"db\",cause=\"Cancel\"";

/// Opens sessions until both servers have one. Returns all streams and one cancel key per server.
async fn open_sessions(
    connect: impl AsyncFn() -> Box<dyn AsyncStream>,
    servers: [u8; 2],
) -> (Vec<Box<dyn AsyncStream>>, [CancelKey; 2]) {
    let mut streams = Vec::new();
    let mut keys = Vec::new();
    while !servers.iter().all(|server_id| keys.iter().any(|key: &CancelKey| key[4] == *server_id)) {
        assert!(streams.len() < 50, "one server never received a connection");
        let mut stream = connect().await;
        keys.push(start_session(&mut stream).await.unwrap());
        streams.push(stream);
    }
    let key_for = |server_id| *keys.iter().find(|key| key[4] == server_id).unwrap();
    (streams, servers.map(key_for))
}

/// Asserts that each cancel request reaches only the server that owns the session, and only while the session
/// is open.
async fn assert_cancel_routing(
    sidecar: &TcpSidecar,
    connect: impl AsyncFn() -> Box<dyn AsyncStream>,
    servers: [&MockPostgres; 2],
) {
    let (streams, [a, b]) = open_sessions(&connect, *b"ab").await;
    for key in [b, a, b] {
        send_cancel(&mut connect().await, key).await;
    }
    assert_eq!((servers[0].canceled_keys(), servers[1].canceled_keys()), (vec![a], vec![b, b]));

    let mut unknown = a;
    unknown[7] ^= 0x80;
    send_cancel(&mut connect().await, unknown).await;
    wait_until("the failure is counted", || sidecar.metric(CANCEL_FAILURES_METRIC) > 0.5).await;

    drop(streams);
    wait_until("the sessions are closed", || sidecar.metric("sidecar_tcp_connections") < 0.5).await;
    send_cancel(&mut connect().await, a).await;
    wait_until("the failure is counted", || sidecar.metric(CANCEL_FAILURES_METRIC) > 1.5).await;
    assert_eq!((servers[0].canceled_keys(), servers[1].canceled_keys()), (vec![a], vec![b, b]));
}

#[tokio::test]
async fn cancel_reaches_server_of_open_session() {
    let a = MockPostgres::start(b'a', None).await;
    let b = MockPostgres::start(b'b', None).await;
    let sidecar = TcpSidecar::start(json!({"protocol": "Postgres"}), &[a.address, b.address]).await;
    let connect = async || Box::new(sidecar.connect().await) as Box<dyn AsyncStream>;
    assert_cancel_routing(&sidecar, connect, [&a, &b]).await;
}

/// libpq 17 and psycopg do this with `sslmode=prefer`.
#[tokio::test]
async fn cancel_is_routed_after_declined_tls() {
    let a = MockPostgres::start(b'a', None).await;
    let b = MockPostgres::start(b'b', None).await;
    let sidecar = TcpSidecar::start(json!({"protocol": "Postgres"}), &[a.address, b.address]).await;
    let connect = async || {
        let mut stream = sidecar.connect().await;
        assert_eq!(negotiate(&mut stream, SSL_REQUEST).await, b'N');
        Box::new(stream) as Box<dyn AsyncStream>
    };
    assert_cancel_routing(&sidecar, connect, [&a, &b]).await;
}

#[tokio::test]
async fn cancel_is_routed_over_tls() {
    let files = TlsFiles::new();
    let a = MockPostgres::start(b'a', Some(files.acceptor())).await;
    let b = MockPostgres::start(b'b', Some(files.acceptor())).await;
    let overrides = json!({
        "tls": {"certificateFile": files.path("tls.crt"), "keyFile": files.path("tls.key"), "startTls": "Postgres"},
        "backendTls": {"caFile": files.path("tls.crt"), "serverName": "db.example.com", "startTls": "Postgres"},
    });
    let sidecar = TcpSidecar::start(overrides, &[a.address, b.address]).await;
    let connect = async || {
        let mut stream = sidecar.connect().await;
        assert_eq!(negotiate(&mut stream, SSL_REQUEST).await, b'S');
        Box::new(files.client_handshake(stream, &[]).await.unwrap()) as Box<dyn AsyncStream>
    };
    assert_cancel_routing(&sidecar, connect, [&a, &b]).await;
}

#[tokio::test]
async fn plaintext_cancel_works_for_tls_session() {
    let files = TlsFiles::new();
    let a = MockPostgres::start(b'a', None).await;
    let b = MockPostgres::start(b'b', None).await;
    let overrides = json!({
        "tls": {"certificateFile": files.path("tls.crt"), "keyFile": files.path("tls.key"), "startTls": "Postgres"},
    });
    let sidecar = TcpSidecar::start(overrides, &[a.address, b.address]).await;
    let connect = async || {
        let mut stream = sidecar.connect().await;
        assert_eq!(negotiate(&mut stream, SSL_REQUEST).await, b'S');
        Box::new(files.client_handshake(stream, &[]).await.unwrap()) as Box<dyn AsyncStream>
    };
    let (_streams, [_, key]) = open_sessions(connect, *b"ab").await;
    // psql sends cancel requests in plaintext before version 17.
    send_cancel(&mut sidecar.connect().await, key).await;
    assert_eq!((a.canceled_keys(), b.canceled_keys()), (vec![], vec![key]));
}

#[tokio::test]
async fn cancel_bypasses_connection_limit() {
    let server = MockPostgres::start(b'a', None).await;
    let overrides = json!({"protocol": "Postgres", "backendLimits": {"maxConnections": 1}});
    let sidecar = TcpSidecar::start(overrides, &[server.address]).await;
    let mut stream = sidecar.connect().await;
    let key = start_session(&mut stream).await.unwrap();
    send_cancel(&mut sidecar.connect().await, key).await;
    assert_eq!(server.canceled_keys(), [key]);
}

#[tokio::test]
async fn cancel_after_declined_tls_skips_queue() {
    let server = MockPostgres::start(b'a', None).await;
    let limits = json!({"maxConnections": 1, "queueTimeout": "10m"});
    let overrides = json!({"protocol": "Postgres", "backendLimits": limits});
    let sidecar = TcpSidecar::start(overrides, &[server.address]).await;
    let connect = async || {
        let mut stream = sidecar.connect().await;
        assert_eq!(negotiate(&mut stream, SSL_REQUEST).await, b'N');
        stream
    };
    let mut stream = connect().await;
    let key = start_session(&mut stream).await.unwrap();
    send_cancel(&mut connect().await, key).await;
    assert_eq!(server.canceled_keys(), [key]);
    // A regular session still has to wait for a free connection.
    let mut next = connect().await;
    let queued_session = tokio::spawn(async move { start_session(&mut next).await.unwrap() });
    wait_until("the client is queued", || sidecar.metric("sidecar_tcp_queued") > 0.5).await;
    drop(stream);
    assert_ne!(with_step_timeout("a free connection", queued_session).await.unwrap(), key);
}

#[tokio::test]
async fn delivered_cancel_succeeds_without_server_close() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = socket.local_addr().unwrap();
    let cancel_count = Arc::<AtomicUsize>::default();
    let count = Arc::clone(&cancel_count);
    let server_task = tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((mut stream, _)) = socket.accept().await {
            let mut head = [0; 8];
            match stream.read_exact(&mut head).await {
                Ok(_) if head == REQUEST => {
                    stream.read_exact(&mut CancelKey::default()).await.unwrap();
                    count.fetch_add(1, Ordering::Relaxed);
                }
                Ok(_) => stream.write_all(&login_response(*b"\0\0\0\x01abcd")).await.unwrap(),
                // Health checks send no data.
                Err(_) => continue,
            }
            open.push(stream);
        }
    });
    let overrides = json!({"protocol": "Postgres", "timeouts": {"connect": "1s"}});
    let sidecar = TcpSidecar::start(overrides, &[server]).await;
    let mut stream = sidecar.connect().await;
    let key = start_session(&mut stream).await.unwrap();
    send_cancel(&mut sidecar.connect().await, key).await;
    assert_eq!(cancel_count.load(Ordering::Relaxed), 1);
    // Send a cancel that does fail. Once it is counted, a failure of the first one would be counted too.
    send_cancel(&mut sidecar.connect().await, *b"\0\0\0\x01else").await;
    wait_until("the failure is counted", || sidecar.metric(CANCEL_FAILURES_METRIC) > 0.5).await;
    assert!(sidecar.metric(CANCEL_FAILURES_METRIC) < 1.5);
    server_task.abort();
}

#[tokio::test]
async fn cancel_sends_proxy_protocol_header() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = socket.local_addr().unwrap();
    let (header_tx, mut header_rx) = mpsc::channel(1);
    let _server_task = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok((stream, _)) = socket.accept().await {
            let mut stream = BufReader::new(stream);
            let mut line = String::new();
            let mut head = [0; 8];
            let read_preamble = async {
                stream.read_line(&mut line).await?;
                stream.read_exact(&mut head).await
            };
            match read_preamble.await {
                Ok(_) if head == REQUEST => header_tx.send(line).await.unwrap(),
                Ok(_) => stream.write_all(&login_response(*b"\0\0\0\x01abcd")).await.unwrap(),
                // Health checks send nothing after the PROXY header.
                Err(_) => continue,
            }
            open.push(stream);
        }
    }));
    let overrides = json!({
        "protocol": "Postgres", "proxyProtocol": {"send": "V1"}, "timeouts": {"connect": "1s"},
    });
    let sidecar = TcpSidecar::start(overrides, &[server]).await;
    let mut session = sidecar.connect().await;
    let key = start_session(&mut session).await.unwrap();
    let mut client = sidecar.connect().await;
    let ports = format!("{} {}", client.local_addr().unwrap().port(), sidecar.address().port());
    send_cancel(&mut client, key).await;
    let line = with_step_timeout("the request", header_rx.recv()).await.unwrap();
    assert_eq!(line, format!("PROXY TCP4 127.0.0.1 127.0.0.1 {ports}\r\n"));
}
