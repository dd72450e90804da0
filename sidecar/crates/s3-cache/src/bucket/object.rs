//! This sidecar's view of a cached object. Newly stored data is immediately visible to all requests that hold
//! the object.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering::Relaxed},
    },
    time::Instant,
};

use arc_swap::ArcSwap;
use sidecar_base::clock::now;
use tokio::sync::Notify;

use super::{
    extents::{Extent, Extents, PIECE_SIZE, PieceName, PieceSlice},
    index::{IndexUpdate, ObjectIndex},
    shared_body::{InFlightResponse, InFlightResponseReader},
};
use crate::{CacheKey, ObjectVersion};

/// One version of a cached object: its response headers and the byte ranges that are stored. Several
/// instances with different headers can refer to the same stored bytes.
#[derive(Debug, getset::CopyGetters, getset::Getters, derive_ctor::ctor)]
pub struct CachedObject {
    #[getset(get_copy = "pub")]
    pub(super) key: CacheKey,
    #[getset(get = "pub")]
    pub(super) version: ObjectVersion,
    #[ctor(default)]
    pub(super) piece_tracker: Arc<PieceTracker>,
}

#[derive(Debug, Default)]
pub(super) struct PieceTracker {
    state: ArcSwap<PieceState>,
    /// Wakes readers that are waiting for a piece to be stored.
    pub(super) state_changed: Notify,
    /// Set while a task is writing the index.
    pub(super) is_writing_index: AtomicBool,
    /// When the object was last written to the store, as far as this sidecar knows, in Unix seconds.
    written_at: AtomicI64,
}

/// An object has the maximum number of pieces.
pub(super) struct IndexFull;

/// Where a reader gets its next bytes from.
pub(super) enum ReadSource {
    /// A response that is being sent to another client right now.
    InFlightResponse(Arc<InFlightResponse>),
    Store(Vec<PieceSlice>),
    /// The bytes are being uploaded, and can be read from the store once that completes.
    PendingUpload,
}

/// A snapshot of which byte ranges of an object are stored, being uploaded or being sent to clients. It is
/// replaced atomically, so that requests never block each other.
#[derive(Debug, Clone, Default)]
struct PieceState {
    extents: Extents,
    /// The index that `extents` reflects is at least as new as this.
    index_as_of: Option<Instant>,
    /// Pieces that are stored but not yet in the index.
    unindexed_extents: Vec<Extent>,
    /// Ranges that are being uploaded.
    uploading_ranges: Vec<Range<u64>>,
    /// Responses for this object that are being sent to clients right now, and that concurrent requests can
    /// read too.
    in_flight_responses: Vec<Arc<InFlightResponse>>,
    /// Pieces that the index lists but that are missing or corrupt.
    lost_pieces: Vec<PieceName>,
}

impl CachedObject {
    /// Creates an object from its index, which was written at `written_at` (Unix seconds).
    pub(super) fn from_index(key: CacheKey, index: ObjectIndex, written_at: i64) -> Self {
        let object = Self::new(key, index.version);
        object
            .piece_tracker
            .state
            .store(Arc::new(PieceState { extents: index.extents, ..PieceState::default() }));
        object.piece_tracker.written_at.store(written_at, Relaxed);
        object
    }

    /// Returns a copy with different response headers that shares the same stored data.
    pub fn with_version(&self, version: ObjectVersion) -> Self {
        Self { key: self.key, version, piece_tracker: Arc::clone(&self.piece_tracker) }
    }

    /// Returns `true` if all of `range` is stored.
    pub fn is_stored(&self, range: Range<u64>) -> bool {
        self.piece_tracker.state.load().extents.slices(range).is_some()
    }

    /// Returns the longest runs of stored bytes within `range`, in order.
    pub fn stored_spans(&self, range: &Range<u64>) -> Vec<Range<u64>> {
        let mut spans: Vec<Range<u64>> = Vec::new();
        for extent in self.piece_tracker.state.load().extents.iter() {
            let part = extent.start.max(range.start)..extent.range().end.min(range.end);
            match spans.last_mut() {
                _ if part.is_empty() => {}
                Some(last) if part.start <= last.end => last.end = last.end.max(part.end),
                _ => spans.push(part),
            }
        }
        spans
    }

