//! Large reads from an origin that limits the rate of each connection.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use futures::future::join_all;
use serde_json::json;
use tempfile::TempDir;
use testkit::s3::MockS3;
use tokio::{
    io::AsyncReadExt,
    time::{sleep, timeout},
};

use super::{
    oracle::{comparable_parts, seed},
    origin::{MockOrigin, OriginEvent, OriginFault, OriginObject},
    support::{CacheFixture, OLD_MTIME, disk_cache_listener, format_request, random_bytes},
};
use crate::support::{RawClient, wait_until};

const MIB: usize = 1 << 20;
const PATH: &str = "/b/model";
const CHECKSUMS: &str = "x-amz-checksum-mode: ENABLED\r\n";
/// About 6 MB/s.
const PACE: Duration = Duration::from_millis(20);

async fn with_slow_origin(length: usize, fault: Option<OriginFault>) -> (CacheFixture, Bytes, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let listener = disk_cache_listener(&directory, json!({}));
    let cached =
        CacheFixture::with_origin(MockOrigin::start(fault).await, MockS3::start().await, listener).await;
    let content = random_bytes(length);
    cached.put(PATH, content.clone());
    cached.origin.state().pace = Some(PACE);
    (cached, content, directory)
}

fn range_line(range: &Range<usize>) -> String {
    format!("Range: bytes={}-{}\r\n", range.start, range.end - 1)
}

#[tokio::test]
async fn concurrent_readers_share_parallel_download() {
    for readers in [1, 4] {
        let (cached, content, _directory) = with_slow_origin(32 * MIB, None).await;
        let responses = join_all((0..readers).map(|_| cached.request("alice", PATH, CHECKSUMS))).await;
        let sent = cached.origin.state().paced_bytes;
        assert!(sent <= content.len() * 13 / 10, "the origin sent {sent} bytes to {readers} readers");
        assert!(cached.origin.state().max_concurrent_bodies >= 4);
        if readers == 1 {
            // The first response may have stored one buffer more than it had sent.
            assert!(cached.sidecar.metric("sidecar_http_cache_bytes_total").unwrap() < MIB as f64);
        }
        assert_eq!(cached.origin_statuses("alice", PATH, CHECKSUMS).await, [304]);
        assert_eq!(cached.request("bob", PATH, CHECKSUMS).await.status(), 403);

        cached.origin.state().pace = None;
        let mut direct = RawClient::connect(cached.origin.address).await;
        direct.send(format_request("GET", "alice", PATH, CHECKSUMS)).await;
        let expected = direct.receive().await.unwrap();
        assert!(responses.iter().all(|response| comparable_parts(response) == comparable_parts(&expected)));
    }
}

#[tokio::test]
async fn download_stops_ahead_of_stalled_client() {
    let (cached, content, _directory) = with_slow_origin(128 * MIB, None).await;
    cached.origin.state().pace = Some(PACE / 4);
    let mut client = cached.sidecar.client().await;
    client.send(format_request("GET", "alice", PATH, "")).await;
    let mut stream = client.into_stream();
    let mut received = 0;
    let mut buffer = vec![0; MIB];
    while cached.origin.state().served_ranges.is_empty() {
        received += stream.read(&mut buffer).await.unwrap();
        assert!(received < content.len() / 4, "nothing was requested ahead");
    }
    let mut sent = 0;
    while cached.origin.state().paced_bytes != sent {
        sent = cached.origin.state().paced_bytes;
        sleep(Duration::from_millis(500)).await;
    }
    // The sockets hold a few more mebibytes.
    assert!(sent <= 4 * received + 24 * MIB, "the origin sent {sent} bytes, and the client read {received}");
}

#[tokio::test]
async fn response_continues_if_blocks_are_refused() {
    for fault in [Some(OriginFault::FullBodyForRange), None] {
        let (cached, content, _directory) = with_slow_origin(16 * MIB, fault).await;
        let mut client = cached.sidecar.client().await;
        client.send(format_request("GET", "alice", PATH, "")).await;
        let head = client.receive_head().await;
        if fault.is_none() {
            cached.origin.state().readers.clear();
        }
        assert!(client.receive_body(head).await.unwrap() == content);
        let statuses = cached.origin.take_statuses();
        assert!(statuses.len() <= 9 && !statuses.contains(&206), "{statuses:?}");
    }
}

#[tokio::test]
async fn blocks_leave_half_of_connection_limit() {
    let directory = tempfile::tempdir().unwrap();
    let mut listener = disk_cache_listener(&directory, json!({}));
    listener.settings.backend_limits = serde_json::from_value(json!({"maxConnections": 6})).unwrap();
    let cached = CacheFixture::with_listener(MockS3::start().await, listener).await;
    let content = random_bytes(16 * MIB);
    cached.put(PATH, content.clone());
    cached.origin.state().pace = Some(PACE);
    assert!(cached.request("alice", PATH, "").await.body == content);
    // A replacement overlaps with the response that it replaces, whose end the origin may notice late.
    assert!(cached.origin.state().max_concurrent_bodies <= 5);
}

