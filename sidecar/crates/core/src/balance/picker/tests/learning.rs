//! Judges what the methods learn from the answers, with [simulated callers](super::callers).

use std::time::Duration;

use super::{
    callers::{HEALTHY, Method, Outcome, Scenario, Server},
    *,
};
use crate::balance::liveness::EPOCH;

/// In no scenario may the default be worse than a plain Service, or than the method that it has replaced.
#[test]
fn default_is_never_worse_than_plain_service_or_least_request() {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first = number("BALANCE_SEED", 0);
    assert_never_worse(first..first + number("BALANCE_SCENARIOS", 8));
}

/// A cold, avoided or rejecting backend holds fewer of them than the others.
#[test]
fn streams_and_long_polls_do_not_mislead_the_default() {
    assert_never_worse([20, 93, 198, 211, 389]);
}

/// Each of 40 callers sees only a few answers from each backend.
#[test]
fn failing_backends_do_not_attract_callers_with_few_requests() {
    assert_never_worse([1262, 1381]);
}

#[test]
fn nearly_full_backends_are_not_flooded_in_turn() {
    assert_never_worse([1295, 1306]);
}

/// One of two backends fails a tenth of its calls, and a queue forms at the other behind an expensive request.
#[test]
fn avoided_backend_relieves_a_long_queue() {
    assert_never_worse([5136, 5221]);
}

/// Two of three backends fail a tenth of their calls, and lack the capacity for the share of the third, which fails more.
#[test]
fn errors_do_not_count_twice_against_relief() {
    assert_never_worse([9331]);
}

/// One of two backends is ten times slower, and both reject what they cannot start at once.
#[test]
fn slow_backend_takes_what_a_full_one_would_reject() {
    assert_never_worse([9122]);
}

#[test]
fn rejections_of_cold_backends_do_not_flood_a_full_one() {
    assert_never_worse([5208]);
}

/// 14 of 20 backends fail every call.
#[test]
fn few_working_backends_are_not_crowded() {
    assert_never_worse([1279]);
}

fn assert_never_worse(seeds: impl IntoIterator<Item = u64>) {
    let mut regressions = Vec::new();
    for seed in seeds {
        let scenario = draw_scenario(seed);
        let runs = |method| (0..20).map(|run| scenario.run(method, run)).collect::<Vec<_>>();
        let default = runs(Method::Default);
        for (method, limit) in [(Method::PlainService, 1.05), (Method::Unlearning, 1.1)] {
            let others = runs(method);
            let sum = |value: fn(&Outcome, &Outcome) -> f64| {
                default.iter().zip(&others).map(|(ours, other)| value(ours, other)).sum::<f64>()
            };
            let p99 = sum(|ours, other| ours.p99_of(other)) / sum(|_, other| other.p99());
            // One more failure in 2,000 requests is chance.
            let failures = sum(|ours, _| ours.failed) / sum(|_, other| other.failed + 0.0005);
            println!("BALANCE_SEED={seed}: p99 {p99:.2} and failures {failures:.2} of {method:?}");
            if p99.max(failures) > limit {
                regressions.push(format!(
                    "BALANCE_SEED={seed}: {p99:.2} {failures:.2} of {method:?}, {scenario:.3?}"
                ));
            }
        }
    }
    assert!(regressions.is_empty(), "{regressions:#?}");
}

