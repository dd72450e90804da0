use std::{cell::RefCell, collections::VecDeque};

use tokio::sync::mpsc;

use super::*;
use crate::{
    balance::{
        AttemptOutcome, Backend,
        subscribers::CheckSubscriber,
        watcher::{CheckObservers, HealthReport},
    },
    probe::PostgresProbeError,
};

fn backend() -> Arc<Backend<()>> {
    Arc::new(Backend::new(
        "site".into(),
        "127.0.0.1:1".parse().unwrap(),
        None,
        Arc::default(),
        Default::default(),
    ))
}

/// Returns a subscriber list with one backend, and the receiver of its reports.
fn subscribers(backend: &Arc<Backend<()>>) -> (CheckSubscribers, mpsc::Receiver<HealthReport>) {
    let (reports, receiver) = mpsc::channel(1);
    let subscribers = CheckSubscribers::default();
    let observers = CheckObservers { reports, on_check: None };
    subscribers.add(CheckSubscriber { backend: Arc::clone(backend) as _, subscription_id: 1, observers });
    backend.set_check_trigger(&subscribers.check_trigger);
    (subscribers, receiver)
}

fn check_config(change: impl FnOnce(&mut HealthCheck)) -> Arc<HealthCheckConfig> {
    let mut check = HealthCheck::default();
    change(&mut check);
    Arc::new(HealthCheckConfig::for_http(&check, false))
}

/// Runs the check loop against `outcomes`, repeating the last one. Returns `count` reports, each with its
/// elapsed time.
async fn collect_reports(
    backend: &Arc<Backend<()>>,
    outcomes: &[fn() -> Result<(), ProbeError>],
    count: usize,
) -> Vec<(HealthStatus, Duration)> {
    collect_reports_with(&check_config(|_| {}), backend, outcomes, count).await
}

async fn collect_reports_with(
    config: &Arc<HealthCheckConfig>,
    backend: &Arc<Backend<()>>,
    outcomes: &[fn() -> Result<(), ProbeError>],
    count: usize,
) -> Vec<(HealthStatus, Duration)> {
    let start = Instant::now();
    let outcomes = RefCell::new(VecDeque::from(outcomes.to_vec()));
    let check = || async {
        let mut outcomes = outcomes.borrow_mut();
        if outcomes.len() > 1 { outcomes.pop_front().unwrap()() } else { outcomes[0]() }
    };
    let (subscribers, mut receiver) = subscribers(backend);
    let mut reported = Vec::new();
    let batches = CheckBatches::default();
    tokio::select! {
        () = run_check_loop(&subscribers, config, &batches, backend.health(), check) => {}
        () = async {
            while reported.len() < count {
                reported.push((receiver.recv().await.unwrap().verdict.health, start.elapsed()));
            }
        } => {}
    }
    reported
}

#[tokio::test(start_paused = true)]
async fn health_check_marks_down_after_three_failures() {
    let reported = collect_reports(&backend(), &[|| Ok(()), || Err(ProbeError::Refused)], 2).await;
    assert_eq!(reported[0], (HealthStatus::Up, Duration::ZERO));
    assert_eq!(reported[1].0, HealthStatus::Down(DownReason::Refused));
    assert!((13..=17).contains(&reported[1].1.as_secs()), "{reported:?}");
}

#[tokio::test(start_paused = true)]
async fn health_check_polls_closed_port_quickly() {
    let reported = collect_reports(&backend(), &[|| Err(ProbeError::CheckPortRefused), || Ok(())], 2).await;
    assert_eq!(reported[0].0, HealthStatus::Down(DownReason::CheckFailed));
    assert_eq!(reported[1].0, HealthStatus::Up);
    assert!(reported[1].1 <= CHECK_INTERVAL_AFTER_REFUSAL * 2, "{reported:?}");
}

