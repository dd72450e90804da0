//! The cleanup task, which keeps the store below the cache's capacity by evicting the least recently used
//! objects.
//!
//! Sidecars coordinate through a schedule object in the store. The first sidecar to see that a cleanup is due
//! claims it, by moving the scheduled time forward with a conditional write. If the store does not support
//! conditional writes, two sidecars may clean up at once. That is harmless, because both evict the same
//! objects.
//!
//! A cleanup also deletes stored pieces that no index references. They belong to replaced versions, or their
//! sidecar exited before indexing them.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use sidecar_base::clock::now;
use tokio::time::{Instant, sleep, timeout};

use super::{
    access_log::{MAX_READ_LOG_BYTES, READ_LOG_KEY_PREFIX},
    ages::{AgeHistogram, LastReadTable},
    client::{Bucket, PutCondition},
    extents::PieceName,
    index::OBSOLETE_PIECE_GRACE_PERIOD_SECS,
    listing::{ListedObject, ListedPiece, list_objects},
    store::{CLEANUP_SCHEDULE_OBJECT_NAME, CacheStore, MAX_CONCURRENT_DELETES},
};
use crate::{Result, StoreError, metrics::EvictionReason};

/// Usage above this percentage of the capacity triggers eviction.
const HIGH_WATERMARK_PERCENT: u64 = 90;
/// Eviction reduces usage to this percentage of the capacity.
const LOW_WATERMARK_PERCENT: u64 = 80;
/// A sidecar that has written this percentage of the capacity starts a cleanup early.
const EARLY_CLEANUP_WRITTEN_PERCENT: u64 = 5;

/// Bounds for the interval between cleanups.
const MIN_CLEANUP_INTERVAL_SECS: i64 = 60;
const MAX_CLEANUP_INTERVAL_SECS: i64 = 3600;
/// Time limit for one cleanup, after which another sidecar may start its own.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(900);
/// Maximum random delay before checking the cleanup schedule, so that sidecars that started together do not
/// all check at once.
const MAX_CLEANUP_JITTER: Duration = Duration::from_secs(30);
const MAX_SCHEDULE_BYTES: usize = 1024;
/// Name of the metadata object that holds the [`LastReadTable`].
const LAST_READ_TABLE_OBJECT_NAME: &str = "last-read";

pub(super) struct Janitor(Arc<CacheStore>);

/// The cleanup schedule that all sidecars share. Times are in Unix seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct CleanupSchedule {
    /// When the next cleanup is due.
    next: i64,
    /// When the last cleanup ran.
    cleaned: i64,
    /// Total size of the cached objects after the last cleanup.
    bytes: u64,
    objects: u64,
}

impl Janitor {
    pub(super) fn new(store: Arc<CacheStore>) -> Self {
        Self(store)
    }

    /// Runs cleanups until canceled.
    pub(super) async fn run(self) {
        let mut last_error = String::new();
        let mut urgent = false;
        loop {
            sleep(MAX_CLEANUP_JITTER.mul_f64(fastrand::f64())).await;
            let result = timeout(CLEANUP_TIMEOUT, self.clean_if_due(urgent)).await;
            let delay =
                result.unwrap_or(Err(StoreError::TimedOut(CLEANUP_TIMEOUT))).unwrap_or_else(|error| {
                    let error = error.to_string();
                    // Outages are already reported by the circuit breakers.
                    if error != last_error && self.0.read_breaker.is_closed() {
                        tracing::warn!("cache cleanup failed; the store may exceed its capacity: {error}");
                    }
                    last_error = error;
                    MIN_CLEANUP_INTERVAL_SECS
                });
            urgent = self.wait_for_next_cleanup(Duration::from_secs(delay.unsigned_abs())).await;
        }
    }

    /// Sleeps for `delay`. Returns `true` early if a cleanup is urgent, because this sidecar has written a
    /// lot or found the store full.
    async fn wait_for_next_cleanup(&self, delay: Duration) -> bool {
        let deadline = Instant::now() + delay;
        let written_before = self.0.stats.written_bytes();
        let threshold = self.cache_capacity_bytes() / 100 * EARLY_CLEANUP_WRITTEN_PERCENT;
        while Instant::now() < deadline {
            sleep(delay.min(Duration::from_secs(MIN_CLEANUP_INTERVAL_SECS.unsigned_abs()))).await;
            if self.0.stats.written_bytes() - written_before > threshold || self.0.is_full.load(Relaxed) {
                return true;
            }
        }
        false
    }