fn draw_scenario(seed: u64) -> Scenario {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut choose = |values: &[f64]| values[random.usize(..values.len())];
    let mut scenario = Scenario {
        callers: choose(&[1.0, 1.0, 2.0, 5.0, 12.0, 40.0]) as usize,
        work: (choose(&[0.002, 0.01, 0.05]), choose(&[0.05, 0.3, 0.6, 1.0])),
        expensive: (choose(&[0.0, 0.0, 0.003, 0.03, 0.3]), choose(&[5.0, 30.0])),
        long_polls: choose(&[0.0, 0.0, 0.0, 0.02, 0.3]),
        streams: choose(&[0.0, 0.0, 0.0, 0.02, 0.2]),
        not_found: choose(&[0.0, 0.0, 0.05, 0.4]),
        requests: 6000,
        ..Scenario::plain()
    };
    let workers = choose(&[1.0, 4.0, 16.0]);
    let common = Server {
        workers: workers as usize,
        max_wait: choose(&[f64::INFINITY, f64::INFINITY, 0.0, 3.0]) * scenario.mean_work(),
        contention: choose(&[0.0, 0.0, 1.0]) / workers,
        failures: (choose(&[0.0, 0.0, 0.0, 0.01, 0.3]), AttemptOutcome::Throttled),
        ..HEALTHY
    };
    let odd = match choose(&[0.0, 1.0, 2.0, 3.0]) as usize {
        0 => common,
        1 => Server { slowness: choose(&[0.3, 1.5, 3.0, 10.0]), ..common },
        2 => Server { cold_requests: choose(&[30.0, 300.0]) as usize, ..common },
        _ => {
            let outcomes =
                [AttemptOutcome::Throttled, AttemptOutcome::ServerError, AttemptOutcome::ClientError];
            Server { failures: (choose(&[0.1, 0.5, 1.0]), outcomes[seed as usize % 3]), ..common }
        }
    };
    let count = choose(&[2.0, 3.0, 5.0, 10.0, 20.0]);
    let odd_count = (count * choose(&[0.1, 0.3, 0.7])).ceil().min(count - 1.0) as usize;
    scenario.servers =
        (0..count as usize).map(|index| if index < odd_count { odd } else { common }).collect();
    let capacity = |server: &Server| workers / server.slowness / (1.0 + server.contention * (workers - 1.0));
    // A server that fails more than the others adds nothing, since avoiding it must leave enough.
    let working = scenario.servers.iter().filter(|server| server.failures.0 <= common.failures.0);
    let load = choose(&[0.1, 0.4, 0.6, 0.85]);
    let served = (1.0 - scenario.not_found) * (1.0 - scenario.long_polls);
    scenario.rate = load * working.map(capacity).sum::<f64>() / scenario.mean_work() / served;
    // The run lasts at least four seconds.
    let slowdown = (scenario.rate / 1500.0).max(1.0);
    scenario.rate /= slowdown;
    scenario.work.0 *= slowdown;
    scenario.servers.iter_mut().for_each(|server| server.max_wait *= slowdown);
    scenario
}

fn with_first(server: Server) -> Scenario {
    let mut scenario = Scenario::plain();
    scenario.servers[0] = server;
    scenario
}

#[test]
fn slow_backend_stays_out_of_the_99th_percentile() {
    for rate in [20.0, 150.0, 5000.0] {
        let requests = 4000.max(4 * rate as usize);
        let scenario = Scenario { rate, requests, ..with_first(Server { slowness: 10.0, ..HEALTHY }) };
        for outcome in (0..3).map(|seed| scenario.run(Method::Default, seed)) {
            assert!(outcome.p99() < 0.025 && outcome.shares[0] > 0.001, "{rate}: {:?}", outcome.shares);
        }
    }
}

#[test]
fn errors_that_all_backends_share_do_not_hide_a_slow_one() {
    let server = Server { failures: (0.02, AttemptOutcome::ServerError), ..HEALTHY };
    let mut scenario = Scenario { servers: vec![server; 5], ..Scenario::plain() };
    scenario.servers[0].slowness = 10.0;
    assert!(scenario.run(Method::Default, 1).p99() < 0.025);
}

#[test]
fn slow_backend_keeps_its_share_while_the_others_reject() {
    for (error, acceptance) in [(AttemptOutcome::ServerError, 0.5), (AttemptOutcome::Throttled, 1.0)] {
        let picker = build_picker(&[site("a", &[spec(UP); 3])]);
        for (backend, millis) in picker.backends.iter().zip([100, 10, 10]) {
            (0..50)
                .for_each(|_| backend.answers.record(AttemptOutcome::Success, Duration::from_millis(millis)));
            backend.answers.record(error, Duration::ZERO);
        }
        picker.learn(*EPOCH + Duration::from_secs(1));
        assert_eq!(picker.backends[0].acceptance(), acceptance, "{error:?}");
    }
}

#[test]
fn written_method_does_not_learn_latency() {
    let scenario = with_first(Server { slowness: 10.0, ..HEALTHY });
    assert_eq!(
        scenario.run(Method::Written("LeastRequest"), 1).shares,
        scenario.run(Method::Unlearning, 1).shares
    );
}

#[test]
fn quick_failures_attract_no_requests_with_any_method() {
    for outcome in [AttemptOutcome::Throttled, AttemptOutcome::ServerError, AttemptOutcome::ClientError] {
        for (share, failing) in [(1.0, 1), (0.3, 1), (1.0, 4)] {
            let mut scenario = Scenario { work: (0.1, 0.05), ..Scenario::plain() };
            scenario.servers[..failing].fill(Server { failures: (share, outcome), ..HEALTHY });
            let fair = share * failing as f64 / 5.0;
            for name in ["LeastRequest", "PeakEwma", "RoundRobin"] {
                let failed = scenario.run(Method::Written(name), 1).failed;
                assert!(failed < 1.1 * fair, "{name}, {outcome:?}, {failing} at {share}: {failed}");
            }
            let failed = scenario.run(Method::Default, 1).failed;
            assert!(failed < 0.02 * failing as f64, "{outcome:?}, {failing} at {share}: {failed}");
        }
    }
}

