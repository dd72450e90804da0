//! Tests replication between stores that connect over TLS.

use std::{
    fs,
    net::{Ipv4Addr, Ipv6Addr},
    path::Path,
    time::Duration,
};

use prometheus_client::{encoding::text::encode, registry::Registry};
use rcgen::{CertificateParams, KeyPair};
use sidecar_kv_server::{KvMetrics, KvService};
use sidecar_net::tls;
use testkit::ca::TestCa;

use crate::support::{RawClient, STEP_TIMEOUT, TestStore, free_port, with_step_timeout};

pub(crate) const SHARED_KEY: &str = "0123456789abcdef0123456789abcdef";

/// Starts one store per shared key, each configured with the others as peers.
pub(crate) async fn start_group(keys: &[&str], extra_config: &str) -> Vec<TestStore> {
    let ports: Vec<u16> = keys.iter().map(|_| free_port()).collect();
    ports.iter().zip(keys).map(|(port, key)| start_member(*port, &ports, key, extra_config)).collect()
}

/// Starts a store that listens for peers on `port` and discovers them at `ports`.
pub(crate) fn start_member(port: u16, ports: &[u16], key: &str, extra_config: &str) -> TestStore {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), key).unwrap();
    let mut store = start_with_key_file(port, ports, file.path(), extra_config);
    store.key_file = Some(file);
    store
}

fn start_with_key_file(port: u16, ports: &[u16], file: &Path, extra_config: &str) -> TestStore {
    let file = file.display();
    let backends = "backends: [{dns: {host: peers, port: 1}}]";
    let peers = format!("peers: {{address: 127.0.0.1, port: {port}, sharedKeyFile: {file}, {backends}}}, ");
    TestStore::with_peers(free_port(), &format!("{extra_config}{peers}"), ports)
}

impl TestStore {
    pub(crate) async fn wait_for_value(&self, key: &str, value: &str) {
        with_step_timeout(key, async {
            while self.request(&format!("GET /value?k={key}"), "", "").await.body != value {
                // Long-poll for the next change instead of sleeping.
                let revision = self.request("GET /changes", "", "").await.json()["revision"].clone();
                self.request(&format!("GET /changes?timeout=100ms&after={revision}"), "", "").await;
            }
        })
        .await;
    }
}

#[tokio::test]
async fn writes_replicate_to_all_peers() {
    let stores = start_group(&[SHARED_KEY, SHARED_KEY, SHARED_KEY], "").await;
    for store in &stores {
        with_step_timeout("readiness", store.service.wait_until_ready()).await;
    }
    let response = stores[0].request("PUT /map?k=a&wait=2&timeout=1m", "", "1").await;
    assert_eq!(response.status, 201, "{response:?}");
    assert_eq!(stores[1].request("GET /map?k=a", "", "").await.body, "a=1\n");
    assert_eq!(stores[2].request("GET /map?k=a", "", "").await.body, "a=1\n");
    let timed_out = stores[1].request("PUT /map?k=a&wait=3&timeout=200ms", "", "2").await;
    assert_eq!((timed_out.status, timed_out.body.contains("2 of 3 peers")), (202, true), "{timed_out:?}");
    stores[2].request("DELETE /map?k=a", "", "").await;
    stores[0].request("PUT /map?k=b", "", "1").await;
    for store in &stores {
        store.wait_for_value("b", "1").await;
    }
}

#[tokio::test]
async fn create_replicates_before_returning() {
    let stores = start_group(&[SHARED_KEY, SHARED_KEY], "").await;
    for store in &stores {
        with_step_timeout("readiness", store.service.wait_until_ready()).await;
    }
    assert_eq!(stores[0].request("PUT /map?k=a&wait=1&timeout=1m", "", "1").await.status, 201);
    let [first, second] = [0, 1].map(|index| stores[index].service.store().unwrap());
    for number in 0..20 {
        let key = format!("lock/{number}");
        let value = vec![7; 100_000];
        let peers = with_step_timeout("the peer", first.put_if_absent(&key, value.clone(), STEP_TIMEOUT))
            .await
            .unwrap();
        assert_eq!(peers.unwrap(), 1);
        assert!(second.get(&key).await.unwrap().is_some(), "{key}");
        assert!(
            second.put_if_absent(&key, value, STEP_TIMEOUT).await.unwrap().is_err(),
            "the key should already exist"
        );
    }
}

