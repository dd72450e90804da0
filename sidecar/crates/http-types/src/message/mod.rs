//! Parsing and serialization of HTTP/1.1 message heads and body framing. This module performs no I/O.
//!
//! Forwarded messages keep their bytes, field order and framing. Only hop-by-hop fields are removed. A
//! message that two parsers could interpret differently is rejected.

mod bad_request;
mod chunks;
mod fields;
mod forwarded;
mod framing;
mod grpc;
mod http10;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod oracle;
mod proxy_header;
mod request;
mod response;
mod summary;
#[cfg(test)]
mod tests;
mod trailers;

pub use bad_request::BadRequest;
pub use chunks::{ChunkDefect, ChunkError, ChunkParser, ChunkSegment};
pub use fields::HeaderFields;
pub use forwarded::{CLIENT_ID_HEADER, ForwardedHeaderPolicy};
pub use framing::Framing;
pub use grpc::GrpcStatus;
pub use request::{Method, RequestHead};
pub use request::{RequestEdits, RequestPseudoHeaders};
pub use response::{BadResponse, ResponseHead};
pub use trailers::Trailers;

/// Maximum size of a message head. A larger request gets a 431, and a larger response becomes a 502.
pub const MAX_HEAD_BYTES: usize = 64 * 1024;

/// Maximum size of a body that is buffered for signing.
pub const MAX_SIGNED_BODY_BYTES: usize = 4 << 20;

/// Extra capacity reserved with a head for the fields added while forwarding, to avoid a second allocation.
const HEAD_EXTRA_CAPACITY: usize = 128;

/// Maximum number of header fields in a head.
const MAX_FIELDS: usize = http2::MAX_FIELDS;

/// Field capacity for the first parse attempt. Few heads need more.
const INITIAL_FIELD_CAPACITY: usize = 128;

/// Maximum number of fields that `Connection` may list. Each one is compared with every field of the head.
const MAX_CONNECTION_OPTIONS: usize = 128;

/// The HTTP/1 version. HTTP/1.0 has no chunked encoding and closes the connection by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Version {
    Http10,
    #[default]
    Http11,
}

/// Splits a block of header lines into name and value pairs.
pub fn parse_header_lines(text: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    text.split(|byte| *byte == b'\n').filter_map(|line| {
        let colon = memchr::memchr(b':', line)?;
        Some((&line[..colon], line[colon + 1..].trim_ascii()))
    })
}

/// Appends the line `name: value`. The caller must have validated both.
#[inline]
pub fn write_header_line(out: &mut Vec<u8>, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
    for part in [name.as_ref(), b": ", value.as_ref(), b"\r\n"] {
        out.extend_from_slice(part);
    }
}

/// Returns `true` if an application could treat the two header names as equal. CGI and WSGI expose headers as
/// variables, and cannot distinguish `_` from `-`.
pub fn is_equivalent_header_name(name: &[u8], other: &str) -> bool {
    let normalize = |byte: &u8| if *byte == b'_' { b'-' } else { byte.to_ascii_lowercase() };
    name.len() == other.len() && other.as_bytes().iter().map(normalize).eq(name.iter().map(normalize))
}

impl Version {
    fn from_minor(minor: Option<u8>) -> Self {
        if minor == Some(0) { Self::Http10 } else { Self::Http11 }
    }
}
