//! Hedged requests, and what the default method learns from real answers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use crds::config::BackendProtocol;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::support::{
    MockBackend, TestSidecar, TestSite, grpc,
    h2::{H2Backend, H2Client, send_body},
};

/// Enough requests to learn the delay and to earn several hedges.
const WARM_UP_REQUESTS: usize = 200;
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

#[derive(Default)]
struct Copies {
    received: AtomicUsize,
    canceled: AtomicUsize,
}

/// Starts backends among which the first copy of a request for `/b/late` waits half a second, and that of `/b/never`
/// until it is canceled. Further copies of those get `second_response` at once.
async fn stalling_backends(count: usize, second_response: &'static str) -> (Vec<MockBackend>, Arc<Copies>) {
    let copies = Arc::<Copies>::default();
    let mut backends = Vec::new();
    for _ in 0..count {
        let copies = Arc::clone(&copies);
        let backend = MockBackend::start(move |mut connection| {
            let copies = Arc::clone(&copies);
            async move {
                while let Some(request) = connection.read_request().await {
                    let [is_late, is_never] =
                        ["/b/late", "/b/never"].map(|path| request.start_line.contains(path));
                    if request.start_line.contains("/b/throttled") {
                        connection.send("HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\n\r\n").await;
                    } else if !is_late && !is_never {
                        connection.send(OK).await;
                    } else if copies.received.fetch_add(1, Relaxed) > 0 {
                        connection.send(second_response).await;
                    } else if is_late {
                        sleep(Duration::from_millis(500)).await;
                        connection.send(OK).await;
                    } else if connection.read_request().await.is_none() {
                        copies.canceled.fetch_add(1, Relaxed);
                    }
                }
            }
        });
        backends.push(backend.await);
    }
    (backends, copies)
}

async fn warm_sidecar(config: Value, backends: &[MockBackend]) -> TestSidecar {
    let addresses: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    let sidecar = TestSidecar::start_configured(config, BackendProtocol::Http1, &addresses).await;
    warm_up(&sidecar).await;
    sidecar
}

async fn warm_up(sidecar: &TestSidecar) {
    let mut client = sidecar.client().await;
    for _ in 0..WARM_UP_REQUESTS {
        assert_eq!(client.get("/b/quick").await.status(), 200);
    }
}

#[tokio::test]
async fn hedge_answers_a_stalled_request_and_cancels_it_without_a_failure() {
    let (backends, copies) = stalling_backends(2, OK).await;
    let config =
        json!({"hedging": {}, "outlierDetection": {"consecutiveErrors": 1}, "timeouts": {"firstByte": "1h"}});
    let sidecar = warm_sidecar(config, &backends).await;
    let mut client = sidecar.client().await;
    assert_eq!(client.get("/b/never").await.text(), "ok");
    assert_eq!(client.get("/b/quick").await.text(), "ok", "the client's connection stays usable");
    testkit::wait_until("the loser is canceled", || copies.canceled.load(Relaxed) == 1).await;
    let stalled = |backend: &MockBackend| {
        backend.requests().iter().filter(|request| request.start_line.contains("never")).count()
    };
    assert_eq!(backends.iter().map(stalled).collect::<Vec<_>>(), [1, 1]);
    let sum = |name| sidecar.metric_sum(name, "");
    assert!((1.0..=sum("sidecar_http_hedges_total")).contains(&sum("sidecar_http_hedge_wins_total")));
    assert_eq!(sum("sidecar_http_retries_total"), 0.0);
    assert_eq!(sum("sidecar_http_backend_ejections_total"), 0.0);
    assert_eq!(
        sum("sidecar_http_backend_outcomes_total"),
        sidecar.metric_sum("sidecar_http_backend_outcomes_total", "Success")
    );
}

#[tokio::test]
async fn quick_error_of_a_hedge_does_not_beat_a_late_success() {
    for response in [
        "HTTP/1.1 404 X\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 503 X\r\nContent-Length: 0\r\n\r\n",
        "bad\r\n\r\n",
    ] {
        let (backends, copies) = stalling_backends(3, response).await;
        let sidecar = warm_sidecar(json!({"hedging": {}}), &backends).await;
        assert_eq!(sidecar.get("/b/late").await.text(), "ok");
        assert_eq!(copies.received.load(Relaxed), 2, "{response}");
    }
}

#[tokio::test]
async fn failure_of_a_late_request_waits_for_its_hedge() {
    for failure in ["HTTP/1.1 500 X\r\nContent-Length: 0\r\n\r\n", "bad\r\n\r\n"] {
        let copies = Arc::new(AtomicUsize::new(0));
        let start = async || {
            let copies = Arc::clone(&copies);
            MockBackend::start(move |mut connection| {
                let copies = Arc::clone(&copies);
                async move {
                    while let Some(request) = connection.read_request().await {
                        let is_late = request.start_line.contains("/late");
                        let is_first = is_late && copies.fetch_add(1, Relaxed) == 0;
                        sleep(Duration::from_millis(if is_late { 1000 } else { 0 })).await;
                        connection.send(if is_first { failure } else { OK }).await;
                    }
                }
            })
            .await
        };
        let backends = [start().await, start().await];
        let sidecar = warm_sidecar(json!({"hedging": {}, "retries": {"attempts": 0}}), &backends).await;
        assert_eq!(sidecar.get("/late").await.text(), "ok", "{failure}");
    }
}

