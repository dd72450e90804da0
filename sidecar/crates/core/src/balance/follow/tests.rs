//! Tests for the balancer task. They use real sockets, or a paused clock if they need none.

use crds::{config::BackendProtocol, units::Address};
use tokio::{
    net::{TcpListener, TcpSocket},
    time::timeout,
};

use super::*;
use crate::balance::{
    AttemptOutcome, Backend, BackendSet, Endpoint, PickHint, PickResult, SourceHandle,
    site_input::INITIAL_DISCOVERY_TIMEOUT,
};

/// Returns the balancer configuration of an HTTP listener with these extra YAML fields.
fn balancer_config(fields: &str) -> BalancerConfig {
    let listener = format!("{{name: a, port: 1, sites: []{fields}}}");
    BalancerConfig::from(&serde_yaml::from_str::<crds::config::HttpListener>(&listener).unwrap())
}

fn backend_set(addresses: &[Address]) -> Arc<BackendSet> {
    let endpoints = addresses.iter().map(|address| Endpoint::new(address.clone())).collect();
    Arc::new(BackendSet { endpoints, synced: true, ..BackendSet::default() })
}

async fn wait_for_picker<D>(
    picker: &mut watch::Receiver<Arc<BackendPicker<D>>>,
    condition: impl Fn(&BackendPicker<D>) -> bool,
) -> Arc<BackendPicker<D>> {
    let result = timeout(Duration::from_secs(10), picker.wait_for(|picker| condition(picker))).await;
    Arc::clone(&result.expect("timed out waiting for the picker").unwrap())
}

#[tokio::test]
async fn reused_address_gets_new_pod_name() {
    let set = |pod: &str| {
        let endpoint = Endpoint { pod_name: Some(pod.into()), ..Endpoint::new(([127, 0, 0, 1], 1)) };
        Arc::new(BackendSet { endpoints: vec![endpoint], synced: true, ..BackendSet::default() })
    };
    let (sets, backends) = watch::channel(set("web-0"));
    let input = SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) };
    let balancer = Balancer::<()>::start("test", &HealthChecks::default(), balancer_config(""), vec![input]);
    let mut picker = balancer.picker();
    assert_eq!(picker.borrow().backends[0].pod_name().as_deref(), Some("web-0"));
    sets.send_replace(set("web-1"));
    wait_for_picker(&mut picker, |picker| picker.backends[0].pod_name().as_deref() == Some("web-1")).await;
}

#[tokio::test]
async fn backend_id_is_stable_across_updates() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let a = Address::from(server.local_addr().unwrap());
    let b = "127.0.0.1:1".parse().unwrap();
    let (sets, backends) = watch::channel(backend_set(std::slice::from_ref(&a)));
    let input = SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) };
    let balancer =
        Balancer::<()>::start("test", &HealthChecks::default(), balancer_config(""), vec![input.clone()]);
    let mut picker = balancer.picker();
    let first = wait_for_picker(&mut picker, |picker| picker.backends.len() == 1).await;
    sets.send_replace(backend_set(&[a.clone(), b]));
    let second = wait_for_picker(&mut picker, |picker| picker.backends.len() == 2).await;
    let (_sender, other) = watch::channel(backend_set(&[a]));
    balancer.update(
        balancer_config(", health: {path: /x}"),
        vec![
            SiteInput {
                name: "zero".into(),
                backends: other,
                tls: None,
                protocol: Some(BackendProtocol::Http1),
            },
            input,
        ],
    );
    let third = wait_for_picker(&mut picker, |picker| picker.backends.len() == 3).await;
    let ids =
        |picker: &BackendPicker<()>| picker.backends.iter().map(|backend| backend.id).collect::<Vec<_>>();
    assert_eq!(ids(&first), ids(&second)[..1]);
    assert_eq!(ids(&second), ids(&third)[1..]);
}

