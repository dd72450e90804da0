//! The parts of the PostgreSQL startup protocol that a proxy needs: the client's initial message, the query
//! cancellation key and TLS negotiation. Everything after them is forwarded without parsing.
//!
//! See <https://www.postgresql.org/docs/current/protocol-message-formats.html>.

mod cancel_key;
mod error_response;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod initial_message;
mod key_scanner;
mod sasl_filter;
mod tls_request;

pub use cancel_key::CancelKey;
pub(crate) use cancel_key::MAX_SECRET_LEN;
pub use error_response::fatal_error_response;
pub use initial_message::{INITIAL_HEADER_LEN, InitialMessage, InitialMessageError};
pub use key_scanner::CancelKeyScanner;
pub use sasl_filter::{MAX_SASL_MESSAGE_LEN, SaslFilter};
pub(super) use tls_request::negotiate_tls;
pub use tls_request::send_ssl_request;

/// PostgreSQL's ALPN protocol ID, which PostgreSQL 17 requires for direct TLS connections.
pub const ALPN: &[&[u8]] = &[b"postgresql"];

/// The server's one-byte response when it accepts an SSLRequest.
pub const SSL_ACCEPTED: u8 = b'S';
pub const SSL_REJECTED: u8 = b'N';

/// The request code of a CancelRequest. Request codes are sent in place of the protocol version.
const CANCEL_REQUEST: u32 = 80_877_102;
const SSL_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;
