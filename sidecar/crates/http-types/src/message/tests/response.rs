//! Tests for the framing and forwarding of response heads.

use super::{super::*, GET, parse, split_lines};

fn parse_response(request: &str, response: &str) -> Result<(RequestHead, ResponseHead), BadResponse> {
    let request = parse(request).unwrap();
    let mut head = ResponseHead::default();
    assert_eq!(head.parse(response.as_bytes(), &request)?, Some(response.len()), "{response}");
    Ok((request, head))
}

#[test]
fn detects_connection_auth_challenges() {
    let request = parse("GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    for (fields, expected) in [
        ("", false),
        ("WWW-Authenticate: Basic realm=\"NTLM\", Bearer", false),
        ("WWW-Authenticate: NTLMv3", false),
        ("WWW-Authenticate: Basic realm=\"a\"\r\nWWW-Authenticate: NTLM", true),
        ("www-authenticate: Basic realm=\"a\",negotiate YII=", true),
        ("Proxy-Authenticate: Digest a=\"b\", nTLM", true),
        ("Persistent-Auth: true", true),
    ] {
        let mut head = ResponseHead::default();
        head.parse(format!("HTTP/1.1 200 OK\r\n{fields}\r\n\r\n").as_bytes(), &request).unwrap();
        assert_eq!(head.uses_connection_auth, expected, "{fields}");
    }
}

