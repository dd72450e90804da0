//! Reads of which the cache has only some bytes.

use std::{fs, mem, ops::Range, os::unix::fs::FileExt};

use bytes::Bytes;
use fastrand::Rng;
use futures::future::join_all;
use http::Request;
use serde_json::json;
use tempfile::TempDir;
use testkit::s3::MockS3;

use super::{
    oracle::{comparable_parts, seed},
    origin::{OriginEvent, OriginObject},
    support::{CacheFixture, OLD_MTIME, disk_cache_listener, format_request, sign_as_alice},
};
use crate::support::{
    HttpMessage, RawClient,
    h2::{H2Client, collect_body},
    wait_until, with_step_timeout,
};

const MIB: usize = 1 << 20;
const PATH: &str = "/b/k";
const UNSIGNED: &str = "host";
const SIGNED: &str = "host;range";

struct PartlyCached {
    cached: CacheFixture,
    content: Bytes,
    directory: TempDir,
}

impl PartlyCached {
    /// Creates an object and caches some spans of it. All numbers are in MiB.
    async fn new(size: usize, spans: &[(usize, usize)]) -> Self {
        Self::with_cache(CacheFixture::on_disk(json!({})).await, size, spans).await
    }

    /// Like [`Self::new`], with a fill key of the user `filler`, who may read.
    async fn with_fill_key(capacity: &str, size: usize, spans: &[(usize, usize)]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let key = directory.path().join("key");
        fs::write(&key, "filler").unwrap();
        let fill = json!({"awsSigv4": {"region": "eu-west-1", "accessKeyFile": key, "secretKeyFile": key}});
        let listener =
            disk_cache_listener(&directory, json!({"fill": fill, "local": {"capacity": capacity}}));
        let cached = CacheFixture::with_listener(MockS3::start().await, listener).await;
        cached.origin.state().readers.insert("filler".to_owned());
        Self::with_cache((cached, directory), size, spans).await
    }

    async fn with_cache(
        (cached, directory): (CacheFixture, TempDir),
        size: usize,
        spans: &[(usize, usize)],
    ) -> Self {
        let mut content = vec![0; size * MIB];
        Rng::with_seed(1).fill(&mut content);
        let fixture = Self { cached, content: content.into(), directory };
        fixture.cached.put(PATH, fixture.content.clone());
        for (start, end) in spans {
            let repeated = async { while !fixture.read(UNSIGNED, *start..*end).await.is_empty() {} };
            with_step_timeout("the span to be cached", repeated).await;
        }
        fixture.cached.origin.take_statuses();
        fixture
    }

    /// Returns `None` if the response is aborted.
    async fn send(&self, request: &str) -> Option<HttpMessage> {
        let mut client = self.cached.sidecar.client().await;
        client.send(request).await;
        client.receive().await.ok()
    }

    /// Reads and checks a range, and returns the ranges that the origin sent. All numbers are in MiB.
    async fn read(&self, signed: &str, range: Range<usize>) -> Vec<(usize, usize)> {
        let range = range.start * MIB..range.end * MIB;
        let response = self.send(&range_request("alice", signed, &range)).await.unwrap();
        assert!(response.body == self.content[range], "{} {:?}", response.start_line, response.headers);
        let mebibytes = |offset: &str| offset.parse::<usize>().unwrap().div_ceil(MIB);
        let headers = mem::take(&mut self.cached.origin.state().served_ranges);
        // The first byte confirms a hit.
        let gaps = headers.iter().filter(|header| *header != "bytes=0-0");
        let ranges = gaps.map(|header| header["bytes=".len()..].split_once('-').unwrap());
        ranges.map(|(first, last)| (mebibytes(first), mebibytes(last))).collect()
    }

