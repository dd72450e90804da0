//! Simulates concurrent clients with every method, and compares each backend's share with the manual's.

use std::{collections::BTreeMap, time::Duration};

use super::*;
use crate::balance::method::LbAlgorithm::{
    Adaptive, LeastLoaded, PeakEwma, PowerOfTwoChoices, Random, RingHash, RoundRobin,
};

const REQUESTS: usize = 20_000;
const LATENCY_MICROS: u64 = 10_000;

struct Simulation {
    picker: BackendPicker<()>,
    /// The mean latency of each backend.
    latency_micros: Vec<u64>,
}

impl Simulation {
    fn new(algorithm: LbAlgorithm, backends: &[BackendSpec]) -> Self {
        let mut config = balancer_config("");
        config.algorithm = algorithm;
        let picker = BackendPicker::build(&[site("a", backends)], &config, &Arc::default());
        Self { picker, latency_micros: vec![LATENCY_MICROS; backends.len()] }
    }

    /// Returns each backend's share of the requests. A client sends its next request after a pause of up to
    /// `max_pause_micros`.
    fn run(&self, clients: usize, max_pause_micros: u64) -> Vec<f64> {
        for (backend, micros) in self.picker.backends.iter().zip(&self.latency_micros) {
            backend.latency.record_success(Duration::from_micros(*micros));
        }
        let mut random = fastrand::Rng::with_seed(clients as u64);
        let mut shares = vec![0.0; self.picker.backends.len()];
        // Each client waits for the end of either its request or its pause.
        let mut events: BTreeMap<_, _> = (0..clients).map(|client| ((0, client), None)).collect();
        let mut sent = 0;
        while sent < REQUESTS {
            let ((now, client), request) = events.pop_first().unwrap();
            if request.is_some() {
                events.insert((now + random.u64(..=max_pause_micros), client), None);
                continue;
            }
            let hint = PickHint { hash: Some(random.u64(..)), site: None };
            let picked = self.picker.pick(&hint, |_| false, |bound| random.usize(..bound));
            let PickResult::Backend(index) = picked else { panic!("{picked:?}") };
            let latency = self.latency_micros[index] * random.u64(500..1500) / 1000;
            events.insert((now + latency, client), self.picker.try_start_request(index));
            shares[index] += 1.0 / REQUESTS as f64;
            sent += 1;
        }
        shares
    }
}

/// Asserts that the traffic is split in the ratio `expected`. The backends at the indices in `unreachable` have
/// just failed to connect, but are still in rotation.
fn assert_shares(backends: &[BackendSpec], unreachable: &[usize], expected: &[u32]) {
    let total = f64::from(expected.iter().sum::<u32>());
    let mut mismatches = Vec::new();
    for algorithm in [Adaptive, PowerOfTwoChoices, LeastLoaded, PeakEwma, RoundRobin, Random, RingHash] {
        let simulation = Simulation::new(algorithm, backends);
        for &index in unreachable {
            simulation.picker.backends[index].record_outcome(AttemptOutcome::ConnectFailed, Duration::ZERO);
        }
        for (clients, pause) in [(1, 0), (2, 0), (4, 0), (9, 0), (64, 0), (16, 4 * LATENCY_MICROS)] {
            let shares = simulation.run(clients, pause);
            let is_close = |(share, expected): (&f64, &u32)| {
                let fair = f64::from(*expected) / total;
                let sampling_error = 3.0 * (fair / REQUESTS as f64).sqrt();
                // A backend's part of the ring varies with the square root of its number of points.
                let tolerance = if algorithm == RingHash { 0.15 * fair.sqrt() } else { 0.1 * fair };
                (share - fair).abs() <= tolerance + sampling_error
            };
            if !shares.iter().zip(expected).all(is_close) {
                mismatches.push(format!("{algorithm:?}, {clients} clients: {shares:.4?}"));
            }
        }
    }
    assert!(mismatches.is_empty(), "expected {expected:?}: {mismatches:#?}");
}

fn weighted(weights: &[u32]) -> Vec<BackendSpec> {
    weights.iter().map(|weight| spec(UP).with_weight(*weight)).collect()
}

#[test]
fn shares_follow_weights() {
    for weights in [&[1, 1, 1][..], &[99, 1], &[3, 1], &[1, 2, 4, 1], &[100, 10, 1]] {
        assert_shares(&weighted(weights), &[], weights);
    }
}

/// Slow start reaches the picker as a percentage of the weight.
#[test]
fn cold_backends_get_reduced_share() {
    for weights in [&[100, 100, 100, 100, 10][..], &[100, 10, 10, 55]] {
        assert_shares(&weighted(weights), &[], weights);
    }
}

#[test]
fn share_of_unavailable_backend_is_spread_by_weight() {
    let up = spec(UP);
    let backends = [spec(FAILED), up.with_weight(3), up.ejected(), up, up.with_weight(0), up.terminating()];
    assert_shares(&backends, &[], &[0, 3, 0, 1, 0, 0]);
    assert_shares(&[up; 5], &[0, 1], &[0, 0, 1, 1, 1]);
    assert_shares(&weighted(&[20, 1, 9]), &[0], &[0, 1, 9]);
}

#[test]
fn zone_spills_over_in_proportion() {
    let local = spec(UP).with_zone_hint(Proximity::Local);
    let remote = spec(UP).with_zone_hint(Proximity::Remote);
    assert_shares(&[local, local.ejected(), remote, remote], &[], &[5, 0, 1, 1]);
}

#[test]
fn slow_backend_gets_less_than_its_weight() {
    for algorithm in [PowerOfTwoChoices, LeastLoaded, PeakEwma] {
        let mut simulation = Simulation::new(algorithm, &weighted(&[3, 1]));
        simulation.latency_micros[0] *= 30;
        let shares = simulation.run(16, 0);
        assert!(shares[0] < 0.15, "{algorithm:?}: {shares:?}");
    }
}

#[test]
fn round_robin_rotates_within_each_site() {
    let picker =
        build_picker_with(", balance: RoundRobin", &[site("a", &[spec(UP); 2]), site("b", &[spec(UP); 2])]);
    let pick =
        |site| picker.pick(&PickHint { hash: None, site: Some(SiteId::from_name(site)) }, |_| false, |_| 0);
    assert_eq!(["a", "b", "a", "b"].map(pick), [0, 2, 1, 3].map(PickResult::Backend));
}
