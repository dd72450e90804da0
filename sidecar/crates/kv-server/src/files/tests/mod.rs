//! Tests of managed files, using an in-memory store and paused time.

mod directories;
mod harness;
mod templates;

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    time::Duration,
};

use serde_json::json;
use tokio::time::Instant;

use self::harness::{Harness, inode, wait_until};

#[tokio::test(start_paused = true)]
async fn syncs_key_and_keeps_last_valid_version() {
    let mut test = Harness::new();
    test.apply(json!([{"key": "/a", "path": "a.json", "check": "Json"}]));
    test.wait_for_problem("file a.json is missing: the store has no key /a").await;
    test.store.set("/a", "{}");
    test.wait_for_content("a.json", "{}").await;
    test.store.set("/a", "{\"b\": 1}\r\n");
    test.wait_for_content("a.json", "{\"b\": 1}\r\n").await;
    test.store.set("/a", "{\"b\":");
    test.wait_for_problem("file a.json was not updated: new content rejected: invalid JSON").await;
    assert_eq!(fs::read(test.path("a.json")).unwrap(), b"{\"b\": 1}\r\n");
    let metrics = test.metrics();
    for line in ["sidecar_file_current{file=\"a.json\"} 0", "sidecar_file_refused_total{file=\"a.json\"} 1"] {
        assert!(metrics.lines().any(|actual| actual == line), "{line} in\n{metrics}");
    }

    test.store.set("/a", None);
    test.wait_for_problem("was not updated: the store has no key /a").await;
    assert_eq!(fs::read(test.path("a.json")).unwrap(), b"{\"b\": 1}\r\n");
    test.store.set("/a", "[]");
    test.wait_for_content("a.json", "[]").await;
    let metrics = test.metrics();
    for line in ["sidecar_file_current{file=\"a.json\"} 1", "sidecar_file_missing{file=\"a.json\"} 0"] {
        assert!(metrics.lines().any(|actual| actual == line), "{line} in\n{metrics}");
    }
    assert!(metrics.contains("sidecar_file_last_change_timestamp_seconds{file=\"a.json\"} 1"), "{metrics}");
}

#[tokio::test(start_paused = true)]
async fn startup_waits_for_files_until_timeout() {
    let mut test = Harness::new();
    test.store.set("/a", "1");
    test.apply(json!([{"key": "/a", "path": "a"}, {"key": "/b", "path": "b"}]));
    let start = Instant::now();
    test.files.wait_until_present().await;
    assert_eq!(start.elapsed().as_secs(), 5);
    let problems = test.problems();
    assert!(problems.starts_with("file b is missing") && problems.lines().count() == 1, "{problems}");
    test.files.wait_until_present().await;
    assert_eq!(start.elapsed().as_secs(), 5, "the timeout counts from the first configuration");

    let mut test = Harness::new();
    test.apply(json!([{"key": "/a", "path": "a"}]));
    let start = Instant::now();
    test.store.set("/a", "1");
    test.files.wait_until_present().await;
    assert!(start.elapsed() < Duration::from_secs(1));
    assert_eq!(test.problems(), "");
}

#[tokio::test(start_paused = true)]
async fn adds_and_removes_only_configured_files() {
    let mut test = Harness::new();
    for (key, value) in [("/a", "1"), ("/b", "2"), ("/c", "3")] {
        test.store.set(key, value);
    }
    let unmanaged = test.path("foreign");
    fs::write(&unmanaged, "").unwrap();
    let a = json!({"key": "/a", "path": "a"});
    let b = json!({"key": "/b", "path": "d/b"});
    test.apply(json!([a, b]));
    test.wait_for_content("a", "1").await;
    test.wait_for_content("d/b", "2").await;
    let before = inode(&test.path("a"));

    test.apply(json!([a, {"key": "/c", "path": "d"}]));
    test.wait_for_content("d", "3").await;
    assert_eq!(inode(&test.path("a")), before);
    // Change the mode of one file and the key of the other.
    test.apply(json!([{"key": "/a", "path": "a", "mode": "0600"}, {"key": "/a", "path": "d"}]));
    test.wait_for_content("d", "1").await;
    wait_until("the mode to change", || fs::metadata(test.path("a")).unwrap().mode() & 0o777 == 0o600).await;
    // The last valid version is kept while the new source has no content.
    test.apply(json!([{"key": "/none", "path": "d"}]));
    test.wait_for_problem("file d was not updated").await;
    wait_until("a to be removed", || !test.path("a").exists()).await;

    // An item that was dropped while the sidecar was down is removed after the restart.
    let mut test = test.restart(true).await;
    assert!(test.path("d").exists());
    test.apply(json!([b]));
    test.wait_for_content("d/b", "2").await;
    test.files.apply(None, None);
    wait_until("d to be removed", || !test.path("d").exists()).await;
    assert!(unmanaged.exists());
}