#[tokio::test]
async fn peer_port_is_dual_stack_by_default() {
    let port = free_port();
    let backends = "backends: [{addresses: ['127.0.0.1:1']}]";
    let _store = TestStore::with_config(&format!("peers: {{port: {port}, plainText: true, {backends}}}, "));
    RawClient::connect((Ipv4Addr::LOCALHOST, port).into()).await;
    RawClient::connect((Ipv6Addr::LOCALHOST, port).into()).await;
}

#[tokio::test]
async fn different_shared_key_isolates_store() {
    let ports = [free_port(), free_port()];
    let stores = ports.map(|port| start_member(port, &ports, SHARED_KEY, ""));
    let response = stores[0].request("PUT /map?k=a&wait=1&timeout=1m", "", "1").await;
    assert_eq!(response.status, 201, "{response:?}");
    let rejected = start_member(free_port(), &ports, "another key of the same length..", "");
    let lines = ["GET /map?k=a", "GET /value?k=a&timeout=5s", "GET /keys", "PUT /map?k=a", "DELETE /map?k=a"];
    for response in futures::future::join_all(lines.map(|line| rejected.request(line, "", ""))).await {
        assert!(response.status == 503 && response.body.contains("a peer rejects it"), "{response:?}");
    }
    assert_eq!(rejected.request("GET /status", "", "").await.json()["keys"], 0);
}

#[tokio::test]
async fn new_store_syncs_before_it_creates_key() {
    let port = free_port();
    let first = start_member(port, &[], SHARED_KEY, "");
    first.request("PUT /map?k=a", "", "real").await;
    let second = start_member(free_port(), &[port], SHARED_KEY, "");
    assert_eq!(second.request("PUT /map?k=a", "If-None-Match: *\r\n", "default").await.status, 412);
}

#[tokio::test]
async fn shutdown_saves_snapshot_and_flushes_to_peers() {
    let directory = tempfile::tempdir().unwrap();
    let snapshot = format!("snapshot: {{directory: {}}}, ", directory.path().display());
    let mut single = TestStore::with_config(&snapshot);
    single.request("PUT /map?k=kept", "", "1").await;
    drop(single.listener);
    with_step_timeout("shutdown", single.service.shutdown(STEP_TIMEOUT)).await;
    let restarted = TestStore::with_config(&snapshot);
    assert_eq!(restarted.request("GET /map?k=kept", "", "").await.body, "kept=1\n");

    let mut stores = start_group(&[SHARED_KEY, SHARED_KEY], "").await;
    with_step_timeout("readiness", stores[0].service.wait_until_ready()).await;
    let mut first = stores.remove(0);
    first.request("PUT /map?k=last", "", "1").await;
    drop((first.listener, first.peers));
    with_step_timeout("shutdown", first.service.shutdown(STEP_TIMEOUT)).await;
    assert_eq!(stores[0].request("GET /map?k=last", "", "").await.body, "last=1\n");
}

#[tokio::test]
async fn shutdown_waits_for_unreplicated_writes() {
    let ports = [free_port(), free_port()];
    let mut first = start_member(ports[0], &ports, SHARED_KEY, "");
    first.request("PUT /map?k=only", "", "here").await;
    drop((first.listener, first.peers));
    let mut shutdown = tokio::spawn(first.service.shutdown(STEP_TIMEOUT));
    // Shutdown blocks until a peer is available to receive the write.
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut shutdown).await.is_err());
    let second = start_member(ports[1], &ports, SHARED_KEY, "");
    with_step_timeout("shutdown", shutdown).await.unwrap();
    assert_eq!(second.request("GET /map?k=only", "", "").await.body, "only=here\n");
}

