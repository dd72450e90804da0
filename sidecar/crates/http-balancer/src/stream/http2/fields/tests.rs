//! Table and property tests for converting heads between HTTP/1.1 and HTTP/2.

use proptest::{collection::vec, prelude::*, sample::select};
use sidecar_http_types::message::Framing;

use super::{
    super::fuzzing::{
        connected_pair, deliver_head, round_trip_request as http2_request,
        round_trip_response as http2_response,
    },
    *,
};

fn head_text(first_line: &str, fields: &[(&str, &str)]) -> String {
    fields.iter().fold(first_line.to_owned(), |text, (name, value)| format!("{text}\n{name}:{value}"))
}

fn to_http1(head: &RequestHead) -> Vec<u8> {
    let mut out = Vec::new();
    head.write(&mut out, RequestEdits::default());
    out
}

#[test]
fn converts_request_to_http1() {
    let fields = [("cookie", "a=1"), ("x-a", "1"), ("cookie", "b=2"), ("te", "trailers")];
    let headers = http2_request(head_text("POST app:80 //a?b", &fields).as_bytes(), false).unwrap();
    let mut head = RequestHead::default();
    let result = decode_request(&mut head, &headers, false);
    assert_eq!((result, head.framing), (Ok(()), Framing::Chunked));
    assert_eq!(
        String::from_utf8(to_http1(&head)).unwrap(),
        "POST //a?b HTTP/1.1\r\nHost: app:80\r\ncookie: a=1; b=2\r\nx-a: 1\r\nTransfer-Encoding: chunked\r\n\
         TE: trailers\r\nConnection: te\r\n\r\n"
    );
}

#[test]
fn encodes_socket_path_authority_for_http1_only() {
    let grpc = [("content-type", "application/grpc")];
    for (authority, fields, host) in [
        ("/run/app.sock", &[][..], Some("%2Frun%2Fapp.sock")),
        ("run/app.sock", &grpc, Some("run%2Fapp.sock")),
        ("a:1,b:2", &grpc, Some("a:1%2Cb:2")),
        ("app/admin", &[], None),
    ] {
        let headers =
            http2_request(head_text(&format!("POST {authority} /"), fields).as_bytes(), true).unwrap();
        let mut head = RequestHead::default();
        let result = decode_request(&mut head, &headers, true);
        let Some(host) = host else {
            assert_eq!(result, Err(BadRequest::InvalidHost));
            continue;
        };
        assert_eq!((result, head.host()), (Ok(()), host.as_bytes()));
        assert!(String::from_utf8(to_http1(&head)).unwrap().contains(&format!("Host: {host}\r\n")));
        let (mut client, mut server) = connected_pair();
        send_request(&mut client, &head, RequestEdits::default(), b"http", true).unwrap();
        assert_eq!(deliver_head(&client, &mut server).unwrap().authority(), authority.as_bytes());
    }
}

#[test]
fn bodiless_post_gets_zero_content_length() {
    for (method, length) in [("POST", "Content-Length: 0\r\n"), ("PUT", "Content-Length: 0\r\n"), ("GET", "")]
    {
        let headers = http2_request(head_text(&format!("{method} app /"), &[]).as_bytes(), true).unwrap();
        let mut head = RequestHead::default();
        decode_request(&mut head, &headers, true).unwrap();
        let expected = format!("{method} / HTTP/1.1\r\nHost: app\r\n{length}\r\n");
        assert_eq!(String::from_utf8(to_http1(&head)).unwrap(), expected);
    }
}

#[test]
fn grpc_trailers_only_omits_content_length() {
    let mut request_head = RequestHead::default();
    request_head.parse(b"POST / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    for (fields, expected) in [
        (&[("grpc-status", "5")][..], &["grpc-status"][..]),
        (&[("content-length", "0"), ("grpc-status", "5")], &["grpc-status"]),
        (&[("x-a", "1")], &["x-a", "Content-Length"]),
    ] {
        let response = http2_response(head_text("200", fields).as_bytes(), "POST", true).unwrap();
        let mut head = ResponseHead::default();
        decode_response(&mut head, &response, true, &request_head).unwrap();
        let mut names = Vec::new();
        head.for_each_http2_field(|field| names.push(String::from_utf8(field.name.to_vec()).unwrap()));
        assert_eq!(names, expected);
    }
}

#[test]
fn preserves_never_indexed_flag() {
    let (mut client, mut server) = connected_pair();
    let target = http2::PseudoHeaders {
        method: b"GET",
        scheme: b"http",
        authority: b"app",
        path: b"/",
        protocol: b"",
        never_indexed: false,
    };
    let secret = |never_indexed| HeaderField { never_indexed, ..HeaderField::new(b"x-key", b"1") };
    client.send_request(
        &target,
        |fields| [true, false].map(secret).into_iter().for_each(|field| fields.add(field)),
        true,
    );
    let headers = deliver_head(&client, &mut server).unwrap();
    let mut head = RequestHead::default();
    decode_request(&mut head, &headers, true).unwrap();
    let (mut client, mut server) = connected_pair();
    send_request(&mut client, &head, RequestEdits::default(), b"http", true).unwrap();
    let sent = deliver_head(&client, &mut server).unwrap();
    assert!(sent.fields().eq([true, false].map(secret)));
}

#[test]
fn rejects_invalid_host_or_length() {
    for (first, fields, expected) in [
        ("GET  /", &[("host", "app"), ("host", "app")][..], BadRequest::InvalidHost),
        ("GET  /", &[], BadRequest::InvalidHost),
        ("GET a,b /", &[], BadRequest::InvalidHost),
        (
            "GET  /",
            &[("host", "app"), ("content-length", "0"), ("content-length", "0")],
            BadRequest::InvalidContentLength,
        ),
    ] {
        let headers = http2_request(head_text(first, fields).as_bytes(), true).unwrap();
        let result = decode_request(&mut RequestHead::default(), &headers, true);
        assert_eq!(result, Err(expected), "{first} {fields:?}");
    }
}

