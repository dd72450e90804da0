//! Detects that a client has disconnected while waiting for a backend, so that it can leave the queue.

use sidecar_net::{Stream, tls::BufferedHello};

use super::postgres::StartupBytes;

pub(super) struct WaitingClient<'a> {
    stream: &'a mut Stream,
    /// Whether any data has been read from the client.
    has_sent_data: bool,
    /// Whether the client is in a handshake, in which it must send more data after the server responds.
    in_handshake: bool,
    /// Returns `true` once [`Self::wait_for_disconnect`] has completed.
    pub(super) has_disconnected: bool,
}

impl<'a> WaitingClient<'a> {
    pub(super) fn new(stream: &'a mut Stream, startup: &StartupBytes, speaks_postgres: bool) -> Self {
        let has_sent = !startup.bytes.is_empty();
        let in_handshake =
            speaks_postgres || startup.requests_tls || BufferedHello::looks_like_tls(&startup.bytes);
        Self { stream, has_sent_data: has_sent, in_handshake, has_disconnected: false }
    }

    /// Completes when the client disconnects. A connection error always counts as a disconnect. EOF only
    /// counts if the client has sent nothing or is in a handshake; otherwise it may have half-closed after a
    /// request and still expect the response.
    pub(super) async fn wait_for_disconnect(&mut self) {
        let has_sent = self.stream.wait_for_peer_close().await || self.has_sent_data;
        if has_sent && !self.in_handshake {
            self.stream.socket().wait_for_error().await;
        }
        self.has_disconnected = true;
    }
}
