mod response;

use proptest::prelude::*;

use super::*;

pub(super) fn parse(text: &str) -> Result<RequestHead, BadRequest> {
    let mut head = RequestHead::default();
    assert_eq!(head.parse(text.as_bytes())?, Some(text.len()), "{text}");
    Ok(head)
}

/// Returns the lines of the head that the backend receives, without the final empty line.
fn forwarded(text: &str) -> Vec<String> {
    let mut out = Vec::new();
    parse(text).unwrap().write(&mut out, RequestEdits::default());
    split_lines(&out)
}

pub(super) fn split_lines(head: &[u8]) -> Vec<String> {
    let text = String::from_utf8(head.to_vec()).unwrap();
    text.strip_suffix("\r\n\r\n").unwrap().split("\r\n").map(str::to_owned).collect()
}

pub(super) const GET: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

#[test]
fn strips_hop_by_hop_and_preserves_rest() {
    assert_eq!(
        forwarded(
            "PUT //b/a%2Fb+c/../d?X=%2f&& HTTP/1.1\r\nHost: Bucket:9000\r\nConnection: keep-alive, X-Private\r\n\
             X-Amz-Date:20261122\r\nx-private: 1\r\nKeep-Alive: timeout=5\r\nAccept-Encoding:  identity;q=1,  gzip\r\n\
             Proxy-Connection: close\r\nX-Amz-Meta: b\r\nX-Amz-Meta: a\r\nContent-Length: 3\r\n\r\n"
        ),
        [
            "PUT //b/a%2Fb+c/../d?X=%2f&& HTTP/1.1",
            "Host: Bucket:9000",
            "X-Amz-Date:20261122",
            "Accept-Encoding:  identity;q=1,  gzip",
            "X-Amz-Meta: b",
            "X-Amz-Meta: a",
            "Content-Length: 3",
        ]
    );
}

#[test]
fn connection_header_cannot_remove_protected_fields() {
    let lines = forwarded(
        "PUT / HTTP/1.1\r\nHost: a\r\nConnection: host, Content-Length, authorization, expect\r\n\
         Authorization: AWS4\r\nContent-Length: 3\r\n\r\n",
    );
    assert_eq!(lines[1..], ["Host: a", "Authorization: AWS4", "Content-Length: 3"]);
    let lines = forwarded(
        "GET / HTTP/1.1\r\nHost: a\r\nConnection: x-real-ip, X-Forwarded-For, traceparent\r\n\
         X-Real-IP: 1.1.1.1\r\nX-Forwarded-For: 1.1.1.1\r\nTraceparent: 00\r\n\r\n",
    );
    assert_eq!(lines[2..], ["X-Real-IP: 1.1.1.1", "X-Forwarded-For: 1.1.1.1", "Traceparent: 00"]);
}

#[test]
fn forwards_only_real_upgrades() {
    let upgrade =
        |fields: &str| forwarded(&format!("GET / HTTP/1.1\r\nHost: a\r\n{fields}\r\n"))[2..].to_vec();
    assert_eq!(
        upgrade("Connection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n"),
        ["Connection: Upgrade", "Upgrade: websocket"]
    );
    let nothing: [&str; 0] = [];
    assert_eq!(upgrade("Upgrade: websocket\r\n"), nothing, "Connection does not list it");
    let offer = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEA\r\n";
    assert_eq!(upgrade(offer), nothing, "h2c upgrades are ignored");
}

#[test]
fn keeps_signed_connection_header_when_harmless() {
    let signed = "Authorization: AWS4-HMAC-SHA256 SignedHeaders=connection;host;te;upgrade";
    let lines = |fields: &str| {
        forwarded(&format!("GET / HTTP/1.1\r\nHost: a\r\n{signed}\r\n{fields}\r\n"))[3..].to_vec()
    };
    for (fields, expected) in [
        ("Connection: Keep-Alive\r\n", &["Connection: Keep-Alive"][..]),
        (
            "Connection: keep-alive,upgrade\r\nUpgrade: websocket\r\n",
            &["Connection: keep-alive,upgrade", "Upgrade: websocket"],
        ),
        ("Connection: TE\r\nTE: gzip, trailers\r\n", &["Connection: TE", "TE: gzip, trailers"]),
        ("Connection: close, X-Forwarded-For\r\nX-Forwarded-For: 1.1.1.1\r\n", &["X-Forwarded-For: 1.1.1.1"]),
        ("Connection: close, X-Hop\r\nX-Hop: 1\r\n", &[]),
    ] {
        assert_eq!(lines(fields), expected, "{fields}");
    }
}

#[test]
fn forwards_te_trailers() {
    let lines = forwarded("GET / HTTP/1.1\r\nHost: a\r\nTE: gzip;q=1, trailers\r\nConnection: TE\r\n\r\n");
    assert_eq!(lines[2..], ["TE: trailers", "Connection: te"]);
}

