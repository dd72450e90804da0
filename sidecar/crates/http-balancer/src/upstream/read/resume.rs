//! Requests a missing part of a response from a backend: the rest of an interrupted body, or a gap between
//! cached spans. Performs no I/O.
//!
//! A response is resumed only if the client cannot tell the difference, which requires a strong ETag. A
//! signed `Range` header cannot be changed, so in that case the whole response is requested again and the
//! bytes already delivered are skipped.

use std::{ops::Range, sync::Arc};

use sidecar_http_types::message::{Framing, Method, RequestEdits, RequestHead, ResponseHead};

use crate::{
    sign::FillKey,
    upstream::{Upstream, UpstreamRequest},
};

/// With these headers, Amazon S3 marks a body that has more than the object's bytes, or that is a range despite its
/// status of 200. It sends them to clients that ask for an appended checksum, as the AWS SDK for Java does.
pub(crate) const AMZ_TRANSFER_ENCODING: &str = "x-amz-transfer-encoding";
pub(crate) const AMZ_CONTENT_RANGE: &str = "x-amz-content-range";
const BODY_FORMAT_HEADERS: [&str; 3] = [AMZ_TRANSFER_ENCODING, AMZ_CONTENT_RANGE, "content-range"];

/// Describes how to request and validate parts of a response. All ranges are within the object.
#[derive(Debug, Clone)]
pub(crate) struct ResumePlan {
    etag: Vec<u8>,
    /// The bytes of the client's response.
    pub(crate) range: Range<u64>,
    /// Size of the whole object, in bytes.
    object_size: u64,
    /// Whether the client's request already has an `If-Match` header.
    has_if_match: bool,
    /// Whether the request's signature covers its `Range` header, or it has a part number. If so,
    /// the range cannot be changed, and the response must be fetched again from its first byte.
    pub(crate) is_range_signed: bool,
    /// Replaces a signature that covers the range.
    fill_key: Option<Arc<FillKey>>,
    /// Set if the body is not known to be a range of the object. Only a response to the same request, with the same
    /// [`BODY_FORMAT_HEADERS`], can continue it. Offsets are then within the body.
    opaque_format: Option<Vec<u8>>,
}

/// The header edits that turn the client's request into one for a part.
pub(crate) struct PartRequest<'a> {
    original: UpstreamRequest<'a>,
    omitted_headers: Vec<&'a str>,
    extra_lines: Vec<u8>,
    fill_key: Option<Arc<FillKey>>,
}

impl ResumePlan {
    /// Returns `None` if the request cannot be repeated for one version.
    pub(crate) fn new(
        request: &RequestHead,
        etag: &[u8],
        range: Range<u64>,
        object_size: u64,
    ) -> Option<Self> {
        let is_repeatable =
            request.method == Method::Get && request.framing == Framing::None && can_use_if_match(request);
        is_repeatable.then(|| Self {
            etag: etag.to_vec(),
            range,
            object_size,
            has_if_match: request.fields.get("if-match").is_some(),
            is_range_signed: request.signature().covers(b"range") || has_part_number(request),
            fill_key: None,
            opaque_format: None,
        })
    }

    /// Returns `None` if the response cannot be resumed.
    pub(crate) fn for_response(request: &RequestHead, response: &ResponseHead) -> Option<Self> {
        let etag = response.fields.strong_etag()?;
        if let Some((range, object_size)) = body_range(response) {
            return Self::new(request, etag, range, object_size);
        }
        let (200, Framing::Length(length)) = (response.status, response.framing) else { return None };
        let resume = Self::new(request, etag, 0..length, length)?;
        Some(Self { is_range_signed: true, opaque_format: Some(body_format(response)), ..resume })
    }

