//! A client's sidecar in front of server sidecars, one of which cannot reach its application.

use crds::config::Protocol;
use serde_json::json;

use crate::support::{Backend, Sidecar, grpc, h2::H2Client, take_down, until};

/// Starts a sidecar whose application has just ended.
async fn without_application() -> Sidecar {
    let application = Backend::named("gone").await;
    let sidecar = Sidecar::start(&[application.address]).await;
    take_down(application).await;
    sidecar
}

fn round_robin() -> serde_json::Value {
    json!({"balance": "RoundRobin"})
}

#[tokio::test]
async fn post_goes_to_another_pod() {
    for protocol in [Protocol::Http1, Protocol::Http2] {
        let application = Backend::named("alive").await;
        let servers = [Sidecar::start(&[application.address]).await, without_application().await];
        let sidecar =
            Sidecar::configured(round_robin(), protocol, &servers.each_ref().map(Sidecar::address)).await;
        let mut client = sidecar.client().await;
        for _ in 0..2 {
            assert_eq!(client.post("/", "length").await.text(), "alive");
        }
        for _ in 0..2 {
            client
                .send(
                    "PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nchunks\r\n0\r\n\r\n",
                )
                .await;
            assert_eq!(client.receive().await.unwrap().text(), "alive");
        }
        let bodies: Vec<_> = application.requests().iter().map(|request| request.text()).collect();
        assert_eq!(bodies, ["length", "length", "chunks", "chunks"]);
        assert!(servers[1].sum("sidecar_http_own_answers_total", "5xx") >= 2.0, "{protocol:?}");
    }
}

#[tokio::test]
async fn grpc_call_goes_to_another_pod() {
    let application = grpc::server(0).await;
    let servers = [Sidecar::start(&[application.address]).await, without_application().await];
    let sidecar =
        Sidecar::configured(round_robin(), Protocol::Http1, &servers.each_ref().map(Sidecar::address)).await;
    let client = H2Client::connect(sidecar.address()).await;
    for _ in 0..2 {
        assert_eq!(grpc::call(&client).await, 0);
    }
    assert!(servers[1].sum("sidecar_http_own_answers_total", "5xx") >= 1.0);
}

#[tokio::test]
async fn request_that_reached_the_application_is_not_marked() {
    let crashing = Backend::start(|mut visit| async move { drop(visit.request().await) }).await;
    let response = Sidecar::start(&[crashing.address]).await.client().await.post("/", "x").await;
    assert_eq!((response.status(), response.header("sidecar-unprocessed")), (502, None));
}

#[tokio::test]
async fn overloaded_sidecar_does_not_mark_its_response() {
    let slow = Backend::start(|mut visit| async move { while visit.request().await.is_some() {} }).await;
    let fields = json!({"backendLimits": {"maxRequests": 1}});
    let sidecar = Sidecar::configured(fields, Protocol::Http1, &[slow.address]).await;
    let mut first = sidecar.client().await;
    first.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
    until("the backend is full", || slow.requests().len() == 1).await;
    let response = sidecar.get("/").await;
    assert_eq!((response.status(), response.header("sidecar-unprocessed")), (503, None));
}

#[tokio::test]
async fn marker_of_another_connection_is_ignored() {
    let copied = "HTTP/1.1 503 X\r\nsidecar-unprocessed: 127.0.0.1:1\r\nContent-Length: 0\r\n\r\n";
    let backends = [Backend::returning(copied).await, Backend::returning(copied).await];
    let sidecar = Sidecar::start(&backends.each_ref().map(|backend| backend.address)).await;
    assert_eq!(sidecar.client().await.post("/", "x").await.status(), 503);
    assert_eq!(backends.iter().map(|backend| backend.requests().len()).sum::<usize>(), 1);
}
