//! Adapts HTTP/2 streams so that higher layers can read and write them like HTTP/1.1 messages.
//!
//! The `http2` crate implements the protocol. An [`Http2Session`] holds one connection and the received data
//! of each stream, and a [`SessionIo`] moves bytes between the session and the socket. Flow control windows
//! open only as data is forwarded, which preserves backpressure. An aborted stream is always reset, never
//! ended normally.

mod body;
mod client_connection;
mod downstream;
mod error;
mod fields;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod session;
mod session_io;
mod upstream;

pub(crate) use self::{
    body::Http2BodyWriter,
    client_connection::Http2ClientConnection,
    downstream::DownstreamStream,
    error::{PeerReset, UnprocessedRequest},
    session::Http2Session,
    session_io::{SessionIo, SessionIoError},
    upstream::UpstreamStream,
};