    /// Allows changing a signed range if the sidecar replaces the signature, whichever backend it picks.
    pub(crate) fn with_signers(mut self, upstream: &Upstream, request: &UpstreamRequest<'_>) -> Self {
        if let Some(signers) = request.signers
            && request.is_signed_by_sidecar()
            && !self.is_opaque()
            && request.request.signature().is_in_authorization()
            && !request.request.is_presigned_url()
            && !has_part_number(request.request)
            && upstream
                .backends()
                .picker
                .backends
                .iter()
                .all(|backend| signers.for_site(&backend.site).is_some())
        {
            self.is_range_signed = false;
        }
        self
    }

    /// Allows changing a signed range by signing it with `key`. Send no such request until a backend has
    /// authorized the client's own.
    pub(crate) fn with_fill_key(mut self, key: Option<&Arc<FillKey>>, request: &RequestHead) -> Self {
        let is_changeable = self.is_range_signed && !self.is_opaque() && !has_part_number(request);
        self.fill_key = key.filter(|key| is_changeable && key.can_sign(request)).cloned();
        self.is_range_signed &= self.fill_key.is_none();
        self
    }

    /// Allows changing a signed range, for a request that never reaches the origin.
    pub(crate) fn with_free_range(self) -> Self {
        Self { is_range_signed: false, fill_key: None, ..self }
    }

    pub(crate) fn uses_fill_key(&self) -> bool {
        self.fill_key.is_some()
    }

    pub(super) fn is_opaque(&self) -> bool {
        self.opaque_format.is_some()
    }

    pub(crate) fn etag(&self) -> &[u8] {
        &self.etag
    }

    /// Returns `true` if `status` rejects the fill key, which is then suspended.
    pub(crate) fn is_fill_key_rejected(&self, request: &RequestHead, status: u16) -> bool {
        self.fill_key.as_ref().is_some_and(|key| key.check_rejection(request, status))
    }

    /// Goes back to the client's own signature.
    pub(crate) fn drop_fill_key(&mut self) {
        self.is_range_signed |= self.fill_key.take().is_some();
    }

    pub(crate) fn request_for<'a>(
        &self,
        part: &Range<u64>,
        original: UpstreamRequest<'a>,
    ) -> PartRequest<'a> {
        let replaced = (!self.is_range_signed).then_some("range");
        PartRequest {
            original,
            omitted_headers: original.edits.omitted_headers.iter().copied().chain(replaced).collect(),
            extra_lines: [original.edits.extra_lines, &self.header_lines(part)].concat(),
            fill_key: self.fill_key.clone(),
        }
    }

    fn header_lines(&self, part: &Range<u64>) -> Vec<u8> {
        let mut lines = match self.is_range_signed {
            true => Vec::new(),
            false => format!("Range: bytes={}-{}\r\n", part.start, part.end - 1).into_bytes(),
        };
        if !self.has_if_match {
            lines.extend_from_slice(b"If-Match: ");
            lines.extend_from_slice(&self.etag);
            lines.extend_from_slice(b"\r\n");
        }
        lines
    }

    /// Returns the range of `response` if it is the exact answer to the request for `part`.
    pub(crate) fn match_part(&self, response: &ResponseHead, part: &Range<u64>) -> Option<Range<u64>> {
        let expected = if self.is_range_signed { &self.range } else { part };
        self.match_containing(response, part).filter(|range| range == expected)
    }

    /// Returns the range of `response` if it includes `part`, as it does if the backend does not support ranges.
    pub(crate) fn match_containing(&self, response: &ResponseHead, part: &Range<u64>) -> Option<Range<u64>> {
        let (range, size) = match (&self.opaque_format, response.status, response.framing) {
            (None, ..) => body_range(response)?,
            (Some(format), 200, Framing::Length(length)) if *format == body_format(response) => {
                (0..length, length)
            }
            _ => return None,
        };
        let includes_part = range.start <= part.start && part.end <= range.end;
        (includes_part && size == self.object_size && self.is_same_version(response)).then_some(range)
    }

    pub(crate) fn is_same_version(&self, response: &ResponseHead) -> bool {
        response.fields.get("etag") == Some(&self.etag)
    }
}