#[test]
fn framing_follows_status_method_and_headers() {
    use Framing::*;
    let post = "POST / HTTP/1.1\r\nHost: a\r\n\r\n";
    let head = "HEAD / HTTP/1.1\r\nHost: a\r\n\r\n";
    for (request, response, framing, keep_alive) in [
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", Length(3), true),
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", None, true),
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 3\r\nContent-Length: 3\r\n\r\n", Length(3), true),
        (GET, "HTTP/1.1 200 OK\r\nContent-Length: 3, 3\r\n\r\n", Length(3), true),
        (GET, "HTTP/1.1 200 OK\nContent-Length : 3\n\n", Length(3), true),
        (GET, "HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n", None, false),
        (GET, "HTTP/1.1 200\r\n\r\n", UntilClose, false),
        (post, "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\nContent-Length: 3\r\n\r\n", Chunked, true),
        (head, "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", None, true),
        (head, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", None, true),
        (GET, "HTTP/1.1 204 No Content\r\n\r\n", None, true),
        (GET, "HTTP/1.1 304 Not Modified\r\nContent-Length: 3\r\n\r\n", None, true),
        (GET, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 3\r\n\r\n", Length(3), false),
        (GET, "HTTP/1.0 200 OK\r\nContent-Length: 3\r\n\r\n", Length(3), false),
        (GET, "HTTP/1.0 200 OK\r\nConnection: keep-alive\r\nContent-Length: 3\r\n\r\n", Length(3), true),
    ] {
        let (_, head) = parse_response(request, response).unwrap();
        assert_eq!((head.framing, head.keep_alive), (framing, keep_alive), "{response}");
    }
}

#[test]
fn rejects_invalid_responses() {
    use BadResponse::*;
    for (response, expected) in [
        ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\nContent-Length: 4\r\n\r\n", InvalidContentLength),
        ("HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", InvalidContentLength),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n", UnsupportedTransferEncoding),
        ("HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", UnsupportedTransferEncoding),
        ("HTTP/1.1 200 OK\r\nContent-Length: 3, 4\r\n\r\n", InvalidContentLength),
        ("HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n", UnexpectedUpgrade),
        ("HTTP/1.1 099 What\r\n\r\n", Syntax("")),
        ("SSH-2.0-OpenSSH_9.9\r\n", Syntax("")),
        ("HTTP/1.1 200 OK\r\nX: a\r\n b\r\n\r\n", Syntax("")),
    ] {
        let error = ResponseHead::default().parse(response.as_bytes(), &parse(GET).unwrap()).unwrap_err();
        match expected {
            Syntax(_) => assert!(matches!(error, Syntax(_)), "{response:?}: {error}"),
            expected => assert_eq!(error, expected, "{response:?}"),
        }
    }
}

#[test]
fn normalizes_legacy_line_endings() {
    let request = parse(GET).unwrap();
    for (response, fields) in [
        ("\nHTTP/1.1 200 OK\r\nX-A: b\r\n\r\n", &["X-A: b"][..]),
        ("\r\nHTTP/1.1 200 OK\r\nX-A: b\r\n\n", &["X-A: b"]),
        ("HTTP/1.1 200 OK\nX-A: b\r\nX-B: c\r\n\r\n", &["X-A: b", "X-B: c"]),
        ("HTTP/1.1 200 OK\r\nX-A: b\nX-B: c\r\n\r\n", &["X-A: b", "X-B: c"]),
        ("HTTP/1.1 200 OK\r\nX-A: b\r\nX-B: c\n\r\n", &["X-A: b", "X-B: c"]),
        ("HTTP/1.1 200 OK\n\r\n", &[]),
        ("HTTP/1.1 200 OK\n\n", &[]),
    ] {
        let mut head = ResponseHead::default();
        let mut out = Vec::new();
        for prefix_len in 0..response.len() {
            assert_eq!(
                head.parse(&response.as_bytes()[..prefix_len], &request),
                Ok(None),
                "{response:?} {prefix_len}"
            );
        }
        assert_eq!(head.parse(response.as_bytes(), &request), Ok(Some(response.len())), "{response:?}");
        head.write(&mut out, &request, head.framing, true);
        assert_eq!(
            split_lines(&out),
            [&["HTTP/1.1 200 OK"], fields, &["Connection: close"]].concat(),
            "{response:?}"
        );
    }
    let folded = b"HTTP/1.1 200 OK\r\nX-A: b\r\n c\r\n\r\n";
    assert!(matches!(ResponseHead::default().parse(folded, &request), Err(BadResponse::Syntax(_))));
}

#[test]
fn preserves_headers_and_rewrites_framing() {
    let http10_request = "GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n";
    for (request, response, framing, close, expected) in [
        (
            GET,
            "HTTP/1.1 200 OK\nX-A  :a b\nContent-Length: 3\r\nConnection: x-b\nX-B: 1\nContent-Length: 3\n\n",
            Framing::Length(3),
            false,
            &["HTTP/1.1 200 OK", "X-A: a b", "Content-Length: 3"][..],
        ),
        (
            GET,
            "HTTP/1.1 304 Not Modified\r\nTransfer-Encoding: chunked\r\nETag: \"a\"\r\nContent-Length: 3, 3\r\n\r\n",
            Framing::None,
            false,
            &["HTTP/1.1 304 Not Modified", "ETag: \"a\"", "Content-Length: 3"],
        ),
        (
            GET,
            "HTTP/1.1 426 Upgrade Required\r\nConnection: upgrade\r\nUpgrade: HTTP/3.0\r\nContent-Length: 3\r\n\r\n",
            Framing::Length(3),
            true,
            &[
                "HTTP/1.1 426 Upgrade Required",
                "Content-Length: 3",
                "Connection: Upgrade",
                "Upgrade: HTTP/3.0",
                "Connection: close",
            ],
        ),
        (
            GET,
            "HTTP/1.1 206 Teil\r\nETag:\"a\"\r\nSet-Cookie: b\r\nset-cookie: a\r\nKeep-Alive: 5\r\nConnection: x\r\nX: 1\r\nContent-Length: 3\r\n\r\n",
            Framing::Length(3),
            false,
            &["HTTP/1.1 206 Teil", "ETag:\"a\"", "Set-Cookie: b", "set-cookie: a", "Content-Length: 3"],
        ),
        (
            GET,
            "HTTP/1.0 200 OK\r\n\r\n",
            Framing::Chunked,
            false,
            &["HTTP/1.1 200 OK", "Transfer-Encoding: chunked"],
        ),
        (
            GET,
            "HTTP/1.1 200 OK\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n",
            Framing::Chunked,
            true,
            &["HTTP/1.1 200 OK", "Transfer-Encoding: chunked", "Connection: close"],
        ),
        (
            http10_request,
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
            Framing::UntilClose,
            true,
            &["HTTP/1.1 200 OK", "Connection: close"],
        ),
        (
            http10_request,
            "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n",
            Framing::Length(3),
            false,
            &["HTTP/1.1 200 OK", "Content-Length: 3", "Connection: keep-alive"],
        ),
    ] {
        let (request, head) = parse_response(request, response).unwrap();
        let mut out = Vec::new();
        head.write(&mut out, &request, framing, close);
        assert_eq!(split_lines(&out), expected);
    }
}
