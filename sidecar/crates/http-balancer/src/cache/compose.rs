//! Builds the head of a response served from the cache, and the head that is stored. Performs no I/O.
//!
//! The headers of a 304 replace the stored ones of the same name (RFC 9111, 3.2). Those of a 200 or 206 replace them all.
//! Neither applies to the headers that describe the bytes of one response.

use std::{
    io::Write as _,
    ops::Range,
    time::{Duration, SystemTime},
};

use http::StatusCode;
use httpdate::HttpDate;
use sidecar_http_types::message::{Framing, RequestHead, ResponseHead};

use super::{
    answer::Answer,
    control::is_one_of,
    key::{CHECKSUM_MODE, overrides_header, wants_checksums},
    volatility::{self, Volatility, has_all_headers, is_volatile},
};
use crate::upstream::read::{AMZ_CONTENT_RANGE, AMZ_TRANSFER_ENCODING};

/// `Cache-Status` (RFC 9211) of a response served from the store after a 304.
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

/// Headers that are never stored, because they are specific to one response.
const UNCACHEABLE_HEADERS: [&str; 8] = [
    "age",
    "cache-status",
    "server-timing",
    "set-cookie",
    "warning",
    "x-amz-id-2",
    "x-amz-mp-parts-count",
    "x-amz-request-id",
];

/// Headers that depend on which bytes a response has, besides S3's checksums.
const RANGE_HEADERS: [&str; 7] = [
    "content-digest",
    "content-length",
    "content-md5",
    "content-range",
    "transfer-encoding",
    AMZ_CONTENT_RANGE,
    AMZ_TRANSFER_ENCODING,
];

/// Headers that some servers get wrong in a 304.
const FORMAT_HEADERS: [&str; 2] = ["content-encoding", "content-type"];

/// Headers that identify a stored response, or that some servers omit from a 206. They stay if a later one lacks them.
const LASTING_HEADERS: [&str; 4] = ["accept-ranges", "last-modified", "vary", "x-amz-version-id"];

/// The inputs for building the head of a response served from the cache.
pub(super) struct CachedResponseParts<'a> {
    pub(super) stored: &'a ResponseHead,
    /// The origin's answer to this caller, if there is one. Only that has the caller's CORS and volatile headers.
    pub(super) update: Option<&'a ResponseHead>,
    pub(super) answer: Answer,
    pub(super) size: u64,
    pub(super) age: Option<Duration>,
    /// Replaces the stored `Date`. S3 clients set their clocks by that header.
    pub(super) date: Option<SystemTime>,
    pub(super) cache_status: &'a str,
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
pub(super) fn build_stored_head(
    response: &ResponseHead,
    size: u64,
    has_checksums: bool,
    volatility: Volatility,
) -> Vec<u8> {
    let status = if response.status == 206 { 200 } else { response.status };
    let mut head = start_head(status, response.fields.as_bytes().len());
    if has_checksums {
        write_header(&mut head, CHECKSUM_MODE.as_bytes(), b"ENABLED");
    }
    let is_range_specific = |name: &[u8]| {
        is_one_of(name, &["content-length", "content-range"])
            || response.status == 206 && depends_on_range(name)
    };
    for (name, value) in response.fields.end_to_end() {
        if !is_one_of(name, &UNCACHEABLE_HEADERS) && !is_range_specific(name) {
            write_header(&mut head, name, value);
        }
    }
    write_header(&mut head, b"Content-Length", size.to_string().as_bytes());
    finish_stored_head(head, volatility)
}

