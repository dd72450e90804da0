//! Serializes responses into a connection's output buffer. An error body is one line of text with the problem
//! and its remedy.

use std::{fmt::Display, io::Write as _};

use gossip::{Version, WriteError};
use http::StatusCode;

use super::{output::Output, target::ParameterError};
use crate::{call_errors::CallError, metrics::StoreStats};

pub(super) const TEXT_PLAIN: &str = "text/plain; charset=utf-8";
pub(super) const OCTET_STREAM: &str = "application/octet-stream";
pub(super) const APPLICATION_JSON: &str = "application/json";

/// Writes one response to an output buffer.
pub(super) struct ResponseWriter<'a> {
    pub(super) out: &'a mut Output,
    pub(super) stats: &'a StoreStats,
    /// Set for HEAD requests.
    pub(super) omit_body: bool,
    pub(super) connection: ConnectionHeader,
    /// The version to send as the `ETag`.
    pub(super) etag_version: Option<Version>,
}

/// The `Connection` header of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionHeader {
    /// No header: HTTP/1.1 connections are persistent by default.
    Omitted,
    /// HTTP/1.0 connections persist only if both sides send `keep-alive`.
    KeepAlive,
    Close,
}

impl ResponseWriter<'_> {
    /// Writes the response head. The caller then writes `length` body bytes, unless
    /// [`omit_body`](Self::omit_body) is set.
    pub(super) fn write_head(&mut self, status: StatusCode, content_type: &str, length: usize) {
        self.write_status_line(status);
        self.out.bytes.extend_from_slice(b"Content-Type: ");
        self.out.bytes.extend_from_slice(content_type.as_bytes());
        self.write_content_length(length);
        self.finish_head();
    }

    /// Writes the head of a 200 response of unknown length. Unless it is chunked, closing the connection ends it.
    pub(super) fn write_streaming_head(&mut self, content_type: &str, is_chunked: bool) {
        self.write_status_line(StatusCode::OK);
        self.out.bytes.extend_from_slice(format!("Content-Type: {content_type}\r\n").as_bytes());
        if is_chunked {
            self.out.bytes.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        } else {
            self.connection = ConnectionHeader::Close;
        }
        self.finish_head();
    }

    /// Writes part of a body of unknown length. An empty part ends the body.
    pub(super) fn write_body_part(&mut self, part: &[u8], is_chunked: bool) {
        if is_chunked {
            let size = format!("{:x}\r\n", part.len());
            self.out.bytes.extend([size.as_bytes(), part, b"\r\n"].concat());
        } else {
            self.out.bytes.extend_from_slice(part);
        }
    }

    /// Writes a response without a body.
    pub(super) fn write_empty(&mut self, status: StatusCode) {
        self.write_status_line(status);
        // A status that forbids a body must not have a `Content-Length`.
        if !matches!(status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
            self.out.bytes.extend_from_slice(b"Content-Length: 0\r\n");
        }
        self.finish_head();
    }

    /// Writes a complete response.
    pub(super) fn write_response(&mut self, status: StatusCode, content_type: &str, body: &[u8]) {
        self.write_head(status, content_type, body.len());
        if !self.omit_body {
            self.out.bytes.extend_from_slice(body);
        }
    }

    /// Writes a response whose body is one line of text.
    pub(super) fn write_text(&mut self, status: StatusCode, text: impl Display) {
        self.write_response(status, TEXT_PLAIN, format!("{text}\n").as_bytes());
    }

    /// Writes a 405 response that lists the allowed `methods`.
    pub(super) fn write_method_not_allowed(&mut self, methods: &str) {
        let body = format!("method not allowed; use {methods}\n");
        self.write_status_line(StatusCode::METHOD_NOT_ALLOWED);
        self.out
            .bytes
            .extend_from_slice(format!("Allow: {methods}\r\nContent-Type: {TEXT_PLAIN}").as_bytes());
        self.write_content_length(body.len());
        self.finish_head();
        if !self.omit_body {
            self.out.bytes.extend_from_slice(body.as_bytes());
        }
    }

    fn write_status_line(&mut self, status: StatusCode) {
        let line: &[u8] = match status {
            StatusCode::OK => b"HTTP/1.1 200 OK\r\n",
            StatusCode::CREATED => b"HTTP/1.1 201 Created\r\n",
            StatusCode::NO_CONTENT => b"HTTP/1.1 204 No Content\r\n",
            _ => {
                if let Some(error) = CallError::for_status(status) {
                    self.stats.record_error(error);
                } else if status == StatusCode::INSUFFICIENT_STORAGE {
                    self.stats.record_rejected_write();
                }
                self.out.bytes.extend_from_slice(format!("HTTP/1.1 {status}\r\n").as_bytes());
                return;
            }
        };
        self.out.bytes.extend_from_slice(line);
    }

    fn write_content_length(&mut self, length: usize) {
        self.out.bytes.extend_from_slice(b"\r\nContent-Length: ");
        self.out.bytes.extend_from_slice(itoa::Buffer::new().format(length).as_bytes());
        self.out.bytes.extend_from_slice(b"\r\n");
    }

    fn finish_head(&mut self) {
        if let Some(version) = self.etag_version {
            // Writing to a Vec cannot fail.
            let _ = write!(self.out.bytes, "ETag: \"{version}\"\r\n");
        }
        self.out.bytes.extend_from_slice(match self.connection {
            ConnectionHeader::Omitted => b"\r\n",
            ConnectionHeader::KeepAlive => b"Connection: keep-alive\r\n\r\n",
            ConnectionHeader::Close => b"Connection: close\r\n\r\n",
        });
    }
}

