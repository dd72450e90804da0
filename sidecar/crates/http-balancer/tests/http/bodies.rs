//! Body tests: bodies of any framing and size arrive intact, and a truncated body never looks complete.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crds::config::BackendProtocol;
use serde_json::json;
use sidecar_net::pipe::Pipe;
use testkit::pattern;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{sleep, timeout},
};

use crate::support::{MockBackend, TestSidecar, with_step_timeout};

/// Large enough to be spliced through a pipe, and not a multiple of any buffer size.
const LARGE_BODY_LEN: usize = 3 * 1024 * 1024 + 17;

fn response_with_content_length(body: &[u8]) -> Vec<u8> {
    let mut response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len()).into_bytes();
    response.extend_from_slice(body);
    response
}

/// On a slow machine, the default `keepAlive` could close the backend connection between two large requests.
async fn start_with_long_keep_alive(backend: &MockBackend) -> TestSidecar {
    let config = json!({"timeouts": {"keepAlive": "1h"}});
    TestSidecar::start_configured(config, BackendProtocol::Http1, &[backend.address]).await
}

#[tokio::test]
async fn large_bodies_round_trip_on_reused_connection() {
    let backend = MockBackend::returning(response_with_content_length(&pattern(LARGE_BODY_LEN))).await;
    let sidecar = start_with_long_keep_alive(&backend).await;
    let mut client = sidecar.client().await;
    for length in [LARGE_BODY_LEN, 1, 300_000, LARGE_BODY_LEN] {
        let mut request =
            format!("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n").into_bytes();
        request.extend_from_slice(&pattern(length));
        client.send(request).await;
        assert!(client.receive().await.unwrap().body == pattern(LARGE_BODY_LEN));
        assert!(backend.requests().last().unwrap().body == pattern(length), "{length} bytes");
    }
    assert_eq!(backend.connections(), 1);
    let labels = format!("listener=\"test\",site=\"primary\",backend=\"{}\"", backend.address);
    let metric = |name: &str| sidecar.metric(&format!("{name}{{{labels}}}"));
    assert_eq!(metric("sidecar_http_received_bytes_total"), Some((4 * LARGE_BODY_LEN) as f64));
    assert_eq!(metric("sidecar_http_sent_bytes_total"), Some((2 * LARGE_BODY_LEN + 300_001) as f64));
}

