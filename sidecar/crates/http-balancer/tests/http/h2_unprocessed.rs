//! Tests for requests that an HTTP/2 backend reports as unprocessed. They are retried with their full body,
//! regardless of method.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crds::config::BackendProtocol;
use http::Request;
use serde_json::json;
use sidecar_net::tls::TlsStore;
use testkit::{STEP_TIMEOUT, timeout_or_panic};
use tokio::sync::Notify;

use crate::support::{
    TestSidecar, TestSite,
    frames::{
        DATA, FrameBackend, FrameConnection, HEADERS, HTTP_1_1_REQUIRED, INTERNAL_ERROR, REFUSED_STREAM,
    },
    h2::{H2Backend, H2Client, post, send_body},
    tls::{SecretVolume, TestCa, TlsTerminator, server_config},
    with_step_timeout,
};

/// The default HTTP/2 flow-control window.
const INITIAL_WINDOW: u32 = 65_535;

async fn start_round_robin_sidecar(backends: &[std::net::SocketAddr]) -> TestSidecar {
    let site = TestSite::new("primary", backends).with_protocol(BackendProtocol::Http2);
    let sidecar = TestSidecar::with_config(json!({"balance": "RoundRobin"}), vec![site]);
    sidecar.wait_ready().await;
    sidecar
}

/// Maps each request body to the number of times it was served.
type ServedCounts = Arc<Mutex<HashMap<Vec<u8>, usize>>>;

/// Serves `max_requests` requests on a connection, sends GOAWAY and ignores later streams, as nginx does.
async fn serve_until_goaway(
    mut connection: FrameConnection,
    max_requests: usize,
    served: ServedCounts,
) -> Option<()> {
    let mut bodies = HashMap::new();
    let mut accepted = 0;
    let mut finished = 0;
    while finished < max_requests {
        let frame = connection.next_stream_frame().await?;
        if frame.kind == DATA {
            connection.send_window_update(0, frame.payload.len()).await?;
        }
        if frame.kind == HEADERS && accepted < max_requests {
            accepted += 1;
            bodies.insert(frame.stream_id, Vec::new());
            if accepted == max_requests {
                connection.send_goaway(frame.stream_id).await?;
            }
        }
        let last = frame.is_end_stream();
        let Some(body) = bodies.get_mut(&frame.stream_id) else { continue };
        if frame.kind == DATA {
            body.extend(&frame.payload);
            connection.send_window_update(frame.stream_id, frame.payload.len()).await?;
        }
        if last {
            finished += 1;
            *served.lock().unwrap().entry(bodies.remove(&frame.stream_id)?).or_default() += 1;
            connection.respond(frame.stream_id).await?;
        }
    }
    // Read until the sidecar closes. Closing with unread bytes would send a TCP RST, which can discard
    // responses.
    while connection.next_stream_frame().await.is_some() {}
    Some(())
}

#[tokio::test]
async fn retry_after_goaway_serves_exactly_once() {
    // Use per-connection limits both below and above the request concurrency.
    for max_requests in [7, 50] {
        let served = ServedCounts::default();
        let shared = Arc::clone(&served);
        let backend = FrameBackend::start(INITIAL_WINDOW, move |connection| {
            serve_until_goaway(connection, max_requests, Arc::clone(&shared))
        })
        .await;
        let sidecar = start_round_robin_sidecar(&[backend.address]).await;
        let h2_client = H2Client::connect(sidecar.address()).await;
        let tasks = (0..20).map(|task| {
            let sidecar = &sidecar;
            let h2_client = &h2_client;
            async move {
                let mut h1_client = sidecar.client().await;
                for round in 0..20 {
                    let body = format!("{task}/{round} ").repeat(1 + round * 100);
                    let status = match (task + round) % 3 {
                        0 => h1_client.post("/", &body).await.status(),
                        1 => h2_client.send(post("/"), body).await.unwrap().status(),
                        _ => {
                            let mut request = post("/");
                            request.headers_mut().insert("content-length", body.len().into());
                            h2_client.send(request, body).await.unwrap().status()
                        }
                    };
                    assert_eq!(status, 200);
                }
            }
        });
        with_step_timeout("all responses", futures::future::join_all(tasks)).await;
        let served = served.lock().unwrap();
        assert_eq!(
            (served.len(), served.values().sum::<usize>()),
            (400, 400),
            "each request must be served exactly once"
        );
        assert!(backend.connections() >= 400 / max_requests);
    }
}

