//! Tests that a failing store is bypassed without delaying clients, and is used again once it recovers.

use std::time::Duration;

use futures::FutureExt;
use http::Method;
use prometheus_client::registry::Registry;
use serde_json::json;
use sidecar_s3_cache::{Cache, CacheStoreMetrics, StoreError};
use testkit::s3::{Fault, MockS3};
use tokio::time::timeout;

use crate::support::{
    BLOCK_SIZE, CacheFixture, cache_settings, key, new_object, read_object, test_data, wait_until,
    with_step_timeout,
};

/// Marks the store as down by failing three reads, and checks that it is bypassed. Returns the first error.
async fn trigger_outage(fixture: &CacheFixture, fault: Fault) -> StoreError {
    fixture.s3.set_fault(fault);
    let first_error = read_object(&fixture.cache, key(1)).await.unwrap_err();
    for _ in 0..2 {
        assert!(fixture.cache.are_reads_enabled());
        read_object(&fixture.cache, key(1)).await.unwrap_err();
    }
    assert!(!fixture.cache.are_reads_enabled());
    assert_eq!(read_object(&fixture.cache, key(1)).now_or_never(), Some(Err(StoreError::Down)), "{fault:?}");
    assert!(fixture.cache.start_fill(&new_object(key(2), b"", 10), 0..10).is_none());
    wait_until("the metric reports the store as down", || {
        fixture.metric("sidecar_cache_store_up{operation=\"read\"}") == 0
    })
    .await;
    first_error
}

#[tokio::test]
async fn failing_store_is_bypassed_until_recovery() {
    let fixture = CacheFixture::with_settings(json!({"timeout": "15s"})).await;
    fixture.store(key(1), b"head", b"body").await;
    for (fault, expected) in [
        (Fault::RespondWithHtml, StoreError::InvalidResponse("missing ETag".to_owned())),
        (Fault::Reject(403, "InvalidAccessKeyId"), StoreError::AccessDenied("InvalidAccessKeyId".to_owned())),
        (Fault::Reject(404, "NoSuchBucket"), StoreError::NoSuchBucket),
        (Fault::Reject(503, "SlowDown"), StoreError::Failed { status: 503, code: "SlowDown".to_owned() }),
    ] {
        assert_eq!(trigger_outage(&fixture, fault).await, expected);
        fixture.s3.set_fault(None);
        wait_until("the store is up again", || fixture.cache.are_reads_enabled()).await;
        assert!(read_object(&fixture.cache, key(1)).await.unwrap().is_some(), "{fault:?}");
    }
}

#[tokio::test]
async fn hanging_store_is_bypassed_until_recovery() {
    let fixture = CacheFixture::with_settings(json!({"timeout": "15s"})).await;
    fixture.store(key(1), b"head", b"body").await;
    let fixture = fixture.reopen(json!({"timeout": "100ms"}));
    assert_eq!(trigger_outage(&fixture, Fault::Hang).await, StoreError::TimedOut(Duration::from_millis(100)));
    fixture.s3.set_fault(None);
    // On a busy machine, a healthy store can miss this timeout too.
    let body = with_step_timeout("a read to succeed", async {
        loop {
            wait_until("the store is up again", || fixture.cache.are_reads_enabled()).await;
            match read_object(&fixture.cache, key(1)).await {
                Err(StoreError::TimedOut(_)) => {}
                result => break result,
            }
        }
    });
    assert_eq!(body.await, Ok(Some(b"body".to_vec())));
}

