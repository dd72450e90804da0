//! HTTP/1.0 requests keep their version.

use super::{client_id::start, pass_through::serve_head, *};

#[test]
fn request_arrives_as_sent_with_verified_identity() {
    // With Opaque, the client's sidecar relays the bytes, as it does for a pod's IP.
    for (declared, claimed) in [("Detect", "Detect"), ("Http", "Http"), ("Detect", "Opaque")] {
        let (address, _sidecars) = start(serve_head, &[declared], claimed);
        for headers in ["", "Host: a\r\nConnection: close\r\n", "Host: a\r\nConnection: keep-alive\r\n"] {
            let sent = format!("GET / HTTP/1.0\r\n{headers}");
            let (_, head) = send(&mut connect(address), &format!("{sent}sidecar-client-id: forged\r\n\r\n"));
            let (before, after) = head.split_once(&format!("sidecar-client-id: {WEB_ID}\r\n")).unwrap();
            assert_eq!([before, after].concat(), sent + "\r\n");
        }
        assert!(post(&mut connect(address)).1.starts_with("POST / HTTP/1.1\r\n"));
    }
}

#[test]
fn requests_follow_rules_and_are_counted() {
    let config = requests::allow_requests("Strict", &json!([{"method": "GET"}]));
    let (address, [_client, server]) = requests::start(start_server(pod_ip(1), serve_head), &config);
    let mut stream = connect(address);
    for (method, expected) in [("GET", 200), ("DELETE", 403), ("GET", 200)] {
        let (status, body) =
            send(&mut stream, &format!("{method} / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"));
        assert_eq!((status, body.starts_with("GET / HTTP/1.0")), (expected, expected == 200));
    }
    retry("each request is counted", || (server.metric("sidecar_mesh_requests_total") == 3.0).then_some(()));
}

#[test]
fn connection_is_not_reused_without_confirmation() {
    let serve_once = |stream: TcpStream| {
        let mut stream = BufReader::new(stream);
        read_head(&mut stream);
        let _ = stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        read_head(&mut stream);
    };
    let (address, _sidecars) = start(serve_once, &["Detect"], "Detect");
    let mut stream = connect(address);
    for _ in 0..3 {
        assert_eq!(send(&mut stream, "POST / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n").0, 200);
    }
}

#[test]
fn chunked_request_is_never_downgraded() {
    let (address, _sidecars) = start(serve_head, &["Http"], "Opaque");
    let request =
        "POST / HTTP/1.1\r\nHost: a\r\nConnection: sidecar-http10\r\nTransfer-Encoding: chunked\r\n\r\n";
    let (_, head) = send(&mut connect(address), &format!("{request}0\r\n\r\n"));
    assert!(head.starts_with("POST / HTTP/1.1\r\n"), "{head}");
}
