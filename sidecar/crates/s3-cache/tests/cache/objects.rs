//! Tests that stored objects read back unchanged, including from other sidecars.

use std::sync::Arc;

use serde_json::json;
use sidecar_s3_cache::{Cache, CacheStoreMetrics, CachedObject, ObjectVersion};
use testkit::s3::Fault;

use crate::support::{
    BLOCK_SIZE, CacheFixture, cache_settings, key, lookup, new_object, read_object, read_range, test_data,
    wait_until, with_step_timeout,
};

const MIB: usize = 1 << 20;

#[tokio::test]
async fn objects_of_various_sizes_round_trip() {
    let fixture = CacheFixture::new().await;
    for (n, size) in
        [1, BLOCK_SIZE - 1, BLOCK_SIZE, BLOCK_SIZE + 1, 4 * MIB, 9 * MIB + 77].into_iter().enumerate()
    {
        let key = key(n as u8);
        let body = test_data(size);
        fixture.store(key, b"the head", &body).await;
        let cached = lookup(&fixture.cache, key).await.unwrap().unwrap();
        assert_eq!(
            (&cached.version().response_headers[..], cached.version().size),
            (&b"the head"[..], size as u64)
        );
        assert!(read_object(&fixture.cache, key).await.unwrap().unwrap() == body, "{size} bytes");
        assert_eq!(fixture.piece_keys(key).len(), size.div_ceil(4 * MIB), "{size} bytes");
    }
}

#[tokio::test]
async fn range_reads_span_partial_fills() {
    let fixture = CacheFixture::new().await;
    let size = 12 * MIB;
    let body = test_data(12 * MIB);
    let object = new_object(key(1), b"head", size);
    // The parts are out of order and overlap data that is already stored.
    for part in [5 * MIB..8 * MIB, MIB..5 * MIB + 5, 7 * MIB..11 * MIB] {
        fixture.fill(&object, &body, part).await;
    }
    let cached = lookup(&fixture.cache, key(1)).await.unwrap().unwrap();
    assert!(!cached.is_stored(0..size as u64) && !cached.is_stored(MIB as u64 - 1..5 * MIB as u64));
    for range in [
        MIB..11 * MIB,
        MIB..MIB + 1,
        5 * MIB - 1..5 * MIB + 6,
        5 * MIB + BLOCK_SIZE..5 * MIB + BLOCK_SIZE,
        8 * MIB - BLOCK_SIZE - 1..8 * MIB + BLOCK_SIZE + 1,
        11 * MIB - 1..11 * MIB,
    ] {
        let bytes = read_range(&fixture.cache, &cached, range.start as u64..range.end as u64).await.unwrap();
        assert!(bytes == body[range.clone()], "{range:?}");
    }
    let stored = fixture.metric("sidecar_cache_written_bytes_total");
    assert_eq!(stored, 10 * MIB as u64, "no byte should be stored twice");
}

#[tokio::test]
async fn concurrent_fills_from_several_sidecars_merge() {
    let fixture = CacheFixture::new().await;
    let size = 16 * MIB;
    let body = test_data(16 * MIB);
    let open =
        |_| Cache::open(&cache_settings(&fixture.s3, json!({})), &CacheStoreMetrics::default()).unwrap();
    let caches = [0, 1, 2, 3].map(open);
    let fill = |(n, cache): (usize, &Arc<Cache>)| {
        let range = n * 4 * MIB..(n + 1) * 4 * MIB;
        let mut fill = cache
            .start_fill(&new_object(key(1), b"head", size), range.start as u64..range.end as u64)
            .unwrap();
        fill.push(&body[range]);
    };
    caches.iter().enumerate().for_each(fill);
    // Reads fail until every part is stored.
    let complete = async {
        while !matches!(read_object(&fixture.cache, key(1)).await, Ok(Some(cached)) if cached == body) {}
    };
    with_step_timeout("the complete object", complete).await;
}

