//! Canonicalizes object paths, which clients can encode in several ways. Performs no I/O.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

/// The characters that S3 clients percent-encode in an object name.
const OBJECT_NAME_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The characters to percent-encode in a single path segment: [`OBJECT_NAME_ENCODE_SET`] plus `/`.
const SEGMENT_ENCODE_SET: &AsciiSet = &OBJECT_NAME_ENCODE_SET.add(b'/');

/// Characters that some servers treat differently from their percent-encoded form. For example, `+` may mean
/// a space.
const ENCODING_SENSITIVE_CHARS: &[u8] = b"/+#";

/// Returns an object's path, encoded as S3 clients do. `bucket` is the bucket's path, which is `/` with
/// virtual-hosted-style addressing.
pub(super) fn object_path(bucket: &[u8], name: &str) -> Vec<u8> {
    let bucket = bucket.strip_suffix(b"/").unwrap_or(bucket);
    [bucket, b"/", percent_encode(name.as_bytes(), OBJECT_NAME_ENCODE_SET).to_string().as_bytes()].concat()
}

/// Resolves a `Location` or `Content-Location` against the request's host and path. Returns the target without
/// a fragment, or `None` if it is on another host.
pub(super) fn resolve_reference(reference: &[u8], host: &[u8], path: &[u8]) -> Option<Vec<u8>> {
    let reference = reference.split(|byte| *byte == b'#').next()?;
    let absolute =
        [&b"http://"[..], b"https://", b"//"].into_iter().find_map(|start| reference.strip_prefix(start));
    if let Some(rest) = absolute {
        let (authority, target) = rest.split_at(memchr::memchr(b'/', rest)?);
        return authority.eq_ignore_ascii_case(host).then(|| target.to_vec());
    }
    let directory_len = if reference.starts_with(b"/") { 0 } else { memchr::memrchr(b'/', path)? + 1 };
    Some([&path[..directory_len], reference].concat())
}

/// Re-encodes a path as S3 clients do. For example, a browser's `/@a` becomes `/%40a`.
pub(super) fn canonicalize(path: &[u8]) -> Cow<'_, [u8]> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(byte);
    if path.iter().all(is_plain) {
        return Cow::Borrowed(path);
    }
    let mut canonical = Vec::with_capacity(path.len());
    for part in path.split_inclusive(|byte| ENCODING_SENSITIVE_CHARS.contains(byte)) {
        let (part, separator) = match part.split_last() {
            Some((last, part)) if ENCODING_SENSITIVE_CHARS.contains(last) => (part, Some(*last)),
            _ => (part, None),
        };
        let plain = Cow::from(percent_decode(part));
        percent_encode(&plain, SEGMENT_ENCODE_SET)
            .for_each(|text| canonical.extend_from_slice(text.as_bytes()));
        canonical.extend(separator);
    }
    Cow::Owned(canonical)
}

/// Returns other canonical paths that may refer to the same object, depending on how the server interprets
/// `+`.
pub(super) fn aliases(canonical: &[u8]) -> Vec<Vec<u8>> {
    let Ok(path) = str::from_utf8(canonical) else { return Vec::new() };
    let pairs = [("%2B", "+"), ("%20", "+"), ("+", "%2B"), ("+", "%20")].into_iter();
    pairs.filter(|(from, _)| path.contains(from)).map(|(from, to)| path.replace(from, to).into()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_encodings_share_canonical_path() {
        for (path, expected) in [
            ("/b/k", "/b/k"),
            ("/b/logo@2x.png", "/b/logo%402x.png"),
            ("/b/logo%402x.png", "/b/logo%402x.png"),
            ("/b/%6Bey%7e", "/b/key~"),
            ("/b/a%2fb", "/b/a%2Fb"),
            ("/b/\u{e4}!'()*;:&=$,[]|^", "/b/%C3%A4%21%27%28%29%2A%3B%3A%26%3D%24%2C%5B%5D%7C%5E"),
            ("/b/%c3%a4", "/b/%C3%A4"),
            ("/b/a+b%2Bc%20d", "/b/a+b%2Bc%20d"),
            ("/b/a#b%23c", "/b/a#b%23c"),
            ("/b/100%", "/b/100%25"),
        ] {
            let canonical = canonicalize(path.as_bytes());
            assert_eq!(String::from_utf8_lossy(&canonical), expected, "{path}");
            assert_eq!(super::canonicalize(&canonical), canonical, "{path}");
        }
    }

    #[test]
    fn resolves_references_on_same_host() {
        for (reference, expected) in [
            ("/c?d#e", Some("/c?d")),
            ("c", Some("/a/c")),
            ("https://Host:1/c", Some("/c")),
            ("http://other/c", None),
            ("//host/c", None),
        ] {
            let target = resolve_reference(reference.as_bytes(), b"host:1", b"/a/b");
            assert_eq!(target.as_deref(), expected.map(str::as_bytes), "{reference}");
        }
    }

    #[test]
    fn object_path_is_below_bucket_path() {
        for bucket in ["/bucket", "/bucket/"] {
            assert_eq!(object_path(bucket.as_bytes(), "a b/@+\u{e4}"), b"/bucket/a%20b/%40%2B%C3%A4");
        }
        assert_eq!(object_path(b"/", "a"), b"/a");
    }

    #[test]
    fn plus_aliases_space_and_encoded_plus() {
        let aliases = |path: &str| {
            let aliases = super::aliases(path.as_bytes()).into_iter();
            aliases.map(|path| String::from_utf8(path).unwrap()).collect::<Vec<_>>()
        };
        assert!(aliases("/b/k").is_empty());
        assert_eq!(aliases("/c%2B%2B"), ["/c++"]);
        assert_eq!(aliases("/a%20b%2B"), ["/a%20b+", "/a+b%2B"]);
        assert_eq!(aliases("/a+b"), ["/a%2Bb", "/a%20b"]);
    }
}