#[tokio::test(start_paused = true)]
async fn health_check_detects_restart_quickly() {
    let refused: fn() -> Result<(), ProbeError> = || Err(ProbeError::Refused);
    let reported = collect_reports(&backend(), &[refused, refused, refused, || Ok(())], 2).await;
    assert_eq!(reported[0], (HealthStatus::Down(DownReason::Refused), Duration::ZERO));
    assert_eq!(reported[1].0, HealthStatus::Up);
    assert!(reported[1].1 <= CHECK_INTERVAL_AFTER_REFUSAL * 3 * 11 / 10, "{reported:?}");
}

#[tokio::test(start_paused = true)]
async fn health_check_fails_within_interval_plus_timeout() {
    let check: ServerCheck =
        serde_yaml::from_str("{interval: 3s, timeout: 1s, jitterPercent: 0, redis: {}}").unwrap();
    let config = Arc::new(HealthCheckConfig::for_l4(&check, CheckTransport::default()));
    let bound = config.interval + config.timeout;
    // Twenty concurrent backends, each of which stops responding at a different time.
    let deaths = (0..20u64).map(|number| Duration::from_millis(1 + 170 * number));
    let dying = deaths.map(|death| {
        let config = Arc::clone(&config);
        tokio::spawn(async move {
            let end = Instant::now() + death;
            let check = || async {
                if Instant::now() < end {
                    return Ok(());
                }
                let hang = std::future::pending::<()>();
                let response = tokio::time::timeout(config.timeout, hang).await;
                response.map_err(|_| ProbeError::TimedOut(config.timeout))
            };
            let (subscribers, mut receiver) = subscribers(&backend());
            let failed = HealthStatus::Down(DownReason::CheckFailed);
            let down = async {
                while receiver.recv().await.unwrap().verdict.health != failed {}
                Instant::now() - end
            };
            let batches = CheckBatches::default();
            tokio::select! {
                () = run_check_loop(&subscribers, &config, &batches, HealthStatus::Unknown, check) => unreachable!(),
                after = down => after,
            }
        })
    });
    for after in futures::future::join_all(dying).await {
        assert!(after.unwrap() <= bound, "longer than {bound:?}");
    }
}

#[test]
fn health_check_failure_keeps_last_known_role() {
    let config = |text: &str| {
        HealthCheckConfig::for_l4(
            &serde_yaml::from_str::<ServerCheck>(text).unwrap(),
            CheckTransport::default(),
        )
    };
    let by_role = config("{postgres: {role: Primary}}");
    let plain = config("{postgres: {}}");
    let role = ProbeError::WrongRole { actual: "a replica", expected: "the primary" };
    let timed_out = ProbeError::TimedOut(Duration::ZERO);
    let down = HealthStatus::Down;
    for previous in [HealthStatus::Up, down(DownReason::CheckFailed)] {
        assert_eq!(by_role.classify_failure(&timed_out, previous), DownReason::CheckFailed);
    }
    for previous in
        [HealthStatus::Pending, HealthStatus::Unknown, down(DownReason::Refused), down(DownReason::WrongRole)]
    {
        assert_eq!(by_role.classify_failure(&timed_out, previous), DownReason::WrongRole);
        assert_eq!(plain.classify_failure(&timed_out, previous), DownReason::CheckFailed);
    }
    for previous in [HealthStatus::Up, HealthStatus::Pending] {
        assert_eq!(by_role.classify_failure(&role, previous), DownReason::WrongRole);
        assert_eq!(by_role.classify_failure(&ProbeError::Refused, previous), DownReason::Refused);
    }
}