#[tokio::test]
async fn endless_error_body_hits_length_limit() {
    let fixture = CacheFixture::with_settings(json!({"timeout": "15s"})).await;
    fixture.s3.set_fault(Fault::EndlessErrorBody);
    for error in [
        read_object(&fixture.cache, key(1)).await.unwrap_err(),
        fixture.cache.usage().await.unwrap_err(),
        fixture.cache.check_store_access().await.unwrap_err(),
    ] {
        assert!(
            matches!(&error, StoreError::InvalidResponse(message) if message.contains("length limit")),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn full_store_still_serves_reads() {
    let fixture = CacheFixture::new().await;
    fixture.store(key(1), b"head", b"body").await;
    fixture.s3.set_fault(Fault::RejectWrites(507, "XMinioStorageFull"));
    let failed_fills = || fixture.metric("sidecar_cache_abandoned_fills_total{reason=\"failed\"}");
    for attempt in 1..=3 {
        let object = new_object(key(2), b"", BLOCK_SIZE);
        fixture.cache.start_fill(&object, 0..BLOCK_SIZE as u64).unwrap().push(&test_data(BLOCK_SIZE));
        wait_until("the fill fails", || failed_fills() == attempt).await;
    }
    wait_until("the metric reports fills as down", || {
        fixture.metric("sidecar_cache_store_up{operation=\"fill\"}") == 0
    })
    .await;
    let other = new_object(key(3), b"", 1);
    assert!(fixture.cache.start_fill(&other, 0..1).is_none());
    assert!(read_object(&fixture.cache, key(1)).await.unwrap().is_some());
    fixture.s3.set_fault(None);
    wait_until("the store accepts fills again", || fixture.cache.start_fill(&other, 0..1).is_some()).await;
}

#[tokio::test]
async fn canceled_reads_are_not_store_failures() {
    let fixture = CacheFixture::with_settings(json!({"timeout": "10s"})).await;
    let object = fixture.store(key(1), b"head", &test_data(15 * BLOCK_SIZE)).await;
    for _ in 0..10 {
        let mut reader = fixture.cache.read(&object, 0..15 * BLOCK_SIZE as u64);
        assert_eq!(reader.wait_for_first_block().await, Ok(()));
    }
    fixture.s3.set_fault(Fault::Hang);
    for _ in 0..10 {
        let mut reader = fixture.cache.read(&object, 0..1);
        assert!(timeout(Duration::from_millis(10), reader.wait_for_first_block()).await.is_err());
    }
    fixture.s3.set_fault(None);
    assert!(read_object(&fixture.cache, key(1)).await.unwrap().is_some());
    assert!(fixture.cache.are_reads_enabled());
    assert_eq!(fixture.metric("sidecar_cache_store_failures_total"), 0);
}

#[tokio::test]
async fn slow_client_is_not_store_failure() {
    let fixture = CacheFixture::new().await;
    fixture.s3.set_fault(Fault::UploadTimeout);
    for attempt in 1..=4 {
        let object = new_object(key(attempt), b"", 3 * BLOCK_SIZE);
        let mut fill =
            fixture.cache.start_fill(&object, 0..3 * BLOCK_SIZE as u64).expect("the store should be up");
        fill.push(&test_data(BLOCK_SIZE));
        let abandoned = || fixture.metric("sidecar_cache_abandoned_fills_total{reason=\"incomplete\"}");
        wait_until("the upload is abandoned", || abandoned() == u64::from(attempt)).await;
    }
    assert_eq!(fixture.metric("sidecar_cache_store_up{operation=\"fill\"}"), 1);
}

#[tokio::test]
async fn throttled_probe_keeps_store_up() {
    let s3 = MockS3::start().await;
    s3.set_fault(Fault::RejectWrites(429, "SlowDown"));
    let cache =
        Cache::open(&cache_settings(&s3, json!({})), &CacheStoreMetrics::register(&mut Registry::default()))
            .unwrap();
    let has_probed = || s3.state().requests.iter().filter(|(method, _)| *method == Method::PUT).count() > 0;
    wait_until("the initial probe is sent", has_probed).await;
    // The probe's response arrives before the response to this later request.
    assert_eq!(read_object(&cache, key(1)).await.unwrap(), None);
    assert!(cache.start_fill(&new_object(key(1), b"", 10), 0..10).is_some());
}

#[tokio::test]
async fn retry_failed_index_write() {
    let fixture = CacheFixture::new().await;
    fixture.s3.set_fault(Fault::RejectCacheIndexWrites(2));
    fixture.store(key(1), b"", &test_data(10)).await;
    assert_eq!(fixture.s3.state().fault, Some(Fault::RejectCacheIndexWrites(0)));
}
