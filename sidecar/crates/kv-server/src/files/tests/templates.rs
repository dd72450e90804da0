//! Tests of template defaults and quiet periods.

use std::{fs, time::Duration};

use serde_json::json;
use tokio::time::sleep;

use super::harness::Harness;

#[tokio::test(start_paused = true)]
async fn default_replaces_only_missing_source() {
    let mut test = Harness::new();
    let file = test.path("source");
    let values =
        json!([{"name": "a", "key": "/a", "default": "1"}, {"name": "b", "file": file, "default": ""}]);
    test.apply(json!([{"path": "out", "template": {"text": "{{ a }}/{{ b }}", "values": values}}]));
    test.wait_for_content("out", "1/").await;
    test.store.set("/a", "2");
    test.wait_for_content("out", "2/").await;
    test.store.delete("/a");
    test.wait_for_content("out", "1/").await;
    fs::create_dir(&file).unwrap();
    test.wait_for_problem("file out was not updated: failed to read").await;
}

/// Starts a template of the keys `/a` and `/b` with a quiet period of 10 s.
async fn start_with_quiet_period() -> Harness {
    let mut test = Harness::new();
    test.store.set("/a", "0");
    test.store.set("/b", "0");
    let values = json!([{"name": "a", "key": "/a"}, {"name": "b", "key": "/b"}]);
    let template = json!({"text": "{{ a }}{{ b }}", "values": values, "quietPeriod": "10s"});
    test.apply(json!([{"path": "out", "template": template}]));
    test.files.wait_until_present().await;
    assert_eq!(fs::read(test.path("out")).unwrap(), b"00", "the first version should not be delayed");
    test
}

#[tokio::test(start_paused = true)]
async fn quiet_period_combines_changes() {
    let test = start_with_quiet_period().await;
    for key in ["/a", "/b"] {
        test.store.set(key, "1");
        sleep(Duration::from_secs(9)).await;
        assert_eq!(fs::read(test.path("out")).unwrap(), b"00");
    }
    sleep(Duration::from_secs(2)).await;
    assert_eq!(fs::read(test.path("out")).unwrap(), b"11");
}

#[tokio::test(start_paused = true)]
async fn constant_changes_do_not_block_updates() {
    let test = start_with_quiet_period().await;
    for value in ["1", "2", "3", "4", "5"] {
        test.store.set("/a", value);
        sleep(Duration::from_secs(9)).await;
    }
    assert_eq!(fs::read(test.path("out")).unwrap(), b"50");
}
