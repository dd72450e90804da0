mod eviction;
mod index;
mod lease;

use std::{
    os::unix::fs::FileExt,
    path::Path,
    task::{Context, Waker},
};

use bytes::Bytes;
use crds::config;
use serde_json::json;

use super::{
    index_file::{self, IndexEntry},
    segment::{Extent, ExtentSpan},
    *,
};

const KEY: CacheKey = CacheKey([1; 32]);

fn version() -> ObjectVersion {
    let response_headers = Bytes::from_static(b"head");
    ObjectVersion { id: [2; 16], size: 4, modified: 5, response_headers, has_complete_headers: true }
}

fn resolve(local: &serde_json::Value, env: &[(&str, &str)]) -> Option<DiskSettings> {
    let cache: config::Cache = serde_json::from_value(json!({"name": "../a/b", "local": local})).unwrap();
    let get_env = |name: &str| env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    DiskSettings::resolve_with_env(&cache, "s3", get_env).ok().flatten()
}

fn numbered_key(number: u32) -> CacheKey {
    CacheKey(ring::digest::digest(&ring::digest::SHA256, &number.to_be_bytes()).as_ref().try_into().unwrap())
}

async fn open(directory: &Path, capacity: &str) -> Arc<DiskCache> {
    let settings = resolve(&json!({"directory": directory, "capacity": capacity}), &[]).unwrap();
    let settings = DiskSettings { timeout: Duration::from_secs(20), ..settings };
    let cache = DiskCache::open(settings, &CacheStoreMetrics::default()).unwrap();
    cache.wait_until_loaded().await;
    cache
}

async fn read_object(cache: &DiskCache, key: CacheKey) -> Option<Vec<u8>> {
    if cache.is_unloaded(&key) {
        cache.load(key).await;
    }
    let object = cache.lookup(&key)?;
    let mut body = vec![0; object.version().size as usize];
    cache.read(object, 0..body.len() as u64, true)?.read_all(&mut body).await.ok()?;
    Some(body)
}

#[test]
fn directory_follows_environment() {
    let directory = |env: &[(&str, &str)]| resolve(&json!({}), env).map(|settings| settings.directory);
    assert_eq!(directory(&[]), None);
    assert_eq!(directory(&[("HOME", "/h")]).unwrap(), Path::new("/h/.cache/sidecar/_._a_b/s3"));
    assert_eq!(
        directory(&[("HOME", "/h"), ("CACHE_DIRECTORY", "/c:/d")]).unwrap(),
        Path::new("/c/_._a_b/s3")
    );
}

#[test]
fn injected_share_caps_capacity() {
    let local = json!({"directory": "/var/cache/sidecar", "capacity": 2000});
    let capacity =
        |shares| resolve(&local, &[("SIDECAR_CACHE_SHARES", shares)]).map(|settings| settings.capacity);
    assert_eq!(
        [capacity("a=1,s3=1000"), capacity("s3=3000"), capacity("a=1")],
        [Some(1000), Some(2000), None]
    );
}

#[test]
fn index_file_rejects_any_damage() {
    let span = ExtentSpan { start: 0, position: 7, length: 4, crc: 9 };
    let entries = || vec![IndexEntry { key: KEY, version: version(), spans: vec![span] }];
    let (encoded, locations) = index_file::encode(entries());
    assert_eq!(index_file::decode(&encoded), Some(entries().into_iter().zip(locations).collect()));
    for offset in 0..encoded.len() {
        let mut changed = encoded.clone();
        changed[offset] ^= 1;
        assert_eq!(
            (index_file::decode(&changed), index_file::decode(&encoded[..offset])),
            (None, None),
            "{offset}"
        );
    }
}

