//! Protocol detection, balancing, and the interplay with the configuration's own listeners.

use std::{
    io::ErrorKind,
    net::Shutdown,
    time::{Duration, Instant},
};

use socket2::SockRef;
use testkit::{
    get,
    mesh::{TestMesh, TestService, mesh_config},
};

use super::*;

#[test]
fn http_call_carries_verified_identity() {
    let (address, [client, server]) = TestMesh::start_pair(start_server(pod_ip(1), serve_client_id));
    let mut stream = connect(address);
    (0..3).for_each(|_| assert_eq!(post(&mut stream), (200, WEB_ID.to_owned())));
    for (sidecar, peer) in [(&client, "shop/server"), (&server, "shop/web")] {
        retry("three requests are counted", || {
            (sidecar.metric("sidecar_mesh_requests_total") == 3.0).then_some(())
        });
        let edge = wait_for_edge(sidecar, "server", EdgeProtocol::Http, EdgeTransport::Tls);
        assert_eq!((&*edge.key.peer, edge.stats.failures, edge.stats.open_connections), (peer, 0, 1));
        assert_eq!(edge.stats.fine_latency.iter().sum::<u64>(), 3);
    }
}

#[test]
fn server_may_speak_first() {
    let (address, [client, _server]) = TestMesh::start_pair(start_server(pod_ip(1), serve_greeting));
    let mut stream = connect(address);
    assert_eq!(read_line(&mut stream).unwrap(), "hello\n");
    // These bytes must not be parsed once the connection is opaque, and the half-close must not cut them off.
    let request = "GET / HTTP/1.1\r\n".repeat(100_000);
    let mut writer = stream.get_ref().try_clone().unwrap();
    let mut echoed = String::new();
    thread::scope(|scope| {
        scope.spawn(|| {
            writer.write_all(request.as_bytes()).and_then(|()| writer.shutdown(Shutdown::Write)).unwrap()
        });
        stream.read_to_string(&mut echoed).unwrap();
    });
    assert!(echoed == request, "{} of {} bytes", echoed.len(), request.len());
    wait_for_edge(&client, "server", EdgeProtocol::Tcp, EdgeTransport::Tls);
}

#[test]
fn known_greeting_is_not_delayed_by_detection() {
    let (address, _sidecars) = TestMesh::start_pair(start_server(pod_ip(1), serve_greeting));
    retry("a greeting takes less than the 50 ms of detection", || {
        let started = Instant::now();
        assert_eq!(read_line(&mut connect(address)).unwrap(), "hello\n");
        (started.elapsed() < Duration::from_millis(50)).then_some(())
    });
}

#[test]
fn rejection_names_other_protocol_and_remedy() {
    let (address, _sidecars) = client_id::start(serve_client_id, &["Http"], "Http");
    for (opening, cause) in [
        ("PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", "PROXY protocol"),
        ("\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", "PROXY protocol"),
        ("\x16\x03\x01\0\x01\x01", "TLS handshake"),
    ] {
        let (status, body) = send(&mut connect(address), opening);
        assert!(status == 400 && body.contains(cause) && body.contains("appProtocol"), "{body}");
    }
}

