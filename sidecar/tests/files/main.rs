//! Tests configuration files from the application's side, as written by a running sidecar or by `conf`.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod conf;
mod lost_keys;
mod store;
mod templates;

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener},
    path::Path,
    sync::mpsc,
    thread,
    time::{Duration, SystemTime},
};

use serde_json::{Value, json};
use testkit::{
    Process, Sidecar, free_port, get,
    program::{run, sidecar_path},
    retry,
};

/// Atomically writes a file with an old modification time, so that the sidecar treats it as stable.
fn write_backdated(path: &Path, content: &str) {
    let temporary = path.with_extension("new");
    fs::write(&temporary, content).unwrap();
    let mtime = SystemTime::now() - Duration::from_secs(60);
    fs::File::options().write(true).open(&temporary).unwrap().set_modified(mtime).unwrap();
    fs::rename(temporary, path).unwrap();
}

fn files_config(directory: &Path, start_timeout: &str, items: Value) -> String {
    json!({"files": {"directory": directory, "startTimeout": start_timeout, "items": items}}).to_string()
}

fn get_readiness(sidecar: &Sidecar) -> Option<(u16, String)> {
    get(sidecar.admin_address, "/ready")
}

#[test]
fn readiness_lists_missing_files_until_start_timeout() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("source");
    let target = temp_dir.path().join("target");
    let items = json!([{"file": source, "path": "target"}]);
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&files_config(temp_dir.path(), "9m", items.clone()));
    retry("the missing file", || {
        get_readiness(&sidecar)
            .filter(|(status, body)| *status == 503 && body.contains("file target is missing: "))
    });
    write_backdated(&source, "1");
    retry("ready", || get_readiness(&sidecar).filter(|response| *response == (200, "ready\n".to_owned())));
    assert_eq!(fs::read(&target).unwrap(), b"1");

    // Stop the sidecar, or it would restore the file that is removed below.
    drop(sidecar);
    let sidecar = Sidecar::start(&[]);
    fs::remove_file(&source).unwrap();
    fs::remove_file(&target).unwrap();
    sidecar.write_config(&files_config(temp_dir.path(), "0s", items));
    let (_, body) =
        retry("readiness without the file", || get_readiness(&sidecar).filter(|(status, _)| *status == 200));
    assert!(body.starts_with("ready\nfile target is missing: "), "{body}");
    let (_, metrics) = get(sidecar.admin_address, "/metrics").unwrap();
    assert!(metrics.contains("\nsidecar_file_missing{file=\"target\"} 1\n"), "{metrics}");
    sidecar.write_config(&files_config(temp_dir.path(), "0s", json!([])));
    retry("the warning to clear", || get_readiness(&sidecar).filter(|(_, body)| body == "ready\n"));
}

/// The previous run may have exited before it sent the notification.
#[test]
fn restart_notifies_application_again() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("source");
    let application = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/reload", application.local_addr().unwrap());
    let (sender, notifications) = mpsc::channel();
    thread::spawn(move || {
        for stream in application.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut line = String::new();
            stream.read_line(&mut line).unwrap();
            stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            sender.send(line).unwrap();
        }
    });
    write_backdated(&source, "1");
    for _ in 0..2 {
        let mut sidecar = Sidecar::start(&[]);
        let items = json!([{"file": source, "path": "target", "reload": {"url": url}}]);
        sidecar.write_config(&files_config(temp_dir.path(), "9m", items));
        let request_line = notifications.recv_timeout(testkit::STEP_TIMEOUT).unwrap();
        assert!(request_line.starts_with("POST /reload "), "{request_line}");
        assert_eq!(sidecar.terminate(), Some(0));
    }
}

