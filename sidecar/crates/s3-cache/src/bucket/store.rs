//! Wraps a cache's bucket with credential reloading, circuit breakers and metrics.

use std::{
    ops::Range,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, Guard};
use aws_sdk_s3::primitives::ByteStream;
use crds::config::Cache;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use sidecar_base::{
    problem::Problem,
    watched_file::{self, StableReader},
};

use super::{
    client::{Bucket, Download as Stored, PutCondition},
    keys::StoreSecrets,
    listing::ListedObject,
    object::CachedObject,
};
use crate::{
    CacheKey, CacheStoreMetrics, Result, StoreError,
    breaker::CircuitBreaker,
    metrics::{self, AbandonReason, EvictionReason, StoreStats},
};

/// Name of the S3 object that holds the cleanup schedule. It is also read to check that the store is
/// reachable.
pub(super) const CLEANUP_SCHEDULE_OBJECT_NAME: &str = "turn";
/// Name of the object that is written to probe write access.
pub(super) const PROBE_OBJECT_NAME: &str = "probe";

pub(super) const MAX_CONCURRENT_DELETES: usize = 8;

pub(super) struct CacheStore {
    pub(super) settings: Cache,
    secrets: Mutex<StoreSecrets>,
    bucket: ArcSwap<Bucket>,
    pub(super) stats: Arc<StoreStats>,
    pub(super) read_breaker: CircuitBreaker,
    pub(super) write_breaker: CircuitBreaker,
    /// Set if the store has reported being full since the last cleanup.
    pub(super) is_full: AtomicBool,
    full_index_warning: Once,
}

impl CacheStore {
    pub(super) fn open(settings: &Cache, metrics: &CacheStoreMetrics) -> Result<Self, Problem> {
        let secrets = StoreSecrets::load(settings)?;
        let name = metrics::store_name(settings);
        Ok(Self {
            bucket: ArcSwap::from_pointee(Bucket::new(settings, &secrets)),
            secrets: Mutex::new(secrets),
            stats: metrics.stats_for(name.clone()),
            read_breaker: CircuitBreaker::new(name.clone(), "cache reads are disabled"),
            write_breaker: CircuitBreaker::new(name, "cache writes are disabled"),
            is_full: AtomicBool::new(false),
            full_index_warning: Once::new(),
            settings: settings.clone(),
        })
    }

    /// Returns the bucket client for the current credentials.
    pub(super) fn bucket(&self) -> Guard<Arc<Bucket>> {
        self.bucket.load()
    }

    /// Fetches an object's index on behalf of a waiting client.
    pub(super) async fn lookup(&self, key: CacheKey) -> Result<Option<CachedObject>> {
        let bucket = self.bucket.load_full();
        let Some(download) = self.read(&bucket, &bucket.index_path(key), None).await? else {
            return Ok(None);
        };
        let decoded = bucket.decode_index(key, download).await;
        let (index, revision) = decoded.inspect_err(|error| self.record_read_failure(error))?;
        self.read_breaker.record_success();
        let index = index.ok_or(StoreError::Corrupt)?;
        Ok((!index.extents.is_empty()).then(|| CachedObject::from_index(key, index, revision.modified)))
    }

    /// Starts a download on behalf of a waiting client.
    pub(super) async fn read(
        &self,
        bucket: &Bucket,
        name: &str,
        range: Option<Range<u64>>,
    ) -> Result<Option<Stored>> {
        let started_at = Instant::now();
        let result = bucket.get(name, range, self.first_byte_timeout()).await;
        self.stats.first_byte_latency.observe(started_at.elapsed());
        // Do not report a success to the circuit breaker when a download has only started, because its body
        // may still hang.
        match &result {
            Ok(None) => self.read_breaker.record_success(),
            Ok(Some(_)) => {}
            Err(error) => self.record_read_failure(error),
        }
        result
    }

    pub(super) fn record_read_failure(&self, error: &StoreError) {
        self.stats.record_failure();
        self.read_breaker.record_failure(error.clone());
    }

    pub(super) async fn write(&self, name: &str, body: ByteStream, length: u64) -> Result<()> {
        self.bucket.load_full().put(name, body, length).await
    }

    pub(super) fn record_fill_failure(&self, error: StoreError) {
        self.stats.record_failure();
        if matches!(error, StoreError::Full(_)) {
            self.is_full.store(true, Relaxed);
        }
        self.write_breaker.record_failure(error);
    }