/// Posts `body` over HTTP/1.1 with `Content-Length`, over HTTP/1.1 chunked, and over HTTP/2. Returns the
/// statuses.
async fn post_with_each_framing(sidecar: &TestSidecar, body: &str) -> Vec<u16> {
    let mut h1_client = sidecar.client().await;
    let h2_client = H2Client::connect(sidecar.address()).await;
    let length = body.len();
    let sized = h1_client.post("/", body).await.status();
    let mut h1_client = sidecar.client().await;
    let head = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
    h1_client.send(format!("{head}{length:x}\r\n{body}\r\n0\r\n\r\n")).await;
    let chunked = h1_client.receive().await.unwrap().status();
    vec![sized, chunked, h2_client.send(post("/"), body.to_owned()).await.unwrap().status()]
}

#[tokio::test]
async fn retry_replays_body_up_to_64_kib() {
    for sends_goaway in [false, true] {
        for (length, expected) in [(5, 200), (64 * 1024, 200), (100_000, 502)] {
            // Refuse the request only after its whole body has arrived.
            let refusing = FrameBackend::start(1 << 20, move |mut connection| async move {
                let mut received = 0;
                loop {
                    let frame = connection.next_stream_frame().await?;
                    received += if frame.kind == DATA { frame.payload.len() } else { 0 };
                    connection
                        .send_window_update(0, if frame.kind == DATA { frame.payload.len() } else { 0 })
                        .await?;
                    if received == length && frame.is_end_stream() {
                        received = 0;
                        match sends_goaway {
                            true => connection.send_goaway(0).await?,
                            false => connection.reset_stream(frame.stream_id, REFUSED_STREAM).await?,
                        }
                    }
                }
            })
            .await;
            let good = H2Backend::start(move |incoming| async move {
                let received_request = incoming.read().await.unwrap();
                assert_eq!(received_request.request.body.len(), length);
                received_request.respond(http::Response::new(()), "").await;
            })
            .await;
            let sidecar = start_round_robin_sidecar(&[refusing.address, good.address]).await;
            let mut statuses = Vec::new();
            for _ in 0..3 {
                statuses.extend(post_with_each_framing(&sidecar, &"x".repeat(length)).await);
            }
            assert!(statuses.iter().all(|status| [200, expected].contains(status)), "{length}: {statuses:?}");
            assert!(statuses.contains(&expected), "{length}: {statuses:?}");
            assert!(refusing.connections() > 0);
            let up = format!(
                "sidecar_http_backend_up{{listener=\"test\",site=\"primary\",backend=\"{}\"",
                refusing.address
            );
            assert_eq!(sidecar.metric(&up), Some(1.0), "the backend must not be marked down");
        }
    }
}

#[tokio::test]
async fn retry_flow_blocked_request_on_new_connection() {
    for sends_goaway in [false, true] {
        let backend = FrameBackend::start(0, move |mut connection| async move {
            loop {
                let frame = connection.next_stream_frame().await?;
                match frame.kind {
                    // The first connection refuses every stream before granting any window for the body.
                    HEADERS if connection.index == 0 && sends_goaway => connection.send_goaway(0).await?,
                    HEADERS if connection.index == 0 => {
                        connection.reset_stream(frame.stream_id, REFUSED_STREAM).await?
                    }
                    _ if frame.is_end_stream() => connection.respond(frame.stream_id).await?,
                    _ => connection.send_window_update(frame.stream_id, 100_000).await?,
                }
            }
        })
        .await;
        let sidecar = start_round_robin_sidecar(&[backend.address]).await;
        assert_eq!(post_with_each_framing(&sidecar, "hello").await, [200; 3]);
        let mut client = sidecar.client().await;
        for method in ["GET", "DELETE"] {
            client.send(format!("{method} / HTTP/1.1\r\nHost: a\r\n\r\n")).await;
            assert_eq!(client.receive().await.unwrap().status(), 200);
        }
    }
}

