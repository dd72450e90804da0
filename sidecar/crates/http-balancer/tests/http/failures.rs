//! Backend failure tests: which requests are retried, and what the client sees.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use serde_json::json;
use sidecar_core::balance::{BackendSet, UnavailableSource};
use sidecar_net::tls::TlsStore;
use tokio::{io::AsyncReadExt, sync::Notify};

use crate::support::{
    BackendConnection, MockBackend, TestSidecar, TestSite, refusing_address, stop_backend, wait_until,
    with_step_timeout,
};

const OK_RESPONSE: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// Starts a backend that reads a request and then resets the connection.
async fn resetting_backend() -> MockBackend {
    MockBackend::start(|mut conn| async move {
        conn.read_request().await;
        conn.reset();
    })
    .await
}

#[tokio::test]
async fn retry_any_method_after_connection_refused() {
    let bad = MockBackend::named("bad").await;
    let good = MockBackend::named("good").await;
    let sidecar = TestSidecar::start(&[bad.address, good.address]).await;
    let failures = format!(
        "sidecar_http_connect_failures_total{{listener=\"test\",site=\"primary\",backend=\"{}\"}}",
        bad.address
    );
    stop_backend(bad).await;
    for _ in 0..20 {
        assert_eq!(sidecar.client().await.post("/", "body").await.text(), "good");
    }
    assert_eq!(good.requests().len(), 20);
    assert!(good.requests().iter().all(|request| request.text() == "body"));
    assert_eq!(sidecar.metric(&failures), Some(1.0), "one failure must mark the backend down");
}

