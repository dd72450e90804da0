//! S3 cache tests, using a mock origin that authorizes users and a mock store with fault injection.

mod access_probes;
mod appended_md5;
mod credential_renewal;
mod disk;
mod disk_failures;
mod first_reads;
mod grants;
mod oracle;
mod origin;
mod overwrites;
mod partial;
mod public;
mod read_ahead;
mod reasons;
mod refused_requests;
mod reset_origin;
mod revocations;
mod sharing;
mod stored_entries;
mod support;
mod volatile_headers;
mod writes;

use std::sync::Arc;

use serde_json::json;
use testkit::{
    pattern,
    s3::{Fault, MockS3},
};

use self::{
    origin::OriginObject,
    support::{CacheFixture, OLD_MTIME, cache_listener, format_request},
};
use crate::support::{MockBackend, TestSidecar, TestSite, wait_until, with_step_timeout};

#[tokio::test]
async fn serves_subranges_of_cached_range() {
    let cached = CacheFixture::new(json!({"minSize": 100})).await;
    let content: Vec<u8> = (0..=255).cycle().take(1000).collect();
    cached.put("/b/k", content.clone());
    let get = async |range: &str| {
        let response = cached.request("alice", "/b/k", &format!("Range: bytes={range}\r\n")).await;
        assert_eq!(response.status(), 206);
        (response.header("content-range").unwrap().to_owned(), response.body)
    };
    assert_eq!(get("100-399").await.1, content[100..400]);
    wait_until("the part is stored", || !cached.store.state().cache_index_keys().is_empty()).await;
    let before = cached.result_count("Hit");
    assert_eq!(get("150-299").await, ("bytes 150-299/1000".to_owned(), content[150..300].to_vec()));
    assert_eq!(cached.result_count("Hit"), before + 1.0);
    assert_eq!(cached.request("mallory", "/b/k", "Range: bytes=150-299\r\n").await.status(), 403);
    // Missing bytes are fetched from the origin and cached for the next request.
    cached.origin.take_statuses();
    assert_eq!(cached.request("alice", "/b/k", "").await.body, content);
    assert_eq!(cached.origin.take_statuses(), [200]);
    with_step_timeout("the whole object to be cached", async {
        while cached.result_count("Hit") < before + 2.0 {
            assert_eq!(cached.request("alice", "/b/k", "").await.body, content);
        }
    })
    .await;
    assert_eq!(get("100-198").await.1, content[100..199], "a range below minSize skips the cache lookup");
    assert_eq!(cached.result_count("Hit"), before + 2.0);
    cached.put("/b/k", vec![7; 1000]);
    assert_eq!(get("150-299").await.1, vec![7; 150]);
    assert_eq!(cached.result_count("Hit"), before + 2.0);
}

#[tokio::test]
async fn new_sidecar_finds_existing_entries() {
    let cached = CacheFixture::new(json!({})).await;
    // The object is stored as a single piece, which the index lists by its start offset.
    let content = pattern(4_000_000);
    cached.put("/b/k", content.clone());
    cached.warm("/b/k").await;
    let other = cached.start_second_sidecar().await;
    let before = cached.store.state().requests.len();
    // Clients that download in parts always request the size first.
    let mut client = other.client().await;
    client.send(format_request("HEAD", "alice", "/b/k", "")).await;
    assert_eq!(client.receive_head().await.status(), 200);
    wait_until("the index is prefetched from the store", || {
        cached.store.state().requests[before..].iter().any(|(_, name)| name.ends_with("/index"))
    })
    .await;
    let get = async |range: std::ops::Range<usize>| {
        let mut client = other.client().await;
        let headers = format!("Range: bytes={}-{}\r\n", range.start, range.end - 1);
        client.send(format_request("GET", "alice", "/b/k", &headers)).await;
        assert!(client.receive().await.unwrap().body == content[range]);
    };
    let all_cached = async {
        while cached.origin.take_statuses() != [304, 304, 304] {
            tokio::join!(get(0..1_500_000), get(1_500_000..3_000_000), get(3_000_000..4_000_000));
        }
    };
    with_step_timeout("all parts to be served from the store", all_cached).await;
    assert_eq!(cached.piece_count(), 1, "the object must not be stored again");
}

