//! A hit has the headers that the origin would send its caller, including those that change without a new version.

use std::collections::HashMap;

use fastrand::Rng;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::s3::MockS3;

use super::{
    oracle::{comparable_parts, seed},
    origin::RESTRICTED_HEADERS,
    support::{
        CacheFixture, cache_listener, disk_cache_listener, format_request, random_bytes, sign_as_alice,
        signing_settings,
    },
};
use crate::support::{HttpMessage, RawClient};

const LEGAL_HOLD: &str = "x-amz-object-lock-legal-hold";
const SHARED_HEADERS: [&str; 4] =
    ["x-amz-expiration", "x-amz-replication-status", "x-amz-restore", "x-amz-storage-class"];
const METADATA_HEADERS: [&str; 3] = ["content-language", "content-type", "x-amz-meta-owner"];
const SIZE: usize = 2_500_000;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Signer {
    Client,
    /// The client, whose signature covers `Range`.
    ClientWithRange,
    /// The same, and the sidecar signs the requests for gaps.
    FillKey,
    Sidecar,
}

/// Returns a cache in front of an origin that shows the restricted headers to everyone except `bob`.
async fn start(signer: Signer, has_bucket: bool, mut settings: Value) -> (CacheFixture, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let store = MockS3::start().await;
    if signer == Signer::FillKey {
        settings["fill"] = json!({"awsSigv4": signing_settings(&directory, "filler")});
    }
    let mut listener =
        if has_bucket { cache_listener(&store, settings) } else { disk_cache_listener(&directory, settings) };
    if signer == Signer::Sidecar {
        sign_as_alice(&mut listener, &directory);
    }
    let cached = CacheFixture::with_listener(store, listener).await;
    let mut state = cached.origin.state();
    state.readers.extend(["bob", "filler"].map(str::to_owned));
    state.restricted_users.insert("bob".to_owned());
    state.part_size = Some(SIZE / 2);
    drop(state);
    cached.put("/b/k", random_bytes(SIZE));
    (cached, directory)
}

fn set_header(cached: &CacheFixture, name: &'static str, value: &str) {
    cached.origin.state().object_headers.insert(name, value.to_owned());
}

fn with_signed_range(request: &str) -> String {
    request.replace("SignedHeaders=host", "SignedHeaders=host;range")
}

async fn send(mut client: RawClient, request: &str) -> HttpMessage {
    client.send(request).await;
    client.receive().await.unwrap()
}

fn volatile_lines(response: &HttpMessage) -> Vec<String> {
    let is_volatile =
        |line: &String| SHARED_HEADERS.iter().chain(&RESTRICTED_HEADERS).any(|name| line.starts_with(name));
    comparable_parts(response).1.into_iter().filter(is_volatile).collect()
}

fn random_request(rng: &mut Rng, user: &str, signer: Signer) -> String {
    let start = rng.usize(..SIZE / 2);
    let range = match rng.u8(..5) {
        0 => return format_request("GET", user, "/b/k", ""),
        1 => return format_request("GET", user, &format!("/b/k?partNumber={}", rng.u8(1..3)), ""),
        2 => format!("{start}-"),
        _ => format!("{start}-{}", start + rng.usize(..SIZE / 2)),
    };
    let request = format_request("GET", user, "/b/k", &format!("Range: bytes={range}\r\n"));
    if signer == Signer::Client { request } else { with_signed_range(&request) }
}

/// Changes headers between reads. A response must equal the direct one, or with a grant, repeat the volatile headers of
/// the caller's last answer.
async fn compare_with_origin(signer: Signer, has_bucket: bool, interval: &str) {
    let seed = seed();
    let mut rng = Rng::with_seed(seed);
    let (cached, _directory) = start(signer, has_bucket, json!({"revalidateAfter": interval})).await;
    let mut names = [&SHARED_HEADERS[..], &RESTRICTED_HEADERS].concat();
    // With a client's own signature, only an object that has had such a header gets more than a 304.
    if signer != Signer::Sidecar {
        set_header(&cached, rng.choice(&names).unwrap(), "first");
    }
    names.extend(METADATA_HEADERS);
    let mut last_answers = HashMap::new();
    for step in 0..60 {
        let user = if signer == Signer::Sidecar || step == 0 || rng.bool() { "alice" } else { "bob" };
        let request = random_request(&mut rng, user, signer);
        let direct = send(RawClient::connect(cached.origin.address).await, &request).await;
        let response = send(cached.sidecar.client().await, &request).await;
        let case = format!("SEED={seed}, {signer:?}, step {step}: {request}{:?}", response.headers);
        assert!(response.body == direct.body, "{case}");
        // The part number is part of the target, to which a grant belongs.
        let grant = (user, request.split(' ').nth(1).unwrap().to_owned());
        if response.header("cache-status") == Some("sidecar; hit") {
            assert_eq!(volatile_lines(&response), last_answers[&grant], "{case}");
        } else {
            assert_eq!(comparable_parts(&response).1, comparable_parts(&direct).1, "{case}");
            last_answers.insert(grant, volatile_lines(&response));
        }
        let name = rng.choice(&names).unwrap();
        match rng.bool() {
            true => set_header(&cached, name, &step.to_string()),
            false => drop(cached.origin.state().object_headers.remove(name)),
        }
    }
    assert!(cached.result_count("Hit") + cached.result_count("Fresh") > 0.0, "SEED={seed}, {signer:?}");
}

