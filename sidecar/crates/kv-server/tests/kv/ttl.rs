//! Tests key expiry.

use crate::{
    peers::{SHARED_KEY, start_member},
    support::{TestStore, free_port},
};

#[tokio::test]
async fn key_expires_unless_rewritten() {
    let store = TestStore::start();
    for key in ["once", "renewed", "kept"] {
        assert_eq!(store.request(&format!("PUT /map?k={key}&ttl=1s"), "", "1").await.status, 201);
    }
    assert_eq!(store.request("PUT /map?k=renewed&ttl=1h", "", "1").await.status, 204);
    assert_eq!(store.request("PUT /map?k=kept", "", "1").await.status, 204);
    let etag = store.request("GET /value?k=once", "", "").await.header("ETag").unwrap().to_owned();
    let if_none_match = format!("If-None-Match: {etag}\r\n");
    let expired = store.request("GET /value?k=once&timeout=20s", &if_none_match, "").await;
    assert_eq!(expired.status, 404, "expiry should look like a deletion: {expired:?}");
    assert_eq!(store.request("GET /map?k=once&k=renewed&k=kept", "", "").await.body, "renewed=1\nkept=1\n");
}

#[tokio::test]
async fn key_expires_after_writer_exits() {
    let ports = [free_port(), free_port()];
    let writer = start_member(ports[0], &ports, SHARED_KEY, "");
    let other = start_member(ports[1], &ports, SHARED_KEY, "");
    // The first dial can precede the other store's start, and its backoff can outlast the TTL.
    writer.request("PUT /map?k=connected", "", "1").await;
    other.wait_for_value("connected", "1").await;
    writer.request("PUT /map?k=a&ttl=2s", "", "1").await;
    other.wait_for_value("a", "1").await;
    let etag = other.request("GET /value?k=a", "", "").await.header("ETag").unwrap().to_owned();
    drop(writer);
    let expired =
        other.request("GET /value?k=a&timeout=20s", &format!("If-None-Match: {etag}\r\n"), "").await;
    assert_eq!(expired.status, 404, "{expired:?}");
}

#[tokio::test]
async fn rejects_invalid_ttl() {
    let store = TestStore::start();
    for line in
        ["PUT /map?k=a&ttl=500ms", "PUT /map?k=a&ttl=soon", "DELETE /map?k=a&ttl=1s", "GET /value?k=a&ttl=1s"]
    {
        let response = store.request(line, "", "").await;
        assert_eq!(response.status, 422, "{line}: {response:?}");
    }
}

#[tokio::test]
async fn renewal_wakes_no_watcher() {
    let ports = [free_port(), free_port()];
    let stores = ports.map(|port| start_member(port, &ports, SHARED_KEY, ""));
    let put = async |value| stores[0].request("PUT /map?k=a&ttl=1h&wait=1&timeout=1m", "", value).await;
    let etag = put("1").await.header("ETag").unwrap().to_owned();
    let mut revisions = Vec::new();
    for store in &stores {
        revisions.push(store.request("GET /changes", "", "").await.json()["revision"].clone());
    }
    let renewed = put("1").await;
    assert_eq!((renewed.status, renewed.header("ETag")), (204, Some(&*etag)));
    for (store, revision) in stores.iter().zip(revisions) {
        let value =
            store.request("GET /value?k=a&timeout=50ms", &format!("If-None-Match: {etag}\r\n"), "").await;
        assert_eq!(value.status, 304);
        let changes = store.request(&format!("GET /changes?after={revision}&timeout=50ms"), "", "").await;
        assert_eq!(changes.json()["changes"], serde_json::json!([]));
        let keys = store.request("GET /keys", "", "").await.json();
        assert_eq!(keys["keys"][0]["version"], etag.trim_matches('"'));
    }
    let changed = stores[1].request("PUT /map?k=a&ttl=1h", &format!("If-Match: {etag}\r\n"), "2").await;
    assert!(changed.status == 204 && changed.header("ETag") != Some(&*etag), "{changed:?}");
}
