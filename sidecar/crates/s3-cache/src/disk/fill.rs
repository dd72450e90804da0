//! Copies a response into chunks for the writer thread. The client waits for the disk only
//! [briefly](super::pacing). If the memory for queued chunks runs out, bytes are skipped, and stored when the next
//! client reads them.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed, mpsc::Sender},
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Sleep, sleep};

use super::{
    object::FillProgress,
    pacing::PAUSE_MS,
    room::DiskReservation,
    store::FillRegistration,
    writer::{Chunk, Command},
};
use crate::metrics::AbandonReason;

pub(super) const MAX_CHUNK_BYTES: u64 = 256 << 10;

/// A response being written to the disk. Dropping it keeps the bytes that have arrived.
pub struct DiskFill {
    registration: Arc<FillRegistration>,
    commands: Sender<Command>,
    /// Object offset of the next byte to arrive.
    offset: u64,
    chunk: Option<Chunk>,
    pause: Option<Pin<Box<Sleep>>>,
    has_queued_chunk: bool,
    has_skipped_bytes: bool,
    is_finished: bool,
    /// Whether the response continues beyond the bytes that may be stored.
    pub(super) is_truncated: bool,
}

impl DiskFill {
    pub(super) fn new(registration: FillRegistration, commands: Sender<Command>) -> Self {
        let offset = registration.progress.received.load(Relaxed);
        Self {
            registration: Arc::new(registration),
            commands,
            offset,
            chunk: None,
            pause: None,
            has_queued_chunk: false,
            has_skipped_bytes: false,
            is_finished: false,
            is_truncated: false,
        }
    }

    /// Holds the reservation until the bytes are written. While they stay unread, they are the first to be evicted.
    pub fn mark_as_prefetch(&self, reservation: DiskReservation) {
        let _ = self.progress().reservation.set(reservation);
    }

    pub fn needs_more_bytes(&self) -> bool {
        self.offset < self.registration.progress.end()
    }

