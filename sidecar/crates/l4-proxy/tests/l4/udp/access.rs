//! Tests that every session produces one access log line when it ends.

use serde_json::{Value, json};

use super::support::{UdpBackend, UdpSidecar};
use crate::support::{wait_until, with_step_timeout};

#[tokio::test]
async fn access_log_records_expired_session() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::with_config(json!({"accessLog": {}}), &[backend.address]);
    let client = sidecar.new_client().await;
    assert_eq!(client.exchange("four").await, "a four");
    sidecar.update(json!({"sessionTimeout": "100ms", "accessLog": {}}));
    let line = &sidecar.output.wait_for_json_lines(1).await[0];
    for (field, expected) in [
        ("listener", json!("test")),
        ("client", json!(client.0.local_addr().unwrap().to_string())),
        ("host", Value::Null),
        ("receivedBytes", json!(4)),
        ("sentBytes", json!(6)),
        ("connectSeconds", Value::Null),
        ("site", json!("all")),
        ("backend", json!(backend.address.to_string())),
        ("tries", json!(1)),
        ("cause", Value::Null),
        ("kind", json!("Session")),
    ] {
        assert_eq!(line[field], expected, "{field}");
    }
    assert!(line["durationSeconds"].as_f64().unwrap() >= 0.1, "{line}");
}

#[tokio::test]
async fn access_log_records_session_end_cause() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::with_config(
        json!({"maxSessions": 1, "accessLog": {"errorsOnly": true}}),
        &[backend.address],
    );
    let first = sidecar.new_client().await;
    let second = sidecar.new_client().await;
    first.exchange("one").await;
    second.exchange("two").await;
    wait_until("the session is evicted", || sidecar.listener.session_count() == 1).await;
    let line = &sidecar.output.wait_for_json_lines(1).await[0];
    assert_eq!(line["cause"], "Evicted");
    assert_eq!(line["client"], json!(first.0.local_addr().unwrap().to_string()));

    sidecar.set_backends(&[]);
    // The worker thread sees the update slightly later.
    with_step_timeout("the session to end", async {
        while sidecar.listener.session_count() > 0 {
            second.send("three").await;
            tokio::task::yield_now().await;
        }
    })
    .await;
    let line = &sidecar.output.wait_for_json_lines(2).await[1];
    assert_eq!(
        (&line["cause"], &line["backend"]),
        (&json!("NoBackend"), &json!(backend.address.to_string()))
    );
}

#[tokio::test]
async fn session_logs_one_line_across_backends() {
    let one = UdpBackend::named("one").await;
    let two = UdpBackend::named("two").await;
    let sidecar = UdpSidecar::with_config(json!({"accessLog": {}}), &[one.address]);
    let client = sidecar.new_client().await;
    client.exchange("1").await;
    sidecar.set_backends(&[two.address]);
    with_step_timeout("the second backend", async {
        while client.exchange_with_retry("1").await.0 != "two 1" {}
    })
    .await;
    sidecar.update(json!({"sessionTimeout": "300ms", "accessLog": {}}));
    let line = &sidecar.output.wait_for_json_lines(1).await[0];
    assert_eq!(line["backend"], json!(two.address.to_string()));
    assert!(line["tries"] == 2 && line["receivedBytes"].as_u64().unwrap() >= 2, "{line}");
}

#[tokio::test]
async fn drain_logs_remaining_sessions_as_cut_off() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::with_config(json!({"accessLog": {}}), &[backend.address]);
    let client = sidecar.new_client().await;
    client.exchange("one").await;
    let output = sidecar.output.clone();
    let (listener, workers) = sidecar.into_parts();
    with_step_timeout("the drain", listener.drain(std::time::Duration::ZERO)).await;
    with_step_timeout("the workers to stop", workers.shutdown(std::time::Duration::ZERO)).await;
    assert_eq!(output.wait_for_json_lines(1).await[0]["cause"], "CutOff");
}
