//! Decoding and forwarding of headers.

use http2::{Connection, Event, HeaderId, HeaderWriter, PseudoHeaders, Reason, Settings};

use crate::support::frames::*;

/// Formats each received header as `name=value`, marking those that are never indexed.
fn format_headers(harness: &Harness) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mark = |never: bool| if never { " (secret)" } else { "" };
    let fields = harness.head.fields();
    fields.map(|field| text(field.name) + "=" + &text(field.value) + mark(field.never_indexed)).collect()
}

#[test]
fn split_cookies_merge_into_first_field() {
    let decode = |rest: &[(&str, &str)]| {
        let mut harness = Harness::server();
        harness
            .feed(&frame(HEADERS, WITHOUT_BODY, 1, &[GET_BLOCK, &encode_literals(rest)].concat()))
            .unwrap();
        format_headers(&harness)
    };
    let a = ("cookie", "a=1");
    let b = ("cookie", "b=22");
    let c = ("cookie", "c");
    let x = ("x-a", "1");
    for fields in [&[x, a, b, c, x][..], &[x, a, x, b, c], &[x, a, b, x, c]] {
        assert_eq!(decode(fields), ["x-a=1", "cookie=a=1; b=22; c", "x-a=1"]);
    }
}

#[test]
fn never_indexed_flag_is_forwarded() {
    let mut harness = Harness::server();
    let secret = b"\x1f\x08\x01s\x10\x03x-a\x01t\x00\x03x-b\x01u";
    harness.feed(&frame(HEADERS, WITHOUT_BODY, 1, &[GET_BLOCK, secret].concat())).unwrap();
    assert_eq!(format_headers(&harness), ["authorization=s (secret)", "x-a=t (secret)", "x-b=u"]);
    let mut client = Harness::client();
    let copy_fields =
        |fields: &mut HeaderWriter<'_>| harness.head.fields().for_each(|field| fields.add(field));
    client.connection.send_request(&PseudoHeaders::from(&harness.head), copy_fields, true).unwrap();
    client.collect_output();
    assert!(client.sent_frames[0].3.ends_with(secret));
}

#[test]
fn header_ids_are_independent_of_encoding() {
    let mut harness = Harness::server();
    // Names from the static table, as literals and from the dynamic table.
    let block =
        [GET_BLOCK, b"\x0f\x0d\x011\x40\x0ccontent-type\x01a\xbe\x00\x0econtent-length\x011"].concat();
    harness.feed(&frame(HEADERS, WITH_BODY, 1, &block)).unwrap();
    let ids: Vec<_> = harness.head.fields().map(|field| field.id).collect();
    assert_eq!(
        ids,
        [HeaderId::CONTENT_LENGTH, HeaderId::CONTENT_TYPE, HeaderId::CONTENT_TYPE, HeaderId::CONTENT_LENGTH]
    );
}

#[test]
fn extended_connect_requires_server_setting() {
    let now = std::time::Instant::now();
    for extended_connect in [false, true] {
        let settings = Settings { extended_connect, ..TEST_SETTINGS };
        let mut client = Harness::new(Connection::client(settings, now));
        let mut server = Connection::server(settings, now);
        client.connection.consume_output(http2::PREFACE.len());
        client.feed(server.output()).unwrap();
        server.consume_output(server.output().len());
        assert_eq!(client.connection.peer_supports_extended_connect(), extended_connect);
        let mut server = Harness::new(server);
        let target = PseudoHeaders {
            method: b"CONNECT",
            scheme: b"http",
            authority: b"a",
            path: b"/chat",
            protocol: b"websocket",
            never_indexed: false,
        };
        client.connection.send_request(&target, |_| {}, false).unwrap();
        let request = frame(HEADERS, WITH_BODY, 1, &pending_header_block(&client));
        server.feed(&[&http2::PREFACE[..], &frame(SETTINGS, 0, 0, b""), &request].concat()).unwrap();
        let expected_reset = (!extended_connect).then_some((1, Reason::PROTOCOL_ERROR));
        assert_eq!((server.last_reset(), server.head.protocol()), (expected_reset, &b"websocket"[..]));
    }
}

