//! Table-driven tests of which backends a picker puts in rotation and which one it picks.

mod callers;
mod learning;
mod shares;

use proptest::prelude::*;

use super::*;
use crate::balance::{
    BackendSet, BalancerConfig, Endpoint, HealthStatus, Proximity, UnavailableSource, health::DownReason,
    member::BackendSnapshot, outcome::AttemptOutcome,
};

const UP: HealthStatus = HealthStatus::Up;
const UNKNOWN: HealthStatus = HealthStatus::Unknown;
const PENDING: HealthStatus = HealthStatus::Pending;
const FAILED: HealthStatus = HealthStatus::Down(DownReason::CheckFailed);
const REFUSED: HealthStatus = HealthStatus::Down(DownReason::Refused);

/// Describes one backend in a test case.
#[derive(Debug, Clone, Copy)]
pub(super) struct BackendSpec {
    health: HealthStatus,
    terminating: bool,
    ejected: bool,
    weight: u32,
    zone: Proximity,
    zone_hint: Proximity,
    node_hint: Proximity,
}

pub(super) fn spec(health: HealthStatus) -> BackendSpec {
    let unknown = Proximity::Unknown;
    BackendSpec {
        health,
        terminating: false,
        ejected: false,
        weight: 1,
        zone: unknown,
        zone_hint: unknown,
        node_hint: unknown,
    }
}

impl BackendSpec {
    fn terminating(self) -> Self {
        Self { terminating: true, ..self }
    }

    fn ejected(self) -> Self {
        Self { ejected: true, ..self }
    }

    fn with_weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    fn with_zone_hint(self, hinted: Proximity) -> Self {
        Self { zone_hint: hinted, ..self }
    }

    fn with_node_hint(self, node_hinted: Proximity) -> Self {
        Self { node_hint: node_hinted, ..self }
    }

    fn with_zone(self, zone: Proximity) -> Self {
        Self { zone, ..self }
    }
}

pub(super) fn site(name: &str, backends: &[BackendSpec]) -> SiteSnapshot<()> {
    let endpoint = |(backend, port): (&BackendSpec, u16)| Endpoint {
        terminating: backend.terminating,
        weight: backend.weight,
        zone_proximity: backend.zone,
        zone_hint: backend.zone_hint,
        node_hint: backend.node_hint,
        ..Endpoint::new(([127, 0, 0, 1], port))
    };
    let endpoints: Vec<_> = backends.iter().zip(1u16..).map(endpoint).collect();
    let member = |(backend, endpoint): (&BackendSpec, &Endpoint)| BackendSnapshot {
        backend: Arc::new(Backend::new(
            name.into(),
            endpoint.address.clone(),
            None,
            Arc::default(),
            Default::default(),
        )),
        health: backend.health,
        check_failure: backend.health.is_down().then(|| (&crate::probe::ProbeError::Refused).into()),
        failing_since: None,
        ejected: backend.ejected,
        weight: backend.weight,
    };
    let members = backends.iter().zip(&endpoints).map(member).collect();
    let set = BackendSet { endpoints, synced: true, ..BackendSet::default() };
    SiteSnapshot {
        name: name.into(),
        backend_set: Arc::new(set),
        backend_snapshots: members,
        is_pending: false,
    }
}

/// Returns the balancer configuration of an HTTP listener with these extra YAML fields.
fn balancer_config(fields: &str) -> BalancerConfig {
    let listener = format!("{{name: a, port: 1, sites: []{fields}}}");
    BalancerConfig::from(&serde_yaml::from_str::<crds::config::HttpListener>(&listener).unwrap())
}

pub(super) fn build_picker(sites: &[SiteSnapshot<()>]) -> BackendPicker<()> {
    build_picker_with("", sites)
}

pub(super) fn build_picker_with(fields: &str, sites: &[SiteSnapshot<()>]) -> BackendPicker<()> {
    BackendPicker::build(sites, &balancer_config(fields), &Arc::default())
}

