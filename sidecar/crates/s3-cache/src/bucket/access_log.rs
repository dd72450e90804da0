//! Tracks which objects were read recently. S3 does not record access times, so each sidecar periodically
//! writes them to the store, where they are used for LRU eviction.

use std::{collections::HashSet, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sidecar_base::clock::now;
use tokio::time::{Instant, sleep_until};

use super::{client::PutCondition, store::CacheStore};
use crate::CacheKey;

/// Key prefix of the access logs.
pub(super) const READ_LOG_KEY_PREFIX: &str = "touched/";
/// Average interval between flushes.
const FLUSH_INTERVAL: Duration = Duration::from_secs(600);
/// Reads are only recorded for objects that were stored at least this long ago. Newer objects are unlikely to
/// be evicted anyway.
const MIN_OBJECT_AGE_TO_TRACK_READS_SECS: i64 = 3600;
/// Maximum number of objects whose reads are recorded between two flushes. Reads of further objects are
/// ignored, which mostly affects rarely read objects.
const MAX_OBJECTS_PER_READ_LOG: usize = 8192;
pub(super) const MAX_READ_LOG_BYTES: usize = MAX_OBJECTS_PER_READ_LOG * size_of::<u32>();

/// The set of cached objects that this sidecar has read recently. It is periodically written to the store, so
/// that cleanup can evict the least recently used objects.
#[derive(Debug, Default)]
pub(super) struct RecentReadLog(Mutex<HashSet<u32>>);

impl RecentReadLog {
    /// Records a read. `modified` is when the object was stored, in Unix seconds.
    pub(super) fn record_read(&self, key: CacheKey, stored_at: i64) {
        if now() - stored_at < MIN_OBJECT_AGE_TO_TRACK_READS_SECS {
            return;
        }
        let mut hashes = self.0.lock();
        if hashes.len() < MAX_OBJECTS_PER_READ_LOG {
            hashes.insert(key.short_hash());
        }
    }

    /// Periodically writes the recent reads to the store. Runs until canceled.
    pub(super) async fn run_flusher(self: Arc<Self>, store: Arc<CacheStore>) {
        loop {
            // Jitter keeps sidecars that started together from writing at the same time.
            sleep_until(Instant::now() + FLUSH_INTERVAL.mul_f64(0.5 + fastrand::f64())).await;
            self.flush(&store).await;
        }
    }

    pub(super) async fn flush(&self, store: &CacheStore) {
        let hashes = std::mem::take(&mut *self.0.lock());
        if hashes.is_empty() || !store.write_breaker.is_closed() {
            return;
        }
        let encoded: Vec<u8> = hashes.into_iter().flat_map(u32::to_be_bytes).collect();
        let bucket = store.bucket().clone();
        let name = bucket.metadata_path(&format!("{READ_LOG_KEY_PREFIX}{:016x}", fastrand::u64(..)));
        if let Err(error) = bucket.put_small_object(&name, encoded, PutCondition::Always).await {
            tracing::debug!("failed to write cache access log: {error}");
        }
    }
}
