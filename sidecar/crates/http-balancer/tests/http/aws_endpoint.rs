//! The addresses of an AWS S3 endpoint are one service, in every partition.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use serde_json::json;
use sidecar_core::balance::{BackendSet, Endpoint};

use crate::support::{
    MockBackend, TestSidecar, TestSite, refusing_address,
    tls::{TestCa, TlsClient},
    wait_until,
};

pub(crate) const S3_HOSTS: [&str; 7] = [
    "s3.us-east-1.amazonaws.com",
    "s3.cn-north-1.amazonaws.com.cn",
    "s3.eusc-de-east-1.amazonaws.eu",
    "s3.us-iso-east-1.c2s.ic.gov",
    "s3.us-isob-east-1.sc2s.sgov.gov",
    "s3.eu-isoe-west-1.cloud.adc-e.uk",
    "s3.us-isof-south-1.csp.hci.ic.gov",
];

/// Returns a backend and the number of connections that it has accepted, with or without a request.
async fn start_counting() -> (MockBackend, Arc<AtomicUsize>) {
    let count = Arc::<AtomicUsize>::default();
    let shared = Arc::clone(&count);
    let backend = MockBackend::start(move |_| {
        shared.fetch_add(1, Relaxed);
        async {}
    });
    (backend.await, count)
}

#[tokio::test]
async fn idle_listener_never_connects_to_s3() {
    // Without TLS, a check resets its connection before the server accepts it.
    let tls = TlsClient::from_ca_bundle(Some(TestCa::new().pem.as_bytes()), false).unwrap();
    let site = TestSite::with_tls(Arc::new(tls), &[]);
    let sidecar = TestSidecar::with_config(json!({"health": {"interval": "100ms"}}), vec![site]);
    let named = |host: &str, address| Endpoint { host: Some(host.into()), ..Endpoint::new(address) };
    for _ in 0..2 {
        let (s3, s3_connections) = start_counting().await;
        let (gateway, gateway_connections) = start_counting().await;
        let mut endpoints = S3_HOSTS.map(|host| named(host, s3.address)).to_vec();
        endpoints.push(named("s3-gateway-1.us-east-1.elb.amazonaws.com", gateway.address));
        sidecar.sites[0].send_backend_set(BackendSet { endpoints, synced: true, ..BackendSet::default() });
        wait_until("the gateway has had several checks", || gateway_connections.load(Relaxed) >= 4).await;
        assert_eq!(s3_connections.load(Relaxed), 0);
    }
}

#[tokio::test]
async fn configured_check_still_applies_to_s3() {
    let origin = MockBackend::named("s3").await;
    let site = TestSite::new("primary", &[]);
    site.set_named_backends(S3_HOSTS[0], &[origin.address]);
    let _sidecar = TestSidecar::with_config(json!({"health": {"path": "/lake/ok"}}), vec![site]);
    wait_until("the path is requested", || !origin.requests().is_empty()).await;
}

#[tokio::test]
async fn dead_address_of_s3_is_avoided() {
    let origin = MockBackend::named("s3").await;
    let dead = refusing_address();
    let site = TestSite::new("primary", &[]);
    site.set_named_backends(S3_HOSTS[0], &[origin.address, dead]);
    let sidecar = TestSidecar::with_config(json!({"balance": "RoundRobin"}), vec![site]);
    sidecar.wait_ready().await;
    for _ in 0..4 {
        assert_eq!(sidecar.get("/lake/a").await.text(), "s3");
    }
    let label = format!("backend=\"{dead}\"");
    wait_until("the address is down", || sidecar.metric_sum("sidecar_http_backend_up", &label) == 0.0).await;
}

#[tokio::test]
async fn throttled_head_is_sent_once() {
    for (host, reason, attempts) in [
        ("ceph.test", "Slow Down", 1),
        ("ceph.test", "Service Unavailable", 3),
        (S3_HOSTS[0], "Slow Down", 1),
        (S3_HOSTS[1], "Service Unavailable", 1),
    ] {
        let mut origins = Vec::new();
        for _ in 0..4 {
            origins.push(MockBackend::returning(format!("HTTP/1.1 503 {reason}\r\n\r\n")).await);
        }
        let site = TestSite::new("primary", &[]);
        site.set_named_backends(host, &origins.iter().map(|origin| origin.address).collect::<Vec<_>>());
        let sidecar = TestSidecar::with_sites(vec![site]);
        sidecar.wait_ready().await;
        let mut client = sidecar.client().await;
        client.send("HEAD /lake/a HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert_eq!(client.receive_head().await.status(), 503);
        let sent: usize = origins.iter().map(|origin| origin.requests().len()).sum();
        assert_eq!(sent, attempts, "{host} {reason}");
    }
}

#[tokio::test]
async fn throttling_ejects_no_address_of_s3() {
    let throttling = MockBackend::returning("HTTP/1.1 503 Slow Down\r\n\r\n").await;
    let serving = MockBackend::returning("HTTP/1.1 200 OK\r\n\r\n").await;
    let site = TestSite::new("primary", &[]);
    site.set_named_backends(S3_HOSTS[0], &[throttling.address, serving.address]);
    let sidecar = TestSidecar::with_config(json!({"balance": "RoundRobin"}), vec![site]);
    sidecar.wait_ready().await;
    let mut client = sidecar.client().await;
    for _ in 0..60 {
        client.send("HEAD /lake/a HTTP/1.1\r\nHost: a\r\n\r\n").await;
        client.receive_head().await;
    }
    assert_eq!((throttling.requests().len(), serving.requests().len()), (30, 30));
}