    /// Records that a piece was not stored because its object has too many pieces.
    pub(super) fn record_full_index(&self) {
        self.stats.record_abandoned_fill(AbandonReason::IndexFull);
        self.full_index_warning.call_once(|| {
            tracing::warn!(
                store = metrics::store_name(&self.settings),
                "an object has the maximum number of pieces in the bucket, so only longer ranges of it are added; \
                 add cache.local to cache the rest on disk"
            );
        });
    }

    /// Deletes an object's index and pieces. The index goes first, so that no new reader looks for the
    /// pieces.
    pub(super) async fn evict(
        &self,
        bucket: &Bucket,
        listed: &ListedObject,
        reason: EvictionReason,
    ) -> Result<()> {
        if listed.has_index {
            self.delete(bucket, vec![bucket.index_path(listed.key)]).await?;
            self.stats.record_eviction(reason);
        }
        let pieces = listed.pieces.iter().map(|piece| bucket.piece_path(listed.key, &piece.name));
        let pieces = pieces.collect();
        self.delete(bucket, pieces).await
    }

    /// Deletes the named objects concurrently.
    pub(super) async fn delete(&self, bucket: &Bucket, names: Vec<String>) -> Result<()> {
        let deleted = stream::iter(names).map(|name| Ok(async move { bucket.delete(&name).await }.boxed()));
        let deleted = deleted.try_for_each_concurrent(MAX_CONCURRENT_DELETES, |deleted| deleted).await;
        deleted.inspect_err(|_| self.stats.record_failure())
    }

    /// Reloads the secrets whenever their files change. Runs until canceled.
    pub(super) async fn watch_secrets(self: Arc<Self>) {
        let mut reader = StableReader::default();
        let mut last_error = String::new();
        let paths: Vec<_> = StoreSecrets::paths(&self.settings).into_iter().map(Into::into).collect();
        let reload = move || {
            let files = StoreSecrets::paths(&self.settings);
            let Some(loaded) = reader.read(&files, || StoreSecrets::load(&self.settings)) else { return };
            let message = loaded
                .map(|secrets| self.apply_secrets(secrets))
                .err()
                .map_or_else(String::new, |error| error.to_string());
            if !message.is_empty() && last_error != message {
                tracing::warn!("failed to reload cache keys; keeping the previous ones: {message}");
            }
            last_error = message;
        };
        watched_file::poll_on_change(|| paths.clone(), reload).await;
    }

    fn apply_secrets(&self, loaded: StoreSecrets) {
        let mut secrets = self.secrets.lock();
        if *secrets != loaded {
            self.bucket.store(Arc::new(Bucket::new(&self.settings, &loaded)));
            *secrets = loaded;
        }
    }

    /// Checks that the store can be read, at startup and while reads are disabled after failures. Runs until
    /// canceled.
    pub(super) async fn run_read_probes(self: Arc<Self>) {
        let probe = || async {
            let bucket = self.bucket.load_full();
            bucket
                .get(&bucket.metadata_path(CLEANUP_SCHEDULE_OBJECT_NAME), None, self.first_byte_timeout())
                .await
                .map(drop)
        };
        self.read_breaker.run_probes(probe, |down| self.stats.are_reads_disabled.store(down, Relaxed)).await;
    }

    /// Checks that the store accepts writes, at startup and while writes are disabled after failures. Runs
    /// until canceled.
    pub(super) async fn run_write_probes(self: Arc<Self>) {
        let probe = || async {
            let bucket = self.bucket.load_full();
            match bucket
                .put_small_object(&bucket.metadata_path(PROBE_OBJECT_NAME), vec![0], PutCondition::Always)
                .await
            {
                // A 429 does not fail the probe: all sidecars write the same probe object, and some services
                // allow only one write per second to an object.
                Err(StoreError::Failed { status: 429, .. }) => Ok(()),
                written => written.map(drop),
            }
        };
        self.write_breaker
            .run_probes(probe, |down| self.stats.are_writes_disabled.store(down, Relaxed))
            .await;
    }

    /// Returns the first-byte timeout for reads.
    pub(super) fn first_byte_timeout(&self) -> Duration {
        self.settings.settings.timeout.as_std()
    }
}
