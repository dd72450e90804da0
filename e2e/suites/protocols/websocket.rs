//! WebSocket: subprotocol, compression, fragments, pings and close codes pass unchanged.

use anyhow::{Result, ensure};
use testkit::{PythonServer, Sidecar, mesh::TestMesh, run_python};

#[test]
fn proxies_websocket_session() -> Result<()> {
    let script = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols/websocket.py");
    let server = PythonServer::start(&script)?;
    let sidecar = Sidecar::for_backend(server.address, None);
    let output = run_python(&script, &["talk", &sidecar.address.to_string()])?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{stderr}\nthe sidecar's log:\n{}", sidecar.log());
    Ok(())
}

#[test]
fn mesh_carries_websocket_session() -> Result<()> {
    let script = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols/websocket.py");
    let server = PythonServer::start(&script)?;
    let (address, _sidecars) = TestMesh::start_pair(server.address);
    let output = run_python(&script, &["talk", &address.to_string()])?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