#[tokio::test]
async fn no_retry_of_post_after_headers_delivered() {
    for closes in [false, true] {
        let heads = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&heads);
        let backend = FrameBackend::start(0, move |mut connection| {
            let heads = Arc::clone(&counted);
            async move {
                loop {
                    let frame = connection.next_stream_frame().await?;
                    if frame.is_end_stream() {
                        connection.respond(frame.stream_id).await?;
                        continue;
                    }
                    heads.fetch_add(1, Ordering::Relaxed);
                    if closes {
                        return None;
                    }
                    connection.reset_stream(frame.stream_id, INTERNAL_ERROR).await?;
                }
            }
        })
        .await;
        let sidecar = start_round_robin_sidecar(&[backend.address]).await;
        let mut client = sidecar.client().await;
        for count in 1..=3 {
            assert_eq!(client.get("/").await.status(), 200, "the connection must be usable");
            assert_eq!(client.post("/", "hello").await.status(), 502);
            assert_eq!(heads.load(Ordering::Relaxed), count);
        }
    }
}

#[tokio::test]
async fn exhausted_retry_does_not_mark_backend_down() {
    for refuses in [false, true] {
        let backend = FrameBackend::start(INITIAL_WINDOW, move |mut connection| async move {
            if !refuses {
                connection.send_goaway(0).await?;
            }
            loop {
                let frame = connection.next_stream_frame().await?;
                if refuses && frame.kind == HEADERS {
                    connection.reset_stream(frame.stream_id, REFUSED_STREAM).await?;
                }
            }
        })
        .await;
        let sidecar = start_round_robin_sidecar(&[backend.address]).await;
        let mut client = sidecar.client().await;
        for _ in 0..5 {
            let response = client.post("/", "x").await;
            assert_eq!(response.status(), 502);
            assert!(response.text().contains("the request"), "{}", response.text());
        }
        if refuses {
            assert!(
                (4..=8).contains(&backend.connections()),
                "existing connections should be reused: {}",
                backend.connections()
            );
        } else {
            assert_eq!(backend.connections(), 5 * 4);
        }
        let up = sidecar.metric("sidecar_http_backend_up{");
        assert_eq!(up, Some(1.0), "the backend must not be marked down");
    }
}

#[tokio::test]
async fn handles_http_1_1_required() {
    let backend = FrameBackend::start(INITIAL_WINDOW, |mut connection| async move {
        loop {
            let frame = connection.next_stream_frame().await?;
            if frame.is_end_stream() {
                connection.reset_stream(frame.stream_id, HTTP_1_1_REQUIRED).await?;
            }
        }
    })
    .await;
    let ca = TestCa::new();
    let pair = ca.issue(&["127.0.0.1"]);
    let volume = SecretVolume::from_cert(&pair, &ca);
    let mut config = server_config(&pair, None);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let terminator = TlsTerminator::start(config, backend.address).await;
    for (protocol, status, text) in
        [(BackendProtocol::Auto, 200, "HTTP/1.1"), (BackendProtocol::Http2, 502, "set protocol: Http1")]
    {
        let client = TlsStore::default().client(&volume.backend_tls()).unwrap();
        let site = TestSite::with_tls(client, &[terminator.address]).with_protocol(protocol);
        let sidecar = TestSidecar::with_sites(vec![site]);
        sidecar.wait_ready().await;
        for _ in 0..3 {
            let response = sidecar.client().await.post("/", "hello").await;
            assert_eq!(response.status(), status);
            assert!(response.text().contains(text), "{}", response.text());
        }
    }
}

fn grpc_request() -> Request<()> {
    let mut request = post("/test.Echo/One");
    request.headers_mut().insert("content-type", "application/grpc".parse().unwrap());
    request
}