#[tokio::test(start_paused = true)]
async fn health_check_wrong_role_skips_threshold() {
    let text = "{interval: 1s, jitterPercent: 0, unhealthyThreshold: 3, redis: {role: Master}}";
    let check: ServerCheck = serde_yaml::from_str(text).unwrap();
    let config = HealthCheckConfig::for_l4(&check, CheckTransport::default());
    let other = || ProbeError::WrongRole { actual: "a replica", expected: "the master" };
    let script = RefCell::new(VecDeque::from([Ok(()), Err(other()), Ok(()), Err(ProbeError::NoResponse)]));
    let check = || {
        let next = script.borrow_mut().pop_front();
        async { next.unwrap_or(Err(ProbeError::NoResponse)) }
    };
    let (subscribers, mut receiver) = subscribers(&backend());
    let start = Instant::now();
    let reported = async {
        let mut reported = Vec::new();
        while reported.len() < 4 {
            let condition = receiver.recv().await.unwrap().verdict.health;
            reported.push((condition, start.elapsed().as_secs()));
        }
        reported
    };
    let batches = CheckBatches::default();
    let reported = tokio::select! {
        () = run_check_loop(&subscribers, &config, &batches, HealthStatus::Unknown, check) => unreachable!(),
        reported = reported => reported,
    };
    let other = HealthStatus::Down(DownReason::WrongRole);
    let failed = HealthStatus::Down(DownReason::CheckFailed);
    assert_eq!(reported, [(HealthStatus::Up, 0), (other, 1), (HealthStatus::Up, 2), (failed, 5)]);
}

fn server_full() -> Result<(), ProbeError> {
    Err(PostgresProbeError::TooManyConnections { message: "sorry, too many clients already".into() }.into())
}

#[tokio::test(start_paused = true)]
async fn full_server_is_up_but_last_resort() {
    let backend = backend();
    assert_eq!(collect_reports(&backend, &[server_full], 1).await, [(HealthStatus::Up, Duration::ZERO)]);
    assert!(backend.is_last_resort() && !backend.has_recent_connect_failure());
    collect_reports(&backend, &[|| Ok(())], 1).await;
    assert!(!backend.is_last_resort());
}

fn primary_role_check() -> Arc<HealthCheckConfig> {
    let text = "{interval: 1s, jitterPercent: 0, unhealthyThreshold: 1, postgres: {role: Primary}}";
    Arc::new(HealthCheckConfig::for_l4(&serde_yaml::from_str(text).unwrap(), CheckTransport::default()))
}

#[tokio::test(start_paused = true)]
async fn full_server_stays_up() {
    let backend = backend();
    let other = || Err(ProbeError::WrongRole { actual: "a replica", expected: "the primary" });
    let script: [fn() -> _; 5] = [|| Ok(()), server_full, server_full, server_full, other];
    let reported = collect_reports_with(&primary_role_check(), &backend, &script, 2).await;
    let seconds = |(condition, elapsed): (HealthStatus, Duration)| (condition, elapsed.as_secs());
    let expected = [(HealthStatus::Up, 0), (HealthStatus::Down(DownReason::WrongRole), 4)];
    assert_eq!(reported.into_iter().map(seconds).collect::<Vec<_>>(), expected);
    // A connect failure on the data path does not mark the full server down either.
    backend.set_health(HealthStatus::Up);
    backend.record_outcome(AttemptOutcome::ConnectFailed, Duration::ZERO);
    let reported = collect_reports_with(&primary_role_check(), &backend, &[server_full], 1).await;
    assert_eq!((reported[0].0, backend.has_recent_connect_failure()), (HealthStatus::Up, false));
}

#[tokio::test(start_paused = true)]
async fn full_server_with_unknown_role_keeps_status() {
    for before in [
        HealthStatus::Pending,
        HealthStatus::Down(DownReason::WrongRole),
        HealthStatus::Down(DownReason::CheckFailed),
    ] {
        let backend = backend();
        backend.set_health(before);
        let reported =
            collect_reports_with(&primary_role_check(), &backend, &[server_full, server_full, || Ok(())], 1)
                .await;
        assert_eq!(reported[0].0, before);
    }
}

#[tokio::test(start_paused = true)]
async fn health_check_always_reports_first_result() {
    let backend = backend();
    backend.set_health(HealthStatus::Up);
    assert_eq!(collect_reports(&backend, &[|| Ok(())], 1).await, [(HealthStatus::Up, Duration::ZERO)]);
}