    /// Runs a cleanup if one is due or `urgent` is set. Returns the number of seconds until the next one.
    async fn clean_if_due(&self, urgent: bool) -> Result<i64> {
        let bucket = self.0.bucket().clone();
        let name = bucket.metadata_path(CLEANUP_SCHEDULE_OBJECT_NAME);
        let (schedule, etag) = match bucket.get_small_object(&name, MAX_SCHEDULE_BYTES).await? {
            // Treat a schedule that cannot be parsed as expired.
            Some((json, etag)) => (serde_json::from_slice(&json).unwrap_or_default(), Some(etag)),
            None => (CleanupSchedule::default(), None),
        };
        self.update_metrics(&schedule);
        let now = now();
        let wait = (schedule.next - now).min(MAX_CLEANUP_INTERVAL_SECS);
        if wait > 0 && !(urgent && now - schedule.cleaned >= MIN_CLEANUP_INTERVAL_SECS) {
            return Ok(wait);
        }
        let claim = CleanupSchedule { next: now + CLEANUP_TIMEOUT.as_secs().cast_signed(), ..schedule };
        let condition = etag.as_deref().map_or(PutCondition::IfAbsent, PutCondition::IfMatch);
        let mut claimed = bucket.put_small_object(&name, encode_schedule(&claim), condition).await;
        if matches!(claimed, Err(StoreError::Failed { status: 501, .. })) {
            claimed = bucket.put_small_object(&name, encode_schedule(&claim), PutCondition::Always).await;
        }
        // If the schedule could not be updated because the store is full, run the cleanup anyway.
        let is_full = self.0.is_full.load(Relaxed) || matches!(claimed, Err(StoreError::Full(_)));
        if !matches!(claimed, Err(StoreError::Full(_))) && !claimed? {
            return Ok(MIN_CLEANUP_INTERVAL_SECS);
        }
        let cleaned = self.run_cleanup(&bucket, &schedule, is_full).await?;
        self.0.is_full.store(false, Relaxed);
        self.update_metrics(&cleaned);
        bucket.put_small_object(&name, encode_schedule(&cleaned), PutCondition::Always).await?;
        Ok(cleaned.next - cleaned.cleaned)
    }

    /// Measures the store's usage and evicts objects if it is too high, in constant memory. Set `is_full` if
    /// the store has run out of space; the capacity is then capped at the current usage.
    async fn run_cleanup(
        &self,
        bucket: &Bucket,
        previous: &CleanupSchedule,
        is_full: bool,
    ) -> Result<CleanupSchedule> {
        self.delete_legacy_data(bucket).await?;
        let last_read = self.update_last_read_table(bucket).await?;
        let now = now();
        let age = |listed: &ListedObject| {
            let last_used = listed.modified.max(i64::from(last_read.last_read_minute(listed.key)) * 60);
            u32::try_from((now - last_used) / 60).unwrap_or(0)
        };
        let mut ages = AgeHistogram::new();
        let mut objects = 0;
        let mut pages = std::pin::pin!(list_objects(bucket));
        while let Some(page) = pages.try_next().await? {
            let remaining = stream::iter(page)
                .map(|listed| self.delete_orphaned_pieces(bucket, listed, previous, now).boxed());
            let remaining: Vec<_> = remaining.buffer_unordered(MAX_CONCURRENT_DELETES).try_collect().await?;
            objects += remaining.iter().filter(|listed| listed.has_index).count() as u64;
            remaining.iter().for_each(|listed| ages.add(age(listed), listed.bytes));
        }
        let found = ages.total();
        let mut bytes = ages.total();
        let capacity =
            if is_full { self.cache_capacity_bytes().min(found) } else { self.cache_capacity_bytes() };
        if found > capacity / 100 * HIGH_WATERMARK_PERCENT {
            let mut cutoff = ages.eviction_cutoff(capacity / 100 * LOW_WATERMARK_PERCENT);
            let mut pages = std::pin::pin!(list_objects(bucket));
            while let Some(page) = pages.try_next().await? {
                let victims =
                    page.into_iter().filter(|listed| cutoff.should_evict(age(listed), listed.bytes));
                let victims: Vec<_> = victims.collect();
                let evicted = stream::iter(&victims)
                    .map(|listed| Ok(self.0.evict(bucket, listed, EvictionReason::Unused).boxed()));
                evicted.try_for_each_concurrent(MAX_CONCURRENT_DELETES, |evicted| evicted).await?;
                objects =
                    objects.saturating_sub(victims.iter().filter(|listed| listed.has_index).count() as u64);
                bytes = victims.iter().fold(bytes, |left, listed| left.saturating_sub(listed.bytes));
            }
            tracing::debug!(found, left = bytes, "cache cleanup finished");
        }
        let growth = found.saturating_sub(previous.bytes);
        let next = now + cleanup_interval(now - previous.cleaned, growth, capacity.saturating_sub(bytes));
        Ok(CleanupSchedule { next, cleaned: now, bytes, objects })
    }