impl<'a> PartRequest<'a> {
    /// Requests the bytes from `first` to `last` of whichever version is current. The sidecar must sign the request.
    pub(crate) fn for_any_version(original: UpstreamRequest<'a>, first: u64, last: Option<u64>) -> Self {
        let last = last.map(|last| last.to_string()).unwrap_or_default();
        Self {
            original,
            omitted_headers: [original.edits.omitted_headers, &["range"]].concat(),
            extra_lines: [original.edits.extra_lines, format!("Range: bytes={first}-{last}\r\n").as_bytes()]
                .concat(),
            fill_key: None,
        }
    }

    pub(crate) fn as_upstream_request(&self) -> UpstreamRequest<'_> {
        let edits = RequestEdits {
            omitted_headers: &self.omitted_headers,
            extra_lines: &self.extra_lines,
            ..self.original.edits
        };
        let signers = self.fill_key.as_ref().map(|key| &key.signers).or(self.original.signers);
        UpstreamRequest { edits, signers, ..self.original }
    }
}

/// S3 rejects a range together with a part number.
fn has_part_number(request: &RequestHead) -> bool {
    memchr::memmem::find(request.path(), b"partNumber=").is_some()
}

fn body_format(response: &ResponseHead) -> Vec<u8> {
    BODY_FORMAT_HEADERS.map(|name| response.fields.get(name).unwrap_or_default()).join(&b'\n')
}

/// Returns `true` if Amazon S3 has marked the body as something other than what its status says.
pub(crate) fn has_amz_encoding(response: &ResponseHead) -> bool {
    response.fields.get(AMZ_TRANSFER_ENCODING).is_some() || response.fields.get(AMZ_CONTENT_RANGE).is_some()
}

/// Returns the byte range that a 200 or 206 response covers, and the object size. Returns `None` unless the body
/// consists of exactly those bytes.
pub(crate) fn body_range(response: &ResponseHead) -> Option<(Range<u64>, u64)> {
    let Framing::Length(length) = response.framing else { return None };
    if has_amz_encoding(response) {
        return None;
    }
    let range = response.fields.get("content-range");
    let (range, size) = match (response.status, range) {
        (200, None) => (0..length, length),
        (206, Some(range)) => {
            let range = ContentRange::parse(range)?;
            (range.first..range.last + 1, range.size)
        }
        _ => return None,
    };
    (range.end - range.start == length).then_some((range, size))
}

#[derive(Debug, PartialEq, Eq)]
struct ContentRange {
    first: u64,
    last: u64,
    size: u64,
}

impl ContentRange {
    /// Parses a value such as `bytes 0-99/1000`. Returns `None` if the size is unknown.
    fn parse(value: &[u8]) -> Option<Self> {
        let value = str::from_utf8(value).ok()?.strip_prefix("bytes ")?;
        let (range, size) = value.split_once('/')?;
        let (first, last) = range.split_once('-')?;
        let parse_number =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?;
        let range =
            Self { first: parse_number(first)?, last: parse_number(last)?, size: parse_number(size)? };
        (range.first <= range.last && range.last < range.size).then_some(range)
    }
}

