//! Tests request coalescing: one client fetches a body from the origin, and concurrent clients in the pod
//! share it.

use std::{
    future::{pending, poll_fn},
    sync::Arc,
    time::Duration,
};

use serde_json::json;
use sidecar_s3_cache::{CacheRead, CachedObject, Fill, StoreError};
use testkit::s3::Fault;
use tokio::time::interval;

use crate::support::{CacheFixture, key, new_object, read_to_end, test_data, wait_until, with_step_timeout};

const MIB: usize = 1 << 20;

/// Starts a fill of a 12 MiB object, against a store that is empty and hangs on writes.
async fn start_unstored_fill() -> (CacheFixture, Arc<CachedObject>, Vec<u8>, Fill) {
    let fixture = CacheFixture::new().await;
    fixture.s3.set_fault(Fault::HangOnWrites);
    let body = test_data(12 * MIB);
    let object = new_object(key(1), b"", 12 * MIB);
    let fill = fixture.cache.start_fill(&object, 0..12 * MIB as u64).unwrap();
    (fixture, object, body, fill)
}

/// Reads whole blocks until at least `min_bytes` have been received.
async fn read_at_least(reader: &mut CacheRead, min_bytes: usize) -> Vec<u8> {
    let mut received = Vec::new();
    while received.len() < min_bytes {
        let block = with_step_timeout("a block", poll_fn(|cx| reader.poll_block(cx))).await;
        received.extend_from_slice(&block.unwrap().unwrap());
    }
    received
}

#[tokio::test]
async fn readers_share_in_flight_body() {
    let (fixture, object, body, mut fill) = start_unstored_fill().await;
    let end = 12 * MIB as u64;
    let far_offset = 8 * MIB as u64;
    assert!(
        object.can_serve_without_origin(0..end)
            && !object.is_stored(0..1)
            && !object.can_serve_without_origin(far_offset..end)
    );
    fill.push(&body[..MIB]);
    let mut full_reader = fixture.cache.read(&object, 0..12 * MIB as u64);
    let range_reader = fixture.cache.read(&object, 300_000..2_000_000);
    let mut read = Vec::new();
    for from in (0..12).map(|n| n * MIB) {
        if from > 0 {
            fill.push(&body[from..from + MIB]);
        }
        read.extend(read_at_least(&mut full_reader, from + MIB - read.len()).await);
    }
    assert!(read == body);
    drop(fill);
    let mut range_reader = range_reader;
    let (read, end) = read_to_end(&mut range_reader).await;
    assert!(
        end.is_err() || read == body[300_000..2_000_000],
        "the range reader should either fall behind or read the correct bytes"
    );
    assert_eq!(fixture.metric("sidecar_cache_read_bytes_total"), 0);
    assert!(fixture.metric("sidecar_cache_shared_bytes_total") >= 12 * MIB as u64);
}

#[tokio::test]
async fn lagging_reader_continues_from_store() {
    let fixture = CacheFixture::new().await;
    let body = test_data(24 * MIB);
    let object = new_object(key(1), b"", 24 * MIB);
    let mut fill = fixture.cache.start_fill(&object, 0..24 * MIB as u64).unwrap();
    fill.push(&body[..MIB]);
    let mut slow = fixture.cache.read(&object, 0..24 * MIB as u64);
    slow.wait_for_first_block().await.unwrap();
    for from in (1..24).map(|n| n * MIB) {
        fill.push(&body[from..from + MIB]);
        if (from + MIB).is_multiple_of(4 * MIB) {
            wait_until("the store has the piece", || !object.has_pending_uploads()).await;
        }
    }
    let (read, result) = read_to_end(&mut slow).await;
    assert_eq!(result, Ok(()));
    assert!(read == body);
    assert!(fixture.metric("sidecar_cache_read_bytes_total") > 8 * MIB as u64);
}

#[tokio::test]
async fn lagging_reader_fails_when_store_lacks_data() {
    let (fixture, object, body, mut fill) = start_unstored_fill().await;
    fill.push(&body[..MIB]);
    let mut slow = fixture.cache.read(&object, 0..12 * MIB as u64);
    slow.wait_for_first_block().await.unwrap();
    fill.push(&body[MIB..]);
    let (read, result) = read_to_end(&mut slow).await;
    assert!(
        result.is_err() && read.len() < 4 * MIB && body.starts_with(&read),
        "{} bytes, {result:?}",
        read.len()
    );
}

#[tokio::test]
async fn dropped_fill_ends_shared_reads() {
    let (fixture, object, body, mut fill) = start_unstored_fill().await;
    fill.push(&body[..MIB]);
    let mut reader = fixture.cache.read(&object, 0..12 * MIB as u64);
    reader.wait_for_first_block().await.unwrap();
    drop(fill);
    let (read, result) = read_to_end(&mut reader).await;
    assert!(
        result.is_err() && read == body[..MIB],
        "the bytes received so far should be intact: {} bytes, {result:?}",
        read.len()
    );
    assert!(!object.can_serve_without_origin(0..12 * MIB as u64), "the next client should go to the origin");
}

#[tokio::test]
async fn shared_read_timeout_on_stalled_or_slow_fill() {
    for has_backpressure in [false, true] {
        let fixture = CacheFixture::with_settings(json!({"timeout": "50ms"})).await;
        let body = test_data(4 * MIB);
        let object = new_object(key(1), b"", 4 * MIB);
        let mut fill = fixture.cache.start_fill(&object, 0..4 * MIB as u64).unwrap();
        let mut reader = fixture.cache.read(&object, 0..4 * MIB as u64);
        // A fill under backpressure loses its readers even though data keeps arriving.
        let slow_fill = async {
            let mut ticker = interval(Duration::from_millis(10));
            for bytes in body.chunks(1000).filter(|_| has_backpressure) {
                fill.mark_client_stalled();
                ticker.tick().await;
                fill.push(bytes);
            }
            pending::<()>().await;
        };
        let (read, result) = tokio::select! {
            () = slow_fill => unreachable!("the slow fill never completes"),
            rest = read_to_end(&mut reader) => rest,
        };
        assert!(matches!(result, Err(StoreError::TimedOut(_))), "{result:?}");
        assert!(body.starts_with(&read));
        assert!(!object.can_serve_without_origin(0..4 * MIB as u64), "no new client should join this fill");
    }
}

#[tokio::test]
async fn fills_reclaim_memory_from_shared_blocks() {
    // There are 40 blocks. Each 4 MiB body needs 16 for the upload and another 16 for sharing.
    let fixture = CacheFixture::with_settings(json!({"fillMemory": "16Mi"})).await;
    fixture.s3.set_fault(Fault::HangOnWrites);
    let start_fill = |key_byte| {
        let object = new_object(key(key_byte), b"", 4 * MIB);
        let mut fill = fixture.cache.start_fill(&object, 0..4 * MIB as u64).unwrap();
        fill.push(&test_data(4 * MIB));
        object
    };
    let objects = [start_fill(1), start_fill(2)];
    assert!(objects.iter().all(|object| object.has_pending_uploads()));
    assert_eq!(fixture.metric("sidecar_cache_abandoned_fills_total{reason=\"no-memory\"}"), 0);
}
