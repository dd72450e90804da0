//! Parsing of response heads from a backend, and their serialization for a client.

use std::{cell::Cell, io::Write as _, mem::MaybeUninit, ops::Range};

use http::StatusCode;
use http2::{HeaderField, HeaderId};

use super::{
    Framing, HEAD_EXTRA_CAPACITY, INITIAL_FIELD_CAPACITY, MAX_CONNECTION_OPTIONS, MAX_FIELDS, MAX_HEAD_BYTES,
    Method, RequestHead, Version,
    fields::{HeaderFields, ParseMode},
    grpc::GrpcStatus,
    http10::Http10Connection,
    parse_header_lines,
    proxy_header::ProxyHeader,
    request::describe_parse_error,
    summary::{ContentLength, HeaderSummary, TransferEncoding},
    write_header_line,
};

/// A parsed response head. Reused between responses.
#[derive(Debug, Default)]
pub struct ResponseHead {
    pub fields: HeaderFields,
    /// The status code, from 100 to 999.
    pub status: u16,
    pub framing: Framing,
    /// Whether the backend connection can be reused.
    pub keep_alive: bool,
    /// Whether the backend requests or confirms connection-based authentication.
    pub uses_connection_auth: bool,
    reason_phrase: Range<usize>,
    /// The content length, if the response states it more than once.
    duplicated_content_length: Option<u64>,
    /// Whether to keep `content-length` even though trailers may follow. This is valid when both client and
    /// backend use HTTP/2.
    keeps_content_length: bool,
    /// Header lines to append when forwarding.
    added_headers: Vec<u8>,
    /// Names of the headers to remove when forwarding. Matched case-insensitively.
    removed_headers: Vec<String>,
}

/// An invalid response that cannot be forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadResponse {
    #[error("its response is not valid HTTP/1.1: {0}")]
    Syntax(&'static str),
    #[error("its response head is larger than {} KiB, has more than {MAX_FIELDS} fields, or lists more than \
        {MAX_CONNECTION_OPTIONS} in Connection", MAX_HEAD_BYTES / 1024)]
    HeadTooLarge,
    #[error("its response has a conflicting or non-numeric Content-Length")]
    InvalidContentLength,
    #[error("its response has a Transfer-Encoding other than chunked")]
    UnsupportedTransferEncoding,
    #[error("its response switched protocols without an upgrade request")]
    UnexpectedUpgrade,
}

impl ResponseHead {
    /// Parses the head of the response to `request` from the start of `bytes`. Returns its length, or `None`
    /// if it is incomplete.
    pub fn parse(&mut self, bytes: &[u8], request: &RequestHead) -> Result<Option<usize>, BadResponse> {
        match self.parse_with_capacity::<INITIAL_FIELD_CAPACITY>(bytes, request) {
            Err(BadResponse::HeadTooLarge) => self.parse_with_capacity::<MAX_FIELDS>(bytes, request),
            parsed => parsed,
        }
    }

    fn parse_with_capacity<const FIELDS: usize>(
        &mut self,
        bytes: &[u8],
        request: &RequestHead,
    ) -> Result<Option<usize>, BadResponse> {
        let mut headers = [const { MaybeUninit::uninit() }; FIELDS];
        let mut response = httparse::Response::new(&mut []);
        let mut config = httparse::ParserConfig::default();
        config.allow_spaces_after_header_name_in_responses(true);
        let parsed = config.parse_response_with_uninit_headers(&mut response, bytes, &mut headers);
        let length = match parsed {
            Ok(httparse::Status::Complete(length)) if length <= MAX_HEAD_BYTES => length,
            Ok(httparse::Status::Partial) if bytes.len() < MAX_HEAD_BYTES => return Ok(None),
            Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(BadResponse::HeadTooLarge),
            Err(error) => return Err(BadResponse::Syntax(describe_parse_error(error))),
        };
        self.added_headers.clear();
        self.removed_headers.clear();
        self.keeps_content_length = false;
        let version = Version::from_minor(response.version);
        self.status = response.code.unwrap_or_default();
        if self.status < 100 {
            return Err(BadResponse::Syntax(describe_parse_error(httparse::Error::Status)));
        }
        let phrase = response.reason.unwrap_or_default();
        let start = (phrase.as_ptr() as usize).saturating_sub(bytes.as_ptr() as usize);
        self.reason_phrase = if phrase.is_empty() { 0..0 } else { start..start + phrase.len() };
        let loaded = self.fields.load(&bytes[..length], response.headers, ParseMode::Lenient);
        let summary = loaded.unwrap_or_default();
        self.validate(version, &summary, request)?;
        Ok(Some(length))
    }

