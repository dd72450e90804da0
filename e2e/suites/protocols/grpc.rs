//! gRPC over HTTP/2 on both sides: all four call types, with trailers, deadlines and error statuses.

use anyhow::{Result, ensure};
use testkit::{PythonServer, Sidecar, run_python};

#[test]
fn proxies_grpc_calls() -> Result<()> {
    let script = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols/grpc_echo.py");
    let server = PythonServer::start(&script)?;
    let backend = server.address;
    let sidecar = Sidecar::with_config(|port| {
        format!(
            "http:\n- name: test\n  port: {port}\n  sites: [{{name: only, protocol: Http2, backends: [{{addresses: [\"{backend}\"]}}]}}]\n"
        )
    });
    let output = run_python(&script, &["talk", &sidecar.address.to_string()])?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{stderr}\nthe sidecar's log:\n{}", sidecar.log());
    Ok(())
}