#[tokio::test]
async fn new_sites_apply_after_sync() {
    let servers =
        [TcpListener::bind("127.0.0.1:0").await.unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap()];
    let [a, b] = servers.each_ref().map(|server| Address::from(server.local_addr().unwrap()));
    let (_before, backends) = watch::channel(backend_set(std::slice::from_ref(&a)));
    let balancer = Balancer::<()>::start(
        "test",
        &HealthChecks::default(),
        balancer_config(""),
        vec![SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) }],
    );
    let mut picker = balancer.picker();
    wait_for_picker(&mut picker, BackendPicker::has_live_backend).await;
    let (after, backends) = watch::channel(Arc::new(BackendSet::default()));
    balancer.update(
        balancer_config(""),
        vec![SiteInput { name: "two".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) }],
    );
    tokio::task::yield_now().await;
    assert_eq!(picker.borrow().backends[0].address, a, "the old set is still in use");
    after.send_replace(backend_set(std::slice::from_ref(&b)));
    wait_for_picker(&mut picker, |picker| {
        assert!(picker.has_live_backend(), "there must always be a live backend");
        picker.backends[0].address == b
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unsynced_sites_apply_after_timeout() {
    let (_before, backends) = watch::channel(backend_set(&[]));
    let balancer = Balancer::<()>::start(
        "test",
        &HealthChecks::default(),
        balancer_config(""),
        vec![SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) }],
    );
    let (_unsynced, backends) = watch::channel(Arc::new(BackendSet::default()));
    balancer.update(
        balancer_config(""),
        vec![SiteInput { name: "two".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) }],
    );
    let mut picker = balancer.picker();
    let applied = picker.wait_for(|picker| picker.unavailable_message.contains("site two"));
    tokio::time::timeout(2 * INITIAL_DISCOVERY_TIMEOUT, applied).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn sync_wait_ends_at_timeout() {
    let site = |synced| {
        let (sets, backends) = watch::channel(Arc::new(BackendSet { synced, ..BackendSet::default() }));
        (sets, SiteInput { name: "one".into(), backends, tls: None, protocol: None })
    };
    let (_first, ready) = site(true);
    let (second, unsynced) = site(false);
    let start = Instant::now();
    SiteInput::wait_until_synced([&ready].into_iter(), SiteInput::initial_discovery_deadline()).await;
    assert_eq!(start.elapsed(), Duration::ZERO);
    SiteInput::wait_until_synced([&ready, &unsynced].into_iter(), SiteInput::initial_discovery_deadline())
        .await;
    assert!(start.elapsed() >= INITIAL_DISCOVERY_TIMEOUT && start.elapsed() < 2 * INITIAL_DISCOVERY_TIMEOUT);
    // A site whose sender is gone never syncs either.
    drop(second);
    SiteInput::wait_until_synced([&ready, &unsynced].into_iter(), SiteInput::initial_discovery_deadline())
        .await;
    assert!(start.elapsed() >= 2 * INITIAL_DISCOVERY_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn repeated_updates_keep_earliest_deadline() {
    let unsynced = |name: &str| {
        let (sets, backends) = watch::channel(Arc::new(BackendSet::default()));
        (sets, SiteInput { name: name.into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) })
    };
    let (_before, backends) = watch::channel(backend_set(&[]));
    let first = SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) };
    let balancer = Balancer::<()>::start("test", &HealthChecks::default(), balancer_config(""), vec![first]);
    let mut picker = balancer.picker();
    let start = Instant::now();
    let mut senders = Vec::new();
    while !picker.borrow().unavailable_message.contains("site two") {
        assert!(start.elapsed() < 2 * INITIAL_DISCOVERY_TIMEOUT, "the update was never applied");
        let (sets, site) = unsynced("two");
        senders.push(sets);
        balancer.update(balancer_config(""), vec![site]);
        let _ = timeout(INITIAL_DISCOVERY_TIMEOUT / 4, picker.changed()).await;
    }
}

#[tokio::test]
async fn refused_health_check_reports_reason() {
    // Bound but not listening, so connections are refused.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (_sets, backends) = watch::channel(backend_set(&[closed.local_addr().unwrap().into()]));
    let input = SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) };
    let balancer = Balancer::<()>::start("test", &HealthChecks::default(), balancer_config(""), vec![input]);
    let picker = wait_for_picker(&mut balancer.picker(), |picker| !picker.has_live_backend()).await;
    assert_eq!(
        picker.unavailable_message,
        "site one: the only backend failed its last check: connection refused\n"
    );
}

