//! Untrusted text cannot control the terminal, and scripts still get the original values.

use std::{fs, io::Write, net::TcpStream};

use serde_json::Value;
use testkit::{
    Sidecar, free_port,
    program::{Backend, Terminal, config_with_http_listeners, http_listener_yaml, run, sidecar_path},
    retry,
};

const RAW: &str = "é\u{1b}[2J\u{9b}\u{202e}";
const ESCAPED: &str = r"é\u001b[2J\u009b\u202e";

#[test]
fn conf_escapes_keys_and_keeps_piped_values() {
    let port = free_port().to_string();
    let store = Sidecar::start_subcommand(&["kv", "--port", &port]);
    store.wait_ready();
    let address = format!("--address=127.0.0.1:{port}");
    let conf = |arguments: &[&str]| {
        let (code, out, error) = run(&[&["conf"], arguments, &[&address]].concat());
        assert_eq!(code, Some(0), "{error}");
        out
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, RAW).unwrap();
    conf(&["put", "-i", file.path().to_str().unwrap(), &format!("{RAW}\nb")]);
    let listed = format!(r"{ESCAPED}\nb");
    assert_eq!(conf(&["list"]), format!("{listed}\n"));
    assert_eq!(conf(&["get", &listed]), RAW);
    let terminal = Terminal::start(&format!("{} conf get '{listed}' {address}", sidecar_path()));
    assert_eq!(terminal.wait_for_exit(), (Some(0), ESCAPED.to_owned()));
    conf(&["delete", &listed]);
    assert_eq!(conf(&["list"]), "");
}

#[test]
fn errors_are_escaped() {
    for arguments in [&["check", "--config", RAW][..], &["tap", "--state-dir", RAW], &["top", RAW]] {
        let (_, _, error) = run(arguments);
        assert!(error.contains(r"\u202e") && !error.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{error:?}");
    }
}

#[test]
fn logs_are_escaped_and_json_keeps_its_values() {
    let backend = Backend::start("one");
    let port = free_port();
    let sidecar = Sidecar::start(&["--state-dir", &format!("/dev/null/{RAW}")]);
    let listener = http_listener_yaml("web", port, &[backend.address]) + "  accessLog: {format: Json}\n";
    sidecar.write_config(&config_with_http_listeners(&[listener]));
    sidecar.wait_ready();
    let agent = "\u{9b}2J\u{202e}";
    let mut client = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(client, "GET / HTTP/1.1\r\nHost: a\r\nUser-Agent: {agent}\r\n\r\n").unwrap();
    let line: Value =
        retry("the access log", || sidecar.log().lines().find_map(|line| serde_json::from_str(line).ok()));
    assert_eq!(line["userAgent"], agent);
    let log = sidecar.log();
    assert!(log.contains("/dev/null/é") && !log.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{log:?}");
}