#[tokio::test]
async fn retry_get_after_reset() {
    let bad = resetting_backend().await;
    let good = MockBackend::named("good").await;
    let sidecar = TestSidecar::start(&[bad.address, good.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..100 {
        assert_eq!(client.get("/").await.text(), "good");
    }
    assert!(!bad.requests().is_empty());
    let series = format!(
        "sidecar_http_retries_total{{listener=\"test\",site=\"primary\",backend=\"{}\"}}",
        bad.address
    );
    assert_eq!(sidecar.metric(&series), Some(bad.requests().len() as f64));
}

#[tokio::test]
async fn no_retry_of_post_after_reset() {
    let one = resetting_backend().await;
    let two = resetting_backend().await;
    let sidecar = TestSidecar::start(&[one.address, two.address]).await;
    let response = sidecar.client().await.post("/", "x").await;
    assert_eq!(response.status(), 502);
    assert!(response.text().contains("reset"), "{}", response.text());
    assert_eq!(one.requests().len() + two.requests().len(), 1);
}

#[tokio::test]
async fn retry_stops_after_three_attempts() {
    let mut backends = Vec::new();
    for _ in 0..5 {
        backends.push(resetting_backend().await);
    }
    let addresses: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    let sidecar = TestSidecar::start(&addresses).await;
    assert_eq!(sidecar.get("/").await.status(), 502);
    assert_eq!(backends.iter().map(|backend| backend.requests().len()).sum::<usize>(), 3);
}

#[tokio::test]
async fn error_response_lists_every_failed_attempt() {
    let one = resetting_backend().await;
    let two = resetting_backend().await;
    let sidecar = TestSidecar::start(&[one.address, two.address]).await;
    let response = sidecar.get("/").await;
    assert_eq!(response.status(), 502);
    for backend in [&one, &two] {
        assert!(
            response.text().contains(&format!("site primary backend {}: ", backend.address)),
            "{}",
            response.text()
        );
    }
}

#[tokio::test]
async fn truncated_response_never_ends_cleanly() {
    for head in ["Content-Length: 10", "Transfer-Encoding: chunked", "Connection: close"] {
        let release = Arc::new(Notify::new());
        let shared = Arc::clone(&release);
        let backend = MockBackend::start(move |mut conn| {
            let shared = Arc::clone(&shared);
            async move {
                // Health check connections carry no request.
                let Some(_) = conn.read_request().await else { return };
                let body = if head.starts_with('T') { "3\r\nabc\r\n" } else { "abc" };
                conn.send(format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}")).await;
                shared.notified().await;
                conn.reset();
            }
        })
        .await;
        let sidecar = TestSidecar::start(&[backend.address]).await;
        let mut client = sidecar.client().await;
        client.send("GET / HTTP/1.0\r\nHost: a\r\n\r\n").await;
        client.receive_head().await;
        client.reader.read_exact(&mut [0; 3]).await.unwrap();
        release.notify_one();
        let mut rest = Vec::new();
        let result = with_step_timeout("the connection to close", client.reader.read_to_end(&mut rest)).await;
        assert!(result.is_err(), "{head}: ended cleanly after {rest:?}");
    }
}

#[tokio::test]
async fn retry_hanging_get_on_next_site() {
    let hanging = MockBackend::start(|mut conn| async move {
        conn.read_request().await;
        std::future::pending::<()>().await;
    })
    .await;
    let good = MockBackend::named("good").await;
    let sites =
        vec![TestSite::new("primary", &[hanging.address]), TestSite::new("recovery", &[good.address])];
    let sidecar = TestSidecar::with_config(json!({"retries": {"slow": true}}), sites);
    sidecar.wait_ready().await;
    assert_eq!(sidecar.get("/").await.text(), "good");
    assert_eq!(hanging.requests().len(), 1);
}

#[tokio::test]
async fn fails_over_when_all_backends_refuse() {
    let good = MockBackend::named("good").await;
    let dead: Vec<_> = std::iter::repeat_with(refusing_address).take(20).collect();
    let sites = vec![TestSite::new("primary", &dead), TestSite::new("recovery", &[good.address])];
    let sidecar = TestSidecar::with_config(json!({"health": {"enabled": false}}), sites);
    for _ in 0..5 {
        assert_eq!(sidecar.client().await.post("/", "body").await.text(), "good");
    }
}

#[tokio::test]
async fn fails_over_after_second_connect_timeout() {
    let accepted = Arc::<AtomicUsize>::default();
    // Connecting includes the TLS handshake, which these backends never complete.
    let mut stalled = Vec::new();
    for _ in 0..6 {
        let accepted = Arc::clone(&accepted);
        let conn = move |conn: BackendConnection| {
            accepted.fetch_add(1, Ordering::Relaxed);
            async move {
                let BackendConnection { mut reader, writer: _writer, .. } = conn;
                let _ = reader.read_to_end(&mut Vec::new()).await;
            }
        };
        stalled.push(MockBackend::start(conn).await);
    }
    let addresses: Vec<_> = stalled.iter().map(|backend| backend.address).collect();
    let client = TlsStore::default().client(&crds::config::BackendTls::default()).unwrap();
    let good = MockBackend::named("good").await;
    let recovery = TestSite::new("recovery", &[good.address]);
    let fields = json!({"timeouts": {"connect": "100ms"}, "health": {"enabled": false}});
    let sidecar = TestSidecar::with_config(fields, vec![TestSite::with_tls(client, &addresses), recovery]);
    assert_eq!(sidecar.get("/").await.text(), "good");
    assert_eq!(accepted.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn discards_idle_connection_closed_by_backend() {
    let close = Arc::new(tokio::sync::Notify::new());
    let closing = Arc::clone(&close);
    let backend = MockBackend::start(move |mut conn| {
        let close = Arc::clone(&closing);
        async move {
            for _ in 0..2 {
                if conn.read_request().await.is_none() {
                    return;
                }
                conn.send(OK_RESPONSE).await;
            }
            close.notified().await;
        }
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    for round in 1..=5 {
        for _ in 0..2 {
            // A POST is not retried, so it would fail on a closed connection.
            client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n").await;
            assert_eq!(client.receive().await.unwrap().status(), 200);
        }
        assert_eq!(backend.connections(), round, "the second request reuses the connection");
        close.notify_one();
        let is_closed = || sidecar.metric("sidecar_http_backend_connections") == Some(0.0);
        wait_until("the sidecar drops the closed connection", is_closed).await;
    }
}

#[tokio::test]
async fn retry_get_when_reused_connection_closes() {
    let closing = || {
        MockBackend::start(|mut conn| async move {
            if conn.read_request().await.is_some() {
                conn.send(OK_RESPONSE).await;
                // Close without responding, as if the backend's idle timeout had just expired.
                conn.read_request().await;
            }
        })
    };
    let backends = [closing().await, closing().await];
    let sidecar = TestSidecar::start(&backends.each_ref().map(|backend| backend.address)).await;
    let mut client = sidecar.client().await;
    for _ in 0..20 {
        assert_eq!(client.get("/").await.status(), 200);
    }
    let attempts: usize = backends.iter().map(|backend| backend.requests().len()).sum();
    assert!(attempts > 20, "no connection was reused");
}

#[tokio::test]
async fn retry_on_sole_backend_after_stale_connection() {
    let backend = MockBackend::start(|mut conn| async move {
        conn.read_request().await;
        conn.send(OK_RESPONSE).await;
        conn.read_request().await;
        conn.reset();
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..10 {
        assert_eq!(client.get("/").await.text(), "ok");
    }
}

#[tokio::test]
async fn aborted_upload_does_not_penalize_backend() {
    let backend = MockBackend::named("a").await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    for _ in 0..10 {
        let mut client = sidecar.client().await;
        client.send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\nabc").await;
        wait_until("the request is in flight", || sidecar.listener.inflight_requests() > 0).await;
        drop(client);
        wait_until("the request is finished", || sidecar.listener.inflight_requests() == 0).await;
    }
    assert_eq!(sidecar.get("/").await.text(), "a");
    let up = format!(
        "sidecar_http_backend_up{{listener=\"test\",site=\"primary\",backend=\"{}\"}}",
        backend.address
    );
    assert_eq!(sidecar.metric(&up), Some(1.0));
    assert_eq!(sidecar.metric("sidecar_http_backend_requests_in_flight"), Some(0.0));
}

#[tokio::test]
async fn early_response_survives_continued_upload() {
    let backend = MockBackend::start(|mut conn| async move {
        if conn.read_request_head().await.is_some() {
            conn.send("HTTP/1.1 413 Content Too Large\r\nConnection: close\r\nContent-Length: 2\r\n\r\nno")
                .await;
        }
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    client.send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000000\r\n\r\nabc").await;
    wait_until("the response is sent", || {
        sidecar.listener.inflight_requests() == 0 && backend.requests().len() == 1
    })
    .await;
    for _ in 0..64 {
        client.send(vec![7; 1 << 15]).await;
    }
    let response = client.receive().await.unwrap();
    assert_eq!((response.status(), response.text().as_str()), (413, "no"));
    assert!(!sidecar.listener.is_idle(), "the client has not closed its connection yet");
    let mut rest = Vec::new();
    with_step_timeout("EOF", client.reader.read_to_end(&mut rest)).await.unwrap();
    drop(client);
    wait_until("the connection is closed", || sidecar.listener.is_idle()).await;
}

#[tokio::test]
async fn recovered_backend_serves_next_request() {
    let address = refusing_address();
    let sidecar = TestSidecar::start(&[address]).await;
    let start = Instant::now();
    assert_eq!(sidecar.get("/").await.status(), 503);
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
    let _recovered = MockBackend::from_listener(
        tokio::net::TcpListener::bind(address).await.unwrap(),
        |mut conn| async move {
            while conn.read_request().await.is_some() {
                conn.send(OK_RESPONSE).await;
            }
        },
    );
    let response = sidecar.get("/").await;
    assert_eq!(response.status(), 200, "{}", response.text());
}

#[tokio::test]
async fn no_live_backend_503_explains_cause() {
    let site = TestSite::new("primary", &[]);
    site.send_backend_set(BackendSet {
        unavailable_sources: vec![UnavailableSource {
            name: "Service storage/minio".into(),
            message: "does not exist".into(),
            fix: Some("create it or correct the policy"),
        }],
        synced: true,
        ..BackendSet::default()
    });
    let sidecar = TestSidecar::with_sites(vec![site, TestSite::new("recovery", &[refusing_address()])]);
    sidecar.wait_ready().await;
    let response = sidecar.get("/").await;
    assert_eq!(response.status(), 503);
    assert_eq!(response.header("content-type"), Some("text/plain; charset=utf-8"));
    assert!(response.header("retry-after").is_some());
    assert_eq!(
        response.text(),
        "listener test has no live backend\n\
         site primary: Service storage/minio: does not exist; create it or correct the policy\n\
         site recovery: the only backend failed its last check: connection refused\n"
    );
}

/// Sends `requests` requests to two backends: a healthy one and one that always returns `response`. Returns
/// the ejection count and request count of the latter.
async fn measure_ejections(balance: &str, response: &str, requests: usize) -> (f64, usize) {
    let bad = MockBackend::returning(response).await;
    let good = MockBackend::named("good").await;
    let site = TestSite::new("primary", &[bad.address, good.address]);
    let sidecar = TestSidecar::with_config(json!({"balance": balance}), vec![site]);
    sidecar.wait_ready().await;
    let ejections = format!(
        "sidecar_http_backend_ejections_total{{listener=\"test\",site=\"primary\",backend=\"{}\"}}",
        bad.address
    );
    for _ in 0..requests {
        sidecar.get("/").await;
    }
    (sidecar.metric(&ejections).unwrap(), bad.requests().len())
}

#[tokio::test]
async fn ejects_backend_returning_500() {
    let (ejections, received) =
        measure_ejections("Adaptive", "HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n", 200).await;
    assert_eq!(ejections, 1.0);
    assert!(received < 60, "{received} of 200");
}

#[tokio::test]
async fn non_failure_statuses_never_eject() {
    for response in [
        "HTTP/1.1 501 Not Implemented\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 503 Slow Down\r\nx-minio-error-code: SlowDown\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
    ] {
        let (ejections, received) = measure_ejections("RoundRobin", response, 60).await;
        assert_eq!(ejections, 0.0, "{response}");
        assert!(received == 30, "{response}: {received} of 60");
    }
}

#[tokio::test]
async fn ejects_backend_truncating_responses() {
    let bad = MockBackend::start(|mut conn| async move {
        if conn.read_request().await.is_some() {
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nabc").await;
            conn.reset();
        }
    })
    .await;
    let good = MockBackend::named("good").await;
    let sidecar = TestSidecar::start(&[bad.address, good.address]).await;
    let ejected = format!(
        "sidecar_http_backend_ejected{{listener=\"test\",site=\"primary\",backend=\"{}\"}}",
        bad.address
    );
    for _ in 0..100 {
        let mut client = sidecar.client().await;
        client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        // A truncated response is expected to surface as a connection error.
        let _ = client.receive().await;
    }
    assert_eq!(sidecar.metric(&ejected), Some(1.0));
    assert!(bad.requests().len() < 40, "{}", bad.requests().len());
}
