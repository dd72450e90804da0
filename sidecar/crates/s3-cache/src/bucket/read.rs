//! Reads and decrypts an object from the store, piece by piece. Only verified bytes are returned. Bytes that
//! are being sent to another client at the same time are copied from memory instead.

use std::{
    ops::Range,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    access_log::RecentReadLog,
    client::{Bucket, Download as Stored},
    evictions::{Eviction, EvictionQueue},
    extents::PieceSlice,
    format::{AeadContext, blocks_in_range, encrypted_range},
    object::{CachedObject, ReadSource},
    shared_body::{InFlightResponse, ReadWaitBudget},
    store::CacheStore,
};
use crate::{Result, StoreError};

/// Maximum number of blocks that are queued for one client. The block being downloaded and the block being
/// sent are not counted.
const READ_AHEAD_BLOCKS: usize = 2;
/// At least this many concurrent reads are allowed, regardless of the memory budget. Each uses at most 1 MiB.
const MIN_CONCURRENT_READ_LIMIT: usize = 64;
/// The limit on concurrent reads is the `fillMemory` setting divided by this number of bytes.
const MEMORY_BUDGET_PER_CONCURRENT_READ: u64 = 512 << 10;
/// Limit on read-ahead blocks across all clients (8 MiB).
const MAX_TOTAL_READ_AHEAD_BLOCKS: usize = 32;

/// Bounds the memory used by all reads of a cache.
#[derive(Debug)]
pub(super) struct ReadLimits {
    read_permits: Arc<Semaphore>,
    read_ahead_permits: Arc<Semaphore>,
    /// Set if the last attempt to start a read timed out, which means that slow clients have used up the
    /// limit on concurrent reads.
    last_acquire_timed_out: AtomicBool,
}

/// Permission to read one body.
pub(super) struct ReadPermit {
    _permit: OwnedSemaphorePermit,
    read_ahead_permits: Arc<Semaphore>,
}

impl ReadLimits {
    /// Derives the limits from the `fillMemory` setting, in bytes.
    pub(super) fn new(fill_memory: u64) -> Self {
        let max_reads =
            usize::try_from(fill_memory / MEMORY_BUDGET_PER_CONCURRENT_READ).unwrap_or(usize::MAX);
        Self {
            read_permits: Arc::new(Semaphore::new(
                max_reads.clamp(MIN_CONCURRENT_READ_LIMIT, Semaphore::MAX_PERMITS),
            )),
            read_ahead_permits: Arc::new(Semaphore::new(MAX_TOTAL_READ_AHEAD_BLOCKS)),
            last_acquire_timed_out: AtomicBool::new(false),
        }
    }

    /// Returns `true` if another read can start now, or probably can after a short wait.
    pub(super) fn has_capacity(&self) -> bool {
        self.read_permits.available_permits() > 0 || !self.last_acquire_timed_out.load(Relaxed)
    }

    /// Acquires a permit for one concurrent read. Returns `None` if none becomes available within
    /// `queue_timeout`.
    async fn acquire(&self, queue_timeout: Duration) -> Option<ReadPermit> {
        let permit = timeout(queue_timeout, Arc::clone(&self.read_permits).acquire_owned()).await;
        self.last_acquire_timed_out.store(permit.is_err(), Relaxed);
        Some(ReadPermit {
            _permit: permit.ok()?.ok()?,
            read_ahead_permits: Arc::clone(&self.read_ahead_permits),
        })
    }
}

/// A read in progress. Dropping it aborts the background task.
pub struct CacheRead {
    receiver: mpsc::Receiver<BlockResult>,
    first_block: Option<Bytes>,
    eof: bool,
    _task: AbortOnDropHandle<()>,
}

/// The next block, or `None` at the end of the range.
type BlockResult = Result<Option<DecryptedBlock>>;

struct DecryptedBlock {
    bytes: Bytes,
    /// Set if the block was downloaded before the client needed it. Counts the block against the read-ahead
    /// limit.
    _read_ahead_permit: Option<OwnedSemaphorePermit>,
}

impl CacheRead {
    /// Waits until the first block has been received and verified.
    pub async fn wait_for_first_block(&mut self) -> Result<()> {
        if self.first_block.is_none() {
            let first = self.receiver.recv().await.unwrap_or(Err(StoreError::Closed))?;
            self.first_block = Some(first.map(|block| block.bytes).unwrap_or_default());
        }
        Ok(())
    }

