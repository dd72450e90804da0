//! Tests session expiry, backend removal, and listener updates and shutdown.

use std::{net::SocketAddr, time::Duration};

use futures::future::join_all;
use prometheus_client::registry::Registry;
use serde_json::json;
use sidecar_core::balance::{HealthChecks, SiteInput};
use sidecar_l4_proxy::{UdpListener, UdpListenerParts, UdpMetrics};
use sidecar_net::{HandoverGuard, ListenerEndpoint, Workers};
use tokio::sync::watch;

use super::support::{UdpBackend, UdpClient, UdpSidecar};
use crate::support::{wait_until, with_step_timeout};

#[tokio::test]
async fn session_timeout_closes_idle_session() {
    let reply_to_two = |datagram: &[u8]| if datagram == b"two" { vec![b"a two".to_vec()] } else { vec![] };
    let backend = UdpBackend::with_handler("127.0.0.1", reply_to_two).await;
    let sidecar = UdpSidecar::with_config(json!({"sessionTimeout": "50ms"}), &[backend.address]);
    let client = sidecar.new_client().await;
    // This gets no reply, because a busy machine could delay one beyond the timeout.
    client.send("one").await;
    wait_until("the backend gets the datagram", || backend.sources().len() == 1).await;
    wait_until("the session ends", || sidecar.listener.session_count() == 0).await;
    wait_until("the backend's session count drops", || {
        sidecar.backend_metric("backend_sessions", backend.address) < 0.5
    })
    .await;
    sidecar.update(json!({}));
    assert_eq!(client.exchange("two").await, "a two");
    assert_eq!(sidecar.backend_metric("backend_opened_total", backend.address), 2.0);
    assert_eq!(sidecar.metric("sidecar_udp_evicted_total"), Some(0.0));
}

#[tokio::test]
async fn max_sessions_evicts_least_recently_used() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::with_config(json!({"maxSessions": 3}), &[backend.address]);
    let one = sidecar.new_client().await;
    let two = sidecar.new_client().await;
    let three = sidecar.new_client().await;
    for client in [&one, &two, &three, &one, &three] {
        client.exchange("").await;
    }
    let four = sidecar.new_client().await;
    four.exchange("").await;
    wait_until("a session is evicted", || sidecar.listener.session_count() == 3).await;
    assert_eq!(sidecar.metric("sidecar_udp_evicted_total"), Some(1.0));
    for client in [&one, &three, &four] {
        client.exchange("").await;
    }
    let sources = backend.sources();
    let [first, second, third, first_again, third_again, fourth, rest @ ..] = &sources[..] else {
        panic!("{sources:?}")
    };
    assert_eq!((first_again, third_again), (first, third));
    assert_eq!(rest, [*first, *third, *fourth], "the active clients should keep their sessions");
    two.exchange("").await;
    assert_ne!(backend.sources().last(), Some(second), "the idle client should have lost its session");
}

#[tokio::test]
async fn client_flood_does_not_evict_active_session() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::with_config(json!({"maxSessions": 50}), &[backend.address]);
    let client = sidecar.new_client().await;
    client.exchange("").await;
    for round in 1..=20 {
        for _ in 0..20 {
            sidecar.new_client().await.send("flood").await;
        }
        // Each round stays below the session limit, and the client is active between rounds.
        wait_until("the flood reaches the backend", || backend.sources().len() >= round * 21).await;
        client.exchange("").await;
    }
    let sources = backend.sources();
    let client_datagrams = sources.iter().filter(|source| **source == sources[0]).count();
    assert_eq!(client_datagrams, 21, "the active client should keep its session");
    wait_until("the session count is within the limit", || sidecar.listener.session_count() <= 50).await;
    wait_until("the evictions", || sidecar.metric("sidecar_udp_evicted_total") > Some(300.0)).await;
}

