//! The events that change a planner's state.

use std::{mem, time::Instant};

use super::{ReadPlanner, Response, ResponseId, ResponseState, Shortcuts};

/// Other readers' downloads are no longer followed after this many have ended early.
const MAX_FAILED_FOLLOWS: u32 = 3;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    /// The origin has accepted a request. Reading it to its end saves its connection if it `is_reusable`.
    Accepted {
        id: ResponseId,
        is_reusable: bool,
    },
    /// A response has ended, failed or been closed, or a request was refused.
    Closed(ResponseId),
    /// No shortcut is possible before this time, or none at all.
    ShortcutsPaused(Option<Instant>),
    /// The client was given the bytes before `position`, from this response or else from the cache.
    Sent {
        source: Option<ResponseId>,
        position: u64,
    },
    /// So many of the client's bytes are still in buffers.
    Unread(u64),
    /// The bytes of a response were stored up to `offset`.
    Stored {
        id: ResponseId,
        offset: u64,
    },
    /// The cache has failed at the client's position, in a span that ends at `end`. The span `was_followed` if it
    /// relied on another reader's download.
    CacheFailed {
        end: u64,
        was_followed: bool,
    },
    /// The cache may deliver the spans that have failed.
    CacheRecovered,
    /// A backend's response to the client has paused.
    Paused {
        at: Instant,
        is_waiting_for_origin: bool,
    },
    Resumed(Instant),
    /// No step may cross this offset.
    Boundary(u64),
    /// Other sidecars provide the rest, so the responses that began before the client's position are not needed.
    HandedOver,
    /// The origin is known to be slow, so the rest is worth downloading in so many pieces at once.
    Split(u64),
}

impl ReadPlanner {
    pub(crate) fn apply(&mut self, event: Event) {
        match event {
            Event::Accepted { id, is_reusable } => {
                if let Some(response) = self.response_mut(id) {
                    response.state = ResponseState::Accepted { is_reusable };
                }
            }
            Event::Closed(id) => self.responses.retain(|response| response.id != id),
            Event::ShortcutsPaused(_) if matches!(self.shortcuts, Shortcuts::Impossible) => {}
            Event::ShortcutsPaused(until) => {
                self.shortcuts = until.map_or(Shortcuts::Impossible, Shortcuts::PausedUntil);
            }
            Event::Sent { source, position } => {
                self.position = position;
                self.downloaded.retain(|own| own.end > position);
                if let Some(response) = source.and_then(|id| self.response_mut(id)) {
                    response.rest.start = position;
                }
            }
            Event::Unread(bytes) => self.unread_bytes = bytes,
            Event::Stored { id, offset } => self.record_stored(id, offset),
            Event::CacheFailed { was_followed: true, .. } if self.failed_follows < MAX_FAILED_FOLLOWS => {
                self.failed_follows += 1;
            }
            Event::CacheFailed { end, .. } => self.unreadable_end = end,
            Event::CacheRecovered => (self.unreadable_end, self.failed_follows) = (0, 0),
            Event::Paused { .. } if self.block_bytes.is_none() || self.pace.is_origin_slow => {}
            Event::Paused { at, is_waiting_for_origin } => {
                self.pace.record_pause(
                    at,
                    self.local_end.saturating_sub(self.position),
                    is_waiting_for_origin,
                );
            }
            Event::Resumed(at) => self.pace.end_pause(at),
            Event::Boundary(offset) => self.boundary = offset,
            Event::HandedOver => self.responses.retain(|response| response.start >= self.position),
            Event::Split(pieces) => {
                self.block_bytes = Some((self.end - self.position).div_ceil(pieces));
                self.pace.is_origin_slow = true;
                self.is_split = true;
            }
        }
    }

    fn record_stored(&mut self, id: ResponseId, offset: u64) {
        let Some(response) = self.response_mut(id) else { return };
        let start = mem::replace(&mut response.rest.start, offset);
        match self.downloaded.iter_mut().find(|own| own.end == start) {
            Some(own) => own.end = offset,
            None => self.downloaded.push(start..offset),
        }
    }

    fn response_mut(&mut self, id: ResponseId) -> Option<&mut Response> {
        self.responses.iter_mut().find(|response| response.id == id)
    }
}