#[tokio::test]
async fn source_is_notified_when_backends_unreachable() {
    let closed = TcpSocket::new_v4().unwrap();
    let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let source = SourceHandle::new("db".into());
    let set = |address: std::net::SocketAddr| {
        let endpoint = Endpoint { host: Some(Arc::clone(&source.host)), ..Endpoint::new(address) };
        let sources = vec![source.clone()];
        Arc::new(BackendSet { endpoints: vec![endpoint], sources, synced: true, ..BackendSet::default() })
    };
    let (sets, backends) = watch::channel(set(closed.local_addr().unwrap()));
    let input = SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) };
    let balancer = Balancer::<()>::start("test", &HealthChecks::default(), balancer_config(""), vec![input]);
    timeout(Duration::from_secs(10), source.wait_until_backends_unreachable())
        .await
        .expect("the source should be reported as unreachable");
    let next = open.local_addr().unwrap();
    sets.send_replace(set(next));
    wait_for_picker(&mut balancer.picker(), |picker| picker.backends[0].address == Address::from(next)).await;
    assert!(timeout(Duration::ZERO, source.wait_until_backends_unreachable()).await.is_err());
}

#[tokio::test]
async fn synced_requires_every_site() {
    let unsynced = || watch::channel(Arc::new(BackendSet::default()));
    let (first, a) = unsynced();
    let (second, b) = unsynced();
    let sites = vec![
        SiteInput { name: "a".into(), backends: a, tls: None, protocol: Some(BackendProtocol::Http1) },
        SiteInput { name: "b".into(), backends: b, tls: None, protocol: Some(BackendProtocol::Http1) },
    ];
    let balancer = Balancer::<()>::start("test", &HealthChecks::default(), balancer_config(""), sites);
    let mut synced = balancer.synced();
    first.send_replace(backend_set(&[]));
    wait_for_picker(&mut balancer.picker(), |picker| {
        picker.unavailable_message.contains("site a: no backends found")
    })
    .await;
    assert!(!*synced.borrow_and_update());
    second.send_replace(backend_set(&[]));
    timeout(Duration::from_secs(10), synced.wait_for(|synced| *synced)).await.unwrap().unwrap();
}

