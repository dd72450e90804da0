//! Fuzz targets. Each checks invariants that must hold for any input, and panics on a violation.

use std::net::Ipv4Addr;

use crds::settings::{HttpMethod, MeshGrpcMethod, MeshRequestMatch, PathMatch};
use percent_encoding::percent_decode;
use sidecar_http_types::message::{BadRequest, RequestEdits, RequestHead, ResponseHead};

pub use super::{
    filters::access_log::fuzzing::redaction,
    stream::http2::fuzzing::{h2_request, h2_response},
};
use super::{
    filters::{forwarded_headers as forwarded, mesh_access::MeshMatcher, trace::TraceContext},
    upstream::response_class::{MAX_INSPECTED_BODY_BYTES, ResponseClass},
};

/// Checks that the forwarding headers are well-formed, regardless of what earlier proxies sent.
pub fn forwarded_lines(bytes: &[u8]) {
    let mut head = RequestHead::default();
    let Ok(Some(_)) = head.parse(bytes) else { return };
    let mut removed = Vec::new();
    let mut lines = Vec::new();
    let address = Ipv4Addr::LOCALHOST.into();
    let client = forwarded::ForwardedClient {
        address,
        original_address: address,
        is_local: false,
        is_trusted: true,
        is_tls: true,
    };
    if forwarded::write_forwarding_headers(&head, client, &mut removed, &mut lines).is_err() {
        let signature = head.signature();
        let is_covered = head.fields.end_to_end().any(|(name, _)| signature.covers(name));
        return assert!(
            is_covered || signature.covers(b"x-forwarded-for"),
            "only a signed header may cause an error"
        );
    }
    let request = [b"GET / HTTP/1.1\r\nHost: a\r\n", &lines[..], b"\r\n"].concat();
    let mut forwarded = RequestHead::default();
    match forwarded.parse(&request) {
        Err(BadRequest::HeadTooLarge) => return,
        result => assert_eq!(result, Ok(Some(request.len()))),
    }
    assert!(lines.iter().filter(|byte| **byte == b'\n').count() <= removed.len() + 3);
    let forwarded = if removed.is_empty() { &head } else { &forwarded };
    let last = forwarded.fields.get_all("x-forwarded-for").last();
    let last = last.and_then(|value| value.rsplit(|byte| matches!(byte, b' ' | b',')).next());
    assert_eq!(last, Some(&b"127.0.0.1"[..]), "this proxy's entry must come last");
}

/// Checks that a request that the mesh's rules admit stays within them, even if its server decodes the path
/// twice, takes backslashes for slashes, and drops path parameters.
pub fn mesh_request(bytes: &[u8]) {
    let mut head = RequestHead::default();
    let Ok(Some(_)) = head.parse(bytes) else { return };
    let path = Some(PathMatch { value: "/items".to_owned(), ..PathMatch::default() });
    let grpc_method = Some(MeshGrpcMethod { service: "pay.Pay".to_owned(), method: None });
    let matcher = MeshMatcher::new(&[
        MeshRequestMatch { path, method: Some(HttpMethod::Get), grpc_method: None },
        MeshRequestMatch { grpc_method, ..MeshRequestMatch::default() },
    ]);
    if !matcher.matches(&head) {
        return;
    }
    let decode = |path: &[u8]| percent_decode(path).collect::<Vec<_>>();
    let path = decode(&decode(head.path().split(|byte| *byte == b'?').next().unwrap_or_default()));
    let segments = path.split(|byte| b"/\\".contains(byte));
    let segments: Vec<_> =
        segments.filter_map(|segment| segment.split(|byte| *byte == b';').next()).collect();
    assert!(!segments.contains(&&b".."[..]));
    assert!(matches!(
        (head.method(), &segments[..]),
        (b"GET", [b"", b"items", ..]) | (b"POST", [b"", b"pay.Pay", _])
    ));
}

/// Checks that a backend receives exactly one trace context, with the ID that the sidecar logs.
pub fn trace(bytes: &[u8]) {
    let mut head = RequestHead::default();
    let Ok(Some(_)) = head.parse(bytes) else { return };
    for exports in [false, true] {
        let mut random = fastrand::Rng::with_seed(7);
        let trace = TraceContext::from_headers(&head.fields, 2, exports, &mut random);
        let mut removed = Vec::new();
        let mut lines = Vec::new();
        let mut written = Vec::new();
        trace.propagate(&head, &mut removed, &mut lines);
        if head.signature().covers(b"traceparent") {
            assert!(removed.is_empty() && lines.is_empty(), "signed headers must not change");
            continue;
        }
        head.write(
            &mut written,
            RequestEdits { omitted_headers: &removed, extra_lines: &lines, ..RequestEdits::default() },
        );
        let mut forwarded = RequestHead::default();
        match forwarded.parse(&written) {
            Err(BadRequest::HeadTooLarge) => return,
            result => assert_eq!(result, Ok(Some(written.len()))),
        }
        assert_eq!(forwarded.fields.get_all("traceparent").count(), 1);
        assert_eq!(
            TraceContext::from_headers(&forwarded.fields, 2, false, &mut random).trace_id(),
            trace.trace_id()
        );
    }
}

/// Checks that a response is classified as `SlowDown` exactly if it is a 503 with that S3 error code in a
/// header or in the inspected part of the body.
pub fn response_class(bytes: &[u8]) {
    let mut request = RequestHead::default();
    assert!(request.parse(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").is_ok());
    let mut response = ResponseHead::default();
    let Ok(Some(length)) = response.parse(bytes, &request) else { return };
    let body = &bytes[length..];
    let code = b"<Code>SlowDown";
    let has_slow_down_code =
        body.windows(code.len()).take(MAX_INSPECTED_BODY_BYTES + 1 - code.len()).any(|window| window == code)
            || response.fields.get("x-minio-error-code").is_some_and(|value| value.starts_with(b"SlowDown"));
    let class = ResponseClass::from_response(&response, body);
    let is_throttled = response.status == 429 || response.status == 503 && has_slow_down_code;
    assert_eq!(class == ResponseClass::SlowDown, is_throttled, "{class:?}");
}