#[tokio::test]
async fn fill_works_without_conditional_writes() {
    let fixture = CacheFixture::new().await;
    fixture.s3.set_fault(Fault::NoConditionalWrites);
    let body = test_data(8 * MIB);
    let object = new_object(key(1), b"", body.len());
    fixture.fill(&object, &body, 0..4 * MIB).await;
    fixture.fill(&object, &body, 4 * MIB..8 * MIB).await;
    assert!(read_object(&fixture.cache, key(1)).await.unwrap().unwrap() == body);
}

#[tokio::test]
async fn interrupted_fill_keeps_complete_pieces() {
    let fixture = CacheFixture::new().await;
    let size = 12 * MIB;
    let body = test_data(12 * MIB);
    let object = new_object(key(1), b"", size);
    let mut fill = fixture.cache.start_fill(&object, 0..size as u64).unwrap();
    for count in 1..=2 {
        fill.push(&body[(count - 1) * 4 * MIB..count * 4 * MIB]);
        wait_until("the store has the piece", || fixture.piece_keys(key(1)).len() == count).await;
    }
    fill.push(&body[8 * MIB..10 * MIB]);
    drop(fill);
    assert_eq!(fixture.metric("sidecar_cache_abandoned_fills_total{reason=\"incomplete\"}"), 1);
    wait_until("two pieces are recorded", || object.is_stored(0..8 * MIB as u64)).await;
    // The next fill uploads only the missing piece.
    fixture.fill(&object, &body, 0..size).await;
    assert_eq!(fixture.metric("sidecar_cache_written_bytes_total"), size as u64);
    assert!(read_object(&fixture.cache, key(1)).await.unwrap().unwrap() == body);
    assert!(fixture.cache.are_reads_enabled(), "the store should stay up");
}

#[tokio::test]
async fn evict_deletes_object() {
    let fixture = CacheFixture::new().await;
    fixture.store(key(1), b"", &test_data(10)).await;
    fixture.cache.evict(key(1));
    wait_until("the object is deleted", || fixture.s3.state().cache_index_keys().is_empty()).await;
    assert_eq!(read_object(&fixture.cache, key(1)).await.unwrap(), None);
}

#[tokio::test]
async fn retry_failed_delete_after_recovery() {
    let fixture = CacheFixture::new().await;
    fixture.store(key(1), b"", &test_data(10)).await;
    fixture.s3.set_fault(Fault::Reject(503, "SlowDown"));
    fixture.cache.evict(key(1));
    wait_until("the delete fails", || fixture.metric("sidecar_cache_store_failures_total") > 0).await;
    // The object is still in the store, but must not be served.
    assert_eq!(fixture.s3.state().cache_index_keys().len(), 1);
    fixture.s3.set_fault(None);
    assert_eq!(read_object(&fixture.cache, key(1)).await.unwrap(), None);
    wait_until("the object is deleted", || fixture.s3.state().cache_index_keys().is_empty()).await;
}

#[tokio::test]
async fn evicted_object_is_not_served_when_delete_denied() {
    let fixture = CacheFixture::new().await;
    let other = Cache::open(&cache_settings(&fixture.s3, json!({})), &CacheStoreMetrics::default()).unwrap();
    fixture.store(key(1), b"", &test_data(10)).await;
    fixture.s3.set_fault(Fault::RejectDeletes);
    fixture.cache.evict(key(1));
    let invalidated = async {
        while lookup(&other, key(1)).await.unwrap().is_some_and(|cached| cached.is_stored(0..10)) {
            tokio::task::yield_now().await;
        }
    };
    with_step_timeout("the other cache to see the eviction", invalidated).await;
}