/// Returns `true` if `If-Match` can ensure that the resumed response is for the same object version. The
/// request must have no `If-Range`, and must either have `If-Match` or allow it to be added without breaking
/// a signature.
pub(crate) fn can_use_if_match(request: &RequestHead) -> bool {
    let fields = &request.fields;
    fields.get("if-range").is_none()
        && (fields.get("if-match").is_some() || !request.signature().covers(b"if-match"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_heads(request: &str, response: &str) -> (RequestHead, ResponseHead) {
        let mut request_head = RequestHead::default();
        let mut response_head = ResponseHead::default();
        request_head.parse(request.as_bytes()).unwrap();
        response_head.parse(response.as_bytes(), &request_head).unwrap();
        (request_head, response_head)
    }

    fn resume_plan(request: &str, response: &str) -> Option<ResumePlan> {
        let (request, response) =
            parse_heads(&format!("{request}Host: a\r\n\r\n"), &format!("HTTP/1.1 {response}\r\n\r\n"));
        ResumePlan::for_response(&request, &response)
    }

    const FULL_RESPONSE: &str = "200 OK\r\nETag: \"a\"\r\nContent-Length: 100";
    const PARTIAL_RESPONSE: &str =
        "206 Partial Content\r\nETag: \"a\"\r\nContent-Range: bytes 50-59/100\r\nContent-Length: 10";

    #[test]
    fn resumes_only_verifiably_identical_content() {
        let signed = "Authorization: AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host;range;x-amz-date, Signature=y\r\n";
        let unsigned =
            "Authorization: AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host;x-amz-date, Signature=y\r\n";
        let ranged = "Range: bytes=50-59\r\n";
        for (request, response, expected) in [
            ("GET / HTTP/1.1\r\n".to_owned(), FULL_RESPONSE, true),
            (format!("GET / HTTP/1.1\r\n{ranged}"), PARTIAL_RESPONSE, true),
            (format!("GET / HTTP/1.1\r\n{unsigned}{ranged}"), PARTIAL_RESPONSE, true),
            (format!("GET / HTTP/1.1\r\n{signed}{ranged}"), PARTIAL_RESPONSE, true),
            (format!("GET / HTTP/1.1\r\n{signed}"), FULL_RESPONSE, true),
            (format!("GET / HTTP/1.1\r\n{unsigned}"), FULL_RESPONSE, true),
            ("GET /?x-amz-signedheaders=host%3bif-match HTTP/1.1\r\n".to_owned(), FULL_RESPONSE, false),
            (
                format!("GET /?X-Amz-SignedHeaders=host%3Brange&x=1 HTTP/1.1\r\n{ranged}"),
                PARTIAL_RESPONSE,
                true,
            ),
            (format!("GET /?X-Amz-SignedHeaders=host&x=range HTTP/1.1\r\n{ranged}"), PARTIAL_RESPONSE, true),
            ("GET / HTTP/1.1\r\nIf-Range: \"a\"\r\n".to_owned(), FULL_RESPONSE, false),
            ("POST / HTTP/1.1\r\n".to_owned(), FULL_RESPONSE, false),
            ("GET / HTTP/1.1\r\nContent-Length: 1\r\n".to_owned(), FULL_RESPONSE, false),
            ("GET / HTTP/1.1\r\n".to_owned(), "200 OK\r\nETag: W/\"a\"\r\nContent-Length: 100", false),
            ("GET / HTTP/1.1\r\n".to_owned(), "200 OK\r\nContent-Length: 100", false),
            ("GET / HTTP/1.1\r\n".to_owned(), "200 OK\r\nETag: \"a\"\r\nTransfer-Encoding: chunked", false),
            ("GET / HTTP/1.1\r\n".to_owned(), "404 Not Found\r\nETag: \"a\"\r\nContent-Length: 100", false),
            (
                format!("GET / HTTP/1.1\r\n{ranged}"),
                "206 Partial Content\r\nETag: \"a\"\r\nContent-Range: bytes 50-59/*\r\nContent-Length: 10",
                false,
            ),
            (
                format!("GET / HTTP/1.1\r\n{ranged}"),
                "206 Partial Content\r\nETag: \"a\"\r\nContent-Type: multipart/byteranges\r\nContent-Length: 10",
                false,
            ),
        ] {
            assert_eq!(resume_plan(&request, response).is_some(), expected, "{request} {response}");
        }
    }

    #[test]
    fn requests_remaining_range_with_if_match() {
        let full = resume_plan("GET / HTTP/1.1\r\n", FULL_RESPONSE).unwrap();
        assert_eq!(full.header_lines(&(40..100)), b"Range: bytes=40-99\r\nIf-Match: \"a\"\r\n");
        let partial =
            resume_plan("GET / HTTP/1.1\r\nRange: bytes=50-\r\nIf-Match: \"a\"\r\n", PARTIAL_RESPONSE)
                .unwrap();
        assert_eq!(
            partial.header_lines(&(54..60)),
            b"Range: bytes=54-59\r\n",
            "the client's If-Match is kept"
        );
    }

    #[test]
    fn accepts_only_exact_continuation() {
        let full = resume_plan("GET / HTTP/1.1\r\n", FULL_RESPONSE).unwrap();
        for (response, expected) in [
            ("206 X\r\nETag: \"a\"\r\nContent-Range: bytes 40-99/100\r\nContent-Length: 60", true),
            ("200 X\r\nETag: \"a\"\r\nContent-Range: bytes 40-99/100\r\nContent-Length: 60", false),
            ("206 X\r\nETag: \"b\"\r\nContent-Range: bytes 40-99/100\r\nContent-Length: 60", false),
            ("206 X\r\nContent-Range: bytes 40-99/100\r\nContent-Length: 60", false),
            ("206 X\r\nETag: \"a\"\r\nContent-Range: bytes 41-99/100\r\nContent-Length: 60", false),
            ("206 X\r\nETag: \"a\"\r\nContent-Range: bytes 40-99/101\r\nContent-Length: 60", false),
            ("206 X\r\nETag: \"a\"\r\nContent-Range: bytes 40-98/100\r\nContent-Length: 59", false),
            ("412 X\r\nContent-Length: 60", false),
        ] {
            let (_, response) =
                parse_heads("GET / HTTP/1.1\r\nHost: a\r\n\r\n", &format!("HTTP/1.1 {response}\r\n\r\n"));
            assert_eq!(full.match_part(&response, &(40..100)).is_some(), expected, "{response:?}");
        }
    }

    #[test]
    fn encoded_body_is_continued_only_by_same_response() {
        let encoded = |range| {
            format!(
                "{FULL_RESPONSE}\r\nx-amz-transfer-encoding: append-md5\r\nx-amz-content-range: bytes {range}/200"
            )
        };
        let resume = resume_plan("GET / HTTP/1.1\r\nRange: bytes=10-93\r\n", &encoded("10-93")).unwrap();
        assert_eq!(resume.header_lines(&(40..100)), b"If-Match: \"a\"\r\n");
        for (response, expected) in
            [(encoded("10-93"), true), (encoded("40-123"), false), (FULL_RESPONSE.to_owned(), false)]
        {
            let (_, head) =
                parse_heads("GET / HTTP/1.1\r\nHost: a\r\n\r\n", &format!("HTTP/1.1 {response}\r\n\r\n"));
            assert_eq!(resume.match_part(&head, &(40..100)).is_some(), expected, "{response}");
        }
    }

    #[test]
    fn signed_range_is_requested_unchanged() {
        const SIGNED: &str = "GET / HTTP/1.1\r\nAuthorization: AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host;range, Signature=y\r\n";
        for (request, first, other) in [
            (
                format!("{SIGNED}Range: bytes=50-59\r\n"),
                PARTIAL_RESPONSE,
                PARTIAL_RESPONSE.replace("50-59/100", "54-59/100"),
            ),
            (SIGNED.to_owned(), FULL_RESPONSE, FULL_RESPONSE.replace("200 OK", "206 X")),
        ] {
            let resume = resume_plan(&request, first).unwrap();
            assert_eq!(resume.header_lines(&(54..60)), b"If-Match: \"a\"\r\n");
            let continues = |response: &str| {
                let (_, response) = parse_heads(
                    &format!("{request}Host: a\r\n\r\n"),
                    &format!("HTTP/1.1 {response}\r\n\r\n"),
                );
                resume.match_part(&response, &(54..60)) == Some(resume.range.clone())
            };
            assert!(continues(first) && !continues(&other) && !continues(&first.replace("\"a\"", "\"b\"")));
        }
    }
}
