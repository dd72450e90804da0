//! The order and pace of updates, and the limits and lifetime of a stream.

use std::net::Ipv4Addr;

use crds::mesh::lookup::{LookupKey, LookupRequest, MAX_SUBSCRIPTIONS};
use tokio::time::{Instant, sleep};

use super::*;
use crate::lookup::stream::LookupStream;

const INSTANT: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn refuses_streams_that_it_cannot_serve() {
    let replica = Replica::unsynced();
    replica.set_policy("plain", "{kv: {}}");
    assert!(!replica.index.addresses.is_active(), "a cluster without a mesh needs no further watches");
    assert_eq!(replica.connect().await.status, 503);
    let replica = Replica::new();
    replica.set_policy("plain", "{kv: {}}");
    assert_eq!(replica.connect_as(None, Version::HTTP_2).await.status, 401);
    assert_eq!(replica.connect_as(Some("plain"), Version::HTTP_2).await.status, 403);
    assert_eq!(replica.connect_as(Some("mesh"), Version::HTTP_11).await.status, 505);
}

#[tokio::test(start_paused = true)]
async fn bad_requests_end_the_stream_with_the_cause() {
    let replica = Replica::new();
    let subscribe = |key: Value| format!("{}\n", json!({"subscribe": key}));
    let flood = (0..=MAX_SUBSCRIPTIONS).map(|port| subscribe(json!({"nodePort": port})));
    for (text, expected) in [
        ("GET /\n".to_owned(), "expected value"),
        (r#"{"subscribe":"#.to_owned(), "EOF"),
        ("x".repeat(513), "longer than 512 bytes"),
        (subscribe(json!({"address": "web"})), "invalid IP address"),
        (subscribe(json!({"address": "::ffff:10.0.0.1"})), "written as 10.0.0.1"),
        (subscribe(json!({"endpoints": "web"})), "not NAMESPACE/NAME"),
        (flood.collect(), "at most 16384 subscriptions"),
    ] {
        let mut sidecar = replica.connect().await;
        sidecar.send(text);
        sidecar.requests.close_channel();
        let error = sidecar.error().await;
        assert!(error.contains(expected), "{error}");
    }
    let LookupHub { metrics, subscribers, .. } = &*replica.hub;
    assert_eq!((metrics.streams.get(), metrics.subscriptions.get(), subscribers.key_count()), (0, 0, 0));
}

#[tokio::test(start_paused = true)]
async fn updates_carry_only_changed_slices() {
    let replica = Replica::new();
    replica.add_workload("shop/web", 1);
    let mut sidecar = replica.connect().await;
    let web = json!({"endpoints": "shop/web"});
    let first = sidecar.subscribe(web.clone()).await;
    let mut slice = testing::slice_json(&key("shop/web"), &[("b", "10.0.0.2")]);
    slice["metadata"]["name"] = json!("second");
    let details = json!({"zone": "a", "nodeName": "n", "hints": {"forZones": [{"name": "a"}]}, "conditions": {"ready": false}});
    json_patch::merge(&mut slice["endpoints"][0], &details);
    replica.set_slice(&slice);
    let [answer] = sidecar.updates().await;
    assert_eq!(answer["endpoints"].get("web"), Some(&Value::Null));
    assert_eq!(answer["endpoints"]["second"]["endpoints"], slice["endpoints"]);
    replica.index.apply_slice_addresses(Event::Delete(from_value(slice).unwrap()));
    assert_eq!(sidecar.updates().await, [json!({"endpoints": {"web": null}})]);
    assert_eq!(sidecar.subscribe(web.clone()).await, first);

    sidecar.send(format!("{}\n", json!({"unsubscribe": web})));
    sidecar.updates::<0>().await;
    replica.set_endpoints("shop/web", &[]);
    assert!(sidecar.updates::<0>().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn first_change_is_immediate_and_later_ones_are_merged() {
    let replica = Replica::new();
    replica.add_workload("shop/web", 1);
    let mut fast = replica.connect().await;
    let mut slow = replica.connect().await;
    for sidecar in [&mut fast, &mut slow] {
        sidecar.subscribe(json!({"endpoints": "shop/web"})).await;
    }
    let mut pushed = Vec::new();
    for number in 2..100 {
        replica.set_endpoints("shop/web", &[("a", &format!("10.0.0.{number}"))]);
        pushed.extend(fast.next_line(INSTANT).await.map(|_| number));
    }
    assert!(pushed[0] == 2 && (2..20).contains(&pushed.len()), "{pushed:?}");
    assert!(slow.updates::<1>().await[0].to_string().contains("10.0.0.99"));
}

#[tokio::test(start_paused = true)]
async fn endpoints_arrive_before_the_service_stops_being_empty() {
    let replica = Replica::new();
    replica.set_service("shop/web", "10.96.0.1", json!({}));
    let mut sidecar = replica.connect().await;
    sidecar.subscribe(json!("emptyServices")).await;
    sidecar.subscribe(json!({"endpoints": "shop/web"})).await;
    // This change starts a pause, which holds back the next one.
    replica.set_endpoints("shop/web", &[]);
    sidecar.next_line(INSTANT).await.unwrap();
    replica.set_endpoints("shop/web", &[("a", "10.0.0.1")]);
    let [endpoints, empty] = sidecar.updates().await;
    assert!(endpoints.to_string().contains("10.0.0.1"), "{endpoints}");
    assert_eq!(empty, json!({"emptyServices": []}));
}

#[tokio::test(start_paused = true)]
async fn change_wakes_only_its_subscribers() {
    let replica = Replica::new();
    let mut stream = LookupStream::open(&replica.hub, &key("shop/mesh")).unwrap();
    for key in [LookupKey::Address(Ipv4Addr::new(10, 0, 0, 1).into()), LookupKey::Cluster] {
        stream.apply_request(LookupRequest::Subscribe(key)).unwrap();
    }
    replica.add_workload("pay/other", 2);
    assert!(timeout(SETTLE_TIME, stream.mailbox.take()).await.is_err());
    replica.add_workload("pay/card", 1);
    assert_eq!(timeout(SETTLE_TIME, stream.mailbox.take()).await.unwrap().keys.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn stale_replica_answers_and_then_sends_sidecars_away() {
    let replica = Replica::new();
    replica.add_workload("shop/web", 1);
    let mut sidecar = replica.connect().await;
    assert_eq!(sidecar.subscribe(json!("cluster")).await["cluster"]["isStale"], false);
    for is_lost in [true, false, true] {
        sleep(SETTLE_TIME).await;
        replica.index.api_health.set_unreachable(is_lost);
        assert_eq!(sidecar.updates::<1>().await[0]["cluster"]["isStale"], is_lost);
    }
    let lost_at = Instant::now() - SETTLE_TIME;
    assert_eq!(replica.connect().await.address("10.0.0.1").await["pod"]["uid"], "web");
    assert!(sidecar.error().await.contains("lost the API server"));
    assert!((24..=35).contains(&lost_at.elapsed().as_secs()), "{:?}", lost_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn stream_ends_when_the_certificate_expires() {
    let mut sidecar = Replica::new().connect().await;
    let started = Instant::now();
    assert!(sidecar.error().await.contains("expired"));
    assert!(started.elapsed().abs_diff(CERTIFICATE_LIFETIME) < Duration::from_secs(60));
}
