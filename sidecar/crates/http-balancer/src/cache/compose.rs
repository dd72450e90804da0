//! Builds the head of a response served from the cache, and the head that is stored. Performs no I/O.
//!
//! The headers of a 304 replace the stored ones (RFC 9111, 3.2), except for those that describe the body.

use std::{
    io::Write as _,
    ops::Range,
    time::{Duration, SystemTime},
};

use http::StatusCode;
use httpdate::HttpDate;
use sidecar_http_types::message::{Framing, HeaderFields, RequestHead, ResponseHead};

use super::{
    answer::Answer,
    control::is_one_of,
    key::{CHECKSUM_MODE, overrides_header, wants_checksums},
};
use crate::upstream::read::{AMZ_CONTENT_RANGE, AMZ_TRANSFER_ENCODING};

/// `Cache-Status` (RFC 9211) of a response served from the store after revalidation.
pub(super) const STATUS_REVALIDATED: &str = "sidecar; fwd=stale; fwd-status=304";
pub(super) const STATUS_HIT: &str = "sidecar; hit";
/// `Cache-Status` of a response whose headers came from the origin and whose body was read from the store.
pub(super) const STATUS_BODY_FROM_STORE: &str = "sidecar; fwd=stale; detail=body-from-store";

/// Returns the `Cache-Status` of a response whose body comes from both the cache and the origin.
pub(super) fn partial_hit_status(stored: bool) -> &'static str {
    match stored {
        true => "sidecar; fwd=partial; stored; detail=partial-hit",
        false => "sidecar; fwd=partial; detail=partial-hit",
    }
}

/// Headers that are never stored, because they are specific to one response or caller, or can change while
/// the ETag stays the same.
const UNCACHEABLE_HEADERS: [&str; 16] = [
    "age",
    "cache-status",
    "server-timing",
    "set-cookie",
    "warning",
    "x-amz-expiration",
    "x-amz-id-2",
    "x-amz-mp-parts-count",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-replication-status",
    "x-amz-request-charged",
    "x-amz-request-id",
    "x-amz-restore",
    "x-amz-tagging-count",
];

/// Headers that describe the body, and so are not taken from a 304.
const BODY_HEADERS: [&str; 8] = [
    "content-length",
    "content-encoding",
    "content-md5",
    "content-range",
    "content-type",
    "transfer-encoding",
    AMZ_CONTENT_RANGE,
    AMZ_TRANSFER_ENCODING,
];

/// The inputs for building the head of a response served from the cache.
pub(super) struct CachedResponseParts<'a> {
    pub(super) stored: &'a ResponseHead,
    /// Headers of the 304 that confirmed this version, if it was revalidated.
    pub(super) revalidation_headers: Option<&'a HeaderFields>,
    pub(super) answer: Answer,
    pub(super) size: u64,
    pub(super) age: Option<Duration>,
    /// Replaces the stored `Date`. S3 clients set their clocks by that header.
    pub(super) date: Option<SystemTime>,
    pub(super) cache_status: &'static str,
    pub(super) request: &'a RequestHead,
}

/// Room for the headers that are added to a stored head.
const ADDED_HEADERS_CAPACITY: usize = 192;

/// Starts a head with its status line.
fn start_head(status: u16, capacity: usize) -> Vec<u8> {
    let status = StatusCode::from_u16(status).unwrap_or_default();
    let mut head = Vec::with_capacity(capacity + ADDED_HEADERS_CAPACITY);
    for part in ["HTTP/1.1 ", status.as_str(), " ", status.canonical_reason().unwrap_or_default(), "\r\n"] {
        head.extend_from_slice(part.as_bytes());
    }
    head
}

/// Builds the response head to store. A 206 is stored as a 200 for the entire object.
/// `has_checksums` records that checksums were requested.
pub(super) fn build_stored_head(response: &ResponseHead, size: u64, has_checksums: bool) -> Vec<u8> {
    let status = if response.status == 206 { 200 } else { response.status };
    let mut head = start_head(status, response.fields.as_bytes().len());
    if has_checksums {
        write_header(&mut head, CHECKSUM_MODE.as_bytes(), b"ENABLED");
    }
    let is_range_specific = |name: &[u8]| {
        is_one_of(name, &["content-length", "content-range"])
            || response.status == 206 && has_prefix(name, "x-amz-checksum-")
    };
    for (name, value) in response.fields.end_to_end() {
        if !is_one_of(name, &UNCACHEABLE_HEADERS) && !is_range_specific(name) {
            write_header(&mut head, name, value);
        }
    }
    write_header(&mut head, b"Content-Length", size.to_string().as_bytes());
    head.extend_from_slice(b"\r\n");
    head
}

