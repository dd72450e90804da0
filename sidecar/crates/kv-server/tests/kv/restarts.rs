//! Tests the state that a store keeps across restarts, even without snapshots.

use std::{
    fs,
    path::Path,
    sync::Arc,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use sidecar_core::state::StateDir;
use sidecar_kv_server::{KvMetrics, KvService};

use crate::support::{StoreResponse, TestStore, free_port, with_step_timeout};

/// Returns the timestamp in a write's ETag: 48 bits of milliseconds followed by a 16-bit counter.
fn write_timestamp(response: &StoreResponse) -> u64 {
    let etag = response.header("ETag").unwrap().trim_matches('"');
    u64::from_str_radix(&etag[..16], 16).unwrap()
}

#[tokio::test]
async fn timestamps_increase_across_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let clock_file = directory.path().join("kv.clock");
    // Simulate a wall clock that was an hour ahead and has since been corrected.
    let hour_ahead = SystemTime::now() + Duration::from_secs(3600);
    let bound = hour_ahead.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
    fs::write(&clock_file, bound.to_string()).unwrap();
    let mut last = bound << 16;
    let mut revision = 0;
    for _ in 0..3 {
        let store = TestStore::with_state_dir(directory.path());
        if revision > 0 {
            assert_eq!(store.request(&format!("GET /changes?after={revision}"), "", "").await.status, 410);
        }
        for value in ["1", "2"] {
            let timestamp = write_timestamp(&store.request("PUT /map?k=a", "", value).await);
            assert!(timestamp > last, "{timestamp:x} is not greater than {last:x}");
            last = timestamp;
        }
        revision = store.request("GET /changes", "", "").await.json()["revision"].as_u64().unwrap();
        let bound: u64 = fs::read_to_string(&clock_file).unwrap().parse().unwrap();
        assert!(bound << 16 > last, "the persisted clock should be ahead of the last write");
    }
}

/// Starts the only store of a policy, with a state directory and a volume in `pod`.
fn start_in_pod(pod: &Path) -> TestStore {
    fs::create_dir_all(pod.join("volume")).unwrap();
    let state = Arc::new(StateDir::new(Some(pod.join("state"))));
    let service =
        KvService::new(KvMetrics::default()).with_state_dir(&state).with_pod_volume(Some(pod.join("volume")));
    let peers = format!(
        "peers: {{port: {}, address: 127.0.0.1, plainText: true, backends: [{{dns: {{host: a, port: 1}}}}]}}, ",
        free_port()
    );
    TestStore::from_service(service, free_port(), &peers, &[])
}

/// Returns the files that a kill would leave at this moment.
fn copy_pod(pod: &Path, folders: &[&str]) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for folder in folders {
        fs::create_dir(copy.path().join(folder)).unwrap();
        for file in fs::read_dir(pod.join(folder)).unwrap().flatten() {
            drop(fs::copy(file.path(), copy.path().join(folder).join(file.file_name())));
        }
    }
    copy
}

#[tokio::test]
async fn killed_sidecar_keeps_its_store_in_encrypted_files() {
    let pod = tempfile::tempdir().unwrap();
    let store = start_in_pod(pod.path());
    store.service.wait_until_ready().await;
    for line in ["PUT /map?k=kept&ttl=1h", "PUT /map?k=deleted", "DELETE /map?k=deleted", "PUT /map?k=last"] {
        store.request(line, "", if line.starts_with("PUT") { "password" } else { "" }).await;
    }
    let restart = async |folders| {
        let copy = copy_pod(pod.path(), folders);
        let restarted = start_in_pod(copy.path());
        restarted.service.wait_until_ready().await;
        restarted.request("GET /keys", "", "").await.json()["keys"].as_array().unwrap().clone()
    };
    let keys = with_step_timeout("the journal", async {
        loop {
            let keys = restart(&["state", "volume"][..]).await;
            if keys.last().is_some_and(|last| last["key"] == "last") {
                return keys;
            }
        }
    })
    .await;
    assert!(keys.len() == 2 && keys[0]["ttl"].as_u64() > Some(3000), "{keys:?}");
    for file in fs::read_dir(pod.path().join("volume")).unwrap().flatten() {
        let bytes = fs::read(file.path()).unwrap_or_default();
        assert!(!bytes.escape_ascii().to_string().contains("password"), "{file:?}");
    }
    assert!(restart(&["volume"]).await.is_empty(), "the key is lost with the node's memory");
}

#[tokio::test]
async fn small_writes_reach_the_pods_volume_in_quick_succession() {
    let pod = tempfile::tempdir().unwrap();
    let store = start_in_pod(pod.path());
    store.service.wait_until_ready().await;
    let volume_bytes = || {
        let files = fs::read_dir(pod.path().join("volume")).unwrap().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>()
    };
    let value = "v".repeat(2000);
    let mut delays = Vec::new();
    for number in 0..40 {
        let before = volume_bytes();
        let start = Instant::now();
        store.request(&format!("PUT /map?k={number}"), "", &value).await;
        // The first snapshot can replace the files meanwhile, so that they do not grow.
        while volume_bytes() < before + 1000 && start.elapsed() < Duration::from_millis(200) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        delays.push(start.elapsed());
    }
    // Each write comes right after a step of the journal. A busy machine delays some, but not three quarters.
    delays.sort();
    assert!(delays[10] < Duration::from_millis(50), "{delays:?}");
}