fn start_requests(picker: &BackendPicker<()>, index: usize, count: usize) -> Vec<InFlightGuard<()>> {
    (0..count).map(|_| picker.try_start_request(index).unwrap()).collect()
}

#[test]
fn many_streams_only_break_ties() {
    for (fields, is_stream, waiting, expected) in [
        ("", true, 1, "a1"),
        ("", true, 0, "a2"),
        ("", false, 1, "a2"),
        (", balance: LeastRequest", true, 1, "a2"),
    ] {
        let picker = build_picker_with(fields, &[site("a", &[spec(UP); 2])]);
        let mut answered = [start_requests(&picker, 0, 100), start_requests(&picker, 1, 20)];
        answered.iter_mut().flatten().for_each(|request| request.record_head(is_stream));
        let waiting = start_requests(&picker, 1, waiting);
        assert_eq!(picked_backends(&picker), [expected], "{fields} {is_stream} {}", waiting.len());
        drop(answered);
        assert_eq!(picker.backends[0].answers.lingering.discount(), 0.0);
    }
}

#[test]
fn long_polls_stop_counting_unless_the_backend_is_stuck() {
    for (answering, millis, expected) in [(0..2, 1100, "a1"), (0..2, 120, "a2"), (1..2, 1100, "a2")] {
        let picker = build_picker(&[site("a", &[spec(UP); 2])]);
        let long_polls = start_requests(&picker, 0, 100);
        for backend in &picker.backends[answering.clone()] {
            backend.record_outcome(AttemptOutcome::Success, Duration::from_millis(10));
        }
        picker.learn(*EPOCH + Duration::from_millis(millis));
        let _waiting = start_requests(&picker, 1, 20);
        assert_eq!(picked_backends(&picker), [expected], "{answering:?} {millis}");
        drop(long_polls);
        assert_eq!(picker.backends[0].answers.lingering.discount(), 0.0);
    }
}

#[test]
fn relief_depends_on_queue_weight_and_method() {
    for (fields, weight, waiting, is_tried, relieves) in [
        ("", 1, 20, false, true),
        ("", 1, 1, false, false),
        ("", 1, 2, false, true),
        ("", 10, 10, false, false),
        ("", 1, 20, true, false),
        (", balance: LeastRequest", 1, 20, false, false),
    ] {
        let picker = build_picker_with(fields, &[site("a", &[spec(UP).with_weight(weight), spec(UP)])]);
        picker.backends[0].set_weight(weight);
        for (backend, errors) in picker.backends.iter().zip([0, 100]) {
            (0..errors).for_each(|_| backend.answers.record(AttemptOutcome::Throttled, Duration::ZERO));
            (errors..1000).for_each(|_| backend.answers.record(AttemptOutcome::Success, Duration::ZERO));
        }
        picker.learn(*EPOCH + Duration::from_secs(1));
        assert_eq!(picker.backends[1].acceptance(), 0.5);
        let _waiting = start_requests(&picker, 0, waiting);
        let tried = |backend: &Backend<()>| is_tried && backend.id == picker.backends[1].id;
        // This draw leaves the avoided backend out of the candidates.
        let picked = picker.pick(&PickHint::default(), tried, |bound| 998 % bound);
        assert_eq!(picked, PickResult::Backend(relieves.into()), "{fields} {weight} {waiting} {is_tried}");
    }
}

#[test]
fn backend_is_full_at_the_load_of_a_recent_rejection() {
    // The other backend's latency in milliseconds, and its errors.
    let [slow, failing] = [(100, 0), (10, 30)];
    for (outcome, load_at_review, millis, (latency, errors), relieves) in [
        (AttemptOutcome::Throttled, 2, 500, slow, true),
        (AttemptOutcome::Unavailable, 2, 500, slow, true),
        (AttemptOutcome::ServerError, 2, 500, slow, false),
        (AttemptOutcome::Throttled, 3, 500, slow, false),
        (AttemptOutcome::Throttled, 2, 66_000, slow, false),
        (AttemptOutcome::Throttled, 2, 500, failing, false),
    ] {
        let picker = build_picker(&[site("a", &[spec(UP); 2])]);
        for (backend, millis) in picker.backends.iter().zip([10, latency]) {
            (0..50)
                .for_each(|_| backend.answers.record(AttemptOutcome::Success, Duration::from_millis(millis)));
        }
        (0..errors)
            .for_each(|_| picker.backends[1].answers.record(AttemptOutcome::ServerError, Duration::ZERO));
        (1..4).for_each(|review| picker.learn(*EPOCH + review * Duration::from_millis(100)));
        let mut requests = start_requests(&picker, 0, 3);
        picker.backends[0].record_outcome(outcome, Duration::ZERO);
        requests.truncate(load_at_review);
        picker.learn(*EPOCH + Duration::from_millis(millis));
        requests.truncate(2);
        let picked = picker.pick(&PickHint::default(), |_| false, |bound| 998 % bound);
        let case = format!("{outcome:?} {load_at_review} {millis} {errors}");
        assert_eq!(picked, PickResult::Backend(relieves.into()), "{case}");
    }
}