fn backend_name(backend: &Backend<()>) -> String {
    format!("{}{}", backend.site, backend.address.ip().unwrap().port())
}

/// Returns how many of 1000 picks choose each backend, keyed by site and port.
fn pick_counts(picker: &BackendPicker<()>) -> Vec<(String, usize)> {
    let mut random = fastrand::Rng::with_seed(1);
    let mut counts = std::collections::BTreeMap::<_, usize>::new();
    for _ in 0..1_000 {
        if let PickResult::Backend(index) =
            picker.pick(&PickHint::default(), |_| false, |below| random.usize(..below))
        {
            *counts.entry(backend_name(&picker.backends[index])).or_default() += 1;
        }
    }
    counts.into_iter().collect()
}

fn picked_backends(picker: &BackendPicker<()>) -> Vec<String> {
    pick_counts(picker).into_iter().map(|(target, _)| target).collect()
}

#[test]
fn first_live_site_gets_all_traffic() {
    let table: [(&[BackendSpec], &[&str]); 8] = [
        (&[spec(UP), spec(UP)], &["a1", "a2"]),
        (&[spec(UNKNOWN), spec(FAILED)], &["a1"]),
        (&[spec(PENDING), spec(UP)], &["a2"]),
        (&[spec(PENDING), spec(PENDING)], &["b1"]),
        (&[spec(UP), spec(UP).terminating()], &["a1"]),
        (&[spec(FAILED), spec(UP).terminating()], &["a2"]),
        (&[spec(FAILED), spec(REFUSED).terminating()], &["b1"]),
        (&[], &["b1"]),
    ];
    for (a, expected) in table {
        assert_eq!(
            picked_backends(&build_picker(&[site("a", a), site("b", &[spec(UP)])])),
            expected,
            "{a:?}"
        );
    }
}

#[test]
fn panic_mode_keeps_last_site_in_rotation() {
    let table: [(&[BackendSpec], &[BackendSpec], &[&str]); 6] = [
        (&[spec(FAILED)], &[spec(PENDING)], &[]),
        (&[spec(FAILED)], &[spec(FAILED), spec(FAILED)], &["b1", "b2"]),
        (&[spec(FAILED)], &[spec(FAILED), spec(REFUSED)], &["b1"]),
        (&[spec(FAILED)], &[spec(REFUSED)], &[]),
        (&[spec(FAILED)], &[], &["a1"]),
        (&[spec(FAILED)], &[spec(FAILED), spec(FAILED).with_weight(0)], &["b1"]),
    ];
    for (a, b, expected) in table {
        let sites = [site("a", a), site("b", b)];
        assert_eq!(picked_backends(&build_picker(&sites)), expected, "{a:?} {b:?}");
        assert!(!build_picker_with(", health: {panic: false}", &sites).has_live_backend());
    }
}

#[test]
fn ejection_never_causes_outage() {
    let table: [(&[BackendSpec], &[BackendSpec], &[&str]); 5] = [
        (&[spec(UP).ejected(), spec(UP)], &[spec(UP)], &["a2"]),
        (&[spec(UP).ejected(), spec(UP).terminating()], &[spec(UP)], &["a2"]),
        (&[spec(UP).ejected()], &[spec(UP)], &["b1"]),
        (&[spec(UP).ejected(), spec(FAILED)], &[spec(REFUSED)], &["a1"]),
        (&[spec(FAILED)], &[spec(UP).ejected(), spec(FAILED)], &["b1"]),
    ];
    for (a, b, expected) in table {
        assert_eq!(picked_backends(&build_picker(&[site("a", a), site("b", b)])), expected, "{a:?} {b:?}");
    }
}