/// Copies the status and the headers that describe the object's version, cacheability and size.
pub(super) fn copy_version_headers(response: &ResponseHead) -> Option<ResponseHead> {
    let mut text = format!("HTTP/1.1 {} X\r\n", response.status).into_bytes();
    for name in ["etag", "last-modified", "x-amz-version-id", "cache-control"] {
        response.fields.get_all(name).for_each(|value| write_header(&mut text, name.as_bytes(), value));
    }
    if let Framing::Length(length) = response.framing {
        write_header(&mut text, b"Content-Length", length.to_string().as_bytes());
    }
    text.extend_from_slice(b"\r\n");
    parse_head(&text)
}

/// Copies the headers that a grant repeats: those of the object for a HEAD, and otherwise the CORS headers.
pub(super) fn copy_granted_headers(response: &ResponseHead, is_head: bool) -> Vec<u8> {
    copy_headers(response, |name| match is_head {
        true => !is_one_of(name, &["age", "cache-status", "server-timing", "x-amz-id-2", "x-amz-request-id"]),
        false => is_cors(name),
    })
}

/// Copies the headers of the response for a gap that also apply to a larger range.
pub(super) fn copy_gap_headers(response: &ResponseHead) -> Option<ResponseHead> {
    parse_head(&copy_headers(response, |name| {
        !has_prefix(name, "x-amz-checksum-") && !is_one_of(name, &["content-digest"])
    }))
}

fn copy_headers(response: &ResponseHead, is_copied: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let mut text = start_head(200, 0);
    for (name, value) in response.fields.end_to_end().filter(|(name, _)| is_copied(name)) {
        write_header(&mut text, name, value);
    }
    text.extend_from_slice(b"\r\n");
    text
}

pub(super) fn parse_head(text: &[u8]) -> Option<ResponseHead> {
    let mut head = ResponseHead::default();
    head.parse(text, &RequestHead::default()).ok()??;
    Some(head)
}

/// Returns the headers of a newer response that replace the stored headers. Skips any header that the request
/// overrides with a `response-*` query parameter, because the origin does not apply such overrides to a 304.
fn updated_headers<'a>(
    update: &'a HeaderFields,
    request: &RequestHead,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    update
        .end_to_end()
        .filter(|(name, _)| !is_one_of(name, &BODY_HEADERS) && !overrides_header(request, name))
}

/// Builds the new stored head by applying the headers of a later response for the same version.
pub(super) fn refresh_stored_head(
    stored: &ResponseHead,
    update: &HeaderFields,
    request: &RequestHead,
) -> Vec<u8> {
    let retained =
        |name: &[u8]| !is_one_of(name, &UNCACHEABLE_HEADERS) && !has_prefix(name, "x-amz-checksum-");
    let update = || updated_headers(update, request).filter(|(name, _)| retained(name));
    let is_updated = |name: &[u8]| update().any(|(other, _)| other.eq_ignore_ascii_case(name));
    let retained = stored.fields.end_to_end().filter(|(name, _)| !is_cors(name) && !is_updated(name));
    let mut head = start_head(stored.status, stored.fields.as_bytes().len());
    retained.chain(update()).for_each(|(name, value)| write_header(&mut head, name, value));
    head.extend_from_slice(b"\r\n");
    head
}