/// Returns the header block in the client's pending output.
fn pending_header_block(client: &Harness) -> Vec<u8> {
    client.connection.output()[9..].to_vec()
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.bytes().filter(|byte| *byte != b' ').collect();
    digits.chunks(2).map(|two| u8::from_str_radix(std::str::from_utf8(two).unwrap(), 16).unwrap()).collect()
}

#[test]
fn decodes_rfc_7541_examples() {
    // RFC 7541, C.4: requests with Huffman coding.
    let mut harness = Harness::server();
    for (stream, hex, scheme, path, first_header) in [
        (1, "8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff", "http", "/", None),
        (3, "8286 84be 5886 a8eb 1064 9cbf", "http", "/", Some("cache-control=no-cache")),
        (
            5,
            "8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf",
            "https",
            "/index.html",
            Some("custom-key=custom-value"),
        ),
    ] {
        harness.feed(&frame(HEADERS, WITHOUT_BODY, stream, &decode_hex(hex))).unwrap();
        let head = &harness.head;
        assert_eq!((head.method(), head.authority()), (&b"GET"[..], &b"www.example.com"[..]));
        assert_eq!((head.scheme(), head.path()), (scheme.as_bytes(), path.as_bytes()));
        assert_eq!(format_headers(&harness).first().map(String::as_str), first_header);
    }
    // RFC 7541, C.6: responses with a 256-byte table, which forces evictions.
    let mut harness = Harness::client();
    let target = PseudoHeaders {
        method: b"GET",
        scheme: b"http",
        authority: b"a",
        path: b"/",
        protocol: b"",
        never_indexed: false,
    };
    for (hex, status, expected) in [
        (
            "3fe1 0148 8264 0258 85ae c377 1a4b 6196 d07a be94 1054 d444 a820 0595 040b 8166 e082 a62d 1bff \
             6e91 9d29 ad17 1863 c78f 0b97 c8e9 ae82 ae43 d3",
            302,
            &[
                "cache-control=private",
                "date=Mon, 21 Oct 2013 20:13:21 GMT",
                "location=https://www.example.com",
            ][..],
        ),
        (
            "4883 640e ffc1 c0bf",
            307,
            &[
                "cache-control=private",
                "date=Mon, 21 Oct 2013 20:13:21 GMT",
                "location=https://www.example.com",
            ],
        ),
        (
            "88c1 6196 d07a be94 1054 d444 a820 0595 040b 8166 e084 a62d 1bff c05a 839b d9ab 77ad 94e7 821d \
             d7f2 e6c7 b335 dfdf cd5b 3960 d5af 2708 7f36 72c1 ab27 0fb5 291f 9587 3160 65c0 03ed 4ee5 b106 \
             3d50 07",
            200,
            &[
                "cache-control=private",
                "date=Mon, 21 Oct 2013 20:13:22 GMT",
                "location=https://www.example.com",
                "content-encoding=gzip",
                "set-cookie=foo=ASDJKHQKBZXOQWEOPIUAXQWEOIU; max-age=3600; version=1",
            ],
        ),
    ] {
        let id = harness.connection.send_request(&target, |_| {}, true).unwrap();
        let mut last_event = None;
        let record = |_: &mut Connection, event: Event<'_>| last_event = Some(format!("{event:?}"));
        harness.feed_with(&frame(HEADERS, WITHOUT_BODY, id.wire_id(), &decode_hex(hex)), record).unwrap();
        assert!(last_event.unwrap().starts_with("Head"));
        assert_eq!(
            (harness.head.status(), &format_headers(&harness)[..]),
            (status, &expected.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>()[..])
        );
    }
}
