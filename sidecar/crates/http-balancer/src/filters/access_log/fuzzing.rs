//! Fuzz target for redaction in logs and spans. Panics if an invariant is violated.

#![allow(clippy::unwrap_used, reason = "fuzz targets report failures by panicking")]

use std::time::{Duration, SystemTime};

use crds::config::AccessLogFormat;
use sidecar_http_types::message::RequestHead;

use super::{
    line::{self, LogRecord},
    redact::{QueryRedactor, SECRET_NAMES, SECRET_SUFFIXES},
    span::{self, SpanDetails},
};
use crate::filters::trace::TraceContext;

/// The secret value that must never appear in the output.
const SECRET_VALUE: &[u8] = b"5ecret-5ecret-5ecret";

/// An extra secret parameter, as configured on a listener.
const CUSTOM_SECRET_PARAM: &str = "Voucher";

/// Checks that a secret query value is always redacted, however its name is encoded, and that a path without
/// secrets is logged unchanged. The first four input bytes select the parameter, its encoding, the preceding
/// separator and its position.
pub fn redaction(bytes: &[u8]) {
    let [name_index, encoding, separator, position, around @ ..] = bytes else { return };
    let redactor = QueryRedactor::new(&[CUSTOM_SECRET_PARAM.to_owned()]);
    let logged = |path: &[u8]| {
        let mut logged = Vec::new();
        redactor.write_redacted(path, |piece| logged.extend_from_slice(piece));
        logged
    };
    let baseline = logged(around);
    assert!(baseline == around || contains_bytes(&baseline, b"REDACTED"));
    if contains_bytes(around, SECRET_VALUE) {
        return;
    }
    let (before, after) = around.split_at(usize::from(*position).min(around.len()));
    let separator: &[u8] = match (before.contains(&b'?'), separator % 2) {
        (false, _) => b"?",
        (true, 0) => b"&",
        (true, _) => b";",
    };
    let names = [SECRET_NAMES, SECRET_SUFFIXES, &[CUSTOM_SECRET_PARAM]].concat();
    let name = obfuscate_name(names[usize::from(*name_index) % names.len()], *encoding);
    let path = [before, separator, &name, b"=", SECRET_VALUE, after].concat();
    assert!(!contains_bytes(&logged(&path), SECRET_VALUE));
    assert_not_leaked(&path, &redactor);
}

/// Asserts that the secret appears in neither log format nor the span.
fn assert_not_leaked(path: &[u8], redactor: &QueryRedactor) {
    let mut random = fastrand::Rng::with_seed(7);
    let mut head = RequestHead::default();
    assert!(head.parse(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").is_ok());
    let trace = TraceContext::from_headers(&head.fields, 1, true, &mut random);
    let record = LogRecord {
        kind: "Request",
        time: b"2026-11-22T05:30:00.123Z",
        listener: "web",
        client: None,
        method: Some(b"GET"),
        host: Some(b"a"),
        path: Some(path),
        status: Some(200),
        received_bytes: 0,
        sent_bytes: 0,
        duration: Duration::ZERO,
        site: None,
        backend: None,
        tries: 1,
        trace_id: Some(trace.trace_id()),
        user_agent: None,
        cause: None,
        route: None,
        grpc_status: None,
        client_id: None,
        outcome: None,
        cache_result: None,
        cache_reason: None,
    };
    for format in [AccessLogFormat::Json, AccessLogFormat::Text] {
        let mut line = Vec::new();
        line::write(&mut line, format, redactor, &record);
        assert!(!contains_bytes(&line, SECRET_VALUE) && line.ends_with(b"\n"));
        assert_eq!(memchr::memchr_iter(b'\n', &line).count(), 1, "a request is one line");
        assert!(
            format == AccessLogFormat::Text || serde_json::from_slice::<serde_json::Value>(&line).is_ok()
        );
    }
    let context = SpanDetails {
        trace: &trace,
        client: None,
        port: None,
        is_tls: false,
        ended_at: SystemTime::now(),
        redactor,
    };
    let span = span::build_span(&record, &context).unwrap();
    assert!(!contains_bytes(format!("{span:?}").as_bytes(), SECRET_VALUE));
}

/// Encodes `name`. Each pair of bits in `encoding` selects the case and percent-encoding of a character.
fn obfuscate_name(name: &str, encoding: u8) -> Vec<u8> {
    let mut encoded = Vec::new();
    for (index, byte) in name.bytes().enumerate() {
        match (encoding >> (2 * (index % 4))) & 3 {
            0 => encoded.push(byte),
            1 => encoded.push(byte.to_ascii_uppercase()),
            2 => encoded.extend_from_slice(format!("%{byte:02x}").as_bytes()),
            _ => encoded.extend_from_slice(format!("%{:02X}", byte.to_ascii_uppercase()).as_bytes()),
        }
    }
    encoded
}

fn contains_bytes(haystack: &[u8], needle: &[u8]) -> bool {
    memchr::memmem::find(haystack, needle).is_some()
}
