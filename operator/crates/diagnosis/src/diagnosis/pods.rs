//! Finds the problems that a sidecar cannot report, because it is down, silent or missing.

use std::collections::{BTreeMap, BTreeSet};

use crds::{
    diagnosis::{Code, Severity},
    pluralize,
};
use k8s_openapi::jiff::Timestamp;
use operator_injection::{
    prediction::{Effect, Finding},
    sidecar_report::sanitize,
};

use super::{
    ClusterObjects,
    problem::{Problem, format_names, short_name},
};
use crate::{
    sidecars::SidecarRequest,
    traffic::{MeshSurvey, Peer, SurveyedPod},
};

/// The effect of a namespace's labels on injection.
pub struct NamespaceLabels {
    pub name: String,
    pub is_opted_in: bool,
    /// Describes the labels that have no effect.
    pub mistakes: Vec<String>,
}

/// A workload whose pods get no sidecar, or cannot be replaced safely.
pub enum WorkloadFault {
    /// The opt-in is on the workload itself.
    Annotated(Peer),
    /// Its pods are rejected, with this message.
    Rejected(Peer, String),
    /// Its next pod is predicted to be rejected, or to lose the store's data.
    Unreplaceable(Peer, Finding),
}

impl WorkloadFault {
    /// Returns the workload if restarting it would fail or lose data.
    pub fn unsafe_to_restart(&self) -> Option<&Peer> {
        match self {
            Self::Annotated(_) => None,
            Self::Rejected(workload, _) | Self::Unreplaceable(workload, _) => Some(workload),
        }
    }
}

pub(super) fn check_pods(survey: &MeshSurvey, objects: &ClusterObjects, now: Timestamp) -> Vec<Problem> {
    let namespaces = survey.injected_namespaces();
    let mut groups = BTreeMap::<_, (Problem, usize)>::new();
    for pod in survey.pods.iter().filter(|pod| !pod.state.is_terminating) {
        let is_near_sidecars = namespaces.contains(pod.namespace());
        let state =
            check_sidecar_exit(pod, now).or_else(|| check_readiness(pod, now).filter(|_| is_near_sidecars));
        let settings = check_redirect(pod).into_iter().chain(check_s3(pod, survey)).chain(check_opt_in(pod));
        for problem in state.into_iter().chain(settings) {
            groups.entry((&pod.workload, problem.code, problem.fix.clone())).or_insert((problem, 0)).1 += 1;
        }
    }
    let problems = groups.into_iter().map(|((workload, ..), (mut problem, count))| {
        if count > 1 {
            problem.detail += &format!(" This affects {count} pods.");
        }
        Problem { workloads: [workload.clone()].into(), ..problem }
    });
    let namespaces = objects.namespaces.iter().flat_map(check_namespace);
    problems.chain(objects.workloads.iter().map(describe_workload)).chain(namespaces).collect()
}

fn check_sidecar_exit(pod: &SurveyedPod, now: Timestamp) -> Option<Problem> {
    let found = pod.state.sidecar_exit.as_ref()?.to_problem(now)?;
    let detail = format!("In pod {}, {}", pod.name, found.message);
    let problem = Problem::new(found.code, &pod.workload, detail, found.fix);
    let command = Some(format!("kubectl logs {} -c sidecar --previous --tail 50", pod.name));
    let name = format!("{} of {}", found.subject, short_name(&pod.workload));
    Some(Problem { severity: found.severity, command, ..problem }.titled(&name))
}

fn check_readiness(pod: &SurveyedPod, now: Timestamp) -> Option<Problem> {
    let state = &pod.state;
    if !state.is_stuck(now) {
        return None;
    }
    let command = Some(format!("kubectl describe pod {}", pod.name));
    if let Some(SidecarRequest { resource, amount, fix, .. }) = &state.unmet_request {
        let detail =
            format!("No node has room for pod {}, whose sidecar requests {amount} of {resource}.", pod.name);
        let problem =
            Problem::new(Code::PodNotReady, &pod.workload, detail, format!("add such a node, or {fix}"));
        return Some(Problem { severity: Severity::Error, command, ..problem });
    }
    let restarts = pluralize(state.restarts, "restart", "restarts");
    let detail = match &state.mount_failure {
        Some(event) => format!("Pod {} cannot start: {event}", pod.name),
        None => format!("The status of pod {} is {}, after {restarts}.", pod.name, state.status),
    };
    let fix = match (&state.mounting_uid, state.is_blocked_by_sidecar) {
        (Some(_), true) => {
            "The pod's policy added that volume. Create what is missing, or correct the policy."
        }
        (Some(_), false) => "Check its events, and the Secrets and volumes that it and its policy name.",
        (None, _) => "Fix the probe, image or container that its events name.",
    };
    Some(Problem {
        severity: if state.is_blocked_by_sidecar { Severity::Error } else { Severity::Warning },
        command,
        ..Problem::new(Code::PodNotReady, &pod.workload, detail, fix)
    })
}

fn check_redirect(pod: &SurveyedPod) -> Option<Problem> {
    let why = sanitize(pod.mesh.why.as_ref()?);
    let (state, fix) = match pod.mesh.capture {
        Some(_) => (
            "uses the hosts file, so some of its calls are plaintext",
            "Install the node agent (chart value `nodeAgent.enabled`) or remove that cause, and restart the pods.",
        ),
        None => ("is not meshed", "Remove that cause, and restart the pods."),
    };
    Some(Problem::new(
        Code::RedirectUnavailable,
        &pod.workload,
        format!("Pod {} {state}: {why}", pod.name),
        fix,
    ))
}

