//! The algorithm of AWS Signature Version 4, for signing and for verifying. Performs no I/O.
//!
//! The `aws-sigv4` crate cannot verify a request, and derives the signing key again for each one.

use std::{borrow::Cow, sync::Arc};

use arc_swap::ArcSwap;
use aws_credential_types::Credentials;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use ring::{
    digest::{SHA256, digest},
    hmac,
};

use crate::stream::SignatureChain;

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(super) const SIGNATURE_PARAMETER: &str = "X-Amz-Signature";
pub(super) const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
pub(super) const PAYLOAD_HEADER: &str = "x-amz-content-sha256";
pub(super) const DATE_HEADER: &str = "x-amz-date";
pub(super) const TOKEN_HEADER: &str = "x-amz-security-token";
pub(super) const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";
pub(super) const SIGNED_CHUNKS: [&str; 2] =
    ["STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"];

const QUERY_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH_ENCODE_SET: &AsciiSet = &QUERY_ENCODE_SET.remove(b'/');
const MAX_CACHED_KEYS: usize = 16;

/// How a path is made canonical.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PathStyle {
    /// S3 decodes the path and encodes it again.
    S3,
    /// Some S3 clients, such as curl, sign the path as they send it.
    Verbatim,
    /// Other services normalize the path and encode it without decoding it first, so `%2F` becomes `%252F`.
    Normalized,
}

/// The points in which implementations of the algorithm differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Aws,
    /// MinIO and its clients collapse Unicode spaces too, and keep the order of a repeated parameter's values.
    Minio,
}

/// The parts of a request that a signature covers.
pub(super) struct CanonicalRequest<'a> {
    pub(super) method: &'a [u8],
    pub(super) target: &'a [u8],
    /// Sorted by their lowercase names. A name may occur several times.
    pub(super) headers: &'a [(Cow<'a, str>, &'a [u8])],
    /// The names of `headers`, separated by semicolons.
    pub(super) header_names: &'a str,
    pub(super) payload_hash: &'a str,
    pub(super) path_style: PathStyle,
    pub(super) dialect: Dialect,
}

/// The key for one day, region and service.
#[derive(Debug)]
pub(super) struct SigningKey {
    credentials: Arc<Credentials>,
    scope: String,
    key: hmac::Key,
}

/// The keys that were last derived. Deriving one costs more than the signature itself.
#[derive(Debug, Default)]
pub(super) struct SigningKeys(ArcSwap<Vec<Arc<SigningKey>>>);

impl SigningKeys {
    /// `scope` is `DATE/REGION/SERVICE/aws4_request`.
    pub(super) fn get(&self, credentials: &Arc<Credentials>, scope: &str) -> Arc<SigningKey> {
        let cached = self.0.load();
        if let Some(key) =
            cached.iter().find(|key| Arc::ptr_eq(&key.credentials, credentials) && key.scope == scope)
        {
            return Arc::clone(key);
        }
        let new_key = |secret: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, secret);
        let root = new_key(format!("AWS4{}", credentials.secret_access_key()).as_bytes());
        let key =
            scope.split('/').fold(root, |key, part| new_key(hmac::sign(&key, part.as_bytes()).as_ref()));
        let key = Arc::new(SigningKey { credentials: Arc::clone(credentials), scope: scope.to_owned(), key });
        self.0.store(Arc::new([&key].into_iter().chain(&**cached).take(MAX_CACHED_KEYS).cloned().collect()));
        key
    }
}

impl SigningKey {
    /// `time` has the [`TIME_FORMAT`].
    pub(super) fn sign(&self, time: &str, request: &CanonicalRequest<'_>) -> hmac::Tag {
        hmac::sign(
            &self.key,
            [ALGORITHM, time, &self.scope, &sha256_hex(&request.to_bytes())].join("\n").as_bytes(),
        )
    }

    /// Returns the signatures that the chunks of a request with this `signature` must have.
    pub(super) fn chain(&self, time: &str, signature: String) -> SignatureChain {
        let time_and_scope = format!("{time}\n{}", self.scope);
        SignatureChain { key: self.key.clone(), time_and_scope, previous_signature: signature }
    }
}

impl CanonicalRequest<'_> {
    pub(super) fn depends_on_dialect(&self) -> bool {
        let (_, query) = split_target(self.target);
        let is_ambiguous = |value: &[u8]| {
            !value.is_ascii()
                && collapse_spaces(value, Dialect::Aws) != collapse_spaces(value, Dialect::Minio)
        };
        self.headers.iter().any(|(_, value)| is_ambiguous(value))
            || canonical_query(query, Dialect::Aws) != canonical_query(query, Dialect::Minio)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let (path, query) = split_target(self.target);
        let mut text = Vec::with_capacity(2048);
        for line in [
            self.method,
            canonical_path(path, self.path_style).as_bytes(),
            canonical_query(query, self.dialect).as_bytes(),
        ] {
            text.extend_from_slice(line);
            text.push(b'\n');
        }
        for fields in self.headers.chunk_by(|(one, _), (other, _)| one == other) {
            text.extend_from_slice(fields[0].0.as_bytes());
            for (index, (_, value)) in fields.iter().enumerate() {
                text.push(if index == 0 { b':' } else { b',' });
                text.extend_from_slice(&collapse_spaces(value, self.dialect));
            }
            text.push(b'\n');
        }
        for line in [self.header_names, self.payload_hash] {
            text.push(b'\n');
            text.extend_from_slice(line.as_bytes());
        }
        text
    }
}

