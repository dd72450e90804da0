//! Determines how the end of a message body is delimited.

use super::{
    BadRequest, BadResponse, Version,
    summary::{ContentLength, HeaderSummary, TransferEncoding},
};

/// How the end of a body is delimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Framing {
    /// The message has no body.
    #[default]
    None,
    /// A `Content-Length` greater than zero.
    Length(u64),
    /// Chunked transfer coding.
    Chunked,
    /// The body ends when the connection closes. Only used for responses.
    UntilClose,
}

impl Framing {
    fn from_length(length: u64) -> Self {
        if length == 0 { Self::None } else { Self::Length(length) }
    }

    /// Determines the framing of a request. Rejects anything that two servers could interpret differently.
    pub(super) fn for_request(version: Version, summary: &HeaderSummary) -> Result<Self, BadRequest> {
        match (summary.transfer_encoding, summary.content_length) {
            (TransferEncoding::None, ContentLength::None) => Ok(Self::None),
            (TransferEncoding::None, ContentLength::Single(length)) => Ok(Self::from_length(length)),
            (TransferEncoding::None, ContentLength::Repeated(_) | ContentLength::Invalid) => {
                Err(BadRequest::InvalidContentLength)
            }
            (TransferEncoding::Chunked, ContentLength::None) if version == Version::Http11 => {
                Ok(Self::Chunked)
            }
            (TransferEncoding::Chunked, ContentLength::None) | (TransferEncoding::Other, _) => {
                Err(BadRequest::UnsupportedTransferEncoding)
            }
            (TransferEncoding::Chunked, _) => Err(BadRequest::ConflictingFraming),
        }
    }

    /// Returns the framing to use downstream. HTTP/1.0 clients do not support chunks, and HTTP/1.1 clients
    /// need them to detect a truncated body.
    pub fn for_client(self, version: Version) -> Self {
        match (version, self) {
            (Version::Http10, Self::Chunked) => Self::UntilClose,
            (Version::Http11, Self::UntilClose) => Self::Chunked,
            (_, framing) => framing,
        }
    }

    /// Determines the framing of a response that may have a body. Chunked encoding overrides
    /// `Content-Length`.
    pub(super) fn for_response(version: Version, summary: &HeaderSummary) -> Result<Self, BadResponse> {
        match (summary.transfer_encoding, summary.content_length) {
            (TransferEncoding::Chunked, _) if version == Version::Http11 => Ok(Self::Chunked),
            (TransferEncoding::Chunked | TransferEncoding::Other, _) => {
                Err(BadResponse::UnsupportedTransferEncoding)
            }
            (TransferEncoding::None, ContentLength::None) => Ok(Self::UntilClose),
            (TransferEncoding::None, ContentLength::Single(length) | ContentLength::Repeated(length)) => {
                Ok(Self::from_length(length))
            }
            (TransferEncoding::None, ContentLength::Invalid) => Err(BadResponse::InvalidContentLength),
        }
    }
}