#[tokio::test]
async fn backend_removal_moves_only_its_sessions() {
    let one = UdpBackend::named("one").await;
    let two = UdpBackend::named("two").await;
    let sidecar = UdpSidecar::start(&[one.address, two.address]);
    let mut clients = Vec::new();
    for _ in 0..8 {
        let client = sidecar.new_client().await;
        let before = client.exchange("").await;
        clients.push((client, before));
    }
    let sources = two.sources();
    assert_eq!(sources.len(), 4);
    let three = UdpBackend::named("three").await;
    sidecar.set_backends(&[two.address, three.address]);
    wait_until("the new backend", || {
        sidecar
            .metric(&format!("sidecar_udp_backend_weight{{listener=\"test\",backend=\"{}\"}}", three.address))
            .is_some()
    })
    .await;
    for (client, before) in &clients {
        // The worker threads see the update slightly after the metrics do.
        with_step_timeout("another backend", async {
            loop {
                let (after, _) = client.exchange_with_retry("").await;
                assert!(before != "two " || after == "two ", "{after}");
                if before == "two " || after != "one " {
                    break;
                }
            }
        })
        .await;
    }
    assert!(two.sources().iter().filter(|source| sources.contains(source)).count() >= 8);
}

#[tokio::test]
async fn session_fails_over_after_port_unreachable() {
    let live = UdpBackend::named("live").await;
    let dead = UdpBackend::named("dead").await;
    let address = dead.address;
    dead.stop().await;
    let sidecar = UdpSidecar::with_config(json!({"balance": "RoundRobin"}), &[live.address, address]);
    let mut lost = 0;
    for _ in 0..40 {
        let client = sidecar.new_client().await;
        let (reply, tries) = client.exchange_with_retry("").await;
        assert_eq!(reply, "live ");
        assert!(tries <= 2, "{tries} tries");
        lost += tries - 1;
    }
    wait_until("the ejection", || sidecar.backend_metric("backend_ejected", address) == 1.0).await;
    assert!(lost < 20, "{lost} of 40 clients hit the closed backend");
}

#[tokio::test]
async fn restarted_backend_is_used_again() {
    let backend = UdpBackend::named("a").await;
    let address = backend.address;
    let sidecar = UdpSidecar::start(&[address]);
    let client = sidecar.new_client().await;
    client.exchange("").await;
    backend.stop().await;
    client.send("into the void").await;
    wait_until("the refusal", || sidecar.backend_metric("backend_refused_total", address) >= 1.0).await;
    let socket = tokio::net::UdpSocket::bind(address).await.unwrap();
    let serve = tokio::spawn(async move {
        let mut buffer = [0; 64];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            socket.send_to(&buffer[..length], from).await.unwrap();
        }
    });
    assert_eq!(client.exchange_with_retry("back").await.0, "back");
    serve.abort();
}

#[tokio::test]
async fn datagrams_without_backend_are_dropped_and_counted() {
    let sidecar = UdpSidecar::start(&[]);
    let client = sidecar.new_client().await;
    client.send("one").await;
    wait_until("the drop is counted", || sidecar.dropped_count("NoBackend") == 1.0).await;
    assert_eq!(sidecar.listener.session_count(), 0);
    let backend = UdpBackend::named("a").await;
    sidecar.set_backends(&[backend.address]);
    assert_eq!(client.exchange_with_retry("two").await.0, "a two");
}

#[tokio::test]
async fn config_update_applies_to_existing_sessions() {
    let one = UdpBackend::named("a").await;
    let two = UdpBackend::named("b").await;
    let sidecar = UdpSidecar::start(&[one.address, two.address]);
    let mut clients = Vec::new();
    for _ in 0..6 {
        let client = sidecar.new_client().await;
        let before = client.exchange("").await;
        clients.push((client, before));
    }
    sidecar.update(json!({"balance": "Random", "trafficDistribution": "None"}));
    for (client, before) in &clients {
        assert_eq!(client.exchange("").await, *before);
    }
    assert_eq!(sidecar.listener.session_count(), 6);
    sidecar.update(json!({"maxSessions": 2}));
    wait_until("the excess sessions are evicted", || sidecar.listener.session_count() <= 2).await;
    sidecar.update(json!({"sessionTimeout": "50ms"}));
    wait_until("all sessions expire", || sidecar.listener.session_count() == 0).await;
}

