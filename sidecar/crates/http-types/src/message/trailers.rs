//! Trailer fields, which follow a message body.

use super::{
    CLIENT_ID_HEADER, MAX_HEAD_BYTES, grpc::GrpcStatus, is_equivalent_header_name, parse_header_lines,
    write_header_line,
};

/// Maximum total size of a message's trailers.
pub(super) const MAX_TRAILERS_BYTES: u32 = MAX_HEAD_BYTES as u32;

/// Trailers as complete HTTP/1.1 lines, without the final empty line.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Trailers(Vec<u8>);

/// The trailers are too large, or one of them would affect framing or routing if it were mistaken for a
/// header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("its trailers are malformed or too large")]
pub struct BadTrailers;

impl Trailers {
    /// Appends a decoded HTTP/2 trailer.
    pub fn add(&mut self, name: &[u8], value: &[u8]) -> Result<(), BadTrailers> {
        if is_forbidden_trailer_name(name)
            || self.0.len() + name.len() + value.len() > MAX_TRAILERS_BYTES as usize
        {
            return Err(BadTrailers);
        }
        write_header_line(&mut self.0, name, value);
        Ok(())
    }

    /// Fails if the trailers contain a field that clients must not send.
    pub fn check_request(&self) -> Result<(), BadTrailers> {
        if !self.is_empty() && self.iter().any(|(name, _)| is_reserved_for_sidecar(name)) {
            Err(BadTrailers)
        } else {
            Ok(())
        }
    }

    /// Appends raw bytes that the chunk parser has validated.
    pub fn extend_raw(&mut self, text: &[u8]) {
        self.0.extend_from_slice(text);
    }

    /// Removes the final empty line after the last call to [`Self::extend_raw`].
    pub fn finish(&mut self) {
        self.0.truncate(self.0.len().saturating_sub(2));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        parse_header_lines(&self.0)
    }

    pub fn grpc_status(&self) -> Option<GrpcStatus> {
        let field = self.iter().find(|(name, _)| name.eq_ignore_ascii_case(b"grpc-status"));
        field.map(|(_, value)| GrpcStatus::parse(value))
    }
}

/// Returns `true` if the field is not allowed in trailers.
pub(super) fn is_forbidden_trailer_name(name: &[u8]) -> bool {
    [&b"content-length"[..], b"transfer-encoding", b"host", b"connection"]
        .iter()
        .any(|forbidden| name.eq_ignore_ascii_case(forbidden))
}

/// Returns `true` if only the sidecar may set this field in a request. Such a field is also forbidden in
/// trailers, because some servers merge trailers into the headers.
pub(super) fn is_reserved_for_sidecar(name: &[u8]) -> bool {
    is_equivalent_header_name(name, CLIENT_ID_HEADER)
}
