//! Reads by the AWS SDK for Java, which asks Amazon S3 to append a checksum.

use std::ops::Range;

use serde_json::json;
use testkit::{pattern, s3::MockS3};

use super::{
    origin::OriginEvent,
    support::{CacheFixture, disk_cache_listener, format_request},
};
use crate::support::{RawClient, listener_config};

const PATH: &str = "/b/k";
const JAVA: &str = "x-amz-te: append-md5\r\n";
const LENGTH: usize = 300_000;

fn range_line(range: &Range<usize>) -> String {
    format!("Range: bytes={}-{}\r\n", range.start, range.end - 1)
}

#[tokio::test]
async fn java_and_other_clients_share_bytes() {
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    let content = pattern(LENGTH);
    cached.put(PATH, content.clone());
    for (lines, range, statuses) in [
        (JAVA, 1000..200_000, &[200][..]),
        ("", 2000..3000, &[304]),
        (JAVA, 1000..2000, &[304]),
        (JAVA, 0..LENGTH, &[200]),
        ("", 0..LENGTH, &[304]),
    ] {
        let response = cached.request("alice", PATH, &format!("{lines}{}", range_line(&range))).await;
        let content_range = format!("bytes {}-{}/{LENGTH}", range.start, range.end - 1);
        assert_eq!((response.status(), response.header("content-range")), (206, Some(&*content_range)));
        assert_eq!(response.header("x-amz-transfer-encoding"), None);
        assert!(response.body == content[range]);
        assert_eq!(cached.origin.take_statuses(), statuses);
    }
    let whole = cached.request("alice", PATH, JAVA).await;
    assert!(whole.status() == 200 && whole.body == content && whole.header("x-amz-content-range").is_none());
}

#[tokio::test]
async fn client_that_wants_stored_checksums_keeps_bytes() {
    const CHECKSUMS: &str = "x-amz-checksum-mode: ENABLED\r\n";
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    cached.put(PATH, pattern(2 << 20));
    cached.request("alice", PATH, JAVA).await;
    cached.request_until(PATH, &[304]).await;
    for statuses in [[200], [304]] {
        assert_eq!(cached.origin_statuses("alice", PATH, CHECKSUMS).await, statuses);
    }
}

#[tokio::test]
async fn wrong_checksum_aborts_response_and_is_not_stored() {
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    let content = pattern(LENGTH);
    cached.put(PATH, content.clone());
    cached.origin.state().events = [OriginEvent::Corrupt].into();
    let mut client = cached.sidecar.client().await;
    client.send(format_request("GET", "alice", PATH, JAVA)).await;
    assert!(client.receive().await.is_err());
    assert_eq!(cached.aborted_bodies("ChecksumMismatch"), 1.0);
    assert!(cached.request("alice", PATH, "").await.body == content);
}

#[tokio::test]
async fn interrupted_download_resumes_with_and_without_cache() {
    let directory = tempfile::tempdir().unwrap();
    let plain = listener_config("test", 0, json!({}));
    for (listener, strips_checksum) in [(disk_cache_listener(&directory, json!({})), true), (plain, false)] {
        let cached = CacheFixture::with_listener(MockS3::start().await, listener).await;
        cached.put(PATH, pattern(LENGTH));
        let request = format_request("GET", "alice", PATH, &format!("{JAVA}{}", range_line(&(16..LENGTH))));
        let mut direct = RawClient::connect(cached.origin.address).await;
        direct.send(&request).await;
        let expected = direct.receive().await.unwrap().body;
        cached.origin.state().events = [OriginEvent::Truncate].into();
        let mut client = cached.sidecar.client().await;
        client.send(&request).await;
        let body = client.receive().await.unwrap().body;
        assert!(body == expected[..expected.len() - if strips_checksum { 16 } else { 0 }]);
        assert_eq!(cached.sidecar.metric_sum("sidecar_http_resumed_total", ""), 1.0);
    }
}
