//! Flow control and scheduling of sent data (RFC 9113, 5.2).
//!
//! When the connection window or the output buffer is full, streams queue up and take turns sending one frame
//! each. A stream is only woken when there is room for its frame, so the cost of a frame does not depend on
//! the number of waiting streams.

use std::collections::VecDeque;

use super::{CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA, Connection, INITIAL_WINDOW};
use crate::{
    budget::{Micros, SECOND},
    error::{Error, Reason, Result},
    event::Event,
    frame::{self, FRAME_HEADER_LEN, MAX_PAYLOAD_LEN},
    streams::{SendState, StreamId},
};

/// Unsent bytes above which no more data is accepted from the caller.
const MAX_QUEUED_DATA_BYTES: usize = 64 * 1024;

/// How much one stream, and all streams, may send ahead of their turn in one batch of output.
const MAX_PRIORITIZED_STREAM_BYTES: usize = 4 * 1024;
const MAX_PRIORITIZED_BYTES: usize = 32 * 1024;

/// If a stream does not use its reserved send capacity within this time, the capacity goes to the next
/// stream.
const UNUSED_SEND_CAPACITY_TIMEOUT: Micros = SECOND / 100;

/// With fewer waiting streams, the data that they hold ready takes little memory.
const MIN_LONG_SEND_QUEUE: usize = 32;

/// A SETTINGS frame that changes the initial window size is expensive, because every open stream must be
/// updated. It costs one extra token of the control frame rate limit for each group of this many open
/// streams.
const STREAMS_PER_RATE_LIMIT_TOKEN: usize = 16;

#[derive(Debug, Default)]
pub(super) struct SendFlow {
    window: i64,
    max_queued_data: usize,
    /// Counts how often the output was written completely.
    pub(super) batch: u32,
    /// Bytes of the current batch that were sent ahead of their turn.
    pub(super) prioritized_bytes: usize,
    /// The streams that are waiting for send capacity, in order.
    queue: VecDeque<StreamId>,
    /// Number of streams that have send capacity reserved.
    streams_with_reserved_capacity: usize,
    /// Total send capacity that is reserved for streams, in bytes.
    reserved_bytes: usize,
    /// Number of WINDOW_UPDATE frames that the peer may still send without counting against the control frame rate
    /// limit. Each data byte that we send adds two, because the peer may acknowledge it on both the stream
    /// and the connection.
    window_updates_exempt_from_rate_limit: u64,
}

impl SendFlow {
    pub(super) fn new() -> Self {
        Self { window: i64::from(INITIAL_WINDOW), max_queued_data: MAX_QUEUED_DATA_BYTES, ..Self::default() }
    }

    pub(super) fn has_queued_streams(&self) -> bool {
        !self.queue.is_empty()
    }
}