#[tokio::test]
async fn slow_store_causes_no_duplicate_write() {
    let cached = CacheFixture::new(json!({"timeout": "10s"})).await;
    cached.put("/b/k", pattern(3_000_000));
    cached.warm("/b/k").await;
    let other = cached.start_second_sidecar().await;
    let stall = Arc::clone(&cached.store.state().response_gate);
    let get = async || {
        let mut client = other.client().await;
        client.send(format_request("GET", "alice", "/b/k", "")).await;
        assert_eq!(client.receive().await.unwrap().body.len(), 3_000_000);
    };
    let stall_guard = stall.write().await;
    get().await;
    assert_eq!(cached.origin.take_statuses(), [200]);
    drop(stall_guard);
    let cache_hit = async {
        while cached.origin.take_statuses() != [304] {
            get().await;
        }
    };
    with_step_timeout("the sidecar to find the stored object", cache_hit).await;
    assert_eq!(cached.piece_count(), 1);
}

#[tokio::test]
async fn skips_object_with_oversized_headers() {
    let cached = CacheFixture::new(json!({})).await;
    let content_type = format!("text/csv; name={}", "a".repeat(17_000));
    cached
        .origin
        .state()
        .objects
        .insert("/b/k".to_owned(), OriginObject::new("content", &content_type, OLD_MTIME));
    let response = cached.request("alice", "/b/k", "").await;
    assert_eq!(
        (response.text().as_str(), response.header("cache-status")),
        ("content", Some("sidecar; fwd=uri-miss"))
    );
}

#[tokio::test]
async fn never_stores_part_number_response() {
    let cached = CacheFixture::new(json!({})).await;
    cached.put("/b/k", "content");
    for _ in 0..2 {
        let response = cached.request("alice", "/b/k?partNumber=1", "").await;
        assert_eq!(cached.origin.take_statuses(), [200]);
        assert!(!response.header("cache-status").unwrap().contains("stored"));
    }
    cached.warm("/b/k").await;
    assert_eq!(cached.request("alice", "/b/k", "").await.text(), "content");
    assert_eq!(cached.origin.take_statuses(), [304]);
    cached.request("alice", "/b/k?partNumber=1", "").await;
    assert_eq!(cached.origin.take_statuses(), [200], "only the origin knows the byte range of a part");
}

#[tokio::test]
async fn repeated_download_by_part_number_gets_hits() {
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    cached.origin.state().part_size = Some(4);
    for (content, statuses) in [("abcdefg", [206, 206]), ("abcdefg", [304, 304]), ("ABCDEFG", [206, 206])] {
        cached.put("/b/k", content);
        for (number, expected) in [("1", &content[..4]), ("2", &content[4..])] {
            let path = format!("/b/k?partNumber={number}");
            let part = cached.request("alice", &path, "x-amz-checksum-mode: ENABLED\r\n").await;
            assert_eq!((part.status(), part.text()), (206, expected.to_owned()));
            let headers = ["x-amz-mp-parts-count", "x-amz-checksum-crc32"].map(|name| part.header(name));
            assert_eq!(headers, [Some("2"), Some(number)]);
        }
        assert_eq!(cached.origin.take_statuses(), statuses);
    }
    assert_eq!(cached.request("bob", "/b/k?partNumber=1", "").await.status(), 403);
    cached.put("/b/broken", "abcdefg");
    cached.origin.state().events.push_back(origin::OriginEvent::Truncate);
    assert_eq!(cached.request("alice", "/b/broken?partNumber=1", "").await.text(), "abcd");
}

#[tokio::test]
async fn if_match_serves_only_matching_version() {
    let cached = CacheFixture::new(json!({})).await;
    cached.put("/b/k", "first");
    cached.warm("/b/k").await;
    let etag = cached.request("alice", "/b/k", "").await.header("etag").unwrap().to_owned();
    let if_match = format!("If-Match: {etag}\r\n");
    let response = cached.request("alice", "/b/k", &if_match).await;
    assert_eq!((response.status(), response.text()), (200, "first".to_owned()));
    assert_eq!(cached.result_count("Hit"), 2.0);
    cached.origin.state().rejects_combined_conditions = true;
    let response = cached.request("alice", "/b/k", &if_match).await;
    assert_eq!((response.status(), response.text()), (200, "first".to_owned()));
    cached.origin.state().rejects_combined_conditions = false;
    cached.put("/b/k", "second");
    assert_eq!(cached.request("alice", "/b/k", &if_match).await.status(), 412);
    assert_eq!(cached.request("alice", "/b/k", "If-Match: \"other\"\r\n").await.status(), 412);
    assert_eq!(cached.result_count("Hit"), 2.0);
}