#[tokio::test]
async fn blocks_come_from_first_backend() {
    let (cached, content, _directory) = with_slow_origin(24 * MIB, None).await;
    let other = MockOrigin::start(None).await;
    let mut copy = cached.origin.state().objects[PATH].clone();
    copy.etag = "\"other\"".to_owned();
    other.state().objects.insert(PATH.to_owned(), copy);
    other.state().readers.insert("alice".to_owned());
    other.state().pace = Some(PACE);
    cached.sidecar.sites[0].set_backends(&[cached.origin.sidecar_facing_address, other.address]);
    wait_until("both backends are in use", || {
        cached.sidecar.metric_sum("sidecar_http_backend_up", "") == 2.0
    })
    .await;
    assert!(cached.request("alice", PATH, "").await.body == content);
    let statuses = [cached.origin.take_statuses(), other.take_statuses()];
    assert!(statuses.iter().any(Vec::is_empty) && statuses.concat().contains(&206), "{statuses:?}");
}

#[tokio::test]
async fn short_read_costs_at_most_four_times_its_bytes() {
    for (lines, wanted) in [("", MIB / 2), ("Range: bytes=1-\r\n", 3 * MIB)] {
        let (cached, _, _directory) = with_slow_origin(32 * MIB, None).await;
        let mut client = cached.sidecar.client().await;
        client.send(format_request("GET", "alice", PATH, lines)).await;
        let mut stream = client.into_stream();
        stream.read_exact(&mut vec![0; wanted]).await.unwrap();
        let requested: usize = cached
            .origin
            .state()
            .served_ranges
            .iter()
            .filter_map(|range| {
                let (first, last) = range["bytes=".len()..].split_once('-')?;
                let (first, last) = (first.parse::<usize>().ok()?, last.parse::<usize>().ok()?);
                // The replacement of the first response is read only as far as the client gets.
                (last + 1 < 32 * MIB).then_some(last + 1 - first)
            })
            .sum();
        assert!(requested <= 3 * wanted, "{requested} bytes were requested ahead of {wanted}");
    }
}

#[tokio::test]
async fn gaps_are_requested_in_parallel() {
    let (cached, content, _directory) = with_slow_origin(16 * MIB, None).await;
    let spans = (0..8).map(|number| range_line(&(2 * number * MIB..(2 * number + 1) * MIB)));
    join_all(spans.map(async |range| cached.request("alice", PATH, &range).await)).await;
    cached.origin.state().max_concurrent_bodies = 0;
    assert!(cached.request("alice", PATH, "").await.body == content);
    assert_eq!(cached.origin.state().paced_bytes, content.len());
    assert_eq!(cached.result_count("Hit"), 0.0);
    assert!(cached.origin.state().max_concurrent_bodies >= 4);
}

/// Concurrent clients read large ranges among overwrites, broken responses and clients that leave.
#[tokio::test]
async fn random_large_reads_match_origin() {
    const LENGTH: usize = 20 * MIB;
    let seed = seed();
    println!("reproduce with SEED={seed}");
    let mut rng = Rng::with_seed(seed);
    let (cached, content, _directory) = with_slow_origin(LENGTH + MIB, None).await;
    cached.origin.state().pace = Some(PACE / 2);
    let version = |number: usize| {
        OriginObject::new(content.slice(number..number + LENGTH), "text/csv", OLD_MTIME + number as i64)
    };
    for step in 0..8 {
        let versions = [version(2 * step), version(2 * step + 1)];
        let is_overwritten = step % 2 == 1;
        {
            let mut state = cached.origin.state();
            state.objects.insert(PATH.to_owned(), versions[0].clone());
            let event = if is_overwritten {
                OriginEvent::Overwrite(versions[1].clone())
            } else {
                OriginEvent::Truncate
            };
            state.events = (0..rng.usize(..12)).map(|_| OriginEvent::Nothing).chain([event]).collect();
        }
        let reads = ["alice", "alice", "alice", "bob"].map(|user| {
            let range = rng.bool().then(|| rng.usize(..2 * MIB)..LENGTH - rng.usize(..2 * MIB));
            (user, range, Duration::from_millis(rng.u64(..400)), rng.u8(..4) == 0)
        });
        join_all(reads.map(async |(user, range, delay, leaves)| {
            if !leaves {
                sleep(delay).await;
            }
            let mut client = cached.sidecar.client().await;
            client
                .send(format_request("GET", user, PATH, &range.as_ref().map(range_line).unwrap_or_default()))
                .await;
            let head = client.receive_head().await;
            if user == "bob" {
                return assert_eq!(head.status(), 403, "step {step}");
            }
            let sent = versions.iter().find(|version| head.header("etag") == Some(&version.etag)).unwrap();
            match timeout(if leaves { delay } else { Duration::MAX }, client.receive_body(head)).await {
                Ok(Ok(body)) => assert!(body == sent.content[range.unwrap_or(0..LENGTH)], "step {step}"),
                Ok(Err(error)) => panic!("step {step}: {error:?}"),
                Err(_) => client.reset(),
            }
        }))
        .await;
    }
    assert!(cached.origin.state().max_concurrent_bodies >= 4);
}
