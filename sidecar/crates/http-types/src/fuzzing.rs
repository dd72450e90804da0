//! Fuzz targets. Each checks invariants that must hold for any input, and panics on a violation.

#![allow(clippy::unwrap_used, reason = "an invariant violation should panic")]

use super::message::{
    BadRequest, ChunkParser, ChunkSegment, Framing, MAX_HEAD_BYTES, RequestEdits, RequestHead, ResponseHead,
    Version, oracle,
};

/// Checks that a parsed request head serializes to exactly one equivalent request.
pub fn request_head(bytes: &[u8]) {
    let mut head = RequestHead::default();
    let Ok(Some(length)) = head.parse(bytes) else { return };
    assert!(length <= bytes.len() && length <= MAX_HEAD_BYTES);
    for part in [&bytes[..length - 1], &bytes[..length / 2]] {
        assert_eq!(RequestHead::default().parse(part), Ok(None), "a truncated head must be incomplete");
    }
    let mut written = Vec::new();
    head.write(&mut written, RequestEdits::default());
    let mut reparsed = RequestHead::default();
    match reparsed.parse(&written) {
        // The headers that a proxy adds can push the head over the size limit.
        Err(BadRequest::HeadTooLarge) => return,
        result => assert_eq!(result, Ok(Some(written.len()))),
    }
    assert_eq!(reparsed.method(), head.method());
    assert_eq!(reparsed.path().trim_ascii_start(), with_leading_slash(head.path()));
    assert_eq!(reparsed.host(), head.host());
    assert_eq!((reparsed.framing, reparsed.requests_upgrade), (head.framing, head.requests_upgrade));
    let mut rewritten = Vec::new();
    reparsed.write(&mut rewritten, RequestEdits::default());
    assert_eq!(rewritten, written, "serialization must be idempotent");
}

fn with_leading_slash(path: &[u8]) -> Vec<u8> {
    if path.starts_with(b"/") || path == b"*" { path.to_vec() } else { [b"/", path].concat() }
}

/// Checks that a parsed response head serializes to exactly one response with the same status and the
/// expected framing.
pub fn response_head(bytes: &[u8]) {
    let [choice, bytes @ ..] = bytes else { return };
    let request = match choice % 4 {
        0 => &b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"[..],
        1 => b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n",
        2 => b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        _ => b"GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
    };
    let mut request_head = RequestHead::default();
    assert_eq!(request_head.parse(request), Ok(Some(request.len())));
    let mut head = ResponseHead::default();
    let Ok(Some(length)) = head.parse(bytes, &request_head) else { return };
    assert!(length <= bytes.len() && length <= MAX_HEAD_BYTES && (100..=999).contains(&head.status));
    let framing = match (head.framing, request_head.version) {
        (Framing::UntilClose, Version::Http11) => Framing::Chunked,
        (Framing::Chunked, Version::Http10) => Framing::UntilClose,
        (framing, _) => framing,
    };
    let mut written = Vec::new();
    head.write(&mut written, &request_head, framing, framing == Framing::UntilClose);
    let mut reparsed = ResponseHead::default();
    let result = reparsed.parse(&written, &request_head);
    assert!(matches!(result, Ok(Some(end)) if end == written.len()) || written.len() > length, "{result:?}");
    if matches!(result, Ok(Some(_))) {
        assert_eq!((reparsed.status, reparsed.framing), (head.status, framing));
    }
}

/// Checks that a chunked body decodes to the same data and end position however the input is split.
pub fn chunks(bytes: &[u8]) {
    let scanned = ChunkParser::default().scan(bytes);
    let mut reader = ChunkParser::default();
    let mut data = Vec::new();
    let mut end = None;
    for (index, byte) in bytes.iter().enumerate() {
        match reader.parse_segment(&[*byte]) {
            Ok(ChunkSegment::Data(1)) => data.push(*byte),
            Ok(ChunkSegment::Framing(1)) => {}
            Ok(ChunkSegment::End(1)) => {
                end = Some(index + 1);
                break;
            }
            other => {
                assert!(
                    other.is_err() && scanned.is_err(),
                    "{other:?} at {index}, but a single scan returned {scanned:?}"
                );
                return;
            }
        }
    }
    assert_eq!(scanned, Ok((end.unwrap_or(bytes.len()), end.is_some())));
    let mut reader = ChunkParser::default();
    let mut rest = bytes;
    let mut runs = Vec::new();
    while !rest.is_empty() {
        let (run, is_end) = match reader.parse_segment(rest).unwrap() {
            ChunkSegment::Data(run) => {
                runs.extend_from_slice(&rest[..run]);
                (run, false)
            }
            ChunkSegment::Framing(run) => (run, false),
            ChunkSegment::End(run) => (run, true),
        };
        assert!(run > 0, "the decoder must make progress");
        rest = if is_end { &[] } else { &rest[run..] };
    }
    assert_eq!(runs, data);
}

/// Checks that hyper and the sidecar parse the same requests from the input. Absolute-form targets are
/// skipped, because hyper reports the whole URL and the sidecar only the path.
pub fn requests(bytes: &[u8]) {
    if bytes.len() < MAX_HEAD_BYTES && memchr::memmem::find(bytes, b"://").is_none() {
        oracle::assert_matches_hyper(bytes);
    }
}
