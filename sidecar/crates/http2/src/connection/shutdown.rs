//! Closing the connection with GOAWAY, gracefully or because of an error.

use super::{Connection, output::MAX_UNSENT_BYTES};
use crate::{
    budget::{Micros, SECOND},
    error::{Error, Reason},
    frame::{self, MAX_U31},
};

/// How long to wait for the PING ACK that confirms the first GOAWAY before sending the final GOAWAY. The
/// connection stays open after this timeout, because the peer may still be reading a large response that
/// precedes the PING.
pub(super) const GOAWAY_TIMEOUT: Micros = 20 * SECOND;

/// Payload of the PING that follows the first GOAWAY. Its ACK shows that the peer has seen the GOAWAY.
pub(super) const SHUTDOWN_PING_PAYLOAD: [u8; 8] = *b"leaving ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShutdownState {
    Running,
    /// The first GOAWAY was sent at this time. Requests that the peer sent before seeing it are still
    /// accepted.
    FirstGoAwaySent(Micros),
    /// The final GOAWAY, with the last accepted stream ID, was sent.
    FinalGoAwaySent,
}

impl Connection {
    /// Starts a graceful shutdown. In-flight requests are still served, and the connection [is
    /// closed](Self::is_closed) once they complete.
    pub fn graceful_shutdown(&mut self) {
        if self.shutdown != ShutdownState::Running || self.error.is_some() {
            return;
        }
        if self.is_server {
            self.shutdown = ShutdownState::FirstGoAwaySent(self.now);
            self.send_goaway(MAX_U31, Reason::NO_ERROR, "");
            frame::write_header(&mut self.output, SHUTDOWN_PING_PAYLOAD.len(), frame::PING, 0, 0);
            self.output.extend_from_slice(&SHUTDOWN_PING_PAYLOAD);
            self.next_deadline = self.next_deadline.min(self.now + GOAWAY_TIMEOUT);
        } else {
            self.send_final_goaway();
        }
    }

    /// Tells the peer that the streams which have not arrived yet will not be processed.
    pub fn refuse_further_streams(&mut self) {
        if self.shutdown != ShutdownState::FinalGoAwaySent && self.error.is_none() {
            self.send_final_goaway();
        }
    }

    /// Sends a GOAWAY with the ID of the last stream that will be processed.
    pub(super) fn send_final_goaway(&mut self) {
        self.shutdown = ShutdownState::FinalGoAwaySent;
        self.max_accepted_stream_id = self.last_peer_stream_id;
        self.send_goaway(self.last_peer_stream_id, Reason::NO_ERROR, "");
    }

    /// Returns `true` if the transport can be closed once the remaining output is written.
    pub fn is_closed(&self) -> bool {
        self.error.is_some()
            || self.streams.len() == 0
                && (self.shutdown == ShutdownState::FinalGoAwaySent
                    || self.peer.goaway_received && !self.is_server)
    }

    pub(super) fn fail(&mut self, error: Error) -> Error {
        self.error = Some(error);
        if self.unsent_len() <= MAX_UNSENT_BYTES {
            self.send_goaway(
                self.last_peer_stream_id.min(self.max_accepted_stream_id),
                error.reason,
                error.cause,
            );
        }
        error
    }

    fn send_goaway(&mut self, last_stream_id: u32, reason: Reason, cause: &str) {
        frame::write_header(&mut self.output, 8 + cause.len(), frame::GOAWAY, 0, 0);
        self.output.extend_from_slice(&last_stream_id.to_be_bytes());
        self.output.extend_from_slice(&reason.0.to_be_bytes());
        self.output.extend_from_slice(cause.as_bytes());
    }
}
