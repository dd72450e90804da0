//! One version of an object on disk: its stored extents and the fills that are adding more. Performs no I/O.

use std::{
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::{
    index_file::IndexEntry,
    room::DiskReservation,
    segment::{Extent, MAX_EXTENT_BYTES, Segment, SegmentPin, Verification},
};
use crate::{CacheKey, ObjectVersion, VersionId};

/// A read waits for a fill only if the fill is at most this far from the bytes that the read needs first.
const MAX_FILL_DISTANCE_BYTES: u64 = 8 << 20;

/// The memory of an object without its response headers, and of an extent. Both exceed the size in the index
/// file, so they also count against the capacity.
const OBJECT_METADATA_BYTES: u64 = 384;
pub(super) const EXTENT_METADATA_BYTES: u64 = 96;

#[derive(getset::CopyGetters)]
pub struct DiskObject {
    pub(super) key: CacheKey,
    #[getset(get_copy = "pub")]
    id: VersionId,
    /// Whether the object is listed in index files.
    pub(super) is_persistent: bool,
    pub(super) last_used_ms: AtomicU64,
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
    leases: Vec<Arc<LeasedRange>>,
    /// The end of each read that relies on a fill.
    follower_ends: Vec<u64>,
}

/// The bytes that a [lease](super::lease) still needs.
pub(super) struct LeasedRange(Mutex<LeaseState>);

struct LeaseState {
    range: Range<u64>,
    /// Each segment that has such bytes, and the offset after the last of them.
    pins: Vec<(SegmentPin, u64)>,
}

/// Selects the bytes of fills that count as available.
#[derive(Clone, Copy)]
pub(super) struct FillView {
    /// The fills of this lease count as far as they have been received.
    pub(super) lease_id: Option<usize>,
    /// Whether other fills count to their end, if they are close.
    pub(super) follows_fills: bool,
    /// Whether they then also count if they are slow or far behind.
    pub(super) is_patient: bool,
}

/// The progress of a response that is being stored. All offsets are within the object.
#[derive(Default)]
pub(super) struct FillProgress {
    /// Moves back to the last received byte if the response ends early.
    pub(super) end: AtomicU64,
    /// The bytes before this offset have arrived from the origin.
    pub(super) received: AtomicU64,
    /// The bytes before this offset have been written or skipped.
    pub(super) written: AtomicU64,
    /// Cleared if the fill skips or loses bytes, so that no new read relies on it.
    pub(super) is_shareable: AtomicBool,
    /// Set once a read has timed out on the fill. Only a read without an alternative then follows it.
    pub(super) is_slow: AtomicBool,
    /// Set while the response is left unread, because the disk cannot keep more of it.
    pub(super) is_stopped: AtomicBool,
    /// Set by a waiting read, so that the fill does not hold bytes back.
    pub(super) has_waiter: AtomicBool,
    /// Whether the fill's own client has stopped reading.
    pub(super) is_client_stalled: AtomicBool,
    /// Wakes the fill's response when a read starts to wait, or stops following.
    pub(super) demand: AtomicWaker,
    /// The lease that has adopted the fill, or 0.
    pub(super) lease_id: AtomicUsize,
    /// Set for a prefetch.
    pub(super) reservation: OnceLock<DiskReservation>,
}

impl DiskObject {
    pub(super) fn new(key: CacheKey, version: ObjectVersion, is_persistent: bool) -> Self {
        let id = version.id;
        let state = ObjectState {
            version,
            needs_revalidation: false,
            extents: Vec::new(),
            fills: Vec::new(),
            leases: Vec::new(),
            follower_ends: Vec::new(),
        };
        Self {
            key,
            id,
            is_persistent,
            last_used_ms: AtomicU64::new(0),
            state: RwLock::new(state),
            fill_progressed: Notify::new(),
        }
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
        state.extents.is_empty() && state.fills.is_empty() && state.leases.is_empty()
    }

    pub(super) fn has_fills(&self) -> bool {
        !self.state.read().fills.is_empty()
    }

    /// Adds the extents of `part`, moved by `offset`, after all others.
    pub(super) fn append(&self, part: &Self, offset: u64) {
        let mut extents = part.state.read().extents.clone();
        extents.iter_mut().for_each(|extent| extent.span.start += offset);
        self.state.write().extents.extend(extents);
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

    /// Pins the segments that hold `range`. Returns `None` unless every byte is stored or about to be, and otherwise
    /// also whether some are not stored yet. A fill counts only if it is close to the start of its gap, or to
    /// `needed_offset` if that is later.
    pub(super) fn pin(&self, range: Range<u64>, needed_offset: u64) -> Option<(Vec<SegmentPin>, bool)> {
        let state = self.state.read();
        let mut pins: Vec<SegmentPin> = Vec::new();
        let mut needs_fill = false;
        let mut offset = range.start;
        while offset < range.end {
            if let Some(extent) =
                state.extents_from(offset).first().filter(|extent| extent.span.start <= offset)
            {
                if !pins.iter().rev().any(|pin| pin.protects(&extent.segment)) {
                    pins.push(extent.segment.pin()?);
                }
                offset = extent.span.end();
                continue;
            }
            needs_fill = true;
            let fills =
                state.fills_covering(offset).filter(|fill| fill.can_be_followed(offset, needed_offset));
            offset = fills.map(|fill| fill.end()).max()?;
        }
        Some((pins, needs_fill))
    }

    /// Returns the start of `range`, as far as it is stored. With `follows_fills`, bytes also count that are about
    /// to be.
    pub fn prefix(&self, range: Range<u64>, follows_fills: bool) -> Range<u64> {
        range.start
            ..self
                .state
                .read()
                .span_end(&range, FillView { lease_id: None, follows_fills, is_patient: false })
    }

    /// Returns the first span of `range` that is available.
    pub(super) fn find_span(&self, range: Range<u64>, view: FillView) -> Option<Range<u64>> {
        let state = self.state.read();
        let mut start = range.start;
        while start < range.end {
            let end = state.span_end(&(start..range.end), view);
            if start < end {
                return Some(start..end);
            }
            let next_extents = state.extents_from(start).iter().take(2).map(|extent| extent.span.start);
            let fills = state.fills.iter().map(|fill| fill.written.load(Relaxed));
            start = fills.chain(next_extents).filter(|next| *next > start).min()?;
        }
        None
    }

    pub(super) fn add_lease(&self, range: Range<u64>) -> Arc<LeasedRange> {
        let mut state = self.state.write();
        let lease = Arc::new(LeasedRange(Mutex::new(LeaseState { range: range.clone(), pins: Vec::new() })));
        let extents = state.extents_from(range.start).iter();
        extents.take_while(|extent| extent.span.start < range.end).for_each(|extent| lease.pin(extent));
        state.leases.push(Arc::clone(&lease));
        lease
    }

    pub(super) fn remove_lease(&self, lease: &Arc<LeasedRange>) {
        self.state.write().leases.retain(|other| !Arc::ptr_eq(other, lease));
    }

    /// Records that a read relies on fills for bytes before `end`.
    pub(super) fn add_follower(&self, end: u64) {
        self.state.write().follower_ends.push(end);
    }

    pub(super) fn remove_follower(&self, end: u64) {
        let mut state = self.state.write();
        if let Some(index) = state.follower_ends.iter().position(|other| *other == end) {
            state.follower_ends.swap_remove(index);
        }
        state.fills.iter().for_each(|fill| fill.demand.wake());
    }

    pub(super) fn has_follower_beyond(&self, offset: u64) -> bool {
        self.state.read().follower_ends.iter().any(|end| *end > offset)
    }

    /// Returns the fill that will store the byte at `offset` first.
    pub(super) fn fill_covering(&self, offset: u64) -> Option<Arc<FillProgress>> {
        self.state.read().fills_covering(offset).max_by_key(|fill| fill.received.load(Relaxed)).cloned()
    }

    pub(super) fn add_fill(&self, range: Range<u64>) -> Arc<FillProgress> {
        let fill = Arc::new(FillProgress {
            end: AtomicU64::new(range.end),
            received: AtomicU64::new(range.start),
            written: AtomicU64::new(range.start),
            is_shareable: AtomicBool::new(true),
            ..FillProgress::default()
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
        let ObjectState { extents, leases, .. } = &mut *self.state.write();
        leases.iter().for_each(|lease| lease.pin(&new));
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

    /// Forgets all extents in a segment. Returns `false` if there were none.
    pub(super) fn remove_extents_in(&self, segment: &Arc<Segment>) -> bool {
        self.state.write().extents.extract_if(.., |extent| Arc::ptr_eq(&extent.segment, segment)).count() > 0
    }

    pub(super) fn entry_for(&self, segment: &Arc<Segment>) -> IndexEntry {
        let state = self.state.read();
        let extents = state.extents.iter().filter(|extent| Arc::ptr_eq(&extent.segment, segment));
        IndexEntry {
            key: self.key,
            version: state.version.clone(),
            spans: extents.map(|extent| extent.span).collect(),
        }
    }

    /// Adds the extents of an entry that overlap no others. Returns `false` if it describes another version.
    pub(super) fn add_entry(&self, segment: &Arc<Segment>, entry: &IndexEntry) -> bool {
        if entry.version.id != self.id {
            return false;
        }
        for &span in &entry.spans {
            if self.first_gap(span.start..span.end()) == Some(span.start..span.end()) {
                self.insert(Extent { span, segment: Arc::clone(segment), verification: None });
            }
        }
        true
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let state = self.state.read();
        metadata_bytes(&state.version, state.extents.len())
    }
}

pub(super) fn metadata_bytes(version: &ObjectVersion, extent_count: usize) -> u64 {
    OBJECT_METADATA_BYTES
        + version.response_headers.len() as u64
        + extent_count as u64 * EXTENT_METADATA_BYTES
}

impl ObjectState {
    /// Returns the extents that end after `offset`.
    fn extents_from(&self, offset: u64) -> &[Extent] {
        &self.extents[self.extents.partition_point(|extent| extent.span.end() <= offset)..]
    }

    /// Returns the offset of the first byte of `range` that is not available, or its end.
    fn span_end(&self, range: &Range<u64>, view: FillView) -> u64 {
        let mut offset = range.start;
        while offset < range.end
            && let Some(end) = self.available_end(offset, view).filter(|end| *end > offset)
        {
            offset = end;
        }
        offset.min(range.end)
    }

    /// Returns how far the extent or fill that has the byte at `offset` can be read.
    fn available_end(&self, offset: u64, view: FillView) -> Option<u64> {
        // An evicted segment keeps its extents for a moment, but can no longer be pinned.
        let extent = self
            .extents_from(offset)
            .first()
            .filter(|extent| extent.span.start <= offset && !extent.segment.is_evicted());
        let is_followed = |fill: &FillProgress| {
            view.follows_fills
                && (fill.can_be_followed(offset, offset)
                    || view.is_patient && fill.is_shareable.load(Relaxed))
        };
        let fill_end = |fill: &Arc<FillProgress>| match view.lease_id == Some(fill.lease_id.load(Relaxed)) {
            true => Some(fill.received.load(Relaxed).min(fill.end())),
            false => is_followed(fill).then_some(fill.end()),
        };
        extent
            .map(|extent| extent.span.end())
            .or_else(|| self.fills_covering(offset).filter_map(fill_end).max())
    }

    fn fills_covering(&self, offset: u64) -> impl Iterator<Item = &Arc<FillProgress>> {
        self.fills.iter().filter(move |fill| (fill.written.load(Relaxed)..fill.end()).contains(&offset))
    }
}

impl FillProgress {
    pub(super) fn end(&self) -> u64 {
        self.end.load(Relaxed)
    }

    /// Returns `true` if a read at `offset` can rely on the fill. See [`DiskObject::pin`] for `needed_offset`.
    fn can_be_followed(&self, offset: u64, needed_offset: u64) -> bool {
        self.is_shareable.load(Relaxed)
            && !self.is_slow.load(Relaxed)
            && offset.max(needed_offset.min(self.end()))
                <= self.received.load(Relaxed) + MAX_FILL_DISTANCE_BYTES
    }
}

impl LeasedRange {
    fn pin(&self, extent: &Extent) {
        let LeaseState { range, pins } = &mut *self.0.lock();
        let end = extent.span.end();
        if end <= range.start || extent.span.start >= range.end {
            return;
        }
        match pins.iter_mut().rev().find(|(pin, _)| pin.protects(&extent.segment)) {
            Some((_, needed_until)) => *needed_until = end.max(*needed_until),
            None => pins.extend(extent.segment.pin().map(|pin| (pin, end))),
        }
    }

    pub(super) fn release_before(&self, position: u64) {
        let mut state = self.0.lock();
        state.range.start = position;
        state.pins.retain(|(_, needed_until)| *needed_until > position);
    }
}
