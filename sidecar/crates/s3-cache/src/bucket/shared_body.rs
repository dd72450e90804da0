//! Request coalescing: lets concurrent requests for the same object share one response from the origin.
//!
//! The last 4 MiB of the body stay in memory, unless uploads need the space. The client whose request fetched
//! the response sets the pace and never waits for the other requests. If it reads too slowly, the other
//! requests stop waiting for it.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use bytes::{Bytes, BytesMut};
use tokio::{sync::watch, time::timeout};

use super::blocks::PooledBlock;
use crate::{Result, StoreError};

/// How many of a response's most recent bytes are kept in memory, so that concurrent requests for the same
/// object can read them. The first bytes of every response are buffered even if no such request exists yet.
const MAX_BUFFERED_BYTES: u64 = 4 << 20;

/// A response from the origin that is being sent to one client, and that concurrent requests for the same
/// object can read too. After it ends, its last bytes stay readable until they have been uploaded to the
/// store.
#[derive(Debug)]
pub(super) struct InFlightResponse {
    /// The range of the object that the body covers.
    range: Range<u64>,
    buffer: watch::Sender<ResponseBuffer>,
}

/// An in-memory buffer that holds the most recently received bytes of a response body.
#[derive(Debug)]
struct ResponseBuffer {
    chunks: VecDeque<BufferedChunk>,
    /// Object offset of the next byte to arrive.
    next_offset: u64,
    state: InFlightResponseState,
    /// Total duration of the completed pauses during which the client that fetched this response was not
    /// reading.
    past_stall_time: Duration,
    client_stalled_since: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InFlightResponseState {
    Streaming,
    /// Another request timed out waiting for bytes of this response, so it is no longer shared with new
    /// requests.
    TooSlowToShare,
    Finished,
}

#[derive(Debug)]
struct BufferedChunk {
    start_offset: u64,
    bytes: Bytes,
    backing_block: Arc<BackingBlock>,
}

/// A pooled buffer that holds the bytes of one or more [`BufferedChunk`]s. It returns to the pool when the
/// last of those chunks is dropped.
#[derive(Debug)]
pub(super) struct BackingBlock {
    pub(super) block: PooledBlock,
    /// Used to get the block's memory back when the block is dropped. Set once nothing more is written to the
    /// block.
    pub(super) reclaim_handle: OnceLock<BytesMut>,
}

impl Drop for BackingBlock {
    fn drop(&mut self) {
        // Recover the memory for the pool. If a reader still holds part of it, the reader keeps the original
        // allocation.
        self.block.bytes = self.reclaim_handle.take().map(Vec::from).unwrap_or_default();
    }
}

impl BufferedChunk {
    fn end_offset(&self) -> u64 {
        self.start_offset + self.bytes.len() as u64
    }
}

impl ResponseBuffer {
    fn start_offset(&self) -> u64 {
        self.chunks.front().map_or(self.next_offset, |chunk| chunk.start_offset)
    }

    fn bytes_from(&self, offset: u64) -> Option<Bytes> {
        let position = self.chunks.partition_point(|chunk| chunk.end_offset() <= offset);
        let chunk = self.chunks.get(position).filter(|chunk| chunk.start_offset <= offset)?;
        // The offset is within the chunk, so the cast cannot truncate.
        Some(chunk.bytes.slice((offset - chunk.start_offset) as usize..))
    }

    fn total_stall_time(&self) -> Duration {
        self.past_stall_time + self.client_stalled_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn end_client_stall(&mut self) {
        (self.past_stall_time, self.client_stalled_since) = (self.total_stall_time(), None);
    }

    /// Frees the oldest block of buffered response data. Returns `false` if nothing is buffered.
    fn release_oldest_block(&mut self) -> bool {
        let Some(oldest) = self.chunks.pop_front() else { return false };
        while self
            .chunks
            .pop_front_if(|chunk| Arc::ptr_eq(&chunk.backing_block, &oldest.backing_block))
            .is_some()
        {}
        true
    }
}

impl InFlightResponse {
    pub(super) fn new(range: Range<u64>) -> Self {
        let window = ResponseBuffer {
            chunks: VecDeque::new(),
            next_offset: range.start,
            state: InFlightResponseState::Streaming,
            past_stall_time: Duration::ZERO,
            client_stalled_since: None,
        };
        Self { range, buffer: watch::Sender::new(window) }
    }

    /// Returns `true` if other requests are reading this response, or if it is still early enough for one to
    /// start.
    pub(super) fn has_or_accepts_readers(&self) -> bool {
        let window = self.buffer.borrow();
        let is_joinable = window.next_offset - self.range.start < MAX_BUFFERED_BYTES
            && window.state == InFlightResponseState::Streaming;
        is_joinable || self.buffer.receiver_count() > 0
    }

    /// Appends the next bytes of the response. `backing` is the pooled buffer that contains them.
    pub(super) fn append(&self, bytes: Bytes, backing: Arc<BackingBlock>) {
        self.buffer.send_modify(|window| {
            let start = window.next_offset;
            window.next_offset += bytes.len() as u64;
            window.chunks.push_back(BufferedChunk { start_offset: start, bytes, backing_block: backing });
            let oldest = window.next_offset.saturating_sub(MAX_BUFFERED_BYTES);
            while window.chunks.pop_front_if(|chunk| chunk.end_offset() <= oldest).is_some() {}
            window.end_client_stall();
        });
    }

