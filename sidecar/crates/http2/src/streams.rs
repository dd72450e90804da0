//! The stream table of one connection, with reusable slots.

use std::collections::VecDeque;

use crate::budget::Micros;

/// A handle to a stream: its slot in the stream table and its ID on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StreamId {
    slot: u32,
    wire_id: u32,
}

impl StreamId {
    /// Returns the stream's index in the table. Slots are unique among active streams, and freed slots are
    /// reused before new ones are added.
    pub fn slot(self) -> usize {
        self.slot as usize
    }

    /// Returns the stream identifier used in frames.
    pub fn wire_id(self) -> u32 {
        self.wire_id
    }
}

#[derive(Debug, Default)]
pub(crate) struct StreamTable {
    /// The wire ID of the stream in each slot, or 0 if the slot is free.
    wire_ids: Vec<u32>,
    streams: Vec<Stream>,
    free_slots: Vec<u32>,
    /// Active streams sorted by wire ID, which is the order in which they were opened.
    sorted_ids: VecDeque<StreamId>,
    /// Caches the most recently used slot.
    last_accessed_slot: usize,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Stream {
    /// Bytes that may still be sent. Negative if the peer has shrunk the window below what is in flight.
    pub(crate) send_window: i64,
    /// Bytes by which the receive window has grown beyond its initial size.
    pub(crate) recv_window_growth: u32,
    /// Bytes that were received and not yet returned to the peer by WINDOW_UPDATE.
    pub(crate) unacked_bytes: u32,
    /// Bytes delivered to the caller and not yet consumed.
    pub(crate) buffered_bytes: u32,
    /// Bytes that the caller has consumed, and that the next WINDOW_UPDATE will add back to the window.
    pub(crate) pending_window_increment: u32,
    /// The growth that the caller wants. Consumed bytes are not returned to the peer while it has more.
    pub(crate) target_window_growth: u32,
    /// The peer was asked to return the growth, and the window has not been resized since.
    pub(crate) is_window_reclaimed: bool,
    /// The latest batch of output in which the stream went ahead of others, and with how many bytes.
    pub(crate) prioritized: (u32, u32),
    pub(crate) opened_at: Micros,
    /// Body bytes still expected, if the length is known.
    pub(crate) remaining_content_length: Option<u64>,
    /// The final (non-1xx) response headers have been sent or received.
    pub(crate) has_final_response: bool,
    /// The request method is HEAD, so the response has no body.
    pub(crate) is_head_request: bool,
    pub(crate) send_ended: bool,
    pub(crate) receive_ended: bool,
    /// Either side has reset the stream.
    pub(crate) is_reset: bool,
    /// The peer has reset the stream and must not send any more on it.
    pub(crate) reset_by_peer: bool,
    pub(crate) send_state: SendState,
}

/// The state of a stream in the DATA frame scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum SendState {
    /// The caller has no data waiting.
    #[default]
    Idle,
    /// The stream's own window is exhausted.
    StreamWindowExhausted,
    /// The stream is in the send queue, and wants to send this many bytes.
    WaitingForCapacity(u32),
    /// The caller was told that it may send, and this many bytes are reserved for it.
    CapacityReserved(u32),
}

impl Stream {
    pub(crate) fn new(send_window: i64, now: Micros) -> Self {
        Self { send_window, opened_at: now, ..Self::default() }
    }

    /// Returns `true` if the stream was reset or has ended in both directions.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_reset || self.send_ended && self.receive_ended
    }
}

impl StreamTable {
    pub(crate) fn insert(&mut self, wire_id: u32, stream: Stream) -> StreamId {
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.wire_ids.push(0);
            self.streams.push(stream.clone());
            self.wire_ids.len() as u32 - 1
        });
        self.wire_ids[slot as usize] = wire_id;
        self.streams[slot as usize] = stream;
        self.last_accessed_slot = slot as usize;
        let id = StreamId { slot, wire_id };
        self.sorted_ids.push_back(id);
        id
    }

    pub(crate) fn remove(&mut self, id: StreamId) {
        if self.sorted_ids.front() == Some(&id) {
            self.sorted_ids.pop_front();
        } else if let Some(position) = self.position(id.wire_id) {
            self.sorted_ids.remove(position);
        }
        self.wire_ids[id.slot()] = 0;
        self.free_slots.push(id.slot);
    }

    pub(crate) fn find(&mut self, wire_id: u32) -> Option<StreamId> {
        if self.wire_ids.get(self.last_accessed_slot) != Some(&wire_id) {
            self.last_accessed_slot = self.sorted_ids[self.position(wire_id)?].slot();
        }
        Some(StreamId { slot: self.last_accessed_slot as u32, wire_id })
    }

    fn position(&self, wire_id: u32) -> Option<usize> {
        self.sorted_ids.binary_search_by_key(&wire_id, |id| id.wire_id).ok()
    }

    /// Returns the stream, or `None` if the caller has released it.
    pub(crate) fn get(&mut self, id: StreamId) -> Option<&mut Stream> {
        if self.wire_ids.get(id.slot()) == Some(&id.wire_id) { self.streams.get_mut(id.slot()) } else { None }
    }

    /// Returns the number of active streams.
    pub(crate) fn len(&self) -> usize {
        self.wire_ids.len() - self.free_slots.len()
    }

    /// Returns all active streams, oldest first.
    pub(crate) fn ids(&self) -> Vec<StreamId> {
        self.sorted_ids.iter().copied().collect()
    }

    /// Frees the table's memory if it is empty and has grown beyond eight slots.
    pub(crate) fn shrink_if_empty(&mut self) {
        if self.len() == 0 && self.wire_ids.len() > 8 {
            *self = Self::default();
        }
    }
}