    /// Deletes the pieces of an object that its index does not reference, and returns the listing without
    /// them. Recently stored pieces are kept, because a sidecar may be about to add them to the index.
    async fn delete_orphaned_pieces(
        &self,
        bucket: &Bucket,
        mut listed: ListedObject,
        previous: &CleanupSchedule,
        now: i64,
    ) -> Result<ListedObject> {
        let grace = OBSOLETE_PIECE_GRACE_PERIOD_SECS.cast_signed();
        let is_old = |modified: i64| modified + grace < now;
        // Skip objects that the previous cleanup has already checked and that have not changed since.
        let already_checked = listed.modified + grace + MIN_CLEANUP_INTERVAL_SECS < previous.cleaned;
        if already_checked
            || !listed.pieces.iter().any(|piece| is_old(piece.modified)) && !listed.is_index_only()
        {
            return Ok(listed);
        }
        let index = match listed.has_index {
            true => match bucket.read_index(listed.key).await? {
                Some((index, _)) => index,
                None => return Ok(listed),
            },
            false => None,
        };
        let is_referenced = |name: &PieceName| {
            index.as_ref().is_some_and(|index| index.references_piece(name, now.unsigned_abs()))
        };
        let is_orphan = |piece: &mut ListedPiece| is_old(piece.modified) && !is_referenced(&piece.name);
        let orphans: Vec<_> = listed.pieces.extract_if(.., is_orphan).collect();
        let names = orphans.iter().map(|piece| bucket.piece_path(listed.key, &piece.name)).collect();
        self.0.delete(bucket, names).await?;
        listed.bytes -= orphans.iter().map(|piece| piece.size).sum::<u64>();
        if listed.is_index_only() && is_old(listed.modified) {
            self.0.delete(bucket, vec![bucket.index_path(listed.key)]).await?;
            listed = ListedObject { has_index: false, bytes: 0, ..listed };
        }
        Ok(listed)
    }

    /// Deletes the data in format v1, which is never read.
    async fn delete_legacy_data(&self, bucket: &Bucket) -> Result<()> {
        loop {
            let objects = bucket.list(&bucket.legacy_prefix, None).await?.objects;
            if objects.is_empty() {
                return Ok(());
            }
            let names = objects.into_iter().map(|object| object.name).collect();
            self.0.delete(bucket, names).await?;
        }
    }

    /// Loads the table of last-read times, and updates it with the reads that sidecars have logged since the
    /// last cleanup.
    async fn update_last_read_table(&self, bucket: &Bucket) -> Result<LastReadTable> {
        let name = bucket.metadata_path(LAST_READ_TABLE_OBJECT_NAME);
        let stored = bucket.get_small_object(&name, LastReadTable::ENCODED_LEN).await?;
        let mut last_read = LastReadTable::decode(&stored.map_or_else(Vec::new, |(log, _)| log));
        // List only one page of read logs. Any further logs are processed by the next cleanup.
        let logs = bucket.list(&bucket.metadata_path(READ_LOG_KEY_PREFIX), None).await?.objects;
        if logs.is_empty() {
            return Ok(last_read);
        }
        for log in &logs {
            let minute = u32::try_from(log.modified / 60).unwrap_or(0);
            let (hashes, _) =
                bucket.get_small_object(&log.name, MAX_READ_LOG_BYTES).await?.unwrap_or_default();
            hashes.as_chunks().0.iter().for_each(|key| last_read.record(u32::from_be_bytes(*key), minute));
        }
        match bucket.put_small_object(&name, last_read.encode(), PutCondition::Always).await {
            // Keep the logs for the next cleanup.
            Err(StoreError::Full(_)) => return Ok(last_read),
            written => written.map(drop)?,
        }
        let deletions = stream::iter(&logs).map(|log| Ok(bucket.delete(&log.name)));
        deletions.try_for_each_concurrent(MAX_CONCURRENT_DELETES, |deleted| deleted).await?;
        Ok(last_read)
    }

    fn update_metrics(&self, schedule: &CleanupSchedule) {
        self.0.stats.record_cleanup(schedule.bytes, schedule.objects, schedule.cleaned.unsigned_abs());
    }

    fn cache_capacity_bytes(&self) -> u64 {
        self.0.settings.settings.bucket_capacity().bytes()
    }
}

fn encode_schedule(schedule: &CleanupSchedule) -> Vec<u8> {
    // Serializing a struct of integers cannot fail.
    serde_json::to_vec(schedule).unwrap_or_default()
}

/// Returns the number of seconds until the next cleanup. This is half the time that the store would take to
/// fill up at its current growth rate, and at most twice the previous interval.
fn cleanup_interval(elapsed: i64, growth: u64, free_bytes: u64) -> i64 {
    let time_to_full =
        u128::from(free_bytes) * u128::from(elapsed.unsigned_abs()) / u128::from(growth.max(1));
    let half = i64::try_from(time_to_full / 2).unwrap_or(MAX_CLEANUP_INTERVAL_SECS);
    let max_interval = if elapsed > MAX_CLEANUP_INTERVAL_SECS * 24 {
        MIN_CLEANUP_INTERVAL_SECS
    } else {
        elapsed.saturating_mul(2)
    };
    half.min(max_interval).clamp(MIN_CLEANUP_INTERVAL_SECS, MAX_CLEANUP_INTERVAL_SECS)
}

#[cfg(test)]
mod tests;