    /// Polls for the next verified bytes of the requested range, in order. Returns `None` only after the
    /// entire range has been delivered.
    pub fn poll_block(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes>>> {
        if let Some(first) = self.first_block.take().filter(|first| !first.is_empty()) {
            return Poll::Ready(Some(Ok(first)));
        }
        if self.eof {
            return Poll::Ready(None);
        }
        self.receiver.poll_recv(cx).map(|result| match result.unwrap_or(Err(StoreError::Closed)) {
            Ok(None) => {
                self.eof = true;
                None
            }
            result => result.map(|block| block.map(|block| block.bytes)).transpose(),
        })
    }

    /// Starts the read in a background task. If the limit on concurrent reads is reached, the task waits up
    /// to `queue_timeout` for its turn.
    pub(super) fn start(
        handle: &Handle,
        reader: ObjectReader,
        range: Range<u64>,
        queue_timeout: Duration,
    ) -> Self {
        let (sender, receiver) = mpsc::channel(READ_AHEAD_BLOCKS);
        let is_store_up = reader.store.read_breaker.is_closed();
        let task = handle.spawn(async move {
            let permit = if is_store_up { reader.limits.acquire(queue_timeout).await } else { None };
            let result = match permit {
                Some(permit) => Arc::new(reader).run(range, &permit, &sender).await,
                None => Err(StoreError::Down),
            };
            // Sending fails only if the read has been dropped.
            let _ = sender.send(result.map(|()| None)).await;
        });
        Self { receiver, first_block: None, eof: false, _task: AbortOnDropHandle::new(task) }
    }
}

impl ReadPermit {
    /// Waits until the next block may be downloaded. Returns `None` if the client is already waiting for that
    /// block, and otherwise a permit to read it ahead.
    async fn acquire_read_ahead_permit(
        &self,
        sender: &mpsc::Sender<BlockResult>,
    ) -> Option<OwnedSemaphorePermit> {
        tokio::select! {
            biased;
            // The client has consumed all queued blocks, so the next block is not read-ahead and needs no
            // permit.
            _ = sender.reserve_many(READ_AHEAD_BLOCKS) => None,
            ahead = Arc::clone(&self.read_ahead_permits).acquire_owned() => ahead.ok(),
        }
    }
}

/// The state of a task that reads one object.
pub(super) struct ObjectReader {
    pub(super) store: Arc<CacheStore>,
    pub(super) evictions: EvictionQueue,
    pub(super) recent_reads: Arc<RecentReadLog>,
    pub(super) object: Arc<CachedObject>,
    pub(super) limits: Arc<ReadLimits>,
}

impl ObjectReader {
    async fn run(
        self: Arc<Self>,
        range: Range<u64>,
        permit: &ReadPermit,
        sender: &mpsc::Sender<BlockResult>,
    ) -> Result<()> {
        let _subscribers = self.object.subscribe_to_in_flight_responses(&range);
        let max_wait = self.store.first_byte_timeout();
        let mut offset = range.start;
        let mut budget = ReadWaitBudget { remaining: max_wait, max_wait };
        while offset < range.end {
            let mut changed = pin!(self.object.piece_tracker.state_changed.notified());
            // Subscribe to state changes before checking where the next bytes are available, so that no
            // change is missed.
            changed.as_mut().enable();
            offset = match self.object.read_source(offset..range.end).ok_or(StoreError::Missing)? {
                ReadSource::InFlightResponse(body) => {
                    self.read_in_flight_response(&body, offset..range.end, &mut budget, (permit, sender))
                        .await?
                }
                ReadSource::Store(parts) => self.read_from_store(parts, permit, sender).await?,
                ReadSource::PendingUpload => {
                    let started_at = Instant::now();
                    let waited = timeout(budget.remaining, changed).await;
                    waited.map_err(|_| StoreError::TimedOut(max_wait))?;
                    budget.remaining = budget.remaining.saturating_sub(started_at.elapsed());
                    offset
                }
            };
        }
        Ok(())
    }

