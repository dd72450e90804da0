//! What a sidecar does with tunnels that a well-behaved sidecar would not open.

use std::{io, sync::Arc};

use crds::{
    config::MeshMode,
    mesh::{POD_UID_ENV_VAR, SERVED_PORTS_ENV_VAR},
};
use sidecar_net::{
    Socket,
    mesh::{TunnelClient, TunnelPeer, TunnelTarget},
    tls::{MutualTls, TrustedPeers, WorkloadIdentity},
};
use testkit::mesh::{TestMesh, TestService, mesh_config};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsConnector;

use super::*;
use crate::directory::IdentityDir;

fn web_identity(mesh: &TestMesh) -> WorkloadIdentity {
    IdentityDir::new(tempfile::tempdir().unwrap().path(), &mesh.authority, "shop/web").load_identity()
}

async fn open_opaque(mesh: &TestMesh, address: SocketAddr, pod_uid: &str) -> io::Result<Socket> {
    let client = TunnelClient::new(web_identity(mesh), mesh.tunnel_port, Arc::default(), Arc::default());
    let service: Arc<str> = "shop/cart".into();
    client.configure(MeshMode::Strict, [Arc::clone(&service)].into());
    let target = TunnelTarget { service, address, pod_uid: Some(pod_uid.into()), is_cluster_ip: false };
    TunnelPeer::new(Arc::new(client), target).connect_for_relay(false, STEP_TIMEOUT).await
}

#[tokio::test]
async fn reaches_only_application_of_expected_pod() {
    let mesh = TestMesh::new();
    let application = start_server(pod_ip(1), serve_greeting);
    let private = start_server([127, 0, 0, 1].into(), serve_greeting);
    let _server =
        mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[(POD_UID_ENV_VAR, "new")]);
    open_opaque(&mesh, application, "new").await.unwrap();
    let error = open_opaque(&mesh, application, "old").await.unwrap_err();
    assert!(error.to_string().contains("another pod"), "{error}");
    for port in [private.port(), mesh.tunnel_port] {
        let error = open_opaque(&mesh, (pod_ip(1), port).into(), "new").await.unwrap_err();
        assert!(error.to_string().contains("does not listen"), "{port}: {error}");
    }
}

#[tokio::test]
async fn opaque_tunnel_cannot_forge_identity_on_http_port() {
    let mesh = TestMesh::new();
    let application = start_server(pod_ip(1), serve_client_id);
    let mut service = TestService::new("cart", &[application]);
    service.entry["ports"][0]["protocol"] = json!("Http");
    let served = format!("{}=cart:{}", application.port(), service.address.port());
    let config = mesh_config(&strict(), &[&service]);
    let _server = mesh.start_pod("shop/cart", pod_ip(1), &config, &[(SERVED_PORTS_ENV_VAR, &served)]);
    let mut tunnel = open_opaque(&mesh, application, "any").await.unwrap();
    let request = "GET / HTTP/1.1\r\nHost: a\r\nsidecar-client-id: forged\r\nConnection: close\r\n\r\n";
    tunnel.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    testkit::with_step_timeout("the response", tunnel.read_to_string(&mut response)).await.unwrap();
    assert!(response.ends_with(&format!("\r\n\r\n{WEB_ID}")), "{response}");
}

#[tokio::test]
async fn malformed_header_is_logged_and_closed() {
    let mesh = TestMesh::new();
    let server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
    let tls = MutualTls::new(web_identity(&mesh), TrustedPeers::AnyAccount, &[b"sidecar-mesh/1"]);
    let socket = tokio::net::TcpStream::connect((pod_ip(1), mesh.tunnel_port)).await.unwrap();
    let connector = TlsConnector::from(tls.client_config().unwrap());
    let mut stream = connector.connect(pod_ip(1).into(), socket).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
    assert!(testkit::with_step_timeout("the close", stream.read_u8()).await.is_err());
    retry("the cause is logged", || server.log().contains("malformed tunnel header").then_some(()));
}

#[test]
fn silent_client_is_disconnected() {
    let mesh = TestMesh::new();
    let server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
    let mut stream = connect((pod_ip(1), mesh.tunnel_port).into());
    assert_eq!(read_line(&mut stream).unwrap(), "");
    retry("the cause is logged", || server.log().contains("no handshake or header").then_some(()));
}