#[tokio::test]
async fn hung_reads_time_out_until_disk_recovers() {
    let directory = tempfile::tempdir().unwrap();
    let settings = resolve(&json!({"directory": directory.path()}), &[]).unwrap();
    let cache = DiskCache::open(settings, &CacheStoreMetrics::default()).unwrap();
    cache.start_fill(KEY, &version(), true, 0..4).unwrap().push(b"body");
    cache.flush().await;
    let object = cache.lookup(&KEY).unwrap();
    object.extent_at(0).unwrap().segment.void_verifications();
    // Reads that hang in the kernel keep their permits.
    let permits = &cache.store.read_permits;
    let hung_reads = permits.acquire_many(4).await.unwrap();
    let mut buffer = [0; 4];
    while let Some(mut read) = cache.read(Arc::clone(&object), 0..4, true) {
        assert!(matches!(read.read_all(&mut buffer).await, Err(StoreError::TimedOut(_))));
    }
    drop(hung_reads);
    testkit::wait_until("reads are enabled again", || cache.are_reads_enabled()).await;
    cache.read(object, 0..4, true).unwrap().read_all(&mut buffer).await.unwrap();
    assert_eq!(&buffer, b"body");
}

/// Returns a cache with one object whose bytes have never been verified, as after a restart.
async fn open_with_unverified_object(directory: &Path) -> (Arc<DiskCache>, Arc<DiskObject>) {
    let settings = resolve(&json!({"directory": directory}), &[]).unwrap();
    let cache = DiskCache::open(settings, &CacheStoreMetrics::default()).unwrap();
    cache.start_fill(KEY, &version(), true, 0..4).unwrap().push(b"body");
    cache.flush().await;
    let object = cache.lookup(&KEY).unwrap();
    let extent = object.extent_at(0).unwrap();
    object.remove_extents_in(&extent.segment);
    object.insert(Extent { verification: None, ..extent });
    (cache, object)
}

#[tokio::test]
async fn prefetch_verifies_first_extent() {
    let directory = tempfile::tempdir().unwrap();
    let (cache, object) = open_with_unverified_object(directory.path()).await;
    let mut read = cache.read(Arc::clone(&object), 0..4, true).unwrap();
    read.prefetch().await;
    assert!(object.extent_at(0).unwrap().verification.is_some());
    let mut buffer = [0; 4];
    read.read_all(&mut buffer).await.unwrap();
    assert_eq!(&buffer, b"body");
}

#[tokio::test]
async fn read_reports_damage_before_or_after_prefetch() {
    for is_damaged_first in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let (cache, object) = open_with_unverified_object(directory.path()).await;
        let segment = object.extent_at(0).unwrap().segment;
        let mut read = cache.read(object, 0..4, true).unwrap();
        if !is_damaged_first {
            read.prefetch().await;
        }
        // The new length reveals the change even if the file's timestamp stays the same.
        segment.file.write_all_at(b"damage", 0).unwrap();
        if is_damaged_first {
            read.prefetch().await;
        }
        assert!(matches!(read.read_all(&mut [0; 4]).await, Err(StoreError::Corrupt)), "{is_damaged_first}");
    }
}

#[test]
fn id_stays_with_directory() {
    let directory = tempfile::tempdir().unwrap();
    let [first, second] = [(); 2].map(|()| slot::LockedSlot::acquire(directory.path(), 2).unwrap());
    let id = first.load_id().unwrap();
    assert_ne!(second.load_id().unwrap(), id);
    drop(first);
    assert_eq!(slot::LockedSlot::acquire(directory.path(), 2).unwrap().load_id().unwrap(), id);
}

#[tokio::test]
async fn fill_pauses_until_queue_shrinks() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "8Mi").await;
    let mut fill = cache.start_fill(KEY, &version(), true, 0..4).unwrap();
    let mut is_paused = || fill.poll_ready(&mut Context::from_waker(Waker::noop())).is_pending();
    assert!(!is_paused());
    cache.store.queued_bytes.store(20 << 20, Relaxed);
    testkit::wait_until("the fill pauses", &mut is_paused).await;
    cache.store.queued_bytes.store(0, Relaxed);
    testkit::wait_until("the fill continues", || !is_paused()).await;
    fill.push(b"body");
    cache.flush().await;
    assert_eq!(cache.store.queued_bytes.load(Relaxed), 0);
}
