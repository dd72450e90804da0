//! Configuration files as an application meets them: written by a sidecar that runs, or by `conf`.

#![allow(clippy::expect_used, clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

mod conf;
mod store;
#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../process/support.rs"]
mod support;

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
use support::{PROGRAM, Process, Sidecar, free_port, get, retry, run};

/// Writes a file that has rested for a while.
fn settle(path: &Path, content: &str) {
    let temporary = path.with_extension("new");
    fs::write(&temporary, content).unwrap();
    let before = SystemTime::now() - Duration::from_secs(60);
    fs::File::options().write(true).open(&temporary).unwrap().set_modified(before).unwrap();
    fs::rename(temporary, path).unwrap();
}

fn config(directory: &Path, start_timeout: &str, items: Value) -> String {
    json!({"files": {"directory": directory, "startTimeout": start_timeout, "items": items}}).to_string()
}

fn ready(sidecar: &Sidecar) -> Option<(u16, String)> {
    get(sidecar.admin, "/ready")
}

#[test]
fn ready_says_which_files_are_missing_and_the_start_does_not_wait_for_ever() {
    let place = tempfile::tempdir().unwrap();
    let (source, target) = (place.path().join("source"), place.path().join("target"));
    let items = json!([{"file": source, "path": "target"}]);
    let sidecar = Sidecar::start(&[]);
    sidecar.write(&config(place.path(), "9m", items.clone()));
    retry("the missing file", || {
        ready(&sidecar).filter(|(status, body)| *status == 503 && body.contains("file target is missing: "))
    });
    settle(&source, "1");
    retry("ready", || ready(&sidecar).filter(|found| *found == (200, "ready\n".to_owned())));
    assert_eq!(fs::read(&target).unwrap(), b"1");

    // It would put back the file that is removed below.
    drop(sidecar);
    let sidecar = Sidecar::start(&[]);
    fs::remove_file(&source).unwrap();
    fs::remove_file(&target).unwrap();
    sidecar.write(&config(place.path(), "0s", items));
    let (_, body) = retry("ready without it", || ready(&sidecar).filter(|(status, _)| *status == 200));
    assert!(body.starts_with("ready\nfile target is missing: "), "{body}");
    let (_, metrics) = get(sidecar.admin, "/metrics").unwrap();
    assert!(metrics.contains("\nsidecar_file_missing{file=\"target\"} 1\n"), "{metrics}");
    sidecar.write(&config(place.path(), "0s", json!([])));
    retry("the end of the remark", || ready(&sidecar).filter(|(_, body)| body == "ready\n"));
}

#[test]
fn an_application_is_notified_after_a_restart_too_since_the_last_run_may_have_ended_before_that() {
    let place = tempfile::tempdir().unwrap();
    let source = place.path().join("source");
    let application = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/reload", application.local_addr().unwrap());
    let (sender, notices) = mpsc::channel();
    thread::spawn(move || {
        for stream in application.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let mut line = String::new();
            stream.read_line(&mut line).unwrap();
            stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            sender.send(line).unwrap();
        }
    });
    settle(&source, "1");
    for _ in 0..2 {
        let mut sidecar = Sidecar::start(&[]);
        let items = json!([{"file": source, "path": "target", "reload": {"url": url}}]);
        sidecar.write(&config(place.path(), "9m", items));
        let notice = notices.recv_timeout(e2e::DEADLINE).unwrap();
        assert!(notice.starts_with("POST /reload "), "{notice}");
        assert_eq!(sidecar.terminate(), Some(0));
    }
}

#[test]
fn no_configuration_from_the_cluster_runs_commands() {
    let place = tempfile::tempdir().unwrap();
    let at = |name: &str| place.path().join(name);
    settle(&at("source"), "1");
    let items = json!([{"file": at("source"), "path": "target", "command": ["touch", at("ran")]}]);
    fs::write(at("sidecar.yaml"), config(place.path(), "0s", items)).unwrap();
    let admin = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let _sidecar = Process::start("KILL", &at("log"), |command| {
        // There is no cluster to be asked.
        let command = command.env("KUBECONFIG", "/nowhere").env("HOME", "/nowhere").arg(PROGRAM);
        let command = command.args(["run", "--config-map", "a", "--namespace", "a", "--config"]);
        command.arg(at("sidecar.yaml")).args(["--admin-address", &admin.to_string()])
    })
    .unwrap();
    let refused = "check commands only run outside of Kubernetes";
    retry(refused, || get(admin, "/ready").filter(|(_, body)| body.contains(refused)));
    assert!(!at("ran").exists() && !at("target").exists());
}

#[test]
fn a_crash_between_write_and_rename_leaves_the_old_file() {
    let place = tempfile::tempdir().unwrap();
    let (source, crash) = (place.path().join("source"), place.path().join("crash"));
    let directory = place.path().join("files");
    fs::create_dir(&directory).unwrap();
    let target = directory.join("target");
    let unfinished = || {
        let names = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
        names.filter(|path| *path != target).collect::<Vec<_>>()
    };
    // The new content is there when the check runs, and not in its place.
    let script = format!("if test -e {}; then kill -9 $PPID; fi", crash.display());
    let items = json!([{"file": source, "path": "target", "command": ["sh", "-c", script]}]);
    let text = config(&directory, "30s", items);
    settle(&source, "old");
    let mut sidecar = Sidecar::start(&[]);
    sidecar.write(&text);
    sidecar.wait_ready();
    assert_eq!((fs::read(&target).unwrap(), unfinished()), (b"old".to_vec(), vec![]));

    fs::write(&crash, "").unwrap();
    settle(&source, "new");
    assert_eq!(sidecar.wait(), None, "ended by a signal");
    assert_eq!(fs::read(&target).unwrap(), b"old");
    let left = unfinished();
    assert_eq!(left.iter().map(|path| fs::read(path.join("target")).unwrap()).collect::<Vec<_>>(), [b"new"]);

    fs::remove_file(&crash).unwrap();
    let sidecar = Sidecar::start(&[]);
    sidecar.write(&text);
    retry("the new file", || (fs::read(&target).unwrap() == b"new").then_some(()));
}

