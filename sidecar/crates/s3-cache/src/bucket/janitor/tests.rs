//! Janitor tests against an in-memory S3 server.

use std::sync::Arc;

use crds::config;
use serde_json::json;
use testkit::s3::{self, Fault, MockS3};
use tokio_util::task::TaskTracker;

use super::*;
use crate::{
    CacheKey, CacheStoreMetrics, ObjectVersion,
    bucket::{
        access_log::RecentReadLog,
        extents::{Extent, PieceName},
        index::{IndexUpdate, ObjectIndex},
        index_writer::IndexWriter,
    },
};

const OBJECT_SIZE: usize = 1000;
const HOUR: i64 = 3600;

fn janitor(s3: &MockS3, capacity: usize) -> Janitor {
    let settings = json!({
        "endpoint": format!("http://{}", s3.address), "bucket": s3::BUCKET, "sealKeyFile": "none", "capacity": capacity.to_string(),
    });
    let keys = config::InlineCacheKeys::new("user", "a secret");
    let settings = config::Cache { inline_keys: Some(keys), ..serde_json::from_value(settings).unwrap() };
    Janitor::new(Arc::new(CacheStore::open(&settings, &CacheStoreMetrics::default()).unwrap()))
}

fn key(first: u8) -> CacheKey {
    CacheKey([first; 32])
}

/// Stores one object for each age, given in hours.
fn populate(janitor: &Janitor, s3: &MockS3, ages: impl IntoIterator<Item = u8>) {
    for hours in ages {
        put_object(janitor, s3, key(hours), [hours; 16], OBJECT_SIZE, i64::from(hours) * HOUR);
    }
}

/// Stores an object with one piece. `size` includes the index.
fn put_object(janitor: &Janitor, s3: &MockS3, key: CacheKey, piece: PieceName, size: usize, age: i64) {
    let bucket = janitor.0.bucket();
    let encoded_index = index(piece).encode(&bucket.encryption_key, key).unwrap();
    let content = vec![0u8; size - encoded_index.len()];
    s3.state().put(&bucket.index_path(key), encoded_index.into(), now() - age);
    s3.state().put(&bucket.piece_path(key, &piece), content.into(), now() - age);
}

fn index(piece: PieceName) -> ObjectIndex {
    let version = ObjectVersion {
        id: [1; 16],
        size: 1,
        modified: 0,
        response_headers: Vec::new().into(),
        has_complete_headers: true,
    };
    let stored =
        IndexUpdate { added_extents: vec![Extent { start: 0, length: 1, piece }], lost_pieces: Vec::new() };
    ObjectIndex::new(version.clone(), 0).merge(&version, &stored, 0, 0).unwrap()
}

fn remaining_keys(s3: &MockS3) -> Vec<u8> {
    let first = |name: &String| u8::from_str_radix(&name.rsplit('/').nth(1).unwrap()[..2], 16).unwrap();
    s3.state().cache_index_keys().iter().map(first).collect()
}

#[tokio::test]
async fn evicts_least_recently_used_first() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 10 * OBJECT_SIZE);
    // The janitor must ignore other caches' objects and names it does not recognize.
    let unrelated = ["sidecar/v1/0000000000000000/", "sidecar/v2/", "other/"];
    let unrelated = unrelated.map(|prefix| format!("{prefix}{}/index", key(1)));
    let unknown = janitor.0.bucket().index_path(key(1)) + "x";
    for name in unrelated.iter().chain([&unknown]) {
        s3.state().put(name, vec![0u8; 100 * OBJECT_SIZE].into(), 0);
    }
    populate(&janitor, &s3, 1..=9);
    janitor.clean_if_due(false).await.unwrap();
    assert_eq!(remaining_keys(&s3).len(), 9 + 3, "nothing is evicted below the high watermark");
    populate(&janitor, &s3, 10..=20);
    // Two sidecars recently read the second-oldest object.
    let access_log = Arc::new(RecentReadLog::default());
    for _ in 0..2 {
        access_log.record_read(key(19), now() - 19 * HOUR);
        access_log.flush(&janitor.0).await;
    }
    assert!(janitor.clean_if_due(false).await.unwrap() > 0, "no cleanup is due yet");
    assert_eq!(remaining_keys(&s3).len(), 20 + 3);
    let bucket = janitor.0.bucket().clone();
    s3.state().objects.remove(&bucket.metadata_path(CLEANUP_SCHEDULE_OBJECT_NAME));
    janitor.clean_if_due(false).await.unwrap();
    unrelated.iter().for_each(|name| assert!(s3.state().objects.remove(name).is_some()));
    assert_eq!(remaining_keys(&s3), [1, 2, 3, 4, 5, 6, 7, 19]);
    assert!(
        !s3.state().objects.keys().any(|name| name.contains(READ_LOG_KEY_PREFIX)),
        "access logs should be deleted once merged"
    );
    // The merged read times survive into the next cleanup.
    populate(&janitor, &s3, 8..=12);
    s3.state().objects.remove(&bucket.metadata_path(CLEANUP_SCHEDULE_OBJECT_NAME));
    janitor.clean_if_due(false).await.unwrap();
    assert_eq!(remaining_keys(&s3), [1, 2, 3, 4, 5, 6, 7, 19]);
}