#[tokio::test]
async fn stores_object_from_full_range_request() {
    let cached = CacheFixture::new(json!({})).await;
    cached.put("/b/k", "0123456789");
    for hits in [0.0, 1.0, 2.0] {
        let response = cached.request("alice", "/b/k", "Range: bytes=0-9\r\n").await;
        assert_eq!((response.status(), &response.body[..]), (206, &b"0123456789"[..]));
        assert_eq!(cached.result_count("Hit"), hits);
        wait_until("the response is stored", || !cached.store.state().cache_index_keys().is_empty()).await;
    }
    let response = cached.request("alice", "/b/k", "").await;
    assert_eq!((response.status(), response.header("content-range")), (200, None));
    assert_eq!(cached.result_count("Hit"), 3.0);
}

#[tokio::test]
async fn origin_authorizes_cache_hits() {
    let cached = CacheFixture::new(json!({})).await;
    let content = pattern(700_000);
    cached.put("/b/k", content.clone());
    cached.warm("/b/k").await;

    let response = cached.request("alice", "/b/k", "").await;
    assert_eq!((response.status(), cached.origin.take_statuses()), (200, vec![304]));
    assert!(response.body == content);
    assert_eq!(response.header("content-type"), Some("text/csv"));
    assert_eq!(response.header("cache-status"), Some("sidecar; fwd=stale; fwd-status=304"));

    for user in ["bob", ""] {
        assert_eq!(cached.request(user, "/b/k", "").await.status(), 403, "{user}");
    }
    assert_eq!(cached.origin.take_statuses(), [403, 403]);
    cached.request("alice", "/b/k", "").await;
    assert_eq!(cached.origin.take_statuses(), [304], "a denied request must not evict the entry");
    assert_eq!(
        (cached.result_count("Hit"), cached.sidecar.metric("sidecar_http_cache_bytes_total")),
        (2.0, Some(1_400_000.0))
    );
}

#[tokio::test]
async fn serves_range_from_cached_object() {
    let cached = CacheFixture::new(json!({})).await;
    let content = pattern(1_000_000);
    cached.put("/b/k", content.clone());
    cached.warm("/b/k").await;
    // The first request loads the block layout.
    cached.request("alice", "/b/k", "").await;
    cached.origin.take_statuses();
    for (range, first, last) in [("0-9", 0, 9), ("300000-800000", 300_000, 800_000), ("-5", 999_995, 999_999)]
    {
        let response = cached.request("alice", "/b/k", &format!("Range: bytes={range}\r\n")).await;
        assert_eq!((response.status(), cached.origin.take_statuses()), (206, vec![304]), "{range}");
        assert_eq!(response.header("content-range"), Some(format!("bytes {first}-{last}/1000000").as_str()));
        assert!(response.body == content[first..=last], "{range}");
    }
    assert_eq!(cached.request("alice", "/b/k", "Range: bytes=1000000-\r\n").await.status(), 416);
}

#[tokio::test]
async fn bypasses_cache_until_keys_exist() {
    let store = MockS3::start().await;
    let directory = tempfile::tempdir().unwrap();
    let keys = directory.path().join("keys");
    let mut listener =
        cache_listener(&store, json!({"sealKeyFile": keys, "accessKeyFile": keys, "secretKeyFile": keys}));
    listener.cache.as_mut().unwrap().inline_keys = None;
    let cached = CacheFixture::with_listener(store, listener).await;
    cached.put("/b/k", "content");
    assert_eq!(cached.request("alice", "/b/k", "").await.text(), "content");
    assert_eq!(cached.result_count("Bypass"), 1.0);
    std::fs::write(&keys, "0123456789abcdef").unwrap();
    with_step_timeout("a response to be stored", async {
        while cached.store.state().cache_index_keys().is_empty() {
            cached.request("alice", "/b/k", "").await;
        }
    })
    .await;
}

#[tokio::test]
async fn truncated_store_read_resumes_from_origin() {
    let cached = CacheFixture::new(json!({})).await;
    let content = pattern(2_000_000);
    cached.put("/b/k", content.clone());
    cached.warm("/b/k").await;
    cached.store.set_fault(Fault::TruncateBody(900_000));
    let response = cached.request("alice", "/b/k", "").await;
    assert!(response.body == content);
    assert_eq!(cached.origin.take_statuses(), [304, 206]);
}

#[tokio::test]
async fn store_failure_falls_back_to_origin() {
    let cached = CacheFixture::new(json!({"timeout": "20ms"})).await;
    cached.put("/b/k", "content");
    cached.warm("/b/k").await;
    for fault in [
        Fault::Hang,
        Fault::RespondWithHtml,
        Fault::Reject(503, "SlowDown"),
        Fault::Reject(403, "AccessDenied"),
    ] {
        cached.store.set_fault(fault);
        for _ in 0..5 {
            assert_eq!(cached.request("alice", "/b/k", "").await.text(), "content", "{fault:?}");
        }
    }
}

