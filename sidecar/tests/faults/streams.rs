//! Tests a TCP listener with misbehaving backends, DNS and clients. No new connection may fail while a live
//! backend remains.

use std::{net::IpAddr, time::Duration};

use testkit::{Sidecar, reexec_in_netns, run};
use tokio::{net::TcpStream, time::interval};

use crate::support::{
    EchoBackend, MockDnsServer, NFT_DROP_RULES, TcpLoad, sidecar, wait_until, with_timeout,
};

const CLIENT_COUNT: usize = 8;
const BASELINE_CONNECTIONS: usize = 300;
/// Same size as the connection flood used against SideLB.
const FLOOD_CONNECTIONS: usize = 20_000;

fn addresses_yaml(backends: &[&EchoBackend]) -> String {
    sidecar::static_source(&backends.iter().map(|backend| backend.address).collect::<Vec<_>>())
}

#[tokio::test]
async fn connections_survive_backend_restart() {
    let one = EchoBackend::start().await;
    let two = EchoBackend::start().await;
    let three = EchoBackend::start().await;
    let sidecar = sidecar::start_tcp(&addresses_yaml(&[&one, &two, &three])).await;
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    let address = three.address;
    drop(three);
    load.wait_for_connections(BASELINE_CONNECTIONS).await;
    let interrupted = load.interrupted_count();
    assert_eq!(
        load.stop("one of three backends dies").await - interrupted,
        0,
        "only open connections may break"
    );
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    let three = EchoBackend::start_on(address).await;
    wait_until("the backend is used again", || three.echoed_bytes() > 0).await;
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    assert_eq!(load.stop("the backend is down, then restarts").await, 0);
}

#[tokio::test]
async fn new_connections_survive_flapping_backend() {
    let one = EchoBackend::start().await;
    let two = EchoBackend::start().await;
    let three = EchoBackend::start().await;
    let address = three.address;
    let sidecar = sidecar::start_tcp(&addresses_yaml(&[&one, &two, &three])).await;
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    let mut three = Some(three);
    for _ in 0..20 {
        load.wait_for_connections(30).await;
        drop(three.take());
        load.wait_for_connections(30).await;
        three = Some(EchoBackend::start_on(address).await);
    }
    let interrupted = load.interrupted_count();
    let failed = load.stop("one of three backends flaps").await - interrupted;
    eprintln!("{interrupted} of them failed after being established");
    assert_eq!(failed, 0);
}

#[tokio::test]
async fn connections_survive_blackholed_backend() {
    if !reexec_in_netns() {
        return;
    }
    let blackholed = EchoBackend::start_on("127.0.0.11:8001".parse().unwrap()).await;
    let one = EchoBackend::start().await;
    let two = EchoBackend::start().await;
    let sidecar = sidecar::start_tcp(&addresses_yaml(&[&blackholed, &one, &two])).await;
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    load.stop("before").await;
    run("nft", &[NFT_DROP_RULES]).unwrap();
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    let up_metric =
        format!("sidecar_tcp_backend_up{{listener=\"faults\",backend=\"{}\"}}", blackholed.address);
    with_timeout("the backend to be marked down", async {
        while sidecar.metric(&up_metric) > 0.0 {
            load.wait_for_successes(1).await;
        }
    })
    .await;
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    assert_eq!(load.stop("packets to a backend dropped by nftables").await, 0);
}

#[tokio::test]
async fn connections_survive_backend_list_changes() {
    let one = EchoBackend::start().await;
    let two = EchoBackend::start().await;
    let three = EchoBackend::start().await;
    let sidecar = sidecar::start_tcp(&addresses_yaml(&[&one, &two, &three])).await;
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    for list in [&[&one][..], &[&one, &two, &three], &[&two], &[&three, &one], &[&two, &three, &one]] {
        sidecar.write_config(&sidecar::tcp_config(sidecar.address.port(), &addresses_yaml(list)));
        let before = list.iter().map(|backend| backend.echoed_bytes()).collect::<Vec<_>>();
        wait_until("every listed backend receives connections", || {
            list.iter().zip(&before).all(|(backend, before)| backend.echoed_bytes() > before + 5)
        })
        .await;
        load.wait_for_successes(BASELINE_CONNECTIONS).await;
    }
    assert_eq!(load.stop("the list changes").await, 0);
}

