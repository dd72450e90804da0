//! State shared by all responses that a cache is storing: the store and the buffer memory.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{
    blocks::BlockPool, format::BLOCK_SIZE, index_writer::IndexWriter, shared_body::InFlightResponse,
    store::CacheStore,
};

pub(super) struct FillContext {
    pub(super) store: Arc<CacheStore>,
    pub(super) index_writer: Arc<IndexWriter>,
    pub(super) pool: Arc<BlockPool>,
    /// Response bodies that are buffered for concurrent requests. Their memory is reclaimed when uploads need
    /// it.
    in_flight_responses: Mutex<Vec<Weak<InFlightResponse>>>,
}

impl FillContext {
    /// Creates a context with a memory budget of `bytes`. Five eighths of the budget go to the block pool;
    /// the rest is left for I/O buffers.
    pub(super) fn new(store: &Arc<CacheStore>, index_writer: &Arc<IndexWriter>, bytes: u64) -> Self {
        let blocks = usize::try_from(bytes / 8 * 5 / BLOCK_SIZE as u64).unwrap_or(usize::MAX);
        let store = Arc::clone(store);
        let index_writer = Arc::clone(index_writer);
        let blocks = Arc::new(BlockPool::new(blocks));
        Self { store, index_writer, pool: blocks, in_flight_responses: Mutex::default() }
    }

    /// Returns `true` if the pool has at least `blocks` free buffers. If it has too few, first frees buffers
    /// that only hold response data for concurrent requests.
    pub(super) fn ensure_free_blocks(&self, blocks: usize) -> bool {
        let has_capacity = || self.pool.has_capacity(blocks);
        if has_capacity() {
            return true;
        }
        let shared = self.in_flight_responses.lock();
        shared.iter().filter_map(Weak::upgrade).any(|body| {
            while !has_capacity() && body.release_oldest_block() {}
            has_capacity()
        })
    }

    pub(super) fn register_in_flight_response(&self, body: &Arc<InFlightResponse>) {
        let mut shared = self.in_flight_responses.lock();
        shared.retain(|body| body.strong_count() > 0);
        shared.push(Arc::downgrade(body));
    }
}
