//! Differential test for responses: compares what a client receives through the sidecar and through the hyper
//! reference proxy.

use tokio::io::AsyncReadExt;

use super::{header_name, normalize_header};
use crate::support::{
    MockBackend, RawClient, ReadMessageError, ReferenceProxy, TestSidecar, with_step_timeout,
};

/// A response as the client observes it.
#[derive(Debug, PartialEq, Eq)]
enum ObservedResponse {
    Complete {
        statuses: Vec<u16>,
        headers: Vec<String>,
        body: Vec<u8>,
    },
    /// The connection ended before the response was complete.
    Truncated,
    /// The proxy rejected the response and sent a local 502 instead.
    Rejected,
}

/// Hop-by-hop and framing headers, which are excluded from the comparison.
const HOP_BY_HOP_HEADERS: [&str; 4] = ["connection", "keep-alive", "transfer-encoding", "trailer"];

const DUPLICATE_LENGTH_REASON: &str = "a list of two Content-Length values is invalid";

/// Test cases: request method, raw response, and the reason if the sidecar is expected to differ from hyper.
const RESPONSE_CASES: &[(&str, &str, Option<&str>)] = &[
    (
        "GET",
        "HTTP/1.1 200 OK\r\nX-A: 1\r\nSet-Cookie: b\r\nset-cookie: a\r\nContent-Length: 2\r\n\r\nok",
        None,
    ),
    ("GET", "HTTP/1.1 206 Teil\r\nContent-Encoding: gzip\r\nContent-Length: 2\r\n\r\n\x1f\x0b", None),
    ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", None),
    ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nok", None),
    ("GET", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\no\r\n1;a=b\r\nk\r\n0\r\n\r\n", None),
    ("GET", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n", None),
    ("GET", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nokk\r\n0\r\n\r\n", None),
    ("GET", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nFFFFFFFFFFFFFFFFF\r\nok", None),
    (
        "GET",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 9\r\n\r\n2\r\nok\r\n0\r\n\r\n",
        None,
    ),
    ("GET", "HTTP/1.1 200 OK\r\n\r\nok", None),
    ("GET", "HTTP/1.0 200 OK\r\n\r\nok", None),
    ("GET", "HTTP/1.1 200\r\nContent-Length: 2\r\n\r\nok", None),
    ("GET", "HTTP/1.1 204 No Content\r\nX-A: 1\r\n\r\n", None),
    ("GET", "HTTP/1.1 304 Not Modified\r\nETag: \"a\"\r\n\r\n", None),
    (
        "GET",
        "HTTP/1.1 304 Not Modified\r\nETag: \"a\"\r\nContent-Length: 9\r\n\r\n",
        Some("the sidecar forwards the Content-Length of a 304 to the client"),
    ),
    ("HEAD", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n", None),
    ("HEAD", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", None),
    (
        "GET",
        "HTTP/1.1 200 OK\r\nConnection: X-A\r\nX-A: 1\r\nKeep-Alive: 5\r\nContent-Length: 2\r\n\r\nok",
        None,
    ),
    ("GET", "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", None),
    (
        "GET",
        "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok",
        Some("hyper does not forward informational responses"),
    ),
    ("GET", "", None),
    ("GET", "HTTP/1.1 200 OK\r\nContent-Le", None),
    ("GET", "SSH-2.0-OpenSSH_9.9\r\n", None),
    ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 60\r\n\r\nok", None),
    ("GET", "HTTP/1.1 200 OK\r\nContent-Length: +2\r\n\r\nok", None),
    ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 2, 2\r\n\r\nok", Some(DUPLICATE_LENGTH_REASON)),
    (
        "GET",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: cow\r\nContent-Length: 2\r\n\r\nok",
        Some("hyper reads a body with an unknown transfer coding until EOF"),
    ),
    (
        "GET",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding : chunked\r\nContent-Length: 2\r\n\r\nok",
        Some(
            "a proxy strips whitespace after a header name (RFC 9112, 5.1), and this body is not valid chunked data",
        ),
    ),
    ("GET", "HTTP/1.1 200 OK\r\nContent-Length: 2\nX: y\r\n\r\nok", None),
    ("GET", "HTTP/1.1 200 OK\r\nX: y\r\n Content-Length: 60\r\nContent-Length: 2\r\n\r\nok", None),
    ("GET", "HTTP/1.1 200 OK\r\nX: a\0b\r\nContent-Length: 2\r\n\r\nok", None),
    ("GET", "HTTP/1.1 200 OK\r\nX: a\rSet-Cookie: b\r\nContent-Length: 2\r\n\r\nok", None),
    ("GET", "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\nContent-Length: 2\r\n\r\nok", None),
];

async fn fetch(address: std::net::SocketAddr, method: &str) -> ObservedResponse {
    let mut client = RawClient::connect(address).await;
    client.send(format!("{method} / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")).await;
    let mut statuses = Vec::new();
    let head = loop {
        let Ok(head) = client.try_receive_head().await else { return ObservedResponse::Truncated };
        statuses.push(head.status());
        if head.status() >= 200 {
            break head;
        }
    };
    if head.status() == 502 {
        return ObservedResponse::Rejected;
    }
    let has_no_body = method == "HEAD" || matches!(head.status(), 204 | 304);
    let is_framed = ["content-length", "transfer-encoding"].iter().any(|name| head.header(name).is_some());
    let mut headers = head.headers.clone();
    headers.iter_mut().for_each(normalize_header);
    headers.retain(|line| !HOP_BY_HOP_HEADERS.contains(&header_name(line)));
    headers.sort_by(|a, b| header_name(a).cmp(header_name(b)));
    let body = if has_no_body {
        Vec::new()
    } else if is_framed {
        match client.receive_body(head).await {
            Ok(body) => body,
            Err(ReadMessageError::Closed | ReadMessageError::Truncated) => {
                return ObservedResponse::Truncated;
            }
        }
    } else {
        let mut body = Vec::new();
        match with_step_timeout("EOF", client.reader.read_to_end(&mut body)).await {
            Ok(_) => body,
            Err(_) => return ObservedResponse::Truncated,
        }
    };
    ObservedResponse::Complete { statuses, headers, body }
}

#[tokio::test]
async fn responses_match_hyper_except_known_differences() {
    let mut mismatches = Vec::new();
    for &(method, response, difference_reason) in RESPONSE_CASES {
        let backend = MockBackend::start(move |mut conn| async move {
            if conn.read_request_head().await.is_some() {
                conn.send(response).await;
            }
        })
        .await;
        let sidecar = TestSidecar::start(&[backend.address]).await;
        let reference = ReferenceProxy::start(backend.address).await;
        let (actual, expected) =
            tokio::join!(fetch(sidecar.address(), method), fetch(reference.address, method));
        if (actual == expected) != difference_reason.is_none() {
            mismatches.push(format!("{method} {response:?}: sidecar {actual:?}, hyper {expected:?}; known difference: {difference_reason:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