#[tokio::test(start_paused = true)]
async fn restart_reuses_existing_file() {
    let mut test = Harness::new();
    test.store.set("/a", "1");
    let item = json!([{"key": "/a", "path": "a"}]);
    test.apply(item.clone());
    test.wait_for_content("a", "1").await;
    let before = inode(&test.path("a"));
    // A temporary file left by an old crash.
    let leftover = test.path("..new-a-0123456789abcdef");
    fs::write(&leftover, "half").unwrap();
    fs::File::options().write(true).open(&leftover).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();

    let mut test = test.restart(true).await;
    test.apply(item.clone());
    test.wait_for_content("a", "1").await;
    assert_eq!(inode(&test.path("a")), before);
    wait_until("the temporary file to be removed", || !leftover.exists()).await;

    test.store.set("/a", None);
    let mut test = test.restart(true).await;
    test.apply(item);
    let start = Instant::now();
    test.files.wait_until_present().await;
    assert!(start.elapsed() < Duration::from_secs(1), "the file exists, even though its key does not");
    test.wait_for_problem("file a was not updated").await;
}

#[tokio::test(start_paused = true)]
async fn reverts_external_modifications() {
    let mut test = Harness::new();
    test.store.set("/a", "1");
    test.apply(json!([{"key": "/a", "path": "d/a"}]));
    test.wait_for_content("d/a", "1").await;
    fs::write(test.path("d/a"), "by hand").unwrap();
    test.wait_for_content("d/a", "1").await;
    fs::remove_dir_all(test.path("d")).unwrap();
    test.wait_for_content("d/a", "1").await;
    let before = inode(&test.path("d/a"));
    fs::File::options()
        .write(true)
        .open(test.path("d/a"))
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(inode(&test.path("d/a")), before, "unchanged content should not be rewritten");

    test.store.set("/a", None);
    test.wait_for_problem("was not updated: the store has no key /a").await;
    fs::remove_file(test.path("d/a")).unwrap();
    wait_until("the last valid version", || fs::read(test.path("d/a")).is_ok_and(|content| content == b"1"))
        .await;
    test.wait_for_problem("was not updated: the store has no key /a").await;

    let mut test = test.restart(true).await;
    test.apply(json!([{"key": "/a", "path": "d/a"}]));
    test.wait_for_problem("was not updated: the store has no key /a").await;
    fs::remove_file(test.path("d/a")).unwrap();
    test.wait_for_problem("file d/a is missing").await;
    assert!(test.metrics().contains("sidecar_file_missing{file=\"d/a\"} 1"));
}

#[tokio::test(start_paused = true)]
async fn backoff_on_repeated_external_modification() {
    let mut test = Harness::new();
    test.store.set("/a", "1");
    test.apply(json!([{"key": "/a", "path": "a"}]));
    test.wait_for_content("a", "1").await;
    let edit = async || {
        fs::write(test.path("a"), "by hand").unwrap();
        let edit = Instant::now();
        test.wait_for_content("a", "1").await;
        edit.elapsed().as_secs()
    };
    assert!(edit().await <= 1);
    fs::write(test.path("a"), "by hand").unwrap();
    test.wait_for_problem("repeatedly modified externally; restoring in").await;
    assert!(test.metrics().contains("sidecar_file_current{file=\"a\"} 0"));
    test.wait_for_content("a", "1").await;
    assert!((10..=20).contains(&edit().await));
    // The backoff resets once the file has been left alone.
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(edit().await <= 1);
}