#[test]
fn splits_absolute_url_into_path_and_host() {
    for (target, path, host) in [
        ("http://user:word@data:9000//a%2Fb/../c?x=%20&&", "//a%2Fb/../c?x=%20&&", "data:9000"),
        ("HTTP://data", "/", "data"),
        ("https://data?x", "/?x", "data"),
        ("//a%2Fb?x", "//a%2Fb?x", "bucket"),
        ("*", "*", "bucket"),
    ] {
        let lines = forwarded(&format!("GET {target} HTTP/1.1\r\nHost: bucket\r\n\r\n"));
        assert_eq!(lines, [format!("GET {path} HTTP/1.1"), format!("Host: {host}")]);
    }
}

#[test]
fn rejects_ambiguous_requests() {
    use BadRequest::*;
    for (request, expected) in [
        ("GET / HTTP/1.1\r\n\r\n", InvalidHost),
        ("GET / HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", InvalidHost),
        ("GET / HTTP/1.1\r\nHost: a, b\r\n\r\n", InvalidHost),
        ("GET / HTTP/1.1\r\nHost: a/b\r\n\r\n", InvalidHost),
        ("GET a:443 HTTP/1.1\r\nHost: a\r\n\r\n", InvalidTarget),
        ("GET http:///x HTTP/1.1\r\nHost: a\r\n\r\n", InvalidTarget),
        ("GET http://u@/x HTTP/1.1\r\nHost: a\r\n\r\n", InvalidTarget),
        ("CONNECT a:443 HTTP/1.1\r\nHost: a\r\n\r\n", ConnectUnsupported),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n",
            ConflictingFraming,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nContent-Length: 3\r\n\r\n",
            ConflictingFraming,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n",
            UnsupportedTransferEncoding,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked, chunked\r\n\r\n",
            UnsupportedTransferEncoding,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n",
            UnsupportedTransferEncoding,
        ),
        ("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked\r\n\r\n", UnsupportedTransferEncoding),
        ("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding:\x0bchunked\r\n\r\n", Syntax("")),
        ("POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n", UnsupportedTransferEncoding),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\n",
            InvalidContentLength,
        ),
        (
            "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\n",
            InvalidContentLength,
        ),
        ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 3, 3\r\n\r\n", InvalidContentLength),
        ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: +3\r\n\r\n", InvalidContentLength),
        ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0x3\r\n\r\n", InvalidContentLength),
        ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: \r\n\r\n", InvalidContentLength),
        ("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 99999999999999999999\r\n\r\n", InvalidContentLength),
        ("GET / HTTP/1.0\n\r\n", BareLineFeed),
        ("GET / HTTP/1.0\r\n\n", BareLineFeed),
        ("GET / HTTP/1.1\nHost: a\r\n\r\n", BareLineFeed),
        ("\nGET / HTTP/1.1\nHost: a\r\n\r\n", BareLineFeed),
        ("GET / HTTP/1.1\r\nHost: a\nX: b\r\n\r\n", BareLineFeed),
        ("GET / HTTP/1.1\r\nHost: a\r\nX: b\r\n\n", BareLineFeed),
        ("GET / HTTP/1.1\r\nHost: a\r\nX: b\r\n c\r\n\r\n", Syntax("")),
        ("GET / HTTP/1.1\r\nHost: a\r\nX : b\r\n\r\n", Syntax("")),
        ("GET / HTTP/1.1\r\n Host: a\r\n\r\n", Syntax("")),
        ("GET / HTTP/1.1\r\nHost: a\r\nX: b\rc\r\n\r\n", Syntax("")),
        ("GET / HTTP/1.1\r\nHost: a\r\nX: b\0c\r\n\r\n", Syntax("")),
        ("GET  / HTTP/1.1\r\nHost: a\r\n\r\n", Syntax("")),
        ("GET / HTTP/2.0\r\nHost: a\r\n\r\n", Syntax("")),
        ("GET / HTTP/1.1 x\r\nHost: a\r\n\r\n", Syntax("")),
        ("\x16\x03\x01\x02\0\x01\0\x01", Syntax("")),
    ] {
        let error = RequestHead::default().parse(request.as_bytes()).unwrap_err();
        match expected {
            Syntax(_) => assert!(matches!(error, Syntax(_)), "{request:?}: {error}"),
            expected => assert_eq!(error, expected, "{request:?}"),
        }
    }
}

#[test]
fn ignores_leading_empty_lines() {
    for before in ["\n", "\r\n", "\n\r\n"] {
        assert_eq!(
            forwarded(&format!("{before}GET / HTTP/1.1\r\nHost: a\r\n\r\n")),
            ["GET / HTTP/1.1", "Host: a"]
        );
    }
}

#[test]
fn enforces_head_size_and_field_limits() {
    let fields = |count: usize| format!("GET / HTTP/1.1\r\nHost: a\r\n{}\r\n", "x: 1\r\n".repeat(count));
    assert!(parse(&fields(MAX_FIELDS - 1)).is_ok());
    assert_eq!(parse(&fields(MAX_FIELDS)).unwrap_err(), BadRequest::HeadTooLarge);
    let mut oversized = "GET / HTTP/1.1\r\nHost: a\r\nx: ".to_owned();
    oversized.push_str(&"1".repeat(MAX_HEAD_BYTES));
    assert_eq!(RequestHead::default().parse(oversized.as_bytes()).unwrap_err(), BadRequest::HeadTooLarge);
}

