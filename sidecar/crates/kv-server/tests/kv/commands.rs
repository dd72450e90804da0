//! Tests the `sidecar conf` and `sidecar kv status` commands against a real store.

use std::{
    io::Write,
    process::{Command, Stdio},
    time::Duration,
};

use testkit::{program::sidecar_path, timeout_or_panic};
use tokio::task::spawn_blocking;

use crate::support::{TestStore, with_step_timeout};

/// This only ends a hung command. A debug build needs a second of CPU time to encode a large export, and on a busy
/// machine it gets a twentieth of a core.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the sidecar binary and returns its exit code, stdout and stderr.
async fn run_cli(arguments: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(sidecar_path());
    command.args(arguments);
    // Use a blocking thread, because the test's runtime must keep serving the store's sockets.
    let task = spawn_blocking(move || command.output());
    let output = timeout_or_panic(COMMAND_TIMEOUT, "the command to exit", task).await.unwrap().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[tokio::test]
async fn conf_lists_and_deletes_keys() {
    let store = TestStore::start();
    let handle = store.service.store().unwrap();
    // Write more than one page of keys.
    for number in 0..1_100 {
        handle.put(&format!("/jobs/{number:04}"), vec![1]).await.unwrap().unwrap();
    }
    handle.put("/other &x=1", vec![1]).await.unwrap().unwrap();
    let address = store.address.to_string();
    let expected: String = (0..1_100).map(|number| format!("/jobs/{number:04}\n")).collect();
    assert_eq!(
        run_cli(&["conf", "list", "/jobs/", "--address", &address]).await,
        (Some(0), expected, String::new())
    );
    assert_eq!(run_cli(&["conf", "list", "/none", "--address", &address]).await.1, "");
    assert_eq!(run_cli(&["conf", "delete", "/other &x=1", "--address", &address]).await.0, Some(0));
    assert_eq!(handle.get("/other &x=1").await.unwrap(), None);
    let (code, _, error) = run_cli(&["conf", "delete", "/other", "--address", &address]).await;
    assert_eq!(code, Some(3), "{error}");
    assert!(error.contains("nothing was deleted") && !error.contains("conf put"), "{error}");
}

#[tokio::test]
async fn conf_writes_and_reads_ttl() {
    let store = TestStore::start();
    let address = store.address.to_string();
    let conf =
        async |arguments: &[&str]| run_cli(&[&["conf"], arguments, &["--address", &address]].concat()).await;
    assert_eq!(conf(&["put", "--ttl", "1h", "/members/a"]).await.0, Some(0));
    let seconds: u64 = conf(&["ttl", "/members/a"]).await.1.trim().parse().unwrap();
    assert!((3000..=3600).contains(&seconds), "{seconds}");
    assert_eq!(conf(&["ttl", "/members/"]).await.0, Some(3), "a prefix is not a key");
    assert_eq!(conf(&["put", "/members/a"]).await.0, Some(0));
    assert_eq!(conf(&["ttl", "/members/a"]).await.1, "none\n");
    assert_eq!(conf(&["put", "--ttl", "500ms", "/members/a"]).await.0, Some(2));
}

#[tokio::test]
async fn missing_file_error_names_its_flag() {
    for (flags, expected) in [
        (&["--shared-key", "none.key"][..], "--shared-key: "),
        (&["--certificate", "none.pem", "--key", "none.key", "--ca", "none.pem"], "--certificate: "),
    ] {
        let (code, _, error) = run_cli(&[&["kv", "--peer", "127.0.0.1"][..], flags].concat()).await;
        assert!(code == Some(1) && error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn closed_stdout_is_not_an_error() {
    let store = TestStore::start();
    let handle = store.service.store().unwrap();
    // Produce more output than a pipe can buffer.
    for number in 0..3_000 {
        handle.put(&format!("/{number:0>200}"), vec![1]).await.unwrap().unwrap();
    }
    let address = store.address.to_string();
    for arguments in [&["conf", "list", "--address", &address][..], &["completions", "bash"]] {
        let mut command = Command::new(sidecar_path());
        command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped());
        let task = spawn_blocking(move || {
            let mut child = command.spawn().unwrap();
            drop(child.stdout.take());
            child.wait_with_output().unwrap()
        });
        let output = with_step_timeout("the command to exit", task).await.unwrap();
        assert_eq!((output.status.code(), output.stderr), (Some(0), Vec::new()), "{arguments:?}");
    }
}

#[tokio::test]
async fn status_accepts_same_addresses_as_conf() {
    let store = TestStore::start();
    let address = store.address.to_string();
    for address in [address.clone(), format!("http://{address}"), format!("http://{address}/")] {
        let (code, text, error) = run_cli(&["kv", "status", "--address", &address]).await;
        assert_eq!(code, Some(0), "{address}: {error}");
        assert!(text.contains("state     alone: no peers"), "{text}");
    }
    let (_, json, _) = run_cli(&["kv", "status", "--json", "--address", &address]).await;
    assert_eq!(json, store.request("GET /status", "", "").await.body);
    let (code, _, error) = run_cli(&["kv", "status", "--address", &format!("https://{address}")]).await;
    assert!(code == Some(2) && error.contains("without TLS; use http://"), "{error}");
}

#[tokio::test]
async fn peers_without_key_prevent_startup() {
    // The port is taken, so that the command exits even if it accepts the flags.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let port = testkit::free_port().to_string();
    for (flag, peer) in [("--peer", "127.0.0.1"), ("--service-dns-name", "localhost")] {
        let (code, _, error) =
            run_cli(&["kv", flag, peer, "--port", &port, "--admin-address", &address]).await;
        assert!(code == Some(1) && error.contains("cannot replicate without authenticating"), "{error}");
    }
}

async fn import(store: &TestStore, text: &(impl AsRef<[u8]> + ?Sized)) -> (Option<i32>, String, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    run_cli(&["kv", "import", file.path().to_str().unwrap(), "--address", &store.address.to_string()]).await
}

#[tokio::test]
async fn export_and_import_keep_binary_values_and_ttls() {
    let [source, target] = [TestStore::start(), TestStore::start()];
    // The largest keys and values, on more than one page.
    let keys: Vec<_> = (0..7).map(|number| format!("z&\n{number:01021}")).collect();
    let value: Vec<u8> = (0..=255).cycle().take(gossip::MAX_VALUE_LEN).collect();
    for key in &keys {
        source.service.store().unwrap().put(key, value.clone()).await.unwrap().unwrap();
    }
    source.request("PUT /map?k=session&ttl=1000h", "", "").await;
    let (_, exported, errors) = run_cli(&["kv", "export", "--address", &source.address.to_string()]).await;
    assert_eq!(errors, "");
    assert_eq!(import(&target, &exported).await, (Some(0), "imported 8 keys\n".into(), String::new()));
    for key in &keys {
        assert!(*target.service.store().unwrap().get(key).await.unwrap().unwrap() == *value);
    }
    let listed = target.request("GET /keys", "", "").await.json();
    assert!((3_599_000..=3_600_000).contains(&listed["keys"][0]["ttl"].as_u64().unwrap()));
    assert_eq!(listed["keys"][1].get("ttl"), None);
}

#[tokio::test]
async fn export_and_import_keep_databases_and_binary_keys() {
    let store = TestStore::start();
    let lines = [
        r#"{"key":"a","value":"MA=="}"#,
        r#"{"database":0,"key":"rO0=","value":"MQ=="}"#,
        r#"{"database":15,"key":"","value":"Mg=="}"#,
        r#"{"database":15,"key":"+/8=","value":"Mw=="}"#,
    ];
    assert_eq!(import(&store, &lines.join("\n")).await.1, "imported 4 keys\n");
    let (_, exported, _) = run_cli(&["kv", "export", "--address", &store.address.to_string()]).await;
    assert_eq!(exported.lines().collect::<Vec<_>>(), lines);
}

#[tokio::test]
async fn import_from_pipe_keeps_last_line_of_each_key() {
    let store = TestStore::start();
    let line = |key: usize, value: &str| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}\n");
    // A long value takes longer to send than the short one after it.
    let text: String =
        (0..24).map(|key| line(key, &"AAAA".repeat(100_000)) + &line(key, "bGFzdA==")).collect();
    let mut command = Command::new(sidecar_path());
    command.args(["kv", "import", "--address", &store.address.to_string()]);
    let task = spawn_blocking(move || {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    });
    let output = timeout_or_panic(COMMAND_TIMEOUT, "the command to exit", task).await.unwrap();
    assert_eq!(output.stdout, b"imported 48 keys\n");
    for key in 0..24 {
        let value = store.service.store().unwrap().get(&key.to_string()).await.unwrap().unwrap();
        assert!(*value == *b"last", "key {key} has {} bytes", value.len());
    }
}

#[tokio::test]
async fn import_accepts_byte_order_mark_and_names_utf16() {
    let store = TestStore::start();
    let text = "\u{feff}{\"key\":\"a\",\"value\":\"\"}\r\n";
    assert_eq!(import(&store, text).await.1, "imported 1 key\n");
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (code, _, error) = import(&store, &utf16).await;
    assert!(code == Some(1) && error.contains("UTF-16"), "{error}");
}

#[tokio::test]
async fn export_with_very_long_ttl_can_be_imported() {
    let store = TestStore::start();
    assert_eq!(store.request("PUT /map?k=a&ttl=99999h99999m", "", "").await.status, 201);
    let (_, exported, _) = run_cli(&["kv", "export", "--address", &store.address.to_string()]).await;
    assert_eq!(import(&store, &exported).await.1, "imported 1 key\n");
}

#[tokio::test]
async fn bad_import_changes_nothing_and_names_line() {
    let store = TestStore::start();
    for line in [
        r#"{"key":"b","val"#,
        r#"{"key":"b"}"#,
        r#"{"key":"","value":""}"#,
        r#"{"database":16,"key":"YQ==","value":""}"#,
        r#"{"database":1,"key":"not base64","value":""}"#,
        r#"{"key":"b","value":"not base64"}"#,
        r#"{"key":"b","value":"","tll":1}"#,
        r#"{"key":"b","value":"","ttl":0}"#,
        r#"{"key":"b","value":"","ttl":18446744073709551615}"#,
        &format!(r#"{{"key":"{}","value":""}}"#, "b".repeat(1025)),
        &format!(r#"{{"key":"b","value":"{}"}}"#, "AAAA".repeat(gossip::MAX_VALUE_LEN / 3 + 1)),
    ] {
        let (code, _, error) = import(&store, &[r#"{"key":"a","value":""}"#, "", line].join("\r\n")).await;
        assert!(code == Some(1) && error.contains("nothing was imported: line 3: "), "{error}");
    }
    assert_eq!(store.request("GET /status", "", "").await.json()["keys"], 0);
}
