//! A cache fill: writes a response to the store as it streams, in pieces of about 4 MiB. The client never
//! waits for the store. If the store is too slow, a piece is skipped, and stored when the next client reads
//! it.

use std::{ops::Range, sync::Arc};

use tokio::{sync::Semaphore, time::Instant};

use super::{
    PendingLookup,
    extents::PIECE_SIZE,
    fills::FillContext,
    object::{CachedObject, IndexFull},
    shared_writer::InFlightResponseWriter,
    upload::{MAX_QUEUED_BLOCKS, PieceUpload},
};
use crate::metrics::AbandonReason;

/// Minimum size of the first and last stored piece of a response. Anything shorter is merged into the
/// adjacent piece.
const MIN_PIECE_SIZE: u64 = 256 << 10;

/// A response being written to the store. Dropping it keeps the completed pieces and discards the current
/// one.
pub struct Fill {
    context: Arc<FillContext>,
    object: Arc<CachedObject>,
    started_at: Instant,
    /// Object offset of the next byte to arrive.
    next_offset: u64,
    /// Object offset at which the response ends.
    end_offset: u64,
    /// The byte range of the object to upload next. It never extends past the next piece boundary.
    next_upload_range: Range<u64>,
    next_piece_boundary: u64,
    upload: Option<PieceUpload>,
    upload_queue_permits: Arc<Semaphore>,
    pending_lookup: Option<PendingLookup>,
    /// Shares the response with concurrent requests for the same object. `None` once no request is reading it
    /// and it is too late for new ones to start.
    in_flight_writer: Option<InFlightResponseWriter>,
}

impl Fill {
    /// Starts a fill for `range` of an object. Returns `None` if nothing is missing or the store is down.
    pub(super) fn start(
        context: &Arc<FillContext>,
        object: &Arc<CachedObject>,
        range: Range<u64>,
        lookup: Option<PendingLookup>,
    ) -> Option<Self> {
        let store = &context.store;
        // A store that hangs only opens the circuit breaker for reads, so check that one as well as the one
        // for writes.
        if !store.write_breaker.is_closed() || !store.read_breaker.is_closed() {
            store.stats.record_abandoned_fill(AbandonReason::StoreDown);
            return None;
        }
        let mut fill = Self {
            context: Arc::clone(context),
            object: Arc::clone(object),
            started_at: Instant::now(),
            next_offset: range.start,
            end_offset: range.end,
            next_upload_range: 0..0,
            next_piece_boundary: 0,
            upload: None,
            upload_queue_permits: Arc::new(Semaphore::new(MAX_QUEUED_BLOCKS)),
            pending_lookup: lookup,
            in_flight_writer: None,
        };
        fill.plan_next_piece();
        if !fill.needs_more_bytes() {
            return None;
        }
        fill.maybe_start_piece();
        fill.in_flight_writer = Some(InFlightResponseWriter::new(context, object, range));
        Some(fill)
    }

    /// Returns `true` if the rest of the response is still needed, either for the store or for concurrent
    /// requests.
    pub fn needs_more_bytes(&self) -> bool {
        self.in_flight_writer.is_some() || self.has_more_to_store()
    }

    fn has_more_to_store(&self) -> bool {
        self.upload.is_some()
            || !self.next_upload_range.is_empty()
            || self.next_piece_boundary < self.end_offset
    }

    /// Returns `true` if a piece is being uploaded.
    pub fn is_uploading_piece(&self) -> bool {
        self.upload.is_some()
    }

    /// Returns `true` if a piece is being uploaded, or will be once the bytes before it have passed.
    pub fn will_store_piece(&self) -> bool {
        self.is_uploading_piece() || !self.next_upload_range.is_empty()
    }

