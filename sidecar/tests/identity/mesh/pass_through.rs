//! Messages arrive as they were sent, and only as often.

use std::sync::atomic::{AtomicUsize, Ordering};

use testkit::mesh::{TestMesh, TestService, mesh_config};

use super::{
    client_id::{declare, start},
    *,
};

const MALFORMED: [&str; 7] = [
    "GET products/_search HTTP/1.1\r\nHost: a\r\n\r\n",
    "GET / HTTP/1.1\r\n\r\n",
    "GET / HTTP/1.1\r\nHost: http://a\r\n\r\n",
    "GET / HTTP/1.1\r\nHost: a\r\nX-Cert: BEGIN\r\n\tAAAA\r\n\r\n",
    "GET / HTTP/1.1\r\nHost: a\nX Y: z\r\n\r\n",
    "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\nContent-Length: 0\r\n\r\n",
    "CONNECT a:1 HTTP/1.1\r\nHost: a\r\n\r\n",
];

/// Responds to each request with its head.
pub(super) fn serve_head(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    while let Some(head) = read_head(&mut stream) {
        let _ = write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{head}", head.len());
    }
}

#[test]
fn unsupported_request_arrives_unchanged() {
    let (address, _sidecars) = start(serve_head, &["Detect"], "Detect");
    let large = format!("GET / HTTP/1.1\r\nHost: a\r\nCookie: {}\r\n\r\n", "a".repeat(100_000));
    let valid = [
        "POST /grpc HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nUpgrade: tcp\r\n\r\n",
        "GET http://b/ HTTP/1.1\r\nHost: b\r\nProxy-Authorization: Basic YTpi\r\n\r\n",
        &large,
    ];
    for request in MALFORMED.into_iter().chain(valid) {
        for earlier_requests in 0..2 {
            let mut stream = connect(address);
            (0..earlier_requests).for_each(|_| assert!(post(&mut stream).1.contains(WEB_ID)));
            (0..2).for_each(|_| assert_eq!(send(&mut stream, request), (200, request.to_owned())));
        }
    }
}

#[test]
fn unsupported_response_arrives_unchanged() {
    const RESPONSE: &str = "HTTP/1.1 200 OK\r\nX-Folded: a\r\n b\r\nTransfer-Encoding: identity\r\n\r\nbody";
    let serve = |mut stream: TcpStream| {
        read_head(&mut BufReader::new(&stream));
        let _ = stream.write_all(RESPONSE.as_bytes());
    };
    let (address, _sidecars) = start(serve, &["Detect"], "Detect");
    let mut stream = connect(address);
    stream.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
    assert_eq!(std::io::read_to_string(stream).unwrap(), RESPONSE);
}

#[test]
fn passed_through_request_cannot_claim_identity() {
    let (address, _sidecars) = start(serve_head, &["Detect"], "Detect");
    let forged = "GET / HTTP/1.1\r\nSidecar-Client-Id: forged\r\n\r\n";
    assert_eq!(send(&mut connect(address), forged).0, 400);
    let mut stream = connect(address);
    assert_eq!(send(&mut stream, MALFORMED[0]).0, 200);
    stream.get_mut().write_all(forged.as_bytes()).unwrap();
    assert_eq!(read_line(&mut stream).unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[test]
fn declaring_http_ends_pass_through() {
    let (address, [_client, server]) = start(serve_head, &["Detect"], "Detect");
    let mut stream = connect(address);
    assert_eq!(send(&mut stream, MALFORMED[0]).0, 200);
    server.write_config(&declare(&["Http"]).to_string());
    assert_eq!(read_line(&mut stream).unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    for request in MALFORMED {
        assert_eq!(send(&mut connect(address), request).0, 400, "{request}");
    }
}

#[test]
fn server_that_asks_for_pause_is_not_asked_again() {
    static RECEIVED: AtomicUsize = AtomicUsize::new(0);
    let serve = |stream: TcpStream| {
        let mut stream = BufReader::new(stream);
        while read_head(&mut stream).is_some() {
            RECEIVED.fetch_add(1, Ordering::Relaxed);
            let _ = stream
                .get_mut()
                .write_all(b"HTTP/1.1 503 Busy\r\nRetry-After: 120\r\nContent-Length: 4\r\n\r\nbusy");
        }
    };
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[(); 3].map(|()| start_server(pod_ip(1), serve)));
    let _server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
    let _client = mesh.start_client(&strict(), &[&service]);
    let mut stream = connect(service.address);
    for _ in 0..30 {
        assert_eq!(send(&mut stream, "GET / HTTP/1.1\r\nHost: a\r\n\r\n"), (503, "busy".to_owned()));
    }
    assert_eq!(RECEIVED.load(Ordering::Relaxed), 30);
}