#[test]
fn avoiding_a_backend_does_not_drown_the_others() {
    let mut scenario = Scenario {
        callers: 3,
        servers: vec![Server { workers: 4, ..HEALTHY }; 2],
        rate: 600.0,
        requests: 20_000,
        ..Scenario::plain()
    };
    scenario.servers[0].failures = (1.0, AttemptOutcome::Throttled);
    let outcome = scenario.run(Method::Default, 1);
    assert!(outcome.p99() < 0.5 && outcome.failed < 0.5, "{} {}", outcome.p99(), outcome.failed);
}

#[test]
fn recovered_backend_gets_its_share_back() {
    let recovering = Server { recovers_at: 10.0, ..HEALTHY };
    for server in [
        Server { slowness: 100.0, ..recovering },
        Server { failures: (1.0, AttemptOutcome::Throttled), ..recovering },
    ] {
        // The measurement starts 15 s after the recovery.
        let outcome =
            Scenario { warm_up: 25 * 150, requests: 35 * 150, ..with_first(server) }.run(Method::Default, 1);
        assert!(outcome.shares[0] > 0.17, "{server:?}: {:?}", outcome.shares);
    }
}

#[test]
fn equal_backends_get_equal_shares_whatever_the_requests_cost() {
    for (expensive, long_polls, not_found) in
        [(0.0, 0.0, 0.0), (0.02, 0.0, 0.0), (0.3, 0.0, 0.3), (0.0, 0.1, 0.01)]
    {
        let scenario = Scenario {
            expensive: (expensive, 50.0),
            long_polls,
            not_found,
            requests: 12_000,
            ..Scenario::plain()
        };
        for seed in 0..3 {
            let shares = scenario.run(Method::Default, seed).shares;
            assert!(
                shares.iter().all(|share| (share - 0.2).abs() < 0.03),
                "{expensive}, {long_polls}, {not_found}: {shares:?}"
            );
        }
    }
}

#[test]
fn callers_do_not_stampede_onto_the_fastest_backend() {
    let scenario = Scenario { callers: 20, rate: 1000.0, ..with_first(Server { slowness: 0.1, ..HEALTHY }) };
    let shares = scenario.run(Method::Default, 1).shares;
    assert!(shares[0] < 0.3, "{shares:?}");
}

#[test]
fn crowded_zone_spills_over_and_balanced_zones_do_not() {
    let mut misses = Vec::new();
    for (callers, workers, deviation, load) in [
        (15, 4, 0.05, 0.5),
        (15, 4, 0.5, 0.5),
        (15, 16, 0.3, 0.6),
        (30, 4, 0.3, 0.35),
        (30, 8, 1.0, 0.5),
        (15, 1, 0.3, 0.4),
    ] {
        let servers = vec![Server { workers, ..HEALTHY }; 6];
        let mut scenario = Scenario {
            callers,
            servers,
            work: (0.02, deviation),
            requests: 30_000,
            warm_up: 15_000,
            ..Scenario::plain()
        };
        scenario.rate = load * 6.0 * workers as f64 / scenario.mean_work();
        let even = scenario.run(Method::Unlearning, 1);
        let [crowded, balanced] = [0.8, 1.0 / 3.0].map(|share| {
            Scenario { first_zone_share: Some(share), ..scenario.clone() }.run(Method::Default, 1)
        });
        let line = format!(
            "{callers} callers, {workers} workers, {deviation}, {load}: p99 {:.2} of even with {:.2} local; balanced {:.3} local",
            crowded.p99() / even.p99(),
            crowded.local,
            balanced.local
        );
        println!("{line}");
        misses.extend((crowded.p99() > 1.2 * even.p99() || balanced.local < 0.95).then_some(line));
    }
    assert!(misses.is_empty(), "{misses:#?}");
}
