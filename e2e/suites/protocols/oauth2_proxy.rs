//! Differential test: with the same settings, `sidecar login` and oauth2-proxy must respond alike to the same
//! requests.

use std::{fs, net::SocketAddr, path::Path, process::Command};

use anyhow::{Result, ensure};
use serde_json::json;
use testkit::{
    Process, PythonServer, STEP_TIMEOUT, built_binary_path, free_port, get, retry_with_timeout, run_python,
    tool_path_from_script,
};

/// The config file shared by both programs.
const SETTINGS: &str = r#"
provider = "oidc"
client_id = "web"
client_secret = "secret"
cookie_secret = "0123456789abcdef"
cookie_samesite = "lax"
email_domains = ["example.com"]
whitelist_domains = [".example.com"]
skip_provider_button = true
skip_auth_preflight = true
skip_auth_routes = ["GET=^/public/"]
set_xauthrequest = true
pass_access_token = true
pass_authorization_header = true
code_challenge_method = "S256"
"#;
/// An htpasswd entry in bcrypt format (`htpasswd -B`).
const HTPASSWD: &str = "robot:$2b$04$abcdefghijklmnopqrstuughE8Ev8uGFaUgY2cNEySvxngrb/Jzdm\n";

/// Deployment modes and their extra flags: directly in front of the application, behind a proxy that sends no
/// forwarded headers, and as the auth service of a proxy that sends them all.
const DEPLOYMENT_MODES: [(&str, &[&str]); 3] = [
    ("page", &["--cookie-secure=false"]),
    ("ingress", &[]),
    ("asked", &["--reverse-proxy=true", "--upstream=static://202"]),
];

#[test]
fn sidecar_login_matches_oauth2_proxy() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols/oauth2_proxy.py");
    let programs = [built_binary_path("sidecar")?, testkit::prebuilt_tool_path("oauth2-proxy")?];
    let issuer = tool_path_from_script("hack/tool", &["oidc-server"])?;
    let directory = tempfile::tempdir()?;
    let application = PythonServer::start(&script)?;
    let path_in_dir = |name: &str| directory.path().join(name);
    let user = |name: &str, email: &str, verified: bool| json!({"ID": name, "Username": name, "Password": "password", "Email": email, "EmailVerified": verified});
    let users = json!({
        "ada": user("ada", "Ada@Example.com", true),
        "bob": user("bob", "bob@example.com", false),
        "eve": user("eve", "eve@elsewhere.test", true),
    });
    fs::write(path_in_dir("users"), users.to_string())?;
    fs::write(path_in_dir("passwords"), HTPASSWD)?;
    fs::write(
        path_in_dir("settings"),
        format!("{SETTINGS}htpasswd_file = {:?}\n", path_in_dir("passwords")),
    )?;

    let issuer_port = free_port();
    let mut mode_args = Vec::new();
    let mut ports = Vec::new();
    for (name, _) in DEPLOYMENT_MODES {
        let pair = [free_port(), free_port()];
        mode_args.push(format!("{name}={},{}", pair[0], pair[1]));
        ports.push(pair);
    }
    let callback_url = |host: String| format!("{host}/oauth2/callback");
    let redirects = ports.iter().flatten().map(|port| callback_url(format!("http://localhost:{port}")));
    let redirects: Vec<_> = redirects.chain([callback_url("https://app.example.com".to_owned())]).collect();
    let _issuer = Process::start("KILL", &path_in_dir("issuer.log"), |command| {
        let variables = [("PORT", issuer_port.to_string()), ("REDIRECT_URI", redirects.join(","))];
        command.arg(&issuer).envs(variables).env("USERS_FILE", path_in_dir("users"))
    })?;
    let ready = |port: u16, path: &'static str| {
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        retry_with_timeout(STEP_TIMEOUT, path, || Ok(get(address, path).filter(|(status, _)| *status == 200)))
    };
    ready(issuer_port, "/ready")?;
    let mut running = Vec::new();
    for ((name, flags), pair) in DEPLOYMENT_MODES.iter().zip(&ports) {
        for (program, port) in programs.iter().zip(pair) {
            let upstream = format!("--upstream=http://{}", application.address);
            let has_upstream = flags.iter().any(|flag| flag.starts_with("--upstream"));
            running.push(Process::start("KILL", &path_in_dir(&format!("{name}-{port}.log")), |command| {
                let is_sidecar = program.ends_with("sidecar");
                command
                    .arg(program)
                    .args(is_sidecar.then_some("login"))
                    .arg("--config")
                    .arg(path_in_dir("settings"))
                    .args([
                        format!("--http-address=127.0.0.1:{port}"),
                        format!("--oidc-issuer-url=http://localhost:{issuer_port}/"),
                    ]);
                command.args((!has_upstream).then_some(upstream)).args(*flags)
            })?);
        }
    }
    for port in ports.iter().flatten() {
        ready(*port, "/ping")?;
    }
    let arguments: Vec<_> = mode_args.iter().map(String::as_str).collect();
    let output = run_python(&script, &arguments)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn documented_configurations_admit_same_users() -> Result<()> {
    run_script("oauth2_proxy_providers.py", &[], 4, &[])
}

#[test]
fn matches_oauth2_proxy_behind_nginx_and_traefik() -> Result<()> {
    run_script("oauth2_proxy_subrequests.py", &["nginx", "traefik"], 11, &[])
}

#[test]
fn accepts_settings_of_oauth2_proxy() -> Result<()> {
    run_script("oauth2_proxy_sessions.py", &[], 6, &["Settings"])
}

#[test]
fn stores_sessions_in_cookies() -> Result<()> {
    run_script("oauth2_proxy_sessions.py", &[], 3, &["Cookies"])
}

#[test]
fn stores_sessions_in_redis() -> Result<()> {
    run_script("oauth2_proxy_sessions.py", &[], 6, &["Redis"])
}

/// Runs a script with the paths of both programs and of `tools`, a list of free ports, and `selection`.
fn run_script(name: &str, tools: &[&str], port_count: usize, selection: &[&str]) -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("suites/protocols").join(name);
    let mut arguments = vec![built_binary_path("sidecar")?.display().to_string()];
    for tool in ["oauth2-proxy"].iter().chain(tools) {
        arguments.push(testkit::prebuilt_tool_path(tool)?.display().to_string());
    }
    arguments.push((0..port_count).map(|_| free_port().to_string()).collect::<Vec<_>>().join(","));
    let arguments: Vec<_> = arguments.iter().map(String::as_str).chain(selection.iter().copied()).collect();
    let output = run_python(&script, &arguments)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn migration_table_lists_every_flag() -> Result<()> {
    let table = fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/oauth2-proxy-flags.md"),
    )?;
    let output = Command::new(testkit::prebuilt_tool_path("oauth2-proxy")?).arg("--help").output()?;
    let help = String::from_utf8(output.stderr)?;
    let words = help.lines().filter_map(|line| line.split_whitespace().next());
    let flags: Vec<_> = words.filter(|word| word.starts_with("--")).collect();
    ensure!(flags.len() > 160, "the help lists too few flags: {help}");
    let missing: Vec<_> = flags.iter().filter(|flag| !table.contains(&format!("| `{flag}` |"))).collect();
    ensure!(missing.is_empty(), "these flags are not classified: {missing:?}");
    Ok(())
}
