//! Derives a listener's problems from the state of its backends and from its recent calls.

use std::{env, net::SocketAddr, sync::Arc};

use crds::{
    diagnosis::{Code, SidecarProblem, Symptom},
    mesh::MeshListenerName,
    names::S3_LISTENER,
    s3_clients::BYPASSED_VARIABLE,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    BackendPicker, SiteInput,
    call_log::{CallLog, CallWindow, FailedCalls},
    cause::Cause,
};

/// Finds the problems of one listener.
pub struct ListenerDiagnosis {
    role: Role,
    listener: String,
    subject: String,
    discovery_deadline: Instant,
    window: Mutex<CallWindow>,
}

enum Role {
    Configured,
    /// The S3 endpoint of a pod whose containers all bypass it. Its backends matter only if calls fail.
    Bypassed,
    /// Has the Service. Its endpoints are the operator's concern, unless calls fail.
    MeshOutbound(String),
    /// The callers report the problems.
    MeshInbound,
}

impl ListenerDiagnosis {
    pub fn new(listener: &str) -> Self {
        let (role, subject) = match MeshListenerName::parse(listener) {
            None if listener == S3_LISTENER && env::var_os(BYPASSED_VARIABLE).is_some() => {
                (Role::Bypassed, format!("listener {listener}"))
            }
            None => (Role::Configured, format!("listener {listener}")),
            Some(MeshListenerName::Inbound(_)) => (Role::MeshInbound, String::new()),
            Some(MeshListenerName::Outbound(target)) => {
                let port = target.split(' ').next().unwrap_or_default();
                let service = port.split(':').next().unwrap_or_default();
                (Role::MeshOutbound(service.to_owned()), format!("Service {port}"))
            }
        };
        let discovery_deadline = SiteInput::initial_discovery_deadline();
        Self { role, listener: listener.to_owned(), subject, discovery_deadline, window: Mutex::default() }
    }

    pub fn subject(&self) -> &str {
        &self.subject
    }

