//! Combines the problems that several sidecars report about the same thing.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use crds::diagnosis::{Code, Origin, Severity, SidecarProblem};
use k8s_openapi::jiff::Timestamp;
use operator_injection::sidecar_report::sanitize;

use super::problem::{Problem, format_names, service_subject, short_name, to_sentence};
use crate::traffic::{MeshSurvey, Peer, SurveyedPod};

pub(super) struct ReportedProblem<'a> {
    /// The report with the most failed calls, and its pod.
    pub(super) worst: &'a SidecarProblem,
    pub(super) pod: &'a SurveyedPod,
    /// The workloads that report the problem.
    pub(super) reporters: BTreeSet<&'a Peer>,
    pod_count: usize,
    severity: Severity,
    pub(super) failed_calls: u64,
    pub(super) calls: u64,
    /// The Service, workload or address that the subject calls, and the pod that is most to blame.
    pub(super) callee: Option<Peer>,
    pub(super) backend_pod: Option<&'a SurveyedPod>,
}

pub(super) fn group_problems(survey: &MeshSurvey, now: Timestamp) -> Vec<ReportedProblem<'_>> {
    // A sidecar that is starting reports what it waits for, which is a problem only if that takes too long.
    let is_starting = |pod: &SurveyedPod| {
        matches!(&pod.status, Some(Ok(status)) if status.is_starting()) && !pod.state.is_stuck(now)
    };
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    let stops_startup = |problem: &SidecarProblem| {
        matches!(problem.code, Code::StoreIsolated | Code::StoreBucketFailing | Code::StoreFull)
    };
    for pod in survey.pods.iter().filter(|pod| !pod.state.is_terminating) {
        for problem in pod.problems.iter().filter(|problem| !is_starting(pod) || stops_startup(problem)) {
            // The pods of one listener share its backends, but each has its own cache and files.
            let is_per_pod = problem.code.origin() == Origin::Sidecar || problem.code == Code::CacheMisses;
            let cause = is_per_pod.then_some(&problem.fix);
            let policy = pod.policy_name.as_ref().filter(|_| problem.service.is_none());
            let key = (pod.namespace(), policy, problem.code, &problem.subject, &problem.service, cause);
            groups.entry(key).or_default().push((pod, problem));
        }
    }
    groups.into_values().filter_map(|reports| ReportedProblem::new(survey, &reports)).collect()
}

impl<'a> ReportedProblem<'a> {
    fn new(survey: &'a MeshSurvey, reports: &[(&'a SurveyedPod, &'a SidecarProblem)]) -> Option<Self> {
        let (pod, worst) = *reports.iter().rev().max_by_key(|(_, problem)| problem.failed_calls)?;
        let address = worst.backend.as_ref().and_then(|address| address.parse::<SocketAddr>().ok());
        let backend_pod = address.and_then(|address| match address.ip().is_loopback() {
            true => Some(pod),
            false => survey.pods.iter().find(|pod| pod.ips.contains(&address.ip())),
        });
        // A pod that is shutting down is expected to fail its health checks.
        if worst.code == Code::BackendsDown && backend_pod.is_some_and(|pod| pod.state.is_terminating) {
            return None;
        }
        let callee = worst.service.as_deref().map(service_subject);
        let callee = callee.or_else(|| Some(backend_pod?.workload.clone()));
        let callee = callee.or_else(|| Some(Peer { name: address?.ip().to_string(), ..Peer::default() }));
        let sum = |count: fn(&SidecarProblem) -> u64| {
            reports.iter().map(|(_, problem)| count(problem)).fold(0, u64::saturating_add)
        };
        // A policy gives its listeners to all of its workloads. Name only those whose calls fail, if any do.
        let affected =
            reports.iter().filter(|(_, problem)| problem.failed_calls > 0 || worst.failed_calls == 0);
        Some(Self {
            worst,
            pod,
            reporters: affected.clone().map(|(pod, _)| &pod.workload).collect(),
            pod_count: affected.count(),
            severity: reports.iter().map(|(_, problem)| problem.severity).min()?,
            failed_calls: sum(|problem| problem.failed_calls),
            calls: sum(|problem| problem.calls),
            callee,
            backend_pod,
        })
    }

    pub(super) fn to_problem(&self) -> Problem {
        let SidecarProblem { code, subject, message, fix, .. } = self.worst;
        let names = format_names(self.reporters.iter().map(|peer| short_name(peer))).unwrap_or_default();
        let mut detail = to_sentence(message);
        match (self.failed_calls, self.calls) {
            (0, _) => {}
            (failed, 0) => detail += &format!(" This made {failed} calls fail in the last minute."),
            (failed, calls) => detail += &format!(" {failed} of {calls} calls failed in the last minute."),
        }
        if let Some(backend) = self.backend_pod.map(|pod| &pod.name).or(self.worst.backend.as_ref()) {
            detail += &format!(" Start with backend {}.", sanitize(backend));
        }
        detail += &match self.pod_count {
            1 => format!(" Reported by pod {}.", self.pod.name),
            count => format!(" Reported by {count} pods of {names}."),
        };
        let problem = match &self.callee {
            Some(callee) => {
                Problem::new(*code, callee, detail, fix).called_by(&self.reporters).titled(subject)
            }
            None => {
                Problem::new(*code, &self.pod.workload, detail, fix).titled(&format!("{subject} of {names}"))
            }
        };
        let command = match code.origin() {
            Origin::Sidecar => format!("kubectl logs {} -c sidecar --tail 50", self.pod.name),
            _ => format!("kubectl sidecar top {}", self.pod.name),
        };
        Problem {
            severity: self.severity,
            command: (problem.namespace == self.pod.namespace()).then_some(command),
            failed_calls: self.failed_calls,
            workloads: self
                .reporters
                .iter()
                .copied()
                .chain(self.backend_pod.map(|pod| &pod.workload))
                .cloned()
                .collect(),
            ..problem
        }
    }
}