#[test]
fn cluster_config_cannot_run_commands() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path_to = |name: &str| temp_dir.path().join(name);
    write_backdated(&path_to("source"), "1");
    let items = json!([{"file": path_to("source"), "path": "target", "command": ["touch", path_to("ran")]}]);
    fs::write(path_to("sidecar.yaml"), files_config(temp_dir.path(), "0s", items)).unwrap();
    let admin = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let _sidecar = Process::start("KILL", &path_to("log"), |command| {
        // Make sure that no cluster is reachable.
        let command = command.env("KUBECONFIG", "/nowhere").env("HOME", "/nowhere").arg(sidecar_path());
        let command = command.args(["run", "--config-map", "a", "--namespace", "a", "--config"]);
        command.arg(path_to("sidecar.yaml")).args(["--admin-address", &admin.to_string()])
    })
    .unwrap();
    let expected = "check commands only run outside of Kubernetes";
    retry(expected, || get(admin, "/ready").filter(|(_, body)| body.contains(expected)));
    assert!(!path_to("ran").exists() && !path_to("target").exists());
}

#[test]
fn crash_before_rename_keeps_old_file() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("source");
    let crash = temp_dir.path().join("crash");
    let directory = temp_dir.path().join("files");
    fs::create_dir(&directory).unwrap();
    let target = directory.join("target");
    let temp_paths = || {
        let names = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        names.filter(|path| *path != target).collect::<Vec<_>>()
    };
    // The check command runs after the new content is written and before it is renamed into place.
    let script = format!("if test -e {}; then kill -9 $PPID; fi", crash.display());
    let items = json!([{"file": source, "path": "target", "command": ["sh", "-c", script]}]);
    let text = files_config(&directory, "30s", items);
    write_backdated(&source, "old");
    let mut sidecar = Sidecar::start(&[]);
    sidecar.write_config(&text);
    sidecar.wait_ready();
    assert_eq!((fs::read(&target).unwrap(), temp_paths()), (b"old".to_vec(), vec![]));

    fs::write(&crash, "").unwrap();
    write_backdated(&source, "new");
    assert_eq!(sidecar.wait(), None, "should be killed by a signal");
    assert_eq!(fs::read(&target).unwrap(), b"old");
    let leftovers = temp_paths();
    assert_eq!(
        leftovers.iter().map(|path| fs::read(path.join("target")).unwrap()).collect::<Vec<_>>(),
        [b"new"]
    );

    fs::remove_file(&crash).unwrap();
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&text);
    retry("the new file", || (fs::read(&target).unwrap() == b"new").then_some(()));
}

#[test]
fn file_tracks_kv_key() {
    let temp_dir = tempfile::tempdir().unwrap();
    let path_to = |name: &str| temp_dir.path().join(name);
    let port = free_port();
    let item = json!({"key": "/services/order", "path": "order.json", "check": "Json"});
    let files = json!({"directory": temp_dir.path(), "startTimeout": "0s", "items": [item]});
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&json!({"kv": {"port": port}, "files": files}).to_string());
    let missing = "file order.json is missing: the store has no key /services/order";
    retry("the missing key", || {
        get_readiness(&sidecar).filter(|(status, body)| *status == 200 && body.contains(missing))
    });

    let address = format!("127.0.0.1:{port}");
    let conf = |arguments: &[&str]| run(&[&["conf"], arguments, &["--address", &address]].concat());
    let put = |content: &str| {
        fs::write(path_to("in"), content).unwrap();
        conf(&["put", "-i", path_to("in").to_str().unwrap(), "/services/order"]).0
    };
    let wait_for_content = |content: &str| {
        retry(content, || {
            fs::read(path_to("order.json")).is_ok_and(|actual| actual == content.as_bytes()).then_some(())
        });
    };
    assert_eq!(put("{\"a\": 1}"), Some(0));
    wait_for_content("{\"a\": 1}");
    assert_eq!(put("{\"a\":"), Some(0));
    retry("the validation error", || {
        get_readiness(&sidecar).filter(|(_, body)| body.contains("was not updated: new content rejected"))
    });
    wait_for_content("{\"a\": 1}");
    assert_eq!(put("{}"), Some(0));
    wait_for_content("{}");
    retry("the file to be up to date", || get_readiness(&sidecar).filter(|(_, body)| body == "ready\n"));
    assert_eq!(conf(&["get", "/services/order"]), (Some(0), "{}".to_owned(), String::new()));
    assert_eq!(conf(&["get", "/none"]).0, Some(3));
}

