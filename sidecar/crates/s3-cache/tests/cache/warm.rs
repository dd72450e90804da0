//! Tests `sidecar cache warm` against a running sidecar.

use std::{net::SocketAddr, path::Path};

use serde_json::json;
use testkit::{Sidecar, s3::Fault};

use crate::{
    command::{run_cli, status_and_output},
    origin::MockOrigin,
    public::{CachedOrigin, send},
    support::wait_until,
};

async fn warm(endpoint: SocketAddr, arguments: &str) -> (bool, String) {
    let env_vars =
        [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_EC2_METADATA_DISABLED", "true")];
    status_and_output(
        &run_cli(&format!("cache warm {arguments} --endpoint http://{endpoint}"), &env_vars).await,
    )
}

fn start_disk_cache(origin: &MockOrigin, directory: &Path, capacity: &str) -> Sidecar {
    let sites = json!([{"name": "a", "backends": [{"addresses": [origin.address]}]}]);
    let cache = json!({"local": {"directory": directory, "capacity": capacity}, "timeout": "20s"});
    Sidecar::with_config(|port| {
        json!({"http": [{"name": "s3", "port": port, "sites": sites, "cache": cache}]}).to_string()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warmed_object_is_hit_for_proxy_client_that_wants_checksums() {
    let origin = MockOrigin::start().await;
    let directory = tempfile::tempdir().unwrap();
    let sidecar = start_disk_cache(&origin, directory.path(), "8Mi");
    origin.put("/data/a", "content", "no-cache");
    assert_eq!(warm(sidecar.address, "data --host localhost").await, (true, "1 object is cached".to_owned()));
    let (_, status, _) =
        send(sidecar.address, "GET", "/data/a", &[("x-amz-checksum-mode", "ENABLED")], "").await;
    assert_eq!(status, "sidecar; fwd=stale; fwd-status=304");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warm_needs_no_credentials_if_listener_signs() {
    let origin = MockOrigin::start().await;
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("key");
    std::fs::write(&key, "key").unwrap();
    let signing = json!({"region": "us-east-1", "accessKeyFile": key, "secretKeyFile": key});
    let sites = json!([{"name": "a", "backends": [{"addresses": [origin.address]}], "awsSigv4": signing}]);
    let cache = json!({"local": {"directory": directory.path()}, "timeout": "20s"});
    let sidecar = Sidecar::with_config(|port| {
        json!({"http": [{"name": "s3", "port": port, "sites": sites, "cache": cache}]}).to_string()
    });
    origin.put("/data/a", "content", "no-cache");
    let command = format!("cache warm data --host localhost --config {}", sidecar.config_path().display());
    let output = run_cli(&command, &[("AWS_EC2_METADATA_DISABLED", "true")]).await;
    assert_eq!(status_and_output(&output), (true, "s3: 1 object is cached".to_owned()));
    // This origin ignores ranges, so it has been asked for a first byte only once.
    let (_, status, _) = send(sidecar.address, "GET", "/data/a", &[], "").await;
    assert_eq!(status, "sidecar; fwd=stale; fwd-status=304");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warm_fails_if_objects_evict_each_other() {
    let origin = MockOrigin::start().await;
    let directory = tempfile::tempdir().unwrap();
    let sidecar = start_disk_cache(&origin, directory.path(), "2Mi");
    (0..24).for_each(|number| origin.put(&format!("/data/{number}"), &"a".repeat(100_000), "no-cache"));
    let (success, error) = warm(sidecar.address, "data").await;
    assert!(!success && error.contains("of 24 objects are cached"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warm_reads_objects_until_cached() {
    let fixture = CachedOrigin::new().await;
    let sidecar = fixture.start_sidecar("");
    for path in ["/data/t/a", "/data/t/b c", "/data/other"] {
        fixture.origin.put(path, "content", "no-cache");
    }
    for (objects, expected, stored) in [
        ("data/none", "data/none has no objects to cache", 0),
        ("data/t/", "all 2 objects are cached", 2),
        ("s3://data", "all 3 objects are cached", 3),
    ] {
        assert_eq!(warm(sidecar.address, objects).await, (true, expected.to_owned()));
        wait_until(objects, || fixture.store.state().cache_index_keys().len() == stored).await;
    }
    fixture.origin.put("/data/private/a", &"a".repeat(1 << 20), "no-store");
    let (success, error) = warm(sidecar.address, "data/private/").await;
    assert!(!success && error.contains("only 0 of 1 objects are cached"), "{error}");
    fixture.store.set_fault(Fault::Reject(403, "SignatureDoesNotMatch"));
    let (success, error) = warm(fixture.store.address, "data").await;
    assert!(!success && error.ends_with(": SignatureDoesNotMatch: no"), "{error}");
}
