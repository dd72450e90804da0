//! Tests that a full or isolated store names the cause and the fix.

use crds::diagnosis::Code;
use gossip::Readiness;
use sidecar_kv_server::KvStatus;

use crate::{
    peers::{SHARED_KEY, start_member},
    support::{RawClient, STEP_TIMEOUT, TestStore, free_port, wait_until, with_step_timeout},
};

/// Waits until the store's own status has a problem whose message contains `cause`.
async fn wait_for_problem(store: &TestStore, cause: &str) -> KvStatus {
    with_step_timeout(cause, async {
        loop {
            let status: KvStatus =
                serde_json::from_value(store.request("GET /status", "", "").await.json()).unwrap();
            if status.problems.iter().any(|problem| problem.message.contains(cause)) {
                return status;
            }
            store.request("GET /value?k=never-written&timeout=100ms", "", "").await;
        }
    })
    .await
}

#[tokio::test]
async fn rejected_redis_write_is_reported() {
    let port = free_port();
    let store = TestStore::with_config(&format!("maxSize: 4Mi, redis: {{port: {port}}}, "));
    let value = "x".repeat(1 << 20);
    for key in ["a", "b", "c"] {
        assert_eq!(store.request(&format!("PUT /map?k={key}"), "", &value).await.status, 201);
    }
    let mut client = RawClient::connect(([127, 0, 0, 1], port).into()).await;
    client.send(&format!("*3\r\n$3\r\nSET\r\n$1\r\nd\r\n$500000\r\n{}\r\n", &value[..500_000])).await;
    client.expect_text("-OOM the store is full").await;
    wait_until("the problem", || !store.service.problems().is_empty()).await;
    let problem = &store.service.problems()[0];
    assert_eq!((problem.code, problem.failed_calls, problem.calls), (Code::StoreFull, 1, 4));
}

#[tokio::test]
async fn entries_from_peer_that_do_not_fit_are_reported() {
    let port = free_port();
    let large = start_member(port, &[], SHARED_KEY, "");
    for key in 0..5 {
        assert_eq!(large.request(&format!("PUT /map?k={key}"), "", &"x".repeat(1 << 20)).await.status, 201);
    }
    let small = start_member(free_port(), &[port], SHARED_KEY, "maxSize: 4Mi, ");
    let problem = &wait_for_problem(&small, "entries from its peers").await.problems[0];
    assert_eq!((problem.code, problem.failed_calls), (Code::StoreFull, 0));
}

#[tokio::test]
async fn store_that_loses_its_peer_is_not_synced() {
    let port = free_port();
    let mut peer = start_member(port, &[], SHARED_KEY, "");
    let store = start_member(free_port(), &[port], SHARED_KEY, "");
    with_step_timeout("the sync", store.service.wait_until_ready()).await;
    drop((peer.listener, peer.peers));
    peer.service.shutdown(STEP_TIMEOUT).await;
    let status = wait_for_problem(&store, "they refuse connections").await;
    assert_eq!((status.state, status.peers.agreeing), (Readiness::Unreachable, 0.0));
    assert!(status.to_string().contains("port 15471"), "{status}");
}

#[tokio::test]
async fn each_mismatch_has_its_own_fix() {
    let port = free_port();
    let _peer = start_member(port, &[], SHARED_KEY, "");
    let other_key = start_member(free_port(), &[port], "another key of the same length..", "");
    let other_digest = start_member(free_port(), &[port], SHARED_KEY, "digestKey: another-digest-key, ");
    let peers = format!(
        "address: 127.0.0.1, port: {}, identity: {{}}, backends: [{{dns: {{host: peers, port: 1}}}}]",
        free_port()
    );
    let no_identity =
        TestStore::with_peers(free_port(), &format!("group: shop/web, peers: {{{peers}}}, "), &[port]);
    for (store, cause, fix) in [
        (other_key, "another shared key", "give all stores the same shared key and group"),
        (other_digest, "a different digest key", "give all stores the same `kv.digestKey`"),
        (no_identity, "no valid identity", "see its log for the reason"),
    ] {
        let problem = &wait_for_problem(&store, cause).await.problems[0];
        assert_eq!((problem.code, &*problem.fix), (Code::StoreIsolated, fix));
    }
}
