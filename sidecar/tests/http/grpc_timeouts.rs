//! Timeouts of gRPC calls and of HTTP/2 connections.

use std::{future::pending, time::Duration};

use crds::config::Protocol;
use serde_json::{Value, json};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::support::{
    Sidecar, Site,
    frames::FrameBackend,
    grpc,
    h2::{H2Backend, H2Client, Whole, read},
    in_time, listener,
    tls::{Authority, Visitor, Volume},
    until,
};

/// Starts a call that the client keeps open, and returns the status and message that end it.
async fn end_of_open_call(fields: Value, backend: std::net::SocketAddr) -> (String, String, Sidecar) {
    let sidecar = Sidecar::configured(fields, Protocol::Http1, &[backend]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let (response, _open) = client.open(grpc::request("/Watch")).await;
    let (head, body) = in_time("a head", response).await.unwrap().into_parts();
    let (body, trailers) = in_time("the end", read(body)).await.unwrap();
    let response = Whole { head: http::Response::from_parts(head, ()), body, trailers };
    (
        grpc::field(&response, "grpc-status").to_owned(),
        grpc::field(&response, "grpc-message").to_owned(),
        sidecar,
    )
}

#[tokio::test]
async fn status_names_the_timeout() {
    let route = |timeouts: Value| json!({"routes": [{"name": "all", "timeouts": timeouts}]});
    for (fields, expected, ends_after_head) in [
        (json!({"timeouts": {"firstByte": "50ms", "idle": "200ms"}}), "200ms (timeouts.idle)", true),
        (json!({"timeouts": {"total": "200ms"}}), "200ms (timeouts.total)", true),
        (route(json!({"request": "200ms"})), "200ms (the route's timeouts.request)", true),
        (route(json!({"backendRequest": "200ms"})), "200ms (the route's timeouts.backendRequest)", false),
    ] {
        for sends_head in [false, ends_after_head] {
            let backend = H2Backend::start(move |mut visit| async move {
                let mut head = grpc::response();
                head.headers_mut().insert("content-length", 100.into());
                let _stream = sends_head.then(|| visit.respond.send_response(head, false));
                let _open = visit;
                pending::<()>().await;
            })
            .await;
            let (status, message, _) = end_of_open_call(fields.clone(), backend.address).await;
            assert!(
                status == "14" && message.contains(expected),
                "{fields} {sends_head}: {status} {message}"
            );
        }
    }
}

#[tokio::test]
async fn unanswered_keepalive_ends_the_call() {
    let backend = FrameBackend::start(65_535, |mut connection| async move {
        let stream = connection.next().await?.stream;
        connection.begin(stream, b"first").await?;
        pending().await
    })
    .await;
    let fields = json!({"http2": {"pingInterval": "1s", "pingTimeout": "200ms"}});
    let (status, message, sidecar) = end_of_open_call(fields, backend.address).await;
    assert!(status == "14" && message.contains("http2.pingTimeout"), "{status} {message}");
    assert_eq!(sidecar.guard("PingTimeout"), 1.0);
}

#[tokio::test]
async fn only_backend_may_be_slow_to_send_settings() {
    let backend = grpc::server(0).await;
    let paused = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fields = json!({"timeouts": {"connect": "200ms", "firstByte": "100ms"}});
    let sidecar = Sidecar::configured(fields, Protocol::Http2, &[paused.local_addr().unwrap()]).await;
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
    assert_eq!(sidecar.sum("sidecar_http_connect_failures_total", ""), 0.0);
}

#[tokio::test]
async fn call_leaves_a_backend_that_sends_no_settings() {
    let backend = grpc::server(0).await;
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let fields = json!({"balance": "RoundRobin", "timeouts": {"firstByte": "500ms"}});
    let sidecar =
        Sidecar::configured(fields, Protocol::Http2, &[frozen.local_addr().unwrap(), backend.address]).await;
    let client = H2Client::connect(sidecar.address()).await;
    for _ in 0..2 {
        assert_eq!(grpc::call(&client).await, 0);
    }
    assert!(sidecar.sum("sidecar_http_retries_total", "") >= 1.0);
}

#[tokio::test]
async fn idle_connection_over_tls_is_closed() {
    let authority = Authority::new();
    let volume = Volume::of(&authority.issue(&["localhost"]), &authority);
    let config = listener("test", 0, json!({"timeouts": {"idle": "500ms", "firstByte": "100ms"}}));
    let server = volume.server(&Default::default());
    let sidecar = Sidecar::start_with(config, Some(server), vec![Site::new("primary", &[])]);
    let mut tls = Visitor::trusting(&authority.pem);
    tls.alpn = vec![b"h2"];
    let stream = tls.handshake(sidecar.address(), "localhost").await.unwrap();
    drop(H2Client::over(stream).await.ended().await);
    until("the connection is closed", || sidecar.listener.idle()).await;
}
