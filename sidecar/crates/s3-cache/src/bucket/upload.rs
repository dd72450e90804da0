//! Uploads one piece of a cached object as a single `PutObject` of known length, so that it is stored either
//! completely or not at all.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use aws_sdk_s3::primitives::ByteStream;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use super::{
    PendingLookup,
    blocks::PooledBlock,
    extents::Extent,
    fills::FillContext,
    format::{AeadContext, BLOCK_SIZE, encrypted_len},
    object::{CachedObject, UploadReservation},
};
use crate::{StoreError, metrics::AbandonReason};

/// Maximum number of blocks that one response can queue for upload. It is more than the blocks in one piece,
/// so an upload that has started can always queue all of its data.
pub(super) const MAX_QUEUED_BLOCKS: usize = 24;
/// A response is uploaded in several pieces. If more than this many blocks of earlier pieces are still
/// queued, the store is too slow and the next piece is skipped.
const MAX_QUEUED_BLOCKS_TO_START_UPLOAD: usize = 4;
/// Time allowed for the store to finish and confirm an upload after the last byte was queued.
const UPLOAD_COMPLETION_TIMEOUT: Duration = Duration::from_secs(30);
/// The S3 error code for an upload whose body has stalled.
const BODY_STALLED_ERROR_CODE: &str = "RequestTimeout";

/// A piece being uploaded. Dropping it before the last byte leaves nothing in the store.
pub(super) struct PieceUpload {
    context: Arc<FillContext>,
    sender: mpsc::UnboundedSender<QueuedBlock>,
    current_block: Option<QueuedBlock>,
    remaining_bytes: usize,
    upload_queue_permits: Arc<Semaphore>,
    body_complete_tx: Option<oneshot::Sender<()>>,
}

impl PieceUpload {
    /// Starts uploading one piece of a response. If `lookup` is set, the upload first waits for that index
    /// lookup to complete.
    ///
    /// `upload_queue_permits` limits how many blocks the whole response can queue. `since` is the time at
    /// which the response started.
    pub(super) fn start(
        context: &Arc<FillContext>,
        object: &Arc<CachedObject>,
        (start, length): (u64, u32),
        block_permits: &Arc<Semaphore>,
        (since, lookup): (Instant, Option<PendingLookup>),
    ) -> Result<Self, AbandonReason> {
        if block_permits.available_permits() + MAX_QUEUED_BLOCKS_TO_START_UPLOAD < MAX_QUEUED_BLOCKS {
            return Err(AbandonReason::StoreTooSlow);
        }
        let blocks = (length as usize).div_ceil(BLOCK_SIZE);
        // Start the upload if there is memory for half of its blocks. The first blocks are uploaded and freed
        // while the rest are still arriving.
        if !context.ensure_free_blocks(blocks.div_ceil(2).min(context.pool.max_blocks)) {
            return Err(AbandonReason::NoMemory);
        }
        let mut extent = Extent { start, length, piece: [0; 16] };
        SystemRandom::new().fill(&mut extent.piece).map_err(|_| AbandonReason::UploadFailed)?;
        let bucket = context.store.bucket();
        let cipher = AeadContext::for_piece(&bucket.encryption_key, object.key, object.version.id, &extent);
        let (sender, receiver) = mpsc::unbounded_channel();
        let (complete_tx, complete_rx) = oneshot::channel();
        let body = EncryptedBody {
            receiver,
            cipher: cipher.ok_or(AbandonReason::UploadFailed)?,
            block_number: 0,
            remaining_bytes: encrypted_len(length),
        };
        let claim = object.piece_tracker.reserve_range_for_upload(extent.range());
        let name = bucket.piece_path(object.key, &extent.piece);
        let upload = run_upload(
            Arc::clone(context),
            Arc::clone(object),
            extent,
            claim,
            name,
            body,
            complete_rx,
            (since, lookup),
        );
        context.index_writer.spawn(upload);
        Ok(Self {
            context: Arc::clone(context),
            sender,
            current_block: None,
            remaining_bytes: length as usize,
            upload_queue_permits: Arc::clone(block_permits),
            body_complete_tx: Some(complete_tx),
        })
    }

    /// Ensures that there is a block for the next bytes.
    pub(super) fn reserve_block(&mut self) -> Result<(), AbandonReason> {
        if self.current_block.is_none() {
            let block = QueuedBlock::new(&self.context, &self.upload_queue_permits);
            self.current_block = Some(block.ok_or(AbandonReason::NoMemory)?);
        }
        Ok(())
    }

    /// Returns the current block and the number of bytes that can be appended to it.
    pub(super) fn write_buffer(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        let block = &mut self.current_block.as_mut()?.block.bytes;
        let max_len = self.remaining_bytes.min(BLOCK_SIZE - block.len());
        Some((block, max_len))
    }