    /// Returns at most one problem per code. Call this on each housekeeping tick, which gives the calls their time.
    pub fn problems<'a, D>(
        &self,
        pickers: &[Arc<BackendPicker<D>>],
        logs: impl Iterator<Item = &'a CallLog> + Clone,
    ) -> Vec<SidecarProblem> {
        let now = Instant::now();
        let mut window = self.window.lock();
        let mut problems = Vec::new();
        if matches!(self.role, Role::MeshInbound) {
            return problems;
        }
        let backends = pickers.iter().flat_map(|picker| picker.backends.iter()).map(|backend| &**backend);
        window.update(logs, backends.clone(), now);
        for picker in pickers.iter().filter(|_| matches!(self.role, Role::Configured)) {
            if let Some((cause, backend)) = self.explain_backends(picker, &window, now) {
                self.add(&mut problems, cause, backend, 0);
            }
        }
        if let Some(full) = backends.clone().find(|backend| backend.is_server_full()) {
            let message = "the health check finds the server at its connection limit";
            let fix = "raise the server's limit, or let clients wait with backendLimits.maxConnections";
            self.add(&mut problems, Cause::new(Code::ConnectionsRefused, message, fix), full.address.ip(), 0);
        }
        for FailedCalls { symptom, count, cause, backend } in window.failed_calls(now) {
            let is_unanswered =
                matches!(symptom, Symptom::NotDelivered | Symptom::Refused | Symptom::Abandoned);
            if is_unanswered
                && let Some(outage) = problems.iter_mut().find(|known| known.code == Code::NoBackends)
            {
                outage.failed_calls += count;
                continue;
            }
            // The failed calls are why the backend was ejected, and say more.
            if let Some(ejected) =
                backends.clone().find(|known| known.is_ejected() && known.address.ip() == backend)
            {
                problems.retain(|known| {
                    known.code != Code::BackendsDown
                        || known.backend.as_deref() != Some(&ejected.address_label)
                });
            }
            self.add(&mut problems, cause, backend, count);
        }
        for problem in &mut problems {
            problem.calls = window.outcomes().total();
            problem.service = match (&self.role, pickers) {
                (Role::MeshOutbound(service), _) => Some(service.clone()),
                (_, [picker]) => picker.sole_service().map(str::to_owned),
                _ => None,
            };
        }
        problems
    }

    fn add(&self, problems: &mut Vec<SidecarProblem>, cause: Cause, backend: Option<SocketAddr>, count: u64) {
        match problems.iter().position(|problem| problem.code == cause.code) {
            Some(index) => problems[index].failed_calls += count,
            None => problems.push(SidecarProblem {
                failed_calls: count,
                backend: backend.map(|address| address.to_string()),
                listener: Some(self.listener.clone()),
                explained_by: cause.explained_by,
                ..SidecarProblem::new(cause.code, self.subject(), cause.message, cause.fix)
            }),
        }
    }

    /// Explains the first site whose fault is worth reporting.
    fn explain_backends<D>(
        &self,
        picker: &BackendPicker<D>,
        window: &CallWindow,
        now: Instant,
    ) -> Option<(Cause, Option<SocketAddr>)> {
        if now < self.discovery_deadline && picker.faults.iter().any(|fault| !fault.is_discovered) {
            return None;
        }
        let is_outage = !picker.has_working_site;
        let fault = picker.faults.iter().find(|fault| {
            let is_needed = fault.is_total && picker.is_preferred_to_active_site(&fault.site);
            match fault.due_at {
                Some(due_at) => now >= due_at && (is_needed || !is_outage),
                // A standby or a canary may be scaled to zero.
                None => is_needed,
            }
        })?;
        let is_still_sent = is_outage && picker.has_live_backend();
        let is_succeeding = is_still_sent && window.is_succeeding(now);
        let code = match fault.cause.code {
            Code::HealthCheckRejected => Code::HealthCheckRejected,
            _ if is_outage && !is_succeeding => Code::NoBackends,
            _ => Code::BackendsDown,
        };
        let effect = match picker.active_site() {
            _ if is_succeeding => ", but requests are still sent and succeed".to_owned(),
            _ if is_still_sent && code != Code::NoBackends => ", but requests are still sent".to_owned(),
            Some((_, active)) if !is_outage && picker.is_preferred_to_active_site(&fault.site) => {
                format!(", so traffic has failed over to site {active}")
            }
            _ => String::new(),
        };
        let site = if picker.has_several_sites() { format!("site {}: ", fault.site) } else { String::new() };
        let message = format!("{site}{}{effect}", fault.cause.message);
        Some((Cause { code, message: message.into(), ..fault.cause.clone() }, fault.backend))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crds::{config::HttpListener, diagnosis::Outcome};
    use http::StatusCode;
    use tokio::time::advance;

    use super::*;
    use crate::{
        balance::{
            Backend, BackendSet, BalancerConfig, Endpoint, HealthStatus, health::DownReason,
            member::BackendSnapshot, picker::SiteSnapshot,
        },
        probe::ProbeError,
    };

    /// Builds a picker with one site per string and one backend per character: `u` is up, `r` refuses connections,
    /// `t` does so while it is terminating, and `4` answers its check with 404. A site `?` is not discovered yet.
    fn build_picker(sites: &[&str]) -> [Arc<BackendPicker<()>>; 1] {
        let sites = sites.iter().enumerate().map(|(index, states)| {
            let name: Arc<str> = index.to_string().into();
            let backends = (1u16..).zip(states.trim_matches('?').chars());
            let (endpoints, backend_snapshots) =
                backends.map(|(port, state)| build_backend(&name, port, state)).unzip();
            let set = BackendSet { endpoints, synced: *states != "?", ..BackendSet::default() };
            SiteSnapshot { name, backend_set: Arc::new(set), backend_snapshots, is_pending: false }
        });
        let listener: HttpListener =
            serde_yaml::from_str("{name: a, port: 1, sites: [{name: a, backends: []}]}").unwrap();
        let sites: Vec<_> = sites.collect();
        [Arc::new(BackendPicker::build(&sites, &BalancerConfig::from(&listener), &Arc::default()))]
    }

    fn build_backend(site: &Arc<str>, port: u16, state: char) -> (Endpoint, BackendSnapshot<()>) {
        let (health, error) = match state {
            'u' => (HealthStatus::Up, None),
            '4' => {
                let (path, expected) = ("/healthz?token=a".to_owned(), "200".to_owned());
                let error = ProbeError::UnexpectedStatus { path, status: StatusCode::NOT_FOUND, expected };
                (HealthStatus::Down(DownReason::CheckFailed), Some(error))
            }
            _ => (HealthStatus::Down(DownReason::Refused), Some(ProbeError::Refused)),
        };
        let endpoint = Endpoint { terminating: state == 't', ..Endpoint::new(([10, 0, 0, 1], port)) };
        let address = endpoint.address.clone();
        let snapshot = BackendSnapshot {
            backend: Arc::new(Backend::new(
                Arc::clone(site),
                address,
                None,
                Arc::default(),
                Default::default(),
            )),
            health,
            check_failure: error.as_ref().map(Into::into),
            ejected: false,
            failing_since: health.is_down().then(Instant::now),
            weight: 1,
        };
        (endpoint, snapshot)
    }

    #[tokio::test(start_paused = true)]
    async fn backend_state_is_reported_once_it_has_lasted() {
        for (sites, expected) in [
            (&["uu"][..], None),
            (&["ut"], None),
            (&["u", ""], None),
            (&[""], Some((0, Code::NoBackends, "no backends found"))),
            (&["?"], Some((10, Code::NoBackends, "not been discovered yet"))),
            (&["rr"], Some((3, Code::NoBackends, "connection refused"))),
            (&["ur"], Some((15, Code::BackendsDown, "connection refused"))),
            (&["r", "u"], Some((3, Code::BackendsDown, "so traffic has failed over to site 1"))),
            (
                &["44"],
                Some((
                    3,
                    Code::HealthCheckRejected,
                    "GET /healthz returned 404 Not Found, but requests are still sent",
                )),
            ),
        ] {
            let (diagnosis, picker) = (ListenerDiagnosis::new("web"), build_picker(sites));
            for second in 0..20 {
                let problems = diagnosis.problems(&picker, std::iter::empty());
                match expected.filter(|(delay, ..)| second >= *delay) {
                    None => assert_eq!(problems, [], "{sites:?} after {second} s"),
                    Some((_, code, end)) => assert!(
                        problems.len() == 1 && problems[0].code == code && problems[0].message.ends_with(end),
                        "{sites:?} after {second} s: {problems:?}"
                    ),
                }
                advance(Duration::from_secs(1)).await;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn problem_ends_early_only_if_calls_succeed() {
        for (recovers, seconds) in [(true, 20), (false, 60)] {
            let (diagnosis, picker, log) =
                (ListenerDiagnosis::new("web"), build_picker(&["u"]), CallLog::default());
            log.record::<()>(Outcome::ServerError, None, None, 1);
            for second in 0..70 {
                let problems = diagnosis.problems(&picker, [&log].into_iter());
                assert_eq!(problems.len(), usize::from(second < seconds), "{recovers} after {second} s");
                if recovers && second == 1 {
                    log.record_successes::<()>(None, 1);
                }
                advance(Duration::from_secs(1)).await;
            }
        }
    }

    /// Each seed draws the backends, the rate and a fault that starts after a healthy minute.
    #[tokio::test(start_paused = true)]
    async fn failures_of_listener_or_one_backend_are_reported_within_a_minute() {
        use Outcome::*;
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let count = rng.usize(1..30);
            let rate = rng.usize(1..40);
            let failure = rng.choice([ClientError, ServerError, Abandoned, Refused, Interrupted]).unwrap();
            let candidate = rng.usize(..count);
            let faulty = (rng.bool() && rate * 5 >= count).then_some(candidate);
            let (diagnosis, picker) = (ListenerDiagnosis::new("web"), build_picker(&[&"u".repeat(count)]));
            let log = CallLog::default();
            let mut found = Vec::new();
            for second in 0..120 {
                for call in second * rate..(second + 1) * rate {
                    let outcome = match faulty.map_or(call % 10 == 0, |faulty| call % count == faulty) {
                        true if second >= 60 => failure,
                        _ => rng.choice([Success, Success, RoutineClientError]).unwrap(),
                    };
                    log.record(outcome, None, Some(&picker[0].backends[call % count]), 1);
                }
                found = diagnosis.problems(&picker, [&log].into_iter());
                assert!(second >= 60 || found.is_empty(), "seed {seed}: {found:?}");
                advance(Duration::from_secs(1)).await;
            }
            let [problem] = &found[..] else { panic!("seed {seed}: {found:?}") };
            let address = faulty.map(|faulty| picker[0].backends[faulty].address.to_string());
            assert!(faulty.is_none() || problem.backend == address, "seed {seed}: {problem:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn mesh_listener_reports_only_failed_outbound_calls() {
        let (picker, log) = (build_picker(&[""]), CallLog::default());
        let problems = |name| ListenerDiagnosis::new(name).problems(&picker, [&log].into_iter());
        assert_eq!(problems("mesh:shop/cart:80"), []);
        log.record::<()>(Outcome::Refused, picker[0].unavailable_cause(&Default::default()), None, 1);
        assert_eq!(problems("mesh:inbound:80"), []);
        let problem = problems("mesh:shop/cart:80 on all nodes").remove(0);
        assert_eq!((problem.code, &*problem.subject), (Code::NoBackends, "Service shop/cart:80"));
        assert_eq!((problem.service.as_deref(), problem.failed_calls), (Some("shop/cart"), 1));
    }
}
