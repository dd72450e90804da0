//! Classifies requests by how the cache handles them. Performs no I/O.

use std::{ops::Range, time::Duration};

use sidecar_http_types::message::{Framing, Method, RequestHead};
use sidecar_s3_cache::CacheKey;

use super::{control::CacheControl, form, key, signing::Principal, stripes::StripedRead};

/// Conditional headers that make a request go to the origin. `If-Match` is not listed, because the cache can
/// check it against the cached version, and Hadoop sends it with every request.
const CONDITIONAL_HEADERS: [&str; 4] =
    ["if-none-match", "if-modified-since", "if-unmodified-since", "if-range"];

/// Marks a request for an object encrypted with a customer-provided key (SSE-C).
const SSE_C_HEADER: &str = "x-amz-server-side-encryption-customer-algorithm";

/// A request that involves the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_ctor::ctor)]
#[ctor(pub(super) new)]
pub(crate) struct CacheRequest {
    pub(super) key: CacheKey,
    pub(super) action: CacheAction,
    /// Whether the response may be served without revalidation.
    pub(super) is_public: bool,
    /// How long the origin's decision about this read may be repeated, if at all.
    #[ctor(default)]
    pub(super) grant_lifetime: Option<Duration>,
    /// Set for a read from the group that may be split.
    #[ctor(default)]
    pub(super) striped_read: Option<StripedRead>,
    /// Whether the read comes from a sidecar that understands a paused response.
    #[ctor(default)]
    pub(super) can_pause: bool,
    /// Set if another sidecar has signed the read as its pod. The claim holds only within that pod's ServiceAccount.
    #[ctor(default)]
    pub(super) claimed_principal: Option<Principal>,
    /// Whether the read comes from a sidecar with this one's ServiceAccount.
    #[ctor(default)]
    pub(super) is_from_own_account: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CacheAction {
    /// A read that may be served from the cache.
    Read(RequestedRange),
    /// A read of the part with this number, which may be served from the cache once its range is known.
    ReadPart(u16),
    /// A read that cannot be revalidated, but whose response may be stored.
    ForwardAndStore,
    /// A HEAD, or a read that is too small to benefit from the bucket. The object is still looked up, because
    /// larger reads may follow.
    PassThrough,
    /// A request that modifies the object.
    Write,
    /// A `DeleteObjects` request, whose body lists the objects.
    BatchDelete,
    /// A form upload, which names the object in one of its fields.
    FormUpload,
    /// A listing, which tells the predictor about files.
    List,
    /// A part of a multipart upload, which may be kept.
    UploadPart,
}

/// The byte range that a request asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum RequestedRange {
    Full,
    /// The first and last byte, inclusive. Without a last byte, the range extends to the end of the object.
    FirstToLast(u64, Option<u64>),
    /// This many bytes at the end of the object.
    Suffix(u64),
}

impl CacheRequest {
    /// Classifies a request, or returns `None` if it bypasses the cache.
    ///
    /// `origin_id` identifies the origin. Ranges shorter than `min_range_len` are not worth a request to
    /// the store. `public` means that the response may be served without revalidation.
    pub(super) fn classify(
        request: &RequestHead,
        origin_id: &[u8; 32],
        min_range_len: u64,
        public: bool,
    ) -> Option<Self> {
        match request.method {
            Method::Get | Method::Head if request.framing == Framing::None => {}
            // Any method other than GET, HEAD, OPTIONS or CONNECT may modify the object, regardless of the
            // request's headers.
            Method::Other => return Self::classify_write(request, origin_id, public),
            Method::Get | Method::Head | Method::Options | Method::Connect => return None,
        }
        if request.requests_upgrade || request.fields.get(SSE_C_HEADER).is_some() {
            return None;
        }
        if CacheControl::from_headers(&request.fields).no_store {
            return None;
        }
        let key = key::for_request(request, origin_id, public)?;
        if request.method == Method::Head {
            return Some(Self::new(key, CacheAction::PassThrough, public));
        }
        let conditional = CONDITIONAL_HEADERS.iter().any(|name| request.fields.get(name).is_some());
        let action = match request.fields.get("range") {
            _ if conditional => CacheAction::ForwardAndStore,
            range if key::has_part_number(request) => key::part_number(request)
                .filter(|_| range.is_none())
                .map_or(CacheAction::ForwardAndStore, CacheAction::ReadPart),
            None => CacheAction::Read(RequestedRange::Full),
            Some(range) => match RequestedRange::parse(range) {
                Some(range) if !range.may_span_at_least(min_range_len) => CacheAction::PassThrough,
                range => range.map_or(CacheAction::ForwardAndStore, CacheAction::Read),
            },
        };
        Some(Self::new(key, action, public))
    }