#[tokio::test]
async fn hits_have_headers_of_latest_answer() {
    for signer in [Signer::Client, Signer::ClientWithRange, Signer::FillKey, Signer::Sidecar] {
        for (has_bucket, interval) in [(false, "0s"), (true, "0s"), (false, "1h")] {
            compare_with_origin(signer, has_bucket, interval).await;
        }
    }
}

#[tokio::test]
async fn signing_sidecar_confirms_with_one_byte_on_pooled_connection() {
    let (cached, _directory) = start(Signer::Sidecar, false, json!({})).await;
    cached.put("/b/k", "content");
    cached.origin.state().part_size = Some(4);
    let mut client = cached.sidecar.client().await;
    let reads = [("/b/k", ""), ("/b/k?partNumber=2", ""), ("/b/k", "x-amz-te: append-md5\r\n")];
    for (path, lines) in reads.repeat(3) {
        client.send(format_request("GET", "alice", path, lines)).await;
        assert!(client.receive().await.unwrap().text().ends_with("ent"));
    }
    let state = cached.origin.state();
    assert_eq!(state.served_ranges, [&["bytes=4-7"][..], &["bytes=0-0"; 7]].concat());
    assert_eq!((state.connections, state.served.len()), (1, 9));
}

#[tokio::test]
async fn head_reveals_header_that_object_has_gained() {
    let (cached, _directory) = start(Signer::Client, false, json!({})).await;
    cached.request_until("/b/k", &[304]).await;
    set_header(&cached, LEGAL_HOLD, "ON");
    let mut client = cached.sidecar.client().await;
    client.send(format_request("HEAD", "alice", "/b/k", "")).await;
    client.receive_head().await;
    for (user, expected) in [("alice", Some("ON")), ("bob", None), ("alice", Some("ON"))] {
        let response = cached.request(user, "/b/k", "").await;
        assert_eq!(response.header(LEGAL_HOLD), expected, "{user}");
        assert_eq!(response.header("cache-status"), Some("sidecar; fwd=stale; detail=body-from-store"));
    }
}

#[tokio::test]
async fn headers_of_fill_key_never_reach_client() {
    let (cached, _directory) = start(Signer::FillKey, false, json!({"revalidateAfter": "1h"})).await;
    set_header(&cached, LEGAL_HOLD, "ON");
    for (range, statuses) in [("500000-1999999", &[206][..]), ("0-1999999", &[304, 206]), ("0-1999999", &[])]
    {
        let request = format_request("GET", "bob", "/b/k", &format!("Range: bytes={range}\r\n"));
        let response = send(cached.sidecar.client().await, &with_signed_range(&request)).await;
        assert_eq!((response.header(LEGAL_HOLD), &cached.origin.take_statuses()[..]), (None, statuses));
    }
}

#[tokio::test]
async fn public_hit_has_only_headers_that_every_reader_gets() {
    let (cached, _directory) = start(Signer::Client, false, json!({"publicPrefixes": ["s3/b/"]})).await;
    cached.set_cache_control("/b/k", "max-age=3600");
    set_header(&cached, LEGAL_HOLD, "ON");
    set_header(&cached, "x-amz-expiration", "soon");
    for (user, hold, statuses) in
        [("alice", Some("ON"), &[200][..]), ("", None, &[]), ("alice", Some("ON"), &[206])]
    {
        let response = cached.request(user, "/b/k", "").await;
        assert_eq!((response.header(LEGAL_HOLD), response.header("x-amz-expiration")), (hold, Some("soon")));
        assert_eq!(cached.origin.take_statuses(), statuses, "{user}");
    }
}

#[tokio::test]
async fn grants_outlast_their_volatile_headers_in_memory() {
    let (cached, _directory) = start(Signer::Client, false, json!({"revalidateAfter": "1h"})).await;
    // Together, these headers exceed the 8 MiB that grants have for them.
    let value = "a".repeat(15_000);
    set_header(&cached, LEGAL_HOLD, &value);
    let paths: Vec<_> = (0..700).map(|number| format!("/b/{number}")).collect();
    paths.iter().for_each(|path| cached.put(path, "content"));
    let mut client = cached.sidecar.client().await;
    for (step, expected_requests) in [(1, 735), (20, 0)] {
        for (method, step) in [("GET", step), ("HEAD", 20)] {
            for path in paths.iter().step_by(step) {
                client.send(format_request(method, "alice", path, "")).await;
                let response = if method == "GET" {
                    client.receive().await.unwrap()
                } else {
                    client.receive_head().await
                };
                assert!(response.header(LEGAL_HOLD) == Some(&value));
            }
        }
        assert_eq!(cached.origin.take_statuses().len(), expected_requests);
    }
}