#[test]
fn removes_file_deleted_while_stopped() {
    let temp_dir = tempfile::tempdir().unwrap();
    let file = |name: &str| temp_dir.path().join("up.d").join(name);
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let kv = json!({"port": port, "snapshot": {"directory": temp_dir.path().join("snapshots")}});
    let files = json!({"directory": temp_dir.path(), "startTimeout": "0s", "items": [{"key": "/up/", "path": "up.d/"}]});
    let start = |config: Value| {
        let sidecar = Sidecar::start(&[]);
        sidecar.write_config(&config.to_string());
        sidecar.wait_ready();
        sidecar
    };
    let conf = |arguments: &[&str]| run(&[&["conf"], arguments, &["--address", &address]].concat()).0;

    let mut sidecar = start(json!({"kv": kv, "files": files}));
    for name in ["kept", "10.0.0.1:80"] {
        assert_eq!(conf(&["put", "-i", "/dev/null", &format!("/up/{name}")]), Some(0));
        retry(name, || file(name).exists().then_some(()));
    }
    assert_eq!(sidecar.terminate(), Some(0));

    let sidecar = start(json!({"kv": kv}));
    assert_eq!(conf(&["delete", "/up/10.0.0.1:80"]), Some(0));
    retry("the journal", || {
        let mut entries = fs::read_dir(temp_dir.path().join("snapshots")).unwrap().flatten();
        entries.find(|entry| {
            entry.file_name().to_string_lossy().starts_with("kv.journal.")
                && entry.metadata().unwrap().len() > 0
        })
    });
    drop(sidecar);

    let _sidecar = start(json!({"kv": kv, "files": files}));
    retry("the removal", || (!file("10.0.0.1:80").exists()).then_some(()));
    assert!(file("kept").exists());
}

#[test]
fn key_name_cannot_forge_log_line() {
    let temp_dir = tempfile::tempdir().unwrap();
    let port = free_port();
    let items = json!([{"key": "/up/", "path": "up.d/"}]);
    let files = json!({"directory": temp_dir.path(), "startTimeout": "0s", "items": items});
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&json!({"kv": {"port": port}, "files": files}).to_string());
    sidecar.wait_ready();
    let address = format!("127.0.0.1:{port}");
    assert_eq!(run(&["conf", "put", "-i", "/dev/null", "/up/a\nforged", "--address", &address]).0, Some(0));
    let log = retry("the log line", || Some(sidecar.log()).filter(|log| log.contains("forged")));
    assert!(log.contains(r#"file="up.d/a\nforged""#), "{log}");
}

#[test]
fn broken_template_affects_only_its_file() {
    let temp_dir = tempfile::tempdir().unwrap();
    let source = temp_dir.path().join("source");
    write_backdated(&source, "1");
    let values = json!([{"name": "v", "file": source}]);
    let item = |path: &str, text: &str| json!({"path": path, "template": {"text": text, "values": values}});
    let deep = format!("{{{{ {}1 }}}}", "-".repeat(30_000));
    let items =
        [item("good", "{{ v }}"), item("typo", "{{ w }}"), item("syntax", "{{ v }"), item("deep", &deep)];
    let text = files_config(temp_dir.path(), "0s", json!(items));
    let sidecar = Sidecar::start(&[]);
    sidecar.write_config(&text);
    for expected in [
        "typo is missing: failed to render template",
        "syntax is missing: failed to render template",
        "deep is missing: template nests",
    ] {
        retry(expected, || {
            get_readiness(&sidecar).filter(|(status, body)| *status == 200 && body.contains(expected))
        });
    }
    retry("the valid file", || fs::read(temp_dir.path().join("good")).ok());
    retry("the warning", || sidecar.log().contains("w is undefined").then_some(()));

    let path = temp_dir.path().join("config.yaml");
    write_backdated(&path, &text);
    assert_eq!(run(&["check", "--config", path.to_str().unwrap()]).0, Some(1));
}