#[tokio::test]
async fn connections_survive_dns_failures() {
    if !reexec_in_netns() {
        return;
    }
    let old = EchoBackend::start_on("127.0.0.11:8001".parse().unwrap()).await;
    let new = EchoBackend::start_on("127.0.0.12:8001".parse().unwrap()).await;
    let ips: Vec<IpAddr> = vec![old.address.ip(), new.address.ip()];
    let dns = MockDnsServer::start("127.0.0.1:53".parse().unwrap(), &ips[..1]).await;
    let sidecar = sidecar::start_tcp("{dns: {host: backend.test, port: 8001, groupBy: ReverseName}}").await;
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    dns.drop_queries();
    wait_until("unanswered queries", || dns.dropped_query_count() >= 6).await;
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    dns.fail_queries();
    let query_count = dns.query_count();
    wait_until("failed queries", || dns.query_count() > query_count + 4).await;
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    dns.resolve_to(&[]);
    let query_count = dns.query_count();
    wait_until("empty answers", || dns.query_count() > query_count + 4).await;
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    assert_eq!(new.echoed_bytes(), 0);
    dns.resolve_to(&ips[1..]);
    wait_until("the new address", || new.echoed_bytes() > 0).await;
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    assert_eq!(load.stop("DNS silent, failing, empty, and back with another address").await, 0);
}

#[tokio::test]
async fn connection_flood_leaks_no_fds() {
    let backend = EchoBackend::start().await;
    let mut sidecar = sidecar::start_tcp(&addresses_yaml(&[&backend])).await;
    let fds = settled_fd_count(&sidecar).await;
    for batch in 0..20 {
        let mut connections = Vec::new();
        for n in 0..FLOOD_CONNECTIONS / 20 {
            let source_ip = [127, 0, 0, 2 + (batch % 8) as u8];
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind((source_ip, 0).into()).unwrap();
            connections
                .push(socket.connect(sidecar.address).await.unwrap_or_else(|error| panic!("{n}: {error}")));
        }
        // Close the connections without sending or reading anything.
        drop(connections);
    }
    assert!(sidecar.is_alive());
    sidecar::wait_for_fds_at_most(&sidecar, fds).await;
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    assert_eq!(load.stop("after 20,000 short-lived connections").await, 0);
}

#[tokio::test]
async fn recovers_from_fd_exhaustion_without_spinning() {
    let backend = EchoBackend::start().await;
    let mut sidecar = sidecar::start_tcp(&addresses_yaml(&[&backend])).await;
    let fds = settled_fd_count(&sidecar).await;
    let pid = sidecar.id().to_string();
    let soft_limit = format!("--nofile={}:", sidecar.open_fd_count() + 8);
    run("prlimit", &["--pid", &pid, &soft_limit]).unwrap();
    let mut connections = Vec::new();
    for _ in 0..200 {
        // The connect succeeds without an accept, because the connection waits in the listen backlog.
        connections.push(TcpStream::connect(sidecar.address).await.unwrap());
    }
    let logged = sidecar.log().len();
    let cpu = sidecar.cpu_time();
    let mut tick = interval(Duration::from_secs(1));
    for _ in 0..4 {
        tick.tick().await;
    }
    let logged = sidecar.log().len() - logged;
    let cpu = sidecar.cpu_time() - cpu;
    eprintln!("three seconds without file descriptors: {logged} bytes logged, {cpu:?} of CPU time");
    assert!(logged < 64 * 1024 && cpu < Duration::from_secs(1), "{logged} bytes, {cpu:?}");
    assert!(sidecar.is_alive());
    run("prlimit", &["--pid", &pid, "--nofile=4096:"]).unwrap();
    drop(connections);
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    load.stop("descriptors freed").await;
    sidecar::wait_for_fds_at_most(&sidecar, fds).await;
}

/// Returns the number of open file descriptors once it stops falling. It serves connections first, because a listener
/// may open its reserve descriptor only after the sidecar is ready.
async fn settled_fd_count(sidecar: &Sidecar) -> usize {
    let load = TcpLoad::start(sidecar.address, CLIENT_COUNT);
    load.wait_for_successes(BASELINE_CONNECTIONS).await;
    load.stop("before").await;
    let mut tick = interval(Duration::from_millis(500));
    let mut last = usize::MAX;
    let mut stable_ticks = 0;
    while stable_ticks < 4 {
        tick.tick().await;
        let now = sidecar.open_fd_count();
        stable_ticks = if now < last { 0 } else { stable_ticks + 1 };
        last = now.min(last);
    }
    last
}
