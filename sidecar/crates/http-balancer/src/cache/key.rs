//! Computes the cache key of a request. Performs no I/O.
//!
//! For a signed S3 request, the key includes the query parameters that select the response and omits those
//! that authenticate the caller. Any other parameter means an operation other than `GetObject`, which is not
//! cached.
//!
//! Objects under a public prefix are served without the origin verifying the signature, so their keys include
//! every parameter that could affect the response.

use std::borrow::Cow;

use ring::digest::{Context, SHA256};
use sidecar_http_types::message::RequestHead;
use sidecar_s3_cache::CacheKey;

use super::{control::is_one_of, path::canonicalize};

/// The header or query parameter that requests an object's checksums.
pub(super) const CHECKSUM_MODE: &str = "x-amz-checksum-mode";

/// The query parameter that requests one part of a multipart object. Only the response tells which bytes that
/// part covers.
const PART_NUMBER_PARAM: &str = "partnumber";

/// Lowercase query parameters that do not affect which object is read. Most belong to a signature; `x-id`
/// names the SDK operation.
const IGNORED_PARAMS: [&str; 15] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signedheaders",
    "x-amz-signature",
    "x-amz-security-token",
    "x-amz-region-set",
    "x-amz-content-sha256",
    "awsaccesskeyid",
    "signature",
    "expires",
    "x-id",
    CHECKSUM_MODE,
    PART_NUMBER_PARAM,
];

/// Parameters that SDKs add to every request and that never affect the response.
const HARMLESS_SDK_PARAMS: [&[u8]; 2] = [b"x-id=GetObject", b"x-amz-checksum-mode=ENABLED"];

/// Lowercase prefix of the parameters that override a response header.
const HEADER_OVERRIDE_PARAM_PREFIX: &[u8] = b"response-";

/// Lowercase name of the parameter that selects an object version.
const VERSION_ID_PARAM: &str = "versionid";

/// Returns the cache key for a request, or `None` if it does not read an object. `origin_id` identifies the
/// listener's origin. `public` means that the response may be served without revalidation.
pub(super) fn for_request(request: &RequestHead, origin_id: &[u8; 32], public: bool) -> Option<CacheKey> {
    let query = key_query(request, public)?;
    Some(hash_key(request.host(), split_target(request.path()).0, origin_id, &query))
}

/// Returns the cache key of an object's path without a query. A write to the object invalidates this key.
pub(super) fn for_object(host: &[u8], path: &[u8], origin_id: &[u8; 32]) -> CacheKey {
    hash_key(host, path, origin_id, &[&[]])
}

/// Returns the cache key that an unsigned request for `target` has.
pub(super) fn for_target(host: &[u8], target: &[u8], origin_id: &[u8; 32]) -> CacheKey {
    let (path, query) = split_target(target);
    hash_key(host, path, origin_id, &[query])
}

/// Returns `true` if the request asks for a part by number. Only the origin knows which bytes that is.
pub(super) fn has_part_number(request: &RequestHead) -> bool {
    query_params(split_target(request.path()).1)
        .any(|(name, _)| name.eq_ignore_ascii_case(PART_NUMBER_PARAM.as_bytes()))
}