    /// Returns `true` if `range` can be served without contacting the origin. The first byte must be readable
    /// now. Later bytes also count if they are part of an in-flight response or upload.
    pub fn can_serve_without_origin(&self, range: Range<u64>) -> bool {
        let state = self.piece_tracker.state.load();
        let mut offset = range.start;
        while offset < range.end {
            let stored = state.extents.slices_until_first_gap(offset..range.end).last().map(PieceSlice::end);
            // The first byte must be available now. Later bytes may be up to one piece ahead of what has been
            // received, because they should arrive before the read reaches them.
            let lookahead = if offset > range.start { PIECE_SIZE } else { 0 };
            let shared = state
                .in_flight_responses
                .iter()
                .filter_map(|body| body.readable_end_offset(offset, lookahead))
                .max();
            let pending = state
                .uploading_ranges
                .iter()
                .filter(|upload| lookahead > 0 && upload.contains(&offset))
                .filter(|upload| {
                    !state.in_flight_responses.iter().any(|body| body.holds_up(upload, range.end))
                })
                .map(|upload| upload.end)
                .max();
            let Some(end) = stored.max(shared).max(pending) else { return false };
            offset = end;
        }
        true
    }

    /// Returns `true` if `range` can be read without waiting for another client's response, which may stall.
    pub fn has_arrived(&self, range: &Range<u64>) -> bool {
        let state = self.piece_tracker.state.load();
        let responses = || state.in_flight_responses.iter().filter(|body| body.overlaps(range));
        let is_buffered = responses().any(|body| body.readable_end_offset(range.start, 0) >= Some(range.end));
        responses().all(|body| body.is_finished()) && (is_buffered || self.is_stored(range.clone()))
    }

    /// Returns where the first byte of `range` can be read from, or `None` if it is not available.
    pub(super) fn read_source(&self, range: Range<u64>) -> Option<ReadSource> {
        let state = self.piece_tracker.state.load();
        let shared = state
            .in_flight_responses
            .iter()
            .filter_map(|body| Some((body.readable_end_offset(range.start, 0)?, body)));
        if let Some((_, body)) = shared.max_by_key(|(end, _)| *end) {
            return Some(ReadSource::InFlightResponse(Arc::clone(body)));
        }
        let parts = state.extents.slices_until_first_gap(range.clone());
        if !parts.is_empty() {
            return Some(ReadSource::Store(parts));
        }
        state
            .uploading_ranges
            .iter()
            .any(|pending| pending.contains(&range.start))
            .then_some(ReadSource::PendingUpload)
    }

    /// Returns a reader for each in-flight response that overlaps `range`. A response keeps its most recent
    /// bytes in memory for as long as it has a reader.
    pub(super) fn subscribe_to_in_flight_responses(&self, range: &Range<u64>) -> Vec<InFlightResponseReader> {
        let state = self.piece_tracker.state.load();
        state
            .in_flight_responses
            .iter()
            .filter(|body| body.overlaps(range))
            .map(InFlightResponse::subscribe)
            .collect()
    }

    /// Returns `true` if no bytes of the object are stored or being uploaded.
    pub fn is_empty(&self) -> bool {
        self.piece_tracker.state.load().extents.is_empty() && !self.has_pending_uploads()
    }

    /// Returns `true` if any piece is being uploaded.
    pub fn has_pending_uploads(&self) -> bool {
        !self.piece_tracker.state.load().uploading_ranges.is_empty()
    }

    /// Updates the list of stored ranges from a lookup of the same object that began at `started_at`.
    pub fn merge_lookup(&self, latest: &Self, started_at: Instant) {
        let index = &latest.piece_tracker.state.load().extents;
        self.piece_tracker.sync_with_index(index, &IndexUpdate::default(), started_at);
        self.piece_tracker.written_at.store(latest.written_at(), Relaxed);
    }

    /// Forgets all indexed pieces, because a lookup that began at `started_at` found no index.
    pub fn clear_indexed_pieces(&self, started_at: Instant) {
        self.piece_tracker.sync_with_index(&Extents::default(), &IndexUpdate::default(), started_at);
    }

    /// Returns the part of `range` to store as a new piece, or `None` if nothing is missing. If the index is
    /// full, that is the whole range, which must be long enough to replace another piece.
    pub(super) fn next_piece(&self, range: Range<u64>) -> Result<Option<Range<u64>>, IndexFull> {
        let Some(missing) = self.piece_tracker.missing_range(range.clone()) else { return Ok(None) };
        let extents = &self.piece_tracker.state.load().extents;
        if extents.len() < Extents::max_pieces(self.version.size) {
            return Ok(Some(missing));
        }
        let is_longer =
            extents.shortest().is_some_and(|shortest| u64::from(shortest.length) < range.end - range.start);
        if is_longer { Ok(Some(range)) } else { Err(IndexFull) }
    }