fn finish_stored_head(mut head: Vec<u8>, volatility: Volatility) -> Vec<u8> {
    if let Some(mark) = volatility.mark() {
        write_header(&mut head, b"Connection", mark.as_bytes());
    }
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

/// Copies the headers that a grant repeats: those of the object for a HEAD, and otherwise the CORS and volatile ones.
pub(super) fn copy_granted_headers(response: &ResponseHead, is_head: bool) -> Vec<u8> {
    let headers = response.fields.end_to_end().filter(|(name, value)| match is_head {
        true => !is_one_of(name, &["age", "cache-status", "server-timing", "x-amz-id-2", "x-amz-request-id"]),
        false => is_cors(name) || is_volatile(name, value),
    });
    write_head(if is_head { 200 } else { 304 }, headers)
}

/// Copies the volatile headers of a stored head, if it has any. They are those of the caller whose answer was stored last.
pub(super) fn copy_volatile_headers(stored: &ResponseHead) -> Option<ResponseHead> {
    let mut headers = volatility::stored_headers(stored).peekable();
    headers.peek()?;
    parse_head(&write_head(304, headers))
}

fn write_head<'a>(status: u16, headers: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Vec<u8> {
    let mut text = start_head(status, 0);
    headers.for_each(|(name, value)| write_header(&mut text, name, value));
    text.extend_from_slice(b"\r\n");
    text
}

pub(super) fn parse_head(text: &[u8]) -> Option<ResponseHead> {
    let mut head = ResponseHead::default();
    head.parse(text, &RequestHead::default()).ok()??;
    Some(head)
}

/// Returns `true` if the header of a later response takes the place of the stored one. The origin does not apply the
/// overrides of `response-*` query parameters to a 304.
fn is_replaceable(name: &[u8], update: &ResponseHead, request: &RequestHead) -> bool {
    !depends_on_range(name)
        && (has_all_headers(update) || !is_one_of(name, &FORMAT_HEADERS) && !overrides_header(request, name))
}

fn updated_headers<'a>(
    update: &'a ResponseHead,
    request: &RequestHead,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    update.fields.end_to_end().filter(move |(name, _)| is_replaceable(name, update, request))
}

/// Returns `true` if a stored header still applies after `update`. CORS headers can depend on the request's `Origin`.
fn outlasts(name: &[u8], update: &ResponseHead, request: &RequestHead) -> bool {
    let may_last = if has_all_headers(update) { is_one_of(name, &LASTING_HEADERS) } else { !is_cors(name) };
    let is_named = || update.fields.end_to_end().any(|(other, _)| other.eq_ignore_ascii_case(name));
    may_last && !is_named() || !is_replaceable(name, update, request)
}

fn depends_on_range(name: &[u8]) -> bool {
    is_one_of(name, &RANGE_HEADERS) || has_prefix(name, "x-amz-checksum-")
}