#[tokio::test]
async fn drain_keeps_active_sessions_and_rejects_new_ones() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let active = sidecar.new_client().await;
    let idle = sidecar.new_client().await;
    let new_client = sidecar.new_client().await;
    active.exchange("").await;
    idle.exchange("").await;
    let address = sidecar.address();
    let drained = {
        let (listener, workers) = sidecar.into_parts();
        tokio::spawn(async move {
            listener.drain(Duration::from_secs(60)).await;
            workers
        })
    };
    let mut sent_count = 0;
    let mut started_at = None;
    // During a drain, sessions end after one idle second. Keep this one active.
    while started_at
        .is_none_or(|started_at: std::time::Instant| started_at.elapsed() < Duration::from_millis(1500))
    {
        started_at.get_or_insert_with(std::time::Instant::now);
        let text = sent_count.to_string();
        assert_eq!(active.exchange(&text).await, format!("a {text}"));
        // The worker threads see the drain slightly later, so wait before sending from the new client.
        if started_at.is_some_and(|started_at| started_at.elapsed() > Duration::from_millis(500)) {
            let _ = new_client.0.send(b"new").await;
        }
        sent_count += 1;
    }
    assert!(!drained.is_finished());
    assert!(new_client.has_no_pending_reply(), "{sent_count}");
    with_step_timeout("the drain", drained).await.unwrap();
    wait_until("the address is free", || std::net::UdpSocket::bind(address).is_ok()).await;
}

/// No socket is handed over, so this also covers a listener in another process.
#[tokio::test]
async fn address_can_be_rebound_during_drain() {
    for (address, destination) in [
        ("127.0.0.1", "127.0.0.1"),
        ("0.0.0.0", "127.0.0.5"),
        ("::1", "::1"),
        ("::", "::1"),
        ("::", "127.0.0.1"),
    ] {
        let before = UdpBackend::named("before").await;
        let after = UdpBackend::named("after").await;
        let sidecar = UdpSidecar::with_config(json!({"address": address}), &[before.address]);
        let port = sidecar.address().port();
        let client = async || UdpClient::connect(SocketAddr::new(destination.parse().unwrap(), port)).await;
        let new_clients = async |count: usize| join_all((0..count).map(|_| client())).await;
        // Exchange concurrently, because a draining session ends after one idle second.
        let exchange =
            async |clients: &[UdpClient]| join_all(clients.iter().map(|session| session.exchange(""))).await;
        let open = new_clients(8).await;
        exchange(&open).await;
        let same_address = json!({"address": address, "port": port});
        assert!(UdpSidecar::try_start(&same_address, &[after.address]).is_err(), "{address} is in use");
        let (listener, _workers) = sidecar.into_parts();
        let drained = tokio::spawn(listener.drain(Duration::from_secs(60)));
        // Keep exchanging while the sockets are swapped.
        for _ in 0..20 {
            exchange(&open).await;
        }
        let mut next = None;
        wait_until("the address is free", || {
            next = UdpSidecar::try_start(&same_address, &[after.address]).ok();
            next.is_some()
        })
        .await;
        for round in 0..3 {
            assert_eq!(exchange(&open).await, ["before "; 8], "{address}, {round}");
            assert_eq!(exchange(&new_clients(8).await).await, ["after "; 8], "{address}, {round}");
        }
        assert!(!drained.is_finished());
        drop(open);
        with_step_timeout("the drain", drained).await.unwrap();
        assert_eq!(client().await.exchange("").await, "after ");
    }
}