#[tokio::test]
async fn only_one_janitor_claims_cleanup() {
    let s3 = MockS3::start().await;
    let janitors: Vec<_> = (0..5).map(|_| janitor(&s3, 10 * OBJECT_SIZE)).collect();
    populate(&janitors[0], &s3, 1..=20);
    futures::future::try_join_all(janitors.iter().map(|janitor| janitor.clean_if_due(false))).await.unwrap();
    let evictions = s3.state().requests.iter().filter(|(method, _)| method == "DELETE").count();
    assert_eq!((remaining_keys(&s3).len(), evictions), (8, 24));
}

#[tokio::test]
async fn cleans_store_without_conditional_writes() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 10 * OBJECT_SIZE);
    populate(&janitor, &s3, 1..=20);
    s3.set_fault(Fault::NoConditionalWrites);
    janitor.clean_if_due(false).await.unwrap();
    assert_eq!(remaining_keys(&s3).len(), 8);
}

#[tokio::test]
async fn concurrent_cleanups_do_not_overevict() {
    let s3 = MockS3::start().await;
    let one = janitor(&s3, 10 * OBJECT_SIZE);
    let other = janitor(&s3, 10 * OBJECT_SIZE);
    populate(&one, &s3, 1..=20);
    let one_bucket = one.0.bucket().clone();
    let other_bucket = other.0.bucket().clone();
    let schedule = CleanupSchedule::default();
    tokio::try_join!(
        one.run_cleanup(&one_bucket, &schedule, false),
        other.run_cleanup(&other_bucket, &schedule, false)
    )
    .unwrap();
    assert_eq!(remaining_keys(&s3), [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[tokio::test]
async fn corrupt_schedule_expires_and_errors_propagate() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 10 * OBJECT_SIZE);
    populate(&janitor, &s3, 1..=20);
    let name = janitor.0.bucket().metadata_path(CLEANUP_SCHEDULE_OBJECT_NAME);
    s3.state().put(&name, vec![b'['; 10_000].into(), 0);
    s3.set_fault(Fault::RejectWrites(403, "AccessDenied"));
    assert_eq!(janitor.clean_if_due(false).await, Err(StoreError::AccessDenied("AccessDenied".to_owned())));
    assert_eq!(remaining_keys(&s3).len(), 20);
    s3.set_fault(None);
    janitor.clean_if_due(false).await.unwrap();
    assert_eq!(remaining_keys(&s3).len(), 8);
}

#[tokio::test]
async fn frees_space_when_store_fills_below_capacity() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 1000 * OBJECT_SIZE);
    populate(&janitor, &s3, 1..=10);
    janitor.clean_if_due(false).await.unwrap();
    assert_eq!(remaining_keys(&s3).len(), 10);
    s3.state().objects.remove(&janitor.0.bucket().metadata_path(CLEANUP_SCHEDULE_OBJECT_NAME));
    s3.set_fault(Fault::RejectWrites(507, "XMinioStorageFull"));
    janitor.0.record_fill_failure(StoreError::Full("XMinioStorageFull".to_owned()));
    // Writing the schedule fails too.
    janitor.clean_if_due(false).await.unwrap_err();
    assert_eq!(remaining_keys(&s3), [1, 2, 3, 4, 5, 6, 7, 8]);
    assert!(!janitor.0.is_full.load(Relaxed), "the flag should be cleared after one cleanup");
}

#[tokio::test(start_paused = true)]
async fn heavy_writes_trigger_early_cleanup() {
    let s3 = MockS3::start().await;
    let hour = Duration::from_secs(3600);
    let started_at = Instant::now();
    let janitor = janitor(&s3, 1000 * OBJECT_SIZE);
    let storing = async { janitor.0.stats.record_fill(60 * OBJECT_SIZE as u64) };
    assert!(tokio::join!(janitor.wait_for_next_cleanup(hour), storing).0 && started_at.elapsed() < hour / 10);
    assert!(!janitor.wait_for_next_cleanup(hour).await, "nothing was written since the last wait");
}