#[test]
fn rejects_non_utf8_path() {
    for (path, expected) in
        [(&b"GET app /\xc3\xa4"[..], Ok(())), (b"GET app /\xc3", Err(BadRequest::InvalidTarget))]
    {
        let headers = http2_request(path, true).unwrap();
        assert_eq!(decode_request(&mut RequestHead::default(), &headers, true), expected, "{path:?}");
    }
}

#[test]
fn response_framing_uses_length_or_chunks() {
    for (status, length, method, end_stream, framing, expected) in [
        (200, Some("3"), "GET", false, Framing::Length(3), "content-length: 3\r\n"),
        (200, None, "GET", false, Framing::Chunked, "Transfer-Encoding: chunked\r\n"),
        (200, None, "GET", true, Framing::None, "Content-Length: 0\r\n"),
        (200, None, "HEAD", true, Framing::None, ""),
        (204, None, "GET", true, Framing::None, ""),
        (304, Some("3"), "GET", true, Framing::None, "content-length: 3\r\n"),
    ] {
        let mut request_head = RequestHead::default();
        request_head.parse(format!("{method} / HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).unwrap();
        let fields: Vec<_> = length.map(|length| ("content-length", length)).into_iter().collect();
        let response =
            http2_response(head_text(&status.to_string(), &fields).as_bytes(), method, end_stream).unwrap();
        let mut head = ResponseHead::default();
        decode_response(&mut head, &response, end_stream, &request_head).unwrap();
        let mut out = Vec::new();
        head.write(&mut out, &request_head, head.framing, false);
        let text = String::from_utf8(out).unwrap();
        let fields = text.split_once("\r\n").unwrap().1.strip_suffix("\r\n").unwrap();
        assert_eq!((head.framing, fields), (framing, expected), "{status}");
    }
}

#[test]
fn grpc_response_with_length_is_chunked() {
    let mut request_head = RequestHead::default();
    request_head.parse(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\n\r\n").unwrap();
    let response =
        http2_response(head_text("200", &[("content-length", "3")]).as_bytes(), "POST", false).unwrap();
    let mut head = ResponseHead::default();
    decode_response(&mut head, &response, false, &request_head).unwrap();
    assert_eq!(head.framing, Framing::Chunked);
    head.for_each_http2_field(|field| panic!("{field:?}"));
}

fn field() -> impl Strategy<Value = (String, Vec<u8>)> {
    let known = select(vec!["content-length", "cookie", "host", "te", "expect"]);
    let name = prop_oneof![known.prop_map(str::to_owned), "[a-z0-9!#$%&'*+.^_`|~-]{1,9}"];
    let value = prop_oneof![
        "[0-9]{1,3}|app|trailers|100-continue".prop_map(String::into_bytes),
        vec(prop_oneof![Just(b'\t'), b' '..=b'~', 0x80..=0xffu8], 0..9),
    ];
    (name, value)
}

proptest! {
    /// Any HTTP/2 request is either rejected or becomes exactly one HTTP/1.1 request.
    #[test]
    fn http2_request_becomes_one_http1_request(
        method in "[A-Z]{1,7}",
        path in prop_oneof!["/[!-~]{0,12}", "[!-~]{1,12}"],
        fields in vec(field(), 0..6),
        end_stream: bool,
    ) {
        let mut text = format!("{method} app {path}").into_bytes();
        for (name, value) in &fields {
            text.extend([b"\n", name.as_bytes(), b":", value].concat());
        }
        let headers = http2_request(&text, end_stream);
        let mut head = RequestHead::default();
        prop_assume!(headers.is_some_and(|headers| decode_request(&mut head, &headers, end_stream).is_ok()));
        let out = to_http1(&head);
        let mut reparsed = RequestHead::default();
        prop_assert_eq!(reparsed.parse(&out), Ok(Some(out.len())));
        prop_assert_eq!((reparsed.method(), reparsed.framing), (method.as_bytes(), head.framing));
        prop_assert_eq!(reparsed.path(), path.as_bytes());
        prop_assert!(reparsed.host().eq_ignore_ascii_case(b"app"));
    }

    /// A request that is forwarded over HTTP/2 keeps its path, host and end-to-end fields.
    #[test]
    fn http1_request_survives_http2_conversion(
        path in "/[!-~]{0,12}",
        host in "[a-z0-9.:-]{1,9}",
        fields in vec(("[a-z0-9-]{1,9}", "[ -~]{0,9}"), 0..6),
    ) {
        let mut text = format!("POST {path} HTTP/1.1\r\nHost: {host}\r\n");
        for (name, value) in &fields {
            text += &format!("{name}: {value}\r\n");
        }
        text += "\r\n";
        let mut head = RequestHead::default();
        prop_assume!(matches!(head.parse(text.as_bytes()), Ok(Some(_))) && is_valid_for_http2(&head));
        let (mut client, mut server) = connected_pair();
        send_request(&mut client, &head, RequestEdits::default(), b"http", true).unwrap();
        let sent = deliver_head(&client, &mut server).unwrap();
        prop_assert_eq!((sent.path(), sent.authority()), (path.as_bytes(), host.as_bytes()));
        let hop_by_hop = ["te", "upgrade", "connection", "keep-alive"];
        let end_to_end = fields.iter().filter(|(name, _)| !hop_by_hop.contains(&name.as_str()));
        prop_assert_eq!(sent.fields().filter(|field| field.name != b"te").count(), end_to_end.count());
    }
}