#[tokio::test]
async fn handover_sends_only_new_clients_to_successor() {
    let before = UdpBackend::named("before").await;
    let after = UdpBackend::named("after").await;
    let sidecar = UdpSidecar::start(&[before.address]);
    let address = sidecar.address();
    let open = sidecar.new_client().await;
    open.exchange("").await;
    let next = {
        let binding = ListenerEndpoint { name: "test".into(), address: address.into(), is_udp: true };
        let _handover = HandoverGuard::new([binding]);
        UdpSidecar::try_start(&json!({"port": address.port()}), &[after.address]).unwrap()
    };
    let (listener, _workers) = sidecar.into_parts();
    let drained = tokio::spawn(listener.drain(Duration::from_secs(60)));
    // Each thread of the old listener releases the address separately. With this many clients, some would
    // still reach any thread that has not. Keep the old listener's clients open, because a new client that
    // reused their port would continue their session.
    let old_clients = std::cell::RefCell::new(Vec::new());
    let is_new = async || {
        let client = next.new_client().await;
        let is_new = client.exchange_with_retry("").await.0 == "after ";
        old_clients.borrow_mut().extend((!is_new).then_some(client));
        is_new
    };
    let released = async { while !join_all((0..40).map(|_| is_new())).await.into_iter().all(|new| new) {} };
    with_step_timeout("the new listener", released).await;
    for _ in 0..20 {
        assert_eq!(open.exchange("").await, "before ");
        assert_eq!(next.new_client().await.exchange("").await, "after ");
    }
    with_step_timeout("the drain", drained).await.unwrap();
}

#[tokio::test]
async fn drain_timeout_releases_address() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    let client = sidecar.new_client().await;
    let address = sidecar.address();
    client.exchange("").await;
    let (listener, _workers) = sidecar.into_parts();
    with_step_timeout("the drain", listener.drain(Duration::from_millis(20))).await;
    wait_until("the address is free", || std::net::UdpSocket::bind(address).is_ok()).await;
}

#[tokio::test]
async fn sessions_in_use_excludes_idle_sessions() {
    let backend = UdpBackend::named("a").await;
    let sidecar = UdpSidecar::start(&[backend.address]);
    assert_eq!(sidecar.listener.active_sessions(), 0);
    let client = sidecar.new_client().await;
    client.exchange("").await;
    assert_eq!(sidecar.listener.active_sessions(), 1);
    wait_until("the session becomes idle", || sidecar.listener.active_sessions() == 0).await;
    assert_eq!(sidecar.listener.session_count(), 1);
}

#[tokio::test]
async fn address_in_use_error_suggests_fix() {
    let occupied = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = occupied.local_addr().unwrap().port();
    let config = json!({"name": "dns", "port": port, "backends": []});
    let config = serde_json::from_value(config).unwrap();
    let workers = Workers::start(2).unwrap();
    let backends_tx = watch::Sender::default();
    let backends =
        SiteInput { name: "all".to_owned(), backends: backends_tx.subscribe(), tls: None, protocol: None };
    let parts = UdpListenerParts {
        access_log: None,
        sites: vec![backends],
        health_check_tls: None,
        health_checks: HealthChecks::default(),
    };
    let metrics = UdpMetrics::register(&mut Registry::default());
    let error = UdpListener::open(&config, parts, &workers, &metrics).err().unwrap().to_string();
    assert!(error.starts_with(&format!("listener dns cannot listen on 127.0.0.1:{port}:")), "{error}");
    assert!(error.ends_with("choose another port, or stop the process that uses it"), "{error}");
}