    async fn damage_disk(&self, position: u64) {
        // A change during the sidecar's own write looks like that write. Writes happen in order, so a hit for
        // a new object shows that they are done.
        self.cached.origin.state().events.clear();
        self.cached.put("/b/marker", position.to_string());
        self.cached.request_until("/b/marker", &[304]).await;
        for entry in fs::read_dir(self.directory.path().join("sidecar/test/0")).unwrap().flatten() {
            if let Ok(file) = fs::File::options().write(true).open(entry.path()) {
                // The new length reveals the change even if the file's timestamp stays the same.
                file.set_len(position.min(file.metadata().unwrap().len() / 2)).unwrap();
                file.write_all_at(b"damage", position).unwrap();
            }
        }
    }
}

fn range_request(user: &str, signed: &str, range: &Range<usize>) -> String {
    format_request("GET", user, PATH, &format!("Range: bytes={}-{}\r\n", range.start, range.end - 1))
        .replace("SignedHeaders=host", &format!("SignedHeaders={signed}"))
}

#[tokio::test]
async fn unsigned_range_fetches_only_gaps() {
    let fixture = PartlyCached::new(7, &[(0, 1), (2, 3), (5, 6)]).await;
    assert_eq!(fixture.read(UNSIGNED, 0..6).await, [(1, 2), (3, 5)]);
    assert_eq!(fixture.read(UNSIGNED, 0..6).await, []);
    let mut direct = RawClient::connect(fixture.cached.origin.address).await;
    direct.send(format_request("GET", "alice", PATH, "")).await;
    let whole = fixture.cached.request("alice", PATH, "").await;
    assert_eq!(whole.header("cache-status"), Some("sidecar; fwd=partial; stored; detail=partial-hit"));
    assert!(comparable_parts(&whole) == comparable_parts(&direct.receive().await.unwrap()));
}

#[tokio::test]
async fn bucket_supplies_spans() {
    let cache = (CacheFixture::new(json!({"timeout": "20s"})).await, tempfile::tempdir().unwrap());
    let fixture = PartlyCached::with_cache(cache, 5, &[(1, 3)]).await;
    wait_until("the span is stored", || !fixture.cached.store.state().cache_index_keys().is_empty()).await;
    assert_eq!(fixture.read(UNSIGNED, 0..5).await, [(0, 1), (3, 5)]);
}

#[tokio::test]
async fn close_gaps_share_one_request() {
    let fixture = PartlyCached::new(3, &[(2, 3)]).await;
    fixture.send(&range_request("alice", UNSIGNED, &(1000..2000))).await.unwrap();
    fixture.cached.origin.state().served_ranges.clear();
    assert_eq!(fixture.read(UNSIGNED, 0..3).await, [(0, 2)]);
}

#[tokio::test]
async fn signed_range_stops_at_cached_tail() {
    let fixture = PartlyCached::new(6, &[(0, 1), (2, 6)]).await;
    let received = || fixture.cached.sidecar.metric_sum("sidecar_http_received_bytes_total", "");
    assert_eq!(fixture.read(SIGNED, 0..6).await, [(0, 6)]);
    assert_eq!(received() as usize, (5 + 2) * MIB);
    assert_eq!(fixture.read(SIGNED, 0..6).await, []);
}

#[tokio::test]
async fn range_is_narrowed_if_sidecar_replaces_signature() {
    let directory = tempfile::tempdir().unwrap();
    let mut listener = disk_cache_listener(&directory, json!({}));
    sign_as_alice(&mut listener, &directory);
    let cached = CacheFixture::with_listener(MockS3::start().await, listener).await;
    let fixture = PartlyCached::with_cache((cached, directory), 3, &[(1, 2)]).await;
    assert_eq!(fixture.read(SIGNED, 0..3).await, [(0, 1), (2, 3)]);
}

#[tokio::test]
async fn fill_key_fetches_gaps_only_for_authorized_clients() {
    let fixture = PartlyCached::with_fill_key("1Gi", 3, &[(1, 2)]).await;
    let denied = fixture.send(&range_request("bob", SIGNED, &(0..3 * MIB))).await.unwrap();
    assert_eq!((denied.status(), denied.body.len()), (403, 0));
    assert_eq!(fixture.read(SIGNED, 0..3).await, [(0, 1), (2, 3)]);
    assert_eq!(fixture.cached.origin.take_statuses(), [403, 304, 206, 206]);
}

