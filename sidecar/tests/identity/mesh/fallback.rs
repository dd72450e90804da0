//! When calls fall back to plaintext, and when they must not.

use socket2::{Domain, Socket, Type};
use testkit::mesh::{TestMesh, TestService, mesh_config};

use super::*;

/// Binds a port that drops SYNs, as a NetworkPolicy would, by filling its accept queue.
fn block_port(address: SocketAddr) -> (Socket, TcpStream) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&address.into()).unwrap();
    socket.listen(0).unwrap();
    (socket, TcpStream::connect(address).unwrap())
}

/// Starts three Services whose pods refuse, drop and accept but ignore tunnels.
fn start_pods_without_tunnel(mesh: &TestMesh) -> ([TestService; 3], impl Sized + use<>) {
    let blocked = block_port((pod_ip(2), mesh.tunnel_port).into());
    let silent = TcpListener::bind((pod_ip(3), mesh.tunnel_port)).unwrap();
    let service = |(name, pod)| TestService::new(name, &[start_server(pod_ip(pod), serve_client_id)]);
    ([("refused", 1), ("blocked", 2), ("silent", 3)].map(service), (blocked, silent))
}

#[test]
fn permissive_falls_back_and_reports_reason() {
    let mesh = TestMesh::new();
    let (services, _ports) = start_pods_without_tunnel(&mesh);
    let client = mesh.start_client(&permissive(), &services.each_ref());
    let reasons = [EdgeTransport::Refused, EdgeTransport::Blocked, EdgeTransport::HandshakeFailed];
    for (service, reason) in services.iter().zip(reasons) {
        assert_eq!(post(&mut connect(service.address)), (200, "anonymous".to_owned()));
        wait_for_edge(&client, service.entry["name"].as_str().unwrap(), EdgeProtocol::Http, reason);
    }
}

#[test]
fn default_mode_sends_plaintext_only_where_no_sidecar_answers() {
    let mesh = TestMesh::new();
    let (services, _ports) = start_pods_without_tunnel(&mesh);
    let _client = mesh.start_client(&json!({}), &services.each_ref());
    assert_eq!(services.each_ref().map(|service| post(&mut connect(service.address)).0), [200, 200, 503]);
}

#[test]
fn rules_without_mode_are_enforced() {
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let _server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&json!({"default": "Deny"}), &[]), &[]);
    let _client = mesh.start_client(&json!({}), &[&service]);
    assert_eq!(post(&mut connect(service.address)).0, 403);
}

#[test]
fn strict_never_falls_back() {
    let mesh = TestMesh::new();
    let (services, _ports) = start_pods_without_tunnel(&mesh);
    let database = TestService::new("db", &[start_server(pod_ip(1), serve_greeting)]);
    let [refused, blocked, silent] = services.each_ref();
    let client = mesh.start_client(&strict(), &[refused, blocked, silent, &database]);
    for (service, cause) in
        [(refused, "meshed sidecar"), (blocked, "NetworkPolicies"), (silent, "did not answer")]
    {
        let (status, body) = post(&mut connect(service.address));
        let names_port = body.contains(&format!("port {}", mesh.tunnel_port));
        assert!(status == 503 && names_port && body.contains(cause), "{status} {body}");
    }
    assert!(read_line(&mut connect(database.address)).is_err());
    assert_eq!(
        wait_for_edge(&client, "refused", EdgeProtocol::Http, EdgeTransport::NoBackend).stats.failures,
        1
    );
}

#[test]
fn upgrades_busy_connection_and_never_downgrades() {
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let _client = mesh.start_client(&permissive(), &[&service]);
    let mut stream = connect(service.address);
    assert_eq!(post(&mut stream), (200, "anonymous".to_owned()));

    let mut server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&permissive(), &[]), &[]);
    retry("the calls are encrypted", || {
        let (status, body) = post(&mut stream);
        assert_eq!(status, 200, "{body}");
        (body == WEB_ID).then_some(())
    });

    assert_eq!(server.terminate(), Some(0));
    assert_eq!(post(&mut stream).0, 503);
}

#[test]
fn strict_stops_using_open_plaintext_connections() {
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let client = mesh.start_client(&permissive(), &[&service]);
    let mut stream = connect(service.address);
    assert_eq!(post(&mut stream).0, 200);
    client.write_config(&mesh_config(&strict(), &[&service]).to_string());
    retry("the calls fail", || (post(&mut stream).0 == 503).then_some(()));
    wait_for_edge(&client, "cart", EdgeProtocol::Http, EdgeTransport::NoBackend);
}

#[test]
fn server_must_be_in_namespace_of_service() {
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let _server = mesh.start_pod("other/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
    let _client = mesh.start_client(&strict(), &[&service]);
    let (status, body) = post(&mut connect(service.address));
    assert!(status == 503 && body.contains("ns/other/sa/cart"), "{status} {body}");
}
