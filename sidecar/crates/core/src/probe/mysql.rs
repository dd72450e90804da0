//! The MySQL and MariaDB health check: reads the greeting, attempts a login, and quits.
//!
//! Disconnecting before answering the greeting counts as an interrupted connection, and after several of
//! those the server blocks the client's address. The check therefore always completes the login, even if it
//! is denied.

use bytes::{Buf, BufMut, BytesMut};
use crds::config::MysqlCheck;

use super::{
    Result,
    session::{ProbeSession, SessionStep, sanitize_message},
};

/// Why a MySQL health check failed. Users see these messages.
#[derive(Debug, thiserror::Error)]
pub enum MysqlProbeError {
    #[error("MySQL replied: {message} ({code})")]
    ServerError { message: String, code: u16 },
    #[error("MySQL has too many connections; raise max_connections")]
    TooManyConnections,
    #[error(
        "MySQL has blocked this address after too many interrupted connections (1129); run mysqladmin \
         flush-hosts, or raise max_connect_errors"
    )]
    HostBlocked,
    #[error("invalid MySQL response; correct the port or the check type")]
    InvalidResponse,
}

/// The capability flags `PROTOCOL_41`, `SECURE_CONNECTION` and `PLUGIN_AUTH`.
const CLIENT_CAPABILITIES: u32 = 0x0008_8200;
const MAX_PACKET_SIZE: u32 = 1 << 24;
const CHARSET_UTF8MB4: u8 = 45;

/// Maximum number of packets that the server may send during a login. This allows for an authentication
/// switch and a request for more data.
const MAX_LOGIN_PACKETS: u8 = 4;

/// Packet types, identified by the first payload byte.
const OK_PACKET: u8 = 0;
const AUTH_MORE_DATA: u8 = 1;
const HANDSHAKE_V10: u8 = 10;
const AUTH_SWITCH_REQUEST: u8 = 0xfe;
const ERR_PACKET: u8 = 0xff;

/// The client state of one MySQL health check.
pub(super) struct MysqlSession<'a> {
    settings: &'a MysqlCheck,
    packets_received: u8,
    is_logged_in: bool,
}

impl ProbeSession for MysqlSession<'_> {
    /// Returns an empty message, because in MySQL the server speaks first.
    fn opening_message(&mut self) -> Result<BytesMut> {
        Ok(BytesMut::new())
    }

    fn receive(&mut self, received: &mut BytesMut) -> Result<SessionStep> {
        let Some((sequence_id, body)) = decode_packet(received) else { return Ok(SessionStep::Read) };
        let greeted = self.packets_received > 0;
        self.packets_received += 1;
        match body.first() {
            Some(&ERR_PACKET) => self.handle_error(&body[1..]),
            Some(&HANDSHAKE_V10) if !greeted => {
                Ok(SessionStep::Send(encode_packet(sequence_id.wrapping_add(1), &self.handshake_response())))
            }
            Some(&OK_PACKET) if greeted => {
                self.is_logged_in = true;
                Ok(SessionStep::Healthy)
            }
            // Send an empty password, whichever plugin the server asks for.
            Some(&AUTH_SWITCH_REQUEST | &AUTH_MORE_DATA)
                if greeted && self.packets_received <= MAX_LOGIN_PACKETS =>
            {
                Ok(SessionStep::Send(encode_packet(sequence_id.wrapping_add(1), &[0])))
            }
            _ => Err(MysqlProbeError::InvalidResponse.into()),
        }
    }

    fn closing_message(&self) -> BytesMut {
        const QUIT: &[u8] = &[1];
        if self.is_logged_in { encode_packet(0, QUIT) } else { BytesMut::new() }
    }
}

impl<'a> MysqlSession<'a> {
    pub(super) fn new(settings: &'a MysqlCheck) -> Self {
        Self { settings, packets_received: 0, is_logged_in: false }
    }

    fn handshake_response(&self) -> Vec<u8> {
        let mut message = Vec::with_capacity(96);
        message.put_u32_le(CLIENT_CAPABILITIES);
        message.put_u32_le(MAX_PACKET_SIZE);
        message.put_u8(CHARSET_UTF8MB4);
        message.put_bytes(0, 23);
        message.put_slice(self.settings.user.as_bytes());
        // The user name's NUL terminator, and an empty password.
        message.put_bytes(0, 2);
        message.put_slice(b"mysql_native_password\0");
        message
    }

