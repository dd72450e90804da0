//! Values that go by themselves.

use crate::{
    peers::{KEY, member},
    support::{Store, free_port},
};

#[tokio::test]
async fn a_value_with_a_time_to_live_goes_unless_it_is_written_again() {
    let store = Store::start();
    for key in ["once", "renewed", "kept"] {
        assert_eq!(store.request(&format!("PUT /map?k={key}&ttl=1s"), "", "1").await.status, 201);
    }
    assert_eq!(store.request("PUT /map?k=renewed&ttl=1h", "", "1").await.status, 204);
    assert_eq!(store.request("PUT /map?k=kept", "", "1").await.status, 204);
    let tag = store.request("GET /value?k=once", "", "").await.field("ETag").unwrap().to_owned();
    let known = format!("If-None-Match: {tag}\r\n");
    let ended = store.request("GET /value?k=once&timeout=20s", &known, "").await;
    assert_eq!(ended.status, 404, "a deletion like any other: {ended:?}");
    assert_eq!(store.request("GET /map?k=once&k=renewed&k=kept", "", "").await.body, "renewed=1\nkept=1\n");
}

#[tokio::test]
async fn a_value_goes_although_the_store_that_took_it_is_gone() {
    let ports = [free_port(), free_port()];
    let writer = member(ports[0], &ports, KEY, "");
    let other = member(ports[1], &ports, KEY, "");
    writer.request("PUT /map?k=a&ttl=2s", "", "1").await;
    other.sees("a", "1").await;
    let tag = other.request("GET /value?k=a", "", "").await.field("ETag").unwrap().to_owned();
    drop(writer);
    let ended = other.request("GET /value?k=a&timeout=20s", &format!("If-None-Match: {tag}\r\n"), "").await;
    assert_eq!(ended.status, 404, "{ended:?}");
}

#[tokio::test]
async fn times_that_no_client_can_keep_are_refused() {
    let store = Store::start();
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
    let stores = ports.map(|port| member(port, &ports, KEY, ""));
    let put = async |value| stores[0].request("PUT /map?k=a&ttl=1h&wait=1&timeout=1m", "", value).await;
    let tag = put("1").await.field("ETag").unwrap().to_owned();
    let mut revisions = Vec::new();
    for store in &stores {
        revisions.push(store.request("GET /changes", "", "").await.json()["revision"].clone());
    }
    let renewed = put("1").await;
    assert_eq!((renewed.status, renewed.field("ETag")), (204, Some(&*tag)));
    for (store, revision) in stores.iter().zip(revisions) {
        let value =
            store.request("GET /value?k=a&timeout=50ms", &format!("If-None-Match: {tag}\r\n"), "").await;
        assert_eq!(value.status, 304);
        let changes = store.request(&format!("GET /changes?after={revision}&timeout=50ms"), "", "").await;
        assert_eq!(changes.json()["changes"], serde_json::json!([]));
        let keys = store.request("GET /keys", "", "").await.json();
        assert_eq!(keys["keys"][0]["version"], tag.trim_matches('"'));
    }
    let changed = stores[1].request("PUT /map?k=a&ttl=1h", &format!("If-Match: {tag}\r\n"), "2").await;
    assert!(changed.status == 204 && changed.field("ETag") != Some(&*tag), "{changed:?}");
}
