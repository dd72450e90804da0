//! Request coalescing tests. Several clients of one pod request the same uncached object. The origin
//! authorizes each request but sends the body only once.

use std::sync::Arc;

use serde_json::json;
use testkit::pattern;
use tokio::{io::AsyncReadExt, sync::Semaphore};

use super::support::{CacheFixture, format_request};
use crate::support::{RawClient, wait_until, with_step_timeout};

const OBJECT_SIZE: usize = 5_000_000;

/// Starts a download by the first client, which the origin pauses halfway through the body.
async fn start_paused_download() -> (CacheFixture, RawClient, Arc<Semaphore>, Vec<u8>) {
    let cached = CacheFixture::new(json!({"timeout": "10s"})).await;
    let gate = Arc::new(Semaphore::new(0));
    let content = pattern(OBJECT_SIZE);
    cached.put("/b/k", content.clone());
    cached.origin.state().body_gate = Some(Arc::clone(&gate));
    cached.origin.state().readers.insert("bob".to_owned());
    let first = send_get(&cached, "alice", "").await;
    wait_until("the origin has responded", || cached.origin.take_statuses() == [200]).await;
    (cached, first, gate, content)
}

async fn send_get(cached: &CacheFixture, user: &str, headers: &str) -> RawClient {
    let mut client = cached.sidecar.client().await;
    client.send(format_request("GET", user, "/b/k", headers)).await;
    client
}

#[tokio::test]
async fn shares_body_but_authorizes_each_client() {
    let (cached, mut first, gate, content) = start_paused_download().await;
    // The sidecar learns about the object from the first response.
    first.receive_head().await;
    // A range is shared only once the download has reached its start.
    let mut body = vec![0; OBJECT_SIZE];
    let (start, rest) = body.split_at_mut(1_100_000);
    with_step_timeout("the start of the body", first.reader.read_exact(start)).await.unwrap();
    let mut others =
        [send_get(&cached, "bob", "").await, send_get(&cached, "alice", "Range: bytes=1000000-\r\n").await];
    assert_eq!(cached.request("mallory", "/b/k", "").await.status(), 403);
    let mut statuses = Vec::new();
    wait_until("all requests reach the origin", || {
        statuses.extend(cached.origin.take_statuses());
        statuses.len() == 3
    })
    .await;
    statuses.sort_unstable();
    assert_eq!(statuses, [304, 304, 403]);
    // Both clients have joined the download once they have their headers.
    let [full, part] = &mut others;
    let (full_head, part_head) = (full.receive_head().await, part.receive_head().await);
    assert_eq!(part_head.header("content-range"), Some("bytes 1000000-4999999/5000000"));
    assert_eq!(full_head.header("content-length"), Some("5000000"));
    // Only the last 4 MiB stay in memory, and a reader that falls behind may go to the origin.
    let mut copy = vec![0; OBJECT_SIZE];
    let (copy_start, copy_rest) = copy.split_at_mut(1_100_000);
    with_step_timeout("the start of the copy", full.reader.read_exact(copy_start)).await.unwrap();
    gate.add_permits(1);
    with_step_timeout("the rest of the body", first.reader.read_exact(rest)).await.unwrap();
    assert!(body == content);
    with_step_timeout("the rest of the copy", full.reader.read_exact(copy_rest)).await.unwrap();
    assert!(copy == content);
    assert!(part.receive_body(part_head).await.unwrap() == content[1_000_000..]);
    assert_eq!(cached.origin.take_statuses(), [0; 0]);
}

#[tokio::test]
async fn joins_shared_body_when_response_matches() {
    let (cached, mut first, gate, content) = start_paused_download().await;
    let head = first.receive_head().await;
    // The signature covers `If-None-Match`, so the sidecar cannot add that header.
    let signed =
        "Authorization: AWS4-HMAC-SHA256 Credential=bob/x, SignedHeaders=host;if-none-match, Signature=y\r\n";
    let mut other = send_get(&cached, "", signed).await;
    let other_head = other.receive_head().await;
    assert_eq!(other_head.header("cache-status"), Some("sidecar; fwd=stale; detail=body-from-store"));
    // The abandoned origin body may consume one of the permits.
    gate.add_permits(2);
    assert!(first.receive_body(head).await.unwrap() == content);
    assert!(other.receive_body(other_head).await.unwrap() == content);
}

