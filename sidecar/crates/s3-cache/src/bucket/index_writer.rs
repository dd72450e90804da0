//! Records newly stored pieces in the object indexes that all sidecars share. An index is only overwritten if
//! it has not changed since it was read, so no update is lost. If the store does not support conditional
//! writes, an update can be lost, and the affected bytes are cached again later.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use quick_cache::sync::Cache as Map;
use sidecar_base::clock::now;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};
use tokio_util::task::TaskTracker;

use super::{
    client::{Bucket, PutCondition},
    index::{OBSOLETE_PIECE_GRACE_PERIOD_SECS, ObjectIndex},
    object::CachedObject,
    store::CacheStore,
};
use crate::{CacheKey, Result, StoreError};

/// Pieces stored within this interval are batched into one index write.
const INDEX_WRITE_BATCH_DELAY: Duration = Duration::from_secs(1);
/// Backoff after a write conflict or another transient error.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(4);
/// How long an index write is retried. If it never succeeds, other sidecars cannot use the newly stored data.
const INDEX_WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a failed eviction of an outdated object is retried.
pub(super) const EVICTION_RETRY_WINDOW: Duration = Duration::from_secs(600);
/// Maximum number of modified objects to remember, so that their old versions are not served or cached
/// again.
const MAX_TRACKED_INVALIDATIONS: usize = 16 * 1024;

pub(super) struct IndexWriter {
    store: Arc<CacheStore>,
    runtime: Handle,
    write_tasks: TaskTracker,
    /// Objects that clients have modified through this sidecar.
    invalidations: Map<CacheKey, Invalidation>,
}

#[derive(Clone, Copy)]
struct Invalidation {
    invalidated_at: Instant,
    /// Whether the outdated index has been removed from the store.
    is_outdated_copy_evicted: bool,
}

impl IndexWriter {
    /// Creates a writer whose tasks are tracked by `write_tasks`.
    pub(super) fn new(store: &Arc<CacheStore>, write_tasks: &TaskTracker) -> Self {
        Self {
            store: Arc::clone(store),
            runtime: Handle::current(),
            write_tasks: write_tasks.clone(),
            invalidations: Map::new(MAX_TRACKED_INVALIDATIONS),
        }
    }

