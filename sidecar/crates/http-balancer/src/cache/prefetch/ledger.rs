//! Tracks each prefetch until a client has read it, so that the read can wait for it, and so that waste is counted.

use std::{
    convert::Infallible,
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Instant,
};

use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use rangemap::RangeSet;
use sidecar_s3_cache::CacheKey;
use tokio::sync::watch;

use super::{Prediction, predictor::total_length};
use crate::{
    cache::request::RequestedRange,
    metrics::{AddedRequest, CacheCounters},
};

const MAX_OBJECTS: usize = 2048;
const MAX_PREFETCHES_PER_OBJECT: usize = 256;

#[derive(educe::Educe)]
#[educe(Default(expression = Self(Map::new(MAX_OBJECTS))))]
pub(in crate::cache) struct Ledger(Map<CacheKey, Arc<Mutex<Vec<Arc<Prefetch>>>>>);

pub(in crate::cache) struct Prefetch {
    pub(in crate::cache) started_at: Instant,
    /// Empty for a HEAD.
    range: Range<u64>,
    size: u64,
    /// `None` until the request is answered.
    state: watch::Sender<Option<Unread>>,
}

/// The part of a prefetch's cost that no client has used yet.
#[derive(Default)]
struct Unread {
    has_request: bool,
    bytes: RangeSet<u64>,
}

/// How a read profits from prefetches, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cache) enum Claim {
    Nothing,
    Grant,
    Bytes,
}

impl Ledger {
    pub(in crate::cache) fn add(&self, key: CacheKey, prediction: &Prediction) -> Arc<Prefetch> {
        let prefetch = Arc::new(Prefetch {
            started_at: Instant::now(),
            range: prediction.range(),
            size: prediction.size,
            state: watch::Sender::new(None),
        });
        let Ok(prefetches) = self.0.get_or_insert_with(&key, || Ok::<_, Infallible>(Arc::default()));
        let mut prefetches = prefetches.lock();
        prefetches.retain(|other| !other.is_used_up());
        if prefetches.len() >= MAX_PREFETCHES_PER_OBJECT {
            prefetches.remove(0);
        }
        prefetches.push(Arc::clone(&prefetch));
        prefetch
    }

    /// Returns the prefetches that have bytes of a GET, or without a `range` those of a HEAD.
    pub(in crate::cache) fn find(&self, key: &CacheKey, range: Option<RequestedRange>) -> Vec<Arc<Prefetch>> {
        let Some(prefetches) = self.0.get(key) else { return Vec::new() };
        let is_match = |prefetch: &&Arc<Prefetch>| match range {
            Some(range) => prefetch.overlap(range).is_some(),
            None => prefetch.range.is_empty(),
        };
        prefetches.lock().iter().filter(is_match).cloned().collect()
    }
}

impl Prefetch {
    /// Returns `true` if the prefetches leave no part of a read that would take a request of its own.
    pub(in crate::cache) fn cover(prefetches: &[Arc<Self>], requested: Option<RequestedRange>) -> bool {
        let (Some(requested), Some(first)) = (requested, prefetches.first()) else { return true };
        let covered: RangeSet<u64> = prefetches.iter().map(|prefetch| prefetch.range.clone()).collect();
        let is_open = matches!(requested, RequestedRange::FirstToLast(1.., None));
        requested.resolve(first.size).is_some_and(|range| is_open || covered.gaps(&range).next().is_none())
    }

    /// Counts the cost, and releases the reads that wait. A prefetch that the cache has answered has no request.
    pub(in crate::cache) fn record_answer(
        &self,
        has_request: bool,
        is_download: bool,
        counters: &CacheCounters,
    ) {
        let bytes: RangeSet<u64> =
            Some(self.range.clone()).filter(|range| is_download && !range.is_empty()).into_iter().collect();
        let length = total_length(bytes.iter().cloned());
        counters.record_added_requests(AddedRequest::Prefetch, has_request.into());
        counters.prefetched_bytes.fetch_add(length, Relaxed);
        counters.unused_prefetches.fetch_add(has_request.into(), Relaxed);
        counters.unused_prefetched_bytes.fetch_add(length, Relaxed);
        self.state.send_replace(Some(Unread { has_request, bytes }));
    }

    pub(in crate::cache) async fn wait_for_answer(&self) {
        // Cannot fail, because this prefetch owns the sender.
        let _ = self.state.subscribe().wait_for(Option::is_some).await;
    }

    /// Counts what a read uses.
    pub(in crate::cache) fn claim(&self, range: Option<RequestedRange>, counters: &CacheCounters) -> Claim {
        let mut claim = Claim::Nothing;
        self.state.send_modify(|state| {
            let Some(unread) = state else { return };
            if std::mem::take(&mut unread.has_request) {
                counters.unused_prefetches.fetch_sub(1, Relaxed);
                claim = Claim::Grant;
            }
            if let Some(range) =
                range.and_then(|range| self.overlap(range)).filter(|range| unread.bytes.overlaps(range))
            {
                let length = range.end - range.start - total_length(unread.bytes.gaps(&range));
                counters.unused_prefetched_bytes.fetch_sub(length, Relaxed);
                unread.bytes.remove(range);
                claim = Claim::Bytes;
            }
        });
        claim
    }

    /// A client that leaves the end open is taken to read only the prefetch in which it starts.
    fn overlap(&self, requested: RequestedRange) -> Option<Range<u64>> {
        let range = requested.resolve(self.size)?;
        let is_beyond =
            matches!(requested, RequestedRange::FirstToLast(1.., None)) && range.start < self.range.start;
        Some(range.start.max(self.range.start)..range.end.min(self.range.end))
            .filter(|range| !range.is_empty() && !is_beyond)
    }

    fn is_used_up(&self) -> bool {
        self.state.borrow().as_ref().is_some_and(|unread| !unread.has_request && unread.bytes.is_empty())
    }
}
