//! Rules and statistics for gRPC calls.

use bytes::Bytes;
use h2::{RecvStream, client::SendRequest};
use http::{Request, Response};
use testkit::with_step_timeout;
use tokio::task::JoinHandle;

use super::{
    requests::{allow_requests, start},
    *,
};

/// Starts a response to each call that names the caller's IP address, and never ends it.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn serve_streams(stream: TcpStream) {
    let Ok(peer) = stream.peer_addr() else { return };
    stream.set_nonblocking(true).unwrap();
    let Ok(mut connection) = h2::server::handshake(tokio::net::TcpStream::from_std(stream).unwrap()).await
    else {
        return;
    };
    let mut open = Vec::new();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let response = Response::builder()
            .header("content-type", "application/grpc")
            .header("caller", peer.ip().to_string());
        open.push((request, respond.send_response(response.body(()).unwrap(), false)));
    }
}

/// Returns a client, and the task that owns its connection.
pub(super) async fn handshake(stream: TcpStream) -> (SendRequest<Bytes>, JoinHandle<Result<(), h2::Error>>) {
    stream.set_nonblocking(true).unwrap();
    let (client, connection) =
        h2::client::handshake(tokio::net::TcpStream::from_std(stream).unwrap()).await.unwrap();
    (client, tokio::spawn(connection))
}

pub(super) async fn call(client: &SendRequest<Bytes>, path: &str) -> Response<RecvStream> {
    let request = Request::post(format!("http://cart{path}")).header("content-type", "application/grpc");
    let (response, _) =
        client.clone().ready().await.unwrap().send_request(request.body(()).unwrap(), false).unwrap();
    with_step_timeout("the response", response).await.unwrap()
}

#[tokio::test]
async fn rules_apply_to_new_and_open_calls() {
    let watch = json!({"grpcMethod": {"service": "pay.Watch"}});
    let rules = json!([{"grpcMethod": {"service": "pay.Pay", "method": "Charge"}}, watch]);
    let (address, [_client, server]) =
        start(start_server(pod_ip(1), serve_streams), &allow_requests("Strict", &rules));
    let (client, _connection) = handshake(connect(address).into_inner()).await;
    for path in ["/pay.Pay/Refund", "/pay.Pay/Charge/x", "/pay.Watcher/All", "/pay.Watch/../pay.Pay/Refund"] {
        assert_eq!(call(&client, path).await.headers()["grpc-status"], "7", "{path}");
    }
    let mut revoked = call(&client, "/pay.Pay/Charge").await;
    let mut kept = call(&client, "/pay.Watch/All").await;
    assert!([&revoked, &kept].iter().all(|response| response.headers().contains_key("caller")));
    server.write_config(&allow_requests("Strict", &json!([watch])).to_string());
    assert!(with_step_timeout("the reset", revoked.body_mut().data()).await.unwrap().is_err());
    assert_eq!(call(&client, "/pay.Pay/Charge").await.headers()["grpc-status"], "7");
    assert!(futures::FutureExt::now_or_never(kept.body_mut().data()).is_none());
}

#[tokio::test]
async fn stream_that_client_ends_is_no_failure() {
    let (address, sidecars) = testkit::mesh::TestMesh::start_pair(start_server(pod_ip(1), serve_streams));
    let (client, connection) = handshake(connect(address).into_inner()).await;
    drop(call(&client, "/pay.Watch/Canceled").await);
    let _open = call(&client, "/pay.Watch/Disconnected").await;
    connection.abort();
    assert!(connection.await.is_err());
    for sidecar in &sidecars {
        let stats = retry("both calls are counted", || {
            Some(wait_for_edge(sidecar, "server", EdgeProtocol::Http, EdgeTransport::Tls).stats)
                .filter(|stats| stats.requests == 2)
        });
        assert_eq!(stats.failures, 0, "{stats:?}");
    }
}
