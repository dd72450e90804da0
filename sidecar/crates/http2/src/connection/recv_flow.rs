//! Flow control of received data (RFC 9113, 5.2).
//!
//! A stream's window is replenished as the caller consumes its data. The connection window is replenished as
//! soon as data arrives, so that a stalled stream cannot block the others.
//!
//! A stream's window is the connection's initial window plus its own growth. The caller chooses both.

use std::time::Duration;

use super::{
    CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA, Connection, INITIAL_WINDOW, Settings,
    control::INITIAL_WINDOW_SIZE,
};
use crate::{
    budget::Micros,
    error::{Error, PeerLimit, Reason, Result},
    event::Event,
    frame::{self, FrameHeader},
    streams::StreamId,
};

/// A stream's WINDOW_UPDATE is sent at the latest after this many bytes have been consumed. A distant peer
/// cannot use the part of the window that is held back, which lowers its throughput.
const MAX_PENDING_WINDOW_INCREMENT: u32 = 128 * 1024;

#[derive(Debug, Default)]
pub(super) struct RecvFlow {
    /// Bytes received since the last connection-level WINDOW_UPDATE.
    unacked_bytes: u32,
    /// The most recently advertised SETTINGS_INITIAL_WINDOW_SIZE.
    pub(super) stream_window: u32,
    /// Total bytes, across all streams, that the caller has received but not yet consumed.
    buffered_bytes: u64,
    /// Total bytes by which the streams' receive windows have grown.
    total_window_growth: u64,
    /// The value of `buffered_bytes` when the initial window last changed.
    buffered_bytes_at_last_window_resize: u64,
    /// The shortest time in which the peer has reacted to one of our frames.
    min_round_trip: Option<Micros>,
    round_trip_probe: Option<RoundTripProbe>,
}

impl RecvFlow {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { stream_window: settings.initial_stream_window, ..Self::default() }
    }

    pub(super) fn record_round_trip(&mut self, time: Micros) {
        self.min_round_trip = Some(self.min_round_trip.map_or(time, |min| min.min(time)));
    }

    fn advance_round_trip_probe(&mut self, stream: StreamId, length: u32, now: Micros) {
        let Some(probe) = self.round_trip_probe.as_mut().filter(|probe| probe.stream == stream) else {
            return;
        };
        probe.remaining_old_window -= i64::from(length);
        if let Some(probe) = self.round_trip_probe.take_if(|probe| probe.remaining_old_window < 0) {
            self.record_round_trip(now.saturating_sub(probe.sent_at));
        }
    }
}

/// Times a WINDOW_UPDATE until the first byte that the peer could not have sent without it. Unlike a PING, this
/// cannot exceed a gRPC server's limits.
#[derive(Debug)]
struct RoundTripProbe {
    stream: StreamId,
    sent_at: Micros,
    remaining_old_window: i64,
}

