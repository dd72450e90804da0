//! Copies a response body into memory as it streams, so that concurrent requests for the same object can read
//! it.

use std::{
    mem,
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::{Bytes, BytesMut};

use super::{
    fills::FillContext,
    object::{CachedObject, PieceTracker},
    shared_body::{BackingBlock, InFlightResponse},
};

/// Writes the bytes of an [`InFlightResponse`] as they arrive, so that concurrent requests can read them.
/// Dropping the writer ends the response.
pub(super) struct InFlightResponseWriter {
    context: Arc<FillContext>,
    piece_tracker: Arc<PieceTracker>,
    response: Arc<InFlightResponse>,
    /// The unused part of the current block.
    unused_block_space: BytesMut,
    backing_block: Option<Arc<BackingBlock>>,
}

impl InFlightResponseWriter {
    pub(super) fn new(context: &Arc<FillContext>, object: &CachedObject, range: Range<u64>) -> Self {
        let body = Arc::new(InFlightResponse::new(range));
        context.register_in_flight_response(&body);
        object.piece_tracker.add_in_flight_response(&body);
        Self {
            context: Arc::clone(context),
            piece_tracker: Arc::clone(&object.piece_tracker),
            response: body,
            unused_block_space: BytesMut::new(),
            backing_block: None,
        }
    }

    /// Returns `true` if other requests are reading this response, or if it is still early enough for one to
    /// start.
    pub(super) fn has_or_accepts_readers(&self) -> bool {
        self.response.has_or_accepts_readers()
    }

    /// Appends the next bytes of the body, or skips them if no memory is available.
    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        let is_active = self.has_or_accepts_readers();
        while is_active
            && !bytes.is_empty()
            && let Some(backing) = self.writable_block()
        {
            let (part, rest) = bytes.split_at(bytes.len().min(self.unused_block_space.capacity()));
            self.unused_block_space.extend_from_slice(part);
            self.response.append(self.unused_block_space.split().freeze(), backing);
            bytes = rest;
        }
        if !bytes.is_empty() {
            self.finish_block();
            self.response.skip_unbuffered_bytes(bytes.len());
        }
    }

    /// Returns a block with spare capacity, acquiring a new one if necessary.
    fn writable_block(&mut self) -> Option<Arc<BackingBlock>> {
        if self.unused_block_space.capacity() == 0 {
            self.finish_block();
            let take = || self.context.pool.try_acquire();
            // If the pool is empty, free this response's oldest block and try again. That can still fail,
            // because an upload may take the freed block first.
            let mut block = take().or_else(|| self.response.release_oldest_block().then(take).flatten())?;
            self.unused_block_space = Bytes::from(mem::take(&mut block.bytes)).into();
            self.backing_block = Some(Arc::new(BackingBlock { block, reclaim_handle: OnceLock::new() }));
        }
        self.backing_block.clone()
    }

    /// Stops writing to the current block.
    fn finish_block(&mut self) {
        let allocation = mem::take(&mut self.unused_block_space);
        if let Some(memory) = self.backing_block.take() {
            let _ = memory.reclaim_handle.set(allocation);
        }
    }

    /// Records that the client whose request fetched this response has paused reading, so no new bytes will
    /// arrive for now.
    pub(super) fn mark_client_stalled(&self) {
        self.response.mark_client_stalled();
    }
}

impl Drop for InFlightResponseWriter {
    fn drop(&mut self) {
        self.finish_block();
        self.response.finish();
        self.piece_tracker.remove_finished_responses();
    }
}
