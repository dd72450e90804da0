//! Checks the promises of the manual on seeded simulations. Each backend either works or always fails in one
//! way, and a simulated client follows the picker's choices to the end.

use std::sync::Arc;

use AttemptFailure::*;

use super::*;
use crate::balance::{
    CheckResult, HealthStatus,
    picker::{
        PickResult,
        tests::{build_picker, build_picker_with, site, spec},
    },
    subscribers::HealthCheckTarget,
};

const SEEDS: u64 = 2_000;
const UNREACHABLE: &[AttemptFailure] = &[ConnectFailed, ConnectTimedOut];
const HTTP_FAILURES: &[AttemptFailure] = &[
    ConnectFailed,
    ConnectTimedOut,
    Denied,
    AtLimit,
    Unprocessed,
    StaleConnection,
    RetryableStatus,
    Unavailable,
    ResponseTimedOut,
    Hung,
];

#[derive(Debug, Clone, PartialEq)]
struct SimulatedBackend {
    id: u64,
    /// Site names sort in failover order.
    site: Arc<str>,
    failure: Option<AttemptFailure>,
}

#[derive(Debug)]
struct Simulation {
    rules: AttemptRules,
    backends: Vec<SimulatedBackend>,
    attempts: Vec<SimulatedBackend>,
    new_rounds: usize,
}

impl Simulation {
    fn run(seed: u64, kind: TrafficKind, failures: &[AttemptFailure]) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let max_backends = if rng.bool() { 3 } else { 12 };
        let sizes: Vec<_> = (0..rng.usize(1..=3)).map(|_| rng.usize(1..=max_backends)).collect();
        let picker = picker(&sizes);
        // Two kinds of failure per simulation make it likely that a whole site fails in the same way.
        let failures = [(); 2].map(|()| failures[rng.usize(..failures.len())]);
        let backends = picker.backends.iter().map(|backend| SimulatedBackend {
            id: backend.id,
            site: Arc::clone(&backend.site),
            failure: (rng.usize(..6) > 0).then(|| failures[rng.usize(..2)]),
        });
        let backends = backends.collect();
        let rules = match kind {
            TrafficKind::Connection => AttemptRules::for_connection(rng.usize(1..=4)),
            _ => AttemptRules::for_request(kind == TrafficKind::Read, rng.usize(..=10), rng.bool()),
        };
        let mut run = Self { rules, backends, attempts: Vec::new(), new_rounds: 0 };
        let mut log = AttemptLog::default();
        for _ in 0..1_000 {
            match picker.next_attempt(&PickHint::default(), &rules, &log, &[]) {
                NextAttempt::Try(ids) => {
                    let picked = picker.pick(
                        &PickHint::default(),
                        |backend| ids.binary_search(&backend.id).is_err(),
                        |n| rng.usize(..n),
                    );
                    let PickResult::Backend(index) = picked else { panic!("seed {seed}: {picked:?}") };
                    run.attempts.push(run.backends[index].clone());
                    let Some(failure) = run.backends[index].failure else { return run };
                    log.record(&picker.backends[index], failure);
                }
                NextAttempt::NewRound => {
                    log.start_round();
                    run.new_rounds += 1;
                }
                _ => return run,
            }
        }
        panic!("seed {seed}: the attempts do not end: {run:?}");
    }

    fn serving_site(&self) -> Option<&str> {
        self.attempts.last().filter(|last| last.failure.is_none()).map(|last| &*last.site)
    }

    fn first_working_site(&self) -> Option<&str> {
        self.backends.iter().find(|backend| backend.failure.is_none()).map(|backend| &*backend.site)
    }

    /// Returns the backends of the sites that the client has failed over from.
    fn abandoned_backends(&self) -> impl Iterator<Item = &SimulatedBackend> {
        self.backends.iter().filter(|backend| self.attempts.iter().any(|attempt| attempt.site > backend.site))
    }

    fn count(&self, matches: impl Fn(&SimulatedBackend) -> bool) -> usize {
        self.attempts.iter().filter(|attempt| matches(attempt)).count()
    }
}

fn picker(sizes: &[usize]) -> BackendPicker<()> {
    let sites = ["a", "b", "c"]
        .iter()
        .zip(sizes)
        .map(|(name, size)| site(name, &vec![spec(HealthStatus::Up); *size]));
    build_picker(&sites.collect::<Vec<_>>())
}

#[track_caller]
fn assert_always(kinds: &[TrafficKind], failures: &[AttemptFailure], property: impl Fn(&Simulation) -> bool) {
    for seed in 0..SEEDS {
        let run = Simulation::run(seed, kinds[seed as usize % kinds.len()], failures);
        assert!(property(&run), "seed {seed}: {run:#?}");
    }
}

const REQUESTS: &[TrafficKind] = &[TrafficKind::Read, TrafficKind::Write];

#[test]
fn request_runs_at_most_once_plus_its_retries() {
    assert_always(REQUESTS, HTTP_FAILURES, |run| {
        let processed = run.count(|attempt| attempt.failure.is_none_or(AttemptFailure::may_be_processed));
        processed + run.new_rounds <= run.rules.max_retries + 1
    });
}