/// A request that has failed, with the status and the line of text to respond with.
pub(super) struct ApiError {
    pub(super) status: StatusCode,
    pub(super) text: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, text: impl Display) -> Self {
        Self { status, text: text.to_string() }
    }

    /// Rejects a request whose parameters make no sense.
    pub(super) fn invalid(text: impl Display) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, text)
    }
}

impl From<ParameterError> for ApiError {
    fn from(error: ParameterError) -> Self {
        Self::invalid(error)
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        Self::new(status_for_error(&error), error)
    }
}

pub(super) fn status_for_error(error: &WriteError) -> StatusCode {
    match error {
        WriteError::EmptyKey
        | WriteError::NotAnInteger
        | WriteError::Overflow
        | WriteError::ReservedValue => StatusCode::UNPROCESSABLE_ENTITY,
        WriteError::KeyTooLarge(_) | WriteError::ValueTooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
        WriteError::Full { .. } | WriteError::TooManyTombstones { .. } => StatusCode::INSUFFICIENT_STORAGE,
        WriteError::ConditionFailed { .. } => StatusCode::PRECONDITION_FAILED,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serialize(
        connection: ConnectionHeader,
        omit_body: bool,
        write: impl Fn(&mut ResponseWriter<'_>),
    ) -> String {
        let mut out = Output::default();
        write(&mut ResponseWriter {
            out: &mut out,
            stats: &StoreStats::default(),
            omit_body,
            connection,
            etag_version: None,
        });
        String::from_utf8(out.bytes).unwrap()
    }

    #[test]
    fn writes_length_and_connection_headers() {
        let not_found =
            |reply: &mut ResponseWriter<'_>| reply.write_text(StatusCode::NOT_FOUND, "there is none");
        assert_eq!(
            serialize(ConnectionHeader::Close, false, not_found),
            "HTTP/1.1 404 Not Found\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: 14\r\n\
             Connection: close\r\n\r\nthere is none\n"
        );
        assert!(
            serialize(ConnectionHeader::KeepAlive, true, not_found)
                .ends_with("Content-Length: 14\r\nConnection: keep-alive\r\n\r\n")
        );
        assert_eq!(
            serialize(ConnectionHeader::Omitted, false, |reply| reply.write_empty(StatusCode::CREATED)),
            "HTTP/1.1 201 Created\r\nContent-Length: 0\r\n\r\n"
        );
        assert_eq!(
            serialize(ConnectionHeader::Omitted, false, |reply| reply.write_empty(StatusCode::NO_CONTENT)),
            "HTTP/1.1 204 No Content\r\n\r\n"
        );
    }
}
