//! Gives each failed call to one problem.
//!
//! A caller's listener knows the cause best. The mesh's edges add the calls that no listener has judged: relayed
//! connections, and the calls of unmeshed pods.

use std::collections::{BTreeMap, BTreeSet};

use crds::{
    diagnosis::{Code, Origin, OutcomeCounts, Symptom},
    mesh::{Direction, EdgeTransport, MeshListenerName},
};
use operator_injection::sidecar_report::sanitize;

use super::{
    problem::{Problem, format_names, service_subject, short_name},
    reported::ReportedProblem,
};
use crate::traffic::{MeshEdge, MeshSurvey, Peer, SurveyedPod};

/// The calls to one callee that failed in one way.
#[derive(Default)]
struct FailedCalls<'a> {
    failed: u64,
    calls: u64,
    callers: BTreeSet<&'a Peer>,
    message: &'a str,
    fix: &'a str,
    /// The policy's listener that has made most of them.
    listener: Option<&'a str>,
    pod: Option<&'a SurveyedPod>,
}

/// Adds the reported problems and those of the edges, or only their counts if a known problem explains them.
pub(super) fn add_failed_calls<'a>(
    survey: &'a MeshSurvey,
    edges: &'a [MeshEdge],
    reported: Vec<ReportedProblem<'a>>,
    may_name_pods: bool,
    problems: &mut Vec<Problem>,
) {
    let mut by_callee = BTreeMap::<Peer, Vec<&MeshEdge>>::new();
    for edge in edges {
        if let Some(callee) = callee_of(edge) {
            by_callee.entry(callee).or_default().push(edge);
        }
    }
    let mut failures = BTreeMap::<_, FailedCalls<'_>>::new();
    for (callee, edges) in &by_callee {
        let unjudged: Vec<_> =
            edges.iter().copied().filter(|edge| !is_judged(edge, callee, &reported)).collect();
        failures.extend(judge_edges(&unjudged).map(|(code, calls)| ((callee.clone(), code), calls)));
    }
    for group in reported {
        let is_about_calls = group.worst.code.origin() == Origin::Application && group.failed_calls > 0
            || group.callee.as_ref().is_some_and(|callee| is_consequence(survey, problems, callee, &group));
        let Some(callee) = group.callee.clone().filter(|_| is_about_calls) else {
            problems.push(group.to_problem());
            continue;
        };
        let sum = failures.entry((callee, group.worst.code)).or_default();
        if group.failed_calls >= sum.failed || sum.pod.is_none() {
            (sum.message, sum.fix) = (&group.worst.message, &group.worst.fix);
            (sum.listener, sum.pod) = (configured_listener(&group), group.backend_pod);
        }
        sum.failed = sum.failed.saturating_add(group.failed_calls);
        sum.calls = sum.calls.saturating_add(group.calls);
        sum.callers.extend(group.reporters);
    }
    for ((callee, code), mut calls) in failures {
        let pods = callee_pods(survey, &callee);
        match problems.iter_mut().find(|known| is_cause(known, &callee, &pods, code)) {
            Some(known) => {
                known.failed_calls = known.failed_calls.max(calls.failed);
                known.workloads.extend(calls.callers.into_iter().cloned());
            }
            None => {
                calls.pod = calls.pod.or_else(|| find_failing_pod(&pods)).filter(|_| may_name_pods);
                let mut problem = calls.to_problem(code, &callee, by_callee.get(&callee));
                problem.workloads.extend(pods.iter().map(|pod| pod.workload.clone()));
                problems.push(problem);
            }
        }
    }
}

pub(super) fn callee_of(edge: &MeshEdge) -> Option<Peer> {
    edge.service.as_deref().map(service_subject).or_else(|| edge.to.first().cloned())
}

fn callee_pods<'a>(survey: &'a MeshSurvey, callee: &Peer) -> Vec<&'a SurveyedPod> {
    match callee.name.strip_prefix("svc/") {
        Some(name) => survey.service_pods(&format!("{}/{name}", callee.namespace)),
        None => survey.pods.iter().filter(|pod| pod.workload == *callee).collect(),
    }
}

