//! Tests that output that is pending at SIGTERM is written before the process exits.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpListener},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use testkit::{
    Sidecar, free_port, get,
    program::Backend,
    raw_http::RawClient,
    retry,
    s3::{BUCKET, Fault, MockS3},
};

/// Starts an origin that serves a cacheable object of `size` bytes at every path.
fn start_origin(size: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (status, size) = if head.contains("If-None-Match") { (304, 0) } else { (200, size) };
            let body = "a".repeat(size);
            let headers = format!("ETag: \"a\"\r\nConnection: close\r\nContent-Length: {size}");
            let _ = write!(stream, "HTTP/1.1 {status} OK\r\n{headers}\r\n\r\n{body}");
        }
    });
    address
}

fn config(port: u16, backend: SocketAddr, field: &str, value: &Value) -> String {
    let sites = json!([{"name": "s", "backends": [{"addresses": [backend]}]}]);
    json!({"http": [{"name": "web", "port": port, "sites": sites, field: value}]}).to_string()
}

#[test]
fn exit_waits_for_bucket_even_after_cache_was_removed() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let origin = start_origin(1 << 20);
    let key_file = tempfile::NamedTempFile::new().unwrap();
    let key = key_file.path();
    fs::write(key, "0123456789abcdef0123456789abcdef").unwrap();
    for is_removed in [false, true] {
        let store = runtime.block_on(MockS3::start());
        let cache = json!({
            "endpoint": format!("http://{}", store.address), "bucket": BUCKET, "timeout": "20s",
            "accessKeyFile": key, "secretKeyFile": key, "sealKeyFile": key,
        });
        let mut sidecar = Sidecar::with_config(|port| config(port, origin, "cache", &cache));
        // The retries keep the index pending for a while.
        store.set_fault(Fault::RejectCacheIndexWrites(2));
        assert_eq!(get(sidecar.address, "/b/k").unwrap().0, 200);
        if is_removed {
            sidecar.write_config(&config(sidecar.address.port(), origin, "accessLog", &json!({})));
            retry("the reload", || {
                (sidecar.log().matches("configuration applied").count() > 1).then_some(())
            });
        }
        assert_eq!(sidecar.terminate(), Some(0));
        assert_eq!(store.state().cache_index_keys().len(), 1, "{}", sidecar.log());
    }
}

#[test]
fn exit_saves_disk_index() {
    let origin = start_origin(3 << 20);
    let directory = tempfile::tempdir().unwrap();
    let cache = json!({"local": {"directory": directory.path()}, "timeout": "20s"});
    let port = free_port();
    for hits in [0.0, 1.0] {
        let mut sidecar = Sidecar::with_config(|_| config(port, origin, "cache", &cache));
        assert_eq!(get(([127, 0, 0, 1], port).into(), "/b/k").unwrap().0, 200);
        assert_eq!(
            sidecar.metric("sidecar_http_cache_requests_total{listener=\"web\",result=\"Hit\"}"),
            hits
        );
        assert_eq!(sidecar.terminate(), Some(0));
    }
}

#[test]
fn exit_waits_for_slow_collector() {
    let backend = Backend::start("one");
    let collector = Backend::start("");
    collector.hold_responses();
    let export = json!({"url": format!("http://{}/v1/traces", collector.address), "serviceName": "web"});
    let tracing = json!({"sampleOneIn": 1, "export": export});
    let mut sidecar = Sidecar::with_config(|port| config(port, backend.address, "tracing", &tracing));
    assert!(get(sidecar.address, "/").is_some());
    sidecar.signal("TERM");
    // This is longer than other background tasks get.
    thread::sleep(Duration::from_millis(1500));
    collector.wait_for_request();
    assert!(sidecar.is_alive());
    collector.release_responses();
    assert_eq!(sidecar.wait(), Some(0));
    assert!(!sidecar.log().contains("exiting before"), "{}", sidecar.log());
}

#[tokio::test]
async fn last_snapshot_is_saved_without_drain_time() {
    let directory = tempfile::tempdir().unwrap();
    let config = |port: u16| {
        let snapshot = json!({"directory": directory.path(), "interval": "1h"});
        json!({"drainTimeout": "1ms", "kv": {"port": port, "snapshot": snapshot}}).to_string()
    };
    let mut sidecar = Sidecar::with_config(config);
    for key in 0..200 {
        let store = RawClient::connect(sidecar.address).await;
        assert_eq!(store.request(&format!("PUT /map?k={key}"), "", &"a".repeat(1000)).await.status, 201);
    }
    assert_eq!(sidecar.terminate(), Some(0));
    let restarted = Sidecar::with_config(config);
    let store = RawClient::connect(restarted.address).await;
    assert_eq!(store.request("GET /map?k=199", "", "").await.body, format!("199={}\n", "a".repeat(1000)));
}
