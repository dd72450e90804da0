//! One version of an object on disk: its stored extents and the fills that are adding more. Performs no I/O.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::RwLock;
use tokio::sync::Notify;

use super::segment::{Extent, ExtentSpan, MAX_EXTENT_BYTES, Segment, SegmentPin, Verification};
use crate::{CacheKey, ObjectVersion, VersionId};

/// A read waits for a fill only if the fill is at most this far from the bytes that the read needs first.
const MAX_FILL_DISTANCE_BYTES: u64 = 8 << 20;

pub struct DiskObject {
    pub(super) key: CacheKey,
    id: VersionId,
    /// Whether the object is listed in index files.
    pub(super) is_persistent: bool,
    state: RwLock<ObjectState>,
    /// Wakes the reads that wait for a fill.
    pub(super) fill_progressed: Notify,
}

struct ObjectState {
    version: ObjectVersion,
    needs_revalidation: bool,
    /// Sorted by start offset, without overlaps.
    extents: Vec<Extent>,
    fills: Vec<Arc<FillProgress>>,
}

/// The progress of a response that is being stored. All offsets are within the object.
pub(super) struct FillProgress {
    pub(super) end: u64,
    /// The bytes before this offset have arrived from the origin.
    pub(super) received: AtomicU64,
    /// The bytes before this offset have been written or skipped.
    pub(super) written: AtomicU64,
    /// Cleared if the fill skips bytes or is too slow, so that no new read relies on it.
    pub(super) is_shareable: AtomicBool,
    /// Set by a waiting read, so that the fill does not hold bytes back.
    pub(super) has_waiter: AtomicBool,
    /// Whether the fill's own client has stopped reading.
    pub(super) is_client_stalled: AtomicBool,
}

impl DiskObject {
    pub(super) fn new(key: CacheKey, version: ObjectVersion, is_persistent: bool) -> Self {
        let id = version.id;
        let state =
            ObjectState { version, needs_revalidation: false, extents: Vec::new(), fills: Vec::new() };
        Self { key, id, is_persistent, state: RwLock::new(state), fill_progressed: Notify::new() }
    }

    pub fn id(&self) -> VersionId {
        self.id
    }

    pub fn version(&self) -> ObjectVersion {
        self.state.read().version.clone()
    }

    /// Returns `true` if the object may have been invalidated, as is the case after a restart.
    pub fn needs_revalidation(&self) -> bool {
        self.state.read().needs_revalidation
    }

    pub fn require_revalidation(&self) {
        self.state.write().needs_revalidation = true;
    }

    /// Replaces the response headers with those of a later response for the same version.
    pub fn confirm(&self, version: &ObjectVersion) {
        let mut state = self.state.write();
        state.version = version.clone();
        state.needs_revalidation = false;
    }

    pub(super) fn is_empty(&self) -> bool {
        let state = self.state.read();
        state.extents.is_empty() && state.fills.is_empty()
    }

    pub(super) fn extent_at(&self, offset: u64) -> Option<Extent> {
        let state = self.state.read();
        state.extents_from(offset).first().filter(|extent| extent.span.start <= offset).cloned()
    }

    /// Returns the first part of `range` that is not stored.
    pub(super) fn first_gap(&self, range: Range<u64>) -> Option<Range<u64>> {
        let state = self.state.read();
        let mut offset = range.start;
        let mut extents = state.extents_from(offset).iter();
        while offset < range.end {
            match extents.next().map(|extent| extent.span) {
                Some(span) if span.start <= offset => offset = span.end(),
                next => return Some(offset..next.map_or(range.end, |span| span.start.min(range.end))),
            }
        }
        None
    }