    /// Returns the last `count` bytes of the current block.
    pub(super) fn last_bytes(&self, count: usize) -> &[u8] {
        let bytes = self.current_block.as_ref().map_or(&[][..], |block| block.as_ref());
        &bytes[bytes.len() - count..]
    }

    /// Records that `count` bytes were appended, and queues the block if it is full or the last one.
    pub(super) fn commit_written_bytes(&mut self, count: usize) {
        self.remaining_bytes -= count;
        if self.remaining_bytes == 0
            || self.current_block.as_ref().is_some_and(|block| block.as_ref().len() == BLOCK_SIZE)
        {
            // Sending fails only if the upload task has failed, which it has already recorded.
            let _ = self.current_block.take().map(|block| self.sender.send(block));
        }
        if self.remaining_bytes == 0
            && let Some(complete_tx) = self.body_complete_tx.take()
        {
            let _ = complete_tx.send(());
        }
    }

    /// Returns `true` if the upload task ended before the piece was complete.
    pub(super) fn has_failed(&self) -> bool {
        self.body_complete_tx.as_ref().is_some_and(oneshot::Sender::is_closed)
    }
}

/// A block waiting to be uploaded. It holds a semaphore permit, which limits how many blocks one response can
/// queue.
struct QueuedBlock {
    block: PooledBlock,
    _permit: OwnedSemaphorePermit,
}

impl QueuedBlock {
    /// Returns `None` if the queue or the block pool is exhausted.
    fn new(context: &FillContext, block_permits: &Arc<Semaphore>) -> Option<Self> {
        let _permit = Arc::clone(block_permits).try_acquire_owned().ok()?;
        let block = context.ensure_free_blocks(1).then(|| context.pool.try_acquire())??;
        Some(Self { block, _permit })
    }
}

impl AsRef<[u8]> for QueuedBlock {
    fn as_ref(&self) -> &[u8] {
        self.block.as_ref()
    }
}

/// Runs the upload until the piece is stored, the request fails or the body is abandoned.
#[allow(clippy::too_many_arguments, reason = "a spawned task must own all of its inputs")]
async fn run_upload(
    context: Arc<FillContext>,
    object: Arc<CachedObject>,
    extent: Extent,
    claim: UploadReservation,
    name: String,
    body: EncryptedBody,
    complete_rx: oneshot::Receiver<()>,
    (since, lookup): (Instant, Option<PendingLookup>),
) {
    let store = &context.store;
    let length = body.remaining_bytes;
    if let Some(lookup) = lookup {
        let _ = timeout(store.first_byte_timeout(), lookup).await;
        if object.is_stored(extent.range()) {
            return;
        }
    }
    let completion_timeout = async {
        // The sender is dropped if the piece is abandoned.
        complete_rx.await.ok()?;
        sleep(UPLOAD_COMPLETION_TIMEOUT).await;
        Some(StoreError::TimedOut(UPLOAD_COMPLETION_TIMEOUT))
    };
    let failure = tokio::select! {
        biased;
        completion_timeout = completion_timeout => completion_timeout,
        written = store.write(&name, ByteStream::from_body_1_x(body), length) => match written {
            Ok(()) => {
                store.write_breaker.record_success();
                store.stats.record_fill(extent.length.into());
                object.piece_tracker.record_stored_piece(extent);
                drop(claim);
                return context.index_writer.schedule_index_write(&object, since);
            }
            // The store timed out waiting for the upload body, which arrives only as fast as the client reads
            // the response.
            Err(StoreError::Failed { code, .. }) if code == BODY_STALLED_ERROR_CODE => {
                return store.stats.record_abandoned_fill(AbandonReason::IncompleteBody);
            }
            Err(error) => Some(error),
        },
    };
    if let Some(error) = failure {
        store.stats.record_abandoned_fill(AbandonReason::UploadFailed);
        store.record_fill_failure(error);
    }
}

/// The request body of an upload, which encrypts each block as it is sent.
struct EncryptedBody {
    receiver: mpsc::UnboundedReceiver<QueuedBlock>,
    cipher: AeadContext,
    block_number: u64,
    /// Encrypted bytes left to send.
    remaining_bytes: u64,
}

/// The piece ended early, so the upload must be aborted.
#[derive(Debug, thiserror::Error)]
#[error("the body is incomplete")]
struct IncompletePiece;

impl Body for EncryptedBody {
    type Data = Bytes;
    type Error = IncompletePiece;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, IncompletePiece>>> {
        if self.remaining_bytes == 0 {
            return Poll::Ready(None);
        }
        let Some(mut block) = std::task::ready!(self.receiver.poll_recv(cx)) else {
            return Poll::Ready(Some(Err(IncompletePiece)));
        };
        if self.cipher.encrypt(self.block_number, &mut block.block.bytes).is_none() {
            return Poll::Ready(Some(Err(IncompletePiece)));
        }
        self.block_number += 1;
        self.remaining_bytes = self.remaining_bytes.saturating_sub(block.as_ref().len() as u64);
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(block)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining_bytes)
    }
}