#[test]
fn write_leaves_site_only_if_no_backend_is_reachable() {
    assert_always(&[TrafficKind::Write], HTTP_FAILURES, |run| {
        run.abandoned_backends().all(|backend| {
            matches!(backend.failure, Some(ConnectFailed | ConnectTimedOut | Denied | Unprocessed))
        })
    });
}

#[test]
fn throttling_and_limits_never_cause_failover() {
    assert_always(REQUESTS, &[AtLimit, StaleConnection, RetryableStatus], |run| {
        run.abandoned_backends().count() == 0
    });
}

#[test]
fn refused_stream_fails_over_only_on_last_retry() {
    assert_always(REQUESTS, &[Unprocessed], |run| {
        run.attempts.len() <= 4 && run.attempts.iter().take(3).all(|attempt| &*attempt.site == "a")
    });
}

#[test]
fn read_fails_over_after_two_connect_timeouts() {
    assert_always(&[TrafficKind::Read], &[ConnectTimedOut], |run| {
        let has_standby = run.backends.iter().any(|backend| &*backend.site == "b");
        !has_standby || run.attempts.iter().take_while(|attempt| &*attempt.site == "a").count() <= 2
    });
}

#[test]
fn writes_and_connections_reach_first_working_site() {
    assert_always(&[TrafficKind::Write, TrafficKind::Connection], UNREACHABLE, |run| {
        let last_site = &*run.backends.last().unwrap().site;
        let in_last_site =
            |failure| run.count(|attempt| &*attempt.site == last_site && attempt.failure == Some(failure));
        let reached_limit = in_last_site(ConnectTimedOut) == run.rules.max_connect_timeouts
            || in_last_site(ConnectTimedOut) + in_last_site(ConnectFailed) >= run.rules.max_connect_failures;
        in_last_site(ConnectTimedOut) <= run.rules.max_connect_timeouts
            && (run.serving_site() == run.first_working_site()
                || reached_limit && run.first_working_site() == Some(last_site))
    });
}

#[test]
fn refused_request_uses_all_configured_retries() {
    assert_always(REQUESTS, &[ConnectFailed], |run| {
        let expected = if run.rules.may_repeat_backend { run.rules.max_retries } else { 0 };
        run.serving_site().is_some() || run.new_rounds == expected
    });
}

#[test]
fn failed_backend_is_repeated_only_if_configured() {
    assert_always(REQUESTS, HTTP_FAILURES, |run| {
        let mut repeated =
            run.backends.iter().filter(|backend| run.count(|attempt| attempt.id == backend.id) > 1);
        repeated.all(|backend| match backend.failure {
            Some(Unprocessed | StaleConnection) => true,
            Some(Hung | AtLimit | Denied) => false,
            _ => run.rules.may_repeat_backend,
        })
    });
}

#[test]
fn retries_are_spread_evenly_over_site() {
    assert_always(REQUESTS, &[RetryableStatus, StaleConnection], |run| {
        let first_site = run.backends.iter().filter(|backend| &*backend.site == "a");
        let counts = first_site.map(|backend| run.count(|attempt| attempt.id == backend.id));
        !run.rules.may_repeat_backend || counts.clone().max().unwrap() - counts.min().unwrap() <= 1
    });
}

#[test]
fn slow_connect_holds_site_until_it_times_out() {
    let picker = picker(&[1, 1]);
    let mut log = AttemptLog::default();
    for (failure, expected) in [
        (Connecting, NextAttempt::AwaitConnect),
        (ConnectTimedOut, NextAttempt::Try(vec![picker.backends[1].id])),
    ] {
        log.record(&picker.backends[0], failure);
        assert_eq!(
            picker.next_attempt(&PickHint::default(), &AttemptRules::for_connection(1), &log, &[]),
            expected
        );
    }
}

#[test]
fn failed_check_counts_only_after_timeout() {
    let picker = picker(&[2, 1]);
    picker.backends[1].record_check(1, CheckResult::Failed);
    for (failure, expected) in [(ConnectFailed, 1), (ConnectTimedOut, 2)] {
        let mut log = AttemptLog::default();
        log.record(&picker.backends[0], failure);
        let next =
            picker.next_attempt(&PickHint::default(), &AttemptRules::for_request(false, 0, false), &log, &[]);
        assert_eq!(next, NextAttempt::Try(vec![picker.backends[expected].id]));
    }
}

#[test]
fn full_site_does_not_fail_over() {
    let up = spec(HealthStatus::Up);
    let picker =
        build_picker_with(", backendLimits: {maxRequests: 1}", &[site("a", &[up]), site("b", &[up])]);
    picker.backends[0].record_check(1, CheckResult::ServerFull);
    assert_eq!(picker.pick(&PickHint::default(), |_| false, |_| 0), PickResult::Backend(0));
    let _request = picker.backends[0].start_request();
    let next = picker.next_attempt(
        &PickHint::default(),
        &AttemptRules::for_connection(3),
        &AttemptLog::default(),
        &[],
    );
    assert_eq!(next, NextAttempt::AtCapacity);
}