#[test]
fn health_check_omits_preface_on_separate_port() {
    let config = |text: &str| {
        let check: ServerCheck = serde_yaml::from_str(text).unwrap();
        HealthCheckConfig::for_l4(
            &check,
            CheckTransport { connection_preface: b"PROXY".to_vec(), ..CheckTransport::default() },
        )
    };
    assert_eq!(config("{}").connection_preface, b"PROXY");
    assert_eq!(config("{port: 1}").connection_preface, b"", "a separate check port gets no preface");
}

#[tokio::test(start_paused = true)]
async fn connect_failure_triggers_immediate_health_check() {
    let backend = backend();
    let suspect = async {
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        backend.record_outcome(AttemptOutcome::ConnectFailed, Duration::ZERO);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        reported = collect_reports(&backend, &[|| Ok(()), || Err(ProbeError::Refused)], 2) => {
            assert_eq!(reported[1].0, HealthStatus::Down(DownReason::Refused));
            assert!(reported[1].1 < Duration::from_millis(1_100), "{reported:?}");
        }
        () = suspect => {}
    }
}

#[tokio::test(start_paused = true)]
async fn requested_health_check_ignores_earlier_results() {
    let backend = backend();
    let outcomes: [fn() -> Result<(), ProbeError>; 2] = [|| Ok(()), || Err(ProbeError::Refused)];
    let requested = async {
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        let sequence = backend.trigger_check_and_get_sequence();
        assert_eq!(backend.check_result_since(sequence), None, "the first check predates the request");
        sleep_until(Instant::now() + Duration::from_millis(10)).await;
        assert_eq!(backend.check_result_since(sequence), Some(CheckResult::Refused));
        assert_eq!(backend.health(), HealthStatus::Unknown, "one failure must not mark the backend down");
    };
    tokio::select! {
        _ = collect_reports(&backend, &outcomes, 9) => unreachable!(),
        () = requested => {}
    }
}

#[tokio::test(start_paused = true)]
async fn triggered_health_check_respects_threshold() {
    let backend = backend();
    let trigger = async {
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        backend.trigger_check();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        reported = collect_reports(&backend, &[|| Ok(()), || Err(ProbeError::Refused)], 2) => {
            assert!((9..=12).contains(&reported[1].1.as_secs()), "the first of three failures should be early: {reported:?}");
        }
        () = trigger => {}
    }
}

#[tokio::test(start_paused = true)]
async fn passing_health_check_clears_suspect_flag() {
    let backend = backend();
    backend.record_outcome(AttemptOutcome::ConnectFailed, Duration::ZERO);
    collect_reports(&backend, &[|| Ok(())], 1).await;
    assert!(!backend.has_recent_connect_failure());
}

#[tokio::test(start_paused = true)]
async fn optimistic_health_check_resumes_after_request_failure() {
    let optimistic = check_config(|check| check.optimistic = true);
    let backend = backend();
    let fail_request = async {
        sleep_until(Instant::now() + Duration::from_secs(600)).await;
        backend.record_outcome(AttemptOutcome::ConnectionLost, Duration::ZERO);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        reported = collect_reports_with(&optimistic, &backend, &[|| Ok(()), || Err(ProbeError::Refused)], 2) => {
            assert_eq!(reported[1].0, HealthStatus::Down(DownReason::Refused));
            assert!((608..=612).contains(&reported[1].1.as_secs()), "{reported:?}");
        }
        () = fail_request => {}
    }
}

#[test]
fn health_check_interval_is_jittered() {
    let up = HealthTracker::new(HealthStatus::Up);
    for (jitter, min_ms, max_ms) in [(0, 5_000, 5_000), (10, 4_500, 5_500), (100, 100, 10_000)] {
        let config = check_config(|check| check.schedule.jitter_percent = jitter);
        let expected = Duration::from_millis(min_ms)..=Duration::from_millis(max_ms);
        assert_eq!(config.next_interval(&up, false), Some(expected), "{jitter} %");
    }
}
