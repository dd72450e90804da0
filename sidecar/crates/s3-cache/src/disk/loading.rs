//! Loads objects from index files when they are requested, and unloads idle ones to bound the memory.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use tokio::time::timeout;

use super::{slot, store::DiskStore};
use crate::{CacheKey, StoreError, metrics::EvictionReason};

/// Objects are unloaded in batches of this size, because each batch examines all of them.
const UNLOAD_BATCH_BYTES: u64 = 2 << 20;

/// Loads an object on a thread that may wait for the disk. After a failure, the object counts as not cached.
pub(super) async fn load(store: &Arc<DiskStore>, key: CacheKey) {
    let limit = store.io_timeout();
    let shared = Arc::clone(store);
    let error = match timeout(limit, store.run_blocking(move || read_object(&shared, &key))).await {
        Ok(Ok(Err(error))) => (&error).into(),
        Ok(_) => return,
        Err(_) => StoreError::TimedOut(limit),
    };
    store.stats.record_failure();
    store.read_breaker.record_failure(error);
}

fn read_object(store: &DiskStore, key: &CacheKey) -> io::Result<()> {
    let sources = store.index.read().entry_sources(key);
    let mut entries = Vec::new();
    for source in sources {
        match slot::read_index_entry(&source.path, source.location) {
            Ok(entry) => entries.push((source.segment, entry)),
            // The segment has just been evicted or purged.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error)
                if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
            {
                store.index.write().remove(key);
                store.stats.record_eviction(EvictionReason::Corrupt);
                return Ok(());
            }
            Err(error) => return Err(error),
        }
    }
    let loaded = store.index.write().load(key, entries);
    if let Some(object) = loaded {
        object.last_used_ms.store(store.now_ms(), Relaxed);
        record_growth(store, object.memory_bytes());
    }
    Ok(())
}

/// Records that the loaded objects need more memory, and unloads the least recently used ones if necessary.
pub(super) fn record_growth(store: &DiskStore, bytes: u64) {
    if store.unchecked_growth_bytes.fetch_add(bytes, Relaxed) + bytes < UNLOAD_BATCH_BYTES
        || store.unchecked_growth_bytes.swap(0, Relaxed) < UNLOAD_BATCH_BYTES
    {
        return;
    }
    let limits = store.index_limits();
    let index = store.index.read();
    let budget = limits.loaded_bytes(index.listing_bytes());
    let mut used: u64 = index.loaded_objects().map(|object| object.memory_bytes()).sum();
    if used <= budget {
        return;
    }
    // Objects that cannot be loaded again go last.
    let mut candidates: Vec<_> = index
        .loaded_objects()
        .map(|object| ((!object.is_persistent, object.last_used_ms.load(Relaxed)), object.key))
        .collect();
    drop(index);
    candidates.sort_unstable_by_key(|(order, _)| *order);
    for (_, key) in candidates {
        let Some(object) = store.index.write().unload(&key) else { continue };
        if !object.is_persistent {
            store.record_evictions(EvictionReason::IndexFull, 1);
        }
        used = used.saturating_sub(object.memory_bytes());
        if used <= budget {
            break;
        }
    }
}
