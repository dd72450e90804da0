//! Splitting, prefetching and kept uploads. The `jobs` of the S3 read suite combine them at random.

use std::{sync::Arc, time::Duration};

use http::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::s3::MockS3;
use tokio::sync::Semaphore;

use super::{
    origin::{OriginEvent, OriginObject},
    support::{CacheFixture, OLD_MTIME, disk_cache_listener, format_request, random_bytes, sign_as_alice},
};
use crate::support::{HttpMessage, wait_until};

const MIB: usize = 1 << 20;

async fn signing_cache(settings: Value) -> (CacheFixture, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let mut listener = disk_cache_listener(&directory, settings);
    sign_as_alice(&mut listener, &directory);
    (CacheFixture::with_listener(MockS3::start().await, listener).await, directory)
}

fn image(number: usize) -> String {
    format!("/b/images/{number:02}.jpg")
}

/// Returns a cache whose client has listed 40 files, each of which contains its path.
async fn after_listing(settings: Value) -> (CacheFixture, TempDir) {
    let (cached, directory) = signing_cache(settings).await;
    let mut listing = String::new();
    for path in (0..40).map(image) {
        listing += &format!("<Contents><Key>{}</Key><Size>{}</Size></Contents>", &path[3..], path.len());
        cached.put(&path, path.clone());
    }
    cached.put("/b", format!("<ListBucketResult>{listing}</ListBucketResult>"));
    assert_eq!(cached.request("alice", "/b?list-type=2&prefix=images%2F", "").await.status(), 200);
    cached.origin.take_statuses();
    (cached, directory)
}

fn immutable() -> Value {
    json!({"revalidateAfter": "1h", "immutable": ["*.jpg"]})
}

async fn read_images(cached: &CacheFixture, numbers: std::ops::Range<usize>) {
    for path in numbers.map(image) {
        assert_eq!(cached.request("alice", &path, "").await.text(), path);
    }
}

async fn wait_for_prefetches(cached: &CacheFixture, count: f64) {
    let unused = || cached.sidecar.metric("sidecar_http_cache_unused_prefetches");
    wait_until("the prefetches are answered", || unused() == Some(count)).await;
}

async fn put(cached: &CacheFixture, path: &str, headers: &str, body: &str) -> HttpMessage {
    let mut client = cached.sidecar.client().await;
    let headers = format!("{headers}Content-Length: {}\r\n", body.len());
    client.send(format_request("PUT", "alice", path, &headers) + body).await;
    client.receive().await.unwrap()
}

#[tokio::test]
async fn listed_files_are_prefetched_and_counted() {
    let (cached, _directory) = after_listing(immutable()).await;
    read_images(&cached, 0..3).await;
    wait_for_prefetches(&cached, 9.0).await;
    read_images(&cached, 3..4).await;
    wait_for_prefetches(&cached, 12.0).await;
    assert_eq!((cached.result_count("Miss"), cached.result_count("Fresh")), (3.0, 1.0));
    assert_eq!(cached.origin.take_statuses(), [200; 16]);
    let bytes = ["prefetched_bytes_total", "unused_prefetched_bytes"]
        .map(|name| cached.sidecar.metric(&format!("sidecar_http_cache_{name}")).unwrap() as usize);
    assert_eq!(bytes, [13, 12].map(|count| count * image(0).len()));
}

#[tokio::test]
async fn nothing_is_prefetched_outside_immutable_paths() {
    let (cached, _directory) = after_listing(json!({"revalidateAfter": "1h", "immutable": ["*.png"]})).await;
    read_images(&cached, 0..10).await;
    assert_eq!(cached.origin.take_statuses(), [200; 10]);
}

#[tokio::test]
async fn prefetch_serves_any_encoding_of_its_name() {
    let (cached, _directory) = after_listing(immutable()).await;
    read_images(&cached, 0..3).await;
    wait_for_prefetches(&cached, 9.0).await;
    assert_eq!(cached.request("alice", "/b/images/0%33.jpg", "").await.text(), image(3));
    assert_eq!(cached.result_count("Fresh"), 1.0);
}

