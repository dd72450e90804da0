//! Observes a body in transit, for example to store it in the cache.

use std::task::{Context, Poll};

/// Receives a copy of a body in transit.
pub(crate) trait BodyTap {
    /// Returns `true` while the tap still needs to see every byte.
    fn is_active(&self) -> bool;

    /// Ready unless the tap wants the transfer to pause before more bytes are read.
    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Receives the next bytes of the body.
    fn push(&mut self, bytes: &[u8]);

    /// Returns a buffer that the next bytes can be appended to directly, and the maximum number to append.
    /// The caller must then call [`BodyTap::commit_direct_write`].
    fn direct_buffer(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        None
    }

    /// Records that bytes were appended to the [`BodyTap::direct_buffer`].
    fn commit_direct_write(&mut self, _count: usize) {}

    /// Called when the sink is blocked. No more bytes arrive until it makes progress.
    fn on_backpressure(&mut self) {}

    /// Returns the number of bytes that the tap can keep for a client that reads them later. That is 0 if the body
    /// must wait for its client.
    fn poll_capacity(&mut self, _context: &mut Context<'_>) -> Poll<usize> {
        Poll::Ready(0)
    }

    /// Makes the bytes so far readable.
    fn flush(&mut self) {}

    /// Returns `true` if another reader waits for the next bytes. The task is woken when that or
    /// [`BodyTap::is_followed`] changes.
    fn is_awaited(&self, _context: &Context<'_>) -> bool {
        false
    }

    /// Returns `true` if another reader relies on the rest of the body.
    fn is_followed(&self) -> bool {
        false
    }

    /// Called when the body is complete.
    fn finish(self: Box<Self>) {}
}