#[tokio::test(start_paused = true)]
async fn retry_failed_check_command() {
    let mut test = Harness::new();
    let other = test.path("other");
    let command = ["sh", "-c", "test -e \"$0\" && grep -q good \"$1\"", other.to_str().unwrap(), "{}"];
    let item = json!([{"key": "/a", "path": "a.conf", "command": command}]);
    test.store.set("/a", "good");
    test.apply(item.clone());
    test.wait_for_problem("file a.conf is missing: new content rejected: check command \"sh\"").await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let metrics = test.metrics();
    assert!(
        metrics.contains("sidecar_file_refused_total{file=\"a.conf\"} 1\n"),
        "a version should be counted once: {metrics}"
    );
    fs::write(&other, "").unwrap();
    test.wait_for_content("a.conf", "good").await;
    test.store.set("/a", "bad");
    test.wait_for_problem("was not updated").await;
    assert_eq!(fs::read(test.path("a.conf")).unwrap(), b"good");

    let mut test = test.restart(false).await;
    test.apply(item);
    test.wait_for_problem("check commands only run outside of Kubernetes").await;
    assert_eq!(fs::read(test.path("a.conf")).unwrap(), b"good");
}

#[tokio::test(start_paused = true)]
async fn caps_number_of_reported_problems() {
    let mut test = Harness::new();
    let items = |count: usize| (0..count).map(|number| json!({"key": "/a", "path": number.to_string()}));
    test.apply(items(1000).collect());
    test.wait_for_problem("\nmore files are not current").await;
    assert_eq!(test.problems().lines().count(), 51);
    test.apply(items(50).collect());
    wait_until("50 problems", || test.problems().lines().count() == 50).await;
}

#[tokio::test(start_paused = true)]
async fn retry_write_to_missing_directory() {
    let mut test = Harness::new();
    fs::remove_dir(test.path("")).unwrap();
    test.store.set("/a", "1");
    test.apply(json!([{"key": "/a", "path": "a"}]));
    test.wait_for_problem("file a is missing: failed to write file (No such file").await;
    fs::create_dir(test.path("")).unwrap();
    test.wait_for_content("a", "1").await;
}

#[tokio::test(start_paused = true)]
async fn copy_is_never_more_readable_than_its_source() {
    let mut test = Harness::new();
    let sources = tempfile::tempdir().unwrap();
    let source = |name: &str, mode| {
        let path = sources.path().join(name);
        fs::write(&path, "1").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path
    };
    let private = source("private", 0o600);
    let public = source("public", 0o444);
    let values = json!([{"name": "a", "file": public}, {"name": "b", "file": private}]);
    fs::write(test.path("existing"), "1").unwrap();
    test.apply(json!([
        {"file": private, "path": "private"},
        {"file": private, "path": "existing"},
        {"file": private, "path": "written", "mode": "0644"},
        {"file": source("group", 0o640), "path": "group"},
        {"file": source("later", 0o644), "path": "later"},
        {"file": public, "path": "public"},
        {"template": {"text": "{{ a }}{{ b }}", "values": values}, "path": "rendered"},
    ]));
    let wait_for_mode = async |name: &str, mode| {
        let has_mode = || fs::metadata(test.path(name)).is_ok_and(|file| file.mode() & 0o777 == mode);
        wait_until(&format!("{name} to have mode {mode:o}"), has_mode).await;
    };
    for name in ["private", "existing", "rendered"] {
        wait_for_mode(name, 0o600).await;
    }
    for name in ["written", "public", "later"] {
        wait_for_mode(name, 0o644).await;
    }
    wait_for_mode("group", 0o640).await;
    fs::set_permissions(sources.path().join("later"), fs::Permissions::from_mode(0o600)).unwrap();
    wait_for_mode("later", 0o600).await;
}
