//! Sending and receiving control frames: SETTINGS, PING, GOAWAY, RST_STREAM and PRIORITY.

use super::{
    Connection, INITIAL_WINDOW,
    shutdown::{SHUTDOWN_PING_PAYLOAD, ShutdownState},
};
use crate::{
    budget::{Micros, SECOND},
    error::{Error, Reason, Result},
    event::{Event, ResetCause},
    frame::{self, FrameHeader},
    head::MAX_HEADER_LIST_BYTES,
};

/// Canceling a stream before it reaches this age counts as a rapid reset.
const RAPID_RESET_MAX_STREAM_AGE: Micros = SECOND / 1000;

const HEADER_TABLE_SIZE: u16 = 1;
const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(super) const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
const MAX_HEADER_LIST_SIZE: u16 = 6;
const ENABLE_CONNECT_PROTOCOL: u16 = 8;
const NO_RFC7540_PRIORITIES: u16 = 9;

impl Connection {
    /// Sends the connection preface and our SETTINGS. Omitted settings keep their RFC defaults.
    pub(super) fn send_preface(&mut self) {
        if !self.is_server {
            self.output.extend_from_slice(frame::PREFACE);
        }
        let role_setting = if self.is_server {
            (MAX_CONCURRENT_STREAMS, self.settings.max_streams)
        } else {
            (ENABLE_PUSH, 0)
        };
        let extended_connect = self.is_server && self.settings.extended_connect;
        let window = self.recv_flow.stream_window;
        let settings = [
            Some(role_setting),
            (window != INITIAL_WINDOW).then_some((INITIAL_WINDOW_SIZE, window)),
            Some((MAX_HEADER_LIST_SIZE, MAX_HEADER_LIST_BYTES as u32)),
            Some((NO_RFC7540_PRIORITIES, 1)),
            extended_connect.then_some((ENABLE_CONNECT_PROTOCOL, 1)),
        ];
        self.write_settings(settings.into_iter().flatten());
        if self.settings.connection_window > INITIAL_WINDOW {
            let increment = self.settings.connection_window - INITIAL_WINDOW;
            frame::write_u32_frame(&mut self.output, frame::WINDOW_UPDATE, 0, increment);
        }
    }

    pub(super) fn write_settings(&mut self, settings: impl Iterator<Item = (u16, u32)> + Clone) {
        frame::write_header(&mut self.output, settings.clone().count() * 6, frame::SETTINGS, 0, 0);
        for (id, value) in settings {
            self.output.extend_from_slice(&id.to_be_bytes());
            self.output.extend_from_slice(&value.to_be_bytes());
        }
    }

