//! Timeout tests for gRPC calls and HTTP/2 connections.

use std::{future::pending, time::Duration};

use crds::config::BackendProtocol;
use serde_json::{Value, json};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::support::{
    TestSidecar, TestSite,
    frames::FrameBackend,
    grpc,
    h2::{BufferedMessage, H2Backend, H2Client, collect_body},
    listener_config,
    tls::{SecretVolume, TestCa, TlsTestClient},
    wait_until, with_step_timeout,
};

/// Starts a call that the client leaves open. Returns the final `grpc-status` and `grpc-message`, and the
/// sidecar.
async fn await_open_call_status(
    fields: Value,
    backend: std::net::SocketAddr,
) -> (String, String, TestSidecar) {
    let sidecar = TestSidecar::start_configured(fields, BackendProtocol::Http1, &[backend]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let (response, _open) = client.open_stream(grpc::request("/Watch")).await;
    let (head, body) = with_step_timeout("response headers", response).await.unwrap().into_parts();
    let (body, trailers) = with_step_timeout("the end of the stream", collect_body(body)).await.unwrap();
    let response = BufferedMessage { head: http::Response::from_parts(head, ()), body, trailers };
    (
        grpc::trailer_value(&response, "grpc-status").to_owned(),
        grpc::trailer_value(&response, "grpc-message").to_owned(),
        sidecar,
    )
}

#[tokio::test]
async fn grpc_message_names_expired_timeout() {
    let route = |timeouts: Value| json!({"routes": [{"name": "all", "timeouts": timeouts}]});
    for (fields, expected) in [
        (json!({"timeouts": {"firstByte": "50ms", "idle": "200ms"}}), "200ms (timeouts.idle)"),
        (json!({"timeouts": {"total": "200ms"}}), "200ms (timeouts.total)"),
        (route(json!({"request": "200ms"})), "200ms (the route's timeouts.request)"),
        (route(json!({"backendRequest": "200ms"})), "200ms (the route's timeouts.backendRequest)"),
    ] {
        for sends_head in [false, true] {
            let backend = H2Backend::start(move |mut request| async move {
                let mut head = grpc::response();
                head.headers_mut().insert("content-length", 100.into());
                let _stream = sends_head.then(|| request.respond.send_response(head, false));
                let _open = request;
                pending::<()>().await;
            })
            .await;
            let (status, message, _) = await_open_call_status(fields.clone(), backend.address).await;
            assert!(
                status == "14" && message.contains(expected),
                "{fields} {sends_head}: {status} {message}"
            );
        }
    }
}

#[tokio::test]
async fn ping_timeout_ends_call() {
    let backend = FrameBackend::start(65_535, |mut connection| async move {
        let stream = connection.next_stream_frame().await?.stream_id;
        connection.start_response(stream, b"first").await?;
        pending().await
    })
    .await;
    let fields = json!({"http2": {"pingInterval": "1s", "pingTimeout": "200ms"}});
    let (status, message, sidecar) = await_open_call_status(fields, backend.address).await;
    assert!(status == "14" && message.contains("http2.pingTimeout"), "{status} {message}");
    assert_eq!(sidecar.guard_count("PingTimeout"), 1.0);
}

#[tokio::test]
async fn waits_for_slow_settings_from_sole_backend() {
    let backend = grpc::server(0).await;
    let paused = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fields = json!({"timeouts": {"connect": "200ms", "firstByte": "100ms"}});
    let sidecar =
        TestSidecar::start_configured(fields, BackendProtocol::Http2, &[paused.local_addr().unwrap()]).await;
    let _relay = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
        sleep(Duration::from_secs(1)).await;
        loop {
            let (mut from, _) = paused.accept().await.unwrap();
            let mut to = TcpStream::connect(backend.address).await.unwrap();
            let _open = &backend;
            drop(copy_bidirectional(&mut from, &mut to).await);
        }
    }));
    assert_eq!(grpc::call(&H2Client::connect(sidecar.address()).await).await, 0);
    assert_eq!(sidecar.metric_sum("sidecar_http_connect_failures_total", ""), 0.0);
}

#[tokio::test]
async fn retry_call_when_backend_sends_no_settings() {
    let backend = grpc::server(0).await;
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fields = json!({"balance": "RoundRobin", "timeouts": {"firstByte": "500ms"}});
    let sidecar = TestSidecar::start_configured(
        fields,
        BackendProtocol::Http2,
        &[frozen.local_addr().unwrap(), backend.address],
    )
    .await;
    let client = H2Client::connect(sidecar.address()).await;
    for _ in 0..2 {
        assert_eq!(grpc::call(&client).await, 0);
    }
    assert!(sidecar.metric_sum("sidecar_http_retries_total", "") >= 1.0);
}

#[tokio::test]
async fn idle_timeout_closes_tls_connection() {
    let ca = TestCa::new();
    let volume = SecretVolume::from_cert(&ca.issue(&["localhost"]), &ca);
    let config = listener_config("test", 0, json!({"timeouts": {"idle": "500ms", "firstByte": "100ms"}}));
    let server = volume.tls_server(&Default::default());
    let sidecar = TestSidecar::start_with(config, Some(server), vec![TestSite::new("primary", &[])]);
    let mut tls = TlsTestClient::trusting(&ca.pem);
    tls.alpn = vec![b"h2"];
    let stream = tls.handshake(sidecar.address(), "localhost").await.unwrap();
    drop(H2Client::from_stream(stream).await.wait_closed().await);
    wait_until("the connection is closed", || sidecar.listener.is_idle()).await;
}