#[tokio::test]
async fn urgent_cleanup_runs_once_per_minute() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 10 * OBJECT_SIZE);
    populate(&janitor, &s3, 1..=20);
    let name = janitor.0.bucket().metadata_path(CLEANUP_SCHEDULE_OBJECT_NAME);
    for (cleaned, expected) in
        [(now() - MIN_CLEANUP_INTERVAL_SECS / 2, 20), (now() - MIN_CLEANUP_INTERVAL_SECS, 8)]
    {
        let schedule = CleanupSchedule { next: now() + HOUR, cleaned, ..CleanupSchedule::default() };
        s3.state().put(&name, encode_schedule(&schedule).into(), 0);
        janitor.clean_if_due(true).await.unwrap();
        assert_eq!(remaining_keys(&s3).len(), expected);
    }
}

#[tokio::test]
async fn deletes_old_unreferenced_pieces() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 1000 * OBJECT_SIZE);
    let bucket = janitor.0.bucket().clone();
    let indexed = [1; 16];
    let young = [2; 16];
    let old = [3; 16];
    let orphan = [4; 16];
    put_object(&janitor, &s3, key(1), indexed, OBJECT_SIZE, HOUR);
    s3.state().put(&bucket.piece_path(key(1), &young), vec![0; 10].into(), now());
    s3.state().put(&bucket.piece_path(key(1), &old), vec![0; 10].into(), now() - HOUR);
    s3.state().put(&bucket.piece_path(key(2), &orphan), vec![0; 10].into(), now() - HOUR);
    // A replaced version that clients may still be reading.
    let retired = [5; 16];
    put_object(&janitor, &s3, key(3), retired, OBJECT_SIZE, HOUR);
    let emptied = index(retired)
        .mark_all_pieces_obsolete(now().unsigned_abs())
        .encode(&bucket.encryption_key, key(3))
        .unwrap();
    s3.state().put(&bucket.index_path(key(3)), emptied.into(), now());
    janitor.clean_if_due(false).await.unwrap();
    let has = |first, piece| s3.state().objects.contains_key(&bucket.piece_path(key(first), &piece));
    assert_eq!([has(1, indexed), has(1, young), has(3, retired)], [true; 3]);
    assert_eq!([has(1, old), has(2, orphan)], [false; 2]);
}

#[tokio::test]
async fn evicted_pieces_remain_for_active_readers() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 1000 * OBJECT_SIZE);
    let bucket = janitor.0.bucket().clone();
    let piece = [1; 16];
    put_object(&janitor, &s3, key(1), piece, OBJECT_SIZE, HOUR);
    IndexWriter::new(&janitor.0, &TaskTracker::new()).invalidate_index(&bucket, key(1)).await.unwrap();
    assert!(bucket.read_index(key(1)).await.unwrap().unwrap().0.unwrap().extents.is_empty());
    janitor.clean_if_due(false).await.unwrap();
    assert!(s3.state().objects.contains_key(&bucket.piece_path(key(1), &piece)));
}

#[tokio::test]
async fn deletes_data_in_format_v1() {
    let s3 = MockS3::start().await;
    let janitor = janitor(&s3, 1000 * OBJECT_SIZE);
    let legacy_prefix = janitor.0.bucket().legacy_prefix.clone();
    let response = format!("{legacy_prefix}/{}", key(1));
    let schedule = format!("{legacy_prefix}-janitor/turn");
    s3.state().put(&response, vec![0; 10].into(), 0);
    s3.state().put(&schedule, vec![0; 10].into(), 0);
    janitor.clean_if_due(false).await.unwrap();
    assert!(!s3.state().objects.contains_key(&response));
    assert!(!s3.state().objects.contains_key(&schedule));
}

#[test]
fn interval_shrinks_as_store_fills() {
    for (elapsed, growth, free_bytes, expected) in [
        (now(), 0, 1000, MIN_CLEANUP_INTERVAL_SECS),
        (MIN_CLEANUP_INTERVAL_SECS, 0, 1000, 2 * MIN_CLEANUP_INTERVAL_SECS),
        (MAX_CLEANUP_INTERVAL_SECS, 0, 1000, MAX_CLEANUP_INTERVAL_SECS),
        (MAX_CLEANUP_INTERVAL_SECS, 1000, 1000, MAX_CLEANUP_INTERVAL_SECS / 2),
        (MAX_CLEANUP_INTERVAL_SECS, u64::MAX, 1, MIN_CLEANUP_INTERVAL_SECS),
        (MAX_CLEANUP_INTERVAL_SECS, 1, u64::MAX, MAX_CLEANUP_INTERVAL_SECS),
    ] {
        assert_eq!(
            cleanup_interval(elapsed, growth, free_bytes),
            expected,
            "{elapsed} s, {growth} bytes, {free_bytes} left"
        );
    }
}