#[tokio::test]
async fn peer_certificate_exports_expiry_metric() {
    let authority = TestCa::named("peers");
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let write_file = |name: &str, content: &str| {
        let path = directory.path().join(name);
        fs::write(&path, content).unwrap();
        path.display().to_string()
    };
    let certificate = write_file("tls.crt", &authority.sign(&key, &CertificateParams::default()));
    let key = write_file("tls.key", &key.serialize_pem());
    let ca = write_file("ca.crt", &authority.pem);
    let files = format!("certificate: {{certificateFile: {certificate}, keyFile: {key}, caFile: {ca}}}");
    let backends = "backends: [{addresses: ['127.0.0.1:1']}]";
    let peers = format!("peers: {{address: 127.0.0.1, port: {}, {files}, {backends}}}, ", free_port());
    let mut registry = Registry::default();
    let tls = tls::TlsStore::register(&mut registry);
    let store =
        TestStore::from_service(KvService::new(KvMetrics::default()).with_tls(tls), free_port(), &peers, &[]);
    let expiry = format!("sidecar_tls_certificate_expiry_timestamp_seconds{{file=\"{certificate}\"}} ");
    let has_metric = || {
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        text.lines().any(|line| line.starts_with(&expiry))
    };
    assert!(has_metric());
    let TestStore { listener, peers, mut service, .. } = store;
    drop((listener, peers));
    with_step_timeout("shutdown", service.shutdown(Duration::ZERO)).await;
    assert!(!has_metric(), "the metric should be removed on shutdown");
}

#[tokio::test]
async fn unreadable_snapshot_is_set_aside() {
    let directory = tempfile::tempdir().unwrap();
    let snapshot = format!("snapshot: {{directory: {}}}, ", directory.path().display());
    let path = directory.path().join("kv.snapshot");
    fs::write(&path, "something else").unwrap();
    let store = TestStore::with_config(&snapshot);
    assert_eq!(store.request("GET /keys", "", "").await.json()["keys"].as_array().unwrap().len(), 0);
    assert_eq!(fs::read(directory.path().join("kv.snapshot.refused")).unwrap(), b"something else");
    assert!(!path.exists());
}

#[tokio::test]
async fn rotated_shared_key_keeps_data() {
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&file, SHARED_KEY).unwrap();
    let port = free_port();
    let first = start_with_key_file(port, &[], &file, "");
    first.request("PUT /map?k=a", "", "1").await;
    fs::write(&file, "another key of sufficient length").unwrap();
    start_with_key_file(free_port(), &[port], &file, "").wait_for_value("a", "1").await;
    let outdated = start_member(free_port(), &[port], SHARED_KEY, "");
    assert_eq!(outdated.request("GET /value?k=a", "", "").await.status, 503);
}

#[tokio::test]
async fn emptied_shared_key_is_revoked() {
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    fs::write(&file, SHARED_KEY).unwrap();
    let port = free_port();
    let first = start_with_key_file(port, &[], &file, "");
    first.request("PUT /map?k=a", "", "1").await;
    let former = start_member(free_port(), &[port], SHARED_KEY, "");
    former.wait_for_value("a", "1").await;
    let replicates = async || former.request("PUT /map?k=a&wait=1&timeout=3s", "", "2").await.status == 204;
    assert!(replicates().await);
    fs::write(&file, "").unwrap();
    with_step_timeout("the former peer is rejected", async {
        let mut tick = tokio::time::interval(std::time::Duration::from_millis(200));
        while replicates().await {
            tick.tick().await;
        }
    })
    .await;
}

#[tokio::test]
async fn put_and_delete_wait_for_all_running_peers() {
    // The last port has no store.
    let ports: Vec<u16> = (0..13).map(|_| free_port()).collect();
    let mut stores = vec![start_member(ports[0], &[], SHARED_KEY, "")];
    stores.extend(ports[1..11].iter().map(|port| start_member(*port, &ports[..1], SHARED_KEY, "")));
    stores.push(start_member(ports[11], &ports, SHARED_KEY, ""));
    for store in &stores {
        with_step_timeout("readiness", store.service.wait_until_ready()).await;
    }
    for (method, status, read_status) in [("PUT", 201, 200), ("DELETE", 204, 404), ("DELETE", 404, 404)] {
        let response = stores[11].request(&format!("{method} /map?k=a&k=b&wait=all"), "", "").await;
        assert_eq!(response.status, status, "{response:?}");
        for store in &stores {
            assert_eq!(store.request("GET /value?k=a", "", "").await.status, read_status);
        }
    }
    assert_eq!(TestStore::start().request("PUT /map?k=a&wait=all", "", "").await.status, 201);
}
