//! Tests timer-driven background work by advancing the tokio clock.

use std::time::Duration;

use http::Method;
use serde_json::json;
use testkit::s3::Fault;
use tokio::time::{advance, interval, pause, resume};

use crate::support::{CacheFixture, key, new_object, read_object, test_data, wait_until};

const OBJECT_SIZE: usize = 2000;

/// Advances the clock, by several hours at most, until `condition` holds. Time only skips ahead while the
/// store is idle.
async fn advance_until(description: &str, fixture: &CacheFixture, mut condition: impl FnMut() -> bool) {
    let mut tick = interval(Duration::from_millis(100));
    let mut last_count = 0;
    for _ in 0..500 {
        if condition() {
            return;
        }
        tick.tick().await;
        let request_count = fixture.s3.state().requests.len();
        if request_count == last_count {
            pause();
            advance(Duration::from_secs(30)).await;
            resume();
            tick.reset();
        }
        last_count = request_count;
    }
    panic!("condition not met after hours of simulated time: {description}");
}

#[tokio::test]
async fn cleanup_evicts_least_recently_used_objects() {
    let fixture = CacheFixture::with_settings(json!({"capacity": "20000"})).await;
    for key_byte in 1..=5 {
        fixture.store(key(key_byte), b"", &test_data(OBJECT_SIZE)).await;
    }
    let has = |part: &str| fixture.s3.state().objects.keys().any(|name| name.contains(part));
    advance_until("the first cleanup lease", &fixture, || has("-janitor/turn")).await;
    assert_eq!(fixture.s3.state().cache_index_keys().len(), 5, "nothing should be evicted below capacity");
    // Backdate the objects so that the first is the oldest.
    for key_byte in 1..=5 {
        let names = fixture.piece_keys(key(key_byte)).into_iter().chain([fixture.index_key(key(key_byte))]);
        for name in names {
            fixture.s3.state().objects.get_mut(&name).unwrap().modified_at -=
                3600 * (20 - i64::from(key_byte));
        }
    }
    assert!(read_object(&fixture.cache, key(1)).await.unwrap().is_some());
    let is_access_record =
        |(method, name): &(Method, String)| method == Method::PUT && name.contains("/touched/");
    advance_until("the access record", &fixture, || fixture.s3.state().requests.iter().any(is_access_record))
        .await;
    for key_byte in 6..=10 {
        fixture.store(key(key_byte), b"", &test_data(OBJECT_SIZE)).await;
    }
    // The lease lasts another minute by the store's clock, which is not advanced, so delete it.
    let is_lease = |name: &str| name.ends_with("-janitor/turn");
    fixture.s3.state().objects.retain(|name, _| !is_lease(name));
    let before = fixture.s3.state().requests.len();
    let lease_requested = || fixture.s3.state().requests[before..].iter().any(|(_, name)| is_lease(name));
    advance_until("the next cleanup lease", &fixture, lease_requested).await;
    wait_until("usage is below capacity again", || fixture.s3.state().cache_index_keys().len() == 7).await;
    assert!(has(&fixture.index_key(key(1))) && !has(&fixture.index_key(key(2))));
}

#[tokio::test]
async fn upload_timeout_abandons_fill() {
    let fixture = CacheFixture::new().await;
    fixture.s3.set_fault(Fault::HangOnWrites);
    let object = new_object(key(1), b"", OBJECT_SIZE);
    fixture.cache.start_fill(&object, 0..OBJECT_SIZE as u64).unwrap().push(&test_data(OBJECT_SIZE));
    let is_upload = |(method, name): &(Method, String)| method == Method::PUT && !name.contains("-janitor/");
    wait_until("the upload starts", || fixture.s3.state().requests.iter().any(is_upload)).await;
    let abandoned = || fixture.metric("sidecar_cache_abandoned_fills_total{reason=\"failed\"}");
    assert_eq!(abandoned(), 0);
    advance_until("the fill is abandoned", &fixture, || abandoned() == 1).await;
    assert!(!object.has_pending_uploads(), "the next client should be able to fill the object");
}
