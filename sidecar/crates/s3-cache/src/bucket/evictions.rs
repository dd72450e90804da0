//! Background queue that deletes objects from the store and retries failed evictions.

use std::sync::Arc;

use futures::{StreamExt, stream};
use sidecar_base::backoff::Backoff;
use tokio::{
    sync::{Semaphore, mpsc},
    time::{Instant, sleep},
};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use super::{
    extents::PieceName,
    index_writer::{EVICTION_RETRY_WINDOW, IndexWriter},
    store::{CacheStore, MAX_CONCURRENT_DELETES},
};
use crate::{CacheKey, Result, metrics::EvictionReason};

/// Capacity of the eviction queue. It is large because a single `DeleteObjects` request from a client can
/// invalidate 1,000 cached objects. If the queue is full, the eviction is dropped: the object stays cached
/// until it is next read or stored, or evicted as unused.
const MAX_QUEUED_EVICTIONS: usize = 16 * 1024;
/// Maximum number of evictions in progress, including those waiting for a retry.
const MAX_ACTIVE_EVICTIONS: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(super) enum Eviction {
    /// The object has changed at the origin.
    Outdated(CacheKey),
    CorruptIndex(CacheKey),
    CorruptPiece(CacheKey, PieceName),
}

/// A cloneable handle to the eviction queue.
#[derive(Clone)]
pub(super) struct EvictionQueue {
    sender: mpsc::Sender<(Eviction, TaskTrackerToken)>,
    write_tasks: TaskTracker,
}

impl EvictionQueue {
    /// Spawns the eviction task, which keeps running after the cache is dropped until the queue is empty.
    /// `write_tasks` tracks each queued eviction.
    pub(super) fn start(
        store: &Arc<CacheStore>,
        index_writer: &Arc<IndexWriter>,
        write_tasks: &TaskTracker,
    ) -> Self {
        let (sender, mut receiver) = mpsc::channel(MAX_QUEUED_EVICTIONS);
        let store = Arc::clone(store);
        let index_writer = Arc::clone(index_writer);
        tokio::spawn(async move {
            let evictions = stream::poll_fn(|cx| receiver.poll_recv(cx));
            let request_permits = Semaphore::new(MAX_CONCURRENT_DELETES);
            let evict =
                async |(eviction, _token)| evict(&store, &index_writer, eviction, &request_permits).await;
            evictions.for_each_concurrent(MAX_ACTIVE_EVICTIONS, evict).await;
        });
        Self { sender, write_tasks: write_tasks.clone() }
    }

    pub(super) fn enqueue(&self, eviction: Eviction) {
        if self.sender.try_send((eviction, self.write_tasks.token())).is_err() {
            tracing::debug!(?eviction, "cache eviction queue is full; skipping this object");
        }
    }
}

/// Performs one eviction. Only the eviction of an outdated object is retried on failure, because sidecars
/// would otherwise keep serving stale data.
async fn evict(
    store: &CacheStore,
    index_writer: &IndexWriter,
    eviction: Eviction,
    request_permits: &Semaphore,
) {
    let started_at = Instant::now();
    let mut backoff = Backoff::default();
    while started_at.elapsed() < EVICTION_RETRY_WINDOW {
        // Check only the circuit breaker for reads: a store that rejects writes may still accept deletes.
        if store.read_breaker.is_closed() {
            let _permit = request_permits.acquire().await;
            let Err(error) = try_evict(store, index_writer, eviction).await else { return };
            store.stats.record_failure();
            tracing::debug!(?eviction, "failed to evict object from the cache: {error}");
        }
        sleep(backoff.next_delay()).await;
        match eviction {
            Eviction::Outdated(key) if !index_writer.is_outdated_copy_evicted(key) => {}
            _ => return,
        }
    }
}

async fn try_evict(store: &CacheStore, index_writer: &IndexWriter, eviction: Eviction) -> Result<()> {
    let bucket = store.bucket().clone();
    let reason = match eviction {
        Eviction::Outdated(key) => {
            let started_at = Instant::now();
            index_writer.invalidate_index(&bucket, key).await?;
            index_writer.mark_outdated_copy_evicted(key, started_at);
            EvictionReason::Outdated
        }
        Eviction::CorruptIndex(key) => {
            bucket.delete(&bucket.index_path(key)).await?;
            EvictionReason::Corrupt
        }
        Eviction::CorruptPiece(key, piece) => {
            bucket.delete(&bucket.piece_path(key, &piece)).await?;
            EvictionReason::Corrupt
        }
    };
    store.stats.record_eviction(reason);
    Ok(())
}
