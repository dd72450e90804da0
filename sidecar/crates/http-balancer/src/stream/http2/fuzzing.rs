//! Fuzz targets for converting heads between HTTP/2 and HTTP/1.1. They panic if an invariant is violated.

use std::time::Instant;

use http2::{Connection, DecodedHead, Event, HeaderField, HeaderWriter, PseudoHeaders, Settings};
use sidecar_http_types::message::{Framing, RequestEdits, RequestHead, ResponseHead};

use super::fields;

/// Fields that the two protocols represent differently, so they are not compared.
const PROTOCOL_SPECIFIC_FIELDS: [&[u8]; 4] = [b"cookie", b"host", b"te", b"transfer-encoding"];

const SETTINGS: Settings = Settings::with_max_streams(1);

/// Checks that an HTTP/2 request is either rejected, or becomes exactly one HTTP/1.1 request and is unchanged
/// over HTTP/2.
///
/// The first input byte selects whether a body follows. The first line after it is `METHOD AUTHORITY PATH`.
pub fn h2_request(bytes: &[u8]) {
    let [flags, bytes @ ..] = bytes else { return };
    let end_stream = flags % 2 == 1;
    let Some(original) = round_trip_request(bytes, end_stream) else { return };
    let mut head = RequestHead::default();
    if fields::decode_request(&mut head, &original, end_stream).is_err() {
        return;
    }
    let mut out = Vec::new();
    let mut reparsed = RequestHead::default();
    head.write(&mut out, RequestEdits::default());
    assert_eq!(reparsed.parse(&out), Ok(Some(out.len())), "parses as exactly one request");
    assert_eq!((reparsed.method(), reparsed.path()), (original.method(), original.path()));
    let authority = head.upstream_authority(&RequestEdits::default());
    assert!(original.authority().is_empty() || authority.eq_ignore_ascii_case(original.authority()));
    assert_eq!(reparsed.host(), head.host());
    assert_eq!(reparsed.framing, head.framing);
    let is_rechunked = head.framing == Framing::Chunked && head.fields.get("trailer").is_some();
    let is_empty = end_stream || head.fields.get("content-length") == Some(b"0");
    assert_eq!(head.framing == Framing::None, is_empty && !is_rechunked);
    let is_replaced =
        |name: &[u8]| PROTOCOL_SPECIFIC_FIELDS.contains(&name) || is_rechunked && name == b"content-length";
    for field in original.fields().filter(|field| !is_replaced(field.name)) {
        let name = std::str::from_utf8(field.name).unwrap_or_default();
        assert!(reparsed.fields.get_all(name).any(|value| value == field.value), "{name}");
    }
    let (mut client, mut server) = connected_pair();
    let sent = fields::send_request(&mut client, &head, RequestEdits::default(), b"http", end_stream);
    assert!(sent.is_some());
    let forwarded = deliver_head(&client, &mut server);
    assert!(forwarded.is_some(), "can be forwarded over HTTP/2");
    let forwarded = forwarded.unwrap_or_default();
    assert_eq!((forwarded.method(), forwarded.path()), (head.method(), head.path()));
    assert_eq!(forwarded.authority(), authority);
}

/// Checks that an HTTP/2 response is either rejected or becomes exactly one HTTP/1.1 response with a
/// delimited body.
///
/// The first input byte selects whether a body follows and whether the request was a HEAD. The first line
/// after it is the status.
pub fn h2_response(bytes: &[u8]) {
    let [flags, bytes @ ..] = bytes else { return };
    let end_stream = flags & 1 != 0;
    let is_head = flags & 2 != 0;
    let method = if is_head { "HEAD" } else { "GET" };
    let Some(response) = round_trip_response(bytes, method, end_stream) else { return };
    let mut request_head = RequestHead::default();
    let request = format!("{method} / HTTP/1.1\r\nHost: a\r\n\r\n");
    assert_eq!(request_head.parse(request.as_bytes()), Ok(Some(request.len())));
    let mut head = ResponseHead::default();
    if fields::decode_response(&mut head, &response, end_stream, &request_head).is_err() {
        return;
    }
    let mut out = Vec::new();
    let mut reparsed = ResponseHead::default();
    head.write(&mut out, &request_head, head.framing, false);
    assert!(
        matches!(reparsed.parse(&out, &request_head), Ok(Some(length)) if length == out.len()),
        "parses as exactly one response"
    );
    assert_eq!((reparsed.status, reparsed.framing), (response.status(), head.framing));
    assert_ne!(head.framing, Framing::UntilClose, "the body must not be close-delimited");
}

/// Returns a client and a server connection that have exchanged SETTINGS.
pub(super) fn connected_pair() -> (Connection, Connection) {
    let now = Instant::now();
    let mut client = Connection::client(SETTINGS, now);
    let mut server = Connection::server(SETTINGS, now);
    let mut head = DecodedHead::default();
    assert_eq!(server.receive(&mut client.output(), &mut head), Ok(None));
    assert_eq!(client.receive(&mut server.output(), &mut head), Ok(None));
    for side in [&mut client, &mut server] {
        side.consume_output(side.output().len());
    }
    (client, server)
}

/// Delivers the output of `from` to `to`, and returns the head if `to` accepts it.
pub(super) fn deliver_head(from: &Connection, to: &mut Connection) -> Option<DecodedHead> {
    let mut head = DecodedHead::default();
    let event = to.receive(&mut from.output(), &mut head);
    matches!(event, Ok(Some(Event::Head { .. }))).then_some(head)
}

/// Sends the request described by `bytes` over HTTP/2. Returns the received head, or `None` if it is
/// rejected.
pub(super) fn round_trip_request(bytes: &[u8], end_stream: bool) -> Option<DecodedHead> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let mut tokens = lines.next()?.splitn(3, |byte| *byte == b' ');
    let target = PseudoHeaders {
        method: tokens.next()?,
        scheme: b"http",
        authority: tokens.next()?,
        path: tokens.next()?,
        protocol: b"",
        never_indexed: false,
    };
    let (mut client, mut server) = connected_pair();
    client.send_request(&target, |fields| add_fields(lines, fields), end_stream)?;
    deliver_head(&client, &mut server)
}

/// Like [`round_trip_request`], for a response.
pub(super) fn round_trip_response(bytes: &[u8], method: &str, end_stream: bool) -> Option<DecodedHead> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let status = std::str::from_utf8(lines.next()?).ok()?.parse().ok().filter(|status| *status < 1000)?;
    let target = PseudoHeaders {
        method: method.as_bytes(),
        scheme: b"http",
        authority: b"a",
        path: b"/",
        protocol: b"",
        never_indexed: false,
    };
    let (mut client, mut server) = connected_pair();
    client.send_request(&target, |_| {}, true)?;
    let Ok(Some(Event::Head { stream, .. })) =
        server.receive(&mut client.output(), &mut DecodedHead::default())
    else {
        return None;
    };
    server.send_response(stream, status, |fields| add_fields(lines, fields), end_stream);
    deliver_head(&server, &mut client)
}

/// Adds a field for each `name:value` line.
fn add_fields<'a>(lines: impl Iterator<Item = &'a [u8]>, fields: &mut HeaderWriter<'_>) {
    for line in lines {
        let colon = line.iter().position(|byte| *byte == b':').unwrap_or(line.len());
        fields.add(HeaderField::new(&line[..colon], line.get(colon + 1..).unwrap_or_default()));
    }
}
