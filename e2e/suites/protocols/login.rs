//! Login with a real browser against a real OpenID Connect server.

use std::{fs, net::SocketAddr, path::Path};

use anyhow::{Result, ensure};
use testkit::{Process, PythonServer, Sidecar, free_port, get, retry, run_python, tool_path_from_script};

/// Username, password and email of the example server's only user.
const USER: [&str; 3] = ["test-user@localhost", "verysecure", "test-user@zitadel.ch"];

#[test]
fn browser_logs_in_and_out() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols/login.py");
    let application = PythonServer::start(&script)?;
    let program = tool_path_from_script("hack/tool", &["oidc-server"])?;
    let directory = tempfile::tempdir()?;
    let secret = |name: &str, text: &str| -> Result<String> {
        let path = directory.path().join(name);
        fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let files = [secret("id", "web")?, secret("secret", "secret")?, secret("cookie", "0123456789abcdef")?];
    let port = free_port();
    let mut issuer = None;
    let sidecar = Sidecar::with_config(|listener| {
        let redirect_uri = format!("http://localhost:{listener}/oauth2/callback");
        let started = Process::start("KILL", &directory.path().join("log"), |command| {
            command.arg(&program).env("PORT", port.to_string()).env("REDIRECT_URI", redirect_uri)
        });
        issuer = started.ok();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        retry("the issuer is ready", || get(address, "/ready").filter(|(status, _)| *status == 200));
        let [id, secret, cookie] = &files;
        format!(
            "http:\n- name: app\n  port: {listener}\n  sites: [{{name: only, backends: [{{addresses: [\"{}\"]}}]}}]\n  authentication:\n    \
             public: [{{path: {{value: /about}}}}]\n    oidc: {{issuer: \"http://localhost:{port}/\", clientIdFile: {id}, \
             clientSecretFile: {secret}, cookieSecretFile: {cookie}}}\n",
            application.address
        )
    });
    ensure!(issuer.is_some(), "the issuer did not start");
    let url = format!("http://localhost:{}", sidecar.address.port());
    let [user, password, email] = USER;
    let output = run_python(&script, &[&url, user, password, email])?;
    ensure!(output.status.success(), "{}\n{}", String::from_utf8_lossy(&output.stderr), sidecar.log());
    Ok(())
}