impl CachedResponseParts<'_> {
    /// Serializes the response head.
    pub(super) fn serialize_head(&self) -> Vec<u8> {
        let (status, is_whole) = match self.answer {
            Answer::NotModified => (304, false),
            Answer::Partial(_) => (206, false),
            Answer::Full | Answer::HeadOnly => (self.stored.status, true),
        };
        let stored = &self.stored.fields;
        let mut head = start_head(status, stored.as_bytes().len());
        // Omit checksums from a range response, because they cover the entire object and SDKs would verify
        // them against the partial body. Also omit stored checksums that the client did not ask for.
        let omit_checksums =
            !is_whole || stored.get(CHECKSUM_MODE).is_some() && !wants_checksums(self.request);
        let update =
            || self.revalidation_headers.into_iter().flat_map(|update| updated_headers(update, self.request));
        let is_updated = |name: &[u8]| update().any(|(other, _)| other.eq_ignore_ascii_case(name));
        for (name, value) in stored.end_to_end() {
            let is_omitted = !is_whole && name.eq_ignore_ascii_case(b"content-length")
                || status == 304 && is_one_of(name, &BODY_HEADERS)
                || omit_checksums && has_prefix(name, "x-amz-checksum-")
                || self.date.is_some() && name.eq_ignore_ascii_case(b"date")
                || name.eq_ignore_ascii_case(CHECKSUM_MODE.as_bytes());
            // After a revalidation, drop the stored CORS headers and use only those of the 304, because they
            // can depend on the request's `Origin`.
            let is_outdated_cors = self.revalidation_headers.is_some() && is_cors(name);
            if !is_omitted && !is_outdated_cors && !is_updated(name) {
                write_header(&mut head, name, value);
            }
        }
        update().for_each(|(name, value)| write_header(&mut head, name, value));
        // Writing to a Vec cannot fail.
        if let Answer::Partial(Range { start, end }) = &self.answer {
            let _ = write!(head, "Content-Length: {}\r\n", end - start);
            let _ = write!(head, "Content-Range: bytes {start}-{}/{}\r\n", end - 1, self.size);
        }
        if let Some(age) = self.age {
            let _ = write!(head, "Age: {}\r\n", age.as_secs());
        }
        if let Some(date) = self.date {
            let _ = write!(head, "Date: {}\r\n", HttpDate::from(date));
        }
        write_header(&mut head, b"Cache-Status", self.cache_status.as_bytes());
        head.extend_from_slice(b"\r\n");
        head
    }
}

pub(super) fn is_cors(name: &[u8]) -> bool {
    has_prefix(name, "access-control-")
}

pub(super) fn has_prefix(name: &[u8], prefix: &str) -> bool {
    name.get(..prefix.len())
        .is_some_and(|start_of_name| start_of_name.eq_ignore_ascii_case(prefix.as_bytes()))
}

