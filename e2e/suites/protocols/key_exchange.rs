//! The key exchange of the mesh's tunnels and of listeners, checked against OpenSSL.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    path::Path,
    process::{Command, Stdio},
};

use serde_json::json;
use testkit::{
    STEP_TIMEOUT, Sidecar,
    mesh::{TestMesh, TestService, mesh_config},
    retry, tool_path_from_script,
};

/// Older sidecars have only the second group.
const GROUPS: [&str; 2] = ["X25519MLKEM768", "X25519"];

/// Returns a command that has the identity in `directory`, and supports only one group.
fn openssl(subcommand: &str, directory: &Path, group: &str) -> Command {
    let mut command = Command::new("timeout");
    command.arg("120").arg(tool_path_from_script("hack/tool", &["openssl"]).unwrap()).current_dir(directory);
    command.args([
        subcommand,
        "-groups",
        group,
        "-alpn",
        "sidecar-mesh/1",
        "-cert",
        "tls.crt",
        "-key",
        "tls.key",
    ]);
    command
}

#[test]
fn openssl_client_agrees_on_key() {
    let mesh = TestMesh::new();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, mesh.tunnel_port));
    let server = mesh.start_pod("shop/cart", address.ip(), &mesh_config(&json!({}), &[]), &[]);
    for group in GROUPS {
        let mut client = openssl("s_client", &server.config_path().with_file_name("identity"), group);
        let output = client.args(["-brief", "-connect", &address.to_string()]).output().unwrap();
        let report = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && report.contains(group), "{report}");
    }
    retry("both handshakes are counted", || {
        (server.metric("sidecar_mesh_handshakes_total") == 2.0).then_some(())
    });
}

#[test]
fn openssl_server_agrees_on_key() {
    for group in GROUPS {
        let mesh = TestMesh::new();
        let service = TestService::new("cart", &[(Ipv4Addr::LOCALHOST, 80).into()]);
        let client = mesh.start_client(&json!({"mode": "Strict"}), &[&service]);
        let mut server = openssl("s_server", &client.config_path().with_file_name("identity"), group)
            .args(["-quiet", "-naccept", "1", "-accept", &format!("127.0.0.1:{}", mesh.tunnel_port)])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        // The first byte accepts the tunnel.
        server.stdin.as_ref().unwrap().write_all(b"\0hello").unwrap();
        let mut greeting = [0; 5];
        retry(group, || {
            let mut stream = TcpStream::connect(service.address).ok()?;
            stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
            stream.read_exact(&mut greeting).ok()
        });
        assert_eq!(&greeting, b"hello");
        server.wait().unwrap();
    }
}

#[test]
fn listener_accepts_post_quantum_and_classical_clients() {
    let sidecar = Sidecar::start(&[]);
    let listener = json!({
        "name": "web", "port": sidecar.address.port(), "tls": {"selfSigned": {"hosts": ["localhost"]}},
        "sites": [{"name": "only", "backends": [{"addresses": [sidecar.admin_address]}]}],
    });
    sidecar.write_config(&json!({"http": [listener]}).to_string());
    sidecar.wait_ready();
    for group in GROUPS {
        let mut client = Command::new("timeout");
        client.arg("120").arg(tool_path_from_script("hack/tool", &["openssl"]).unwrap());
        client.args(["s_client", "-brief", "-groups", group, "-connect", &sidecar.address.to_string()]);
        let output = client.output().unwrap();
        let report = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && report.contains(group), "{report}");
    }
}
