use clap::Parser;
use hyper::Uri;
use operator_diagnosis::errors::format_error_chain;

use super::*;

const SECRET: &str = "sentinel-secret";

const KUBECONFIG: &str = "
current-context: test
clusters:
- {name: test, cluster: {server: 'https://test.example:6443', tls-server-name: inner}}
- {name: live, cluster: {server: 'https://live.example', proxy-url: 'http://gateway.example:3128'}}
users:
- {name: dev, user: {exec: {command: login, provideClusterInfo: true}}}
- {name: ops, user: {token: secret}}
contexts:
- {name: test, context: {cluster: test, user: dev}}
- {name: live, context: {cluster: live, user: ops, namespace: shop}}
";

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    connection: ConnectionArgs,
}

fn parse(flags: &str) -> ConnectionArgs {
    Flags::parse_from(["test"].into_iter().chain(flags.split_whitespace())).connection
}

fn resolve(flags: &str) -> Result<Config, ConnectionError> {
    let kubeconfig = Kubeconfig::from_yaml(KUBECONFIG).unwrap();
    kubeconfig::resolve(&kubeconfig, &parse(flags), &ProxyEnvironment::default())
}

fn proxy_for(server: &str, no_proxy: &str) -> Option<String> {
    let environment = ProxyEnvironment {
        https_proxy: "secure.example:3128".to_owned(),
        http_proxy: "socks5h://plain.example".to_owned(),
        no_proxy: no_proxy.to_owned(),
    };
    environment.select(None, &server.parse().unwrap()).unwrap().map(|url| url.to_string())
}

#[test]
fn flags_select_kubeconfig_entries() {
    for (flags, server, namespace, has_token) in [
        ("", "https://test.example:6443/", "default", false),
        ("--context=", "https://test.example:6443/", "default", false),
        ("--context live", "https://live.example/", "shop", true),
        ("--cluster live", "https://live.example/", "default", false),
        ("--user ops", "https://test.example:6443/", "default", true),
        (
            "--user ops -s other.example:1 --insecure-skip-tls-verify",
            "https://other.example:1/",
            "default",
            true,
        ),
        ("--user ops -s other.example:1", "http://other.example:1/", "default", false),
    ] {
        let config = resolve(flags).unwrap();
        assert_eq!(config.cluster_url.to_string(), server, "{flags}");
        assert_eq!(config.default_namespace, namespace, "{flags}");
        assert_eq!(config.auth_info.token.is_some(), has_token, "{flags}");
    }
}

#[test]
fn unknown_entry_lists_alternatives() {
    for (flags, expected) in [
        ("--context prod", "context \"prod\" does not exist in the kubeconfig, which has test, live"),
        ("--cluster prod", "cluster \"prod\" does not exist in the kubeconfig, which has test, live"),
        ("--user root", "user \"root\" does not exist in the kubeconfig, which has dev, ops"),
    ] {
        assert_eq!(resolve(flags).unwrap_err().to_string(), expected);
    }
}

#[test]
fn token_replaces_credential_plugin() {
    assert!(resolve("").unwrap().auth_info.exec.unwrap().cluster.is_some());
    assert!(resolve("--token other").unwrap().auth_info.exec.is_none());
}

#[test]
fn server_flag_resets_tls_server_name() {
    assert_eq!(resolve("").unwrap().tls_server_name.as_deref(), Some("inner"));
    assert_eq!(resolve("-s https://other.example").unwrap().tls_server_name, None);
}

#[test]
fn request_timeout_follows_kubectl_syntax() {
    for (text, seconds) in [("5", Some(5)), ("1m30s", Some(90)), ("0", None), ("0s", None)] {
        let timeout = parse(&format!("--request-timeout {text}")).request_timeout();
        assert_eq!(timeout, seconds.map(Duration::from_secs), "{text}");
    }
}

#[test]
fn proxy_depends_on_server_scheme() {
    assert_eq!(proxy_for("https://api.example", "").as_deref(), Some("http://secure.example:3128/"));
    assert_eq!(proxy_for("http://api.example", "").as_deref(), Some("socks5://plain.example:1080/"));
}

#[test]
fn no_proxy_matches_api_server() {
    for (server, no_proxy, is_direct) in [
        ("localhost:6443", "", true),
        ("127.0.0.2:6443", "", true),
        ("[::1]:6443", "", true),
        ("api.corp.example", "secure.example", false),
        ("api.corp.example", "*", true),
        ("api.corp.example", "other, CORP.example,", true),
        ("api.corp.example", "orp.example,,", false),
        ("api.corp.example", "*.corp.example", true),
        ("corp.example", ".corp.example", false),
        ("api.corp.example", "corp.example:443", true),
        ("api.corp.example:6443", "corp.example:443", false),
        ("10.1.2.3:6443", "10.0.0.0/8", true),
        ("10.1.2.3:6443", "10.1.2.3:6443", true),
        ("10.1.2.3:6443", "10.1.2.4,2.3", false),
        ("[fd00::1]:6443", "fd00::/8", true),
        ("[fd00::1]:6443", "fd00::1", true),
        ("[fd00::1]:6443", "[fd00::1]:6443", true),
    ] {
        assert_eq!(
            proxy_for(&format!("https://{server}"), no_proxy).is_none(),
            is_direct,
            "{server} {no_proxy}"
        );
    }
}

#[test]
fn invalid_proxy_error_omits_password() {
    let server = Uri::from_static("https://api.example");
    let error =
        ProxyEnvironment::default().select(Some("ftp://me:hush@proxy"), &server).unwrap_err().to_string();
    assert!(error.contains("proxy-url is \"ftp://REDACTED@proxy\""), "{error}");
}

/// Returns the message of the error that connecting with `kubeconfig` causes.
fn connect_error(kubeconfig: &str) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), kubeconfig).unwrap();
    let path = file.path().to_str().unwrap();
    let error = connect(&Flags::parse_from(["test", "--kubeconfig", path]).connection).err().unwrap();
    assert!(!format!("{error:?}").contains(SECRET), "{error:?}");
    format_error_chain(&error).replace(path, "FILE")
}

#[test]
fn kubeconfig_parse_error_omits_file_content() {
    let error = connect_error(&format!("users:\n- name: ops\n  user: {{token: {SECRET}]\n"));
    assert!(error.starts_with("failed to load kubeconfig FILE: parse error at line 3, column "), "{error}");
    assert!(!error.contains(SECRET), "{error}");
}

#[cfg(unix)]
#[tokio::test]
async fn credential_plugin_error_omits_secrets() {
    for (status, expected) in [
        (3, "credential plugin \"sh\" failed (exit status: 3)"),
        (0, "credential plugin \"sh\" did not print a valid ExecCredential"),
    ] {
        let exec = serde_json::json!({
            "command": "sh",
            "args": ["-c", format!("echo 'status: [{SECRET}'; exit {status}")],
            "env": [{"name": "PASSWORD", "value": SECRET}],
            "interactiveMode": "Never",
        });
        let kubeconfig = serde_json::json!({
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": "https://localhost", "insecure-skip-tls-verify": true}}],
            "users": [{"name": "dev", "user": {"exec": exec}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "dev"}}],
        });
        assert_eq!(connect_error(&kubeconfig.to_string()), expected);
    }
}