#[tokio::test]
async fn prefetches_stop_if_they_cannot_serve_the_client() {
    let (cached, _directory) = after_listing(immutable()).await;
    for number in 0..40 {
        cached.request("alice", &image(number), &format!("X-Nonce: {number}\r\n")).await;
    }
    assert!(cached.origin.take_statuses().len() <= 55);
}

#[tokio::test]
async fn write_revokes_a_prefetch() {
    let (cached, _directory) = after_listing(immutable()).await;
    read_images(&cached, 0..3).await;
    wait_for_prefetches(&cached, 9.0).await;
    assert_eq!(put(&cached, &image(5), "", "new").await.status(), 200);
    assert_eq!(cached.request("alice", &image(5), "").await.text(), "new");
}

#[tokio::test]
async fn stalled_prefetch_does_not_hold_up_its_read() {
    let (cached, _directory) = after_listing(immutable()).await;
    cached.origin.state().stalled.insert(image(3));
    read_images(&cached, 0..3).await;
    wait_until("the prefetch stalls", || cached.origin.state().stalled.is_empty()).await;
    let read = tokio::time::timeout(Duration::from_millis(1800), read_images(&cached, 3..4)).await;
    assert!(read.is_ok());
}

#[tokio::test]
async fn stalled_body_of_prefetch_does_not_hold_up_its_read() {
    let (cached, _directory) = after_listing(immutable()).await;
    read_images(&cached, 0..3).await;
    wait_for_prefetches(&cached, 9.0).await;
    cached.origin.state().body_gate = Some(Arc::new(Semaphore::new(0)));
    read_images(&cached, 3..4).await;
    wait_for_prefetches(&cached, 12.0).await;
    cached.origin.state().body_gate = None;
    // The disk's own timeout is 80 s.
    let read = tokio::time::timeout(Duration::from_secs(15), read_images(&cached, 4..20)).await;
    assert!(read.is_ok());
}

/// Lists a folder of `count` files of 32 KiB, and returns their paths.
async fn list_folder(cached: &CacheFixture, folder: usize, count: usize) -> Vec<String> {
    let paths: Vec<_> = (0..count).map(|number| format!("/b/{folder}/{number:03}.jpg")).collect();
    // The origin runs on this thread, and would not answer while hundreds of objects are generated.
    let object = OriginObject::new(random_bytes(32 << 10), "image/jpeg", OLD_MTIME);
    let mut listing = String::new();
    for path in &paths {
        listing += &format!("<Contents><Key>{}</Key><Size>32768</Size></Contents>", &path[3..]);
        cached.origin.state().objects.insert(path.clone(), object.clone());
    }
    cached.put("/b", format!("<ListBucketResult>{listing}</ListBucketResult>"));
    let target = format!("/b?list-type=2&prefix={folder}%2F");
    assert_eq!(cached.request("alice", &target, "").await.status(), 200);
    paths
}

fn immutable_in_8_mib() -> Value {
    json!({"revalidateAfter": "1h", "immutable": ["*.jpg"], "local": {"capacity": "8Mi"}})
}

#[tokio::test]
async fn unused_prefetches_evict_nothing_that_was_read() {
    let (cached, _directory) = signing_cache(immutable_in_8_mib()).await;
    let read_once: Vec<_> = (0..28).map(|number| format!("/b/{number}.bin")).collect();
    for path in &read_once {
        cached.put(path, random_bytes(256 << 10));
        cached.request("alice", path, "").await;
    }
    // Each of these readers wastes a window of 288 KiB, and 1 MiB is free.
    for folder in 0..6 {
        for path in &list_folder(&cached, folder, 20).await[..3] {
            assert_eq!(cached.request("alice", path, "").await.status(), 200);
        }
    }
    assert!(cached.sidecar.metric("sidecar_http_cache_unused_prefetches") >= Some(9.0));
    let misses = cached.result_count("Miss");
    for path in &read_once {
        cached.request("alice", path, "").await;
    }
    assert_eq!(cached.result_count("Miss"), misses);
}