    pub(super) fn written_at(&self) -> i64 {
        self.piece_tracker.written_at.load(Relaxed)
    }
}

impl PieceTracker {
    /// Returns the span from the first to the last byte of `range` that is neither stored nor being uploaded.
    pub(super) fn missing_range(&self, range: Range<u64>) -> Option<Range<u64>> {
        let state = self.state.load();
        state.extents.missing_range(range, &state.uploading_ranges)
    }

    /// Marks `range` as being uploaded until the returned reservation is dropped.
    pub(super) fn reserve_range_for_upload(self: &Arc<Self>, range: Range<u64>) -> UploadReservation {
        self.update_state(|state| state.uploading_ranges.push(range.clone()));
        UploadReservation { piece_tracker: Arc::clone(self), range }
    }

    /// Registers a response that is being sent to a client, so that concurrent requests for the same object
    /// can read it too.
    pub(super) fn add_in_flight_response(&self, body: &Arc<InFlightResponse>) {
        self.update_state(|state| state.in_flight_responses.push(Arc::clone(body)));
    }

    /// Forgets the in-flight responses that have finished, so that new requests no longer read from them.
    /// Also wakes waiting readers.
    pub(super) fn remove_finished_responses(&self) {
        self.update_state(|_| {});
    }

    /// Records that a piece has been uploaded.
    pub(super) fn record_stored_piece(&self, extent: Extent) {
        self.update_state(|state| {
            if !state.extents.add(extent).contains(&extent.piece) {
                state.unindexed_extents.push(extent);
            }
        });
        self.written_at.store(now(), Relaxed);
    }

    /// Records that a piece is missing or corrupt.
    pub(super) fn record_lost_piece(&self, piece: PieceName) {
        self.update_state(|state| {
            state.extents.remove(&piece);
            state.unindexed_extents.retain(|extent| extent.piece != piece);
            if !state.lost_pieces.contains(&piece) {
                state.lost_pieces.push(piece);
            }
        });
    }

    /// Returns the changes that have not been written to the index yet.
    pub(super) fn unsaved_changes(&self) -> IndexUpdate {
        let state = self.state.load();
        IndexUpdate { added_extents: state.unindexed_extents.clone(), lost_pieces: state.lost_pieces.clone() }
    }

    /// Drops changes that could not be written to the index.
    pub(super) fn discard_unsaved_changes(&self, update: &IndexUpdate) {
        self.update_state(|state| {
            state.unindexed_extents.retain(|extent| !update.added_extents.contains(extent));
            state.lost_pieces.retain(|piece| !update.lost_pieces.contains(piece));
        });
    }

    pub(super) fn is_index_up_to_date(&self) -> bool {
        let state = self.state.load();
        state.unindexed_extents.is_empty() && state.lost_pieces.is_empty()
    }

    /// Replaces the known stored ranges with those from `index`, then reapplies the local changes that are
    /// not in the index yet. `saved_changes` are the changes that `index` already includes.
    ///
    /// `index` is at least as new as `as_of`. It is ignored if a later lookup or write has overtaken it.
    pub(super) fn sync_with_index(&self, index: &Extents, saved_changes: &IndexUpdate, as_of: Instant) {
        self.update_state(|state| {
            state.unindexed_extents.retain(|extent| !saved_changes.added_extents.contains(extent));
            state.lost_pieces.retain(|piece| !saved_changes.lost_pieces.contains(piece));
            if state.index_as_of > Some(as_of) {
                return;
            }
            (state.extents, state.index_as_of) = (index.clone(), Some(as_of));
            state.lost_pieces.iter().for_each(|piece| state.extents.remove(piece));
            for extent in &state.unindexed_extents {
                state.extents.add(*extent);
            }
        });
    }

    fn update_state(&self, change: impl Fn(&mut PieceState)) {
        self.state.rcu(|state| {
            let mut state = PieceState::clone(state);
            change(&mut state);
            let PieceState { in_flight_responses: shared, uploading_ranges: pending, .. } = &mut state;
            shared.retain(|body| !body.is_finished_and_uploaded(pending));
            state
        });
        self.state_changed.notify_waiters();
    }
}

/// Marks a byte range of an object as being uploaded, so that concurrent responses do not upload the same
/// bytes. Dropping it releases the range.
#[derive(Debug)]
pub(super) struct UploadReservation {
    piece_tracker: Arc<PieceTracker>,
    range: Range<u64>,
}

