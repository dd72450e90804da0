//! Authentication tests: which clients are allowed, and how the others are rejected.

use std::fs;

use crds::config::ClientCaMode;
use serde_json::json;
use sidecar_http_balancer::ALPN;
use sidecar_net::tls::TlsStore;

use crate::support::{
    MockBackend, RawClient, TestSidecar, TestSite, listener_config,
    tls::{SecretVolume, TestCa, TlsTestClient},
};

async fn status_with_headers(client: &mut RawClient, headers: &str) -> u16 {
    client.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
    client.receive().await.unwrap().status()
}

#[tokio::test]
async fn api_key_required_before_forwarding() {
    let backend = MockBackend::named("a").await;
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&file, "spark 0123456789abcdef\nci fedcba9876543210\n").unwrap();
    let fields = json!({
        "authentication": {"apiKeys": {"file": file.to_str()}, "allow": [{"names": ["spark"]}]},
        "accessLog": {},
    });
    let sidecar = TestSidecar::with_config(fields, vec![TestSite::new("primary", &[backend.address])]);
    sidecar.wait_ready().await;
    let mut client = sidecar.client().await;
    let anonymous = client.get("/").await;
    assert_eq!(anonymous.status(), 401);
    assert_eq!(anonymous.header("www-authenticate"), Some("ApiKey realm=\"sidecar\""));
    assert!(anonymous.text().contains("X-Api-Key"), "{}", anonymous.text());
    assert_eq!(status_with_headers(&mut client, "X-Api-Key: fedcba9876543210\r\n").await, 403);
    assert_eq!(backend.requests().len(), 0);
    assert_eq!(status_with_headers(&mut client, "X-Api-Key: 0123456789abcdef\r\n").await, 200);
    let lines = sidecar.output.wait_for_json_lines(3).await;
    let causes: Vec<_> = lines.iter().map(|line| line["cause"].clone()).collect();
    assert_eq!(causes, [json!("Unauthorized"), json!("Forbidden"), json!(null)]);
    assert!(!sidecar.output.text().contains("0123456789abcdef"));

    fs::write(&file, "spark a-new-key-of-spark\n").unwrap();
    // The file is reloaded only once it is unchanged between two consecutive polls.
    for _ in 0..2 {
        sidecar.keyring.api_keys.refresh();
    }
    assert_eq!(
        status_with_headers(&mut client, "X-Api-Key: 0123456789abcdef\r\n").await,
        401,
        "on the same connection"
    );
    assert_eq!(status_with_headers(&mut client, "X-Api-Key: a-new-key-of-spark\r\n").await, 200);
}

#[tokio::test]
async fn client_certificate_authorized_by_name() {
    let backend = MockBackend::named("a").await;
    let ca = TestCa::new();
    let volume = SecretVolume::from_cert(&ca.issue(&["app.test"]), &ca);
    let tls = volume.listener_mtls(ClientCaMode::Optional);
    let server = TlsStore::default().server(&tls, ALPN).unwrap();
    let fields = json!({"authentication": {"clientCertificates": true, "allow": [{"names": ["*.nowhere", "spark.*"]}]}});
    let config = listener_config("test", 0, fields);
    let sites = vec![TestSite::new("primary", &[backend.address])];
    let sidecar = TestSidecar::start_with(config, Some(server), sites);
    sidecar.wait_ready().await;
    for (certificate, expected) in
        [(None, 401), (Some(ca.issue(&["spark.analytics"])), 200), (Some(ca.issue(&["ci"])), 403)]
    {
        let connector = TlsTestClient { certificate, ..TlsTestClient::trusting(&ca.pem) };
        let mut conn = connector.connect(sidecar.address(), "app.test").await.unwrap();
        assert_eq!(conn.client.get("/").await.status(), expected);
    }
}