    /// Copies the next bytes of the response for upload to the store. Never blocks.
    pub fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && self.next_offset < self.end_offset {
            if let Some((block, max_len)) = self.write_buffer() {
                let (part, rest) = bytes.split_at(bytes.len().min(max_len));
                block.extend_from_slice(part);
                self.commit_written_bytes(part.len());
                bytes = rest;
                continue;
            }
            let stop = if self.next_offset < self.next_upload_range.start {
                self.next_upload_range.start
            } else {
                self.next_piece_boundary
            };
            let max_len = usize::try_from(stop - self.next_offset).unwrap_or(usize::MAX);
            let (part, rest) = bytes.split_at(bytes.len().min(max_len));
            if let Some(writer) = &mut self.in_flight_writer {
                writer.push(part);
            }
            self.advance(part.len());
            bytes = rest;
        }
    }

    /// Returns the upload buffer and the maximum number of response bytes that the caller may append to it.
    /// Returns `None` if the next bytes are not being stored. After appending, call
    /// [`Fill::commit_written_bytes`].
    pub fn write_buffer(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        self.maybe_start_piece();
        let reserved = self.upload.as_mut()?.reserve_block();
        if reserved.is_err() || self.upload.as_ref().is_some_and(PieceUpload::has_failed) {
            self.upload = None;
            self.skip_piece(reserved.err());
        }
        self.upload.as_mut()?.write_buffer()
    }

    /// Records that `count` bytes were appended to the write buffer.
    pub fn commit_written_bytes(&mut self, count: usize) {
        if let Some(upload) = &mut self.upload {
            if let Some(writer) = &mut self.in_flight_writer {
                writer.push(upload.last_bytes(count));
            }
            upload.commit_written_bytes(count);
        }
        self.advance(count);
    }

    /// Advances past `count` bytes, whether or not they were stored.
    fn advance(&mut self, count: usize) {
        self.next_offset += count as u64;
        if self.next_offset == self.next_upload_range.end && self.upload.take().is_some() {
            self.skip_piece(None);
        }
        if self.next_offset == self.next_piece_boundary {
            self.plan_next_piece();
        }
        if self.next_offset == self.end_offset || !self.has_more_to_store() {
            self.in_flight_writer
                .take_if(|writer| self.next_offset == self.end_offset || !writer.has_or_accepts_readers());
        }
    }

    /// Records that the body is stalled because the client is not reading.
    pub fn mark_client_stalled(&mut self) {
        self.in_flight_writer.iter().for_each(InFlightResponseWriter::mark_client_stalled);
    }

    /// Starts an upload if a piece begins at the current offset.
    fn maybe_start_piece(&mut self) {
        if self.upload.is_some()
            || self.next_upload_range.is_empty()
            || self.next_offset != self.next_upload_range.start
        {
            return;
        }
        // Pieces are far shorter than 4 GiB.
        let span = (
            self.next_upload_range.start,
            (self.next_upload_range.end - self.next_upload_range.start) as u32,
        );
        match PieceUpload::start(
            &self.context,
            &self.object,
            span,
            &self.upload_queue_permits,
            (self.started_at, self.pending_lookup.clone()),
        ) {
            Ok(upload) => self.upload = Some(upload),
            Err(reason) => self.skip_piece(Some(reason)),
        }
    }

    /// Skips storing the bytes from here to the next piece boundary.
    fn skip_piece(&mut self, reason: Option<AbandonReason>) {
        self.next_upload_range = self.next_piece_boundary..self.next_piece_boundary;
        if let Some(reason) = reason {
            self.context.store.stats.record_abandoned_fill(reason);
        }
    }

    /// Finds the next range of the response that the store is missing.
    fn plan_next_piece(&mut self) {
        let mut from = self.next_offset;
        while from < self.end_offset {
            let boundary = next_piece_boundary(from, self.end_offset);
            match self.object.next_piece(from..boundary) {
                Ok(Some(missing)) => {
                    (self.next_upload_range, self.next_piece_boundary) = (missing, boundary);
                    return;
                }
                Ok(None) => {}
                Err(IndexFull) => self.context.store.record_full_index(),
            }
            from = boundary;
        }
        (self.next_upload_range, self.next_piece_boundary) =
            (self.end_offset..self.end_offset, self.end_offset);
    }
}

impl Drop for Fill {
    fn drop(&mut self) {
        if self.upload.as_ref().is_some_and(|upload| !upload.has_failed()) {
            self.context.store.stats.record_abandoned_fill(AbandonReason::IncompleteBody);
        }
    }
}

/// Returns the end offset of the piece that starts at `from`.
fn next_piece_boundary(from: u64, end: u64) -> u64 {
    let boundary = ((from + MIN_PIECE_SIZE) / PIECE_SIZE + 1) * PIECE_SIZE;
    if boundary + MIN_PIECE_SIZE > end { end } else { boundary }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_aligned_and_never_short() {
        let boundaries = |range: Range<u64>| {
            let next = |from: &u64| (*from < range.end).then(|| next_piece_boundary(*from, range.end));
            std::iter::successors(Some(range.start), next).skip(1).collect::<Vec<_>>()
        };
        assert_eq!(boundaries(0..10), [10]);
        assert_eq!(boundaries(0..2 * PIECE_SIZE), [PIECE_SIZE, 2 * PIECE_SIZE]);
        assert_eq!(boundaries(0..PIECE_SIZE + MIN_PIECE_SIZE - 1), [PIECE_SIZE + MIN_PIECE_SIZE - 1]);
        assert_eq!(boundaries(0..PIECE_SIZE + MIN_PIECE_SIZE), [PIECE_SIZE, PIECE_SIZE + MIN_PIECE_SIZE]);
        assert_eq!(boundaries(PIECE_SIZE - 1..3 * PIECE_SIZE), [2 * PIECE_SIZE, 3 * PIECE_SIZE]);
        assert_eq!(boundaries(PIECE_SIZE - MIN_PIECE_SIZE..2 * PIECE_SIZE), [2 * PIECE_SIZE]);
        assert_eq!(boundaries(PIECE_SIZE - MIN_PIECE_SIZE - 1..2 * PIECE_SIZE), [PIECE_SIZE, 2 * PIECE_SIZE]);
    }
}
