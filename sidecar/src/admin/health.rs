//! The state behind `/live`, `/ready` and `/status`. The control loop writes it and the admin endpoints read
//! it.

use std::{
    cmp::Reverse,
    collections::HashSet,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use crds::{
    admin::{MAX_REPORTED_ERROR_CHARS, MAX_REPORTED_ERRORS, RejectedConfiguration, SidecarStatus},
    diagnosis::{Code, Origin, Severity, SidecarProblem},
};
use sidecar_base::{
    housekeeping::{ACTIVE_INTERVAL, record_activity},
    problem::Problem,
};
use sidecar_core::config::KV_STORE_DISPLAY_NAME;
use tokio::{
    sync::{Notify, watch},
    time::{self, Instant},
};

/// The control loop is considered stuck after this long without a heartbeat.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request waits for current problems while the control loop is busy.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// The lifecycle phase of the sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LifecyclePhase {
    /// Not serving yet. Lists the conditions that startup is waiting for.
    Starting(Vec<String>),
    Started,
    Draining,
}

/// A listener whose settings in the active configuration could not be applied.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{reason} ({})", self.state())]
pub(crate) struct RejectedListener {
    pub(crate) listener: String,
    pub(crate) reason: Problem,
    /// Whether the listener keeps running with its previous settings.
    pub(crate) keeps_previous_config: bool,
}

impl RejectedListener {
    pub(crate) fn new(listener: &str, reason: Problem, keeps_previous_config: bool) -> Self {
        Self { listener: listener.to_owned(), reason, keeps_previous_config }
    }

    fn state(&self) -> &'static str {
        if self.keeps_previous_config { "the listener stays as it was" } else { "the listener stays closed" }
    }

    fn problem(&self) -> SidecarProblem {
        let subject = match self.listener.as_str() {
            KV_STORE_DISPLAY_NAME => "the key-value store".to_owned(),
            name => format!("listener {name}"),
        };
        let reason = self.reason.clone().or_remedy("correct its settings");
        let problem = reason.into_status(Code::ListenerRejected, subject);
        SidecarProblem { message: format!("{} ({})", problem.message, self.state()), ..problem }
    }
}

/// Liveness, readiness and configuration status, shared between the control loop and the admin endpoints.
#[derive(Debug, educe::Educe)]
#[educe(Default(new))]
pub struct SidecarHealth {
    #[educe(Default = watch::Sender::new(LifecyclePhase::Starting(vec!["no configuration has been loaded yet".into()])))]
    phase: watch::Sender<LifecyclePhase>,
    /// The problems that the parts report. While the sidecar starts, only those of failed calls.
    problems: watch::Sender<Vec<SidecarProblem>>,
    rejected_listeners: watch::Sender<Vec<RejectedListener>>,
    /// Why the previous configuration is still in use.
    reload_errors: watch::Sender<Vec<String>>,
    missing_config: watch::Sender<Vec<String>>,
    config_status: watch::Sender<SidecarStatus>,
    #[educe(Default = Instant::now())]
    created_at: Instant,
    /// Time of the control loop's last heartbeat, in milliseconds since `created_at`.
    last_heartbeat_ms: AtomicU64,
    refresh_requested: Notify,
}

impl SidecarHealth {
    pub fn phase(&self) -> LifecyclePhase {
        self.phase.borrow().clone()
    }

    /// Returns a receiver for the current phase and all later changes.
    pub(crate) fn subscribe_phase(&self) -> watch::Receiver<LifecyclePhase> {
        self.phase.subscribe()
    }

    /// Waits until the sidecar is serving.
    pub(crate) async fn wait_until_started(&self) {
        // The sender lives as long as `self`, so this cannot fail.
        let _ = self.phase.subscribe().wait_for(|status| *status == LifecyclePhase::Started).await;
    }

    pub(crate) fn is_started(&self) -> bool {
        *self.phase.borrow() == LifecyclePhase::Started
    }

    pub(crate) fn set_phase(&self, phase: LifecyclePhase) {
        self.phase.send_replace(phase);
    }