/// Returns the hex-encoded SHA-256 hash of `body`.
pub(crate) fn sha256_hex(body: &[u8]) -> String {
    hex::encode(digest(&SHA256, body))
}

pub(super) fn is_amz_header(name: &[u8]) -> bool {
    name.get(..6).is_some_and(|prefix| prefix.eq_ignore_ascii_case(b"x-amz-"))
}

/// Returns the path and the query.
pub(super) fn split_target(target: &[u8]) -> (&[u8], &[u8]) {
    memchr::memchr(b'?', target).map_or((target, &[]), |at| (&target[..at], &target[at + 1..]))
}

/// Trims a header's value, and turns each run of spaces into one.
fn collapse_spaces(value: &[u8], dialect: Dialect) -> Cow<'_, [u8]> {
    if dialect == Dialect::Minio
        && let Ok(text) = str::from_utf8(value)
    {
        return text.split_whitespace().collect::<Vec<_>>().join(" ").into_bytes().into();
    }
    if memchr::memchr2(b' ', b'\t', value).is_none() {
        return value.into();
    }
    value
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(&b' ')
        .into()
}

fn canonical_path(path: &[u8], style: PathStyle) -> String {
    let path: Cow<'_, [u8]> = match style {
        PathStyle::Verbatim => return String::from_utf8_lossy(path).into_owned(),
        PathStyle::S3 => percent_decode(path).into(),
        PathStyle::Normalized => normalize_path(path).into(),
    };
    let slash = if path.starts_with(b"/") { "" } else { "/" };
    [slash].into_iter().chain(percent_encode(&path, PATH_ENCODE_SET)).collect()
}

/// Removes empty segments, dot segments and the leading slash. `/a/.` ends up without a trailing slash, as in
/// botocore.
fn normalize_path(path: &[u8]) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in path.split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => _ = segments.pop(),
            _ => segments.push(segment),
        }
    }
    if path.ends_with(b"/") {
        segments.push(b"");
    }
    segments.join(&b'/')
}

/// Works on bytes, because decoding to text would give different queries the same signature.
fn canonical_query(query: &[u8], dialect: Dialect) -> String {
    let encode = |text: &[u8]| {
        let spaced: Vec<u8> = text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
        percent_encode(&Cow::from(percent_decode(&spaced)), QUERY_ENCODE_SET).collect::<String>()
    };
    let mut parameters = Vec::new();
    for parameter in query.split(|byte| *byte == b'&').filter(|parameter| !parameter.is_empty()) {
        let mut parts = parameter.splitn(2, |byte| *byte == b'=');
        parameters.push([parts.next(), parts.next()].map(|part| encode(part.unwrap_or_default())));
    }
    parameters.retain(|[name, _]| name != SIGNATURE_PARAMETER);
    match dialect {
        Dialect::Aws => parameters.sort_unstable(),
        Dialect::Minio => parameters.sort_by(|[one, _], [other, _]| one.cmp(other)),
    }
    parameters.iter().map(|parameter| parameter.join("=")).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s3_encodes_path_once() {
        for (sent, signed) in [
            ("/a b", "/a%20b"),
            ("/a%20b/c+d", "/a%20b/c%2Bd"),
            ("/a//b/../c", "/a//b/../c"),
            ("/(%e4)", "/%28%E4%29"),
            ("", "/"),
        ] {
            assert_eq!(canonical_path(sent.as_bytes(), PathStyle::S3), signed, "{sent}");
        }
    }

    #[test]
    fn other_services_encode_path_twice() {
        for (sent, signed) in [
            ("/logs-*,a:b@c", "/logs-%2A%2Ca%3Ab%40c"),
            ("/a%2Fb%20c", "/a%252Fb%2520c"),
            ("//a/./b/../c/", "/a/c/"),
            ("/a/.", "/a"),
            ("/../", "/"),
            ("", "/"),
        ] {
            assert_eq!(canonical_path(sent.as_bytes(), PathStyle::Normalized), signed, "{sent}");
        }
    }

    #[test]
    fn query_is_sorted_after_encoding() {
        for (sent, signed) in [
            ("y=%20&x=a+b%2b", "x=a%20b%2B&y=%20"),
            ("uploads&&a-b=1&a=/=", "a=%2F%3D&a-b=1&uploads="),
            ("a=%ff&X-Amz-Signature=1&a=%fe", "a=%FE&a=%FF"),
        ] {
            assert_eq!(canonical_query(sent.as_bytes(), Dialect::Aws), signed, "{sent}");
        }
    }
}
