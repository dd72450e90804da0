//! Releasing and resetting streams, and remembering those that were reset.

use super::Connection;
use crate::{
    budget::{Micros, SECOND},
    error::{PeerLimit, Reason, Result},
    event::{Event, ResetCause},
    frame,
    streams::StreamId,
};

/// Burst size of the rate limit on stream resets; one more is allowed per concurrent stream. The limit covers
/// streams that the peer cancels right after opening them, and streams that we reset because of a protocol
/// error. A client can cause both without waiting for a round trip (CVE-2023-44487, CVE-2025-8671).
pub(super) const STREAM_RESET_BURST: u64 = 1000;
/// After a burst, the peer may cause one stream reset per interval.
pub(super) const STREAM_RESET_REFILL_INTERVAL: Micros = SECOND / 1000;

impl Connection {
    /// Releases a stream and frees its slot. If the stream is still open in either direction, it is reset
    /// with `reason`. A server that has sent its complete response should pass [`Reason::NO_ERROR`].
    pub fn release_stream(&mut self, id: StreamId, reason: Reason) {
        let Some(stream) = self.streams.get(id) else { return };
        if stream.has_final_response && stream.send_ended {
            self.stream_reset_rate_limiter.refill(1);
        }
        let is_closed = stream.is_closed();
        self.unreleased_reset_stream_count -= usize::from(stream.is_reset);
        let window = self.remaining_recv_window(id);
        self.remove_from_send_queue(id);
        self.release_stream_recv_accounting(id);
        self.streams.remove(id);
        if !is_closed {
            self.send_reset(id.wire_id(), reason, window);
        }
    }

    /// Marks a stream as reset. Returns `false` if it was already reset or released.
    pub(super) fn mark_reset(&mut self, id: StreamId) -> bool {
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return false };
        stream.is_reset = true;
        self.unreleased_reset_stream_count += 1;
        self.remove_from_send_queue(id);
        true
    }

    /// Sends RST_STREAM. Data may still be in flight, so up to `window` more bytes on the stream are
    /// discarded without an error.
    fn send_reset(&mut self, wire_id: u32, reason: Reason, remaining_recv_window: i64) {
        /// Maximum number of reset streams to remember, to validate frames that were still in flight on
        /// them. Frames on older reset streams are ignored without validation.
        const MAX_RECENTLY_RESET: usize = 256;
        if self.error.is_some() {
            return;
        }
        frame::write_u32_frame(&mut self.output, frame::RST_STREAM, wire_id, reason.0);
        if self.recently_reset_streams.len() >= MAX_RECENTLY_RESET
            && let Some((oldest, _)) = self.recently_reset_streams.pop_front()
        {
            self.max_forgotten_reset_stream_id = self.max_forgotten_reset_stream_id.max(oldest);
        }
        self.recently_reset_streams.push_back((wire_id, remaining_recv_window));
    }

    /// Resets a stream without reporting it to the caller.
    pub(super) fn reject_stream(&mut self, wire_id: u32, reason: Reason) -> Result<Option<Event<'static>>> {
        self.check_stream_reset_rate_limit()?;
        self.send_reset(wire_id, reason, i64::from(self.settings.initial_stream_window));
        Ok(None)
    }

    /// Returns `true` if the stream has never been opened (RFC 9113, 5.1).
    pub(super) fn is_idle_stream(&self, wire_id: u32) -> bool {
        wire_id.is_multiple_of(2)
            || if self.is_server {
                wire_id > self.last_peer_stream_id
            } else {
                wire_id >= self.next_stream_id
            }
    }

    /// Returns `true` if we reset or ignored the stream, or if it is too old to tell.
    pub(super) fn was_reset_locally(&self, wire_id: u32) -> bool {
        wire_id <= self.max_forgotten_reset_stream_id
            || wire_id > self.max_accepted_stream_id
            || self.recently_reset_streams.iter().any(|(reset_id, _)| *reset_id == wire_id)
    }

    /// Resets a stream because of a protocol violation by the peer.
    pub(super) fn fail_stream(&mut self, id: StreamId, reason: Reason) -> Result<Event<'static>> {
        self.check_stream_reset_rate_limit()?;
        let window = self.remaining_recv_window(id);
        self.mark_reset(id);
        self.send_reset(id.wire_id(), reason, window);
        Ok(Event::Reset { stream: id, reason, cause: ResetCause::ProtocolViolation })
    }

    pub(super) fn check_stream_reset_rate_limit(&mut self) -> Result<()> {
        self.stream_reset_rate_limiter.try_consume(self.now).ok_or_else(|| PeerLimit::Resets.into())
    }
}