#[tokio::test]
async fn only_public_prefixes_skip_revalidation() {
    let cached = CacheFixture::new(json!({"publicPrefixes": ["s3/public/"]})).await;
    for path in ["/public/a", "/private/a"] {
        cached.put(path, "content");
        cached.origin.state().objects.get_mut(path).unwrap().cache_control = Some("max-age=600".to_owned());
        cached.warm(path).await;
    }
    let response = cached.request("", "/public/a", "").await;
    assert_eq!((response.text().as_str(), cached.origin.take_statuses()), ("content", vec![]));
    assert_eq!(response.header("cache-status"), Some("sidecar; hit"));
    assert!(response.header("age").is_some());
    cached.request("alice", "/private/a", "").await;
    assert_eq!(cached.origin.take_statuses(), [304]);

    let only_if_cached = "Cache-Control: only-if-cached\r\n";
    assert_eq!(cached.request("", "/public/a", only_if_cached).await.status(), 200);
    assert_eq!(cached.request("", "/public/b", only_if_cached).await.status(), 504);
    assert_eq!(cached.request("alice", "/private/a", only_if_cached).await.status(), 504);
    assert_eq!(cached.origin.take_statuses(), [0; 0]);
}

#[tokio::test]
async fn truncated_store_read_resumes_with_signed_range() {
    let cached = CacheFixture::new(json!({})).await;
    let content = pattern(2_000_000);
    cached.put("/b/k", content.clone());
    cached.warm("/b/k").await;
    cached.store.set_fault(Fault::TruncateBody(900_000));
    let signed = "Authorization: AWS4-HMAC-SHA256 Credential=alice/x, SignedHeaders=host;range, Signature=y\r\nRange: bytes=10-1999999\r\n";
    let response = cached.request("", "/b/k", signed).await;
    assert!(response.body == content[10..]);
    assert_eq!(cached.origin.take_statuses(), [304, 206]);
}

#[tokio::test]
async fn connection_based_auth_bypasses_cache() {
    let response = "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nContent-Length: 7\r\n\r\ncontent";
    let store = MockS3::start().await;
    let backend = MockBackend::returning(response).await;
    let sites = vec![TestSite::new("primary", &[backend.address])];
    let sidecar = TestSidecar::start_with(cache_listener(&store, json!({})), None, sites);
    sidecar.wait_ready().await;
    let mut alice = sidecar.client().await;
    let mut other = sidecar.client().await;
    for credentials in ["Authorization: Negotiate alice\r\n", "", ""] {
        alice.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{credentials}\r\n")).await;
        assert_eq!(alice.receive().await.unwrap().header("cache-status"), None, "{credentials}");
    }
    assert_eq!(other.get("/").await.header("cache-status"), Some("sidecar; fwd=uri-miss; stored"));
}

#[tokio::test]
async fn cache_status_says_why_response_is_not_stored() {
    let cached = CacheFixture::new(json!({"minSize": "1Ki", "maxSize": "1Mi"})).await;
    cached.put("/b/small", "a");
    cached.put("/b/large", vec![0; 2 << 20]);
    let new = OriginObject::new(vec![0; 2048], "text/csv", 4_000_000_000);
    cached.origin.state().objects.insert("/b/new".to_owned(), new);
    for (path, detail) in [
        ("/b/new", "recently-modified"),
        ("/b/small", "too-small"),
        ("/b/large", "too-large"),
        ("/b/absent", "status"),
    ] {
        // The second request finds what the cache remembered of the first.
        for _ in 0..2 {
            let response = cached.request("alice", path, "").await;
            assert_eq!(
                response.header("cache-status"),
                Some(&*format!("sidecar; fwd=uri-miss; detail={detail}"))
            );
        }
    }
}

#[tokio::test]
async fn object_that_outgrows_min_size_is_stored_at_next_read() {
    let cached = CacheFixture::new(json!({"minSize": "1Ki"})).await;
    cached.put("/b/growing", "a");
    for _ in 0..20 {
        assert_eq!(cached.request("alice", "/b/growing", "").await.body, b"a");
    }
    let only_cached = cached.request("alice", "/b/growing", "Cache-Control: only-if-cached\r\n").await;
    assert_eq!(only_cached.status(), 504);
    cached.origin.take_statuses();
    cached.put("/b/growing", vec![1; 2048]);
    let response = cached.request("alice", "/b/growing", "").await;
    assert_eq!(response.header("cache-status"), Some("sidecar; fwd=uri-miss; stored"));
    assert_eq!(response.body, [1; 2048]);
    assert_eq!(cached.origin.take_statuses(), [200]);
}
