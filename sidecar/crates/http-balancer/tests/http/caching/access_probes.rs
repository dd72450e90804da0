//! A 304 authorizes a caller only if its backend is known to check access first.

use futures::future::join_all;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{pattern, s3::MockS3};

use super::{
    origin::{MockOrigin, OriginFault},
    support::{CacheFixture, disk_cache_listener, sign_as_alice},
};
use crate::{aws_endpoint::S3_HOSTS, support::with_step_timeout};

/// Returns a cache that holds `/b/k`, in front of an origin that answers 304 to anyone.
async fn with_faulty_origin(settings: Value) -> (CacheFixture, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let origin = MockOrigin::start(Some(OriginFault::ConditionsBeforeAccess)).await;
    let listener = disk_cache_listener(&directory, settings);
    let cached = CacheFixture::with_origin(origin, MockS3::start().await, listener).await;
    cached.put("/b/k", "private");
    assert_eq!(cached.request("alice", "/b/k", "").await.text(), "private");
    (cached, directory)
}

async fn assert_only_alice_reads(cached: &CacheFixture) {
    for (user, status) in [("", 403), ("bob", 403), ("alice", 200), ("", 403)] {
        assert_eq!(cached.request(user, "/b/k", "").await.status(), status, "{user}");
    }
}

#[tokio::test]
async fn sound_backend_is_probed_once() {
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    for path in ["/b/one", "/b/two"] {
        cached.put(path, "private");
        for status in [200, 304, 304] {
            assert_eq!(cached.origin_statuses("alice", path, "").await, [status]);
        }
    }
    assert_eq!(cached.origin.state().probe_statuses, [403, 403, 304]);
}

#[tokio::test]
async fn changing_addresses_of_s3_are_probed_once_and_never_if_sidecar_signs() {
    for (host, is_signed) in S3_HOSTS.into_iter().flat_map(|host| [(host, false), (host, true)]) {
        let directory = tempfile::tempdir().unwrap();
        let mut listener = disk_cache_listener(&directory, json!({}));
        if is_signed {
            sign_as_alice(&mut listener, &directory);
        }
        let cached = CacheFixture::with_listener(MockS3::start().await, listener).await;
        cached.put("/b/k", "private");
        for address in [cached.origin.address, cached.origin.sidecar_facing_address].repeat(3) {
            cached.sidecar.sites[0].set_named_backends(host, &[address]);
            cached.sidecar.wait_ready().await;
            for _ in 0..10 {
                assert_eq!(cached.request("alice", "/b/k", "").await.text(), "private");
            }
        }
        let (confirmation, probes) = if is_signed { (206, &[][..]) } else { (304, &[403, 403, 304][..]) };
        assert_eq!(cached.origin.take_statuses(), [&[200][..], &[confirmation; 59]].concat(), "{host}");
        assert_eq!(cached.origin.state().probe_statuses, probes, "{host}");
    }
}

#[tokio::test]
async fn concurrent_hits_share_one_probe() {
    let (cached, _directory) = CacheFixture::on_disk(json!({})).await;
    cached.put("/b/k", "private");
    assert_eq!(cached.origin_statuses("alice", "/b/k", "").await, [200]);
    join_all((0..8).map(|_| cached.request("alice", "/b/k", ""))).await;
    assert_eq!(cached.origin.take_statuses(), [304; 8]);
    assert_eq!(cached.origin.state().probe_statuses, [403, 403, 304]);
}

#[tokio::test]
async fn faulty_backend_gets_unconditional_requests() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    assert_only_alice_reads(&cached).await;
    assert_eq!(cached.origin_statuses("alice", "/b/k", "").await, [200]);
    cached.put("/b/large", pattern(4 << 20));
    let status = Some("sidecar; fwd=stale; detail=body-from-store");
    let hit =
        async { while cached.request("alice", "/b/large", "").await.header("cache-status") != status {} };
    with_step_timeout("a body from the cache", hit).await;
}

#[tokio::test]
async fn open_object_does_not_vouch_for_backend() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    cached.put("/public/k", "open");
    for status in [200, 304, 304] {
        assert_eq!(cached.origin_statuses("alice", "/public/k", "").await, [status]);
    }
    assert_eq!(cached.origin.state().probe_statuses, [206]);
    assert_only_alice_reads(&cached).await;
}

#[tokio::test]
async fn open_part_does_not_vouch_for_backend() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    cached.origin.state().part_size = Some(2);
    cached.put("/public/k", "open");
    for _ in 0..3 {
        // The header might be a credential, so the response does not show that the object is open.
        let part = cached.request("", "/public/k?partNumber=1", "x-amz-checksum-mode: ENABLED\r\n").await;
        assert_eq!(part.text(), "op");
    }
    assert_eq!(cached.origin.state().probe_statuses, [206]);
    assert_only_alice_reads(&cached).await;
}

#[tokio::test]
async fn sound_backend_does_not_vouch_for_another() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    cached.sidecar.sites[0].set_backends(&[cached.origin.address, cached.origin.sidecar_facing_address]);
    cached.request_until("/b/k", &[304]).await;
    for _ in 0..20 {
        assert_only_alice_reads(&cached).await;
    }
}

#[tokio::test]
async fn deletion_during_probe_does_not_vouch_for_backend() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    cached.put("/b/deleted", "private");
    cached.origin.state().before_probe = Some(|state| drop(state.objects.remove("/b/deleted")));
    for status in [200, 404] {
        assert_eq!(cached.request("alice", "/b/deleted", "").await.status(), status);
    }
    assert_only_alice_reads(&cached).await;
}

#[tokio::test]
async fn failed_probe_authorizes_nobody() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    cached.origin.state().before_probe = Some(|state| state.down = true);
    assert_eq!(cached.request("", "/b/k", "").await.status(), 503);
}

#[tokio::test]
async fn own_conditional_request_earns_no_grant() {
    let (cached, _directory) = with_faulty_origin(json!({"revalidateAfter": "1h"})).await;
    let response = cached.request("alice", "/b/k", "").await;
    let condition = format!("If-None-Match: {}\r\n", response.header("etag").unwrap());
    assert_eq!(cached.request("", "/b/k", &condition).await.status(), 304);
    assert_only_alice_reads(&cached).await;
}

#[tokio::test]
async fn open_bucket_costs_one_request_per_hit() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    for (path, status) in [("/public/a", 304), ("/public/b", 206), ("/public/c", 206)] {
        cached.put(path, "open");
        assert_eq!(cached.origin_statuses("alice", path, "").await, [200]);
        let response = cached.request("alice", path, "").await;
        assert_eq!((response.status(), response.text()), (200, "open".to_owned()));
        assert_eq!(cached.origin.take_statuses(), [status]);
    }
    assert_only_alice_reads(&cached).await;
    assert_eq!(cached.origin.state().probe_statuses, [206]);
    assert!(cached.origin.state().served_ranges.iter().all(|range| range == "bytes=0-0"));
    cached.put("/public/c", "changed");
    assert_eq!(cached.request("alice", "/public/c", "").await.text(), "changed");
}

#[tokio::test]
async fn open_server_that_widens_first_byte_still_has_hits() {
    let (cached, _directory) = with_faulty_origin(json!({})).await;
    cached.origin.state().widens_first_byte = true;
    for path in ["/public/a", "/public/b", "/public/c"] {
        cached.put(path, "open");
        assert_eq!(cached.origin_statuses("alice", path, "").await, [200]);
        assert_eq!(cached.origin_statuses("alice", path, "").await, [304]);
    }
}