#[tokio::test]
async fn interrupted_grpc_calls_end_as_unavailable() {
    // Covers an unprocessed call that is too large to replay, and a call whose response has started.
    let backend = FrameBackend::start(1 << 20, move |mut connection| async move {
        loop {
            let frame = connection.next_stream_frame().await?;
            if frame.payload == b"hello" {
                return connection.start_response(frame.stream_id, b"hello").await;
            }
            if frame.is_end_stream() {
                connection.reset_stream(frame.stream_id, REFUSED_STREAM).await?;
            }
            if frame.kind == DATA {
                connection.send_window_update(0, frame.payload.len()).await?;
            }
        }
    })
    .await;
    let sidecar = start_round_robin_sidecar(&[backend.address]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let response = client.send(grpc_request(), vec![0; 100_000]).await.unwrap();
    assert_eq!((response.status(), response.header("grpc-status")), (200, Some("14")));
    let response = client.send(grpc_request(), "hello").await.unwrap();
    assert_eq!((response.status(), response.text().as_str()), (200, "hello"));
    assert_eq!(response.trailers.unwrap()["grpc-status"], "14");
}

#[tokio::test]
async fn stalled_upload_does_not_block_others() {
    let is_stuck = Arc::new(Notify::new());
    let shared = Arc::clone(&is_stuck);
    let backend = H2Backend::start(move |mut incoming| {
        let is_stuck = Arc::clone(&shared);
        async move {
            if incoming.head.uri().path() == "/stuck" {
                let mut tick = tokio::time::interval(Duration::from_millis(2));
                // The connection window is no larger than the window of a single stream.
                while incoming.body.flow_control().used_capacity() < INITIAL_WINDOW as usize {
                    tick.tick().await;
                }
                is_stuck.notify_one();
                return std::future::pending().await;
            }
            incoming.read().await.unwrap().respond(http::Response::new(()), "ok").await;
        }
    })
    .await;
    let sidecar = start_round_robin_sidecar(&[backend.address]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let mut stuck = Box::pin(client.send(post("/stuck"), vec![0; 100_000]));
    let others = async {
        is_stuck.notified().await;
        let other = || client.send(post("/"), vec![0; 100_000]);
        // Detecting the stall takes a moment, and a request sent before then stalls too.
        while tokio::time::timeout(Duration::from_millis(300), other()).await.is_err() {}
        for _ in 0..10 {
            assert_eq!(other().await.unwrap().text(), "ok");
        }
    };
    tokio::select! {
        _ = &mut stuck => panic!("the stalled upload must not complete"),
        () = others => {}
    }
}

#[tokio::test]
async fn malformed_responses_spare_other_streams() {
    let malformed = Arc::<AtomicUsize>::default();
    let upload_started = Arc::new(Notify::new());
    let counted = Arc::clone(&malformed);
    let seen = Arc::clone(&upload_started);
    let backend = FrameBackend::start(INITIAL_WINDOW, move |mut connection| {
        let malformed = Arc::clone(&counted);
        let upload_started = Arc::clone(&seen);
        async move {
            loop {
                let frame = connection.next_stream_frame().await?;
                if frame.is_get() {
                    connection.send_malformed_response(frame.stream_id).await?;
                    malformed.fetch_add(1, Ordering::Relaxed);
                } else if frame.is_end_stream() {
                    connection.respond(frame.stream_id).await?;
                } else {
                    upload_started.notify_one();
                }
            }
        }
    })
    .await;
    let sidecar = start_round_robin_sidecar(&[backend.address]).await;
    let client = H2Client::connect(sidecar.address()).await;
    let (response, upload) = client.open_stream(post("/")).await;
    with_step_timeout("the upload", upload_started.notified()).await;
    // Exceed the number of stream errors at which `h2` closes a connection.
    timeout_or_panic(STEP_TIMEOUT * 6, "the malformed responses", async {
        while malformed.load(Ordering::Relaxed) < 1500 {
            client.get("/").await;
        }
    })
    .await;
    send_body(upload, "hello".into(), None).await;
    assert_eq!(with_step_timeout("a response", response).await.unwrap().status(), 200);
}
