//! Supplies the spans of a read from the disk or the bucket, and stores its gaps.

use std::{
    cell::{RefCell, RefMut},
    ops::Range,
    sync::Arc,
};

use futures::{FutureExt, future::LocalBoxFuture};
use sidecar_http_types::message::ResponseHead;
use sidecar_s3_cache::DiskLease;
use tokio::sync::OwnedSemaphorePermit;

use super::{CacheFillTap, ReadMode, Source, Storage};
use crate::{
    cache::record::ObjectRecord,
    metrics::{AddedRequest, CacheCounters},
    stream::BodyTap,
    upstream::{
        UpstreamExchange,
        read::{MIN_SPAN_BYTES, SpanKind, SpanSource, Spans},
    },
};

pub(in crate::cache) struct StoredSpans {
    storage: Arc<Storage>,
    record: Arc<ObjectRecord>,
    counters: Arc<CacheCounters>,
    range: Range<u64>,
    /// `None` until the disk has the version.
    lease: RefCell<Option<DiskLease>>,
}

impl StoredSpans {
    pub(in crate::cache) fn new(
        storage: &Arc<Storage>,
        record: &Arc<ObjectRecord>,
        counters: &Arc<CacheCounters>,
        range: Range<u64>,
    ) -> Self {
        let spans = Self {
            storage: Arc::clone(storage),
            record: Arc::clone(record),
            counters: Arc::clone(counters),
            range,
            lease: RefCell::default(),
        };
        spans.lease();
        spans
    }

    /// Marks a fill as this read's own.
    pub(in crate::cache) fn adopt(&self, fill: &CacheFillTap) {
        if let Some((lease, fill)) = self.lease().zip(fill.disk.as_ref()) {
            lease.adopt(fill);
        }
    }

    fn lease(&self) -> Option<RefMut<'_, DiskLease>> {
        let disk = self.storage.disk()?;
        let mut lease = self.lease.borrow_mut();
        if lease.is_none() {
            *lease = Some(disk.lease(self.storage.disk_object(&self.record)?, self.range.clone()));
        }
        RefMut::filter_map(lease, Option::as_mut).ok()
    }

    fn find_on_disk(&self, range: Range<u64>, kind: SpanKind) -> Option<Range<u64>> {
        self.lease().filter(|_| self.storage.has_working_disk())?.find_span(range, kind == SpanKind::Shared)
    }
}

impl Spans for StoredSpans {
    fn find_span(&self, range: Range<u64>, kind: SpanKind) -> Option<Range<u64>> {
        let on_disk = self.find_on_disk(range.clone(), kind);
        let before = range.start..on_disk.as_ref().map_or(range.end, |span| span.start);
        if before.is_empty() || self.storage.bucket_obstacle().is_some() {
            return on_disk;
        }
        // A shorter span is not worth a request to the bucket. Its length does not depend on where the read stands.
        let long = self.record.object.stored_spans(&self.range).into_iter().filter(|span| {
            span.end - span.start >= MIN_SPAN_BYTES && span.end > before.start && span.start < before.end
        });
        long.map(|span| span.start.max(before.start)..span.end.min(before.end)).next().or(on_disk)
    }
}

impl SpanSource for StoredSpans {
    fn open_span(&self, span: Range<u64>, is_own: bool) -> LocalBoxFuture<'static, Option<UpstreamExchange>> {
        let counters = Arc::clone(&self.counters);
        if self.find_on_disk(span.clone(), SpanKind::Shared).as_ref() == Some(&span)
            && let Some(lease) = self.lease()
        {
            let read = lease.read(span);
            let read = Source::Disk(if is_own { read.without_counting_hits() } else { read });
            return async move { Some(UpstreamExchange::from_cache(read.open().await?, &counters)) }
                .boxed_local();
        }
        let storage = Arc::clone(&self.storage);
        let record = Arc::clone(&self.record);
        async move {
            let read = storage.start_read(&record, span, ReadMode::Confirmed, true)?;
            let (body, copy) = storage.open_body(&record.object.key(), &record, read).await?;
            Some(UpstreamExchange::from_cache(body, &counters).with_body_tap(copy))
        }
        .boxed_local()
    }

    fn start_fill(&self, range: Range<u64>, response: &ResponseHead) -> Option<Box<dyn BodyTap>> {
        let storage = &self.storage;
        let key = self.record.object.key();
        if self.record.version.is_outdated_by(response) {
            return None;
        }
        // Load the record if only the disk tier knows the object.
        storage.object_record(&key);
        // Under the lock, a write either has removed the record or will remove the copy.
        let guard = storage.update_lock.lock();
        let current = storage.record_in_memory(&key).filter(|current| current.id() == self.record.id());
        let disk_fill = match storage.disk().zip(self.lease()) {
            Some((disk, lease)) => disk.start_leased_fill(&lease, range.clone()),
            None => {
                current.as_ref().and_then(|current| storage.start_disk_fill(current, range.clone(), true))
            }
        };
        drop(guard);
        let bucket = storage.bucket().filter(|_| storage.fits_bucket(&self.record, &self.range));
        let fill = bucket.zip(current).and_then(|(bucket, current)| {
            bucket.start_fill_after_lookup(storage.pending_lookup(&key), &current.object, range)
        });
        let fill = CacheFillTap::new(fill, disk_fill)?;
        self.adopt(&fill);
        Some(Box::new(fill))
    }

    fn advance(&self, position: u64, downloaded_bytes: u64) {
        self.lease.borrow_mut().iter_mut().for_each(|lease| lease.advance(position, downloaded_bytes));
    }

    fn try_acquire_download(&self) -> Option<OwnedSemaphorePermit> {
        self.storage.disk().filter(|disk| disk.can_read_ahead())?;
        let permit = Arc::clone(&self.storage.read_ahead_permits).try_acquire_owned().ok()?;
        self.counters.record_added_requests(AddedRequest::Piece, 1);
        Some(permit)
    }

    fn follow_slow_downloads(&self) -> bool {
        self.lease().is_some_and(|mut lease| lease.follow_slow_fills())
    }

    fn discard(&self) {
        let key = self.record.object.key();
        if self.storage.object_record(&key).is_none_or(|current| current.id() == self.record.id()) {
            self.storage.evict(key);
        }
    }
}
