//! The tunnel's protocols, with peers that are older, misbehave or use another HTTP/2 implementation.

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
    client.configure(
        &crds::config::MeshAccess { written_mode: Some(MeshMode::Strict), ..Default::default() },
        [Arc::clone(&service)].into(),
    );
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
    let mut stream = handshake(&mesh, b"sidecar-mesh/1").await;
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

pub(super) async fn handshake(
    mesh: &TestMesh,
    alpn: &[u8],
) -> tokio_rustls::client::TlsStream<tokio::net::TcpStream> {
    let tls = MutualTls::new(web_identity(mesh), TrustedPeers::AnyAccount, &[alpn]);
    let socket = tokio::net::TcpStream::connect((pod_ip(1), mesh.tunnel_port)).await.unwrap();
    TlsConnector::from(tls.client_config().unwrap()).connect(pod_ip(1).into(), socket).await.unwrap()
}

/// Returns the header with which a sidecar without shared tunnels calls `shop/cart`.
fn dedicated_header(port: u16) -> Vec<u8> {
    let start = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x1c\0\0\0\0\0\0\0\0\0\0";
    [start, &port.to_be_bytes()[..], b"\xe0\0\x09shop/cart\xe1\0\x01\0"].concat()
}

#[tokio::test]
async fn older_client_gets_dedicated_tunnel() {
    let mesh = TestMesh::new();
    let application = start_server(pod_ip(1), serve_greeting);
    let _server = mesh.start_pod("shop/cart", pod_ip(1), &mesh_config(&strict(), &[]), &[]);
    let mut stream = handshake(&mesh, b"sidecar-mesh/1").await;
    stream.write_all(&dedicated_header(application.port())).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut received = String::new();
    testkit::with_step_timeout("the greeting", stream.read_to_string(&mut received)).await.unwrap();
    assert_eq!(received, "\0hello\n");
}

#[tokio::test]
async fn older_server_gets_dedicated_tunnels() {
    let mesh = TestMesh::new();
    let listener = tokio::net::TcpListener::bind((pod_ip(1), mesh.tunnel_port)).await.unwrap();
    let tls = MutualTls::new(web_identity(&mesh), TrustedPeers::AnyAccount, &[b"sidecar-mesh/1"]);
    let acceptor = tokio_rustls::TlsAcceptor::from(tls.server_config().unwrap());
    let service = TestService::new("cart", &[(pod_ip(1), 80).into()]);
    let _client = mesh.start_client(&strict(), &[&service]);
    let clients = [(); 4].map(|()| connect(service.address));
    for _ in &clients {
        let (socket, _) = testkit::with_step_timeout("a tunnel", listener.accept()).await.unwrap();
        let mut stream = acceptor.accept(socket).await.unwrap();
        let mut header = vec![0; dedicated_header(80).len()];
        stream.read_exact(&mut header).await.unwrap();
        assert_eq!(header, dedicated_header(80));
        stream.write_all(b"\0hello\n").await.unwrap();
        stream.shutdown().await.unwrap();
    }
    clients.into_iter().for_each(|mut client| assert_eq!(read_line(&mut client).unwrap(), "hello\n"));
}

#[tokio::test]
async fn shared_tunnel_authorizes_each_stream_of_another_http2_client() {
    let mesh = TestMesh::new();
    let [allowed, denied] = [(); 2].map(|()| start_server(pod_ip(1), serve_greeting));
    let rule = json!({"to": ["cart"], "from": ["shop/web"], "ports": [allowed.port()]});
    let other_rule = json!({"to": ["cart"], "from": ["shop/other"]});
    let config = mesh_config(&json!({"mode": "Strict", "allow": [rule, other_rule]}), &[]);
    let _server = mesh.start_pod("shop/cart", pod_ip(1), &config, &[]);
    let (mut client, connection) =
        h2::client::handshake(handshake(&mesh, b"sidecar-mesh/3").await).await.unwrap();
    tokio::spawn(connection);
    for (address, status) in [(allowed, 200), (denied, 403), (allowed, 200)] {
        let request = http::Request::connect(address.to_string()).body(()).unwrap();
        let (response, _upload) = client.send_request(request, false).unwrap();
        let mut response = testkit::with_step_timeout("the reply", response).await.unwrap();
        assert_eq!(response.status(), status);
        let data = response.body_mut().data().await.and_then(Result::ok);
        assert_eq!(data.as_deref(), (status == 200).then_some(&b"hello\n"[..]));
    }
}
