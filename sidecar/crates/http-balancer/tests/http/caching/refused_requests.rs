//! A response that has begun completes although the origin refuses further requests.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::json;
use tempfile::TempDir;
use tokio::{io::AsyncReadExt, sync::Semaphore};

use super::{
    origin::{OriginEvent, OriginObject},
    support::{CacheFixture, OLD_MTIME, format_request, random_bytes},
};
use crate::support::{HttpMessage, RawClient, wait_until};

const MIB: usize = 1 << 20;
const PATH: &str = "/b/k";

async fn with_object(length: usize, cached_spans: &[(usize, usize)]) -> (CacheFixture, Bytes, TempDir) {
    let (cached, directory) = CacheFixture::on_disk(json!({})).await;
    let content = random_bytes(length);
    cached.put(PATH, content.clone());
    for (start, end) in cached_spans {
        let range = format!("Range: bytes={}-{}\r\n", start * MIB, end * MIB - 1);
        while cached.origin_statuses("alice", PATH, &range).await != [304] {}
    }
    (cached, content, directory)
}

async fn begin(cached: &CacheFixture, lines: &str) -> (RawClient, HttpMessage) {
    let mut client = cached.sidecar.client().await;
    client.send(format_request("GET", "alice", PATH, lines)).await;
    let head = client.receive_head().await;
    (client, head)
}

/// Replaces the object through the listener, and lets another client cache the new version.
async fn overwrite(cached: &CacheFixture) {
    let mut writer = cached.sidecar.client().await;
    writer.send(format_request("PUT", "alice", PATH, "Content-Length: 0\r\n")).await;
    assert_eq!(writer.receive().await.unwrap().status(), 200);
    cached.origin.state().objects.insert(PATH.to_owned(), OriginObject::new("new", "a/b", OLD_MTIME + 1));
    assert_eq!(cached.request("alice", PATH, "").await.body, b"new");
}

#[tokio::test]
async fn partial_hit_outlasts_overwrite() {
    let (cached, content, _directory) = with_object(40 * MIB, &[(0, 16), (20, 24), (30, 32)]).await;
    let (mut client, head) = begin(&cached, "").await;
    assert_eq!(cached.origin.take_statuses(), [206; 3]);
    overwrite(&cached).await;
    assert!(client.receive_body(head).await.unwrap() == content);
}

#[tokio::test]
async fn parallel_download_outlasts_overwrite() {
    let (cached, content, _directory) = with_object(32 * MIB, &[]).await;
    cached.origin.state().pace = Some(Duration::from_millis(20));
    let (mut client, head) = begin(&cached, "").await;
    let (body, ()) = tokio::join!(client.receive_body(head), async {
        wait_until("blocks are requested", || cached.origin.state().served_ranges.len() >= 3).await;
        overwrite(&cached).await;
    });
    assert!(body.unwrap() == content);
}

#[tokio::test]
async fn follower_needs_no_request_if_leader_stalls_or_leaves() {
    for leaves in [false, true] {
        let (cached, content, _directory) = with_object(32 * MIB, &[]).await;
        let gate = Arc::new(Semaphore::new(0));
        cached.origin.state().body_gate = Some(Arc::clone(&gate));
        let (leader, _) = begin(&cached, "").await;
        let (mut follower, head) = begin(&cached, "").await;
        cached.origin.state().readers.clear();
        if leaves {
            leader.reset();
        }
        gate.add_permits(1);
        assert!(follower.receive_body(head).await.unwrap() == content, "{leaves}");
        assert_eq!(cached.origin.take_statuses(), [200, 304]);
    }
}

#[tokio::test]
async fn refused_follower_goes_back_to_stalled_download() {
    let (cached, _directory) = CacheFixture::on_disk(json!({"timeout": "250ms"})).await;
    let content = random_bytes(4 * MIB);
    cached.put(PATH, content.clone());
    let gate = Arc::new(Semaphore::new(0));
    cached.origin.state().body_gate = Some(Arc::clone(&gate));
    let (_leader, _) = begin(&cached, "").await;
    let (mut follower, head) = begin(&cached, "").await;
    cached.origin.state().readers.clear();
    // If the machine is too busy for the cache's timeout, the follower has a response of its own instead.
    let has_own_response = cached.origin.take_statuses() != [200, 304];
    let (body, ()) = tokio::join!(follower.receive_body(head), async {
        wait_until("the follower is refused", || has_own_response || cached.origin.take_statuses() == [403])
            .await;
        gate.add_permits(2);
    });
    assert!(body.unwrap() == content);
}

#[tokio::test]
async fn gap_of_open_range_is_retried_after_throttling() {
    let (cached, content, _directory) = with_object(2 * MIB, &[(0, 1)]).await;
    cached.origin.state().events =
        [OriginEvent::Nothing, OriginEvent::SlowDown, OriginEvent::SlowDown].into();
    assert!(cached.request("alice", PATH, "Range: bytes=5-\r\n").await.body == content[5..]);
    assert_eq!(cached.origin.take_statuses(), [304, 503, 503, 206]);
}

#[tokio::test]
async fn gap_of_open_range_waits_until_client_has_read() {
    let (cached, _, _directory) = with_object(MIB, &[]).await;
    cached.request("alice", PATH, "Range: bytes=0-19999\r\n").await;
    let mut client = cached.sidecar.client().await;
    cached.origin.take_statuses();
    client.send(format_request("GET", "alice", PATH, "Range: bytes=0-\r\n")).await;
    let mut stream = client.into_stream();
    stream.read_exact(&mut [0; 10_000]).await.unwrap();
    // Other requests give the sidecar time for one that it should not send.
    for _ in 0..5 {
        cached.request("alice", PATH, "Range: bytes=0-9\r\n").await;
    }
    assert_eq!(cached.origin.take_statuses(), [304; 6]);
    stream.read_exact(&mut vec![0; MIB / 2]).await.unwrap();
    assert_eq!(cached.origin.take_statuses(), [206]);
}

#[tokio::test]
async fn aborted_body_is_counted_with_its_cause() {
    let (cached, _, _directory) = with_object(2 * MIB, &[(0, 1)]).await;
    let (mut client, head) = begin(&cached, "Range: bytes=5-\r\n").await;
    cached.origin.state().readers.clear();
    assert!(client.receive_body(head).await.is_err());
    cached.origin.state().readers.insert("alice".to_owned());
    let (mut client, head) = begin(&cached, "Range: bytes=5-\r\n").await;
    overwrite(&cached).await;
    assert!(client.receive_body(head).await.is_err());
    assert_eq!(["Denied", "Changed"].map(|cause| cached.aborted_bodies(cause)), [1.0, 1.0]);
}
