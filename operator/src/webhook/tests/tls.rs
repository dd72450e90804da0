//! Tests for the listener: TLS, HTTP/1.1 and HTTP/2, certificate rotation, and graceful shutdown.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use axum::{Router, routing::get};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, StatusCode, body::Incoming, client::conn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rcgen::generate_simple_self_signed;
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName},
};
use tokio::{
    io::AsyncReadExt,
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::JoinHandle,
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_util::sync::CancellationToken;

use super::{TEST_TIMEOUT, TestWebhook, opted_in_review};
use crate::server::{ServerLimits, serve, server_config, with_connection_close};

struct TestServer {
    address: SocketAddr,
    tls: Arc<ArcSwap<ServerConfig>>,
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

/// Generates a self-signed certificate and a server config that uses it.
fn self_signed_config() -> (CertificateDer<'static>, ServerConfig) {
    let certified = generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = certified.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()));
    (
        certificate.clone(),
        server_config(vec![certificate], key, rustls::server::WebPkiClientVerifier::no_client_auth())
            .unwrap(),
    )
}

async fn start(router: Router, config: ServerConfig, grace: Duration) -> TestServer {
    start_with_limits(ServerLimits::WEBHOOK, router, config, grace).await
}

async fn start_with_limits(
    limits: ServerLimits,
    router: Router,
    config: ServerConfig,
    grace: Duration,
) -> TestServer {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let tls = Arc::new(ArcSwap::from_pointee(config));
    let shutdown = CancellationToken::new();
    let task = tokio::spawn(serve(limits, listener, tls.clone(), router, shutdown.clone(), grace));
    TestServer { address, tls, shutdown, task }
}

async fn connect(
    address: SocketAddr,
    root: &CertificateDer<'static>,
    protocol: &[u8],
) -> std::io::Result<TlsStream<TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots.add(root.clone()).unwrap();
    let mut config = testkit::tls::client().with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![protocol.to_vec()];
    let stream = TcpStream::connect(address).await?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(ServerName::try_from("localhost").unwrap(), stream)
        .await?;
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(protocol));
    Ok(stream)
}

fn review_request() -> Request<Full<Bytes>> {
    let body = Full::new(Bytes::from(opted_in_review().to_string()));
    Request::post("https://localhost/inject")
        .header("host", "localhost")
        .header("content-type", "application/json")
        .body(body)
        .unwrap()
}

async fn read_response(response: hyper::Response<Incoming>) -> (StatusCode, String) {
    let status = response.status();
    (status, String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap())
}