/// Builds the new stored head by applying the headers of a later response for the same version.
pub(super) fn refresh_stored_head(
    stored: &ResponseHead,
    update: &ResponseHead,
    request: &RequestHead,
) -> Vec<u8> {
    let retained = stored.fields.end_to_end().filter(|(name, _)| outlasts(name, update, request));
    let updated = updated_headers(update, request).filter(|(name, _)| !is_one_of(name, &UNCACHEABLE_HEADERS));
    let mut head = start_head(stored.status, stored.fields.as_bytes().len());
    retained.chain(updated).for_each(|(name, value)| write_header(&mut head, name, value));
    finish_stored_head(head, Volatility::from_stored(stored).max(Volatility::from_response(update)))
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
        // Omit stored checksums that the client did not ask for.
        let omit_checksums = stored.get(CHECKSUM_MODE).is_some() && !wants_checksums(self.request);
        for (name, value) in stored.end_to_end() {
            let is_outdated = |update| !outlasts(name, update, self.request) || is_volatile(name, value);
            // Checksums cover the entire object, and SDKs would verify them against a partial body.
            let is_omitted = self.update.is_some_and(is_outdated)
                || !is_whole && depends_on_range(name)
                || status == 304 && is_one_of(name, &FORMAT_HEADERS)
                || omit_checksums && has_prefix(name, "x-amz-checksum-")
                || self.date.is_some() && name.eq_ignore_ascii_case(b"date")
                || name.eq_ignore_ascii_case(CHECKSUM_MODE.as_bytes());
            if !is_omitted {
                write_header(&mut head, name, value);
            }
        }
        if let Some(update) = self.update {
            updated_headers(update, self.request)
                .for_each(|(name, value)| write_header(&mut head, name, value));
        }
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
        let uncacheable =
            "x-amz-request-id: 1\r\nSet-Cookie: 2\r\nConnection: keep-alive, x-own\r\nx-own: 4\r\nAge: 5\r\n";
        let stored_head = |text: &str| {
            String::from_utf8(build_stored_head(&head(text), 100, false, Volatility::Unknown)).unwrap()
        };
        let length = "Content-Length: 100\r\n";
        let expected = OBJECT.replace(length, "") + length + "\r\n";
        assert_eq!(stored_head(&format!("{OBJECT}{uncacheable}\r\n")), expected);
        let range = "206 X\r\nContent-Range: bytes 10-19/100\r\nx-amz-mp-parts-count: 2";
        let part = OBJECT.replace("200 OK", range).replace(length, "Content-Length: 10\r\n") + "\r\n";
        assert_eq!(stored_head(&part), expected.replace("x-amz-checksum-crc32: c\r\n", ""));
    }

    #[test]
    fn stored_head_hides_restricted_headers_and_remembers_them() {
        let first = head(&format!("{OBJECT}X-Amz-Tagging-Count: 2\r\nx-amz-expiration: 3\r\n\r\n"));
        let stored =
            parse_head(&build_stored_head(&first, 100, false, Volatility::from_response(&first))).unwrap();
        let is_visible = |name: &str| stored.fields.end_to_end().any(|(other, _)| has_prefix(other, name));
        assert!(is_visible("x-amz-expiration") && !is_visible("x-amz-tagging-count"));
        assert_eq!(copy_volatile_headers(&stored).unwrap().fields.end_to_end().count(), 2);
        let later = head(&format!("{OBJECT}\r\n"));
        let refreshed = parse_head(&refresh_stored_head(&stored, &later, &request(""))).unwrap();
        assert!(copy_volatile_headers(&refreshed).is_none());
        assert_eq!(Volatility::from_stored(&refreshed), Volatility::Restricted);
    }

    #[test]
    fn only_complete_response_shows_that_headers_are_constant() {
        let unmarked = head(&format!("{OBJECT}\r\n"));
        for (update, expected) in [
            ("304 X", Volatility::Unknown),
            ("206 X", Volatility::Constant),
            ("206 X\r\nx-amz-storage-class: STANDARD", Volatility::Constant),
            ("206 X\r\nx-amz-storage-class: GLACIER_IR", Volatility::Shared),
            ("304 X\r\nx-amz-request-charged: requester", Volatility::Restricted),
        ] {
            let text =
                refresh_stored_head(&unmarked, &head(&format!("HTTP/1.1 {update}\r\n\r\n")), &request(""));
            assert_eq!(Volatility::from_stored(&parse_head(&text).unwrap()), expected, "{update}");
        }
    }

    #[test]
    fn revalidation_headers_replace_stored_ones() {
        let stored_head = head(&format!("{OBJECT}Access-Control-Allow-Origin: b\r\n\r\n"));
        let update = head(
            "HTTP/1.1 304 X\r\nETag: \"a\"\r\nDate: now\r\nx-amz-request-id: 7\r\nContent-Type: text/html\r\nContent-Length: 0\r\n\r\n",
        );
        let parts = CachedResponseParts {
            stored: &stored_head,
            update: Some(&update),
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
        let update = &update;
        let status = STATUS_REVALIDATED;
        let parts = CachedResponseParts {
            stored: stored_head,
            update: Some(update),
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
            let stored = String::from_utf8(build_stored_head(
                &first,
                100,
                stored_with_checksums,
                Volatility::Constant,
            ))
            .unwrap();
            let stored_head = &head(&stored);
            let status = STATUS_REVALIDATED;
            let request = &if checksums_requested { request("") } else { RequestHead::default() };
            let parts = CachedResponseParts {
                stored: stored_head,
                update: None,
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
            update: None,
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