#[tokio::test]
async fn rejected_fill_key_falls_back_to_client_signature() {
    // The gap of an open range is requested after the response has started.
    for (range, span) in [("bytes=0-3145727", (1, 2)), ("bytes=0-", (0, 1))] {
        let fixture = PartlyCached::with_fill_key("1Gi", 3, &[span]).await;
        fixture.cached.origin.state().readers.remove("filler");
        let request = range_request("alice", SIGNED, &(0..1)).replace("bytes=0-0", range);
        assert!(fixture.send(&request).await.unwrap().body == fixture.content);
        assert_eq!(fixture.cached.origin.state().served_ranges, [range]);
        assert_eq!(fixture.cached.origin.take_statuses(), [304, 403, 206]);
        assert_eq!(
            fixture.cached.sidecar.metric_sum("sidecar_http_cache_fill_key_rejections_total", ""),
            1.0
        );
    }
}

#[tokio::test]
async fn http2_client_gets_all_parts() {
    let fixture = PartlyCached::new(4, &[(0, 1), (2, 3)]).await;
    let request = Request::get("http://s3/b/k")
        .header("authorization", "AWS4-HMAC-SHA256 Credential=alice/x, SignedHeaders=host, Signature=y");
    let client = H2Client::connect(fixture.cached.sidecar.address()).await;
    let response = client.start_request(request.body(()).unwrap()).await;
    let body = async { collect_body(response.await.unwrap().into_body()).await.unwrap().0 };
    assert!(with_step_timeout("the body", body).await == fixture.content);
    assert_eq!(fixture.cached.origin.take_statuses(), [206, 206]);
}

#[tokio::test]
async fn open_ended_read_requests_gap_only_when_reached() {
    for (signed, expected) in [(UNSIGNED, "bytes=1048576-3145727"), (SIGNED, "bytes=0-")] {
        let fixture = PartlyCached::new(3, &[(0, 1)]).await;
        let request = |user| range_request(user, signed, &(0..1)).replace("bytes=0-0", "bytes=0-");
        let mut client = fixture.cached.sidecar.client().await;
        client.send(request("alice")).await;
        client.receive_head().await;
        client.reset();
        assert_eq!(fixture.send(&request("bob")).await.unwrap().status(), 403);
        assert!(fixture.send(&request("alice")).await.unwrap().body == fixture.content);
        assert_eq!(mem::take(&mut fixture.cached.origin.state().served_ranges), [expected]);
        assert_eq!(fixture.read(signed, 1..3).await, []);
        assert_eq!(fixture.cached.origin.take_statuses(), [304, 403, 304, 206, 304]);
    }
}

#[tokio::test]
async fn hadoop_gets_short_prefix_from_cache() {
    let fixture = PartlyCached::new(3, &[(0, 1)]).await;
    let cached = fixture.send(&range_request("alice", SIGNED, &(0..1))).await.unwrap();
    let condition = format!("If-Match: {}\r\nRange:", cached.header("etag").unwrap());
    let request = range_request("alice", "host;if-match;range", &(0..3 * MIB)).replace("Range:", &condition);
    let response = fixture.send(&request).await.unwrap();
    assert_eq!(response.header("cache-status"), Some("sidecar; fwd=partial; detail=partial-hit"));
    assert!(response.body == fixture.content);
}

#[tokio::test]
async fn start_of_oversized_range_is_stored() {
    let cache = CacheFixture::on_disk(json!({"local": {"capacity": "4Mi"}})).await;
    let fixture = PartlyCached::with_cache(cache, 6, &[]).await;
    fixture.read(SIGNED, 1..6).await;
    assert_eq!(fixture.read(UNSIGNED, 1..4).await, [(3, 4)]);
}