    /// Ready unless the caller should let the disk catch up before it reads more of the response.
    pub fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(context));
                self.pause = None;
            }
            if !self.needs_more_bytes() || !self.registration.store.should_pause_fills() {
                return Poll::Ready(());
            }
            self.pause = Some(Box::pin(sleep(Duration::from_millis(PAUSE_MS))));
        }
    }

    /// Returns how many bytes can be pushed without skipping any, for a response whose client will read them from the
    /// disk. That is 0 if the disk cannot keep more for it.
    pub fn poll_capacity(&mut self, context: &mut Context<'_>) -> Poll<usize> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(context));
                self.pause = None;
            }
            let FillRegistration { store, progress, .. } = &*self.registration;
            if !self.needs_more_bytes()
                || !progress.is_shareable.load(Relaxed)
                || !store.can_keep_unread_bytes()
            {
                self.stop();
                return Poll::Ready(0);
            }
            if !store.is_behind()
                && let Some((_, max_len)) = self.write_buffer()
            {
                return Poll::Ready(max_len);
            }
            self.pause = Some(Box::pin(sleep(Duration::from_millis(PAUSE_MS))));
        }
    }

    /// Returns `true` if a read waits for the next bytes. The task is woken when that or [`Self::is_followed`] changes.
    pub fn is_awaited(&self, context: &Context<'_>) -> bool {
        self.progress().demand.register(context.waker());
        self.progress().has_waiter.load(Relaxed)
    }

    /// Returns `true` if another read may need bytes that have not arrived yet.
    pub fn is_followed(&self) -> bool {
        self.needs_more_bytes()
            && self.progress().is_shareable.load(Relaxed)
            && self.registration.object.has_follower_beyond(self.offset)
    }

    pub(super) fn progress(&self) -> &FillProgress {
        &self.registration.progress
    }

    /// Copies the next bytes of the response. Never blocks.
    pub fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && self.needs_more_bytes() {
            let Some((buffer, max_len)) = self.write_buffer() else { return self.skip(bytes.len()) };
            let (part, rest) = bytes.split_at(bytes.len().min(max_len));
            buffer.extend_from_slice(part);
            self.commit_written_bytes(part.len());
            bytes = rest;
        }
    }

    /// Returns a buffer and the maximum number of response bytes that the caller may append to it, or `None`
    /// if there is no memory. After appending, call [`Self::commit_written_bytes`].
    pub fn write_buffer(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        if self.chunk.is_none() && self.needs_more_bytes() {
            let length = (self.registration.progress.end() - self.offset).min(MAX_CHUNK_BYTES);
            self.chunk = Chunk::try_new(&self.registration, self.offset, length as usize);
        }
        let chunk = self.chunk.as_mut()?;
        let max_len = chunk.max_len - chunk.bytes.len();
        Some((&mut chunk.bytes, max_len))
    }

    /// Records that `count` bytes were appended to the write buffer.
    pub fn commit_written_bytes(&mut self, count: usize) {
        self.advance(count);
        let is_full = self.chunk.as_ref().is_some_and(|chunk| chunk.bytes.len() == chunk.max_len);
        if self.registration.progress.has_waiter.swap(false, Relaxed) || is_full {
            self.flush();
        }
    }

    /// Records that the body is stalled because the client is not reading.
    pub fn mark_client_stalled(&mut self) {
        self.registration.progress.is_client_stalled.store(true, Relaxed);
        // A client's socket may take less than one chunk, and other readers cannot start without the first. Doing
        // this for every chunk would fragment the objects of slow clients.
        if !self.has_queued_chunk {
            self.flush();
        }
    }

    /// Ends the fill on purpose. Other fills store any bytes that are missing.
    pub fn finish(mut self) {
        self.is_finished = true;
    }

    /// Tells the waiting reads that no more bytes arrive for now.
    fn stop(&mut self) {
        self.flush();
        if !self.progress().is_stopped.swap(true, Relaxed) {
            self.registration.object.fill_progressed.notify_waiters();
        }
    }

    fn skip(&mut self, count: usize) {
        self.registration.progress.is_shareable.store(false, Relaxed);
        self.has_skipped_bytes = true;
        self.advance(count);
    }

    fn advance(&mut self, count: usize) {
        self.offset += count as u64;
        self.registration.progress.received.store(self.offset, Relaxed);
        self.registration.progress.is_client_stalled.store(false, Relaxed);
        self.registration.progress.is_stopped.store(false, Relaxed);
    }

    /// Makes all bytes so far readable: queues the current chunk, without its bytes if they are already stored.
    pub fn flush(&mut self) {
        let object = &self.registration.object;
        let Some(mut chunk) = self.chunk.take().filter(|chunk| !chunk.bytes.is_empty()) else { return };
        if object.first_gap(chunk.range()).is_some() {
            self.has_queued_chunk = true;
        } else {
            // The writer must still record the progress. Reads would otherwise wait for these bytes if they get lost.
            chunk.start = chunk.range().end;
            chunk.bytes = Vec::new();
        }
        self.registration.store.queued_bytes.fetch_add(chunk.bytes.len() as u64, Relaxed);
        // Sending fails only if the writer has panicked, which the hang detection reports.
        let _ = self.commands.send(Command::Write(chunk));
    }
}

impl Drop for DiskFill {
    fn drop(&mut self) {
        self.flush();
        let FillRegistration { store, object, progress } = &*self.registration;
        if self.has_skipped_bytes {
            store.record_abandoned_fill(AbandonReason::NoMemory);
        } else if self.needs_more_bytes() {
            progress.end.store(self.offset, Relaxed);
            object.fill_progressed.notify_waiters();
            if !self.is_finished {
                store.record_abandoned_fill(AbandonReason::IncompleteBody);
            }
        } else if self.is_truncated {
            store.record_abandoned_fill(AbandonReason::TooLarge);
        } else {
            store.stats.record_fill(0);
        }
    }
}