#[tokio::test]
async fn prefetches_go_on_in_full_cache() {
    let (cached, _directory) = signing_cache(immutable_in_8_mib()).await;
    let paths = list_folder(&cached, 0, 500).await;
    let prefetched = || cached.sidecar.metric("sidecar_http_cache_prefetched_bytes_total").unwrap();
    let mut until_full = 0.0;
    for (number, path) in paths.iter().enumerate() {
        assert_eq!(cached.request("alice", path, "").await.status(), 200);
        if number == 300 {
            until_full = prefetched();
        }
    }
    assert!(prefetched() - until_full >= 20.0 * 32768.0, "{until_full} {}", prefetched());

    let in_first_pass = prefetched();
    tokio::time::sleep(Duration::from_secs(1)).await;
    for path in &paths[250..400] {
        assert_eq!(cached.request("alice", path, "").await.status(), 200);
    }
    assert!(prefetched() - in_first_pass >= 15.0 * 32768.0, "{in_first_pass} {}", prefetched());
}

#[tokio::test]
async fn split_range_has_one_version() {
    let range = format!("Range: bytes={MIB}-{}\r\n", 13 * MIB - 1);
    let new = OriginObject::new(random_bytes(14 * MIB + 1).slice(1..), "text/csv", OLD_MTIME + 1);
    for (event, requests) in
        [(OriginEvent::Nothing, 6), (OriginEvent::Overwrite(new), 7), (OriginEvent::SlowDown, 7)]
    {
        let (cached, _directory) = signing_cache(json!({})).await;
        cached.put("/b/k", random_bytes(14 * MIB));
        cached.origin.state().latency = Duration::from_millis(20);
        // The first read shows the latency.
        let mut client = cached.sidecar.client().await;
        client.send(format_request("GET", "alice", "/b/k", "Range: bytes=0-9\r\n")).await;
        client.receive().await.unwrap();
        cached.origin.take_statuses();
        let is_throttled = matches!(event, OriginEvent::SlowDown);
        cached.origin.state().events = (0..5).map(|_| OriginEvent::Nothing).chain([event]).collect();

        let response = cached.request("alice", "/b/k", &range).await;
        // The pieces arrive in any order, and an error for the first is the client's answer.
        if is_throttled && response.status() == 503 {
            continue;
        }
        let object = cached.origin.state().objects["/b/k"].clone();
        assert_eq!(
            response.header("content-range"),
            Some(&*format!("bytes {MIB}-{}/{}", 13 * MIB - 1, 14 * MIB))
        );
        assert_eq!(response.header("etag"), Some(&*object.etag));
        assert!(response.body == object.content[MIB..13 * MIB]);
        assert_eq!(cached.origin.take_statuses().len(), requests);
    }
}

#[tokio::test]
async fn upload_is_kept_once_another_was_read() {
    let (cached, _directory) = signing_cache(json!({})).await;
    cached.origin.state().sends_upload_etags = true;
    let ranges_for_read = async |path: &str, headers: &str, expected: &str| {
        let response = cached.request("alice", path, headers).await;
        assert_eq!(response.text(), expected);
        (std::mem::take(&mut cached.origin.state().served_ranges), response)
    };
    put(&cached, "/b/first", "", "first").await;
    assert!(ranges_for_read("/b/first", "", "first").await.0.is_empty());

    put(&cached, "/b/second", "Content-Type: text/x\r\n", "second").await;
    let (ranges, response) = ranges_for_read("/b/second", "x-amz-checksum-mode: ENABLED\r\n", "second").await;
    assert_eq!((ranges, response.header("content-type")), (vec!["bytes=0-0".to_owned()], Some("text/x")));
    assert!(response.header("x-amz-checksum-sha256").is_some());
    assert!(cached.origin.state().served.iter().any(|(method, ..)| method == Method::HEAD));
    assert_eq!(ranges_for_read("/b/second", "Range: bytes=2-4\r\n", "con").await.0, ["bytes=0-0"]);

    put(&cached, "/b/replaced", "", "own").await;
    cached.put("/b/replaced", "new");
    ranges_for_read("/b/replaced", "", "new").await;

    put(&cached, "/b/secret", "x-amz-server-side-encryption: aws:kms\r\n", "secret").await;
    assert!(ranges_for_read("/b/secret", "", "secret").await.0.is_empty());

    put(&cached, "/b/denied", "", "denied").await;
    cached.origin.state().readers.clear();
    assert_eq!(cached.request("alice", "/b/denied", "").await.status(), 403);
}
