//! Serves responses from the disk or the bucket.

use std::{
    future,
    ops::Range,
    pin::Pin,
    sync::Arc,
    time::{Duration, SystemTime},
};

use sidecar_http_types::message::{HeaderFields, Method, ResponseHead};
use sidecar_s3_cache::{CacheRead, DiskRead, PendingLookup};
use tokio::time::{Instant as Deadline, timeout, timeout_at};

use super::CacheForwarder;
use crate::{
    cache::{
        answer::Answer,
        compose::{self, CachedResponseParts},
        key,
        record::ObjectRecord,
        storage::fill::CacheFillTap,
    },
    metrics::CacheResult,
    stream::CachedBodyStream,
    upstream::UpstreamExchange,
};

/// How long a request may wait to read from the store while all backends are down.
const OUTAGE_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How often hits on disk check whether another sidecar has invalidated the object in the bucket.
const BUCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A read that is started before it is known whether the cached response may be served.
pub(super) struct PendingRead {
    pub(super) record: Arc<ObjectRecord>,
    pub(super) answer: Answer,
    body: BodyRead,
}

enum BodyRead {
    Empty,
    Disk(DiskRead),
    /// A read from the bucket, and the deadline for its first block.
    Bucket(CacheRead, Deadline),
}

/// Why a cached response may be served.
#[derive(Clone, Copy)]
pub(super) enum ServeReason<'a> {
    /// The origin confirmed that this version is current.
    Revalidated(&'a ResponseHead),
    /// The object is under a public prefix, and it is fresh or no backend responds.
    Public { age: Duration },
    /// The caller has a grant, with these headers of its own.
    Granted { age: Duration, headers: &'a HeaderFields },
}

impl PendingRead {
    /// Advances a read from the disk until `other` completes. A read from the bucket advances by itself.
    pub(super) async fn prefetch_during<F: Future>(&mut self, other: Pin<&mut F>) -> F::Output {
        let prefetch = async {
            if let BodyRead::Disk(read) = &mut self.body {
                read.prefetch().await;
            }
            future::pending().await
        };
        tokio::select! {
            biased;
            output = other => output,
            never = prefetch => never,
        }
    }
}

impl CacheForwarder<'_> {
    pub(super) async fn serve_without_origin(&mut self) -> Option<UpstreamExchange> {
        // S3 clients use HEAD to learn the current version, and to read metadata that the cache omits.
        let is_s3_head = self.request().method == Method::Head && key::is_signed(self.request());
        if self.is_public
            && !is_s3_head
            && let Some(exchange) = self.serve_fresh().await
        {
            return Some(exchange);
        }
        self.cache.grant_lifetime()?;
        self.serve_granted().await
    }

    /// Serves a fresh object under a public prefix.
    async fn serve_fresh(&mut self) -> Option<UpstreamExchange> {
        let record = self.select_record();
        if let Some(record) = &record
            && let Some(age) = self.servable_age(record, false)
            && let Some(pending) = self.start_disk_read(record)
            && let Some(exchange) = self.serve(pending, ServeReason::Public { age }).await
        {
            if self.cache.store.is_some() && record.looked_up_at.elapsed() >= BUCKET_CHECK_INTERVAL {
                self.check_bucket(record);
            }
            return Some(exchange);
        }
        self.cache.bucket()?;
        Box::pin(self.serve_fresh_from_bucket(record)).await
    }

    /// Looks up an object that is large enough for the bucket, in the background.
    fn check_bucket(&self, record: &ObjectRecord) {
        if record.version.is_strong && record.version.size >= self.cache.settings.settings.min_size.bytes() {
            drop(self.force_index_lookups());
        }
    }

    /// Looks up the selected variant and the first one, whose absence invalidates all others.
    fn force_index_lookups(&self) -> Option<Vec<PendingLookup>> {
        let keys = [self.key].into_iter().chain((self.key != self.primary_key).then_some(self.primary_key));
        keys.map(|key| self.cache.force_index_lookup(key)).collect()
    }

    /// Queries the store's index on every request, because another sidecar may have modified the object.
    async fn serve_fresh_from_bucket(
        &mut self,
        record: Option<Arc<ObjectRecord>>,
    ) -> Option<UpstreamExchange> {
        let record = record.filter(|record| !record.object.is_empty());
        if !record
            .as_ref()
            .map_or(self.wants_only_cached(), |record| self.servable_age(record, false).is_some())
        {
            return None;
        }
        let pending = record.and_then(|record| self.start_bucket_read(&record));
        for lookup in self.force_index_lookups()? {
            self.wait_for_lookup(lookup).await;
        }
        let record = self.select_record()?;
        let age = self.servable_age(&record, false)?;
        let is_current = |pending: &PendingRead| {
            pending.record.id() == record.id() && is_in_bucket(&record, &pending.answer)
        };
        let pending = pending.filter(is_current).or_else(|| self.start_bucket_read(&record))?;
        self.serve(pending, ServeReason::Public { age }).await
    }

    /// Waits for an index lookup, up to the cache's timeout.
    pub(super) async fn wait_for_lookup(&self, lookup: PendingLookup) {
        let max_wait = self.cache.settings.settings.timeout.as_std();
        let _ = self.client.deadlines.with_total_timeout(timeout(max_wait, lookup)).await;
    }

    /// Serves an object under a public prefix, even if it is stale, because no backend responds.
    pub(super) async fn serve_stale(&mut self) -> Option<UpstreamExchange> {
        if let Some(lookup) = self.cache.pending_lookup(&self.key) {
            self.wait_for_lookup(lookup).await;
        }
        let record = self.select_record()?;
        let reason = ServeReason::Public { age: self.servable_age(&record, true)? };
        if let Some(pending) = self.start_disk_read(&record)
            && let Some(exchange) = self.serve(pending, reason).await
        {
            return Some(exchange);
        }
        let pending = self.start_bucket_read_with_timeout(&record, OUTAGE_READ_TIMEOUT)?;
        self.serve(pending, reason).await
    }

    /// Repeats the origin's earlier decision to let this caller read the object.
    async fn serve_granted(&mut self) -> Option<UpstreamExchange> {
        let request = self.request();
        self.ticket = self.cache.grants.ticket(request, self.upstream_request.edits.extra_lines, self.salt);
        let (grant, age) = self.cache.grants.find(self.ticket.as_ref()?, request)?;
        let record = self.select_record();
        if let Some(version) = grant.version {
            let pending = self.start_read(&record.filter(|record| record.id() == version)?)?;
            return self.serve(pending, ServeReason::Granted { age, headers: &grant.response.fields }).await;
        }
        // Another request may have found a newer version.
        if !self.cache.grants.is_latest_version(&self.primary_key, &grant.response)
            || record.is_some_and(|record| !record.version.is_confirmed_by(&grant.response))
        {
            return None;
        }
        let parts = CachedResponseParts {
            stored: &grant.response,
            revalidation_headers: None,
            answer: Answer::HeadOnly,
            size: 0,
            age: Some(age),
            date: Some(SystemTime::now()),
            cache_status: compose::STATUS_HIT,
            request,
        };
        self.response.parse(&parts.serialize_head(), request).ok()??;
        self.cache.record_result(CacheResult::Fresh);
        Some(UpstreamExchange::from_cache(CachedBodyStream::from_buffer(None), &self.cache.counters))
    }

    fn servable_age(&self, record: &ObjectRecord, allow_stale: bool) -> Option<Duration> {
        record.version.age_if_servable(self.request(), self.salt, SystemTime::now(), allow_stale)
    }

    pub(super) fn evaluate(&self, record: &ObjectRecord) -> Option<Answer> {
        Answer::evaluate(&record.version, &record.head.fields, self.request())
    }

    /// Starts reading the answer to the request from the first tier that has all of its bytes.
    pub(super) fn start_read(&self, record: &Arc<ObjectRecord>) -> Option<PendingRead> {
        self.start_disk_read(record).or_else(|| self.start_bucket_read(record))
    }

    fn start_disk_read(&self, record: &Arc<ObjectRecord>) -> Option<PendingRead> {
        let disk = self.cache.disk()?;
        let answer = self.evaluate(record)?;
        let range = answer.body_range(record.version.size);
        let body = match self.cache.disk_object(record) {
            Some(object) if !range.is_empty() => {
                BodyRead::Disk(disk.read(object, range, self.can_resume(record))?)
            }
            None if record.version.size > 0 => return None,
            _ => BodyRead::Empty,
        };
        Some(PendingRead { record: Arc::clone(record), answer, body })
    }

    /// Returns `true` if a backend can supply the rest of a body that breaks off.
    fn can_resume(&self, record: &ObjectRecord) -> bool {
        record.version.is_strong && crate::upstream::can_use_if_match(self.request())
    }

    fn start_bucket_read(&self, record: &Arc<ObjectRecord>) -> Option<PendingRead> {
        let timeout = self.cache.settings.settings.timeout.as_std();
        self.cache.can_read_store().then(|| self.start_bucket_read_with_timeout(record, timeout))?
    }

    /// If too many reads are in progress, the read waits up to `timeout` for its turn.
    fn start_bucket_read_with_timeout(
        &self,
        record: &Arc<ObjectRecord>,
        timeout: Duration,
    ) -> Option<PendingRead> {
        let bucket = self.cache.bucket()?;
        let answer = self.evaluate(record).filter(|answer| is_in_bucket(record, answer))?;
        let range = answer.body_range(record.version.size);
        let body = match range.is_empty() {
            true => BodyRead::Empty,
            false => BodyRead::Bucket(
                bucket.read_with_queue_timeout(timeout, &record.object, range),
                Deadline::now() + timeout,
            ),
        };
        Some(PendingRead { record: Arc::clone(record), answer, body })
    }

    /// Serves a read and writes its head to `self.response`. Returns `None` if the read fails or times out.
    pub(super) async fn serve(
        &mut self,
        pending: PendingRead,
        reason: ServeReason<'_>,
    ) -> Option<UpstreamExchange> {
        let record = Arc::clone(&pending.record);
        let answer = pending.answer.clone();
        let exchange = self.open_body(pending).await?;
        let (revalidation_headers, age, cache_status, result) = match reason {
            ServeReason::Revalidated(update) => {
                (Some(&update.fields), None, compose::STATUS_REVALIDATED, CacheResult::Hit)
            }
            ServeReason::Public { age } => (None, Some(age), compose::STATUS_HIT, CacheResult::Fresh),
            ServeReason::Granted { age, headers } => {
                (Some(headers), Some(age), compose::STATUS_HIT, CacheResult::Fresh)
            }
        };
        let request = self.request();
        let parts = CachedResponseParts {
            stored: &record.head,
            revalidation_headers,
            answer,
            size: record.version.size,
            age,
            date: matches!(reason, ServeReason::Granted { .. }).then(SystemTime::now),
            cache_status,
            request,
        };
        self.response.parse(&parts.serialize_head(), request).ok()??;
        self.cache.record_result(result);
        Some(exchange)
    }

    /// Waits for the first bytes of a read. A body from the bucket is copied to the disk as it is sent.
    pub(super) async fn open_body(&self, pending: PendingRead) -> Option<UpstreamExchange> {
        let deadlines = &self.client.deadlines;
        let from_cache = |body| UpstreamExchange::from_cache(body, &self.cache.counters);
        match pending.body {
            BodyRead::Empty => Some(from_cache(CachedBodyStream::from_buffer(None))),
            BodyRead::Disk(read) => {
                Some(from_cache(deadlines.with_total_timeout(CachedBodyStream::from_disk(read)).await?.ok()?))
            }
            BodyRead::Bucket(mut read, deadline) => {
                deadlines
                    .with_total_timeout(timeout_at(deadline, read.wait_for_first_block()))
                    .await?
                    .ok()?
                    .ok()?;
                let exchange = from_cache(CachedBodyStream::from_bucket(read));
                let range = pending.answer.body_range(pending.record.version.size);
                Some(match self.start_promotion(&pending.record, range) {
                    Some(tap) => exchange.with_body_tap(Box::new(tap)),
                    None => exchange,
                })
            }
        }
    }

    fn start_promotion(&self, record: &ObjectRecord, range: Range<u64>) -> Option<CacheFillTap> {
        self.cache.disk()?;
        // Under the lock, a write either has removed the record or will remove the copy.
        let _guard = self.cache.lock_updates();
        let current = self.cache.record_in_memory(&self.key).filter(|current| current.id() == record.id())?;
        CacheFillTap::new(None, self.cache.start_disk_fill(&current, range))
    }
}

/// Returns `true` if the bytes of an answer are in the bucket or are being written to it.
pub(super) fn is_in_bucket(record: &ObjectRecord, answer: &Answer) -> bool {
    let range = answer.body_range(record.version.size);
    if range.is_empty() { !record.object.is_empty() } else { record.object.can_serve_without_origin(range) }
}
