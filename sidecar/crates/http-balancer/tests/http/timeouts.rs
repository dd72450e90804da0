//! Request timeouts. The tests configure short values, and nothing else would end these requests before the
//! test's own deadline.

use std::sync::Arc;

use serde_json::json;
use sidecar_net::tls::TlsStore;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Semaphore,
};

use crate::support::{MockBackend, TestSidecar, TestSite, h2::H2Client, wait_until, with_step_timeout};

/// Starts a backend that reads requests but never responds.
async fn unresponsive_backend() -> MockBackend {
    MockBackend::start(|mut conn| async move { while conn.read_request().await.is_some() {} }).await
}

async fn start_with_timeouts(timeouts: serde_json::Value, backends: &[&MockBackend]) -> TestSidecar {
    let addresses: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    let config = json!({"timeouts": timeouts, "balance": "RoundRobin"});
    let sidecar = TestSidecar::with_config(config, vec![TestSite::new("primary", &addresses)]);
    sidecar.wait_ready().await;
    sidecar
}

#[tokio::test]
async fn retry_get_after_first_byte_timeout() {
    let silent = unresponsive_backend().await;
    let healthy = MockBackend::named("good").await;
    let sidecar = start_with_timeouts(json!({"firstByte": "100ms"}), &[&silent, &healthy]).await;
    for _ in 0..4 {
        assert_eq!(sidecar.get("/").await.text(), "good");
    }
    assert!(!silent.requests().is_empty());
}

#[tokio::test]
async fn timeout_change_applies_to_existing_connection() {
    let silent = unresponsive_backend().await;
    let healthy = MockBackend::named("good").await;
    let mut sidecar = start_with_timeouts(json!({"firstByte": "1h"}), &[&healthy]).await;
    let mut client = sidecar.client().await;
    assert_eq!(client.get("/").await.text(), "good");
    sidecar
        .reconfigure(|config| config.settings.timeouts.first_byte = crds::units::Duration::from_millis(100));
    sidecar.sites[0].set_backends(&[silent.address, healthy.address]);
    sidecar.wait_ready().await;
    for _ in 0..4 {
        assert_eq!(client.get("/").await.text(), "good");
    }
    assert!(!silent.requests().is_empty());
}

#[tokio::test]
async fn post_waits_for_idle_timeout() {
    let silent = unresponsive_backend().await;
    let sidecar = start_with_timeouts(json!({"firstByte": "50ms", "idle": "200ms"}), &[&silent]).await;
    let response = sidecar.client().await.post("/", "body").await;
    assert_eq!(response.status(), 504);
    assert!(response.text().contains("no response within 200ms"), "{}", response.text());
}

#[tokio::test]
async fn idle_timeout_resets_stalled_response() {
    let backend = MockBackend::start(|mut conn| async move {
        while conn.read_request().await.is_some() {
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc").await;
        }
    })
    .await;
    let sidecar = start_with_timeouts(json!({"idle": "200ms"}), &[&backend]).await;
    sidecar.client().await.assert_reset_mid_response("/").await;
}