    /// Returns `true` if the request modifies objects. The cache must see such requests from every client.
    pub(super) fn is_write(&self) -> bool {
        matches!(self.action, CacheAction::Write | CacheAction::BatchDelete | CacheAction::FormUpload)
    }

    /// Classifies a write. Returns `None` for the parts of a multipart upload, which change nothing until it
    /// is completed.
    fn classify_write(request: &RequestHead, origin_id: &[u8; 32], is_public: bool) -> Option<Self> {
        let (path, query) = key::split_target(request.path());
        let (is_post, has_param) = (request.method() == b"POST", |expected: &[u8]| {
            key::query_params(query).any(|(name, _)| name.eq_ignore_ascii_case(expected))
        });
        if has_param(b"uploadid") && !is_post {
            return None;
        }
        let action = match is_post {
            true if has_param(b"delete") => CacheAction::BatchDelete,
            true if form::boundary(&request.fields).is_some() => CacheAction::FormUpload,
            _ => CacheAction::Write,
        };
        Some(Self::new(key::for_object(request.host(), path, origin_id), action, is_public))
    }
}

impl RequestedRange {
    /// Parses `bytes=0-9`, `bytes=10-` or `bytes=-5`. Returns `None` for multiple ranges and other units.
    pub(super) fn parse(range: &[u8]) -> Option<Self> {
        let (unit, range) = str::from_utf8(range).ok()?.split_once('=')?;
        let (first, last) =
            range.trim().split_once('-').filter(|_| unit.trim().eq_ignore_ascii_case("bytes"))?;
        let number =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok()).flatten();
        match (first, last) {
            ("", last) => Some(Self::Suffix(number(last)?)),
            (first, "") => Some(Self::FirstToLast(number(first)?, None)),
            (first, last) => {
                let first = number(first)?;
                let last = number(last)?;
                (first <= last).then_some(Self::FirstToLast(first, Some(last)))
            }
        }
    }

    /// Returns `true` if the range could cover at least `bytes` bytes.
    pub(super) fn may_span_at_least(self, bytes: u64) -> bool {
        match self {
            Self::Full | Self::FirstToLast(_, None) => true,
            Self::FirstToLast(first, Some(last)) => last - first >= bytes.saturating_sub(1),
            Self::Suffix(count) => count >= bytes,
        }
    }

    /// Resolves the range against an object of `size` bytes. Returns `None` if it is unsatisfiable.
    pub(super) fn resolve(self, size: u64) -> Option<Range<u64>> {
        let range = match self {
            Self::Full => 0..size,
            Self::FirstToLast(first, last) => {
                first..last.map_or(size, |last| size.min(last.saturating_add(1)))
            }
            Self::Suffix(count) => size.saturating_sub(count)..size,
        };
        (range.start < range.end).then_some(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn action(method: &str, target: &str, lines: &str) -> Option<CacheAction> {
        let mut head = RequestHead::default();
        let text = format!("{method} {target} HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
        head.parse(text.as_bytes()).unwrap().unwrap();
        CacheRequest::classify(&head, &[0; 32], 2, false).map(|action| action.action)
    }

    #[test]
    fn only_unconditional_reads_use_store() {
        const SIGNED: &str = "Authorization: AWS a:b\r\n";
        for (method, target, lines, expected) in [
            ("GET", "/b/k", "", Some(CacheAction::Read(RequestedRange::Full))),
            (
                "GET",
                "/b/k",
                "Range: bytes=5-\r\n",
                Some(CacheAction::Read(RequestedRange::FirstToLast(5, None))),
            ),
            ("GET", "/b/k", "Range: bytes=0-1,4-5\r\n", Some(CacheAction::ForwardAndStore)),
            ("GET", "/b/k", "Range: lines=0-1\r\n", Some(CacheAction::ForwardAndStore)),
            ("GET", "/b/k", "If-None-Match: \"a\"\r\n", Some(CacheAction::ForwardAndStore)),
            ("GET", "/b/k", "If-Match: \"a\"\r\n", Some(CacheAction::Read(RequestedRange::Full))),
            ("GET", "/b/k", "Range: bytes=5-\r\nIf-Range: \"a\"\r\n", Some(CacheAction::ForwardAndStore)),
            ("GET", "/b/k", "Cache-Control: no-store\r\n", None),
            ("GET", "/b/k", "x-amz-server-side-encryption-customer-algorithm: AES256\r\n", None),
            ("GET", "/b/k", "Content-Length: 1\r\n", None),
            ("GET", "/b/k?acl", SIGNED, None),
            ("GET", "/b/k?partNumber=1", SIGNED, Some(CacheAction::ReadPart(1))),
            ("GET", "/b/k?partNumber=1&partNumber=2", SIGNED, Some(CacheAction::ForwardAndStore)),
            ("GET", "/b/k?partNumber=1", "Range: bytes=5-\r\n", Some(CacheAction::ForwardAndStore)),
            ("GET", "/b/k", "Range: bytes=5-5\r\n", Some(CacheAction::PassThrough)),
            ("GET", "/b/k", "Range: bytes=-1\r\n", Some(CacheAction::PassThrough)),
            ("HEAD", "/b/k", SIGNED, Some(CacheAction::PassThrough)),
            ("HEAD", "/b/k?acl", SIGNED, None),
            ("HEAD", "/b/k", "", Some(CacheAction::PassThrough)),
            ("OPTIONS", "/b/k", "", None),
            ("PUT", "/b/k", "Content-Length: 1\r\n", Some(CacheAction::Write)),
            ("DELETE", "/b/k", "", Some(CacheAction::Write)),
            ("PUT", "/b/k?partNumber=1&uploadId=a", SIGNED, None),
            ("DELETE", "/b/k?uploadId=a", SIGNED, None),
            ("POST", "/b/k?uploadId=a", SIGNED, Some(CacheAction::Write)),
            (
                "PUT",
                "/b/k",
                "x-amz-server-side-encryption-customer-algorithm: AES256\r\n",
                Some(CacheAction::Write),
            ),
            ("PUT", "/b/k", "Connection: upgrade\r\nUpgrade: a\r\n", Some(CacheAction::Write)),
            (
                "POST",
                "/b",
                "Content-Type: multipart/form-data; boundary=a\r\n",
                Some(CacheAction::FormUpload),
            ),
            ("POST", "/b?delete", SIGNED, Some(CacheAction::BatchDelete)),
            ("POST", "/b/k?deleted=1", SIGNED, Some(CacheAction::Write)),
        ] {
            assert_eq!(action(method, target, lines), expected, "{method} {target} {lines}");
        }
    }

    #[test]
    fn write_and_read_share_cache_key() {
        let key = |text: &str| {
            let mut head = RequestHead::default();
            head.parse(text.as_bytes()).unwrap().unwrap();
            CacheRequest::classify(&head, &[0; 32], 2, false).unwrap().key
        };
        let read = key("GET /b/k HTTP/1.1\r\nHost: a\r\nAuthorization: AWS a:b\r\n\r\n");
        for text in [
            "PUT /b/k HTTP/1.1\r\nHost: A\r\n\r\n",
            "PUT /b/k?x-id=PutObject HTTP/1.1\r\nHost: a\r\nAuthorization: AWS a:b\r\n\r\n",
            "POST /b/k?uploadId=c HTTP/1.1\r\nHost: a\r\n\r\n",
        ] {
            assert_eq!(key(text), read, "{text}");
        }
    }

    #[test]
    fn range_is_clamped_to_object_size() {
        for (range, size, expected) in [
            ("bytes=0-0", 10, Some(0..1)),
            ("bytes=2-", 10, Some(2..10)),
            ("bytes=2-99", 10, Some(2..10)),
            ("Bytes = 2-99", 10, Some(2..10)),
            ("bytes=-3", 10, Some(7..10)),
            ("bytes=-30", 10, Some(0..10)),
            ("bytes=-0", 10, None),
            ("bytes=10-", 10, None),
            ("bytes=0-18446744073709551615", 10, Some(0..10)),
        ] {
            assert_eq!(RequestedRange::parse(range.as_bytes()).unwrap().resolve(size), expected, "{range}");
        }
        for range in
            ["bytes=", "bytes=-", "bytes=3-2", "bytes=a-b", "bytes=+1-2", "bytes 0-1", "bytes=0-1,3-4"]
        {
            assert_eq!(RequestedRange::parse(range.as_bytes()), None, "{range}");
        }
    }
}
