//! Reads a byte range from the disk tier. The caller's thread reads only bytes that are verified and in the
//! page cache. For all others, a separate thread first loads and verifies the extent. A read holds no buffer,
//! so slow clients cost no memory.

use std::{
    future::{self, poll_fn},
    io,
    ops::Range,
    os::{fd::AsFd, unix::fs::FileExt},
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use futures::{FutureExt, future::BoxFuture};
use rustix::io::Errno;
use tokio::time::timeout;

use super::{
    object::DiskObject,
    segment::{Extent, SegmentPin, Verification},
    store::DiskStore,
};
use crate::{Result, StoreError, metrics::EvictionReason};

/// How long a verification holds for bytes in the page cache. The kernel may have reloaded them in between.
const VERIFICATION_TTL_MS: u64 = 300_000;
/// How long a verification holds if the file system cannot tell whether the bytes are in the page cache.
const BLIND_VERIFICATION_TTL_MS: u64 = 5_000;
/// A slow client's current extent is checked again after this time.
const RECHECK_INTERVAL_MS: u64 = 1_000;
/// The I/O timeout once a response has started that cannot be resumed from another source.
const LAST_RESORT_IO_TIMEOUT: Duration = Duration::from_secs(60);

/// A read in progress.
#[derive(getset::CopyGetters, getset::WithSetters)]
pub struct DiskRead {
    store: Arc<DiskStore>,
    object: Arc<DiskObject>,
    remaining: Range<u64>,
    can_resume: bool,
    io_timeout: Duration,
    /// The read fails once a fill that it follows has stalled for this long.
    #[getset(set_with = "pub")]
    stall_timeout: Duration,
    _pins: Vec<SegmentPin>,
    /// The extent that is being read, and when it was last checked.
    current: Option<(Extent, u64)>,
    pending: Option<BoxFuture<'static, Result<WaitOutcome>>>,
    /// Set once bytes were missing from the page cache. The kernel then reads ahead, so the presence of later
    /// bytes no longer shows that they have stayed in memory.
    is_cold: bool,
    started_at_ms: u64,
    /// Total time spent waiting for another client, whose response this read follows.
    stall_time: Duration,
    /// Whether the read relies on bytes that were not stored when it started.
    #[getset(get_copy = "pub")]
    needs_fill: bool,
    /// Whether the read has no other source, and so waits for a fill that has stopped.
    is_patient: bool,
    is_following_fill: bool,
    is_own_download: bool,
}

enum WaitOutcome {
    Verified(Extent),
    FillProgressed { stall_time: Duration },
}

impl DiskRead {
    pub(super) fn start(
        store: &Arc<DiskStore>,
        object: Arc<DiskObject>,
        range: Range<u64>,
        can_resume: bool,
    ) -> Option<Self> {
        let (pins, needs_fill) =
            object.pin(range.clone(), if can_resume { range.start } else { range.end })?;
        if needs_fill {
            object.add_follower(range.end);
        }
        let mut read = Self::start_leased(store, object, range, false);
        read.needs_fill = needs_fill;
        read.can_resume = can_resume;
        read._pins = pins;
        Some(read)
    }

    /// Starts reading bytes that the caller keeps from being evicted. With `is_patient`, there is no other source.
    pub(super) fn start_leased(
        store: &Arc<DiskStore>,
        object: Arc<DiskObject>,
        range: Range<u64>,
        is_patient: bool,
    ) -> Self {
        let min_timeout = if is_patient { LAST_RESORT_IO_TIMEOUT } else { Duration::ZERO };
        Self {
            store: Arc::clone(store),
            object,
            remaining: range,
            can_resume: true,
            io_timeout: store.io_timeout().max(min_timeout),
            stall_timeout: Duration::MAX,
            _pins: Vec::new(),
            current: None,
            pending: None,
            is_cold: false,
            started_at_ms: store.now_ms(),
            stall_time: Duration::ZERO,
            needs_fill: false,
            is_patient,
            is_following_fill: false,
            is_own_download: false,
        }
    }

    /// Marks a read of bytes that were downloaded for it, so that they do not count as used.
    pub fn without_counting_hits(mut self) -> Self {
        self.is_own_download = true;
        self
    }

    pub fn remaining_len(&self) -> u64 {
        self.remaining.end - self.remaining.start
    }

    /// Loads and verifies the first extent if that is due. A later read continues the work if this is canceled, and
    /// reports the error if it fails.
    pub async fn prefetch(&mut self) {
        let is_due = |extent: Extent| {
            extent.verification.is_none_or(|last| self.started_at_ms >= last.at_ms + VERIFICATION_TTL_MS)
        };
        if !self.object.extent_at(self.remaining.start).is_some_and(is_due) {
            return;
        }
        if let Err(error) = poll_fn(|context| self.poll_ready(context)).await {
            self.pending = Some(future::ready(Err(error)).boxed());
        }
        // The read may start much later, so it must check again that the file is unmodified.
        self.current = None;
    }

    /// Reads all remaining bytes into `buffer`, which must have exactly their length.
    pub async fn read_all(&mut self, mut buffer: &mut [u8]) -> Result<()> {
        if let Some(extent) = self.object.extent_at(self.remaining.start)
            && self.remaining.end <= extent.span.end()
            && verification_age_ms(&extent, self.started_at_ms).is_some_and(|age| age < VERIFICATION_TTL_MS)
        {
            match extent.segment.read_cached(self.position_in(&extent).0, buffer) {
                Ok(count) if count == buffer.len() => {
                    self.current = Some((extent, self.started_at_ms));
                    self.advance(count);
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                _ => self.is_cold = true,
            }
        }
        while !buffer.is_empty() {
            let count = poll_fn(|context| self.poll_read(context, buffer)).await?;
            buffer = &mut buffer[count..];
        }
        Ok(())
    }

    /// Waits until the first bytes can be read. If the caller cannot resume the body from another source, this
    /// checks all bytes, so that damage is found before the response starts.
    pub async fn prepare(&mut self) -> Result<()> {
        let range = self.remaining.clone();
        while !self.can_resume && !self.remaining.is_empty() {
            poll_fn(|context| self.poll_ready(context)).await?;
            self.remaining.start = self.current.take().map_or(range.end, |(extent, _)| extent.span.end());
        }
        self.remaining = range;
        poll_fn(|context| self.poll_ready(context)).await?;
        if !self.can_resume {
            self.io_timeout = self.io_timeout.max(LAST_RESORT_IO_TIMEOUT);
        }
        Ok(())
    }

    /// Copies the next bytes into `buffer`. Returns 0 at the end of the range.
    pub fn poll_read(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize>> {
        ready!(self.poll_ready(context))?;
        let Some((extent, _)) = &self.current else { return Poll::Ready(Ok(0)) };
        let (position, length) = self.position_in(extent);
        let length = length.min(buffer.len());
        if let Err(error) = extent.segment.file.read_exact_at(&mut buffer[..length], position) {
            return Poll::Ready(Err(self.fail(&error)));
        }
        self.advance(length);
        Poll::Ready(Ok(length))
    }

    /// Sends the next bytes to a non-blocking socket without copying them. [`Self::poll_ready`] must have
    /// succeeded. The outer error is the socket's, and the inner error is the disk's.
    pub fn send_to(&mut self, socket: impl AsFd) -> io::Result<Result<usize>> {
        let Some((extent, _)) = &self.current else { return Ok(Err(StoreError::Missing)) };
        let (mut position, length) = self.position_in(extent);
        match rustix::fs::sendfile(socket, &extent.segment.file, Some(&mut position), length) {
            Ok(0) => Ok(Err(self.fail(&io::ErrorKind::UnexpectedEof.into()))),
            Ok(count) => {
                self.advance(count);
                Ok(Ok(count))
            }
            Err(
                error @ (Errno::IO
                | Errno::INVAL
                | Errno::STALE
                | Errno::UCLEAN
                | Errno::BADMSG
                | Errno::REMOTEIO),
            ) => Ok(Err(self.fail(&error.into()))),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns `true` if the next bytes were checked so recently that [`Self::poll_ready`] does not wait.
    pub fn is_ready(&self) -> bool {
        self.is_current_checked(self.store.now_ms())
    }

    fn is_current_checked(&self, now_ms: u64) -> bool {
        self.current.as_ref().is_some_and(|(_, checked_at)| now_ms < checked_at + RECHECK_INTERVAL_MS)
    }

    /// Ready once the next bytes, if there are any, can be read without waiting for the disk.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        while !self.remaining.is_empty() {
            if let Some(pending) = &mut self.pending {
                let outcome = ready!(pending.poll_unpin(context));
                self.pending = None;
                match outcome? {
                    WaitOutcome::Verified(extent) => self.current = Some((extent, self.store.now_ms())),
                    WaitOutcome::FillProgressed { stall_time } => self.stall_time += stall_time,
                }
            }
            let now_ms = self.store.now_ms();
            if self.is_current_checked(now_ms) {
                break;
            }
            self.current = None;
            match self.object.extent_at(self.remaining.start) {
                Some(extent) if self.is_trusted(&extent, now_ms) => self.current = Some((extent, now_ms)),
                Some(extent) => {
                    self.pending = Some(
                        verify(Arc::clone(&self.store), Arc::clone(&self.object), extent, self.io_timeout)
                            .boxed(),
                    );
                }
                None => {
                    let limit = self.fill_wait_limit(now_ms);
                    self.is_following_fill = true;
                    let store = Arc::clone(&self.store);
                    let wait = wait_for_fill(
                        store,
                        Arc::clone(&self.object),
                        self.remaining.start,
                        limit,
                        self.is_patient,
                    );
                    self.pending = Some(wait.boxed());
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Returns `true` if an extent needs no verification and its first and last byte are in the page cache.
    fn is_trusted(&mut self, extent: &Extent, now_ms: u64) -> bool {
        let ttl_ms = if self.is_cold { RECHECK_INTERVAL_MS } else { VERIFICATION_TTL_MS };
        let Some(age_ms) = verification_age_ms(extent, now_ms).filter(|age| *age < ttl_ms) else {
            return false;
        };
        if age_ms < RECHECK_INTERVAL_MS {
            return true;
        }
        let (position, length) = self.position_in(extent);
        let probe = |position| extent.segment.read_cached(position, &mut [0]);
        match probe(position).and_then(|_| probe(position + length as u64 - 1)) {
            Ok(count) => count == 1,
            Err(error) if error.kind() == io::ErrorKind::Unsupported => age_ms < BLIND_VERIFICATION_TTL_MS,
            Err(_) => {
                self.is_cold = true;
                false
            }
        }
    }

    /// Returns how long to wait for a fill. Beyond one timeout, a slow client of that fill may account for at
    /// most half of this read's duration.
    fn fill_wait_limit(&self, now_ms: u64) -> Duration {
        let allowance = self.io_timeout + Duration::from_millis(now_ms - self.started_at_ms) / 2;
        allowance.saturating_sub(self.stall_time).min(self.io_timeout).min(self.stall_timeout)
    }

    /// Returns the position of the next byte in the segment, and how many bytes to read from there.
    fn position_in(&self, extent: &Extent) -> (u64, usize) {
        let length = extent.span.end().min(self.remaining.end) - self.remaining.start;
        (extent.span.position + (self.remaining.start - extent.span.start), length as usize)
    }

    fn advance(&mut self, count: usize) {
        self.remaining.start += count as u64;
        self.current.iter().for_each(|(extent, _)| extent.segment.claim_prefetched(count as u64));
        match (self.is_own_download, self.is_following_fill) {
            (true, _) => {}
            // Sharing a download does not show that its bytes will be needed again.
            (false, true) => self.store.stats.record_coalesced_bytes(count as u64),
            (false, false) => {
                self.store.stats.record_read(count as u64);
                if let Some((extent, checked_at_ms)) = &self.current {
                    extent.segment.record_read(count as u64, *checked_at_ms);
                }
            }
        }
        self.current.take_if(|(extent, _)| self.remaining.start == extent.span.end().min(self.remaining.end));
    }

    fn fail(&mut self, error: &io::Error) -> StoreError {
        match self.current.take() {
            Some((extent, _)) => discard_damaged(&self.store, &self.object, &extent, error),
            None => error.into(),
        }
    }
}

impl Drop for DiskRead {
    fn drop(&mut self) {
        if self.needs_fill {
            self.object.remove_follower(self.remaining.end);
        }
    }
}

/// Returns the time since an extent was verified, or `None` if that verification no longer holds.
fn verification_age_ms(extent: &Extent, now_ms: u64) -> Option<u64> {
    let verification = extent.verification?;
    extent.segment.is_unmodified_since(verification.epoch).then(|| now_ms.saturating_sub(verification.at_ms))
}

/// Loads an extent into the page cache and checks its checksum.
async fn verify(
    store: Arc<DiskStore>,
    object: Arc<DiskObject>,
    extent: Extent,
    limit: Duration,
) -> Result<WaitOutcome> {
    let started_at = Instant::now();
    let Extent { span, segment, .. } = extent.clone();
    let checked = store.run_blocking(move || {
        let epoch = segment.refresh_epoch()?;
        span.is_intact(&segment.file)?
            .then_some(epoch)
            .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
    });
    let Ok(checked) = timeout(limit, checked).await else {
        store.stats.record_failure();
        store.read_breaker.record_failure(StoreError::TimedOut(limit));
        return Err(StoreError::TimedOut(limit));
    };
    let epoch = checked?.map_err(|error| discard_damaged(&store, &object, &extent, &error))?;
    store.stats.first_byte_latency.observe(started_at.elapsed());
    store.read_breaker.record_success();
    object.record_verification(&extent, Verification { epoch, at_ms: store.now_ms() });
    Ok(WaitOutcome::Verified(extent))
}

/// Forgets an object's extents in a segment that could not be read, so that the next response replaces them.
fn discard_damaged(
    store: &DiskStore,
    object: &Arc<DiskObject>,
    extent: &Extent,
    error: &io::Error,
) -> StoreError {
    object.remove_extents_in(&extent.segment);
    store.remove_if_empty(object);
    if error.kind() == io::ErrorKind::NotFound {
        return StoreError::Missing;
    }
    extent.segment.void_verifications();
    store.stats.record_eviction(EvictionReason::Corrupt);
    if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) {
        return StoreError::Corrupt;
    }
    store.stats.record_failure();
    store.read_breaker.record_failure(error.into());
    error.into()
}

/// Waits until the fill that will store the byte at `offset` makes progress.
async fn wait_for_fill(
    store: Arc<DiskStore>,
    object: Arc<DiskObject>,
    offset: u64,
    limit: Duration,
    is_patient: bool,
) -> Result<WaitOutcome> {
    let mut progressed = pin!(object.fill_progressed.notified());
    progressed.as_mut().enable();
    // Look for the fill and its queued bytes first, because it adds the extent before it moves on.
    let fill = object.fill_covering(offset);
    let is_stopped = fill.as_ref().is_some_and(|fill| {
        fill.is_stopped.load(Relaxed)
            && (offset >= fill.received.load(Relaxed) || store.queued_bytes.load(Relaxed) == 0)
    });
    if object.extent_at(offset).is_some() {
        return Ok(WaitOutcome::FillProgressed { stall_time: Duration::ZERO });
    }
    let fill = fill.ok_or(StoreError::Missing)?;
    // Its client may in turn be waiting for a fill of this read.
    if is_stopped && !is_patient {
        fill.is_slow.store(true, Relaxed);
        return Err(StoreError::Missing);
    }
    fill.has_waiter.store(true, Relaxed);
    fill.demand.wake();
    // A leased fill does not wait for its client while another read waits for it.
    let is_stalled = fill.is_client_stalled.load(Relaxed) && fill.lease_id.load(Relaxed) == 0;
    let started_at = Instant::now();
    if timeout(limit, progressed).await.is_err() {
        fill.is_slow.store(true, Relaxed);
        return Err(StoreError::TimedOut(limit));
    }
    Ok(WaitOutcome::FillProgressed {
        stall_time: if is_stalled { started_at.elapsed() } else { Duration::ZERO },
    })
}