/// Reports a pod whose containers all bypass `spec.s3`. That is an error if the same goes for all pods of its policy.
fn check_s3(pod: &SurveyedPod, survey: &MeshSurvey) -> Option<Problem> {
    let detail = format!("No container of pod {} uses it: {}", pod.name, pod.s3_bypass_reason.as_ref()?);
    let is_used =
        survey.pods.iter().any(|other| other.has_s3_clients && other.policy_name == pod.policy_name);
    let fix = "Remove that cause and restart the pods, or stop selecting them with the policy.";
    let problem = Problem::new(Code::S3CacheUnused, &pod.workload, detail, fix);
    Some(Problem { severity: if is_used { Severity::Warning } else { Severity::Error }, ..problem })
}

fn check_opt_in(pod: &SurveyedPod) -> impl Iterator<Item = Problem> {
    pod.ineffective_keys.iter().map(|message| {
        let detail = format!("In pod {}/{}, {message}", pod.namespace(), pod.name);
        Problem::new(Code::MisplacedOptIn, &pod.workload, detail, "Correct the pod template.")
    })
}

fn check_namespace(namespace: &NamespaceLabels) -> impl Iterator<Item = Problem> {
    let subject =
        Peer { namespace: namespace.name.clone(), name: format!("ns/{}", namespace.name), account: None };
    namespace.mistakes.iter().map(move |message| {
        Problem::new(
            Code::MisplacedOptIn,
            &subject,
            message,
            "Correct the namespace's labels, and restart its pods.",
        )
        .titled(&format!("Namespace {}", namespace.name))
    })
}

fn describe_workload(fault: &WorkloadFault) -> Problem {
    let (workload, problem, verb) = match fault {
        WorkloadFault::Annotated(workload) => {
            let detail = "`sidecar.io/inject` is set on the workload itself, so its pods have no sidecar.";
            let fix = "Set it as an annotation on the pod template, in `spec.template.metadata.annotations`.";
            (workload, Problem::new(Code::MisplacedOptIn, workload, detail, fix), "edit")
        }
        WorkloadFault::Rejected(workload, message) => {
            let fix = "Do what the message says, such as creating a policy that selects the pods. Then restart the \
                       workload, because Kubernetes backs off for up to 15 minutes.";
            let detail = format!("The API server rejects its pods: {message}");
            (workload, Problem::new(Code::PodsRejected, workload, detail, fix), "sidecar explain")
        }
        WorkloadFault::Unreplaceable(workload, finding) if finding.effect == Effect::Rejection => {
            let fix = "Do what the message says, or undo the policy's last edit. Until then, keep the running pods, \
                       because they cannot be replaced.";
            let mut problem = Problem::new(Code::PodsRejected, workload, &finding.message, fix);
            // Nothing tries to replace a pod without a controller.
            if workload.name.starts_with("pod/") {
                problem.severity = Severity::Warning;
            }
            (workload, problem, "sidecar explain")
        }
        WorkloadFault::Unreplaceable(workload, finding) => {
            let fix =
                format!("Keep the running pods for now, and {}", finding.fix.as_deref().unwrap_or_default());
            (workload, Problem::new(Code::PodsOutdated, workload, &finding.message, fix), "sidecar kv export")
        }
    };
    Problem { command: Some(format!("kubectl {verb} {}", workload.name)), ..problem }
}

/// Reports the sidecars of each namespace that should have responded, but did not.
pub(super) fn check_reports(survey: &MeshSurvey, is_users_view: bool, now: Timestamp) -> Vec<Problem> {
    let mut reasons: BTreeMap<_, _> = survey
        .unreachable
        .iter()
        .map(|pod| ((pod.namespace.as_str(), pod.pod.as_str()), &pod.reason))
        .collect();
    let mut silent = BTreeMap::<_, Vec<_>>::new();
    for pod in &survey.pods {
        let mesh_reason = reasons.remove(&(pod.namespace(), pod.name.as_str()));
        let reason = pod.status.as_ref().and_then(|status| status.as_ref().err()).or(mesh_reason);
        if let Some(reason) = reason.filter(|_| pod.state.should_respond(now)) {
            silent.entry(pod.namespace()).or_default().push((pod, reason));
        }
    }
    let fix = match is_users_view {
        true => {
            "You need permission to get `pods/proxy`, and the policy must not set `injection.localMetrics`."
        }
        false => "Allow the operator to reach port 15470, and turn off `injection.localMetrics`.",
    };
    let problems = silent.into_values().filter_map(|pods| {
        let (first, reason) = pods.first()?;
        let names = format_names(pods.iter().map(|(pod, _)| &pod.name))?;
        let detail = format!("The calls and problems of {names} are unknown. For {}: {reason}", first.name);
        let workloads: BTreeSet<_> = pods.iter().map(|(pod, _)| pod.workload.clone()).collect();
        let problem = Problem::new(Code::NoReport, &first.workload, detail, fix);
        Some(Problem { workloads, ..problem }.titled(&pluralize(pods.len(), "sidecar", "sidecars")))
    });
    problems.collect()
}