    /// Returns a message for each reload error and rejected listener, followed by the problems of the sidecar itself.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.reload_errors.borrow().clone();
        warnings.extend_from_slice(&self.missing_config.borrow());
        warnings.extend(self.rejected_listeners.borrow().iter().map(ToString::to_string));
        warnings.extend(remarks(&self.problems.borrow()));
        warnings
    }

    pub(crate) fn set_reload_errors(&self, invalid: Vec<String>, missing: Vec<String>) {
        self.reload_errors.send_replace(invalid);
        self.missing_config.send_replace(missing);
    }

    pub(crate) fn set_rejected_listeners(&self, rejected: Vec<RejectedListener>) {
        self.rejected_listeners.send_replace(rejected);
    }

    pub(crate) fn set_problems(&self, problems: Vec<SidecarProblem>) {
        self.problems.send_replace(problems);
    }

    /// Records whether the configuration needs an identity that is not available.
    pub(crate) fn set_identity_missing(&self, is_missing: bool) {
        self.config_status.send_if_modified(|status| {
            std::mem::replace(&mut status.lacks_identity, is_missing) != is_missing
        });
    }

    /// Returns the `/status` report, which lists the active configuration, any rejected configurations and
    /// the problems.
    pub(crate) fn config_status(&self) -> SidecarStatus {
        let starting = matches!(*self.phase.borrow(), LifecyclePhase::Starting(_));
        let mut problems = self.problems.borrow().clone();
        let remarks = truncate_problems(&remarks(&problems));
        problems.extend(self.rejected_listeners.borrow().iter().map(RejectedListener::problem));
        problems.extend(self.missing_config.borrow().iter().filter(|_| !starting).map(|message| {
            let fix = "restore it; until then, the previous configuration stays in use";
            let problem = SidecarProblem::new(Code::FileOutdated, "the configuration", message, fix);
            SidecarProblem { severity: Severity::Warning, ..problem }
        }));
        SidecarStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            config_version: Some(crds::names::CONFIG_VERSION),
            problems: rank_and_truncate(problems),
            remarks,
            starting,
            ..self.config_status.borrow().clone()
        }
    }

    pub(crate) fn set_config_status(
        &self,
        generation: Option<i64>,
        hash: Option<String>,
        rejected: Vec<RejectedConfiguration>,
    ) {
        self.config_status.send_modify(|status| {
            status.generation = generation;
            status.hash = hash;
            status.refused = rejected;
        });
    }

    pub(crate) fn record_heartbeat(&self) {
        let now = u64::try_from(self.created_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.last_heartbeat_ms.store(now, Ordering::Relaxed);
    }

    /// Returns `true` if the control loop has recorded a heartbeat recently.
    pub(crate) fn is_live(&self) -> bool {
        self.time_since_heartbeat() < HEARTBEAT_TIMEOUT
    }

    fn time_since_heartbeat(&self) -> Duration {
        (self.created_at + Duration::from_millis(self.last_heartbeat_ms.load(Ordering::Relaxed))).elapsed()
    }

    /// Has the control loop publish the current problems, if it has been at rest.
    pub(super) async fn refresh(&self) {
        if self.is_started() && self.time_since_heartbeat() > ACTIVE_INTERVAL {
            let mut problems = self.problems.subscribe();
            self.refresh_requested.notify_one();
            let _ = time::timeout(REFRESH_TIMEOUT, problems.changed()).await;
        }
    }

    pub(crate) async fn wait_for_refresh_request(&self) {
        self.refresh_requested.notified().await;
    }

    /// Runs `work` to completion and records heartbeats in the meantime.
    pub(crate) async fn run_with_heartbeat<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        let mut ticks = time::interval(ACTIVE_INTERVAL);
        loop {
            tokio::select! {
                output = &mut work => return output,
                _ = ticks.tick() => {
                    self.record_heartbeat();
                    record_activity();
                }
            }
        }
    }
}

/// Returns the text of the problems that degrade the sidecar itself. Caches that share a store repeat its outage,
/// which is listed once.
pub(crate) fn remarks(problems: &[SidecarProblem]) -> Vec<String> {
    let own = problems.iter().filter(|problem| problem.code.origin() == Origin::Sidecar);
    let mut seen = HashSet::new();
    own.map(ToString::to_string).filter(|remark| seen.insert(remark.clone())).collect()
}

/// Returns the problems with the most failed calls, within the limits of [`truncate_problems`].
fn rank_and_truncate(mut problems: Vec<SidecarProblem>) -> Vec<SidecarProblem> {
    problems.sort_by_key(|problem| (Reverse(problem.failed_calls), problem.severity));
    problems.truncate(MAX_REPORTED_ERRORS);
    for problem in &mut problems {
        for text in [&mut problem.subject, &mut problem.message, &mut problem.fix] {
            let length = crds::truncate(text, MAX_REPORTED_ERROR_CHARS).len();
            text.truncate(length);
        }
    }
    problems
}

/// Truncates `problems` to the count and length that the operator accepts.
pub(crate) fn truncate_problems(problems: &[impl ToString]) -> Vec<String> {
    let problems = problems.iter().take(MAX_REPORTED_ERRORS);
    problems
        .map(|problem| crds::truncate(&problem.to_string(), MAX_REPORTED_ERROR_CHARS).to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_ranked_and_bounded() {
        let problem = |code, failed_calls| SidecarProblem {
            failed_calls,
            ..SidecarProblem::new(code, "a", "é".repeat(600), "b")
        };
        let mut problems = vec![problem(Code::BackendsDown, 0); 30];
        problems.extend([
            problem(Code::NoBackends, 0),
            problem(Code::StoreFull, 1),
            problem(Code::ServerErrors, 9),
        ]);
        let health = SidecarHealth::new();
        health.set_problems(problems);
        let status = health.config_status();
        let problems = status.problems;
        let codes: Vec<_> = problems.iter().map(|problem| problem.code).collect();
        assert_eq!(codes[..4], [Code::ServerErrors, Code::StoreFull, Code::NoBackends, Code::BackendsDown]);
        assert_eq!(
            (codes.len(), problems[0].message.chars().count()),
            (MAX_REPORTED_ERRORS, MAX_REPORTED_ERROR_CHARS)
        );
        assert_eq!(
            (status.remarks.len(), health.warnings().len()),
            (1, 1),
            "only the store is the sidecar's own"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn stuck_control_loop_fails_liveness() {
        let health = SidecarHealth::new();
        assert!(health.is_live());
        health.run_with_heartbeat(time::sleep(HEARTBEAT_TIMEOUT * 2)).await;
        assert!(health.is_live());
        time::advance(HEARTBEAT_TIMEOUT).await;
        assert!(!health.is_live());
    }
}
