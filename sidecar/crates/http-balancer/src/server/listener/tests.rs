//! Tests for idle gRPC calls under the default idle timeout, which they shorten by bypassing the
//! configuration.

use bytes::Bytes;
use h2::{SendStream, client::ResponseFuture, server};
use http::{Request, Response};
use serde_json::json;
use sidecar_core::balance::{BackendSet, Endpoint};
use testkit::with_step_timeout;
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};

use super::*;

const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

struct OpenCall {
    response: ResponseFuture,
    backend: server::Connection<TcpStream, Bytes>,
    respond: server::SendResponse<Bytes>,
    _guards: (SendStream<Bytes>, Request<h2::RecvStream>, Listener, Workers),
}

/// Starts a call and returns once it has reached the backend, with both directions still open.
async fn open_call() -> OpenCall {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = json!({"name": "test", "port": 0, "sites": [], "health": {"interval": "1h"}});
    let config: HttpListener = serde_json::from_value(config).unwrap();
    let endpoints = vec![Endpoint::new(socket.local_addr().unwrap())];
    let backends =
        watch::channel(Arc::new(BackendSet { endpoints, synced: true, ..BackendSet::default() })).1;
    let site = SiteInput { name: "main".to_owned(), backends, tls: None, protocol: Some(Default::default()) };
    let workers = Workers::start(1).unwrap();
    let resources = ListenerResources { sites: vec![site], ..ListenerResources::default() };
    let bound = ListenSocket::open(&config.name, &config.socket_address(), &workers).unwrap();
    let listener = Listener::start(bound, &config, resources, &workers, &HttpMetrics::default());
    let mut settings = ListenerSettings::from(&config);
    assert!(settings.timeouts.pings_extend_idle_timeout);
    settings.timeouts.first_byte = IDLE_TIMEOUT;
    settings.timeouts.idle = IDLE_TIMEOUT;
    listener.settings.store(Arc::new(settings));
    with_step_timeout("the backend set", listener.synced().wait_for(|synced| *synced)).await.unwrap();

    let stream = TcpStream::connect(listener.address().ip().unwrap()).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("http://app/Watch").header("content-type", "application/grpc");
    let (response, upload) = client.send_request(request.body(()).unwrap(), false).unwrap();
    let mut backend = loop {
        // Skip health check connections, which send nothing.
        let (stream, _) = with_step_timeout("a connection", socket.accept()).await.unwrap();
        if let Ok(connection) = server::handshake(stream).await {
            break connection;
        }
    };
    let (request, respond) = with_step_timeout("the call", backend.accept()).await.unwrap().unwrap();
    OpenCall { response, backend, respond, _guards: (upload, request, listener, workers) }
}

#[tokio::test]
async fn call_stays_open_while_peers_answer_pings() {
    let mut call = open_call().await;
    assert!(timeout(IDLE_TIMEOUT * 5, call.backend.accept()).await.is_err());
    let mut stream = call.respond.send_response(Response::new(()), false).unwrap();
    assert!(timeout(IDLE_TIMEOUT * 5, call.backend.accept()).await.is_err());
    stream.send_data("late".into(), true).unwrap();
    tokio::spawn(async move { call.backend.accept().await.map(drop) });
    let mut body = with_step_timeout("the response headers", call.response).await.unwrap().into_body();
    assert_eq!(with_step_timeout("a message", body.data()).await.unwrap().unwrap(), "late");
}

#[tokio::test]
async fn call_ends_when_backend_ignores_pings() {
    // The backend connection is no longer polled, so it does not answer pings.
    let call = open_call().await;
    let response = with_step_timeout("a status", call.response).await.unwrap();
    assert!(response.headers()["grpc-message"].to_str().unwrap().contains("timeouts.idle"));
}
