//! Configured retries: `retries` of a listener and `retry` of a route.

use std::time::{Duration, Instant};

use crds::config::Protocol;
use serde_json::{Value, json};

use crate::support::{Backend, Sidecar, grpc, h2::H2Client};

async fn failing(status: u16) -> Backend {
    Backend::returning(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n")).await
}

/// Sends one request to the only backend, which fails it, and returns how often the backend got all of it.
async fn tries(fields: Value, status: u16, method: &str, body: &str) -> usize {
    let backend = failing(status).await;
    let sidecar = Sidecar::configured(fields, Protocol::Http1, &[backend.address]).await;
    let mut client = sidecar.client().await;
    client
        .send(format!("{method} / HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
        .await;
    assert_eq!(client.receive().await.unwrap().status(), status);
    let requests = backend.requests();
    assert!(requests.iter().all(|request| request.text() == body));
    assert_eq!(sidecar.guard("RetryBuffer") > 0.0, body.len() > 64 * 1024);
    requests.len()
}

#[tokio::test]
async fn policy_decides_the_number_of_tries() {
    let small = "b".repeat(64 * 1024);
    let large = "b".repeat(64 * 1024 + 1);
    for (retries, status, method, body, expected) in [
        (json!({}), 503, "GET", "", 1),
        (json!({"attempts": 4}), 503, "GET", "", 5),
        (json!({"attempts": 4}), 500, "GET", "", 1),
        (json!({"attempts": 4}), 503, "POST", "", 1),
        (json!({"attempts": 0}), 503, "GET", "", 1),
        (json!({"codes": [429]}), 429, "GET", "", 3),
        (json!({"codes": [429]}), 503, "GET", "", 1),
        (json!({"methods": ["PUT"]}), 503, "PUT", &small, 3),
        (json!({"methods": ["PUT"]}), 503, "PUT", &large, 1),
        (json!({"methods": ["PUT"]}), 503, "GET", "", 1),
    ] {
        assert_eq!(
            tries(json!({"retries": retries}), status, method, body).await,
            expected,
            "{retries} {status} {method}"
        );
    }
}

#[tokio::test]
async fn route_overrides_the_listener() {
    let fields = json!({"retries": {"attempts": 1, "codes": [500]}, "routes": [{"name": "all", "retry": {"attempts": 3}}]});
    assert_eq!(tries(fields, 500, "GET", "").await, 4);
}

#[tokio::test]
async fn backoff_delays_retries() {
    let started = Instant::now();
    assert_eq!(tries(json!({"retries": {"backoff": "200ms"}}), 503, "GET", "").await, 3);
    assert!(started.elapsed() >= Duration::from_millis(600));
}

#[tokio::test]
async fn total_timeout_ends_the_backoff() {
    let backend = failing(503).await;
    let fields = json!({"retries": {"backoff": "1m"}, "timeouts": {"total": "500ms"}});
    let response = Sidecar::configured(fields, Protocol::Http1, &[backend.address]).await.get("/").await;
    assert!(response.status() == 504 && response.text().contains("timeouts.total"), "{}", response.text());
}

#[tokio::test]
async fn broken_connection_retries_a_listed_method() {
    let crashing = Backend::start(|mut visit| async move { drop(visit.request().await) }).await;
    let good = Backend::named("good").await;
    let fields = json!({"balance": "RoundRobin", "retries": {"methods": ["POST"]}});
    let sidecar = Sidecar::configured(fields, Protocol::Http1, &[crashing.address, good.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..2 {
        assert_eq!(client.post("/", "body").await.text(), "good");
    }
    assert!(
        !crashing.requests().is_empty() && good.requests().iter().all(|request| request.text() == "body")
    );
}

#[tokio::test]
async fn grpc_status_is_retried_only_before_response_headers() {
    let retries = json!({"grpcCodes": ["RESOURCE_EXHAUSTED"]});
    for (retries, backend, status, expected) in [
        (&retries, grpc::rejecting_server(8).await, 8, 3),
        (&retries, grpc::rejecting_server(14).await, 14, 1),
        (&retries, grpc::server(8).await, 8, 1),
        (&json!({}), grpc::rejecting_server(14).await, 14, 1),
    ] {
        let sidecar =
            Sidecar::configured(json!({"retries": retries}), Protocol::Http1, &[backend.address]).await;
        assert_eq!(grpc::call(&H2Client::connect(sidecar.address()).await).await, status);
        let bodies: Vec<_> = backend.requests().into_iter().map(|request| request.body).collect();
        assert_eq!(bodies, vec!["message"; expected], "{retries} {status}");
    }
}

#[tokio::test]
async fn exhausted_budget_is_counted() {
    let backend = failing(503).await;
    let sidecar =
        Sidecar::configured(json!({"retries": {"attempts": 10}}), Protocol::Http1, &[backend.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..150 {
        assert_eq!(client.get("/").await.status(), 503);
    }
    assert!(backend.requests().len() < 1200 && sidecar.guard("RetryBudget") > 0.0);
}
