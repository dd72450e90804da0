//! Events that a connection reports to its caller.

use crate::{error::Reason, streams::StreamId};

/// An event on a connection. After [`Event::Reset`], or when it is done with a stream, the caller must call
/// [`Connection::release_stream`](crate::Connection::release_stream).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event<'a> {
    /// Request or response headers. Informational (1xx) responses may precede the final response.
    Head { stream: StreamId, end: bool },
    /// A chunk of a body. After consuming it, the caller must call
    /// [`Connection::release_capacity`](crate::Connection::release_capacity).
    Data { stream: StreamId, data: &'a [u8], end: bool },
    /// Trailers, which end the body.
    Trailers { stream: StreamId },
    /// A stream for which [`Connection::send_data`](crate::Connection::send_data) returned 0 can send again.
    SendCapacity { stream: StreamId },
    /// The stream was closed in both directions. Earlier events on it remain valid.
    Reset { stream: StreamId, reason: Reason, cause: ResetCause },
    /// The peer accepts no more requests on this connection. Each request that it will not process gets an
    /// [`Event::Reset`].
    GoAway { reason: Reason },
}

/// The cause of a stream reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetCause {
    /// The peer sent RST_STREAM.
    Peer,
    /// The peer has not processed the request and never will, so it is safe to retry regardless of method.
    Unprocessed,
    /// The peer violated the protocol on this stream.
    ProtocolViolation,
    /// The response headers or the trailers exceed
    /// [`MAX_HEADER_LIST_BYTES`](crate::head::MAX_HEADER_LIST_BYTES).
    HeaderSize,
}