#[test]
fn zero_weight_gets_no_new_requests() {
    let drained = spec(UP).with_weight(0);
    let picker = build_picker(&[site("a", &[drained, spec(UP)]), site("b", &[spec(UP)])]);
    assert_eq!(picked_backends(&picker), ["a2"]);
    let serving = [1, 2].map(|index: usize| picker.backends[index].id);
    assert!(!picker.has_untried_backend(&PickHint::default(), |backend| serving.contains(&backend.id)));
    picker.backends[0].set_weight(0);
    assert!(picker.allows_existing_connections(&picker.backends[0]), "existing connections stay");
    assert_eq!(
        picked_backends(&build_picker(&[site("a", &[drained, drained]), site("b", &[spec(UP)])])),
        ["b1"]
    );
    let none = build_picker(&[site("a", &[drained])]);
    assert!(!none.has_live_backend());
    assert_eq!(none.unavailable_message, "site a: 1 of 1 backends have weight 0 and receive no requests\n");
}

#[test]
fn traffic_is_proportional_to_weight() {
    let shares = pick_counts(&build_picker(&[site("a", &[spec(UP).with_weight(3), spec(UP)])]));
    assert!(shares[0].1.abs_diff(750) < 60 && shares[0].1 + shares[1].1 == 1_000, "{shares:?}");
}

#[test]
fn suspect_backend_is_last_resort() {
    let picker = build_picker(&[site("a", &[spec(UP), spec(UP)]), site("b", &[spec(UP)])]);
    let suspect = |index: usize| {
        picker.backends[index].record_outcome(AttemptOutcome::ConnectFailed, Default::default())
    };
    suspect(0);
    assert_eq!(picked_backends(&picker), ["a2"]);
    suspect(1);
    assert_eq!(picked_backends(&picker), ["b1"]);
    suspect(2);
    assert_eq!(picked_backends(&picker), ["a1", "a2"]);
}

#[test]
fn prefers_local_zone_while_mostly_healthy() {
    use Proximity::{Local, Remote};
    let local = spec(UP).with_zone_hint(Local);
    let remote = spec(UP).with_zone_hint(Remote);
    let down = spec(FAILED).with_zone_hint(Local);
    for (members, expected) in [
        (vec![local, remote, remote], [1_000, 0]),
        (vec![local, local, local, down, remote], [1_000, 0]),
        (vec![local, down, remote], [714, 286]),
        (vec![local, down, down, remote], [476, 524]),
        (vec![local, local.ejected(), remote], [714, 286]),
        (vec![local, local.terminating(), remote], [1_000, 0]),
        (vec![down, remote], [0, 1_000]),
        (vec![local, down], [1_000, 0]),
    ] {
        let near: Vec<_> =
            (1..).zip(&members).filter(|(_, backend)| backend.zone_hint == Local).map(|(p, _)| p).collect();
        let shares = pick_counts(&build_picker(&[site("a", &members)]));
        let to_near: usize = shares
            .iter()
            .filter(|(name, _)| near.iter().any(|port: &i32| *name == format!("a{port}")))
            .map(|(_, share)| share)
            .sum();
        assert!(to_near.abs_diff(expected[0]) < 50, "{to_near} for {expected:?}: {members:?}");
        if [0, 1_000].contains(&expected[0]) {
            assert_eq!(to_near, expected[0], "{members:?}");
        }
    }
}

#[test]
fn topology_hints_match_kube_proxy() {
    use Proximity::{Local, Remote};
    let mode = |mode: &str| format!(", trafficDistribution: {mode}");
    let both = ["a1", "a2"];
    let hinted = [spec(UP).with_zone_hint(Local), spec(UP).with_zone_hint(Remote)];
    let half = [spec(UP).with_zone_hint(Local), spec(UP)];
    let elsewhere = [spec(UP).with_zone_hint(Remote), spec(UP).with_zone_hint(Remote)];
    let zoned = [spec(UP).with_zone(Local), spec(UP).with_zone(Remote)];
    let hints_win =
        [spec(UP).with_zone(Local).with_zone_hint(Remote), spec(UP).with_zone(Remote).with_zone_hint(Local)];
    let by_node = [
        spec(UP).with_node_hint(Remote).with_zone_hint(Local),
        spec(UP).with_node_hint(Local).with_zone_hint(Remote),
    ];
    let other_nodes = by_node.map(|backend| backend.with_node_hint(Remote));
    for (distribution, members, expected) in [
        ("Auto", by_node, &["a2"][..]),
        ("Auto", other_nodes, &["a1"]),
        ("Auto", hinted, &["a1"]),
        ("Auto", half, &both),
        ("Auto", elsewhere, &both),
        ("Auto", zoned, &both),
        ("PreferSameZone", zoned, &["a1"]),
        ("PreferSameZone", hints_win, &["a2"]),
        ("PreferSameZone", [spec(UP), spec(UP)], &both),
        ("None", hinted, &both),
    ] {
        let picker = build_picker_with(&mode(distribution), &[site("a", &members)]);
        assert_eq!(picked_backends(&picker), expected, "{distribution} {members:?}");
    }
}