/// Returns `true` if the caller's sidecar reports the problems of an edge's calls.
fn is_judged(edge: &MeshEdge, callee: &Peer, reported: &[ReportedProblem<'_>]) -> bool {
    // An edge does not tell a TCP listener's connections from relayed ones.
    let mut groups =
        reported.iter().filter(|group| group.failed_calls > 0 && group.reporters.contains(&edge.from));
    edge.is_judged_by_caller
        || groups.any(|group| match &group.callee {
            Some(named) => named == callee || edge.to.contains(named),
            None => group.worst.code == Code::Overloaded,
        })
}

/// Returns the failures that are a problem of all these edges together, or of one.
fn judge_edges<'a>(edges: &[&'a MeshEdge]) -> impl Iterator<Item = (Code, FailedCalls<'a>)> {
    let outcomes = |edge: &&MeshEdge| edge.traffic.counters.outcomes;
    let sum: OutcomeCounts = edges.iter().map(outcomes).sum();
    let symptoms: BTreeSet<Symptom> =
        edges.iter().map(outcomes).chain([sum]).flat_map(|calls| calls.problems()).collect();
    symptoms.into_iter().map(move |symptom| {
        let mut failing = edges.iter().filter(|edge| outcomes(edge).count(symptom) > 0);
        let calls = FailedCalls {
            failed: sum.count(symptom),
            calls: sum.total(),
            callers: failing.clone().map(|edge| &edge.from).collect(),
            message: symptom.message(),
            fix: symptom.fix(),
            ..FailedCalls::default()
        };
        let is_unsent = failing.any(|edge| edge.transport == EdgeTransport::NoBackend);
        (if is_unsent { Code::NoBackends } else { symptom.code() }, calls)
    })
}

fn configured_listener<'a>(group: &ReportedProblem<'a>) -> Option<&'a str> {
    group.worst.listener.as_deref().filter(|name| MeshListenerName::parse(name).is_none())
}

fn is_undelivered(code: Code) -> bool {
    matches!(code, Code::NoBackends | Code::CallsNotDelivered | Code::ConnectionsRefused)
}

/// Returns `true` if a known problem of the callee is the cause of calls that fail with `symptom`.
fn is_cause(known: &Problem, callee: &Peer, pods: &[&SurveyedPod], symptom: Code) -> bool {
    match known.code {
        Code::NoEndpoints => known.is_about(callee) && is_undelivered(symptom),
        // To its caller's sidecar, a request that a rule rejects looks like any other 403.
        Code::CallsDenied => known.is_about(callee) && known.is_error() && symptom == Code::ClientErrors,
        Code::OutOfMemory | Code::SidecarCrashing => {
            is_undelivered(symptom) && pods.iter().any(|pod| known.is_about(&pod.workload))
        }
        Code::Overloaded => {
            symptom == Code::CallsAbandoned && pods.iter().any(|pod| known.is_about(&pod.workload))
        }
        _ => false,
    }
}

fn is_consequence(
    survey: &MeshSurvey,
    known: &[Problem],
    callee: &Peer,
    group: &ReportedProblem<'_>,
) -> bool {
    let pods = callee_pods(survey, callee);
    // A policy's listener without backends stays an error. A Service may be scaled to zero on purpose.
    let is_configured = configured_listener(group).is_some();
    let mut causes = known.iter().filter(|known| !(is_configured && known.code == Code::NoEndpoints));
    causes.any(|known| is_cause(known, callee, &pods, group.worst.code))
}

/// Returns the pod that has failed the most calls, by its own count.
fn find_failing_pod<'a>(pods: &[&'a SurveyedPod]) -> Option<&'a SurveyedPod> {
    pods.iter()
        .rev()
        .copied()
        .map(|pod| {
            let edges = pod.report.iter().flat_map(|report| &report.edges);
            let served = edges.filter(|edge| edge.key.direction == Direction::Inbound);
            (served.map(|edge| edge.stats.failures).fold(0, u64::saturating_add), pod)
        })
        .max_by_key(|(failures, _)| *failures)
        .filter(|(failures, _)| *failures > 0 || pods.len() == 1)
        .map(|(_, pod)| pod)
}

impl FailedCalls<'_> {
    fn to_problem(&self, code: Code, callee: &Peer, edges: Option<&Vec<&MeshEdge>>) -> Problem {
        let callers = format_names(self.callers.iter().map(|caller| short_name(caller))).unwrap_or_default();
        let (failed, calls) = (self.failed, self.calls.max(self.failed));
        let listener =
            self.listener.map(|name| format!(" through listener {}", sanitize(name))).unwrap_or_default();
        let mut detail = format!(
            "{failed} of {calls} calls from {callers}{listener} failed in the last minute: {}.",
            self.message
        );
        detail.extend(self.pod.map(|pod| format!(" Start with pod {}.", pod.name)));
        let methods =
            edges.into_iter().flatten().flat_map(|edge| edge.traffic.counters.failed_methods.keys());
        detail.extend(format_names(methods).map(|methods| format!(" Failing methods: {methods}.")));
        let command = self.pod.filter(|pod| pod.namespace() == callee.namespace).map(|pod| match code {
            Code::ClientErrors | Code::CallsAbandoned if pod.mesh.capture.is_some() => {
                format!("kubectl sidecar tap {} --errors", pod.name)
            }
            _ => format!("kubectl logs {} --all-containers --tail 50", pod.name),
        });
        let problem = Problem::new(code, callee, detail, self.fix).called_by(&self.callers);
        Problem { command, failed_calls: failed, ..problem }
    }
}
