//! A request that the sidecar signs for another host keeps its bucket, or is rejected.

use serde_json::{Value, json};

use crate::support::{MockBackend, TestSidecar, TestSite};

const ENDPOINT: &str = "s3.eu-west-1.amazonaws.com";
const UNCHANGED: Option<&str> = Some("/logs/a");
const IN_LAKE: Option<&str> = Some("/lake/logs/a");

/// Sends `/logs/a` with each `Host` to a mock site whose `host` is `target`, and checks the path that arrives.
/// `None` stands for a 400.
async fn assert_paths(target: &str, mut signing: Value, cases: &[(&str, Option<&str>)]) {
    let backend = MockBackend::named("a").await;
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(key.path(), "0123456789abcdef").unwrap();
    signing["region"] = json!("eu-west-1");
    signing["accessKeyFile"] = json!(key.path());
    signing["secretKeyFile"] = json!(key.path());
    let service = json!({"name": "cache", "namespace": "storage", "portName": "http"});
    let config = json!({"sites": [
        {"name": "primary", "backends": [], "host": target, "awsSigv4": signing},
        {"name": "other", "backends": [{"service": service}], "host": "minio.corp.test:9000"},
    ]});
    let sidecar = TestSidecar::with_config(config, vec![TestSite::new("primary", &[backend.address])]);
    sidecar.wait_ready().await;
    for (host, expected) in cases {
        let mut client = sidecar.client().await;
        client.send(format!("DELETE /logs/a HTTP/1.1\r\nHost: {host}\r\n\r\n")).await;
        let status = client.receive().await.unwrap().status();
        assert_eq!(status, if expected.is_some() { 200 } else { 400 }, "{host}");
        if expected.is_some() {
            let request = backend.requests().pop().unwrap();
            assert_eq!(request.start_line.split(' ').nth(1), *expected, "{host}");
            assert_eq!(request.header("host"), Some(target));
        }
    }
}

#[tokio::test]
async fn bucket_is_kept_or_request_is_rejected() {
    let cases = [
        ("127.0.0.1:9000", UNCHANGED),
        ("[::ffff:127.0.0.1]:9000", UNCHANGED),
        ("localhost", UNCHANGED),
        ("cache.storage", UNCHANGED),
        ("cache.internal", UNCHANGED),
        ("lake.cache", None),
        ("cache.storage.svc.cluster.local", UNCHANGED),
        ("s3.corp.test", UNCHANGED),
        ("minio.corp.test", UNCHANGED),
        ("s3-us-west-2.amazonaws.com", UNCHANGED),
        ("Lake.minio.corp.test.:9000", IN_LAKE),
        ("lake.s3.amazonaws.com", IN_LAKE),
        ("lake.s3.dualstack.cn-north-1.amazonaws.com.cn", IN_LAKE),
        ("my.s3.lake.s3-us-west-2.amazonaws.com", Some("/my.s3.lake/logs/a")),
        ("lake-1.s3-accesspoint.us-east-1.amazonaws.com", None),
        ("lake.localhost:9000", None),
        ("lake.127.0.0.1", None),
        ("lake.s3-cache", None),
        ("lake.cache.storage", None),
        ("lake.cache.storage.svc", None),
        ("a%2fb.minio.corp.test", None),
        ("...minio.corp.test", None),
    ];
    assert_paths(ENDPOINT, json!({}), &cases).await;
}

#[tokio::test]
async fn client_endpoints_replace_assumptions() {
    let cases = [
        ("lake.cache:9000", IN_LAKE),
        ("eu.data.corp.test", UNCHANGED),
        ("lake.eu.data.corp.test", IN_LAKE),
        ("127.0.0.1", UNCHANGED),
        ("lake.other", None),
    ];
    let signing = json!({"clientEndpoints": ["cache", "data.corp.test", "eu.data.corp.test"]});
    assert_paths(ENDPOINT, signing, &cases).await;
}

#[tokio::test]
async fn site_for_one_bucket_rejects_others() {
    let cases =
        [("www.corp.test", UNCHANGED), ("lake.s3.amazonaws.com", UNCHANGED), ("pond.s3.amazonaws.com", None)];
    assert_paths(&format!("lake.{ENDPOINT}"), json!({}), &cases).await;
}

#[tokio::test]
async fn other_services_have_no_buckets() {
    assert_paths("search.test", json!({"service": "es"}), &[("lake.cache.storage", UNCHANGED)]).await;
}
