//! The disk tier: hits of any size, limits, collapsed misses, and its combination with a bucket.

use std::{fs, path::Path, sync::Arc};

use futures::future::join_all;
use serde_json::json;
use testkit::{pattern, s3::MockS3};
use tokio::sync::Semaphore;

use super::support::{CacheFixture, cache_listener, format_request};
use crate::support::{MockBackend, TestSidecar, TestSite, wait_until};

const MIB: usize = 1 << 20;

/// Returns the total size of the files below a directory.
pub(super) fn directory_size(path: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => directory_size(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    fs::read_dir(path).unwrap().flatten().map(size).sum()
}

#[tokio::test]
async fn stores_any_size_in_one_read() {
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    for size in [1, 1024, 16 << 10, (16 << 10) + 1, 220 << 10, 5 * MIB + 3] {
        let path = format!("/b/{size}");
        let content = pattern(size);
        cached.put(&path, content.clone());
        for expected in ["sidecar; fwd=uri-miss; stored", "sidecar; fwd=stale; fwd-status=304"] {
            let response = cached.request("alice", &path, "").await;
            assert_eq!(response.header("cache-status"), Some(expected), "{size}");
            assert!(response.body == content, "{size}");
        }
        assert_eq!(cached.request("bob", &path, "").await.status(), 403);
    }
}

#[tokio::test]
async fn keeps_thousands_of_ranges() {
    const RANGES: usize = 5_000;
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    let content = pattern(RANGES * 20);
    cached.put("/b/k", content.clone());
    let mut client = cached.sidecar.client().await;
    for expected in [206, 304] {
        for start in (0..content.len()).step_by(20) {
            let range = format!("Range: bytes={start}-{}\r\n", start + 9);
            client.send(format_request("GET", "alice", "/b/k", &range)).await;
            assert_eq!(client.receive().await.unwrap().body, content[start..start + 10]);
        }
        assert!(cached.origin.take_statuses() == [expected; RANGES]);
    }
}

#[tokio::test]
async fn evicts_least_recently_read_within_capacity() {
    let (cached, directory) = CacheFixture::on_disk(json!({"local": {"capacity": "4Mi"}})).await;
    let paths: Vec<_> = (0..100).map(|number| format!("/b/{number}")).collect();
    for path in &paths {
        cached.put(path, pattern(200_000));
        assert_eq!(cached.origin_statuses("alice", path, "").await, [200]);
        assert_eq!(cached.origin_statuses("alice", path, "").await, [304]);
        assert_eq!(cached.origin_statuses("alice", &paths[0], "").await, [304], "after {path}");
        assert!(directory_size(directory.path()) <= 4 * MIB as u64);
    }
    // Whole segments are evicted, and the second object can share one with the end of the first.
    assert_eq!(cached.origin_statuses("alice", &paths[2], "").await, [200]);
    cached.put("/b/large", pattern(2 * MIB + 1));
    let response = cached.request("alice", "/b/large", "").await;
    assert_eq!(response.header("cache-status"), Some("sidecar; fwd=uri-miss"));
}

#[tokio::test]
async fn slow_reader_survives_eviction_and_overwrite() {
    let (cached, _directory) = CacheFixture::on_disk(json!({"local": {"capacity": "32Mi"}})).await;
    let content = pattern(15 * MIB);
    cached.put("/b/slow", content.clone());
    cached.request_until("/b/slow", &[304]).await;
    let mut client = cached.sidecar.client().await;
    client.send(format_request("GET", "alice", "/b/slow", "")).await;
    let head = client.receive_head().await;
    cached.put("/b/slow", "new");
    assert_eq!(cached.request("alice", "/b/slow", "").await.text(), "new");
    for number in 0..10 {
        let path = format!("/b/{number}");
        cached.put(&path, vec![number; 4 * MIB]);
        cached.request_until(&path, &[304]).await;
    }
    assert!(client.receive_body(head).await.unwrap() == content);
}

#[tokio::test]
async fn concurrent_misses_share_one_download() {
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    let content = pattern(3 * MIB);
    cached.put("/b/k", content.clone());
    let gate = Arc::new(Semaphore::new(0));
    cached.origin.state().body_gate = Some(Arc::clone(&gate));
    let responses =
        join_all(["alice", "alice", "alice", "alice"].map(|user| cached.request(user, "/b/k", "")));
    let release = async {
        wait_until("the origin has seen all requests", || cached.origin.state().served.len() == 4).await;
        gate.add_permits(4);
    };
    let (responses, ()) = tokio::join!(responses, release);
    assert!(responses.iter().all(|response| response.body == content));
    assert_eq!(cached.origin.take_statuses(), [200, 304, 304, 304]);
}

#[tokio::test]
async fn bucket_hits_fill_disk() {
    let first = CacheFixture::new(json!({})).await;
    let content = pattern(MIB);
    first.put("/b/k", content.clone());
    first.warm("/b/k").await;
    let directory = tempfile::tempdir().unwrap();
    let listener =
        cache_listener(&first.store, json!({"timeout": "20s", "local": {"directory": directory.path()}}));
    let cached = CacheFixture::with_origin(first.origin, first.store, listener).await;
    let mut client = cached.sidecar.client().await;
    // A HEAD starts the lookup without filling the disk from the origin.
    client.send(format_request("HEAD", "alice", "/b/k", "")).await;
    client.receive_head().await;
    cached.request_until("/b/k", &[304]).await;
    cached.store.set_fault(testkit::s3::Fault::Reject(503, "SlowDown"));
    assert!(cached.request("alice", "/b/k", "").await.body == content);
    assert_eq!(cached.origin.take_statuses(), [304]);
}

#[tokio::test]
async fn other_sidecars_write_reaches_disk_tier() {
    let store = MockS3::start().await;
    let directory = tempfile::tempdir().unwrap();
    let public = json!({"timeout": "20s", "publicPrefixes": ["s3/public/"]});
    let mut both = public.clone();
    both["local"] = json!({"directory": directory.path()});
    let writer = cache_listener(&store, public);
    let listener = cache_listener(&store, both);
    let cached = CacheFixture::with_listener(store, listener).await;
    cached.put("/public/a", "old");
    cached.set_cache_control("/public/a", "max-age=3600");
    cached.warm("/public/a").await;
    cached.request_until("/public/a", &[]).await;
    let writer =
        TestSidecar::start_with(writer, None, vec![TestSite::new("primary", &[cached.origin.address])]);
    writer.wait_ready().await;
    let mut client = writer.client().await;
    client.send(format_request("DELETE", "alice", "/public/a", "")).await;
    client.receive_head().await;
    cached.request_until("/public/a", &[404]).await;
}

#[tokio::test]
async fn path_hash_sends_object_to_one_backend() {
    let backends = join_all(["a", "b", "c"].map(MockBackend::named)).await;
    let addresses: Vec<_> = backends.iter().map(|backend| backend.address).collect();
    let start = || {
        TestSidecar::with_config(json!({"balance": "PathHash"}), vec![TestSite::new("primary", &addresses)])
    };
    let sidecars = [start(), start()];
    join_all(sidecars.iter().map(TestSidecar::wait_ready)).await;
    let mut used = std::collections::BTreeSet::new();
    for number in 0..60 {
        let first = sidecars[0].get(&format!("/b/{number}")).await.text();
        assert_eq!(sidecars[1].get(&format!("/b/{number}?X-Amz-Signature=a")).await.text(), first);
        used.insert(first);
    }
    assert_eq!(used.len(), 3);
}