#[tokio::test]
async fn request_body_timeout_returns_408() {
    let backend = MockBackend::named("good").await;
    let sidecar = start_with_timeouts(json!({"idle": "200ms"}), &[&backend]).await;
    let mut client = sidecar.client().await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 10\r\n\r\npart").await;
    let response = client.receive().await.unwrap();
    assert_eq!((response.status(), response.header("connection")), (408, Some("close")));
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn interim_responses_prevent_timeout() {
    let backend = MockBackend::start(|mut conn| async move {
        while conn.read_request().await.is_some() {
            let mut tick = tokio::time::interval(std::time::Duration::from_millis(100));
            for _ in 0..25 {
                tick.tick().await;
                conn.send("HTTP/1.1 102 Processing\r\n\r\n").await;
            }
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ndone").await;
        }
    })
    .await;
    // The response takes more than twice the idle timeout.
    let sidecar = start_with_timeouts(json!({"firstByte": "100ms", "idle": "1s"}), &[&backend]).await;
    for request in
        ["GET / HTTP/1.1\r\nHost: a\r\n\r\n", "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"]
    {
        let mut client = sidecar.client().await;
        client.send(request).await;
        for _ in 0..25 {
            assert_eq!(client.receive_head().await.status(), 102);
        }
        assert_eq!(client.receive().await.unwrap().text(), "done");
    }
    assert_eq!(backend.requests().len(), 2);
}

#[tokio::test]
async fn interim_response_flood_fails_without_retry() {
    let flooding_backend = || {
        MockBackend::start(|mut conn| async move {
            conn.read_request().await;
            while conn.writer.write_all(b"HTTP/1.1 102 Processing\r\n\r\n").await.is_ok() {}
        })
    };
    let backends = [flooding_backend().await, flooding_backend().await];
    let sidecar = start_with_timeouts(json!({}), &[&backends[0], &backends[1]]).await;
    let mut client = sidecar.client().await;
    client.send("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
    let response = client.receive().await.unwrap();
    assert_eq!(response.status(), 502);
    assert!(response.text().contains("too many interim responses"), "{}", response.text());
    assert_eq!(backends.iter().map(|backend| backend.requests().len()).sum::<usize>(), 1);
}

#[tokio::test]
async fn idle_timeout_closes_http1_connection() {
    let backend = MockBackend::named("good").await;
    let sidecar = start_with_timeouts(json!({"idle": "200ms"}), &[&backend]).await;
    let mut client = sidecar.client().await;
    client.get("/").await;
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn idle_timeout_closes_http2_connection() {
    let backend = MockBackend::named("good").await;
    let sidecar = start_with_timeouts(json!({"idle": "200ms"}), &[&backend]).await;
    let client = H2Client::connect(sidecar.address()).await;
    assert_eq!(client.get("/").await.text(), "good");
    client.wait_closed().await.unwrap();
}

#[tokio::test]
async fn pings_do_not_reset_idle_timeout() {
    let backend = MockBackend::named("good").await;
    let sidecar = start_with_timeouts(json!({"idle": "200ms"}), &[&backend]).await;
    let stream = tokio::net::TcpStream::connect(sidecar.address()).await.unwrap();
    let (_sender, mut connection) = h2::client::handshake(stream).await.unwrap();
    let mut pings = connection.ping_pong().unwrap();
    let connection_task = tokio::spawn(connection);
    let mut tick = tokio::time::interval(std::time::Duration::from_millis(20));
    with_step_timeout("the connection to close", async {
        while pings.ping(h2::Ping::opaque()).await.is_ok() {
            tick.tick().await;
        }
    })
    .await;
    connection_task.await.unwrap().unwrap();
}

#[tokio::test]
async fn total_timeout_aborts_active_response_without_retry() {
    let trickling = MockBackend::start(|mut conn| async move {
        while conn.read_request().await.is_some() {
            conn.send("HTTP/1.1 200 OK\r\nETag: \"a\"\r\nContent-Length: 1000000\r\n\r\n").await;
            let mut ticker = tokio::time::interval(std::time::Duration::from_millis(5));
            for _ in 0..1_000_000 {
                ticker.tick().await;
                conn.send("x").await;
            }
        }
    })
    .await;
    let sidecar = start_with_timeouts(json!({"total": "300ms"}), &[&trickling]).await;
    sidecar.client().await.assert_reset_mid_response("/").await;
    assert_eq!(trickling.requests().len(), 1, "the response must not be resumed after the total timeout");
    assert_eq!(sidecar.metric_sum("sidecar_http_backend_ejections_total", "listener=\"test\""), 0.0);
}

#[tokio::test]
async fn total_timeout_spans_all_attempts() {
    let silent = [
        unresponsive_backend().await,
        unresponsive_backend().await,
        unresponsive_backend().await,
        unresponsive_backend().await,
    ];
    let backends: Vec<_> = silent.iter().collect();
    let sidecar = start_with_timeouts(json!({"firstByte": "10m", "total": "200ms"}), &backends).await;
    let response = sidecar.get("/").await;
    assert_eq!(response.status(), 504);
    assert!(response.text().contains("no response within 200ms"), "{}", response.text());
    assert_eq!(silent.iter().map(|backend| backend.requests().len()).sum::<usize>(), 1);
}

#[tokio::test]
async fn connect_timeout_covers_tls_handshake() {
    let unresponsive = MockBackend::start(|mut conn| async move {
        let _ = conn.reader.read_to_end(&mut Vec::new()).await;
    })
    .await;
    let client = TlsStore::default().client(&crds::config::BackendTls::default()).unwrap();
    let config = json!({"timeouts": {"connect": "100ms"}, "health": {"interval": "1h", "timeout": "1h"}});
    let sidecar = TestSidecar::with_config(config, vec![TestSite::with_tls(client, &[unresponsive.address])]);
    let response = sidecar.get("/").await;
    assert_eq!(response.status(), 502);
    assert!(response.text().contains("cannot connect"), "{}", response.text());
}

#[tokio::test]
async fn keep_alive_controls_upstream_connection_reuse() {
    for (keep_alive, connections) in [("1h", 1), ("0s", 3)] {
        let backend = MockBackend::named("good").await;
        let sidecar = start_with_timeouts(json!({"keepAlive": keep_alive}), &[&backend]).await;
        let mut client = sidecar.client().await;
        for _ in 0..3 {
            assert_eq!(client.get("/").await.text(), "good");
        }
        assert_eq!(backend.connections(), connections, "{keep_alive}");
    }
}

/// Starts a backend that delays each response until the next health check, which the sidecar sends when the
/// first byte is overdue.
async fn slow_backend(checks: &Arc<Semaphore>) -> MockBackend {
    let checks = Arc::clone(checks);
    MockBackend::start(move |mut conn| {
        let checks = Arc::clone(&checks);
        async move {
            while let Some(request) = conn.read_request().await {
                if request.start_line.contains("/health") {
                    checks.add_permits(1);
                } else if !request.start_line.contains("/quick") {
                    checks.acquire().await.unwrap().forget();
                }
                conn.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nslow").await;
            }
        }
    })
    .await
}

fn slow_request_count(backend: &MockBackend) -> usize {
    backend.requests().iter().filter(|request| request.start_line.starts_with("GET / ")).count()
}

#[tokio::test]
async fn no_retry_while_slow_backend_is_healthy() {
    let checks = Arc::new(Semaphore::new(0));
    let backends = [slow_backend(&checks).await, slow_backend(&checks).await];
    let addresses = backends.each_ref().map(|backend| backend.address);
    let config = json!({"health": {"path": "/health", "interval": "1h"}});
    let sidecar = TestSidecar::with_config(config, vec![TestSite::new("primary", &addresses)]);
    sidecar.wait_ready().await;
    checks.forget_permits(usize::MAX);
    assert_eq!(sidecar.get("/").await.text(), "slow");
    assert_eq!(backends.iter().map(slow_request_count).sum::<usize>(), 1);
}

#[tokio::test]
async fn no_retry_while_only_fast_requests_succeed() {
    let checks = Arc::new(Semaphore::new(0));
    let backends = [slow_backend(&checks).await, slow_backend(&checks).await];
    let addresses = backends.each_ref().map(|backend| backend.address);
    let config = json!({"health": {"path": "/health", "interval": "1h"}});
    let sidecar = TestSidecar::with_config(config, vec![TestSite::new("primary", &addresses)]);
    sidecar.wait_ready().await;
    checks.forget_permits(usize::MAX);
    let slow = sidecar.get("/");
    let quick = async {
        wait_until("the slow request", || backends.iter().any(|backend| slow_request_count(backend) > 0))
            .await;
        let mut client = sidecar.client().await;
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(50));
        while sidecar.listener.inflight_requests() > 0 {
            tick.tick().await;
            client.get("/quick").await;
        }
    };
    let (response, ()) = tokio::join!(slow, quick);
    assert_eq!(response.text(), "slow");
    assert_eq!(backends.iter().map(slow_request_count).sum::<usize>(), 1);
}

#[tokio::test]
async fn stalled_get_waits_for_retry_budget() {
    // This backend never responds to `/stalled`, and closes the connection on any other request.
    let faulty = MockBackend::start(|mut conn| async move {
        while conn.read_request().await.is_some_and(|request| request.start_line.contains("/stalled")) {}
    })
    .await;
    let healthy = MockBackend::named("good").await;
    let config = json!({
        "timeouts": {"firstByte": "20ms"}, "balance": "RoundRobin", "outlierDetection": {"consecutiveErrors": 0},
    });
    let sites = vec![TestSite::new("primary", &[faulty.address, healthy.address])];
    let sidecar = TestSidecar::with_config(config, sites);
    sidecar.wait_ready().await;
    let mut client = sidecar.client().await;
    while client.get("/").await.status() != 502 {}
    for _ in 0..4 {
        assert_eq!(client.get("/stalled").await.text(), "good");
    }
}

#[tokio::test]
async fn retry_stalled_get_when_other_backend_responds() {
    // The silent backend accepts connections, so it passes its health checks.
    let silent = unresponsive_backend().await;
    let healthy = MockBackend::named("good").await;
    let sidecar = start_with_timeouts(json!({}), &[&silent, &healthy]).await;
    // Round robin is per thread, so it may take several requests until one is stuck at the silent backend and
    // a later one gets a response.
    let request_counts = || [&silent, &healthy].map(|backend| backend.requests().len());
    let mut waiting = Vec::new();
    let mut before = [0, 0];
    while !(before[0] > 0 && request_counts()[1] > before[1]) {
        before = request_counts();
        let mut client = sidecar.client().await;
        client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        waiting.push(client);
        wait_until("the request reaches a backend", || {
            request_counts().iter().sum::<usize>() >= waiting.len()
        })
        .await;
    }
    for client in &mut waiting {
        assert_eq!(client.receive().await.unwrap().text(), "good");
    }
    assert_eq!(slow_request_count(&silent), before[0]);
}