    /// Builds the head from decoded HTTP/2 headers, which must contain only bytes that are valid in HTTP/1.1.
    /// `end_stream` means that no body follows.
    pub fn load_decoded<'a>(
        &mut self,
        status: StatusCode,
        fields: impl Iterator<Item = HeaderField<'a>>,
        end_stream: bool,
        request: &RequestHead,
    ) -> Result<(), BadResponse> {
        let mut summary = HeaderSummary::default();
        self.added_headers.clear();
        self.removed_headers.clear();
        self.status = status.as_u16();
        self.fields.clear();
        self.reason_phrase = self.fields.push_raw(status.canonical_reason().unwrap_or_default().as_bytes());
        for field in fields {
            if self.fields.count() == MAX_FIELDS || self.fields.as_bytes().len() > MAX_HEAD_BYTES {
                return Err(BadResponse::HeadTooLarge);
            }
            self.fields.push_field(field, &mut summary);
        }
        let chunked = HeaderField::new(b"Transfer-Encoding", b"chunked");
        let framing = match summary.content_length {
            _ if self.is_bodiless(request) => None,
            ContentLength::None if end_stream => Some(HeaderField::new(b"Content-Length", b"0")),
            ContentLength::None => Some(chunked),
            // A gRPC call sends its status in trailers, even after a body of declared length.
            ContentLength::Single(_) if !end_stream && request.is_grpc() => Some(chunked),
            // Treat the body as chunked, because trailers may follow. With a declared length of 0, the stream
            // to an HTTP/2 client would end before the trailers.
            ContentLength::Single(0) if !end_stream && request.is_http2 => Some(chunked),
            ContentLength::Single(_)
                if !end_stream && !request.is_http2 && self.fields.get("trailer").is_some() =>
            {
                Some(chunked)
            }
            _ => None,
        };
        // Drop the length for gRPC calls. The sidecar may end a call early with trailers, which would
        // contradict a declared length.
        self.keeps_content_length = !end_stream && request.is_http2 && !request.is_grpc_call;
        if let Some(framing) = framing {
            self.fields.push_field(framing, &mut summary);
        }
        self.validate(Version::Http11, &summary, request)
    }

    /// Returns the text after the status code.
    pub fn reason_phrase(&self) -> &[u8] {
        &self.fields.as_bytes()[self.reason_phrase.clone()]
    }

    fn validate(
        &mut self,
        version: Version,
        summary: &HeaderSummary,
        request: &RequestHead,
    ) -> Result<(), BadResponse> {
        self.duplicated_content_length = match summary.content_length {
            ContentLength::Repeated(length) => Some(length),
            _ => None,
        };
        (!summary.too_many_connection_options).ok_or(BadResponse::HeadTooLarge)?;
        self.framing =
            if self.is_bodiless(request) { Framing::None } else { Framing::for_response(version, summary)? };
        (self.status != 101 || request.requests_upgrade).ok_or(BadResponse::UnexpectedUpgrade)?;
        self.uses_connection_auth = summary.uses_connection_auth;
        let is_http10 = version == Version::Http10;
        // If a response that must have no body declares chunked encoding, the server may still send the final
        // empty chunk.
        let may_send_extra_bytes =
            matches!(self.status, 204 | 304) && summary.transfer_encoding != TransferEncoding::None;
        self.keep_alive = !summary.has_close_token
            && (!is_http10 || summary.has_keep_alive_token)
            && self.framing != Framing::UntilClose
            && !may_send_extra_bytes;
        Ok(())
    }

    /// Returns `true` if both sides want to keep the connection, as they must say after an HTTP/1.0 request.
    pub fn confirms_keep_alive(&self, request: &RequestHead) -> bool {
        request.http10 == Some(Http10Connection::KeepAlive)
            && self.fields.contains_token(ProxyHeader::Connection, "keep-alive")
    }

    fn is_bodiless(&self, request: &RequestHead) -> bool {
        self.status < 200 || matches!(self.status, 204 | 304) || request.method == Method::Head
    }

    /// Returns `true` if the server timed out waiting for a request and is closing the connection.
    pub fn is_408_with_close(&self) -> bool {
        self.status == 408 && !self.keep_alive
    }

    /// Returns `true` for an informational (1xx) response that precedes the final one.
    pub fn is_interim(&self) -> bool {
        self.status < 200 && self.status != 101
    }

    /// Removes the headers named in `removed` and appends the complete header `lines`.
    pub fn edit_headers(&mut self, removed: &[String], lines: &[u8]) {
        self.removed_headers.extend_from_slice(removed);
        self.added_headers.extend_from_slice(lines);
    }

    fn should_remove_header(&self, name: &[u8]) -> bool {
        self.removed_headers.iter().any(|removed| name.eq_ignore_ascii_case(removed.as_bytes()))
    }

    /// Appends a header for the client.
    pub fn add_header(&mut self, name: &str, value: &str) {
        write_header_line(&mut self.added_headers, name, value);
    }

    /// Forwards `Keep-Alive`, for a client whose connection ends with the backend's idle timeout.
    pub fn forward_keep_alive_hint(&mut self) {
        if let Some(value) = self.fields.get("keep-alive") {
            write_header_line(&mut self.added_headers, "Keep-Alive", value);
        }
    }

    fn omits_content_length(&self) -> bool {
        self.framing == Framing::Chunked && !self.keeps_content_length || self.status == 204
    }

    /// Returns `true` for a gRPC Trailers-Only response, whose headers the client treats as trailers.
    fn is_grpc_trailers_only(&self) -> bool {
        self.framing == Framing::None && self.fields.get("grpc-status").is_some()
    }

    /// Calls `add` with each header to send to an HTTP/2 client.
    pub fn for_each_http2_field<'a>(&'a self, mut add: impl FnMut(HeaderField<'a>)) {
        let (omit_length, has_length) =
            (self.omits_content_length() || self.is_grpc_trailers_only(), Cell::new(false));
        let omit = |kind, name: &[u8]| match kind {
            // Keep only the first of several `Content-Length` headers.
            ProxyHeader::ContentLength => omit_length || has_length.replace(true),
            ProxyHeader::TransferEncoding => true,
            _ => self.should_remove_header(name),
        };
        self.fields.for_each_end_to_end(
            omit,
            |_, _| false,
            |field| match &self.duplicated_content_length {
                // Some servers repeat the length as a list, such as `5, 5`. Forward only the first value.
                Some(_) if field.id == HeaderId::CONTENT_LENGTH => {
                    let first = field.value.split(|byte| *byte == b',').next().unwrap_or_default();
                    add(HeaderField { value: first.trim_ascii(), ..field });
                }
                _ => add(field),
            },
        );
        parse_header_lines(&self.added_headers).for_each(|(name, value)| add(HeaderField::new(name, value)));
    }

    /// Serializes the head for the client that sent `request`. `framing` is the downstream framing, which may
    /// differ from the backend's: for example, an HTTP/1.0 client does not support chunks.
    pub fn write(&self, out: &mut Vec<u8>, request: &RequestHead, framing: Framing, close: bool) {
        out.reserve(self.fields.as_bytes().len() + HEAD_EXTRA_CAPACITY);
        out.extend_from_slice(b"HTTP/1.1 ");
        let digit = |value: u16| b'0' + (value % 10) as u8;
        out.extend_from_slice(&[digit(self.status / 100), digit(self.status / 10), digit(self.status), b' ']);
        out.extend_from_slice(self.reason_phrase());
        out.extend_from_slice(b"\r\n");
        let framing_changed = framing != self.framing;
        let bodiless = self.status < 200 || matches!(self.status, 204 | 304);
        let omit_length = self.omits_content_length();
        let omit = |kind, name: &[u8]| match kind {
            ProxyHeader::ContentLength => omit_length || self.duplicated_content_length.is_some(),
            ProxyHeader::TransferEncoding => framing_changed || bodiless,
            _ => self.should_remove_header(name),
        };
        self.fields.write_end_to_end(out, omit, |_, _| false);
        if let Some(length) = self.duplicated_content_length.filter(|_| !omit_length) {
            // Writing to a Vec cannot fail.
            let _ = write!(out, "Content-Length: {length}\r\n");
        }
        out.extend_from_slice(&self.added_headers);
        if framing_changed && framing == Framing::Chunked {
            out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        if self.status == 101 {
            self.fields.write_upgrade(out);
        } else if self.status == 426 {
            // A 426 must name the protocols that the server requires (RFC 9110, 15.5.22).
            self.fields.write_upgrade(out);
            if close {
                out.extend_from_slice(b"Connection: close\r\n");
            }
        } else if close {
            out.extend_from_slice(b"Connection: close\r\n");
        } else if request.version == Version::Http10 && self.status >= 200 {
            out.extend_from_slice(b"Connection: keep-alive\r\n");
        }
        out.extend_from_slice(b"\r\n");
    }

    /// Returns the status of a Trailers-Only response.
    pub fn grpc_status(&self) -> Option<GrpcStatus> {
        self.fields.get("grpc-status").map(GrpcStatus::parse)
    }
}