/// Starts `count` servers and a balancer over them.
async fn start_with_servers(
    count: usize,
    fields: &str,
) -> (Vec<TcpListener>, watch::Sender<Arc<BackendSet>>, Balancer<()>) {
    let mut servers = Vec::new();
    for _ in 0..count {
        servers.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let mut addresses: Vec<Address> =
        servers.iter().map(|server| server.local_addr().unwrap().into()).collect();
    addresses.sort();
    let (sets, backends) = watch::channel(backend_set(&addresses));
    let balancer = Balancer::start(
        "test",
        &HealthChecks::default(),
        balancer_config(fields),
        vec![SiteInput { name: "one".into(), backends, tls: None, protocol: Some(BackendProtocol::Http1) }],
    );
    (servers, sets, balancer)
}

/// Returns how many of 1000 picks choose `backend`.
fn count_picks(picker: &BackendPicker<()>, backend: &Arc<Backend<()>>) -> usize {
    let mut random = fastrand::Rng::with_seed(5);
    let mut pick = || picker.pick(&PickHint::default(), |_| false, |below| random.usize(..below));
    let picked = (0..1_000).map(|_| pick());
    picked
        .filter(|picked| matches!(picked, PickResult::Backend(index) if Arc::ptr_eq(&picker.backends[*index], backend)))
        .count()
}

fn record_failures(backend: &Backend<()>, times: usize) {
    for _ in 0..times {
        backend.record_outcome(AttemptOutcome::ServerError, Duration::ZERO);
    }
}

#[tokio::test]
async fn outlier_is_ejected_temporarily() {
    let (_servers, _sets, balancer) =
        start_with_servers(2, ", outlierDetection: {baseEjectionTime: 50ms}").await;
    let mut picker = balancer.picker();
    let [bad, good] = &picker.borrow().backends.clone()[..] else { panic!("expected two backends") };
    record_failures(bad, 1);
    good.record_outcome(AttemptOutcome::Success, Duration::ZERO);
    record_failures(bad, 4);
    let without = wait_for_picker(&mut picker, |picker| count_picks(picker, bad) == 0).await;
    assert_eq!(count_picks(&without, good), 1_000);
    assert_eq!((bad.ejection_count(), bad.is_ejected()), (1, true));
    let with = wait_for_picker(&mut picker, |picker| count_picks(picker, bad) > 0).await;
    assert!(
        count_picks(&with, bad).abs_diff(500) < 60,
        "without slow start, the backend gets its full share immediately"
    );
    assert_eq!((bad.is_ejected(), good.ejection_count()), (false, 0));
}

#[tokio::test]
async fn no_ejection_when_all_backends_fail() {
    let (_servers, sets, balancer) = start_with_servers(3, "").await;
    let mut picker = balancer.picker();
    let backends = picker.borrow().backends.clone();
    backends.iter().for_each(|backend| backend.record_outcome(AttemptOutcome::Success, Duration::ZERO));
    for _ in 0..20 {
        backends.iter().for_each(|backend| record_failures(backend, 1));
        tokio::task::yield_now().await;
    }
    sets.send_replace(backend_set(&[]));
    wait_for_picker(&mut picker, |picker| picker.backends.is_empty()).await;
    assert!(backends.iter().all(|backend| backend.ejection_count() == 0));
}

#[tokio::test]
async fn disabling_outlier_detection_ends_ejection() {
    let (_servers, _sets, balancer) = start_with_servers(2, "").await;
    let mut picker = balancer.picker();
    let backends = picker.borrow().backends.clone();
    record_failures(&backends[0], 1);
    backends[1].record_outcome(AttemptOutcome::Success, Duration::ZERO);
    record_failures(&backends[0], 4);
    wait_for_picker(&mut picker, |picker| count_picks(picker, &backends[0]) == 0).await;
    let sites = balancer.spec.borrow().sites.clone();
    balancer.update(balancer_config(", outlierDetection: {consecutiveErrors: 0}"), sites);
    wait_for_picker(&mut picker, |picker| count_picks(picker, &backends[0]) > 0).await;
    assert!(!backends[0].is_ejected());
}

#[tokio::test]
async fn slow_start_applies_only_to_added_backends() {
    let (_servers, sets, balancer) = start_with_servers(1, ", slowStart: 1h").await;
    let mut picker = balancer.picker();
    let first = picker.borrow().backends[0].clone();
    assert_eq!(count_picks(&picker.borrow(), &first), 1_000);
    let new = TcpListener::bind("127.0.0.1:0").await.unwrap();
    sets.send_replace(backend_set(&[first.address.clone(), new.local_addr().unwrap().into()]));
    let both = wait_for_picker(&mut picker, |picker| picker.backends.len() == 2).await;
    assert!(
        count_picks(&both, &both.backends[1]).abs_diff(91) < 30,
        "expected a tenth of the other backend's share"
    );
    let sites = balancer.spec.borrow().sites.clone();
    balancer.update(balancer_config(", slowStart: 100ms"), sites);
    wait_for_picker(&mut picker, |picker| count_picks(picker, &picker.backends[1]).abs_diff(500) < 60).await;
}

#[tokio::test]
async fn new_backend_inherits_highest_latency() {
    let (_servers, sets, balancer) = start_with_servers(1, ", balance: PeakEwma").await;
    let mut picker = balancer.picker();
    let first = picker.borrow().backends[0].clone();
    first.record_outcome(AttemptOutcome::Success, Duration::from_secs(2));
    sets.send_replace(backend_set(&[first.address.clone(), "127.0.0.1:1".parse().unwrap()]));
    let both = wait_for_picker(&mut picker, |picker| picker.backends.len() == 2).await;
    assert!(both.backends[1].latency.as_micros() > 1_000_000);
    let mut tick = tokio::time::interval(Duration::from_millis(5));
    let decayed = async {
        while first.latency.as_micros() >= 2_000_000 {
            tick.tick().await;
        }
    };
    timeout(Duration::from_secs(10), decayed).await.expect("timed out waiting for the estimate to decay");
}

#[tokio::test]
async fn initially_down_backend_waits_for_health_check() {
    let (_servers, sets, balancer) = start_with_servers(1, ", slowStart: 1h, health: {initial: Down}").await;
    let mut picker = balancer.picker();
    assert_eq!(picker.borrow().unavailable_message, "site one: the only backend has not been checked yet\n");
    assert!(!picker.borrow().has_live_backend());
    let live = wait_for_picker(&mut picker, BackendPicker::has_live_backend).await;
    let first = live.backends[0].clone();
    assert_eq!(count_picks(&live, &first), 1_000);
    sets.send_replace(backend_set(&["127.0.0.1:1".parse().unwrap(), first.address.clone()]));
    let refused = wait_for_picker(&mut picker, |picker| {
        assert_eq!(count_picks(picker, &first), 1_000, "an unchecked backend gets no traffic");
        picker.backends.iter().any(|backend| backend.health().is_down())
    })
    .await;
    assert_eq!((refused.backends.len(), first.last_downtime()), (2, None));
}

#[tokio::test]
async fn counts_failover_and_failback() {
    // Keeps other tests from binding the port while the server is down.
    let reservation = TcpSocket::new_v4().unwrap();
    reservation.set_reuseaddr(true).unwrap();
    reservation.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let first = reservation.local_addr().unwrap();
    let server = TcpListener::bind(first).await.unwrap();
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let site = |name: &str, address: std::net::SocketAddr| SiteInput {
        name: name.into(),
        backends: watch::channel(backend_set(&[address.into()])).1,
        tls: None,
        protocol: Some(BackendProtocol::Http1),
    };
    let sites = vec![site("near", first), site("far", other.local_addr().unwrap())];
    let config = balancer_config(", health: {interval: 20ms, jitterPercent: 1}");
    let balancer = Balancer::<()>::start("test", &HealthChecks::default(), config.clone(), sites.clone());
    let mut picker = balancer.picker();
    let serves = |picker: &BackendPicker<()>, site: &str| {
        picker.active_site().is_some_and(|(_, name)| &**name == site)
    };
    assert_eq!(wait_for_picker(&mut picker, |picker| serves(picker, "near")).await.failover_count(), 0);
    drop(server);
    let failed_over = wait_for_picker(&mut picker, |picker| serves(picker, "far")).await;
    assert_eq!((failed_over.active_site().unwrap().0, failed_over.failover_count()), (1, 1));
    let _server = TcpListener::bind(first).await.unwrap();
    wait_for_picker(&mut picker, |picker| serves(picker, "near") && picker.failover_count() == 2).await;
    // Reordering the sites does not count as a failover.
    balancer.update(config, sites.into_iter().rev().collect());
    assert_eq!(wait_for_picker(&mut picker, |picker| serves(picker, "far")).await.failover_count(), 2);
}

#[tokio::test]
async fn requests_that_fail_everywhere_eject_only_broken_backends() {
    for (bad_percent, broken) in [(10, 0), (50, 0), (70, 0), (99, 0), (0, 2), (30, 1)] {
        let (_servers, _sets, balancer) = start_with_servers(4, "").await;
        let backends = balancer.picker().borrow().backends.clone();
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..10_000 {
            let index = random.usize(..backends.len());
            let fails = index < broken || random.u32(..100) < bad_percent;
            let outcome = if fails { AttemptOutcome::ServerError } else { AttemptOutcome::Success };
            backends[index].record_outcome(outcome, Duration::ZERO);
            tokio::task::yield_now().await;
        }
        for (index, backend) in backends.iter().enumerate() {
            assert_eq!(backend.ejection_count() > 0, index < broken, "{bad_percent}% bad requests");
        }
    }
}
