//! Supplies the spans of a partial hit from the disk, and stores its gaps.

use std::{ops::Range, sync::Arc};

use futures::FutureExt;
use sidecar_http_types::message::ResponseHead;

use super::{CacheFillTap, Source, Storage};
use crate::{
    cache::record::ObjectRecord,
    metrics::CacheCounters,
    stream::BodyTap,
    upstream::{BodyPart, PartSource, SpanSource, UpstreamExchange},
};

pub(in crate::cache) struct StoredSpans {
    pub(in crate::cache) storage: Arc<Storage>,
    pub(in crate::cache) record: Arc<ObjectRecord>,
    pub(in crate::cache) counters: Arc<CacheCounters>,
}

impl SpanSource<UpstreamExchange> for StoredSpans {
    fn find_span(
        &self,
        range: Range<u64>,
        is_wanted: &dyn Fn(&Range<u64>) -> bool,
    ) -> Option<BodyPart<UpstreamExchange>> {
        let object = self.storage.disk_object(&self.record)?;
        let range = object.find_span(range, is_wanted)?;
        let read = Source::Disk(self.storage.disk()?.read(object, range.clone(), true)?);
        let counters = Arc::clone(&self.counters);
        let open = async move { Some(UpstreamExchange::from_cache(read.open().await?, &counters)) };
        Some(BodyPart { range, source: PartSource::Cached(open.boxed_local()) })
    }

    fn start_fill(&self, gap: Range<u64>, response: &ResponseHead) -> Option<Box<dyn BodyTap>> {
        let storage = &self.storage;
        let key = self.record.object.key();
        storage.object_record(&key).filter(|_| !self.record.version.is_outdated_by(response))?;
        // Under the lock, a write either has removed the record or will remove the copy.
        let guard = storage.update_lock.lock();
        let current = storage.record_in_memory(&key).filter(|current| current.id() == self.record.id())?;
        let disk_fill = storage.start_disk_fill(&current, gap.clone(), true);
        drop(guard);
        let bucket = storage.bucket().filter(|_| storage.bucket_lengths.contains(&(gap.end - gap.start)));
        let fill = bucket.and_then(|bucket| {
            bucket.start_fill_after_lookup(storage.pending_lookup(&key), &current.object, gap)
        });
        Some(Box::new(CacheFillTap::new(fill, disk_fill)?))
    }
}