    /// Classifies an error packet. A server that rejects the user or the host, or requires TLS, is still
    /// healthy.
    fn handle_error(&self, mut message: &[u8]) -> Result<SessionStep> {
        const TOO_MANY_CONNECTIONS_CODES: [u16; 2] = [1040, 1203];
        const HOST_IS_BLOCKED: u16 = 1129;
        const SERVER_SHUTDOWN: u16 = 1053;
        let code = message.try_get_u16_le().map_err(|_| MysqlProbeError::InvalidResponse)?;
        // Skip the `#` marker and the SQLSTATE.
        let message =
            if message.first() == Some(&b'#') { message.get(6..).unwrap_or_default() } else { message };
        match code {
            HOST_IS_BLOCKED => Err(MysqlProbeError::HostBlocked.into()),
            code if TOO_MANY_CONNECTIONS_CODES.contains(&code) => {
                Err(MysqlProbeError::TooManyConnections.into())
            }
            code if code == SERVER_SHUTDOWN || code < 1000 => {
                Err(MysqlProbeError::ServerError { message: sanitize_message(message, None), code }.into())
            }
            _ => Ok(SessionStep::Healthy),
        }
    }
}

/// Consumes one complete packet and returns its sequence ID and payload.
fn decode_packet(received: &mut BytesMut) -> Option<(u8, BytesMut)> {
    let [a, b, c, sequence_id] = *received.first_chunk()?;
    let length = u32::from_le_bytes([a, b, c, 0]) as usize;
    if received.len() < 4 + length {
        return None;
    }
    received.advance(4);
    Some((sequence_id, received.split_to(length)))
}

fn encode_packet(sequence_id: u8, body: &[u8]) -> BytesMut {
    let mut message = BytesMut::with_capacity(4 + body.len());
    // Every packet that the check sends is shorter than 16 MiB.
    message.put_uint_le(body.len() as u64, 3);
    message.put_u8(sequence_id);
    message.put_slice(body);
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::session::tests::exchange;

    fn greeting() -> Vec<u8> {
        encode_packet(0, &[b"\x0a8.4.0\0".as_slice(), &[7; 60]].concat()).to_vec()
    }

    fn error_packet(sequence_id: u8, code: u16, text: &str) -> Vec<u8> {
        encode_packet(sequence_id, &[&[ERR_PACKET][..], &code.to_le_bytes(), text.as_bytes()].concat())
            .to_vec()
    }

    fn check(replies: &[&[u8]]) -> Result<Vec<Vec<u8>>, String> {
        let settings = MysqlCheck::default();
        exchange(&mut MysqlSession::new(&settings), replies).map_err(|error| error.to_string())
    }

    #[test]
    fn always_completes_login() {
        let ok = encode_packet(2, &[OK_PACKET, 0, 0, 2, 0, 0, 0]);
        let sent = check(&[&greeting(), &ok]).unwrap();
        assert_eq!(sent.len(), 2);
        assert_eq!((&sent[1][3..8], sent[1].len() - 4), (&[1, 0, 0x82, 8, 0][..], usize::from(sent[1][0])));
        assert!(sent[1].ends_with(b"sidecar\0\0mysql_native_password\0"));
        let denied = error_packet(2, 1045, "#28000Access denied for user 'sidecar'@'10.0.0.1'");
        assert_eq!(
            check(&[&greeting(), &denied]).unwrap().len(),
            2,
            "a server that denies access is healthy"
        );
        let auth_switch = encode_packet(2, b"\xfecaching_sha2_password\0saltsaltsaltsaltsalt\0");
        let denied = error_packet(4, 1045, "#28000Access denied");
        let sent = check(&[&greeting(), &auth_switch, &denied]).unwrap();
        assert_eq!(sent[2], [1, 0, 0, 3, 0], "the password is empty for any plugin");
    }

    #[test]
    fn unavailable_server_reports_reason() {
        for (reply, expected) in [
            (error_packet(0, 1129, "Host '10.0.0.1' is blocked"), "run mysqladmin flush-hosts"),
            (
                error_packet(0, 1053, "#08S01Server shutdown in progress"),
                "MySQL replied: Server shutdown in progress (1053)",
            ),
            (b"+PONG\r\n".to_vec(), "connection closed without a response"),
            (encode_packet(0, b"hello").to_vec(), "invalid MySQL response"),
        ] {
            let error = check(&[&reply]).unwrap_err();
            assert!(error.contains(expected), "{error}, not {expected}");
        }
        let endless = encode_packet(2, &[AUTH_MORE_DATA, 4]);
        let replies = [&greeting()[..], &endless, &endless, &endless, &endless];
        assert!(check(&replies).unwrap_err().contains("invalid MySQL response"));
    }

    #[test]
    fn detects_too_many_connections() {
        let settings = MysqlCheck::default();
        let full = error_packet(0, 1040, "#08004Too many connections");
        assert!(exchange(&mut MysqlSession::new(&settings), &[&full]).unwrap_err().is_server_full());
    }
}