#[test]
fn keep_alive_follows_version_and_header() {
    for (version, connection, expected) in [
        ("1.1", "", true),
        ("1.1", "Connection: close\r\n", false),
        ("1.1", "Connection: keep-alive, close\r\n", false),
        ("1.0", "", false),
        ("1.0", "Connection: Keep-Alive\r\n", true),
    ] {
        let head = parse(&format!("GET / HTTP/{version}\r\nHost: a\r\n{connection}\r\n")).unwrap();
        assert_eq!(head.keep_alive, expected, "{version} {connection}");
    }
}

#[test]
fn only_safe_bodiless_requests_are_replayable() {
    for (method, fields, expected) in [
        ("GET", "", true),
        ("HEAD", "", true),
        ("OPTIONS", "", true),
        ("GET", "Content-Length: 0\r\n", true),
        ("GET", "Content-Length: 1\r\n", false),
        ("GET", "Connection: upgrade\r\nUpgrade: websocket\r\n", false),
        ("GET", "Authorization: Bearer NTLM\r\n", true),
        ("GET", "Authorization: NTLM TlRMTVNTUAAB\r\n", false),
        ("GET", "Proxy-Authorization: negotiate YII=\r\n", false),
        ("TRACE", "", false),
        ("PUT", "", false),
        ("DELETE", "", false),
        ("get", "", false),
    ] {
        let head = parse(&format!("{method} / HTTP/1.1\r\nHost: a\r\n{fields}\r\n")).unwrap();
        assert_eq!(head.is_replayable(), expected, "{method} {fields}");
    }
}

#[test]
fn host_edit_overrides_client_host() {
    let written = |request: &str, host| {
        let mut out = Vec::new();
        parse(request).unwrap().write(&mut out, RequestEdits { host, ..RequestEdits::default() });
        split_lines(&out)[1..].to_vec()
    };
    assert_eq!(written("GET / HTTP/1.0\r\n\r\n", Some("10.0.0.1:80")), ["Host: 10.0.0.1:80"]);
    assert_eq!(written("GET http://a/ HTTP/1.1\r\nHost: a\r\nX: 1\r\n\r\n", Some("b")), ["Host: b", "X: 1"]);
    assert_eq!(written(GET, None), ["Host: a"]);
}

#[test]
fn partial_parse_recovers_method_path_host() {
    let mut head = parse("HEAD /before HTTP/1.1\r\nHost: before\r\n\r\n").unwrap();
    for (bytes, expected) in [
        (&b"GET /a HTTP/1.1\r\nHost: b\r\nHost: c\r\n\r\n"[..], Some(("GET", "/a", "b"))),
        (b"\r\nPUT /a?b HTTP/3.1\r\nhost : b:80\r\n", Some(("PUT", "/a?b", "b:80"))),
        (b"GET /a b HTTP/1.1\nHost: b\x01\n\nHost: body", Some(("GET", "/a", "b"))),
        (b"CONNECT a:443 HTTP/1.1\r\n\r\n", Some(("CONNECT", "a:443", ""))),
        (b"\x16\x03\x01 /a b", None),
        (b"GET", None),
        (b"", None),
    ] {
        let is_parsed = head.parse_partial(bytes);
        let actual = [head.method(), head.path(), head.host()].map(|part| String::from_utf8_lossy(part));
        let actual = is_parsed.then(|| (&*actual[0], &*actual[1], &*actual[2]));
        assert_eq!(actual, expected, "{}", bytes.escape_ascii());
    }
}

proptest! {
    #[test]
    fn end_to_end_fields_are_never_changed(
        values in prop::collection::vec("[!-~]([ -~]{0,20}[!-~])?", 0..8), connection in "[a-z, -]{0,30}",
    ) {
        let fields: Vec<String> =
            values.iter().enumerate().map(|(index, value)| format!("x-amz-{}: {value}", index % 3)).collect();
        let text: String = fields.iter().map(|field| format!("{field}\r\n")).collect();
        let head = format!("GET / HTTP/1.1\r\nHost: a\r\n{text}Connection: {connection}\r\n\r\n");
        prop_assert_eq!(&forwarded(&head)[2..], &fields[..]);
    }

    #[test]
    fn parses_head_across_partial_reads(cut in 1usize..60) {
        let text = "GET /x HTTP/1.1\r\nHost: a\r\nAccept: */*\r\n\r\nrest";
        let mut head = RequestHead::default();
        let end = text.len() - 4;
        prop_assert_eq!(head.parse(&text.as_bytes()[..cut.min(end - 1)]), Ok(None));
        prop_assert_eq!(head.parse(text.as_bytes()), Ok(Some(end)));
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut request = RequestHead::default();
        let _ = request.parse(&bytes);
        let _ = ResponseHead::default().parse(&bytes, &request);
        let _ = ChunkParser::default().scan(&bytes);
    }
}