#[test]
fn a_key_of_the_store_becomes_a_file_that_follows_it() {
    let place = tempfile::tempdir().unwrap();
    let at = |name: &str| place.path().join(name);
    let port = free_port();
    let item = json!({"key": "/services/order", "path": "order.json", "check": "Json"});
    let files = json!({"directory": place.path(), "startTimeout": "0s", "items": [item]});
    let sidecar = Sidecar::start(&[]);
    sidecar.write(&json!({"kv": {"port": port}, "files": files}).to_string());
    let missing = "file order.json is missing: the store has no key /services/order";
    retry("the missing key", || {
        ready(&sidecar).filter(|(status, body)| *status == 200 && body.contains(missing))
    });

    let address = format!("127.0.0.1:{port}");
    let conf = |arguments: &[&str]| run(&[&["conf"], arguments, &["--address", &address]].concat());
    let put = |content: &str| {
        fs::write(at("in"), content).unwrap();
        conf(&["put", "-i", at("in").to_str().unwrap(), "/services/order"]).0
    };
    let holds = |content: &str| {
        retry(content, || {
            fs::read(at("order.json")).is_ok_and(|found| found == content.as_bytes()).then_some(())
        });
    };
    assert_eq!(put("{\"a\": 1}"), Some(0));
    holds("{\"a\": 1}");
    assert_eq!(put("{\"a\":"), Some(0));
    retry("the refusal", || {
        ready(&sidecar).filter(|(_, body)| body.contains("kept as it was: the new content is refused"))
    });
    holds("{\"a\": 1}");
    assert_eq!(put("{}"), Some(0));
    holds("{}");
    retry("current again", || ready(&sidecar).filter(|(_, body)| body == "ready\n"));
    assert_eq!(conf(&["get", "/services/order"]), (Some(0), "{}".to_owned(), String::new()));
    assert_eq!(conf(&["get", "/none"]).0, Some(3));
}

#[test]
fn removes_file_deleted_while_stopped() {
    let place = tempfile::tempdir().unwrap();
    let file = |name: &str| place.path().join("up.d").join(name);
    let port = free_port();
    let address = format!("127.0.0.1:{port}");
    let kv = json!({"port": port, "snapshot": {"directory": place.path().join("snapshots")}});
    let files =
        json!({"directory": place.path(), "startTimeout": "0s", "items": [{"key": "/up/", "path": "up.d/"}]});
    let start = |config: Value| {
        let sidecar = Sidecar::start(&[]);
        sidecar.write(&config.to_string());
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
        let mut entries = fs::read_dir(place.path().join("snapshots")).unwrap().flatten();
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
    let place = tempfile::tempdir().unwrap();
    let port = free_port();
    let items = json!([{"key": "/up/", "path": "up.d/"}]);
    let files = json!({"directory": place.path(), "startTimeout": "0s", "items": items});
    let sidecar = Sidecar::start(&[]);
    sidecar.write(&json!({"kv": {"port": port}, "files": files}).to_string());
    sidecar.wait_ready();
    let address = format!("127.0.0.1:{port}");
    assert_eq!(run(&["conf", "put", "-i", "/dev/null", "/up/a\nforged", "--address", &address]).0, Some(0));
    let log = retry("the log line", || Some(sidecar.log()).filter(|log| log.contains("forged")));
    assert!(log.contains(r#"file="up.d/a\nforged""#), "{log}");
}

#[test]
fn broken_template_affects_only_its_file() {
    let place = tempfile::tempdir().unwrap();
    let source = place.path().join("source");
    settle(&source, "1");
    let values = json!([{"name": "v", "file": source}]);
    let item = |path: &str, text: &str| json!({"path": path, "template": {"text": text, "values": values}});
    let deep = format!("{{{{ {}1 }}}}", "-".repeat(30_000));
    let items =
        [item("good", "{{ v }}"), item("typo", "{{ w }}"), item("syntax", "{{ v }"), item("deep", &deep)];
    let text = config(place.path(), "0s", json!(items));
    let sidecar = Sidecar::start(&[]);
    sidecar.write(&text);
    for expected in [
        "typo is missing: its template fails",
        "syntax is missing: its template fails",
        "deep is missing: its template nests",
    ] {
        retry(expected, || {
            ready(&sidecar).filter(|(status, body)| *status == 200 && body.contains(expected))
        });
    }
    retry("the good file", || fs::read(place.path().join("good")).ok());
    retry("the warning", || sidecar.log().contains("w is undefined").then_some(()));

    let path = place.path().join("config.yaml");
    settle(&path, &text);
    assert_eq!(run(&["check", "--config", path.to_str().unwrap()]).0, Some(1));
}
