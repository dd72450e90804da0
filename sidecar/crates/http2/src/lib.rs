//! A sans-I/O HTTP/2 (RFC 9113) client and server. Bytes and time are passed in as arguments, so any ordering
//! of events can be tested. The crate handles streams, flow control and headers, and enforces limits on the
//! peer. Message semantics are left to the caller.
//!
//! One task owns a [`Connection`] and stores its per-stream state by [slot](StreamId::slot). On each
//! iteration it calls [`Connection::tick`] with the current time, passes the bytes it has read to
//! [`Connection::receive`], handles the resulting events, sends pending stream data, and writes
//! [`Connection::output`]. It runs again when the socket is readable or writable, when a stream wakes it, or
//! at the [deadline](Connection::deadline). No call blocks, and a typical request does not allocate.

mod budget;
mod connection;
mod error;
mod event;
mod frame;
// This module is public so that the sidecar's tests can run its fuzz targets against a shared corpus.
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod head;
mod hpack;
mod names;
mod streams;
mod syntax;

pub use connection::{Connection, HeaderWriter, Keepalive, PseudoHeaders, Settings};
pub use error::{Error, PeerLimit, Reason};
pub use event::{Event, ResetCause};
pub use frame::PREFACE;
pub use head::{DecodedHead, HeaderField, MAX_FIELDS};
pub use names::HeaderId;
pub use streams::StreamId;