/// Returns the number of the requested part, unless it is missing, invalid or ambiguous.
pub(super) fn part_number(request: &RequestHead) -> Option<u16> {
    let mut parameters = query_params(split_target(request.path()).1)
        .filter(|(name, _)| name.eq_ignore_ascii_case(PART_NUMBER_PARAM.as_bytes()));
    let (_, parameter) = parameters.next().filter(|_| parameters.next().is_none())?;
    let digits =
        parameter.strip_prefix(b"partNumber=").filter(|digits| digits.iter().all(u8::is_ascii_digit))?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Returns the target that reads the whole object of which `target` reads a part.
pub(super) fn without_part_number(target: &[u8]) -> Vec<u8> {
    let (path, query) = split_target(target);
    let kept = query_params(query).filter(|(name, _)| !is_one_of(name, &[PART_NUMBER_PARAM]));
    let query = kept.map(|(_, parameter)| parameter).collect::<Vec<_>>().join(&b'&');
    if query.is_empty() { path.to_vec() } else { [path, b"?", &query].concat() }
}

fn hash_key(host: &[u8], path: &[u8], origin_id: &[u8; 32], query: &[&[u8]]) -> CacheKey {
    // ring is faster than `sha2` on processors without SHA instructions.
    let mut digest = Context::new(&SHA256);
    digest.update(origin_id);
    let has_uppercase = host.iter().any(u8::is_ascii_uppercase);
    let host = if has_uppercase { Cow::Owned(host.to_ascii_lowercase()) } else { Cow::Borrowed(host) };
    let path = canonicalize(path);
    for part in [&host[..], &path].into_iter().chain(query.iter().copied()) {
        digest.update(&(part.len() as u64).to_be_bytes());
        digest.update(part);
    }
    let mut key = [0; 32];
    key.copy_from_slice(digest.finish().as_ref());
    CacheKey(key)
}

/// Returns `true` if the request asks for the object's checksums.
pub(super) fn wants_checksums(request: &RequestHead) -> bool {
    let by_query = || {
        let mode = query_params(split_target(request.path()).1)
            .find(|(name, _)| name.eq_ignore_ascii_case(CHECKSUM_MODE.as_bytes()));
        mode.and_then(|(name, parameter)| parameter.get(name.len() + 1..))
    };
    let mode = request.fields.get(CHECKSUM_MODE).or_else(by_query);
    mode.is_some_and(|mode| mode.eq_ignore_ascii_case(b"enabled"))
}

/// Returns `true` if the request overrides this response header with a `response-*` parameter.
pub(super) fn overrides_header(request: &RequestHead, header: &[u8]) -> bool {
    let mut names =
        query_params(split_target(request.path()).1).filter_map(|(name, _)| overridden_header(name));
    names.any(|name| name.eq_ignore_ascii_case(header))
}

/// Returns `true` if a query parameter selects neither another operation nor another object.
pub(super) fn is_object_param(name: &[u8]) -> bool {
    is_one_of(name, &IGNORED_PARAMS)
        || is_one_of(name, &[VERSION_ID_PARAM])
        || overridden_header(name).is_some()
}

/// Returns the response header that a query parameter overrides, if any.
fn overridden_header(parameter: &[u8]) -> Option<&[u8]> {
    let (start, field) = parameter.split_at_checked(HEADER_OVERRIDE_PARAM_PREFIX.len())?;
    start.eq_ignore_ascii_case(HEADER_OVERRIDE_PARAM_PREFIX).then_some(field)
}

/// Returns `true` if the request has an S3 signature, in a header or in the query.
pub(crate) fn is_signed(request: &RequestHead) -> bool {
    is_signed_by_header(request) || is_presigned(request)
}

pub(super) fn is_presigned(request: &RequestHead) -> bool {
    query_params(split_target(request.path()).1)
        .any(|(name, _)| is_one_of(name, &["x-amz-signature", "awsaccesskeyid"]))
}

pub(super) fn is_signed_by_header(request: &RequestHead) -> bool {
    request.fields.get("authorization").is_some_and(|value| value.starts_with(b"AWS"))
}

/// Returns the parts of the query that go into the cache key, or `None` for an operation other than reading an
/// object.
fn key_query(request: &RequestHead, public: bool) -> Option<Vec<&[u8]>> {
    let (_, query) = split_target(request.path());
    if !is_signed(request) {
        return Some(vec![query]);
    }
    let mut selected = Vec::new();
    for (name, parameter) in query_params(query) {
        let is_ignored = is_one_of(name, &IGNORED_PARAMS);
        if overridden_header(name).is_some()
            || is_one_of(name, &[VERSION_ID_PARAM])
            || is_ignored && public && !HARMLESS_SDK_PARAMS.contains(&parameter)
        {
            selected.push(parameter);
        } else if !is_ignored {
            return None;
        }
    }
    Some(if selected.is_empty() { vec![&[]] } else { selected })
}

/// Returns `target` without the query parameters that only a signed request may have.
pub(super) fn unsigned_target(request: &RequestHead, target: &[u8]) -> Vec<u8> {
    if !is_signed(request) {
        return target.to_vec();
    }
    let (path, query) = split_target(target);
    match query_params(query).find(|(name, _)| name.eq_ignore_ascii_case(VERSION_ID_PARAM.as_bytes())) {
        Some((_, version)) => [path, b"?", version].concat(),
        None => path.to_vec(),
    }
}

/// Splits a request target into path and query.
pub(super) fn split_target(target: &[u8]) -> (&[u8], &[u8]) {
    match target.iter().position(|byte| *byte == b'?') {
        Some(at) => (&target[..at], &target[at + 1..]),
        None => (target, &[]),
    }
}

/// Yields the name and the full `name=value` text of each query parameter.
pub(super) fn query_params(query: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    query.split(|byte| *byte == b'&').filter(|parameter| !parameter.is_empty()).map(|parameter| {
        let end = parameter.iter().position(|byte| *byte == b'=').unwrap_or(parameter.len());
        (&parameter[..end], parameter)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIGNED: &str = "Authorization: AWS4-HMAC-SHA256 Credential=a, SignedHeaders=host, Signature=b\r\n";

    fn key(target: &str, lines: &str) -> Option<CacheKey> {
        key_with_visibility(false, target, lines)
    }

    fn key_with_visibility(public: bool, target: &str, lines: &str) -> Option<CacheKey> {
        let mut head = RequestHead::default();
        let host = if lines.contains("Host") { "" } else { "Host: s3:9000\r\n" };
        head.parse(format!("GET {target} HTTP/1.1\r\n{host}{lines}\r\n").as_bytes()).unwrap().unwrap();
        for_request(&head, &[7; 32], public)
    }

    #[test]
    fn key_ignores_caller_credentials() {
        let plain = key("/b/k", SIGNED);
        assert!(plain.is_some());
        for (target, lines) in [
            ("/b/k", ""),
            ("/b/k", "Authorization: AWS a:b\r\n"),
            (
                "/b/k",
                "Authorization: AWS4-ECDSA-P256-SHA256 Credential=c, SignedHeaders=host, Signature=d\r\n",
            ),
            ("/b/k?x-id=GetObject", SIGNED),
            (
                "/b/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=a%2Fb&X-Amz-Date=c&X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=d&X-Amz-Security-Token=e",
                "",
            ),
            ("/b/k?AWSAccessKeyId=a&Signature=b&Expires=3", ""),
            ("/b/k", "Host: S3:9000\r\n"),
            ("/b/k", "x-amz-checksum-mode: ENABLED\r\n"),
            ("/b/k?partNumber=1", SIGNED),
            ("/b/%6b", SIGNED),
        ] {
            assert_eq!(key(target, lines), plain, "{target} {lines}");
        }
    }

    #[test]
    fn public_key_includes_unverified_parameters() {
        let plain = key_with_visibility(true, "/b/k", "");
        assert_eq!(plain, key("/b/k", ""));
        for (target, lines, is_same) in [
            ("/b/k", SIGNED, true),
            ("/b/k?x-id=GetObject", SIGNED, true),
            ("/b/k?x-amz-checksum-mode=ENABLED&x-id=GetObject", SIGNED, true),
            ("/b/k?x-id=a", SIGNED, false),
            ("/b/k?X-Id=GetObject", SIGNED, false),
            ("/b/k?partNumber=1", SIGNED, false),
            ("/b/k?AWSAccessKeyId=1&signature=a", "", false),
            ("/b/k?X-Amz-Signature=a", "", false),
        ] {
            let key = key_with_visibility(true, target, lines);
            assert!(key.is_some() && (key == plain) == is_same, "{target} {lines}");
        }
        assert_eq!(key_with_visibility(true, "/b/k?acl", SIGNED), None);
    }

    #[test]
    fn cache_key_is_stable() {
        let name = key("/b/k?versionId=1", SIGNED).unwrap().to_string();
        assert_eq!(name, "d2b7010b09a7bf638efb899a791232c8efaf1aee376af6960472a9362bd429c3");
    }

    #[test]
    fn checksum_mode_is_case_insensitive() {
        for (target, lines, expected) in [
            ("/b/k", "", false),
            ("/b/k", "x-amz-checksum-mode: ENABLED\r\n", true),
            ("/b/k", "X-Amz-Checksum-Mode: enabled\r\n", true),
            ("/b/k", "x-amz-checksum-mode: off\r\n", false),
            ("/b/k?X-Amz-Checksum-Mode=ENABLED&X-Amz-Signature=a", "", true),
            ("/b/k?x-amz-checksum-mode", "", false),
        ] {
            let mut head = RequestHead::default();
            let text = format!("GET {target} HTTP/1.1\r\nHost: a\r\n{lines}\r\n");
            head.parse(text.as_bytes()).unwrap().unwrap();
            assert_eq!(wants_checksums(&head), expected, "{target} {lines}");
        }
    }

    #[test]
    fn key_includes_response_selectors() {
        let targets = [
            "/b/k",
            "/b/K",
            "/b/k%20",
            "/b/k?versionId=1",
            "/b/k?versionId=2",
            "/b/k?response-content-type=a",
            "/b/k?versionId=1&response-content-type=a",
            "/b//k",
        ];
        let mut keys: Vec<_> = targets.iter().map(|target| key(target, SIGNED).unwrap().0).collect();
        keys.push(key("/b/k", &format!("{SIGNED}Host: b.s3:9000\r\n")).unwrap().0);
        keys.push(key("/b/k?a=b", "").unwrap().0);
        let count = keys.len();
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), count);
    }

    #[test]
    fn other_s3_operations_have_no_key() {
        for target in ["/b/k?tagging", "/b/k?acl", "/b?list-type=2", "/b/k?torrent=", "/b/k?uploads&x-id=a"] {
            assert_eq!(key(target, SIGNED), None, "{target}");
        }
    }
}