#[tokio::test]
async fn request_runs_once_unless_it_is_safe_and_has_another_backend() {
    for (config, count, head) in [
        (json!({"hedging": null}), 2, "GET /b/late HTTP/1.1"),
        (json!({"hedging": {}}), 1, "GET /b/late HTTP/1.1"),
        (
            json!({"hedging": {}, "retries": {"methods": ["PUT"]}}),
            2,
            "PUT /b/late HTTP/1.1\r\nContent-Length: 0",
        ),
        (
            json!({"hedging": {}, "balance": "HeaderHash", "hashHeader": "X-S"}),
            2,
            "GET /b/late HTTP/1.1\r\nX-S: 1",
        ),
    ] {
        let (backends, copies) = stalling_backends(count, OK).await;
        let sidecar = warm_sidecar(config.clone(), &backends).await;
        let mut connection = sidecar.client().await;
        connection.send(format!("{head}\r\nHost: a\r\n\r\n")).await;
        assert_eq!(connection.receive().await.unwrap().status(), 200);
        assert_eq!(copies.received.load(Relaxed), 1, "{config} {head}");
    }
}

#[tokio::test]
async fn origin_with_one_address_is_hedged_by_default_until_it_throttles() {
    let directory = tempfile::tempdir().unwrap();
    let cache = json!({"local": {"directory": directory.path()}});
    let (backends, copies) = stalling_backends(1, OK).await;
    let sidecar = warm_sidecar(json!({"hedging": null, "cache": cache}), &backends).await;
    assert_eq!(sidecar.get("/b/never").await.text(), "ok");
    for (before, path) in [("/b/quick", "/b/late?uploadId=1"), ("/b/throttled", "/b/late")] {
        sidecar.get(before).await;
        copies.received.store(0, Relaxed);
        assert_eq!(sidecar.get(path).await.text(), "ok");
        assert_eq!(copies.received.load(Relaxed), 1, "{path}");
    }
}

#[tokio::test]
async fn hedge_never_goes_to_a_standby_site() {
    let (backends, copies) = stalling_backends(2, OK).await;
    let sites = ["primary", "standby"]
        .iter()
        .zip(&backends)
        .map(|(name, backend)| TestSite::new(name, &[backend.address]));
    let sidecar = TestSidecar::with_config(json!({"hedging": {}}), sites.collect());
    sidecar.wait_ready().await;
    warm_up(&sidecar).await;
    assert_eq!(sidecar.get("/b/late").await.text(), "ok");
    assert_eq!(copies.received.load(Relaxed), 1);
}

#[tokio::test]
async fn listed_grpc_method_is_hedged_with_its_message() {
    let stalls = Arc::new(AtomicUsize::new(0));
    let mut backends = Vec::new();
    for _ in 0..2 {
        let stalls = Arc::clone(&stalls);
        let backend = H2Backend::start(move |incoming| {
            let stalls = Arc::clone(&stalls);
            async move {
                let Ok(mut received) = incoming.read().await else { return };
                if received.request.body.len() > 10 && stalls.fetch_add(1, Relaxed) == 0 {
                    sleep(Duration::from_secs(3600)).await;
                }
                let Ok(stream) = received.respond.send_response(grpc::response(), false) else { return };
                send_body(stream, received.request.body, Some(grpc::trailers(0))).await;
            }
        });
        backends.push(backend.await);
    }
    let config = json!({"hedging": {"grpcMethods": ["a.B/Get"]}});
    let addresses = [backends[0].address, backends[1].address];
    let sidecar = TestSidecar::start_configured(config, BackendProtocol::Http2, &addresses).await;
    let client = H2Client::connect(sidecar.address()).await;
    for path in ["/a.B/Get", "/a.B/Pay"] {
        for _ in 0..WARM_UP_REQUESTS {
            client.send(grpc::request(path), "quick").await.unwrap();
        }
    }
    let message = "m".repeat(100_000);
    let response = client.send(grpc::request("/a.B/Get"), message.clone()).await.unwrap();
    assert!(response.text() == message && grpc::trailer_value(&response, "grpc-status") == "0");
    assert_eq!(stalls.swap(0, Relaxed), 2);
    assert!(
        timeout(Duration::from_millis(500), client.send(grpc::request("/a.B/Pay"), message)).await.is_err()
    );
    assert!(stalls.load(Relaxed) <= 1);
}

#[tokio::test]
async fn default_method_avoids_a_backend_that_is_slow_or_rejects() {
    for (delay, response) in [
        (300, OK),
        (0, "HTTP/1.1 429 X\r\nContent-Length: 0\r\n\r\n"),
        (0, "HTTP/1.1 404 X\r\nContent-Length: 0\r\n\r\n"),
    ] {
        let bad = MockBackend::start(move |mut connection| async move {
            while connection.read_request().await.is_some() {
                sleep(Duration::from_millis(delay)).await;
                connection.send(response).await;
            }
        })
        .await;
        let good = [MockBackend::named("a").await, MockBackend::named("b").await];
        let sidecar = TestSidecar::start(&[bad.address, good[0].address, good[1].address]).await;
        let mut client = sidecar.client().await;
        let label = format!("backend=\"{}\"", bad.address);
        while sidecar.metric_sum("sidecar_http_backend_acceptance", &label) > 0.05 {
            assert!(bad.requests().len() < 20 || delay == 0 && bad.requests().len() < 500, "{response}");
            client.get("/").await;
        }
        let before = bad.requests().len();
        for _ in 0..300 {
            client.get("/").await;
        }
        assert!(bad.requests().len() - before < 30, "{response}");
    }
}
