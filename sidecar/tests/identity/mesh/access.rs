//! The `allow` rules.

use std::io::ErrorKind;

use testkit::mesh::{TestMesh, TestService, mesh_config};

use super::*;

fn allow_only(mode: &str, caller: &str) -> Value {
    mesh_config(&json!({"mode": mode, "allow": [{"to": ["cart"], "from": [caller]}]}), &[])
}

#[test]
fn denial_names_both_accounts() {
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let server = mesh.start_pod("shop/cart", pod_ip(1), &allow_only("Strict", "shop/checkout"), &[]);
    let client = mesh.start_client(&permissive(), &[&service]);
    let (status, body) = post(&mut connect(service.address));
    assert_eq!(status, 403, "{body}");
    let names_both = |text: &str| text.contains("shop/web") && text.contains("shop/cart");
    assert!(names_both(&body), "{body}");
    for sidecar in [&client, &server] {
        retry("the denial is logged", || sidecar.log().lines().any(names_both).then_some(()));
    }
    assert_eq!(wait_for_edge(&server, "cart", EdgeProtocol::Http, EdgeTransport::Tls).stats.denied, 1);
}

#[test]
fn permissive_only_counts_denials() {
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let server = mesh.start_pod("shop/cart", pod_ip(1), &allow_only("Permissive", "shop/checkout"), &[]);
    let _client = mesh.start_client(&permissive(), &[&service]);
    let mut stream = connect(service.address);
    (0..2).for_each(|_| assert_eq!(post(&mut stream), (200, WEB_ID.to_owned())));
    retry("both calls are counted", || (server.metric("sidecar_mesh_denied_total") == 2.0).then_some(()));
}

#[test]
fn removed_account_loses_open_connections() {
    let mesh = TestMesh::new();
    let web = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let database = TestService::new("db", &[start_server(pod_ip(1), serve_greeting)]);
    let server = mesh.start_pod("shop/cart", pod_ip(1), &allow_only("Strict", "shop/web"), &[]);
    let _client = mesh.start_client(&strict(), &[&web, &database]);
    let mut http = connect(web.address);
    let mut tcp = connect(database.address);
    assert_eq!(post(&mut http).0, 200);
    assert_eq!(read_line(&mut tcp).unwrap(), "hello\n");

    server.write_config(&allow_only("Strict", "shop/checkout").to_string());
    assert_eq!(read_line(&mut tcp).unwrap_err().kind(), ErrorKind::ConnectionReset);
    // The first request may race with the reset of its pooled tunnel.
    assert!([403, 502].contains(&post(&mut http).0));
    assert_eq!(post(&mut connect(web.address)).0, 403);
}

#[test]
fn removing_mesh_keeps_tunnel_open() {
    let mesh = TestMesh::new();
    let service = TestService::new("cart", &[start_server(pod_ip(1), serve_client_id)]);
    let server = mesh.start_pod("shop/cart", pod_ip(1), &allow_only("Strict", "shop/checkout"), &[]);
    let _client = mesh.start_client(&strict(), &[&service]);
    assert_eq!(post(&mut connect(service.address)).0, 403);
    server.write_config("http: []");
    retry("the call is admitted", || {
        (post(&mut connect(service.address)) == (200, WEB_ID.to_owned())).then_some(())
    });
}