#[tokio::test]
async fn failed_health_check_moves_sessions() {
    // The health checks are TCP connects, which only one backend accepts at a time.
    let one = UdpBackend::named("one").await;
    let two = UdpBackend::named("two").await;
    let check = tokio::net::TcpListener::bind(one.address).await.unwrap();
    let sidecar =
        UdpSidecar::with_config(json!({"health": {"interval": "100ms"}}), &[one.address, two.address]);
    let up = |address: SocketAddr| {
        sidecar.metric(&format!("sidecar_udp_backend_up{{listener=\"test\",backend=\"{address}\"}}"))
    };
    wait_until("only the first backend is up", || {
        up(one.address) == Some(1.0) && up(two.address) == Some(0.0)
    })
    .await;
    let client = sidecar.new_client().await;
    // The worker thread sees the update slightly after the metrics do.
    with_step_timeout("the first backend", async {
        while client.exchange_with_retry("").await.0 != "one " {}
    })
    .await;
    drop(check);
    let _check = tokio::net::TcpListener::bind(two.address).await.unwrap();
    wait_until("only the second backend is up", || {
        up(one.address) == Some(0.0) && up(two.address) == Some(1.0)
    })
    .await;
    with_step_timeout("the second backend", async {
        while client.exchange_with_retry("").await.0 != "two " {}
    })
    .await;
}

#[tokio::test]
async fn udp_health_check_requires_expected_reply() {
    let one = UdpBackend::named("one").await;
    let two = UdpBackend::named("two").await;
    let overrides = |expect: &str| json!({"health": {"interval": "100ms", "timeout": "5s", "udp": {"sendHex": "00ff", "expect": expect}}});
    let sidecar = UdpSidecar::with_config(overrides("one \0"), &[one.address, two.address]);
    let wait_for_stable_backend = async |name: &str| {
        let settled = async {
            let mut streak = 0;
            while streak < 10 {
                let (reply, _) = sidecar.new_client().await.exchange_with_retry("").await;
                streak = if reply == name { streak + 1 } else { 0 };
            }
        };
        with_step_timeout("sessions to settle on the expected backend", settled).await;
    };
    wait_for_stable_backend("one ").await;
    sidecar.update(overrides("two \0"));
    wait_for_stable_backend("two ").await;
}

#[tokio::test]
async fn sessions_leave_backend_that_never_replies() {
    let responsive = UdpBackend::named("good").await;
    let silent = UdpBackend::with_handler("127.0.0.1", |_| Vec::new()).await;
    let sidecar = UdpSidecar::start(&[responsive.address, silent.address]);
    let clients = (0..12).map(async |_| {
        let client = sidecar.new_client().await;
        let mut tick = tokio::time::interval(Duration::from_millis(100));
        for _ in 0..25 {
            tick.tick().await;
            // Reusing the same port keeps the same session.
            assert_eq!(client.exchange_with_retry("x").await.0, "good x");
        }
    });
    with_step_timeout("all clients to move", join_all(clients)).await;
    assert!(!silent.sources().is_empty());
}

#[tokio::test]
async fn one_way_traffic_avoids_closed_ports_until_they_open() {
    let live = UdpBackend::with_handler("127.0.0.1", |_| Vec::new()).await;
    let closed = [(); 2].map(|()| SocketAddr::from(([127, 0, 0, 1], testkit::free_port())));
    let sidecar = UdpSidecar::start(&[live.address, closed[0], closed[1]]);
    let lost = || {
        closed
            .iter()
            .map(|address| sidecar.backend_metric("backend_refused_total", *address) as usize)
            .sum::<usize>()
    };
    let mut clients = Vec::new();
    for sent in 1..=100 {
        let client = sidecar.new_client().await;
        client.send("metric").await;
        clients.push(client);
        wait_until("the datagram is received or refused", || live.sources().len() + lost() >= sent).await;
    }
    assert!(lost() <= 20, "{} of 100 datagrams were lost", lost());

    let restarted = tokio::net::UdpSocket::bind(closed[0]).await.unwrap();
    with_step_timeout("the restarted backend to get a datagram", async {
        while tokio::time::timeout(Duration::from_millis(200), restarted.recv(&mut [0; 16])).await.is_err() {
            sidecar.new_client().await.send("metric").await;
        }
    })
    .await;
}
