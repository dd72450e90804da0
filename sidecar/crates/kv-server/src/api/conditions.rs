//! Evaluates `If-Match` and `If-None-Match` (RFC 9110) for one key.
//!
//! The check and the write are one step of the primary, or of a store without peers.

use gossip::Version;
use sidecar_http_types::message::RequestHead;

pub(super) const CONDITION_HEADERS: [&str; 2] = ["if-match", "if-none-match"];

/// The result of evaluating a request's conditional headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precondition {
    Passed,
    /// The client already has the current version.
    NotModified,
    Failed,
}

pub(super) fn is_conditional(request: &RequestHead) -> bool {
    CONDITION_HEADERS.iter().any(|name| request.fields.get(name).is_some())
}

/// Evaluates the conditional headers against `current`, the current version of the key's value.
pub(super) fn evaluate_preconditions(request: &RequestHead, current: Option<Version>) -> Precondition {
    if request.fields.get("if-match").is_some() && !header_matches(request, "if-match", current, false) {
        return Precondition::Failed;
    }
    if request.fields.get("if-none-match").is_some()
        && header_matches(request, "if-none-match", current, true)
    {
        let is_read = matches!(request.method(), b"GET" | b"HEAD");
        return if is_read { Precondition::NotModified } else { Precondition::Failed };
    }
    Precondition::Passed
}

/// Returns the first version in `If-None-Match`, which is the one the client already has.
pub(super) fn client_version(request: &RequestHead) -> Option<Version> {
    etags(request, "if-none-match").find_map(|tag| parse_etag(tag, true))
}

/// Returns whether the header lists the current version or `*`. Never matches a missing key.
fn header_matches(request: &RequestHead, header: &str, current: Option<Version>, allow_weak: bool) -> bool {
    let Some(current) = current else { return false };
    etags(request, header).any(|tag| tag == b"*" || parse_etag(tag, allow_weak) == Some(current))
}

fn etags<'a>(request: &'a RequestHead, header: &'a str) -> impl Iterator<Item = &'a [u8]> {
    request.fields.get_all(header).flat_map(|value| value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

fn parse_etag(tag: &[u8], allow_weak: bool) -> Option<Version> {
    let strong = tag.strip_prefix(b"W/").filter(|_| allow_weak).unwrap_or(tag);
    let text = strong.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use gossip::{Node, NodeSettings, Now, WriteCondition};

    use super::*;

    #[test]
    fn preconditions_follow_rfc_9110() {
        let now = Now::default();
        let settings =
            NodeSettings { group: "a".into(), max_size: 1 << 20, digest_key: [0; 16], boot_id: 1, seed: 1 };
        let mut node = Node::new(settings, now);
        let mut put = || node.put(now, b"a", b"1", WriteCondition::Always).unwrap().version;
        let old = put();
        let current = put();
        for (method, headers, exists, expected) in [
            ("PUT", String::new(), true, Precondition::Passed),
            ("PUT", format!("If-Match: \"{current}\""), true, Precondition::Passed),
            ("PUT", format!("If-Match: \"{old}\", \"{current}\""), true, Precondition::Passed),
            ("PUT", format!("If-Match: \"{old}\""), true, Precondition::Failed),
            ("PUT", format!("If-Match: W/\"{current}\""), true, Precondition::Failed),
            ("PUT", format!("If-Match: \"{current}\""), false, Precondition::Failed),
            ("PUT", "If-Match: *".to_owned(), true, Precondition::Passed),
            ("DELETE", "If-Match: *".to_owned(), false, Precondition::Failed),
            ("PUT", "If-None-Match: *".to_owned(), false, Precondition::Passed),
            ("PUT", "If-None-Match: *".to_owned(), true, Precondition::Failed),
            ("GET", format!("If-None-Match: \"{old}\""), true, Precondition::Passed),
            ("GET", format!("If-None-Match: W/\"{current}\""), true, Precondition::NotModified),
            (
                "HEAD",
                format!("If-None-Match: \"{old}\"\r\nIf-None-Match: \"{current}\""),
                true,
                Precondition::NotModified,
            ),
            ("GET", "If-None-Match: \"x\"".to_owned(), true, Precondition::Passed),
        ] {
            let end = if headers.is_empty() { "" } else { "\r\n" };
            let mut head = RequestHead::default();
            head.parse(format!("{method} / HTTP/1.1\r\nHost: a\r\n{headers}{end}\r\n").as_bytes())
                .unwrap()
                .unwrap();
            assert_eq!(
                evaluate_preconditions(&head, exists.then_some(current)),
                expected,
                "{method} {headers} {exists}"
            );
        }
    }
}