    /// Reads bytes from a response that is being sent to another client, and sends them to `sender`. Returns
    /// the object offset of the first byte that the response could not supply.
    async fn read_in_flight_response(
        &self,
        body: &Arc<InFlightResponse>,
        range: Range<u64>,
        budget: &mut ReadWaitBudget,
        (permit, sender): (&ReadPermit, &mpsc::Sender<BlockResult>),
    ) -> Result<u64> {
        let mut subscriber = body.subscribe();
        let mut offset = range.start;
        while offset < range.end {
            let _read_ahead_permit = permit.acquire_read_ahead_permit(sender).await;
            let Some(mut bytes) = subscriber.read_at(offset, budget).await? else { break };
            bytes.truncate(usize::try_from(range.end - offset).unwrap_or(usize::MAX));
            offset += bytes.len() as u64;
            self.store.stats.record_coalesced_bytes(bytes.len() as u64);
            sender
                .send(Ok(Some(DecryptedBlock { bytes, _read_ahead_permit })))
                .await
                .map_err(|_| StoreError::Closed)?;
        }
        Ok(offset)
    }

    /// Reads `slices` from the store and sends the decrypted bytes to `sender`. Returns the object offset
    /// after the last byte sent.
    async fn read_from_store(
        self: &Arc<Self>,
        slices: Vec<PieceSlice>,
        permit: &ReadPermit,
        sender: &mpsc::Sender<BlockResult>,
    ) -> Result<u64> {
        let bucket = Arc::clone(&self.store.bucket());
        let end = slices.last().map_or(0, PieceSlice::end);
        let mut slices = slices.into_iter().peekable();
        self.recent_reads.record_read(self.object.key, self.object.written_at());
        let mut next = None::<AbortOnDropHandle<Result<Stored>>>;
        while let Some(slice) = slices.next() {
            let download = match next.take() {
                Some(prefetch) => prefetch.await.unwrap_or(Err(StoreError::Closed)),
                None => Arc::clone(self).fetch_slice(Arc::clone(&bucket), slice.clone()).await,
            };
            let mut download = download?;
            let cipher = AeadContext::for_piece(
                &bucket.encryption_key,
                self.object.key,
                self.object.version.id,
                &slice.extent,
            );
            let cipher = cipher.ok_or(StoreError::Corrupt)?;
            let blocks = blocks_in_range(slice.extent.length, slice.range_in_piece.clone());
            let half = blocks.len() / 2;
            for (count, block) in blocks.enumerate() {
                // Halfway through the current piece, start downloading the next one, provided that the client
                // is keeping up.
                if count == half
                    && sender.capacity() == READ_AHEAD_BLOCKS
                    && let Some(slice) = slices.peek()
                {
                    let prefetch = Arc::clone(self).fetch_slice(Arc::clone(&bucket), slice.clone());
                    next = Some(AbortOnDropHandle::new(tokio::spawn(prefetch)));
                }
                let ahead = permit.acquire_read_ahead_permit(sender).await;
                let ciphertext = download.read_up_to(block.encrypted_len).await;
                let ciphertext = ciphertext.inspect_err(|error| self.store.record_read_failure(error))?;
                let Some(plaintext) = cipher.decrypt(block.block_number, ciphertext) else {
                    self.object.piece_tracker.record_lost_piece(slice.extent.piece);
                    self.evictions.enqueue(Eviction::CorruptPiece(self.object.key, slice.extent.piece));
                    return Err(StoreError::Corrupt);
                };
                let bytes = Bytes::from(plaintext).slice(block.requested_range);
                self.store.stats.record_read(bytes.len() as u64);
                if sender.send(Ok(Some(DecryptedBlock { bytes, _read_ahead_permit: ahead }))).await.is_err() {
                    self.store.read_breaker.record_success();
                    return Err(StoreError::Closed);
                }
            }
            self.store.read_breaker.record_success();
        }
        Ok(end)
    }

    async fn fetch_slice(self: Arc<Self>, bucket: Arc<Bucket>, slice: PieceSlice) -> Result<Stored> {
        let PieceSlice { extent, range_in_piece: range } = slice;
        let is_entire_piece = range == (0..extent.length);
        let stored_range = (!is_entire_piece).then(|| encrypted_range(extent.length, &range));
        let name = bucket.piece_path(self.object.key, &extent.piece);
        match self.store.read(&bucket, &name, stored_range).await? {
            Some(download) => Ok(download),
            None => {
                self.object.piece_tracker.record_lost_piece(extent.piece);
                Err(StoreError::Missing)
            }
        }
    }
}