#[test]
fn reset_reaches_client_after_data() {
    let serve = |mut stream: TcpStream| {
        stream.write_all(b"partial\n").unwrap();
        let _ = stream.read(&mut [0]);
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    };
    let (address, _sidecars) = TestMesh::start_pair(start_server(pod_ip(1), serve));
    let mut stream = connect(address);
    assert_eq!(read_line(&mut stream).unwrap(), "partial\n");
    stream.get_mut().write_all(b"x").unwrap();
    assert_eq!(read_line(&mut stream).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn silent_http_client_is_still_detected() {
    let (address, [_client, server]) = TestMesh::start_pair(start_server(pod_ip(1), serve_client_id));
    let mut stream = connect(address);
    wait_for_silent_connection(&server, "server");
    assert_eq!(post(&mut stream), (200, WEB_ID.to_owned()));
}

#[test]
fn posts_avoid_pod_with_dead_application() {
    let mesh = TestMesh::new();
    let dying = TcpListener::bind((pod_ip(2), free_port())).unwrap();
    let backends = [start_server(pod_ip(1), serve_client_id), dying.local_addr().unwrap()];
    let service = TestService::new("cart", &backends);
    let _servers =
        [1, 2].map(|pod| mesh.start_pod("shop/cart", pod_ip(pod), &mesh_config(&strict(), &[]), &[]));
    let _client = mesh.start_client(&strict(), &[&service]);
    // This application answers one request and dies, which leaves a pooled tunnel to its sidecar.
    let application = thread::spawn(move || {
        let mut streams = dying.incoming().flatten().map(BufReader::new);
        let mut stream = streams.find_map(|mut stream| read_head(&mut stream).map(|_| stream)).unwrap();
        drop(dying);
        let response = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\ndying";
        stream.get_mut().write_all(response).unwrap();
    });
    let mut stream = connect(service.address);
    retry("the second pod responds", || (post(&mut stream).1 == "dying").then_some(()));
    application.join().unwrap();
    (0..40).for_each(|_| assert_eq!(post(&mut stream), (200, WEB_ID.to_owned())));
}

#[test]
fn connections_avoid_pod_with_dead_application() {
    let mesh = TestMesh::new();
    let service =
        TestService::new("db", &[start_server(pod_ip(1), serve_greeting), (pod_ip(2), free_port()).into()]);
    let _servers =
        [1, 2].map(|pod| mesh.start_pod("shop/db", pod_ip(pod), &mesh_config(&strict(), &[]), &[]));
    let _client = mesh.start_client(&strict(), &[&service]);
    (0..15).for_each(|_| assert_eq!(read_line(&mut connect(service.address)).unwrap(), "hello\n"));
}

#[test]
fn routes_apply_to_open_listener() {
    let mesh = TestMesh::new();
    let mut service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let client = mesh.start_client(&permissive(), &[&service]);
    assert_eq!(get(service.address, "/other").unwrap().0, 200);
    service.entry["ports"][0]["routes"] = json!([{"name": "api", "matches": [{"path": {"value": "/api"}}]}]);
    client.write_config(&mesh_config(&permissive(), &[&service]).to_string());
    retry("the route applies", || (get(service.address, "/other")?.0 == 404).then_some(()));
    assert_eq!(get(service.address, "/api").unwrap().0, 200);
}

#[test]
fn tunnel_reaches_written_listener() {
    let mesh = TestMesh::new();
    let application = start_server([127, 0, 0, 1].into(), serve_client_id);
    let port = free_port();
    let mut config = mesh_config(&strict(), &[]);
    config["http"] = json!([{
        "name": "inbound", "address": pod_ip(1), "port": port,
        "rateLimits": [{"name": "all", "requests": 2, "per": "1h"}],
        "sites": [{"name": "app", "backends": [{"addresses": [application]}]}],
    }]);
    let _server = mesh.start_pod("shop/cart", pod_ip(1), &config, &[]);
    let service = TestService::new("cart", &[(pod_ip(1), port).into()]);
    let _client = mesh.start_client(&strict(), &[&service]);
    let mut stream = connect(service.address);
    (0..2).for_each(|_| assert_eq!(post(&mut stream), (200, WEB_ID.to_owned())));
    assert_eq!(post(&mut stream).0, 429);
}

#[test]
fn unused_services_open_no_listeners() {
    let mesh = TestMesh::new();
    let backend = start_server(pod_ip(1), serve_client_id);
    let services: Vec<_> = (0..200).map(|index| TestService::new(&format!("s{index}"), &[backend])).collect();
    let client = mesh.start_client(&permissive(), &services.iter().collect::<Vec<_>>());
    assert_eq!(get(services[150].address, "/").unwrap().0, 200);
    let (_, metrics) = get(client.admin_address, "/metrics").unwrap();
    let listeners: Vec<_> = metrics.lines().filter(|line| line.contains("listener=\"")).collect();
    assert!(
        !listeners.is_empty() && listeners.iter().all(|line| line.contains("mesh:shop/s150:")),
        "{listeners:?}"
    );
}