#[tokio::test]
async fn shutdown_completes_pending_deletes() {
    let fixture = CacheFixture::new().await;
    let other = Cache::open(&cache_settings(&fixture.s3, json!({})), &CacheStoreMetrics::default()).unwrap();
    for key_byte in 0..20 {
        fixture.store(key(key_byte), b"", &test_data(10)).await;
        other.evict(key(key_byte));
    }
    let flushed = other.flush();
    drop(other);
    with_step_timeout("pending writes to finish", flushed).await;
    assert!(fixture.s3.state().cache_index_keys().is_empty());
}

#[tokio::test]
async fn object_evicted_during_fill_is_not_indexed() {
    let fixture = CacheFixture::new().await;
    let object = new_object(key(1), b"", 4);
    let mut fill = fixture.cache.start_fill(&object, 0..4).unwrap();
    fixture.cache.evict(key(1));
    wait_until("the eviction completes", || {
        fixture.metric("sidecar_cache_evicted_total{reason=\"outdated\"}") == 1
    })
    .await;
    fill.push(b"body");
    wait_until("the fill completes", || object.is_stored(0..4)).await;
    fixture.store(key(2), b"", b"another").await;
    assert_eq!(fixture.s3.state().cache_index_keys(), [fixture.index_key(key(2))]);
}

#[tokio::test]
async fn newer_version_replaces_older() {
    let fixture = CacheFixture::new().await;
    let first = fixture.store(key(1), b"first", b"one").await;
    let version = ObjectVersion {
        id: [2; 16],
        modified: 6,
        response_headers: "second".into(),
        ..first.version().clone()
    };
    let second = Arc::new(CachedObject::new(key(1), version));
    let mut fill = fixture.cache.start_fill(&second, 0..3).unwrap();
    fill.push(b"two");
    let replaced = async { while read_object(&fixture.cache, key(1)).await.unwrap().unwrap() != b"two" {} };
    with_step_timeout("the second version", replaced).await;
    // Readers of the first version can continue.
    assert_eq!(read_range(&fixture.cache, &first, 0..3).await.unwrap(), b"one");
}

#[tokio::test]
async fn calls_from_other_threads_do_not_block() {
    let fixture = CacheFixture::new().await;
    let cache = Arc::clone(&fixture.cache);
    // Joining the thread blocks the runtime, so none of these calls may wait for it.
    let thread = std::thread::spawn(move || {
        let object = new_object(key(1), b"", 4);
        let mut fill = cache.start_fill(&object, 0..4).unwrap();
        fill.push(b"body");
        cache.evict(key(2));
        cache.read(&object, 0..4)
    });
    let mut reader = thread.join().unwrap();
    assert_eq!(reader.wait_for_first_block().await, Ok(()));
    wait_until("the object is stored", || fixture.s3.state().cache_index_keys().len() == 1).await;
}

#[tokio::test]
async fn shutdown_completes_pending_fills() {
    let fixture = CacheFixture::new().await;
    let other = Cache::open(&cache_settings(&fixture.s3, json!({})), &CacheStoreMetrics::default()).unwrap();
    let body = test_data(4 * MIB);
    let object = new_object(key(1), b"", body.len());
    other.start_fill(&object, 0..body.len() as u64).unwrap().push(&body);
    with_step_timeout("pending writes to finish", other.flush()).await;
    drop(other);
    assert!(read_object(&fixture.cache, key(1)).await.unwrap().unwrap() == body);
}

#[tokio::test]
async fn shutdown_saves_recent_reads() {
    let fixture = CacheFixture::new().await;
    fixture.store(key(1), b"", &test_data(10)).await;
    // Only the reads of older objects are recorded.
    fixture.s3.state().objects.values_mut().for_each(|object| object.modified_at -= 2 * 3600);
    assert!(read_object(&fixture.cache, key(1)).await.unwrap().is_some());
    with_step_timeout("pending writes to finish", fixture.cache.flush()).await;
    let state = fixture.s3.state();
    assert!(state.requests.iter().any(|(method, name)| method == "PUT" && name.contains("/touched/")));
}