#[test]
fn skips_full_backend_without_failing_over() {
    let picker = build_picker_with(
        ", backendLimits: {maxRequests: 2}",
        &[site("a", &[spec(UP), spec(UP), spec(UP).terminating()]), site("b", &[spec(UP)])],
    );
    let pick = || picker.pick(&PickHint::default(), |_| false, |below| below - 1);
    let mut in_flight: Vec<_> = (0..2).map(|_| picker.backends[0].start_request()).collect();
    assert_eq!(picked_backends(&picker), ["a2"]);
    in_flight.extend((0..2).map(|_| picker.backends[1].start_request()));
    assert_eq!(picked_backends(&picker), ["a3"], "a terminating backend still serves");
    in_flight.extend((0..2).map(|_| picker.backends[2].start_request()));
    assert_eq!(pick(), PickResult::AtCapacity, "overload must not cause a failover");
    assert!(picker.has_untried_backend(&PickHint::default(), |backend| backend.id != picker.backends[3].id));
    assert!(!picker.has_untried_backend(&PickHint::default(), |backend| backend.id == picker.backends[3].id));
    in_flight.truncate(5);
    assert_eq!(pick(), PickResult::Backend(2));
}

#[test]
fn hash_sticks_to_healthy_backend() {
    let all = [spec(UP), spec(UP), spec(UP), spec(UP)];
    let fields = ", balance: HeaderHash, hashHeader: X-Tenant";
    let picker = build_picker_with(fields, &[site("a", &all)]);
    assert_eq!(picker.hash_header(), Some("x-tenant"));
    let pick = |picker: &BackendPicker<()>, key: u64, tried: &[u64]| {
        let hint = PickHint { hash: Some(stable_hash(&key.to_le_bytes())), site: None };
        match picker.pick(&hint, |backend| tried.contains(&backend.id), |_| 0) {
            PickResult::Backend(index) => backend_name(&picker.backends[index]),
            other => panic!("{other:?}"),
        }
    };
    let mut without_third = all;
    without_third[2] = spec(FAILED);
    let changed = build_picker_with(fields, &[site("a", &without_third)]);
    for key in 0..200 {
        let before = pick(&picker, key, &[]);
        assert_eq!(pick(&picker, key, &[]), before);
        let after = pick(&changed, key, &[]);
        assert!(before == after || before == "a3", "{before} {after}");
        let first = picker.backends.iter().find(|backend| backend_name(backend) == before).unwrap().id;
        assert_ne!(pick(&picker, key, &[first]), before, "a retry picks another backend");
    }
}

#[test]
fn unavailable_message_explains_each_site() {
    let mut missing = site("primary", &[]);
    missing.backend_set = Arc::new(BackendSet {
        unavailable_sources: vec![UnavailableSource {
            name: "Service storage/minio".into(),
            message: "does not exist".into(),
            fix: None,
        }],
        synced: true,
        ..BackendSet::default()
    });
    let picker = build_picker(&[
        missing,
        site("recovery", &[spec(REFUSED), spec(REFUSED)]),
        site("new", &[spec(PENDING), spec(REFUSED)]),
        site("last", &[]),
    ]);
    assert_eq!(
        picker.unavailable_message,
        "site primary: Service storage/minio: does not exist\nsite recovery: all 2 backends failed \
         their last check: connection refused\nsite new: 1 of 2 backends failed their last check: \
         connection refused; 1 of 2 backends have not been checked yet\nsite last: no backends found\n"
    );
}

