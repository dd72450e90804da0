//! Classifies a client's initial message by reading only its first eight bytes.

use super::{CANCEL_REQUEST, GSS_REQUEST, MAX_SECRET_LEN, SSL_REQUEST};

/// Length of the header of a client's initial message: a four-byte length, and a four-byte request code or
/// protocol version.
pub const INITIAL_HEADER_LEN: usize = 8;

/// The maximum StartupMessage length that PostgreSQL accepts.
pub(crate) const MAX_STARTUP_LEN: usize = 10_000;

/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 0x16;

/// Length of the process ID that precedes the secret in a CancelRequest.
const PROCESS_ID_LEN: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitialMessage {
    /// A direct TLS handshake, without an SSLRequest.
    DirectTls,
    SslRequest,
    GssRequest,
    /// A CancelRequest, with the length of the key that follows.
    Cancel(usize),
    /// A StartupMessage, with the length of its body. The protocol version is left to the client and server.
    Startup(usize),
}

/// The reason why an initial message is not valid PostgreSQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InitialMessageError {
    #[error(
        "the client does not speak PostgreSQL: correct its port, or remove protocol and startTls from the listener"
    )]
    NotPostgres,
    #[error("the client's initial message has a length of {0} bytes, which is invalid for PostgreSQL")]
    InvalidLength(usize),
}

impl From<InitialMessageError> for std::io::Error {
    fn from(error: InitialMessageError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

impl InitialMessage {
    pub fn parse(header: [u8; INITIAL_HEADER_LEN]) -> Result<Self, InitialMessageError> {
        let [a, b, c, d, code @ ..] = header;
        if a == TLS_HANDSHAKE {
            return Ok(Self::DirectTls);
        }
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        let code = u32::from_be_bytes(code);
        // A length this large probably comes from reading another protocol's text, such as an HTTP request,
        // as an integer.
        (length <= MAX_STARTUP_LEN).ok_or(InitialMessageError::NotPostgres)?;
        let body_len =
            length.checked_sub(INITIAL_HEADER_LEN).ok_or(InitialMessageError::InvalidLength(length))?;
        match code {
            SSL_REQUEST if body_len == 0 => Ok(Self::SslRequest),
            GSS_REQUEST if body_len == 0 => Ok(Self::GssRequest),
            CANCEL_REQUEST if (PROCESS_ID_LEN + 1..=PROCESS_ID_LEN + MAX_SECRET_LEN).contains(&body_len) => {
                Ok(Self::Cancel(body_len))
            }
            SSL_REQUEST | GSS_REQUEST | CANCEL_REQUEST => Err(InitialMessageError::InvalidLength(length)),
            _ => Ok(Self::Startup(body_len)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::CancelKey;

    fn encode_header(length: u32, code: u32) -> [u8; INITIAL_HEADER_LEN] {
        [length.to_be_bytes(), code.to_be_bytes()].concat().try_into().unwrap()
    }

    #[test]
    fn classifies_initial_message() {
        for (header, expected) in [
            (encode_header(8, SSL_REQUEST), Ok(InitialMessage::SslRequest)),
            (encode_header(8, GSS_REQUEST), Ok(InitialMessage::GssRequest)),
            (encode_header(16, CANCEL_REQUEST), Ok(InitialMessage::Cancel(8))),
            (encode_header(268, CANCEL_REQUEST), Ok(InitialMessage::Cancel(260))),
            (encode_header(84, 196_608), Ok(InitialMessage::Startup(76))),
            (encode_header(9, 196_610), Ok(InitialMessage::Startup(1))),
            (encode_header(10_000, 196_608), Ok(InitialMessage::Startup(9_992))),
            ([0x16, 3, 1, 2, 0, 1, 0, 1], Ok(InitialMessage::DirectTls)),
            (encode_header(9, SSL_REQUEST), Err(InitialMessageError::InvalidLength(9))),
            (encode_header(12, CANCEL_REQUEST), Err(InitialMessageError::InvalidLength(12))),
            (encode_header(269, CANCEL_REQUEST), Err(InitialMessageError::InvalidLength(269))),
            (encode_header(7, 196_608), Err(InitialMessageError::InvalidLength(7))),
            (encode_header(10_001, 196_608), Err(InitialMessageError::NotPostgres)),
            (*b"GET / HT", Err(InitialMessageError::NotPostgres)),
        ] {
            assert_eq!(InitialMessage::parse(header), expected, "{header:?}");
        }
    }

    #[test]
    fn cancel_key_round_trips_and_is_redacted() {
        for secret in [&b"abcd"[..], &[7; 256]] {
            let body = [&77u32.to_be_bytes(), secret].concat();
            let key = CancelKey::parse(&body).unwrap();
            let request = key.encode_request();
            let Ok(InitialMessage::Cancel(body_len)) =
                InitialMessage::parse(request[..INITIAL_HEADER_LEN].try_into().unwrap())
            else {
                panic!("expected a CancelRequest")
            };
            assert_eq!((body_len, &request[INITIAL_HEADER_LEN..]), (body.len(), &body[..]));
            assert_eq!(format!("{key:?}"), "CancelKey { .. }");
        }
        assert!(CancelKey::parse(&[1; 4]).is_none(), "the secret is missing");
        assert!(CancelKey::parse(&[1; 261]).is_none(), "the secret is too long");
    }
}