impl Connection {
    /// Handles a DATA frame header. Returns the receiving stream, `None` if the payload is to be discarded,
    /// or the reset event that the frame causes.
    pub(super) fn recv_data_frame_header(
        &mut self,
        header: FrameHeader,
    ) -> Result<Result<Option<StreamId>, Event<'static>>> {
        let FrameHeader { stream: wire_id, length, .. } = header;
        (wire_id != 0).ok_or(Error::protocol("DATA frame on stream 0"))?;
        // Frames are far below 4 GiB.
        let length = length as u32;
        if length > 0 {
            self.control_frame_rate_limiter.refill(CONTROL_FRAMES_ALLOWED_PER_HEADERS_OR_DATA);
        } else if !header.has_flag(frame::END_STREAM) {
            self.check_control_frame_rate_limit()?;
        }
        // The peer cannot exceed the connection window, so there is no check for that. The window is
        // replenished whenever a quarter of it is used, which always leaves room for the next frame.
        self.recv_flow.unacked_bytes += length;
        if self.recv_flow.unacked_bytes >= self.settings.connection_window / 4 {
            frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, 0, self.recv_flow.unacked_bytes);
            self.recv_flow.unacked_bytes = 0;
        }
        let Some(id) = self.streams.find(wire_id) else {
            return self.recv_data_on_closed_stream(wire_id, length).map(Ok);
        };
        let Some(stream) = self.streams.get(id) else { return Ok(Ok(None)) };
        if stream.reset_by_peer {
            self.reject_stream(wire_id, Reason::STREAM_CLOSED)?;
            return Ok(Ok(None));
        }
        if stream.is_reset {
            return Ok(Ok(None));
        }
        stream.unacked_bytes += length;
        self.recv_flow.advance_round_trip_probe(id, length, self.now);
        // Enforce the stream's full window even if we have since reduced it, because the peer may have sent
        // this data before it saw the reduction.
        let reason = if stream.receive_ended {
            Reason::STREAM_CLOSED
        } else if !self.is_server && !stream.has_final_response {
            Reason::PROTOCOL_ERROR
        } else if stream.unacked_bytes > self.settings.initial_stream_window + stream.recv_window_growth {
            Reason::FLOW_CONTROL_ERROR
        } else {
            return Ok(Ok(Some(id)));
        };
        self.fail_stream(id, reason).map(Err)
    }

    /// Discards data received on a closed stream.
    fn recv_data_on_closed_stream(&mut self, wire_id: u32, length: u32) -> Result<Option<StreamId>> {
        (!self.is_idle_stream(wire_id)).ok_or(Error::protocol("DATA on an idle stream"))?;
        if let Some((_, window)) =
            self.recently_reset_streams.iter_mut().rfind(|(reset_id, _)| *reset_id == wire_id)
        {
            *window -= i64::from(length);
            if *window < 0 && length > 0 {
                return Err(Error::new(
                    Reason::FLOW_CONTROL_ERROR,
                    "DATA exceeds the stream's flow-control window",
                ));
            }
        } else if !self.was_reset_locally(wire_id) {
            self.reject_stream(wire_id, Reason::STREAM_CLOSED)?;
        }
        if length == 0 {
            self.check_control_frame_rate_limit()?;
        }
        Ok(None)
    }

    /// Returns how many more bytes the peer may send on a stream.
    pub(super) fn remaining_recv_window(&mut self, id: StreamId) -> i64 {
        let initial = i64::from(self.settings.initial_stream_window);
        self.streams.get(id).map_or(initial, |stream| {
            initial + i64::from(stream.recv_window_growth) - i64::from(stream.unacked_bytes)
        })
    }

    /// Adds `count` to the bytes that the caller has received but not yet consumed. Fails if the peer ignores a
    /// lowered initial window.
    pub(super) fn add_buffered_bytes(&mut self, count: usize) -> Result<()> {
        self.recv_flow.buffered_bytes += count as u64;
        // The peer may have sent this much before it saw the change.
        let tolerance = 2 * u64::from(self.settings.connection_window);
        if self.recv_flow.buffered_bytes <= tolerance {
            return Ok(());
        }
        let stream_windows = self.streams.len() as u64 * u64::from(self.recv_flow.stream_window)
            + self.recv_flow.total_window_growth;
        let limit = self.recv_flow.buffered_bytes_at_last_window_resize + tolerance + stream_windows;
        if self.recv_flow.buffered_bytes > limit { Err(PeerLimit::BufferedBytes.into()) } else { Ok(()) }
    }

    /// Reports that the caller has consumed `count` bytes of a stream's data, which lets the peer send that
    /// many more.
    pub fn release_capacity(&mut self, id: StreamId, count: usize) {
        let Some(stream) = self.streams.get(id) else { return };
        let count = count.min(stream.buffered_bytes as usize) as u32;
        stream.buffered_bytes -= count;
        self.recv_flow.buffered_bytes -= u64::from(count);
        self.replenish_stream_window(id, count);
    }

    /// Removes a released stream's buffered bytes and window growth from the connection totals.
    pub(super) fn release_stream_recv_accounting(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(id) else { return };
        self.recv_flow.buffered_bytes -= u64::from(std::mem::take(&mut stream.buffered_bytes));
        self.recv_flow.total_window_growth -= u64::from(stream.recv_window_growth);
        self.recv_flow.round_trip_probe.take_if(|probe| probe.stream == id);
    }

    /// Returns an upper bound on the round-trip time without queues.
    pub fn round_trip_time(&self) -> Duration {
        Duration::from_micros(self.recv_flow.min_round_trip.unwrap_or(self.now))
    }

    pub fn initial_window(&self) -> u32 {
        self.recv_flow.stream_window
    }

    pub fn max_stream_window(&self) -> u32 {
        self.settings.max_stream_window
    }

    /// Changes the initial window, up to [`Settings::initial_stream_window`]. Streams keep their growth.
    pub fn set_initial_window(&mut self, size: u32) {
        let size = size.min(self.settings.initial_stream_window);
        if size == self.recv_flow.stream_window || self.error.is_some() {
            return;
        }
        self.recv_flow.stream_window = size;
        self.recv_flow.buffered_bytes_at_last_window_resize = self.recv_flow.buffered_bytes;
        self.write_settings([(INITIAL_WINDOW_SIZE, size)].into_iter());
        // The increments that are held back may exceed a smaller window, which would stall the peer.
        for id in self.streams.ids() {
            self.replenish_stream_window(id, 0);
        }
    }

    /// Returns by how much a stream's window exceeds the initial window.
    pub fn window_growth(&mut self, id: StreamId) -> u32 {
        self.streams.get(id).map_or(0, |stream| stream.recv_window_growth)
    }

    /// Resizes a stream's window. It grows at once, but shrinks only as its data is consumed.
    pub fn set_window_growth(&mut self, id: StreamId, growth: u32) {
        let remaining_old_window = self.remaining_recv_window(id);
        let Some(stream) = self.streams.get(id) else { return };
        (stream.target_window_growth, stream.is_window_reclaimed) = (growth, false);
        let increment = growth.saturating_sub(stream.recv_window_growth);
        if increment == 0 || stream.is_reset || stream.receive_ended {
            return;
        }
        stream.recv_window_growth = growth;
        self.recv_flow.total_window_growth += u64::from(increment);
        self.recv_flow.round_trip_probe.get_or_insert(RoundTripProbe {
            stream: id,
            sent_at: self.now,
            remaining_old_window,
        });
        let consumed = std::mem::take(&mut stream.pending_window_increment);
        stream.unacked_bytes -= consumed;
        frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, id.wire_id(), increment + consumed);
    }

    /// Asks the peer to give up the unused growth of a stream's window. Only another sidecar does so.
    pub fn reclaim_window(&mut self, id: StreamId) {
        let Some(stream) = self.streams.get(id).filter(|stream| !stream.is_reset) else { return };
        if stream.recv_window_growth > 0 && !std::mem::replace(&mut stream.is_window_reclaimed, true) {
            stream.target_window_growth = 0;
            frame::write_u32_frame(
                &mut self.output,
                frame::WINDOW_RETURN,
                id.wire_id(),
                stream.recv_window_growth,
            );
        }
    }

    pub(super) fn recv_window_return(&mut self, header: FrameHeader, payload: &[u8]) -> Result<()> {
        self.check_control_frame_rate_limit()?;
        let count = frame::parse_u32_payload(payload)?;
        let Some(id) = self.streams.find(header.stream).filter(|_| header.stream != 0) else { return Ok(()) };
        let Some(stream) = self.streams.get(id) else { return Ok(()) };
        if header.has_flag(frame::ACK) {
            // Returned bytes count as received and consumed, so the peer gets back any that are wanted again.
            let window = self.settings.initial_stream_window + stream.recv_window_growth;
            let count = count.min(window.saturating_sub(stream.unacked_bytes));
            stream.unacked_bytes += count;
            self.replenish_stream_window(id, count);
        } else {
            let count = stream.send_window.clamp(0, count.into());
            stream.send_window -= count;
            frame::write_header(&mut self.output, 4, frame::WINDOW_RETURN, frame::ACK, header.stream);
            self.output.extend_from_slice(&(count as u32).to_be_bytes());
        }
        Ok(())
    }

    /// Adds `count` bytes to a stream's receive window. The WINDOW_UPDATE is only sent once enough bytes have
    /// accumulated.
    pub(super) fn replenish_stream_window(&mut self, id: StreamId, count: u32) {
        let Some(stream) = self.streams.get(id) else { return };
        stream.pending_window_increment += count;
        if stream.recv_window_growth > stream.target_window_growth {
            let withheld =
                stream.pending_window_increment.min(stream.recv_window_growth - stream.target_window_growth);
            stream.pending_window_increment -= withheld;
            stream.unacked_bytes -= withheld;
            stream.recv_window_growth -= withheld;
            self.recv_flow.total_window_growth -= u64::from(withheld);
        }
        let window = self.recv_flow.stream_window + stream.recv_window_growth;
        let fraction = if window > 2 * INITIAL_WINDOW { window / 4 } else { window / 2 };
        let threshold = fraction.min(MAX_PENDING_WINDOW_INCREMENT);
        if stream.pending_window_increment < threshold || stream.is_reset || stream.receive_ended {
            return;
        }
        let increment = std::mem::take(&mut stream.pending_window_increment);
        stream.unacked_bytes -= increment;
        frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, id.wire_id(), increment);
    }
}