    /// Pins the segments that hold `range`. Returns `None` unless every byte is stored or about to be. A fill
    /// counts only if it is close to the start of its gap, or to `needed_offset` if that is later.
    pub(super) fn pin(&self, range: Range<u64>, needed_offset: u64, now_ms: u64) -> Option<Vec<SegmentPin>> {
        let state = self.state.read();
        let mut pins: Vec<SegmentPin> = Vec::new();
        let mut offset = range.start;
        while offset < range.end {
            if let Some(extent) =
                state.extents_from(offset).first().filter(|extent| extent.span.start <= offset)
            {
                if !pins.iter().rev().any(|pin| pin.protects(&extent.segment)) {
                    pins.push(extent.segment.pin(now_ms)?);
                }
                offset = extent.span.end();
                continue;
            }
            let is_close = |fill: &FillProgress| {
                offset.max(needed_offset.min(fill.end))
                    <= fill.received.load(Relaxed) + MAX_FILL_DISTANCE_BYTES
            };
            let fills = state.fills_covering(offset);
            offset = fills
                .filter(|fill| fill.is_shareable.load(Relaxed) && is_close(fill))
                .map(|fill| fill.end)
                .max()?;
        }
        Some(pins)
    }

    /// Returns the fill that will store the byte at `offset` first.
    pub(super) fn fill_covering(&self, offset: u64) -> Option<Arc<FillProgress>> {
        self.state.read().fills_covering(offset).max_by_key(|fill| fill.received.load(Relaxed)).cloned()
    }

    pub(super) fn add_fill(&self, range: Range<u64>) -> Arc<FillProgress> {
        let fill = Arc::new(FillProgress {
            end: range.end,
            received: AtomicU64::new(range.start),
            written: AtomicU64::new(range.start),
            is_shareable: AtomicBool::new(true),
            has_waiter: AtomicBool::new(false),
            is_client_stalled: AtomicBool::new(false),
        });
        self.state.write().fills.push(Arc::clone(&fill));
        fill
    }

    pub(super) fn remove_fill(&self, fill: &Arc<FillProgress>) {
        self.state.write().fills.retain(|other| !Arc::ptr_eq(other, fill));
        self.fill_progressed.notify_waiters();
    }

    /// Adds an extent that overlaps no other. Returns `false` if it was merged into the preceding one, which
    /// happens if the two are adjacent in the segment as well.
    pub(super) fn insert(&self, new: Extent) -> bool {
        let extents = &mut self.state.write().extents;
        let index = extents.partition_point(|extent| extent.span.start < new.span.start);
        if let Some(Extent { span, segment, .. }) = extents[..index].last_mut()
            && Arc::ptr_eq(segment, &new.segment)
            && span.end() == new.span.start
            && span.position + u64::from(span.length) == new.span.position
            && span.length + new.span.length <= MAX_EXTENT_BYTES
        {
            let mut crc = crc32fast::Hasher::new_with_initial(span.crc);
            crc.combine(&crc32fast::Hasher::new_with_initial_len(new.span.crc, new.span.length.into()));
            span.crc = crc.finalize();
            span.length += new.span.length;
            return false;
        }
        if extents.is_empty() {
            // Most objects never get a second extent.
            extents.reserve_exact(1);
        }
        extents.insert(index, new);
        true
    }

    pub(super) fn record_verification(&self, verified: &Extent, verification: Verification) {
        let extents = &mut self.state.write().extents;
        if let Ok(index) = extents.binary_search_by_key(&verified.span.start, |extent| extent.span.start)
            && extents[index].span == verified.span
            && Arc::ptr_eq(&extents[index].segment, &verified.segment)
        {
            extents[index].verification = Some(verification);
        }
    }

    /// Forgets all extents in a segment.
    pub(super) fn remove_extents_in(&self, segment: &Arc<Segment>) {
        self.state.write().extents.retain(|extent| !Arc::ptr_eq(&extent.segment, segment));
    }

    pub(super) fn spans_in(&self, segment: &Arc<Segment>) -> Vec<ExtentSpan> {
        let state = self.state.read();
        let extents = state.extents.iter().filter(|extent| Arc::ptr_eq(&extent.segment, segment));
        extents.map(|extent| extent.span).collect()
    }
}

impl ObjectState {
    /// Returns the extents that end after `offset`.
    fn extents_from(&self, offset: u64) -> &[Extent] {
        &self.extents[self.extents.partition_point(|extent| extent.span.end() <= offset)..]
    }

    fn fills_covering(&self, offset: u64) -> impl Iterator<Item = &Arc<FillProgress>> {
        self.fills.iter().filter(move |fill| (fill.written.load(Relaxed)..fill.end).contains(&offset))
    }
}