impl Connection {
    /// Sends at most one DATA frame and returns the number of bytes accepted. If this returns 0 for non-empty
    /// data, [`Event::SendCapacity`] is emitted when the stream can send again. With `end`, the last byte
    /// ends the stream. A closed stream discards all data.
    pub fn send_data(&mut self, id: StreamId, data: &[u8], end: bool) -> usize {
        let capacity = self.send_capacity();
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset && !stream.send_ended)
        else {
            return data.len();
        };
        let state = stream.send_state;
        let window = stream.send_window.max(0) as usize;
        if data.is_empty() {
            if end {
                self.remove_from_send_queue(id);
                self.write_data(id, data, true);
            }
            return 0;
        }
        let may_send = match state {
            SendState::Idle | SendState::StreamWindowExhausted => {
                self.send_flow.streams_with_reserved_capacity == 0 && self.send_flow.queue.is_empty()
            }
            SendState::WaitingForCapacity(_) => return 0,
            SendState::CapacityReserved(_) => {
                self.remove_from_send_queue(id);
                true
            }
        };
        let frame_len = data.len().min(MAX_PAYLOAD_LEN).min(window);
        let count = if may_send { frame_len.min(capacity) } else { 0 };
        if count > 0 {
            self.write_data(id, &data[..count], end && count == data.len());
        } else if let Some(stream) = self.streams.get(id) {
            stream.send_state = if frame_len == 0 {
                SendState::StreamWindowExhausted
            } else {
                SendState::WaitingForCapacity(frame_len as u32)
            };
            match state {
                _ if frame_len == 0 => {}
                SendState::CapacityReserved(_) => self.send_flow.queue.push_front(id),
                _ => self.send_flow.queue.push_back(id),
            }
            self.has_pending_events |= frame_len > 0 && capacity > 0;
        }
        count
    }

    /// Like [`Self::send_data`], but a stream that has sent little does not wait for its turn.
    pub fn send_prioritized_data(&mut self, id: StreamId, data: &[u8]) -> usize {
        let flow = &mut self.send_flow;
        if let Some(stream) = self.streams.get(id)
            && stream.send_state == SendState::Idle
            && !(stream.is_reset || stream.send_ended)
        {
            let (batch, earlier_bytes) = stream.prioritized;
            let stream_bytes = data.len() + if batch == flow.batch { earlier_bytes as usize } else { 0 };
            if stream_bytes <= MAX_PRIORITIZED_STREAM_BYTES
                && flow.prioritized_bytes < MAX_PRIORITIZED_BYTES
                && data.len() as i64 <= stream.send_window.min(flow.window)
            {
                stream.prioritized = (flow.batch, stream_bytes as u32);
                flow.prioritized_bytes += FRAME_HEADER_LEN + data.len();
                self.write_data(id, data, false);
                return data.len();
            }
        }
        self.send_data(id, data, false)
    }

    /// Returns how many of its `available` bytes the caller should read for this stream now, or `None` if it has to
    /// wait for an [`Event::SendCapacity`]. Among many streams, bytes that cannot be sent yet stay where they are,
    /// instead of taking a buffer each.
    pub fn take_send_turn(&mut self, id: StreamId, available: impl FnOnce() -> usize) -> Option<usize> {
        if self.streams.len() < MIN_LONG_SEND_QUEUE {
            return Some(usize::MAX);
        }
        let capacity = self.send_capacity();
        let is_queue_long = self.send_flow.queue.len() >= MIN_LONG_SEND_QUEUE;
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset && !stream.send_ended)
        else {
            return Some(usize::MAX);
        };
        let window = stream.send_window.max(0) as usize;
        if stream.send_state == SendState::Idle
            && (window == 0 || is_queue_long)
            && let available = available()
            && available > MAX_PRIORITIZED_STREAM_BYTES
        {
            stream.send_state = if window == 0 {
                SendState::StreamWindowExhausted
            } else {
                self.send_flow.queue.push_back(id);
                SendState::WaitingForCapacity(available.min(MAX_PAYLOAD_LEN).min(window) as u32)
            };
        }
        match stream.send_state {
            SendState::StreamWindowExhausted | SendState::WaitingForCapacity(_) => None,
            // The caller still has to read in order to notice the end of its source.
            _ if window == 0 => Some(usize::MAX),
            SendState::CapacityReserved(_) if is_queue_long && capacity > 0 => Some(window.min(capacity)),
            _ => Some(window),
        }
    }

    /// Returns `true` if only unwritten output keeps the stream from sending, and not flow control.
    pub fn is_waiting_for_output(&mut self, id: StreamId) -> bool {
        let state = self.streams.get(id).map(|stream| stream.send_state);
        self.send_flow.window > 0 && matches!(state, Some(SendState::WaitingForCapacity(_)))
    }

    /// Sets how much output may wait before streams have to. Prioritized data does not count.
    pub fn set_max_queued_data(&mut self, bytes: usize) {
        self.has_pending_events |=
            bytes > self.send_flow.max_queued_data && self.send_flow.has_queued_streams();
        self.send_flow.max_queued_data = bytes;
    }

    fn write_data(&mut self, id: StreamId, data: &[u8], end: bool) {
        let Some(stream) = self.streams.get(id) else { return };
        stream.send_window -= data.len() as i64;
        stream.send_ended = end;
        stream.send_state = SendState::Idle;
        self.send_flow.window -= data.len() as i64;
        self.send_flow.window_updates_exempt_from_rate_limit += 2 * data.len() as u64;
        let flags = if end { frame::END_STREAM } else { 0 };
        frame::write_header(&mut self.output, data.len(), frame::DATA, flags, id.wire_id());
        self.output.extend_from_slice(data);
        self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
    }

    /// Returns how many data bytes fit in both the output buffer and the connection window.
    fn send_capacity(&self) -> usize {
        (self.send_flow.max_queued_data + self.send_flow.prioritized_bytes)
            .saturating_sub(self.unsent_len())
            .min(self.send_flow.window as usize)
    }

    /// Removes a stream from the send queue, or releases the capacity reserved for it.
    pub(super) fn remove_from_send_queue(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(id) else { return };
        match std::mem::replace(&mut stream.send_state, SendState::Idle) {
            SendState::Idle | SendState::StreamWindowExhausted => {}
            SendState::WaitingForCapacity(_) => self.send_flow.queue.retain(|queued| *queued != id),
            SendState::CapacityReserved(count) => {
                self.send_flow.streams_with_reserved_capacity -= 1;
                self.send_flow.reserved_bytes = self.send_flow.reserved_bytes.saturating_sub(count as usize);
                self.has_pending_events |= self.send_flow.has_queued_streams();
            }
        }
    }

    /// Reserves capacity for the next queued stream, if any is available.
    pub(super) fn reserve_capacity_for_next_stream(&mut self) -> Option<StreamId> {
        let capacity = self.send_capacity();
        if capacity <= self.send_flow.reserved_bytes {
            if capacity > 0 && self.send_flow.has_queued_streams() {
                self.next_deadline = self.next_deadline.min(self.now + UNUSED_SEND_CAPACITY_TIMEOUT);
            }
            return None;
        }
        let id = self.send_flow.queue.pop_front()?;
        if let Some(stream) = self.streams.get(id)
            && let SendState::WaitingForCapacity(count) = stream.send_state
        {
            stream.send_state = SendState::CapacityReserved(count);
            self.send_flow.streams_with_reserved_capacity += 1;
            self.send_flow.reserved_bytes += count as usize;
        }
        Some(id)
    }

    /// Takes back the send capacity that was reserved for streams but not used, so that an inactive stream
    /// cannot block the others.
    pub(super) fn reclaim_unused_send_capacity(&mut self) {
        self.send_flow.reserved_bytes = 0;
        self.has_pending_events |= self.send_flow.has_queued_streams();
    }

    /// Applies the peer's SETTINGS_INITIAL_WINDOW_SIZE, which changes the window of every open stream.
    pub(super) fn set_peer_initial_window(&mut self, window: u32) -> Result<()> {
        let change = i64::from(window) - i64::from(self.peer.initial_window);
        self.peer.initial_window = window;
        if change == 0 {
            return Ok(());
        }
        for _ in 0..self.streams.len() / STREAMS_PER_RATE_LIMIT_TOKEN {
            self.check_control_frame_rate_limit()?;
        }
        if !self.streams.ids().into_iter().all(|id| self.add_send_window(id, change)) {
            return Err(Error::new(Reason::FLOW_CONTROL_ERROR, "a flow-control window exceeds 2^31-1"));
        }
        Ok(())
    }

    /// Changes a stream's window, and queues the stream if that unblocks it. Returns `false` if the window
    /// overflows.
    fn add_send_window(&mut self, id: StreamId, change: i64) -> bool {
        let Some(stream) = self.streams.get(id) else { return true };
        stream.send_window += change;
        if stream.send_state == SendState::StreamWindowExhausted && stream.send_window > 0 {
            stream.send_state =
                SendState::WaitingForCapacity(stream.send_window.min(MAX_PAYLOAD_LEN as i64) as u32);
            self.send_flow.queue.push_back(id);
            self.has_pending_events = true;
        }
        stream.send_window <= i64::from(frame::MAX_U31)
    }

    /// Applies a WINDOW_UPDATE frame.
    pub(super) fn recv_window_update(
        &mut self,
        wire_id: u32,
        increment: u32,
    ) -> Result<Option<Event<'static>>> {
        match self.send_flow.window_updates_exempt_from_rate_limit.checked_sub(1) {
            Some(remaining) => self.send_flow.window_updates_exempt_from_rate_limit = remaining,
            None => self.check_control_frame_rate_limit()?,
        }
        if wire_id == 0 {
            self.send_flow.window += i64::from(increment);
            self.has_pending_events |= self.send_flow.has_queued_streams();
            (increment != 0).ok_or(Error::protocol("WINDOW_UPDATE with a zero increment"))?;
            if self.send_flow.window > i64::from(frame::MAX_U31) {
                return Err(Error::new(Reason::FLOW_CONTROL_ERROR, "a flow-control window exceeds 2^31-1"));
            }
            return Ok(None);
        }
        let Some(id) = self.streams.find(wire_id) else {
            let is_idle = self.is_idle_stream(wire_id);
            return if is_idle { Err(Error::protocol("WINDOW_UPDATE on an idle stream")) } else { Ok(None) };
        };
        if self.streams.get(id).is_none_or(|stream| stream.is_reset) {
            return Ok(None);
        }
        if increment == 0 {
            return self.fail_stream(id, Reason::PROTOCOL_ERROR).map(Some);
        }
        if !self.add_send_window(id, i64::from(increment)) {
            return self.fail_stream(id, Reason::FLOW_CONTROL_ERROR).map(Some);
        }
        Ok(None)
    }
}