fn write_header(head: &mut Vec<u8>, name: &[u8], value: &[u8]) {
    for part in [name, b": ", value, b"\r\n"] {
        head.extend_from_slice(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(text: &str) -> ResponseHead {
        let mut head = ResponseHead::default();
        head.parse(text.as_bytes(), &RequestHead::default()).unwrap().unwrap();
        head
    }

    /// Builds a request with this query from a client that asks for checksums.
    fn request(query: &str) -> RequestHead {
        let mut head = RequestHead::default();
        let text = format!("GET /b/k?{query} HTTP/1.1\r\nHost: a\r\n{CHECKSUM_MODE}: ENABLED\r\n\r\n");
        head.parse(text.as_bytes()).unwrap().unwrap();
        head
    }

    const OBJECT: &str = "HTTP/1.1 200 OK\r\nETag: \"a\"\r\nContent-Type: text/csv\r\nContent-Length: 100\r\nx-amz-meta-a: b\r\nx-amz-checksum-crc32: c\r\nDate: then\r\n";

    #[test]
    fn per_response_headers_are_not_stored() {
        let uncacheable = "x-amz-request-id: 1\r\nX-Amz-Tagging-Count: 2\r\nx-amz-expiration: 3\r\nConnection: keep-alive, x-own\r\nx-own: 4\r\nAge: 5\r\n";
        let stored_head = |text: &str| String::from_utf8(build_stored_head(&head(text), 100, false)).unwrap();
        let length = "Content-Length: 100\r\n";
        let expected = OBJECT.replace(length, "") + length + "\r\n";
        assert_eq!(stored_head(&format!("{OBJECT}{uncacheable}\r\n")), expected);
        let range = "206 X\r\nContent-Range: bytes 10-19/100\r\nx-amz-mp-parts-count: 2";
        let part = OBJECT.replace("200 OK", range).replace(length, "Content-Length: 10\r\n") + "\r\n";
        assert_eq!(stored_head(&part), expected.replace("x-amz-checksum-crc32: c\r\n", ""));
    }

    #[test]
    fn revalidation_headers_replace_stored_ones() {
        let stored_head = head(&format!("{OBJECT}Access-Control-Allow-Origin: b\r\n\r\n"));
        let update = head(
            "HTTP/1.1 304 X\r\nETag: \"a\"\r\nDate: now\r\nx-amz-request-id: 7\r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n",
        );
        let parts = CachedResponseParts {
            stored: &stored_head,
            revalidation_headers: Some(&update.fields),
            answer: Answer::Full,
            date: None,
            size: 100,
            age: None,
            cache_status: STATUS_REVALIDATED,
            request: &request(""),
        };
        let text = String::from_utf8(parts.serialize_head()).unwrap();
        assert_eq!(
            text,
            "HTTP/1.1 200 OK\r\nContent-Type: text/csv\r\nContent-Length: 100\r\nx-amz-meta-a: b\r\nx-amz-checksum-crc32: c\r\n\
             ETag: \"a\"\r\nDate: now\r\nx-amz-request-id: 7\r\nCache-Status: sidecar; fwd=stale; fwd-status=304\r\n\r\n"
        );
    }

    #[test]
    fn request_overrides_survive_revalidation() {
        let request = &request("response-expires=then&Response-Cache-Control=max-age%3D5");
        let stored_head = head(&format!("{OBJECT}Expires: then\r\nCache-Control: max-age=5\r\n\r\n"));
        let update =
            head("HTTP/1.1 304 X\r\nExpires: now\r\ncache-control: no-cache\r\nx-amz-meta-a: c\r\n\r\n");
        let stored_head = &stored_head;
        let update = &update.fields;
        let status = STATUS_REVALIDATED;
        let parts = CachedResponseParts {
            stored: stored_head,
            revalidation_headers: Some(update),
            answer: Answer::Full,
            date: None,
            size: 100,
            age: None,
            cache_status: status,
            request,
        };
        for text in [parts.serialize_head(), refresh_stored_head(stored_head, update, request)] {
            let text = String::from_utf8(text).unwrap();
            assert!(
                text.contains("Expires: then\r\nCache-Control: max-age=5\r\nx-amz-meta-a: c\r\n"),
                "{text}"
            );
            assert!(!text.contains("now") && !text.contains("no-cache"), "{text}");
        }
    }

    #[test]
    fn checksums_are_sent_when_requested() {
        let first = head(&format!("{OBJECT}\r\n"));
        let has_checksum = |stored_with_checksums: bool, checksums_requested: bool| {
            let stored = String::from_utf8(build_stored_head(&first, 100, stored_with_checksums)).unwrap();
            let stored_head = &head(&stored);
            let status = STATUS_REVALIDATED;
            let request = &if checksums_requested { request("") } else { RequestHead::default() };
            let parts = CachedResponseParts {
                stored: stored_head,
                revalidation_headers: None,
                answer: Answer::Full,
                date: None,
                size: 100,
                age: None,
                cache_status: status,
                request,
            };
            let text = String::from_utf8(parts.serialize_head()).unwrap();
            assert!(!text.contains(CHECKSUM_MODE), "{text}");
            text.contains("x-amz-checksum-crc32: c")
        };
        assert!(has_checksum(true, true) && !has_checksum(true, false));
        assert!(has_checksum(false, false), "checksums that the origin sent unrequested are always served");
    }

    #[test]
    fn range_response_has_content_range_without_checksum() {
        let stored_head = head(&format!("{OBJECT}\r\n"));
        let parts = CachedResponseParts {
            stored: &stored_head,
            revalidation_headers: None,
            answer: Answer::Partial(10..30),
            date: None,
            size: 100,
            age: Some(Duration::from_secs(9)),
            cache_status: STATUS_HIT,
            request: &request(""),
        };
        let text = String::from_utf8(parts.serialize_head()).unwrap();
        assert_eq!(
            text,
            "HTTP/1.1 206 Partial Content\r\nETag: \"a\"\r\nContent-Type: text/csv\r\nx-amz-meta-a: b\r\nDate: then\r\n\
             Content-Length: 20\r\nContent-Range: bytes 10-29/100\r\nAge: 9\r\nCache-Status: sidecar; hit\r\n\r\n"
        );
    }
}