#[tokio::test]
async fn large_bodies_round_trip_without_pipes() {
    let backend = MockBackend::returning(response_with_content_length(&pattern(LARGE_BODY_LEN))).await;
    let sidecar = start_with_long_keep_alive(&backend).await;
    let mut client = sidecar.client().await;
    let mut request =
        format!("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: {LARGE_BODY_LEN}\r\n\r\n").into_bytes();
    request.extend_from_slice(&pattern(LARGE_BODY_LEN));
    // Exhaust the process-wide pipe limit. Concurrent tests fall back to copying while these pipes are held.
    let _pipes: Vec<_> = std::iter::from_fn(Pipe::try_acquire).collect();
    for _ in 0..2 {
        client.send(&request).await;
        assert!(client.receive().await.unwrap().body == pattern(LARGE_BODY_LEN));
        assert!(backend.requests().last().unwrap().body == pattern(LARGE_BODY_LEN));
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn large_chunked_bodies_round_trip() {
    let chunks: Vec<u8> = pattern(LARGE_BODY_LEN)
        .chunks(77_777)
        .flat_map(|chunk| [format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat())
        .chain(*b"0\r\n\r\n")
        .collect();
    let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
    let backend = MockBackend::returning([head.as_bytes(), &chunks].concat()).await;
    let sidecar = start_with_long_keep_alive(&backend).await;
    let mut client = sidecar.client().await;
    for _ in 0..2 {
        client.send("PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n").await;
        client.send(&chunks).await;
        assert!(client.receive().await.unwrap().body == pattern(LARGE_BODY_LEN));
        assert!(backend.requests().last().unwrap().body == pattern(LARGE_BODY_LEN));
    }
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn dechunks_response_for_http10_client() {
    let backend = MockBackend::returning(
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2;x=y\r\nde\r\n0\r\nx-sum: 7\r\n\r\n",
    )
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    client.send("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
    let head = client.receive_head().await;
    assert_eq!((head.header("transfer-encoding"), head.header("connection")), (None, Some("close")));
    let mut body = String::new();
    with_step_timeout("the body", client.reader.read_to_string(&mut body)).await.unwrap();
    assert_eq!(body, "abcde");
}

#[tokio::test]
async fn http10_client_can_keep_alive() {
    let backend = MockBackend::named("a").await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..3 {
        client.send("GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").await;
        let response = client.receive().await.unwrap();
        assert_eq!((response.text().as_str(), response.header("connection")), ("a", Some("keep-alive")));
    }
}

#[tokio::test]
async fn close_delimited_response_becomes_chunked() {
    let backend = MockBackend::start(|mut conn| async move {
        let Some(_) = conn.read_request().await else { return };
        conn.send("HTTP/1.0 200 OK\r\n\r\nabc").await;
        conn.send("de").await;
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..2 {
        let response = client.get("/").await;
        assert!(response.chunked);
        assert_eq!(response.text(), "abcde");
    }
}

#[tokio::test]
async fn truncated_body_never_ends_cleanly() {
    for response in [
        "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab",
        "HTTP/1.1 200 OK\r\nContent-Length: 5000000\r\n\r\nab",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nab",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n0\r\n",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nabc\r\n0\r\n\r\n",
    ] {
        let backend = MockBackend::start(move |mut conn| async move {
            let Some(_) = conn.read_request().await else { return };
            conn.send(response).await;
        })
        .await;
        let sidecar = TestSidecar::start(&[backend.address]).await;
        for version in ["1.1", "1.0"] {
            let mut client = sidecar.client().await;
            client.send(format!("GET / HTTP/{version}\r\nHost: a\r\n\r\n")).await;
            let mut received = Vec::new();
            let result =
                with_step_timeout("the connection to close", client.reader.read_to_end(&mut received)).await;
            assert!(result.is_err(), "{response:?} ended cleanly: {:?}", String::from_utf8_lossy(&received));
        }
    }
}

#[tokio::test]
async fn extra_response_bytes_prevent_connection_reuse() {
    let backend = MockBackend::start(|mut conn| async move {
        while conn.read_request().await.is_some() {
            conn.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nevil").await;
        }
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..3 {
        assert_eq!(client.get("/").await.text(), "ok");
    }
    assert_eq!(backend.connections(), 3);
}

#[tokio::test]
async fn early_response_reaches_uploading_client() {
    let backend = MockBackend::start(|mut conn| async move {
        conn.read_request_head().await.unwrap();
        conn.send("HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno").await;
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    client.send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 4000000\r\n\r\n").await;
    // The write may fail because the connection is already closed.
    let _ = client.writer.write_all(&pattern(4_000_000)).await;
    let response = client.receive().await.unwrap();
    assert_eq!((response.status(), response.text().as_str()), (403, "no"));
}

/// A client whose socket has taken the whole body would otherwise send its next request on a connection that closes.
#[tokio::test]
async fn early_response_announces_the_close() {
    for (response, closes) in [
        ("HTTP/1.1 503 Slow Down\r\nContent-Length: 2\r\nConnection: close\r\n\r\nno", true),
        ("HTTP/1.1 403 Forbidden\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", true),
        ("HTTP/1.1 202 Accepted\r\nContent-Length: 2\r\n\r\nok", true),
        ("HTTP/1.1 204 No Content\r\n\r\n", true),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n", false),
    ] {
        let backend = MockBackend::start(move |mut conn| async move {
            conn.read_request_head().await.unwrap();
            conn.send(response).await;
            let _ = conn.reader.read_to_end(&mut Vec::new()).await;
        })
        .await;
        let sidecar = TestSidecar::start(&[backend.address]).await;
        let mut client = sidecar.client().await;
        client.send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\nabc").await;
        let head = client.receive_head().await;
        assert_eq!(head.header("connection") == Some("close"), closes, "{response:?}");
    }
}

#[tokio::test]
async fn streams_bodies_full_duplex() {
    let backend = MockBackend::start(|mut conn| async move {
        conn.read_request_head().await.unwrap();
        conn.send("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n").await;
        for _ in 0..3 {
            let mut buf = [0; 2];
            conn.reader.read_exact(&mut buf).await.unwrap();
            conn.send(buf).await;
        }
    })
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    client.send("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 6\r\n\r\n").await;
    client.receive_head().await;
    for part in ["ab", "cd", "ef"] {
        client.send(part).await;
        let mut echo = [0; 2];
        with_step_timeout("the echo", client.reader.read_exact(&mut echo)).await.unwrap();
        assert_eq!(echo, part.as_bytes());
    }
}

#[tokio::test]
async fn forwards_interim_responses_before_final() {
    let backend = MockBackend::returning(
        "HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
    )
    .await;
    let sidecar = TestSidecar::start(&[backend.address]).await;
    let mut client = sidecar.client().await;
    for _ in 0..2 {
        client.send("GET / HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert_eq!(client.receive_head().await.status(), 102);
        assert_eq!(client.receive_head().await.header("link"), Some("</a>"));
        assert_eq!(client.receive().await.unwrap().text(), "ok");
    }
    let mut http10_client = sidecar.client().await;
    http10_client.send("GET / HTTP/1.0\r\n\r\n").await;
    assert_eq!(
        http10_client.receive().await.unwrap().text(),
        "ok",
        "HTTP/1.0 does not support interim responses"
    );
}

/// Rejects uploads to `/reject`. While `closes` is set, it then closes without notice as soon as more input arrives, or
/// after a short time.
async fn rejecting_backend(closes: Arc<AtomicBool>) -> MockBackend {
    MockBackend::start(move |mut connection| {
        let closes = Arc::clone(&closes);
        async move {
            while let Some(request) = connection.read_request().await {
                let is_rejected = request.start_line.contains("/reject");
                let status = if is_rejected { 413 } else { 200 };
                connection.send(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n")).await;
                if is_rejected && closes.load(Ordering::Relaxed) {
                    let _ = timeout(Duration::from_millis(50), connection.read_request()).await;
                    return;
                }
            }
        }
    })
    .await
}

#[tokio::test]
async fn silent_close_after_rejected_upload_spares_next_request() {
    let closes = Arc::new(AtomicBool::new(true));
    let backend = rejecting_backend(Arc::clone(&closes)).await;
    let sidecar = start_with_long_keep_alive(&backend).await;
    let (mut client, mut failures) = (sidecar.client().await, 0);
    for _ in 0..20 {
        assert_eq!(client.post("/reject", "body").await.status(), 413);
        failures += usize::from(client.post("/", "body").await.status() != 200);
    }
    // The first close is unknown in advance. On a busy machine, a later one can seem to stay away.
    assert!(failures <= 3, "{failures} of 20 uploads failed");

    closes.store(false, Ordering::Relaxed);
    with_step_timeout("connections are reused again", async {
        let mut reused = 0;
        while reused < 5 {
            let before = backend.connections();
            client.post("/reject", "body").await;
            reused = if backend.connections() == before { reused + 1 } else { 0 };
            sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn rejected_uploads_keep_their_connection() {
    let backend = rejecting_backend(Arc::default()).await;
    let sidecar = start_with_long_keep_alive(&backend).await;
    let mut client = sidecar.client().await;
    for _ in 0..5 {
        assert_eq!(client.post("/reject", "body").await.status(), 413);
    }
    assert_eq!(backend.connections(), 1);
}
