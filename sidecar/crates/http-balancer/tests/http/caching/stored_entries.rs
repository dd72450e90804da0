//! Stored entries stay usable after edits of the backends, with many pieces, and on quirky stores.

use serde_json::json;
use testkit::{
    pattern,
    s3::{Fault, MockS3},
};

use super::support::{CacheFixture, cache_listener, format_request};
use crate::support::{TestSidecar, TestSite, wait_until, with_step_timeout};

fn edit_backends(listener: &mut crds::config::HttpListener) {
    let site = json!({"name": "primary", "backends": [{"addresses": ["127.0.0.1:1"], "weight": 2}]});
    listener.sites = vec![serde_json::from_value(site).unwrap()];
}

/// Repeats a GET through `sidecar` until the origin only has to confirm it.
async fn request_until_hit(cached: &CacheFixture, sidecar: &TestSidecar, path: &str, headers: &str) {
    let repeated = async {
        loop {
            let mut client = sidecar.client().await;
            client.send(format_request("GET", "alice", path, headers)).await;
            client.receive().await.unwrap();
            if cached.origin.take_statuses().last() == Some(&304) {
                break;
            }
        }
    };
    with_step_timeout("a hit", repeated).await;
}

#[tokio::test]
async fn backend_edit_only_forces_revalidation() {
    let (mut cached, _directory) = CacheFixture::on_disk(json!({"publicPrefixes": ["s3/public/"]})).await;
    cached.put("/public/a", "content");
    cached.set_cache_control("/public/a", "max-age=3600");
    cached.request_until("/public/a", &[]).await;
    cached.sidecar.reconfigure(edit_backends);
    cached.request_until("/public/a", &[304]).await;
    assert_eq!(cached.origin_statuses("alice", "/public/a", "").await, [0; 0]);
}

#[tokio::test]
async fn edited_backends_keep_bucket_keys() {
    let cached = CacheFixture::new(json!({})).await;
    cached.put("/b/k", "content");
    cached.warm("/b/k").await;
    let is_recorded = || cached.store.state().objects.keys().any(|name| name.contains("-janitor/origin-"));
    wait_until("the origin ID is recorded", is_recorded).await;
    let index = cached.store.state().cache_index_keys().remove(0);
    let mut listener = cache_listener(&cached.store, json!({"timeout": "20s"}));
    edit_backends(&mut listener);
    let other =
        TestSidecar::start_with(listener, None, vec![TestSite::new("primary", &[cached.origin.address])]);
    other.wait_ready().await;
    cached.store.state().requests.clear();
    let finds_entry = async {
        while !cached.store.state().requests.iter().any(|(_, name)| *name == index) {
            let mut client = other.client().await;
            client.send(format_request("HEAD", "alice", "/b/k", "")).await;
            client.receive_head().await;
        }
    };
    with_step_timeout("the edited sidecar to look up the same key", finds_entry).await;
}

#[tokio::test]
async fn full_index_admits_longer_range() {
    let cached = CacheFixture::new(json!({})).await;
    cached.put("/b/k", pattern(60_000));
    let range = |first: usize, length: usize| format!("Range: bytes={first}-{}\r\n", first + length - 1);
    for number in 0..16 {
        request_until_hit(&cached, &cached.sidecar, "/b/k", &range(number * 200, 100)).await;
    }
    request_until_hit(&cached, &cached.sidecar, "/b/k", &range(30_000, 20_000)).await;
    let other = cached.start_second_sidecar().await;
    request_until_hit(&cached, &other, "/b/k", &range(30_000, 20_000)).await;
}

#[tokio::test]
async fn updates_index_despite_if_match_quirks() {
    for fault in [Fault::BareIfMatch, Fault::RejectIfMatch] {
        let store = MockS3::start().await;
        store.set_fault(fault);
        let listener = cache_listener(&store, json!({}));
        let cached = CacheFixture::with_listener(store, listener).await;
        cached.put("/b/k", pattern(1000));
        let index_etag = || {
            let state = cached.store.state();
            state.cache_index_keys().first().map(|name| state.objects[name].etag.clone())
        };
        for range in ["0-99", "200-299", "400-499"] {
            let before = index_etag();
            cached.request("alice", "/b/k", &format!("Range: bytes={range}\r\n")).await;
            wait_until("the index is updated", || index_etag() != before).await;
        }
    }
}