fn any_backend() -> impl Strategy<Value = BackendSpec> {
    let proximity = || prop::sample::select(vec![Proximity::Unknown, Proximity::Local, Proximity::Remote]);
    let flags = (0u8..5, any::<bool>(), any::<bool>(), 0u32..4);
    let zones = (proximity(), proximity(), proximity());
    (flags, zones).prop_map(|((code, terminating, ejected, weight), (zone, zone_hint, node_hint))| {
        BackendSpec {
            health: HealthStatus::from_u8(code),
            terminating,
            ejected,
            weight,
            zone,
            zone_hint,
            node_hint,
        }
    })
}

proptest! {
    #[test]
    fn picks_each_backend_at_most_once(
        a in prop::collection::vec(any_backend(), 1..6), b in prop::collection::vec(any_backend(), 0..4),
        balance in prop::sample::select(vec!["LeastRequest", "PeakEwma", "RoundRobin", "Random", "HeaderHash"]),
        hash: Option<u64>,
    ) {
        let fields = format!(", balance: {balance}, trafficDistribution: PreferSameZone");
        let picker = build_picker_with(&fields, &[site("a", &a), site("b", &b)]);
        let mut tried = Vec::new();
        let mut random = fastrand::Rng::with_seed(3);
        loop {
            let another = picker.has_untried_backend(&PickHint::default(), |backend| tried.contains(&backend.id));
            let picked = picker.pick(&PickHint { hash, site: None }, |backend| tried.contains(&backend.id), |below| random.usize(..below));
            prop_assert_eq!(matches!(picked, PickResult::Backend(_)), another);
            let PickResult::Backend(index) = picked else { break };
            let is = a.iter().chain(&b).nth(index).unwrap();
            prop_assert!(is.weight > 0 && ![REFUSED, PENDING].contains(&is.health));
            prop_assert!(!tried.contains(&picker.backends[index].id));
            tried.push(picker.backends[index].id);
        }
        prop_assert_eq!(!tried.is_empty(), picker.has_live_backend());
    }
}

#[test]
fn route_only_site_is_excluded_from_failover() {
    let listener = "{name: a, port: 1, sites: [{name: a, backends: []}, {name: b, backends: [], onlyByRoute: true}], \
                    routes: [{name: b, backendRefs: [{name: b}]}, {name: rest}]}";
    let config = BalancerConfig::from(&serde_yaml::from_str::<crds::config::HttpListener>(listener).unwrap());
    let hint = PickHint { site: Some(SiteId::from_name("b")), ..PickHint::default() };
    for (first, picked) in [(UP, Some("a1")), (REFUSED, None)] {
        let states = [site("a", &[spec(first)]), site("b", &[spec(UP)])];
        let picker = BackendPicker::build(&states, &config, &Arc::default());
        let pick = |hint: &PickHint| match picker.pick(hint, |_| false, |_| 0) {
            PickResult::Backend(index) => Some(backend_name(&picker.backends[index])),
            _ => None,
        };
        assert_eq!(pick(&PickHint::default()).as_deref(), picked);
        assert_eq!(pick(&hint).as_deref(), Some("b1"));
        assert!(picker.is_site_available(SiteId::from_name("b")));
    }
}

#[test]
fn summary_counts_each_distinct_failure() {
    for (failures, expected) in [
        (&["refused", "refused"][..], "refused"),
        (&["refused", "a replica", "refused"], "refused (2), a replica (1)"),
        (&["a", "b", "c", "d"], "a (1), b (1), c (1)"),
        (&[], ""),
    ] {
        assert_eq!(summarize_failures(failures.iter().copied()), expected);
    }
}
