//! The sidecar's admin page in a real browser. It must update live within its Content Security Policy.

use anyhow::{Result, ensure};
use testkit::{PythonServer, Sidecar, built_binary_path, repo_root, run_python};

#[test]
fn admin_page_updates_live_in_browser() -> Result<()> {
    let tests = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols");
    let server = PythonServer::start(&tests.join("websocket.py"))?;
    let sidecar = Sidecar::for_backend(server.address, None);
    let url = format!("http://{}/", sidecar.admin_address);
    let output = run_python(&tests.join("page.py"), &[&url, "test"])?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn dashboard_graph_is_readable_with_50_workloads() -> Result<()> {
    check_dashboard("service_graph.py")
}

#[test]
fn dashboard_follows_workload_through_outage() -> Result<()> {
    check_dashboard("dashboard_outage.py")
}

fn check_dashboard(script: &str) -> Result<()> {
    let script = repo_root().join("e2e/suites/protocols").join(script);
    let output = run_python(&script, &[&built_binary_path("operator")?.to_string_lossy()])?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
