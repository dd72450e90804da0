//! Caches with more metadata than fits in memory.

use prometheus_client::{encoding::text, registry::Registry};

use super::*;

/// With heads of [`large_version`], this many objects take 46 MiB.
const OBJECTS: u32 = 3000;

fn large_version() -> ObjectVersion {
    ObjectVersion { response_headers: vec![b'h'; 16_000].into(), ..version() }
}

async fn store(cache: &DiskCache, numbers: Range<u32>, is_persistent: bool) {
    for number in numbers {
        let fill = cache.start_fill(numbered_key(number), &large_version(), is_persistent, 0..4);
        fill.unwrap().push(&number.to_be_bytes());
    }
    cache.flush().await;
}

#[tokio::test]
async fn objects_stay_cached_beyond_memory_budget() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "1Gi").await;
    store(&cache, 0..OBJECTS, true).await;
    for number in 0..OBJECTS {
        assert_eq!(read_object(&cache, numbered_key(number)).await.unwrap(), number.to_be_bytes());
    }
    let index = cache.store.index.read();
    assert_eq!(index.object_count(), u64::from(OBJECTS));
    assert!(index.loaded_objects().map(|object| object.memory_bytes()).sum::<u64>() < 35 << 20);
}

#[tokio::test]
async fn unloading_preserves_invalidations() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "1Mi").await;
    store(&cache, 0..6, true).await;
    let keys @ [unchanged, invalidated, refreshed, evicted, replaced] = [0, 1, 2, 3, 4].map(numbered_key);
    cache.lookup(&invalidated).unwrap().require_revalidation();
    cache.lookup(&refreshed).unwrap().confirm(&version());
    assert!(keys.iter().all(|key| cache.store.index.write().unload(key).is_some()));
    cache.evict(&evicted);
    cache
        .start_fill(replaced, &ObjectVersion { id: [3; 16], ..large_version() }, true, 0..2)
        .unwrap()
        .push(b"ne");
    cache.flush().await;
    cache.store.index.write().unload(&replaced).unwrap();
    assert_eq!(read_object(&cache, evicted).await, None);
    assert_eq!(read_object(&cache, replaced).await, None);
    for (key, expected) in [(unchanged, false), (invalidated, true), (refreshed, true)] {
        cache.load(key).await;
        assert_eq!(cache.lookup(&key).unwrap().needs_revalidation(), expected);
    }
}

#[tokio::test]
async fn damaged_entry_is_not_loaded() {
    let directory = tempfile::tempdir().unwrap();
    let cache = open(directory.path(), "1Mi").await;
    store(&cache, 0..2, true).await;
    let key = numbered_key(0);
    cache.store.index.write().unload(&key).unwrap();
    let source = cache.store.index.read().entry_sources(&key).remove(0);
    fs::File::options().write(true).open(source.path).unwrap().write_all_at(b"x", 1000).unwrap();
    assert_eq!(read_object(&cache, key).await, None);
    assert_eq!(cache.store.index.read().object_count(), 1);
}

#[tokio::test]
async fn evictions_for_memory_are_counted() {
    let directory = tempfile::tempdir().unwrap();
    let mut registry = Registry::default();
    let settings = resolve(&json!({"directory": directory.path()}), &[]).unwrap();
    let cache = DiskCache::open(settings, &CacheStoreMetrics::register(&mut registry)).unwrap();
    store(&cache, 0..OBJECTS, false).await;
    let lost = u64::from(OBJECTS) - cache.store.index.read().object_count();
    let mut page = String::new();
    text::encode(&mut page, &registry).unwrap();
    assert!(lost > 0 && page.contains(&format!("reason=\"index-full\"}} {lost}\n")), "{lost}: {page}");
}
