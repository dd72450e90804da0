//! Tests that memory use is bounded and that clients never block on the store.

use std::{sync::Arc, time::Duration};

use serde_json::json;
use sidecar_s3_cache::StoreError;
use testkit::s3::Fault;
use tokio::time::timeout;

use crate::support::{
    BLOCK_SIZE, CacheFixture, key, lookup, new_object, read_object, read_range, test_data, wait_until,
};

const MIB: usize = 1 << 20;

#[tokio::test]
async fn stalled_store_buffers_only_one_piece() {
    let fixture = CacheFixture::new().await;
    fixture.s3.set_fault(Fault::HangOnWrites);
    let object = new_object(key(1), b"", 100 * MIB);
    let mut fill = fixture.cache.start_fill(&object, 0..100 * MIB as u64).unwrap();
    let bytes = test_data(4 * MIB);
    (0..25).for_each(|_| fill.push(&bytes));
    assert_eq!(fixture.metric("sidecar_cache_abandoned_fills_total{reason=\"slow\"}"), 24);
    assert!(!fill.needs_more_bytes(), "the fill should be complete");
}

#[tokio::test]
async fn slow_store_is_filled_by_successive_readers() {
    let fixture = CacheFixture::new().await;
    let size = 40 * MIB;
    let body = test_data(40 * MIB);
    let object = new_object(key(1), b"", size);
    let mut readers = 0;
    while !object.is_stored(0..size as u64) {
        readers += 1;
        assert!(readers <= 2, "the second reader should store what the first one skipped");
        let mut fill = fixture.cache.start_fill(&object, 0..size as u64).unwrap();
        for two_pieces in body.chunks(8 * MIB) {
            let gate = Arc::clone(&fixture.s3.state().response_gate);
            let paused = gate.write().await;
            fill.push(two_pieces);
            drop(paused);
            wait_until("the store has caught up", || !object.has_pending_uploads()).await;
        }
    }
}

#[tokio::test]
async fn concurrent_fills_share_memory_limit() {
    // Five eighths of the memory hold blocks, 40 in total. A piece has 16 blocks and only starts if half of
    // them are available.
    let fixture = CacheFixture::with_settings(json!({"fillMemory": "16Mi"})).await;
    fixture.s3.set_fault(Fault::HangOnWrites);
    let start_fill = |key_byte| {
        let object = new_object(key(key_byte), b"", 100 * MIB);
        let mut fill = fixture.cache.start_fill(&object, 0..100 * MIB as u64).unwrap();
        fill.push(&test_data(4 * MIB));
        fill
    };
    let fills: Vec<_> = (0..4).map(start_fill).collect();
    // The third fill gets the last eight blocks, and the fourth gets none.
    let abandoned = || fixture.metric("sidecar_cache_abandoned_fills_total{reason=\"no-memory\"}");
    assert_eq!(abandoned(), 2);
    drop(fills);
    let object = new_object(key(6), b"", 4 * MIB);
    wait_until("abandoned fills release their memory", || {
        fixture.cache.start_fill(&object, 0..4 * MIB as u64).is_some_and(|fill| fill.is_uploading_piece())
    })
    .await;
}

#[tokio::test]
async fn large_fill_starts_with_small_memory_limit() {
    for memory in ["1Mi", "256Ki"] {
        let fixture = CacheFixture::with_settings(json!({"fillMemory": memory})).await;
        let object = new_object(key(1), b"", 100 * MIB);
        assert!(
            fixture.cache.start_fill(&object, 0..100 * MIB as u64).unwrap().is_uploading_piece(),
            "{memory}"
        );
    }
}

#[tokio::test]
async fn duplicate_concurrent_fills_are_rejected() {
    let fixture = CacheFixture::new().await;
    let object = new_object(key(1), b"", 10);
    let start_fill = || fixture.cache.start_fill(&object, 0..10);
    let first = start_fill().unwrap();
    assert!(start_fill().is_none());
    drop(first);
    wait_until("another fill can start", || start_fill().is_some()).await;
}

#[tokio::test]
async fn sequential_reads_reuse_connections() {
    let fixture = CacheFixture::new().await;
    let object = fixture.store(key(1), b"head", &test_data(3 * BLOCK_SIZE)).await;
    let before = fixture.s3.state().connection_count;
    let offset = 2 * BLOCK_SIZE as u64;
    for _ in 0..10 {
        assert!(lookup(&fixture.cache, key(1)).await.unwrap().is_some());
        for range in [0..3 * BLOCK_SIZE as u64, offset..offset + 5] {
            read_range(&fixture.cache, &object, range).await.unwrap();
        }
    }
    let new_connections = fixture.s3.state().connection_count - before;
    assert!(new_connections <= 3, "{new_connections} connections for 30 reads");
}

#[tokio::test]
async fn read_ahead_is_bounded_for_stalled_reader() {
    let fixture = CacheFixture::new().await;
    let body = test_data(14 * BLOCK_SIZE);
    let object = fixture.store(key(1), b"", &body).await;
    let before = fixture.metric("sidecar_cache_read_bytes_total");
    let mut reader = fixture.cache.read(&object, 0..body.len() as u64);
    assert_eq!(reader.wait_for_first_block().await, Ok(()));
    // Other reads are served sequentially on the same thread in the meantime.
    for _ in 0..20 {
        assert_eq!(read_object(&fixture.cache, key(1)).await.unwrap().unwrap().len(), body.len());
    }
    let read = fixture.metric("sidecar_cache_read_bytes_total") - before - 20 * body.len() as u64;
    assert!(read <= 5 * BLOCK_SIZE as u64, "{read} bytes");
}

#[tokio::test]
async fn slow_readers_use_bounded_memory() {
    let fixture = CacheFixture::new().await;
    let size = 2 * MIB;
    let stored = fixture.store(key(1), b"", &test_data(size)).await;
    let read = || fixture.cache.read(&stored, 0..size as u64);
    let mut readers = Vec::new();
    while fixture.cache.has_read_capacity() {
        let mut reader = read();
        match reader.wait_for_first_block().await {
            Ok(()) => readers.push(reader),
            // This read timed out waiting for capacity. The next one will fail without waiting.
            error => assert_eq!(error, Err(StoreError::Down), "the read should fall back to the origin"),
        }
    }
    let blocks_read =
        || usize::try_from(fixture.metric("sidecar_cache_read_bytes_total")).unwrap() / BLOCK_SIZE;
    wait_until("each reader has one block and one more read ahead", || blocks_read() >= 2 * readers.len())
        .await;
    assert!(readers.len() == 64 && blocks_read() <= 2 * 64 + 32, "{} blocks", blocks_read());
    let mut waiting = fixture.cache.read_with_queue_timeout(Duration::from_secs(10), &stored, 0..size as u64);
    assert!(timeout(Duration::from_millis(10), waiting.wait_for_first_block()).await.is_err());
    readers.pop();
    assert_eq!(
        waiting.wait_for_first_block().await,
        Ok(()),
        "the waiting reader should get the freed capacity"
    );
    readers.clear();
    wait_until("capacity is available again", || fixture.cache.has_read_capacity()).await;
}
