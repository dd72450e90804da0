//! `revalidateAfter` with an object that is overwritten at the origin while parts of it are cached.

use jiff::Timestamp;
use serde_json::json;
use tempfile::TempDir;

use super::support::{CacheFixture, format_request};

/// Returns a cache that has the first two columns of an object that has since been overwritten.
async fn overwritten() -> (CacheFixture, TempDir) {
    let (cached, directory) = CacheFixture::on_disk(json!({"revalidateAfter": "1h"})).await;
    cached.put("/b/k", "abc");
    assert_eq!(size(&cached).await, "3");
    assert_eq!(read(&cached, "alice", &[0, 1]).await, "ab");
    cached.put("/b/k", "ABCD");
    (cached, directory)
}

/// Reads one byte per request, with `!` in place of a 412.
async fn read(cached: &CacheFixture, user: &str, offsets: &[u8]) -> String {
    let mut text = String::new();
    for offset in offsets {
        let response = cached.request(user, "/b/k", &format!("Range: bytes={offset}-{offset}\r\n")).await;
        text.push(if response.status() == 412 { '!' } else { response.body[0].into() });
    }
    text
}

async fn size(cached: &CacheFixture) -> String {
    let mut client = cached.sidecar.client().await;
    client.send(format_request("HEAD", "alice", "/b/k", "")).await;
    client.receive_head().await.header("content-length").unwrap().to_owned()
}

#[tokio::test]
async fn new_version_fails_until_reader_starts_over() {
    let (cached, _directory) = overwritten().await;
    assert_eq!(read(&cached, "alice", &[0, 1, 2, 2, 1]).await, "ab!!!");
    assert_eq!(read(&cached, "alice", &[0, 1, 2]).await, "ABC");
}

#[tokio::test]
async fn versions_are_not_mixed_when_grant_ends() {
    let (mut cached, _directory) = overwritten().await;
    assert_eq!(read(&cached, "alice", &[0]).await, "a");
    cached.sidecar.reconfigure(|_| {});
    assert_eq!(read(&cached, "alice", &[1]).await, "!");
}

#[tokio::test]
async fn versions_are_not_mixed_when_other_user_refreshes_object() {
    let (cached, _directory) = overwritten().await;
    cached.origin.state().readers.insert("bob".to_owned());
    assert_eq!(read(&cached, "alice", &[0]).await, "a");
    assert_eq!(read(&cached, "bob", &[1, 2]).await, "BC");
    assert_eq!(read(&cached, "alice", &[1]).await, "!");
}

#[tokio::test]
async fn old_size_is_not_combined_with_new_bytes() {
    let (cached, _directory) = overwritten().await;
    // A version this recent is not cached.
    cached.origin.state().objects.get_mut("/b/k").unwrap().modified = Timestamp::now().as_second();
    assert_eq!(size(&cached).await, "3");
    assert_eq!(read(&cached, "alice", &[2]).await, "!");
    assert_eq!(size(&cached).await, "4");
    assert_eq!(read(&cached, "alice", &[3, 0]).await, "DA");
}

#[tokio::test]
async fn reader_without_old_parts_gets_new_version() {
    let (cached, _directory) = overwritten().await;
    assert_eq!(read(&cached, "alice", &[2, 0, 1]).await, "CAB");
}

#[tokio::test]
async fn write_through_listener_fails_no_read() {
    let (cached, _directory) = overwritten().await;
    assert_eq!(read(&cached, "alice", &[0]).await, "a");
    let mut client = cached.sidecar.client().await;
    client.send(format_request("PUT", "alice", "/b/k", "Content-Length: 3\r\n") + "xyz").await;
    client.receive().await.unwrap();
    assert_eq!(read(&cached, "alice", &[2, 0]).await, "zx");
}