    /// Spawns a tracked task that writes to the store.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.write_tasks.spawn_on(task, &self.runtime);
    }

    /// Records that the object has changed, so that responses already in flight are not added to its index.
    pub(super) fn invalidate(&self, key: CacheKey) {
        self.invalidations
            .insert(key, Invalidation { invalidated_at: Instant::now(), is_outdated_copy_evicted: false });
    }

    /// Records that the outdated copy of an object is gone from the store. Does nothing if the object was
    /// invalidated again after `since`.
    pub(super) fn mark_outdated_copy_evicted(&self, key: CacheKey, since: Instant) {
        if let Some(invalidation) =
            self.invalidations.get(&key).filter(|invalidation| invalidation.invalidated_at <= since)
        {
            self.invalidations.insert(key, Invalidation { is_outdated_copy_evicted: true, ..invalidation });
        }
    }

    /// Returns `true` if the object was invalidated and its outdated copy has since been evicted from the
    /// store.
    pub(super) fn is_outdated_copy_evicted(&self, key: CacheKey) -> bool {
        self.invalidations.get(&key).is_some_and(|invalidation| invalidation.is_outdated_copy_evicted)
    }

    /// Returns `true` if a lookup that started at `since` may have returned an invalidated version.
    pub(super) fn is_lookup_stale(&self, key: CacheKey, lookup_started_at: Instant) -> bool {
        let is_stale =
            |Invalidation { invalidated_at: at, is_outdated_copy_evicted: is_evicted }: Invalidation| {
                at >= lookup_started_at || !is_evicted && at.elapsed() < EVICTION_RETRY_WINDOW
            };
        self.invalidations.get(&key).is_some_and(is_stale)
    }

    /// Returns `true` if the object was invalidated at or after `since`.
    pub(super) fn is_invalidated_since(&self, key: CacheKey, since: Instant) -> bool {
        self.invalidations.get(&key).is_some_and(|invalidation| invalidation.invalidated_at >= since)
    }

    /// Schedules an index write unless one is already running. `since` is when the response that supplied the
    /// data started.
    pub(super) fn schedule_index_write(
        self: &Arc<Self>,
        object: &Arc<CachedObject>,
        response_started_at: Instant,
    ) {
        if !object.piece_tracker.is_writing_index.swap(true, SeqCst) {
            self.spawn(Arc::clone(self).run(Arc::clone(object), response_started_at));
        }
    }

    async fn run(self: Arc<Self>, object: Arc<CachedObject>, since: Instant) {
        let pieces = &object.piece_tracker;
        if object.has_pending_uploads() {
            sleep(INDEX_WRITE_BATCH_DELAY).await;
        }
        loop {
            let saved = self.write_with_retries(&object, since).await;
            pieces.is_writing_index.store(false, SeqCst);
            if let Err(error) = saved {
                return self.store.record_fill_failure(error);
            }
            // Check for unsaved changes again, because another piece may have been stored just before
            // `is_writing_index` was cleared.
            if pieces.is_index_up_to_date() || pieces.is_writing_index.swap(true, SeqCst) {
                return;
            }
            sleep(INDEX_WRITE_BATCH_DELAY).await;
        }
    }

    async fn write_with_retries(&self, object: &CachedObject, since: Instant) -> Result<()> {
        let deadline = Instant::now() + INDEX_WRITE_TIMEOUT;
        let mut backoff = INITIAL_BACKOFF;
        let mut conditional = true;
        while Instant::now() < deadline && !self.is_invalidated_since(object.key, since) {
            if !self.store.write_breaker.is_closed() {
                sleep(MAX_BACKOFF).await;
                continue;
            }
            match self.try_write(object, since, &mut conditional).await {
                Ok(true) => return Ok(()),
                // The index is for another version of the object. Leave it; revalidation with the origin will
                // settle which one is current.
                Ok(false) => break,
                Err(error) if !error.is_transient() => return Err(error),
                Err(error) => {
                    if !error.is_write_conflict() {
                        self.store.record_fill_failure(error);
                    }
                    sleep(backoff.mul_f64(fastrand::f64())).await;
                    backoff = (backoff * 2).min(MAX_BACKOFF);
                }
            }
        }
        object.piece_tracker.discard_unsaved_changes(&object.piece_tracker.unsaved_changes());
        Ok(())
    }

    /// Makes one attempt to update the index. Returns `false` if this version of the object cannot be
    /// indexed, because the index holds a competing version or the response headers are too large.
    async fn try_write(&self, object: &CachedObject, since: Instant, conditional: &mut bool) -> Result<bool> {
        let key = object.key;
        let bucket = self.store.bucket().clone();
        let now = now().unsigned_abs();
        let update = object.piece_tracker.unsaved_changes();
        let existing = bucket.read_index(key).await?;
        let condition = match &existing {
            _ if !*conditional => PutCondition::Always,
            Some((_, revision)) => PutCondition::IfMatch(&revision.etag),
            None => PutCondition::IfAbsent,
        };
        let written_at = existing.as_ref().map_or(now, |(_, revision)| revision.modified.unsigned_abs());
        let previous = existing.as_ref().and_then(|(index, _)| index.clone());
        let base = previous.clone().unwrap_or_else(|| ObjectIndex::new(object.version.clone(), now));
        let Some(merged) = base.merge(&object.version, &update, now, now.saturating_sub(written_at)) else {
            return Ok(false);
        };
        if previous.as_ref() != Some(&merged) {
            let Some(encoded) = merged.encode(&bucket.encryption_key, key) else { return Ok(false) };
            match bucket.put_small_object(&bucket.index_path(key), encoded, condition).await {
                Ok(true) => {}
                // Another sidecar won the race.
                Ok(false) => return Err(StoreError::Failed { status: 409, code: String::new() }),
                Err(StoreError::Failed { status: 501, .. }) if *conditional => {
                    *conditional = false;
                    return Box::pin(self.try_write(object, since, conditional)).await;
                }
                Err(error) => return Err(error),
            }
        }
        object.piece_tracker.sync_with_index(&merged.extents, &update, Instant::now().into_std());
        match self.is_invalidated_since(key, since) {
            true => self.invalidate_index(&bucket, key).await?,
            false => self.mark_outdated_copy_evicted(key, since),
        }
        Ok(true)
    }

    /// Deletes or empties an object's index. The object's data stays available to reads in progress until the
    /// next cleanup deletes it.
    pub(super) async fn invalidate_index(&self, bucket: &Bucket, key: CacheKey) -> Result<()> {
        let name = bucket.index_path(key);
        let now = now().unsigned_abs();
        let Some((index, revision)) = bucket.read_index(key).await? else { return Ok(()) };
        // Reads in progress still need the object's pieces. Cleanup never removes recently stored pieces, so
        // a recent index can simply be deleted. An older index must stay and list its pieces as obsolete,
        // which protects them from cleanup for a while.
        let is_recent =
            index.as_ref().is_none_or(|index| index.created_at + OBSOLETE_PIECE_GRACE_PERIOD_SECS / 2 >= now);
        let delete_error = if is_recent { bucket.delete(&name).await.err() } else { None };
        if is_recent && delete_error.is_none() {
            return Ok(());
        }
        // Overwrite the index with an empty one. This also works if deleting failed because the credentials
        // only allow writes.
        if let Some(encoded) =
            index.and_then(|index| index.mark_all_pieces_obsolete(now).encode(&bucket.encryption_key, key))
            && bucket.put_small_object(&name, encoded, PutCondition::IfMatch(&revision.etag)).await
                == Ok(true)
        {
            return Ok(());
        }
        match delete_error {
            Some(error) => Err(error),
            None => bucket.delete(&name).await,
        }
    }
}
