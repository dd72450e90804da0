//! RFC 9111 under public prefixes, with either tier. `make test-http-caching` runs the full conformance suite.

use serde_json::json;
use tempfile::TempDir;
use testkit::s3::MockS3;

use super::support::{cache_listener, disk_cache_listener};
use crate::support::{
    HttpMessage, MockBackend, TestSidecar, TestSite, stop_backend, wait_until, with_step_timeout,
};

const FRESH: &str = "Cache-Control: max-age=3600\r\n";

struct PublicCache {
    sidecar: TestSidecar,
    store: MockS3,
    _directory: TempDir,
}

impl PublicCache {
    async fn start(backend: &MockBackend, is_on_disk: bool) -> Self {
        let store = MockS3::start().await;
        let directory = tempfile::tempdir().unwrap();
        let settings = json!({"publicPrefixes": ["a/"], "timeout": "20s"});
        let listener = if is_on_disk {
            disk_cache_listener(&directory, settings)
        } else {
            cache_listener(&store, settings)
        };
        let sidecar =
            TestSidecar::start_with(listener, None, vec![TestSite::new("primary", &[backend.address])]);
        sidecar.wait_ready().await;
        Self { sidecar, store, _directory: directory }
    }

    async fn send(&self, method: &str, path: &str, headers: &str) -> HttpMessage {
        let mut client = self.sidecar.client().await;
        client.send(format!("{method} {path} HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
        let mut response = client.receive_head().await;
        if method != "HEAD" && !matches!(response.status(), 204 | 304) {
            response.body = client.receive_body(response.clone()).await.unwrap();
        }
        response
    }

    async fn is_hit(&self, path: &str, headers: &str) -> bool {
        self.send("GET", path, headers).await.header("cache-status") == Some("sidecar; hit")
    }

    async fn warm(&self, path: &str, headers: &str) {
        with_step_timeout("a hit", async { while !self.is_hit(path, headers).await {} }).await;
    }
}

async fn backend(respond: fn(&HttpMessage) -> String) -> MockBackend {
    MockBackend::start(move |mut connection| async move {
        while let Some(request) = connection.read_request().await {
            connection.send(respond(&request)).await;
        }
    })
    .await
}

fn response(status: u16, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn answers_every_read_during_outage() {
    for (is_on_disk, max_age) in [(true, 3600), (false, 3600), (true, 0), (false, 0)] {
        let headers = format!("ETag: \"a\"\r\nCache-Control: max-age={max_age}\r\n");
        let origin = MockBackend::start(move |mut connection| {
            let headers = headers.clone();
            async move {
                while let Some(request) = connection.read_request().await {
                    let status = if request.header("if-none-match").is_some() { 304 } else { 200 };
                    connection
                        .send(response(status, &headers, if status == 200 { "content" } else { "" }))
                        .await;
                }
            }
        })
        .await;
        let cache = PublicCache::start(&origin, is_on_disk).await;
        let is_cached = |response: HttpMessage| {
            response.header("cache-status").is_some_and(|s| s.contains("hit") || s.contains("304"))
        };
        // A response can be a hit while it is still being uploaded, but it survives an outage only once stored.
        cache.send("GET", "/a", "").await;
        let is_stored = || is_on_disk || !cache.store.state().cache_index_keys().is_empty();
        wait_until("the response is stored", is_stored).await;
        with_step_timeout("a hit", async { while !is_cached(cache.send("GET", "/a", "").await) {} }).await;
        stop_backend(origin).await;
        for (method, headers, status, body) in [
            ("GET", "", 200, "content"),
            ("HEAD", "", 200, ""),
            ("GET", "If-None-Match: \"a\"\r\n", 304, ""),
            ("GET", "If-None-Match: \"b\"\r\n", 200, "content"),
            ("GET", "Range: bytes=1-2\r\n", 206, "on"),
            ("GET", "Range: bytes=1-2\r\nIf-Range: \"a\"\r\n", 206, "on"),
            ("GET", "Range: bytes=1-2\r\nIf-Range: \"b\"\r\n", 200, "content"),
        ] {
            let response = cache.send(method, "/a", headers).await;
            assert_eq!(
                (response.status(), response.text().as_str()),
                (status, body),
                "{is_on_disk} {max_age} {method} {headers}"
            );
        }
    }
}

#[tokio::test]
async fn variants_coexist_until_write() {
    let origin = backend(|request| {
        let encoding = request.header("accept-encoding").unwrap_or_default();
        response(200, &format!("{FRESH}Vary: Accept-Encoding\r\nETag: \"{encoding}\"\r\n"), encoding)
    })
    .await;
    let encodings = ["gzip", "identity", "br"];
    let header = |encoding| format!("Accept-Encoding: {encoding}\r\n");
    for is_on_disk in [true, false] {
        let cache = PublicCache::start(&origin, is_on_disk).await;
        for encoding in encodings {
            cache.warm("/a", &header(encoding)).await;
        }
        for encoding in encodings {
            let response = cache.send("GET", "/a", &header(encoding)).await;
            assert_eq!(
                (response.text().as_str(), response.header("cache-status")),
                (encoding, Some("sidecar; hit"))
            );
        }
        cache.send("DELETE", "/a", "").await;
        for encoding in encodings {
            assert!(!cache.is_hit("/a", &header(encoding)).await, "{is_on_disk} {encoding}");
        }
    }
}

#[tokio::test]
async fn revalidates_by_date() {
    let origin = backend(|request| match request.header("if-modified-since") {
        Some("Sun, 06 Nov 1994 08:00:00 GMT") => response(304, FRESH, ""),
        _ => response(200, "Last-Modified: Sun, 06 Nov 1994 08:00:00 GMT\r\n", "content"),
    })
    .await;
    let cache = PublicCache::start(&origin, true).await;
    for expected in ["fwd=uri-miss; stored", "fwd=stale; fwd-status=304", "hit"] {
        let response = cache.send("GET", "/a", "").await;
        assert_eq!(
            (response.text().as_str(), response.header("cache-status")),
            ("content", Some(&*format!("sidecar; {expected}")))
        );
    }
}

#[tokio::test]
async fn write_invalidates_location() {
    let origin = backend(|request| match request.start_line.starts_with("POST") {
        true => response(201, "Location: /moved\r\n", ""),
        false => response(301, &format!("{FRESH}Location: /b\r\n"), ""),
    })
    .await;
    let cache = PublicCache::start(&origin, true).await;
    cache.warm("/moved", "").await;
    assert_eq!(cache.send("GET", "/moved", "").await.status(), 301);
    cache.send("POST", "/other", "Content-Length: 0\r\n").await;
    assert!(!cache.is_hit("/moved", "").await);
}
