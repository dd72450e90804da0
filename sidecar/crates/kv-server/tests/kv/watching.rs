//! Tests that watchers receive exactly the changes that they subscribed to.

use std::sync::Arc;

use serde_json::json;

use crate::support::{STEP_TIMEOUT, TestStore, with_step_timeout};

#[tokio::test]
async fn watch_delivers_each_change_once() {
    let store = TestStore::start();
    let start = store.request("GET /changes", "", "").await.json()["revision"].as_u64().unwrap();
    store.request("PUT /map?k=a", "", "1").await;
    let initial = store.request(&format!("GET /changes?after={start}"), "", "").await.json();
    assert_eq!((&initial["changes"][0]["key"], &initial["changes"][1]), (&json!("a"), &json!(null)));
    let line = format!("GET /changes?prefix=b&after={}", initial["revision"]);
    let (watched, ()) = tokio::join!(store.request(&line, "", ""), async {
        store.request("PUT /map?k=a", "", "2").await;
        store.request("PUT /map?k=b1", "", "1").await;
    });
    let watched = watched.json();
    assert_eq!(watched["changes"].as_array().unwrap().len(), 1);
    assert_eq!(watched["changes"][0]["key"], "b1");
    store.request("DELETE /map?k=b1", "", "").await;
    let last =
        store.request(&format!("GET /changes?prefix=b&after={}", watched["revision"]), "", "").await.json();
    assert_eq!(last["changes"], json!([{"key": "b1", "version": null}]));
    let empty =
        store.request(&format!("GET /changes?timeout=1ms&after={}", last["revision"]), "", "").await.json();
    assert_eq!(empty, json!({"revision": last["revision"], "changes": []}));
    assert_eq!(store.request("GET /changes?after=1", "", "").await.status, 410);
}

/// etcd and Consul also keep such watches valid.
#[tokio::test]
async fn idle_prefix_watch_survives_unrelated_writes() {
    let store = TestStore::start();
    let start = store.request("GET /changes?prefix=config/", "", "").await.json()["revision"].clone();
    let handle = store.service.store().unwrap();
    let write = async |count: u32| {
        // One at a time, each write would wait for two threads to be scheduled while the poll's time runs out.
        let put = async |number| handle.put(&format!("session/{number}"), vec![1]).await.unwrap().unwrap();
        futures::future::join_all((0..count).map(put)).await;
    };
    // Write to other keys before the first poll, during it, and between polls.
    write(10_000).await;
    let line = |after: &serde_json::Value| format!("GET /changes?prefix=config/&timeout=30s&after={after}");
    let first = line(&start);
    let (first, ()) = tokio::join!(store.request(&first, "", ""), async {
        write(10_000).await;
        store.request("PUT /map?k=config/a", "", "1").await;
    });
    let first = first.json();
    assert_eq!(first["changes"][0]["key"], "config/a");
    write(10_000).await;
    store.request("DELETE /map?k=config/a", "", "").await;
    let second = store.request(&line(&first["revision"]), "", "").await.json();
    assert_eq!(second["changes"], json!([{"key": "config/a", "version": null}]));
    assert_eq!(store.request(&format!("GET /changes?after={start}"), "", "").await.status, 410);
}

#[tokio::test]
async fn long_poll_waits_for_first_value() {
    let store = TestStore::start();
    assert_eq!(store.request("GET /value?k=a&timeout=1ms", "", "").await.status, 404);
    let (first, _) = tokio::join!(
        store.request("GET /value?k=a&timeout=1m", "", ""),
        store.request("PUT /map?k=a", "", "1")
    );
    assert_eq!((first.status, &*first.body), (200, "1"));
    assert_eq!(
        store.request("GET /value?k=a&timeout=1m", "", "").await.body,
        "1",
        "an existing value should be returned immediately"
    );
}

#[tokio::test]
async fn long_poll_follows_value_by_etag() {
    let store = TestStore::start();
    store.request("PUT /map?k=a", "", "1").await;
    let etag = store.request("GET /value?k=a", "", "").await.header("ETag").unwrap().to_owned();
    let if_none_match = format!("If-None-Match: {etag}\r\n");
    assert_eq!(store.request("GET /value?k=a&timeout=1ms", &if_none_match, "").await.status, 304);
    let (response, _) = tokio::join!(
        store.request("GET /value?k=a&timeout=1m", &if_none_match, ""),
        store.request("PUT /map?k=a", "", "2")
    );
    assert_eq!((response.status, &*response.body), (200, "2"));
    let if_none_match = format!("If-None-Match: {}\r\n", response.header("ETag").unwrap());
    let (response, _) = tokio::join!(
        store.request("GET /value?k=a&timeout=1m", &if_none_match, ""),
        store.request("DELETE /map?k=a", "", "")
    );
    assert_eq!(response.status, 404);
}

#[tokio::test]
async fn handle_supports_read_write_and_watch() {
    let store = TestStore::start();
    let handle = store.service.store().unwrap();
    let mut watched = handle.watch("a").await.unwrap();
    assert_eq!(*watched.borrow_and_update(), None);
    store.request("PUT /map?k=a", "", "1").await;
    let is_expected = |current: &Option<Arc<[u8]>>| current.as_deref() == Some(b"1");
    with_step_timeout("the value", watched.wait_for(is_expected)).await.unwrap();
    handle.put("a", b"2".to_vec()).await.unwrap().unwrap();
    assert_eq!(handle.get("a").await.unwrap().as_deref(), Some(b"2".as_slice()));
    assert_eq!(store.request("GET /value?k=a", "", "").await.body, "2");
    let mut listed = handle.watch_prefix("d/", Arc::default(), 2).await.unwrap();
    assert!(listed.borrow_and_update().keys.is_empty());
    for (key, keys) in [("d/2", vec!["d/2"]), ("d/3", vec!["d/2", "d/3"])] {
        handle.put(key, Vec::new()).await.unwrap().unwrap();
        with_step_timeout(key, listed.wait_for(|current| *current.keys == *keys)).await.unwrap();
    }
    // The list is at its limit, so new keys only appear once a listed key is deleted.
    for key in ["d/0", "d/1"] {
        handle.put(key, Vec::new()).await.unwrap().unwrap();
    }
    store.request("DELETE /map?k=d/2", "", "").await;
    with_step_timeout("the next key", listed.changed()).await.unwrap();
    assert_eq!(*listed.borrow().keys, ["d/0", "d/3"]);
    let known = ["d/1", "d/3", "d/gone"].map(str::to_owned);
    let listed = handle
        .watch_prefix(
            "d/",
            Arc::new(known.map(|key| sidecar_kv_server::PreviouslySeenKey { key, existed_at_millis: None })),
            2,
        )
        .await
        .unwrap();
    assert_eq!(*listed.borrow().keys, ["d/1", "d/3"]);
    let TestStore { listener, mut service, .. } = store;
    drop(listener);
    with_step_timeout("shutdown", service.shutdown(STEP_TIMEOUT)).await;
    assert!(handle.get("a").await.is_err());
    with_step_timeout("the watch to close", async { while watched.changed().await.is_ok() {} }).await;
}