    pub(super) fn recv_control_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
    ) -> Result<Option<Event<'static>>> {
        let FrameHeader { kind, stream: wire_id, .. } = header;
        let is_connection_level = matches!(kind, frame::SETTINGS | frame::PING | frame::GOAWAY);
        if kind != frame::WINDOW_UPDATE && is_connection_level != (wire_id == 0) {
            return Err(Error::protocol("invalid stream ID for frame type"));
        }
        if kind != frame::WINDOW_UPDATE {
            self.check_control_frame_rate_limit()?;
        }
        match kind {
            frame::PRIORITY => self.recv_priority(wire_id, payload),
            frame::RST_STREAM => self.recv_rst_stream(wire_id, Reason(frame::parse_u32_payload(payload)?)),
            frame::SETTINGS => self.recv_settings(header, payload).map(|()| None),
            frame::PING => self.recv_ping(header, payload).map(|()| None),
            frame::GOAWAY => self.recv_goaway(payload),
            frame::WINDOW_UPDATE => {
                self.recv_window_update(wire_id, frame::parse_u32_payload(payload)? & frame::MAX_U31)
            }
            // PUSH_PROMISE: our client disables push, and a server must never receive it.
            _ => Err(Error::protocol("unexpected PUSH_PROMISE frame")),
        }
    }

    /// Validates a PRIORITY frame and otherwise ignores it, since RFC 7540 priorities are deprecated.
    fn recv_priority(&mut self, wire_id: u32, payload: &[u8]) -> Result<Option<Event<'static>>> {
        let reason = match *payload {
            [a, b, c, d, _] if u32::from_be_bytes([a, b, c, d]) & frame::MAX_U31 != wire_id => {
                return Ok(None);
            }
            [_, _, _, _, _] => Reason::PROTOCOL_ERROR,
            _ => Reason::FRAME_SIZE_ERROR,
        };
        match self.streams.find(wire_id) {
            Some(id) => self.fail_stream(id, reason).map(Some),
            None => Err(Error::new(reason, "malformed PRIORITY frame")),
        }
    }

    fn recv_rst_stream(&mut self, wire_id: u32, reason: Reason) -> Result<Option<Event<'static>>> {
        (!self.is_idle_stream(wire_id)).ok_or(Error::protocol("RST_STREAM on an idle stream"))?;
        let Some(id) = self.streams.find(wire_id) else { return Ok(None) };
        if !self.mark_reset(id) {
            return Ok(None);
        }
        let Some(stream) = self.streams.get(id) else { return Ok(None) };
        stream.reset_by_peer = true;
        // A server that has started responding has processed the request, even if it sends REFUSED_STREAM.
        let is_unprocessed =
            !self.is_server && !stream.has_final_response && reason == Reason::REFUSED_STREAM;
        if self.is_server && !stream.has_final_response {
            if self.now < stream.opened_at + RAPID_RESET_MAX_STREAM_AGE {
                self.check_stream_reset_rate_limit()?;
            } else {
                self.stream_reset_rate_limiter.refill(1);
            }
        }
        let cause = if is_unprocessed { ResetCause::Unprocessed } else { ResetCause::Peer };
        Ok(Some(Event::Reset { stream: id, reason, cause }))
    }

    fn recv_settings(&mut self, header: FrameHeader, payload: &[u8]) -> Result<()> {
        let (settings, rest) = payload.as_chunks::<6>();
        let is_ack = header.has_flag(frame::ACK);
        if !rest.is_empty() || is_ack && !payload.is_empty() {
            return Err(Error::new(Reason::FRAME_SIZE_ERROR, "invalid SETTINGS frame length"));
        }
        if is_ack {
            // The first SETTINGS frame was sent at time zero.
            self.recv_flow.record_round_trip(self.now);
            return Ok(());
        }
        // Apply only the last window size in the frame, because each change iterates over all streams.
        let mut window = self.peer.initial_window;
        for [a, b, value @ ..] in settings {
            let id = u16::from_be_bytes([*a, *b]);
            let value = u32::from_be_bytes(*value);
            self.apply_setting(id, value)?;
            if id == INITIAL_WINDOW_SIZE {
                window = value;
            }
        }
        self.set_peer_initial_window(window)?;
        self.peer.awaiting_settings = false;
        frame::write_header(&mut self.output, 0, frame::SETTINGS, frame::ACK, 0);
        Ok(())
    }

    fn apply_setting(&mut self, id: u16, value: u32) -> Result<()> {
        match id {
            HEADER_TABLE_SIZE => self.encoder.set_max_table_size(value),
            ENABLE_PUSH if value > u32::from(self.is_server) => {
                return Err(Error::protocol("invalid SETTINGS_ENABLE_PUSH value"));
            }
            MAX_CONCURRENT_STREAMS => self.peer.max_streams = value,
            INITIAL_WINDOW_SIZE if value > frame::MAX_U31 => {
                return Err(Error::new(Reason::FLOW_CONTROL_ERROR, "a flow-control window exceeds 2^31-1"));
            }
            MAX_FRAME_SIZE if !(1 << 14..1 << 24).contains(&value) => {
                return Err(Error::protocol("SETTINGS_MAX_FRAME_SIZE is out of range"));
            }
            ENABLE_CONNECT_PROTOCOL if value > 1 || value == 0 && self.peer.extended_connect => {
                return Err(Error::protocol("invalid SETTINGS_ENABLE_CONNECT_PROTOCOL value"));
            }
            ENABLE_CONNECT_PROTOCOL => self.peer.extended_connect = value == 1,
            _ => {}
        }
        Ok(())
    }

    fn recv_ping(&mut self, header: FrameHeader, payload: &[u8]) -> Result<()> {
        let Ok(payload) = <[u8; 8]>::try_from(payload) else {
            return Err(Error::new(Reason::FRAME_SIZE_ERROR, "invalid PING frame length"));
        };
        if !header.has_flag(frame::ACK) {
            self.keepalive.answer_or_hold(payload, self.now, &mut self.output);
        } else if payload == SHUTDOWN_PING_PAYLOAD
            && matches!(self.shutdown, ShutdownState::FirstGoAwaySent(_))
        {
            self.send_final_goaway();
        }
        Ok(())
    }

    /// Handles GOAWAY: the peer accepts no new streams and will not process any above the last stream ID.
    fn recv_goaway(&mut self, payload: &[u8]) -> Result<Option<Event<'static>>> {
        let Some(([a, b, c, d, reason @ ..], _)) = payload.split_first_chunk::<8>() else {
            return Err(Error::new(Reason::FRAME_SIZE_ERROR, "GOAWAY frame is too short"));
        };
        let last_stream_id = u32::from_be_bytes([*a, *b, *c, *d]) & frame::MAX_U31;
        let reason = Reason(u32::from_be_bytes(*reason));
        self.peer.goaway_received = true;
        if !self.is_server {
            let excluded = self.streams.ids().into_iter().filter(|id| id.wire_id() > last_stream_id);
            self.unprocessed_streams.extend(excluded.map(|id| (id, reason)));
            self.has_pending_events = true;
        }
        Ok(Some(Event::GoAway { reason }))
    }
}