    /// Skips `count` bytes of the body that could not be buffered, and drops everything buffered before them.
    pub(super) fn skip_unbuffered_bytes(&self, count: usize) {
        self.buffer.send_modify(|window| {
            window.next_offset += count as u64;
            window.chunks.clear();
            window.end_client_stall();
        });
    }

    /// Records that the client whose request fetched this response has paused reading, so no new bytes will
    /// arrive for now.
    pub(super) fn mark_client_stalled(&self) {
        self.buffer.send_if_modified(|window| {
            window.client_stalled_since.get_or_insert_with(Instant::now);
            false
        });
    }

    /// Marks the end of the body.
    pub(super) fn finish(&self) {
        self.buffer.send_modify(|window| window.state = InFlightResponseState::Finished);
    }

    /// Returns the object offset up to which this response can serve a read that starts at `offset`, or
    /// `None` if it cannot serve the read. `offset` may be up to `lookahead` bytes ahead of the bytes
    /// received so far.
    pub(super) fn readable_end_offset(&self, offset: u64, lookahead: u64) -> Option<u64> {
        let window = self.buffer.borrow();
        let end = match window.state {
            InFlightResponseState::Streaming => self.range.end,
            InFlightResponseState::Finished => window.next_offset,
            InFlightResponseState::TooSlowToShare => return None,
        };
        (window.start_offset() <= offset && offset <= window.next_offset + lookahead && offset < end)
            .then_some(end)
    }

    /// Returns `true` if `upload` still lacks bytes of this response that a read up to `read_end` should not wait
    /// for, because it does not need them or because they may never arrive.
    pub(super) fn holds_up(&self, upload: &Range<u64>, read_end: u64) -> bool {
        let window = self.buffer.borrow();
        let covers_upload = self.range.start <= upload.start && upload.end <= self.range.end;
        let is_followed = window.state == InFlightResponseState::Streaming && window.next_offset < read_end;
        covers_upload && upload.contains(&window.next_offset) && !is_followed
    }

    pub(super) fn overlaps(&self, other: &Range<u64>) -> bool {
        other.start < self.range.end && self.range.start < other.end
    }

    pub(super) fn is_finished(&self) -> bool {
        self.buffer.borrow().state == InFlightResponseState::Finished
    }

    /// Returns `true` if the response has ended and none of its bytes are still being uploaded to the store.
    pub(super) fn is_finished_and_uploaded(&self, uploading_ranges: &[Range<u64>]) -> bool {
        self.is_finished() && !uploading_ranges.iter().any(|uploading_ranges| self.overlaps(uploading_ranges))
    }

    /// Frees the oldest block of buffered response data. Returns `false` if nothing is buffered.
    pub(super) fn release_oldest_block(&self) -> bool {
        let mut released = false;
        self.buffer.send_if_modified(|window| {
            released = window.release_oldest_block();
            false
        });
        released
    }

    /// Returns a reader through which another request can read this response. Incoming bytes are buffered for
    /// as long as any reader exists.
    pub(super) fn subscribe(self: &Arc<Self>) -> InFlightResponseReader {
        InFlightResponseReader { buffer: self.buffer.subscribe(), response: Arc::clone(self) }
    }
}

/// Reads a response body that is being sent to another client.
pub(super) struct InFlightResponseReader {
    buffer: watch::Receiver<ResponseBuffer>,
    response: Arc<InFlightResponse>,
}

/// Limits the total time that a read spends waiting for data. Two kinds of wait count: for an upload to
/// finish, and for the slow client of a response that the read shares. Waiting for the origin does not count.
pub(super) struct ReadWaitBudget {
    pub(super) remaining: Duration,
    /// Maximum duration of any single wait for data, including a wait for the origin.
    pub(super) max_wait: Duration,
}

impl InFlightResponseReader {
    /// Waits for the bytes at `offset`. Returns `None` if they are no longer in memory or will not arrive.
    pub(super) async fn read_at(
        &mut self,
        offset: u64,
        budget: &mut ReadWaitBudget,
    ) -> Result<Option<Bytes>> {
        let since = Instant::now();
        loop {
            let stalled_before = {
                let window = self.buffer.borrow_and_update();
                let bytes = window.bytes_from(offset);
                if bytes.is_some()
                    || offset != window.next_offset
                    || window.state != InFlightResponseState::Streaming
                {
                    return Ok(bytes);
                }
                window.total_stall_time()
            };
            let limit = budget.max_wait.saturating_sub(since.elapsed()).min(budget.remaining);
            let changed = timeout(limit, self.buffer.changed()).await;
            let waited = self.buffer.borrow().total_stall_time().saturating_sub(stalled_before);
            budget.remaining = budget.remaining.saturating_sub(waited);
            if changed.is_err() && (budget.remaining.is_zero() || since.elapsed() >= budget.max_wait) {
                // The wait timed out. Stop sharing this response, so that later requests do not time out on
                // it too.
                self.response.buffer.send_if_modified(|window| {
                    let is_slow = window.state == InFlightResponseState::Streaming;
                    if is_slow {
                        window.state = InFlightResponseState::TooSlowToShare;
                    }
                    is_slow
                });
                return Err(StoreError::TimedOut(budget.max_wait));
            }
        }
    }
}
