//! Evaluates a request's method, preconditions and range against a stored response (RFC 9111, 4.3.2).
//! Performs no I/O.

use std::ops::Range;

use sidecar_http_types::message::{HeaderFields, Method, RequestHead};

use super::{
    control::{parse_date, split_list},
    key,
    request::RequestedRange,
    version::VersionMetadata,
};

/// The way in which a stored response answers a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Answer {
    NotModified,
    HeadOnly,
    Full,
    Partial(Range<u64>),
}

impl Answer {
    /// Returns `None` if only the origin can answer. That includes failed preconditions and unsatisfiable
    /// ranges, for which S3 clients expect the origin's error document.
    pub(super) fn evaluate(
        version: &VersionMetadata,
        stored: &HeaderFields,
        request: &RequestHead,
    ) -> Option<Self> {
        let fields = &request.fields;
        // Preconditions and ranges do not apply to errors and redirects.
        let is_success = version.status == 200;
        let requested = match fields.get("range").filter(|_| is_success && passes_if_range(version, fields)) {
            Some(range) => RequestedRange::parse(range)?,
            None => RequestedRange::Full,
        };
        if key::has_part_number(request) || !version.satisfies(request, requested) {
            return None;
        }
        if is_success {
            let modified_at = || stored.get("last-modified").or(stored.get("date")).and_then(parse_date);
            let is_unmodified_since = |date| modified_at().is_some_and(|modified_at| modified_at <= date);
            let date = |name| fields.get(name).and_then(parse_date);
            if fields.get("if-match").is_none()
                && !date("if-unmodified-since").is_none_or(is_unmodified_since)
            {
                return None;
            }
            let is_not_modified = match fields.get("if-none-match") {
                Some(_) => matches_if_none_match(version, fields),
                None => date("if-modified-since").is_some_and(is_unmodified_since),
            };
            if is_not_modified {
                return Some(Self::NotModified);
            }
        }
        match (request.method == Method::Head, requested) {
            (true, RequestedRange::Full) => Some(Self::HeadOnly),
            // S3 applies a range to a HEAD, and other servers ignore it.
            (true, _) => None,
            (false, RequestedRange::Full) => Some(Self::Full),
            (false, _) => requested.resolve(version.size).map(Self::Partial),
        }
    }

    /// Returns the bytes to send of an object of `size` bytes.
    pub(super) fn body_range(&self, size: u64) -> Range<u64> {
        match self {
            Self::NotModified | Self::HeadOnly => 0..0,
            Self::Full => 0..size,
            Self::Partial(range) => range.clone(),
        }
    }
}

/// Uses the weak comparison (RFC 9110, 13.1.2).
fn matches_if_none_match(version: &VersionMetadata, request: &HeaderFields) -> bool {
    let etag = version.etag.as_deref().map(opaque_tag);
    request
        .get_all("if-none-match")
        .flat_map(split_list)
        .any(|tag| tag == b"*" || Some(opaque_tag(tag)) == etag)
}

fn opaque_tag(etag: &[u8]) -> &[u8] {
    etag.strip_prefix(b"W/").unwrap_or(etag)
}

/// Requires an exact match with a strong validator (RFC 9110, 13.1.5).
fn passes_if_range(version: &VersionMetadata, request: &HeaderFields) -> bool {
    request.get("if-range").is_none_or(|validator| {
        version.is_strong
            && [version.etag.as_deref(), version.last_modified.as_deref()].contains(&Some(validator))
    })
}

#[cfg(test)]
mod tests {
    use sidecar_http_types::message::ResponseHead;

    use super::*;

    const MODIFIED: &str = "Sun, 06 Nov 1994 08:00:00 GMT";
    const EARLIER: &str = "Sun, 06 Nov 1994 07:00:00 GMT";

    #[test]
    fn evaluates_preconditions_in_order() {
        let head = format!(
            "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nLast-Modified: {MODIFIED}\r\nContent-Length: 10\r\n\r\n"
        );
        let mut stored = ResponseHead::default();
        let version =
            VersionMetadata::decode_head(&[&[0; 24], head.as_bytes()].concat(), 10, &mut stored).unwrap();
        for (method, lines, expected) in [
            ("GET", "A: b".to_owned(), Some(Answer::Full)),
            ("HEAD", "A: b".to_owned(), Some(Answer::HeadOnly)),
            ("HEAD", "If-None-Match: *".to_owned(), Some(Answer::NotModified)),
            ("GET", "If-None-Match: \"b\", W/\"a\"".to_owned(), Some(Answer::NotModified)),
            ("GET", format!("If-None-Match: \"b\"\r\nIf-Modified-Since: {MODIFIED}"), Some(Answer::Full)),
            ("GET", format!("If-Modified-Since: {MODIFIED}"), Some(Answer::NotModified)),
            ("GET", format!("If-Modified-Since: {EARLIER}"), Some(Answer::Full)),
            ("GET", format!("If-Unmodified-Since: {MODIFIED}"), Some(Answer::Full)),
            ("GET", format!("If-Unmodified-Since: {EARLIER}"), None),
            ("GET", "If-Match: \"b\"\r\nIf-None-Match: \"a\"".to_owned(), None),
            ("GET", "Range: bytes=2-\r\nIf-Range: \"a\"".to_owned(), Some(Answer::Partial(2..10))),
            ("GET", format!("Range: bytes=2-\r\nIf-Range: {MODIFIED}"), Some(Answer::Partial(2..10))),
            ("GET", "Range: bytes=2-\r\nIf-Range: W/\"a\"".to_owned(), Some(Answer::Full)),
            ("GET", "Range: bytes=10-".to_owned(), None),
            ("GET", "Range: bytes=0-1,3-4".to_owned(), None),
        ] {
            let mut request = RequestHead::default();
            request
                .parse(format!("{method} / HTTP/1.1\r\nHost: a\r\n{lines}\r\n\r\n").as_bytes())
                .unwrap()
                .unwrap();
            assert_eq!(Answer::evaluate(&version, &stored.fields, &request), expected, "{method} {lines}");
        }
    }
}