#[tokio::test]
async fn switches_to_store_only_for_same_version() {
    // The object is stored as a single piece, which the index lists by its start offset.
    let cached = CacheFixture::new(json!({})).await;
    let content = pattern(4_300_000);
    cached.put("/b/k", content.clone());
    cached.warm("/b/k").await;
    // The signature covers `If-None-Match`, so the sidecar cannot add that header.
    let signed = "Authorization: AWS4-HMAC-SHA256 Credential=alice/x, SignedHeaders=host;if-none-match, Signature=y\r\n";
    let response = cached.request("", "/b/k", signed).await;
    assert_eq!(response.header("cache-status"), Some("sidecar; fwd=stale; detail=body-from-store"));
    assert!(response.body == content);
    let new: Vec<u8> = content.into_iter().rev().collect();
    cached.put("/b/k", new.clone());
    assert!(cached.request("", "/b/k", signed).await.body == new);
}

#[tokio::test]
async fn new_version_not_mixed_with_inflight_download() {
    let (cached, mut first, gate, content) = start_paused_download().await;
    let head = first.receive_head().await;
    let new: Vec<u8> = content.iter().rev().copied().collect();
    cached.put("/b/k", new.clone());
    let mut other = send_get(&cached, "bob", "").await;
    gate.add_permits(2);
    assert!(other.receive().await.unwrap().body == new);
    assert!(first.receive_body(head).await.unwrap() == content);
    assert_eq!(cached.origin.take_statuses(), [200]);
}

#[tokio::test]
async fn resumes_from_origin_when_first_client_disconnects() {
    let (cached, mut first, gate, content) = start_paused_download().await;
    first.receive_head().await;
    let mut other = send_get(&cached, "bob", "").await;
    let head = other.receive_head().await;
    assert_eq!(cached.origin.take_statuses(), [304]);
    first.reset();
    // The abandoned body of the first client may consume one of the permits.
    gate.add_permits(2);
    assert!(other.receive_body(head).await.unwrap() == content);
    assert!(
        matches!(cached.origin.take_statuses()[..], [] | [206]),
        "only the missing remainder may be fetched"
    );
}

#[tokio::test]
async fn read_that_cannot_resume_does_not_follow_download() {
    let signed =
        "Authorization: AWS4-HMAC-SHA256 Credential=bob/x, SignedHeaders=host;if-match, Signature=y\r\n";
    for has_if_range in [true, false] {
        let (cached, mut first, gate, content) = start_paused_download().await;
        let etag = first.receive_head().await.header("etag").unwrap().to_owned();
        let mut other = match has_if_range {
            true => send_get(&cached, "bob", &format!("Range: bytes=0-\r\nIf-Range: {etag}\r\n")).await,
            false => send_get(&cached, "", signed).await,
        };
        let head = other.receive_head().await;
        assert_eq!(cached.origin.take_statuses().last(), Some(&head.status()), "If-Range: {has_if_range}");
        first.reset();
        // The abandoned body of the first client may consume one of the permits.
        gate.add_permits(2);
        assert!(other.receive_body(head).await.unwrap() == content, "If-Range: {has_if_range}");
    }
}

#[tokio::test]
async fn read_does_not_depend_on_download_that_has_passed_it() {
    let cached = CacheFixture::new(json!({"timeout": "10s"})).await;
    let gate = Arc::new(Semaphore::new(0));
    let content = pattern(12_000_000);
    cached.put("/b/k", content.clone());
    // With the first piece stored, the download below has no backlog that would make it skip the second.
    cached.request("alice", "/b/k", "Range: bytes=0-4194303\r\n").await;
    wait_until("the first piece is stored", || !cached.store.state().cache_index_keys().is_empty()).await;
    // The origin pauses in the second piece, whose start is by then neither in memory nor in the bucket.
    cached.origin.state().body_gate = Some(Arc::clone(&gate));
    let signed = "Authorization: AWS4-HMAC-SHA256 Credential=alice/x, SignedHeaders=host;range, Signature=y\r\n\
                  Range: bytes=0-11999999\r\n";
    let mut first = send_get(&cached, "", signed).await;
    first.receive_head().await;
    with_step_timeout("half of the body", first.reader.read_exact(&mut vec![0; 5_900_000])).await.unwrap();

    let mut other = send_get(&cached, "alice", "Range: bytes=0-4999999\r\n").await;
    let head = other.receive_head().await;
    cached.put("/b/k", "overwritten");
    first.reset();
    // The abandoned body of the first client may consume one of the permits.
    gate.add_permits(2);
    assert!(other.receive_body(head).await.unwrap() == content[..5_000_000]);
}