#[tokio::test]
async fn overwrite_between_gaps_restarts_response() {
    let new = Bytes::from(vec![7; 3 * MIB]);
    let overwrite = || OriginEvent::Overwrite(OriginObject::new(new.clone(), "a/b", OLD_MTIME + 1));
    for (events, statuses) in [
        ([overwrite(), OriginEvent::Nothing], &[412, 206][..]),
        ([OriginEvent::Nothing, overwrite()], &[206, 412, 206]),
    ] {
        let fixture = PartlyCached::new(3, &[(1, 2)]).await;
        fixture.cached.origin.state().events = events.into();
        let response = fixture.send(&range_request("alice", UNSIGNED, &(0..3 * MIB))).await;
        assert!(response.unwrap().body == new);
        assert_eq!(fixture.cached.origin.take_statuses(), statuses);
    }
}

#[tokio::test]
async fn failed_parts_are_fetched_again() {
    for signed in [UNSIGNED, SIGNED] {
        let fixture = PartlyCached::new(6, &[(0, 1), (4, 6)]).await;
        fixture.damage_disk(100).await;
        fixture.cached.origin.state().events = [OriginEvent::Truncate, OriginEvent::Truncate].into();
        assert!(fixture.read(signed, 0..6).await.len() >= 3);
    }
}

#[tokio::test]
async fn random_ranges_never_mix_versions() {
    let cache = CacheFixture::on_disk(json!({"local": {"capacity": "8Mi"}})).await;
    let seed = seed();
    println!("reproduce with SEED={seed}");
    check_random_ranges(seed, PartlyCached::with_cache(cache, 7, &[(0, 1)]).await).await;
}

#[tokio::test]
async fn random_ranges_with_fill_key_never_mix_versions() {
    let seed = seed();
    println!("reproduce with SEED={seed}");
    check_random_ranges(seed, PartlyCached::with_fill_key("8Mi", 7, &[(0, 1)]).await).await;
}

/// Sends concurrent reads among overwrites, evictions, broken connections and damage to the disk.
async fn check_random_ranges(seed: u64, fixture: PartlyCached) {
    const SIZE: usize = 6 * MIB;
    let mut rng = Rng::with_seed(seed);
    // The content type names the version, so that the head is checked against the body.
    let content = |number: usize| fixture.content.slice(number..number + SIZE);
    let version =
        |number: usize| OriginObject::new(content(number), &number.to_string(), OLD_MTIME + number as i64);
    let origin = &fixture.cached.origin;
    origin.state().objects.insert(PATH.to_owned(), version(0));
    let current = || origin.state().objects[PATH].content_type.parse::<usize>().unwrap();
    let mut partial_hits = 0;
    for step in 1..100 {
        let mut events: Vec<_> = (0..rng.u8(..4)).map(|_| OriginEvent::Nothing).collect();
        match rng.u8(..10) {
            0..3 => events.push(OriginEvent::Overwrite(version(step))),
            3 => events.push(OriginEvent::Truncate),
            4 => fixture.damage_disk(rng.u64(..100_000)).await,
            _ => {}
        }
        origin.state().events = events.into();
        let reads = [(); 3].map(|()| {
            let start = rng.usize(..SIZE);
            let range = start..rng.usize(start..SIZE) + 1;
            let user = if rng.u8(..6) == 0 { "bob" } else { "alice" };
            (range_request(user, if rng.u8(..3) == 0 { SIGNED } else { UNSIGNED }, &range), user, range)
        });
        let before = current();
        let responses = join_all(reads.iter().map(|(request, ..)| fixture.send(request))).await;
        for ((request, user, range), response) in reads.into_iter().zip(responses) {
            let Some(response) = response else {
                assert!(user == "alice" && current() != before, "step {step}: aborted {request}");
                continue;
            };
            if user == "bob" {
                assert_eq!((response.status(), response.body.len()), (403, 0));
                continue;
            }
            assert_eq!(response.status(), 206, "step {step}: {request}");
            let number = response.header("content-type").unwrap().parse().unwrap();
            assert!([before, current()].contains(&number), "step {step}: outdated {request}");
            assert!(response.body == content(number)[range], "step {step}: {request}");
            partial_hits += usize::from(response.header("cache-status").unwrap().contains("partial-hit"));
        }
    }
    assert!(partial_hits > 10, "only {partial_hits} partial hits");
}