#[tokio::test]
async fn serves_http1_and_http2() {
    let (root, config) = self_signed_config();
    let server = start(TestWebhook::with_policy().router, config, TEST_TIMEOUT).await;

    let stream = TokioIo::new(connect(server.address, &root, b"h2").await.unwrap());
    let (mut sender, connection) = conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let http2_connection = tokio::spawn(connection);
    let (status, body) = read_response(sender.send_request(review_request()).await.unwrap()).await;
    assert!(status == StatusCode::OK && body.contains("JSONPatch"), "{body}");

    let stream = TokioIo::new(connect(server.address, &root, b"http/1.1").await.unwrap());
    let (mut sender, connection) = conn::http1::handshake(stream).await.unwrap();
    let http1_connection = tokio::spawn(connection);
    let (status, body) = read_response(sender.send_request(review_request()).await.unwrap()).await;
    assert!(status == StatusCode::OK && body.contains("JSONPatch"), "{body}");

    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
    timeout(TEST_TIMEOUT, http1_connection).await.unwrap().unwrap().unwrap();
    timeout(TEST_TIMEOUT, http2_connection).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn accepts_many_connections_from_one_client() {
    let (root, config) = self_signed_config();
    let server = start(TestWebhook::with_policy().router, config, TEST_TIMEOUT).await;
    let mut open = Vec::new();
    for _ in 0..200 {
        let stream = TokioIo::new(connect(server.address, &root, b"http/1.1").await.unwrap());
        let (mut sender, connection) = conn::http1::handshake(stream).await.unwrap();
        tokio::spawn(connection);
        // The other handshakes can outlast the timeout for a first request.
        assert_eq!(
            read_response(sender.send_request(review_request()).await.unwrap()).await.0,
            StatusCode::OK
        );
        open.push(sender);
    }
    for sender in &mut open {
        sender.ready().await.unwrap();
        assert_eq!(sender.send_request(review_request()).await.unwrap().status(), StatusCode::OK);
    }
    drop(open);
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn drain_closes_connection_after_response() {
    let (root, config) = self_signed_config();
    let draining = CancellationToken::new();
    let server = start(
        with_connection_close(TestWebhook::with_policy().router, draining.clone()),
        config,
        TEST_TIMEOUT,
    )
    .await;
    let stream = TokioIo::new(connect(server.address, &root, b"http/1.1").await.unwrap());
    let (mut sender, connection) = conn::http1::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let response = sender.send_request(review_request()).await.unwrap();
    assert_eq!(response.headers().get("connection"), None);
    assert_eq!(read_response(response).await.0, StatusCode::OK);

    draining.cancel();
    sender.ready().await.unwrap();
    let response = sender.send_request(review_request()).await.unwrap();
    assert_eq!(response.headers()["connection"], "close");
    assert_eq!(read_response(response).await.0, StatusCode::OK);
    timeout(TEST_TIMEOUT, connection)
        .await
        .expect("the server should close the connection")
        .unwrap()
        .unwrap();

    let stream = TokioIo::new(connect(server.address, &root, b"h2").await.unwrap());
    let (mut sender, connection) = conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    tokio::spawn(connection);
    assert_eq!(read_response(sender.send_request(review_request()).await.unwrap()).await.0, StatusCode::OK);
    drop(sender);
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn tls_rotation_applies_to_new_connections() {
    let (old, config) = self_signed_config();
    let (new, next) = self_signed_config();
    let server = start(TestWebhook::with_policy().router, config, TEST_TIMEOUT).await;
    connect(server.address, &old, b"h2").await.unwrap();
    assert!(connect(server.address, &new, b"h2").await.is_err());
    server.tls.store(Arc::new(next));
    connect(server.address, &new, b"h2").await.unwrap();
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}

/// Returns a router whose handler signals when a request arrives, then waits for a signal to respond.
fn slow_router() -> (Router, Arc<Notify>, Arc<Notify>) {
    let arrived = Arc::new(Notify::new());
    let finish = Arc::new(Notify::new());
    let on_arrival = arrived.clone();
    let on_finish = finish.clone();
    let route = get(move || async move {
        on_arrival.notify_one();
        on_finish.notified().await;
        "done"
    });
    (Router::new().route("/slow", route), arrived, finish)
}

#[tokio::test]
async fn drain_finishes_inflight_request() {
    let (root, config) = self_signed_config();
    let (router, arrived, finish) = slow_router();
    let server = start(router, config, TEST_TIMEOUT).await;
    let stream = TokioIo::new(connect(server.address, &root, b"h2").await.unwrap());
    let (mut sender, connection) = conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = Request::get("https://localhost/slow").body(Full::<Bytes>::default()).unwrap();
    let response = tokio::spawn(sender.send_request(request));
    timeout(TEST_TIMEOUT, arrived.notified()).await.unwrap();
    server.shutdown.cancel();
    finish.notify_one();
    let response = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().unwrap();
    assert_eq!(read_response(response).await, (StatusCode::OK, "done".to_owned()));
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
    assert!(TcpStream::connect(server.address).await.is_err(), "new connections should be refused");
    drop(connection);
}

#[tokio::test]
async fn drain_aborts_request_after_grace_period() {
    let (root, config) = self_signed_config();
    let (router, arrived, _finish) = slow_router();
    let server = start(router, config, Duration::from_millis(10)).await;
    let stream = TokioIo::new(connect(server.address, &root, b"http/1.1").await.unwrap());
    let (mut sender, connection) = conn::http1::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let request = Request::get("/slow").header("host", "localhost").body(Full::<Bytes>::default()).unwrap();
    let response = tokio::spawn(sender.send_request(request));
    timeout(TEST_TIMEOUT, arrived.notified()).await.unwrap();
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
    assert!(timeout(TEST_TIMEOUT, response).await.unwrap().unwrap().is_err());
    drop(connection);
}

#[tokio::test]
async fn drops_non_tls_client() {
    let (root, config) = self_signed_config();
    let server = start(TestWebhook::with_policy().router, config, TEST_TIMEOUT).await;
    let mut plain = TcpStream::connect(server.address).await.unwrap();
    tokio::io::AsyncWriteExt::write_all(&mut plain, b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let mut rest = Vec::new();
    let _ = timeout(TEST_TIMEOUT, plain.read_to_end(&mut rest)).await.unwrap();
    connect(server.address, &root, b"h2").await.unwrap();
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn first_request_timeout_closes_connection() {
    let (root, config) = self_signed_config();
    let limits = ServerLimits { first_request_timeout: Duration::from_millis(50), ..ServerLimits::WEBHOOK };
    let server = start_with_limits(limits, TestWebhook::with_policy().router, config, TEST_TIMEOUT).await;
    for protocol in [&b"h2"[..], b"http/1.1"] {
        let mut silent = connect(server.address, &root, protocol).await.unwrap();
        let mut rest = Vec::new();
        let _ = timeout(TEST_TIMEOUT, silent.read_to_end(&mut rest))
            .await
            .expect("the server should close the connection");
    }
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn limits_connections_per_address() {
    let (root, config) = self_signed_config();
    let limits = ServerLimits { max_connections_per_ip: 1, ..ServerLimits::WEBHOOK };
    let server = start_with_limits(limits, TestWebhook::with_policy().router, config, TEST_TIMEOUT).await;
    let first = connect(server.address, &root, b"h2").await.unwrap();
    assert!(connect(server.address, &root, b"h2").await.is_err());
    drop(first);
    let reconnect = async { while connect(server.address, &root, b"h2").await.is_err() {} };
    timeout(TEST_TIMEOUT, reconnect).await.unwrap();
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn closes_http2_connection_at_max_age() {
    let (root, config) = self_signed_config();
    let limits = ServerLimits { max_connection_age: Duration::from_millis(50), ..ServerLimits::WEBHOOK };
    let server = start_with_limits(limits, TestWebhook::with_policy().router, config, TEST_TIMEOUT).await;
    let stream = TokioIo::new(connect(server.address, &root, b"h2").await.unwrap());
    let (sender, connection) =
        conn::http2::handshake::<_, _, Full<Bytes>>(TokioExecutor::new(), stream).await.unwrap();
    timeout(TEST_TIMEOUT, connection)
        .await
        .expect("the connection should close while the sender is still alive")
        .unwrap();
    drop(sender);
    server.shutdown.cancel();
    timeout(TEST_TIMEOUT, server.task).await.unwrap().unwrap();
}