impl Drop for UploadReservation {
    fn drop(&mut self) {
        self.piece_tracker.update_state(|state| {
            if let Some(position) = state.uploading_ranges.iter().position(|pending| *pending == self.range) {
                state.uploading_ranges.swap_remove(position);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::bucket::index::fuzzing::sample_index;

    fn extent(start: u64, piece: u8) -> Extent {
        Extent { start, length: 10, piece: [piece; 16] }
    }

    #[test]
    fn claimed_and_stored_ranges_are_not_missing() {
        let object = CachedObject::new(CacheKey([1; 32]), sample_index().version);
        let claim = object.piece_tracker.reserve_range_for_upload(0..10);
        assert_eq!(
            (object.is_stored(0..10), object.piece_tracker.missing_range(0..20)),
            (false, Some(10..20))
        );
        object.piece_tracker.record_stored_piece(extent(0, 1));
        drop(claim);
        assert!(object.is_stored(0..10) && !object.piece_tracker.is_index_up_to_date());
        assert_eq!(object.piece_tracker.missing_range(0..10), None);
    }

    #[test]
    fn incomplete_upload_counts_only_for_reads_that_follow_its_download() {
        for (received, is_finished, read_end, expected) in [
            (15, false, 12, false),
            (15, false, 15, false),
            (15, false, 16, true),
            (15, true, 16, false),
            (20, false, 12, true),
            (20, true, 20, true),
        ] {
            let object = CachedObject::new(CacheKey([1; 32]), sample_index().version);
            object.piece_tracker.record_stored_piece(extent(0, 1));
            let _claim = object.piece_tracker.reserve_range_for_upload(10..20);
            let download = Arc::new(InFlightResponse::new(0..30));
            object.piece_tracker.add_in_flight_response(&download);
            download.skip_unbuffered_bytes(received);
            if is_finished {
                download.finish();
            }
            let actual = object.can_serve_without_origin(0..read_end);
            assert_eq!(
                actual, expected,
                "received {received}, finished: {is_finished}, read up to {read_end}"
            );
        }
    }

    #[test]
    fn remote_pieces_merge_with_unsaved_ones() {
        let object = CachedObject::new(CacheKey([1; 32]), sample_index().version);
        object.piece_tracker.record_stored_piece(extent(0, 1));
        let saved = object.piece_tracker.unsaved_changes();
        object.piece_tracker.record_stored_piece(extent(10, 2));
        let remote: Extents = [extent(0, 1), extent(20, 3)].into_iter().collect();
        object.piece_tracker.sync_with_index(&remote, &saved, Instant::now());
        assert!(object.is_stored(0..30));
        assert_eq!(object.piece_tracker.unsaved_changes().added_extents, [extent(10, 2)]);
        object.clear_indexed_pieces(Instant::now());
        assert!(object.is_stored(10..20) && !object.is_stored(0..10) && !object.is_stored(20..30));
    }

    #[test]
    fn lookup_does_not_undo_a_later_index_write() {
        let new_object = || CachedObject::new(CacheKey([1; 32]), sample_index().version);
        let (object, without_piece) = (new_object(), new_object());
        let [before, written_at, after] =
            [0, 1, 2].map(|seconds| Instant::now() + Duration::from_secs(seconds));
        object.piece_tracker.record_stored_piece(extent(0, 1));
        let saved = object.piece_tracker.unsaved_changes();
        object.piece_tracker.sync_with_index(&[extent(0, 1)].into_iter().collect(), &saved, written_at);
        object.clear_indexed_pieces(before);
        object.merge_lookup(&without_piece, before);
        assert!(object.is_stored(0..10));
        object.clear_indexed_pieces(after);
        assert!(object.is_empty());
    }

    #[test]
    fn stale_index_does_not_restore_lost_piece() {
        let object = CachedObject::new(CacheKey([1; 32]), sample_index().version);
        let indexed: Extents = [extent(0, 1)].into_iter().collect();
        object.piece_tracker.sync_with_index(&indexed, &IndexUpdate::default(), Instant::now());
        object.piece_tracker.record_lost_piece([1; 16]);
        object.piece_tracker.sync_with_index(&indexed, &IndexUpdate::default(), Instant::now());
        assert!(!object.is_stored(0..10));
        let saved = object.piece_tracker.unsaved_changes();
        object.piece_tracker.sync_with_index(&Extents::default(), &saved, Instant::now());
        assert!(object.piece_tracker.is_index_up_to_date());
    }
}
