use std::{thread, time::SystemTime};

use serde_json::{from_value, json};

use super::*;
use crate::cache::{
    vary::BackendsSalt,
    version::{StoragePolicy, VersionMetadata},
};

const KEY: CacheKey = CacheKey([7; 32]);

fn storage_without_tiers() -> Storage {
    let listener = from_value(json!({"name": "s3", "port": 9000, "sites": []})).unwrap();
    Storage {
        disk: None,
        bucket: None,
        bucket_lengths: 0..=100,
        bucket_timeout: Duration::ZERO,
        entries: entries::new_entries(),
        variants: Map::new(1),
        read_ahead_permits: Arc::new(Semaphore::new(0)),
        update_lock: Mutex::default(),
        origin: OriginIdentity::new(&listener, false, None),
        latency: LatencyTracker::default(),
    }
}

fn record(version: u8) -> ObjectRecord {
    let request = Default::default();
    let mut response = ResponseHead::default();
    let head = format!(
        "HTTP/1.1 200 OK\r\nETag: \"{version}\"\r\nLast-Modified: Sun, 06 Nov 1994 08:00:0{version} GMT\r\n\
         x-amz-request-id: 1\r\nContent-Length: 10\r\n\r\n"
    );
    response.parse(head.as_bytes(), &request).unwrap().unwrap();
    let policy = StoragePolicy {
        settings: &from_value(json!({})).unwrap(),
        lengths: 0..=100,
        stores_weak_versions: false,
        is_public: true,
        salt: BackendsSalt(0),
    };
    let now = SystemTime::now();
    let (version, _) =
        VersionMetadata::from_cacheable_response(&request, &response, &policy, now).ok().unwrap();
    ObjectRecord::from_response(KEY, version, &response, None, now).unwrap()
}

#[test]
fn fill_keeps_result_of_concurrent_lookup() {
    let storage = storage_without_tiers();
    let found = CachedObject::new(KEY, record(2).object.version().clone());
    thread::scope(|scope| {
        storage.start_fill(KEY, 0..10, &(0..10), true, false, |_| {
            scope.spawn(|| storage.apply_index_lookup(KEY, Ok(Some(found)), Instant::now()));
            thread::sleep(Duration::from_millis(200));
            Some(record(1))
        });
    });
    assert_eq!(storage.object_record(&KEY).unwrap().id(), record(2).id());
}

#[test]
fn refresh_never_restores_replaced_or_evicted_version() {
    let storage = storage_without_tiers();
    storage.start_fill(KEY, 0..10, &(0..10), true, false, |_| Some(record(2)));
    storage.refresh(KEY, record(1));
    assert_eq!(storage.object_record(&KEY).unwrap().id(), record(2).id());
    storage.evict(KEY);
    storage.refresh(KEY, record(2));
    assert!(storage.object_record(&KEY).is_none());
}
