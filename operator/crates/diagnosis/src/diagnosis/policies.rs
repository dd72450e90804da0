//! Turns the status of policies into problems.

use std::collections::BTreeSet;

use crds::{
    diagnosis::Code,
    names,
    policy::{SidecarPolicyStatus, conditions},
};
use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector},
    jiff::{SignedDuration, Timestamp},
};
use operator_injection::inject::select::selector_matches;

use super::{
    ClusterObjects, WorkloadFault,
    problem::{Problem, format_names},
    reported::ReportedProblem,
};
use crate::traffic::{MeshSurvey, Peer, SurveyedPod};

pub const NO_MATCHING_PODS_REASON: &str = "NoMatchingPods";

/// The root cause is the first of these conditions that is False, or else Unknown.
const CONDITIONS_IN_DEPENDENCY_ORDER: [&str; 4] =
    [conditions::ACCEPTED, conditions::RESOLVED_REFS, conditions::PROGRAMMED, conditions::READY];

/// A pod that is created this close to an edit that it lacks was probably applied along with it.
const SAME_RELEASE_WINDOW: SignedDuration = SignedDuration::from_secs(30);

/// The problems that a sidecar can have because its pod lacks a volume or variable that an edit has added.
const OUTDATED_POD_SYMPTOMS: [Code; 6] = [
    Code::CacheDegraded,
    Code::CredentialsUnavailable,
    Code::FileOutdated,
    Code::ListenerRejected,
    Code::NoIdentity,
    Code::SignatureRejected,
];

#[derive(Default)]
pub struct PolicyState {
    /// For a ClusterSidecarPolicy, the only namespace that is diagnosed, or else empty.
    pub namespace: String,
    /// A ClusterSidecarPolicy has the prefix of [`names::qualify_cluster_policy`].
    pub name: String,
    pub generation: Option<i64>,
    /// When the policy was created or last edited.
    pub changed_at: Option<Timestamp>,
    pub pod_selector: LabelSelector,
    pub status: Option<SidecarPolicyStatus>,
    /// Why this release cannot parse the policy.
    pub parse_error: Option<String>,
    /// Whether a pod template names it, so that it needs no pods now.
    pub is_pinned: bool,
}

pub(super) fn check_policies(survey: &MeshSurvey, objects: &ClusterObjects) -> Vec<Problem> {
    let mut problems = Vec::new();
    for policy in &objects.policies {
        problems.extend(policy.check_conditions(survey));
        problems.extend(policy.check_missed_pods(survey, objects));
        problems.extend(policy.check_outdated_pods(survey, objects));
    }
    problems
}

/// Returns `true` for an unused listener without backends, if its policy already names a missing reference.
pub(super) fn explains(objects: &ClusterObjects, group: &ReportedProblem<'_>) -> bool {
    let mut policies =
        objects.policies.iter().filter(|policy| !policy.is_shared() && policy.is_used_by(group.pod));
    group.worst.code == Code::NoBackends
        && group.failed_calls == 0
        && group.worst.backend.is_none()
        && policies.any(|policy| {
            policy.condition(conditions::RESOLVED_REFS).is_some_and(|found| found.status == "False")
        })
}

/// Moves each policy's need for a restart ahead of the first problem that the restart may solve.
pub(super) fn promote_restarts(survey: &MeshSurvey, objects: &ClusterObjects, problems: &mut [Problem]) {
    for policy in &objects.policies {
        let subject = policy.subject();
        let is_restart = |problem: &Problem| problem.code == Code::PodsOutdated && problem.is_about(&subject);
        let Some(restart) = problems.iter().position(is_restart) else { continue };
        let workloads = policy.workloads(survey);
        let is_symptom = |problem: &Problem| {
            OUTDATED_POD_SYMPTOMS.contains(&problem.code) && !problem.workloads.is_disjoint(&workloads)
        };
        if let Some(symptom) = problems[..restart].iter().position(is_symptom) {
            problems[symptom..=restart].rotate_right(1);
        }
    }
}

impl PolicyState {
    /// Returns the kind and name, as in `SidecarPolicy shop/data`.
    pub fn display_name(&self) -> String {
        match names::strip_cluster_prefix(&self.name) {
            Some(name) => format!("ClusterSidecarPolicy {name}"),
            None => format!("SidecarPolicy {}/{}", self.namespace, self.name),
        }
    }

    pub fn condition(&self, kind: &str) -> Option<&Condition> {
        self.status.as_ref()?.conditions.iter().find(|condition| condition.type_ == kind)
    }

    pub fn has_no_pods(&self) -> bool {
        self.condition(conditions::EFFECTIVE).is_some_and(|found| found.reason == NO_MATCHING_PODS_REASON)
    }

    /// Returns `true` if the policy has no problem, and its pods have no error.
    pub fn is_healthy(&self, survey: &MeshSurvey, problems: &[Problem]) -> bool {
        let subject = self.subject();
        let workloads = self.workloads(survey);
        !problems.iter().any(|problem| {
            problem.is_about(&subject) || problem.is_error() && !problem.workloads.is_disjoint(&workloads)
        })
    }

    fn workloads(&self, survey: &MeshSurvey) -> BTreeSet<Peer> {
        survey.pods.iter().filter(|pod| self.is_used_by(pod)).map(|pod| pod.workload.clone()).collect()
    }

    /// Returns `true` if the status also describes namespaces that are not diagnosed.
    pub fn is_shared(&self) -> bool {
        !self.namespace.is_empty() && names::strip_cluster_prefix(&self.name).is_some()
    }

    fn subject(&self) -> Peer {
        Peer { namespace: self.namespace.clone(), name: format!("policy/{}", self.name), account: None }
    }

    fn is_in_scope(&self, pod: &SurveyedPod) -> bool {
        self.namespace.is_empty() || self.namespace == pod.namespace()
    }

    fn is_used_by(&self, pod: &SurveyedPod) -> bool {
        self.is_in_scope(pod)
            && pod
                .policy_name
                .as_ref()
                .is_some_and(|used| names::is_part_of_combined_policy(&self.name, used))
    }

    fn problem(&self, code: Code, detail: impl AsRef<str>, fix: &str) -> Problem {
        let command = match names::strip_cluster_prefix(&self.name) {
            Some(name) => format!("kubectl describe clustersidecarpolicy {name}"),
            None => format!("kubectl describe sidecarpolicy {}", self.name),
        };
        Problem { command: Some(command), ..Problem::new(code, &self.subject(), detail, fix) }
            .titled(&self.display_name())
    }

    fn check_conditions(&self, survey: &MeshSurvey) -> Vec<Problem> {
        const START_OPERATOR: &str = "If this lasts, check that the operator is running, and read its log.";
        let status = self.status.as_ref().filter(|status| !status.conditions.is_empty());
        let (status, mut problems) = match (status, &self.parse_error) {
            (Some(status), None) if self.is_shared() || status.observed_generation >= self.generation => {
                (status, Vec::new())
            }
            (Some(status), None) => {
                let detail = "The operator has not reconciled its latest generation.";
                (status, vec![self.problem(Code::PolicyNotReady, detail, START_OPERATOR)])
            }
            _ if self.is_shared() => return Vec::new(),
            (_, Some(error)) => {
                let detail = format!("This release cannot parse it: {error}");
                return vec![self.problem(Code::PolicyNotReady, detail, "Correct that field, or upgrade.")];
            }
            (None, None) => {
                let detail = "It is not reconciled by any operator yet.";
                return vec![self.problem(Code::PolicyNotReady, detail, START_OPERATOR)];
            }
        };
        let chain = CONDITIONS_IN_DEPENDENCY_ORDER.iter().filter_map(|kind| self.condition(kind));
        let cause = chain.filter(|found| found.status != "True").min_by_key(|found| found.status != "False");
        let others =
            status.conditions.iter().filter(|found| !CONDITIONS_IN_DEPENDENCY_ORDER.contains(&&*found.type_));
        let mut messages = BTreeSet::new();
        for condition in cause.into_iter().chain(others) {
            if self.needs_attention(condition, survey) && messages.insert(&condition.message) {
                problems.push(self.describe_condition(condition));
            }
        }
        problems
    }

    fn needs_attention(&self, condition: &Condition, survey: &MeshSurvey) -> bool {
        let mut pods = survey.pods.iter().filter(|pod| self.is_used_by(pod));
        conditions::is_problem(condition)
            && match condition.reason.as_str() {
                conditions::ACCOUNT_NOT_IN_USE_REASON => true,
                conditions::PENDING_REASON => false,
                NO_MATCHING_PODS_REASON if self.is_pinned => false,
                _ if self.is_shared() => condition.type_ == conditions::EFFECTIVE,
                // These lag behind what the pods say now.
                conditions::IMPAIRED_REASON => {
                    !pods.any(|pod| matches!(pod.status, Some(Ok(_))) || pod.state.is_sidecar_down())
                }
                conditions::UNREACHABLE_REASON => !pods.any(|pod| pod.state.sidecar_exit.is_some()),
                _ => true,
            }
    }

    fn describe_condition(&self, Condition { type_, status, reason, message, .. }: &Condition) -> Problem {
        let is_required = CONDITIONS_IN_DEPENDENCY_ORDER.contains(&type_.as_str())
            || [conditions::HEALTHY, conditions::ENFORCED].contains(&type_.as_str());
        let code = if is_required && status == "False" { Code::PolicyNotReady } else { Code::PolicyWarning };
        let fix = match type_.as_str() {
            conditions::ACCEPTED => "Correct the policy, and apply it again.",
            conditions::RESOLVED_REFS => "Correct the reference in the policy, or create what it names.",
            _ => "Follow the condition's message.",
        };
        self.problem(code, format!("Its condition {type_} is {status} ({reason}): {message}"), fix)
    }

    fn check_missed_pods(&self, survey: &MeshSurvey, objects: &ClusterObjects) -> Option<Problem> {
        let count = self.status.as_ref().map(|status| status.pods.missed).filter(|count| *count > 0)?;
        let is_opted_in = |pod: &SurveyedPod| {
            let namespace = objects.namespaces.iter().find(|namespace| namespace.name == pod.namespace());
            pod.is_opted_in || !pod.is_opted_out && namespace.is_none_or(|namespace| namespace.is_opted_in)
        };
        let missed = survey.pods.iter().filter(|pod| {
            self.is_in_scope(pod)
                && pod.policy_name.is_none()
                && !pod.state.is_terminating
                && selector_matches(&self.pod_selector, &pod.labels)
                && is_opted_in(pod)
        });
        let missed: Vec<_> = missed.collect();
        let workloads: BTreeSet<_> = missed.iter().map(|pod| pod.workload.clone()).collect();
        let names =
            format_names(workloads.iter().map(|workload| workload.display_name(Some(&self.namespace))));
        let detail = match names {
            Some(names) => format!(
                "Pods of {names} have no sidecar. They are usually older than the policy or the opt-in."
            ),
            None if self.is_shared() => return None,
            None => format!("{count} of its pods have no sidecar."),
        };
        let problem = self.problem(
            Code::PodsMissed,
            detail,
            "Restart the pods. If they still have none, `explain` says why.",
        );
        let first = workloads.first().filter(|workload| workload.namespace == self.namespace);
        let command = first.map(|workload| match workload.name.split('/').next() {
            Some("deploy" | "sts" | "ds") => format!("kubectl rollout restart {}", workload.name),
            _ => format!("kubectl sidecar explain {}", workload.name),
        });
        let problem = Problem { command: command.or(problem.command.clone()), workloads, ..problem };
        Some(self.note_early_pod(withhold_unsafe_restart(problem, &missed, objects), &missed))
    }

    fn check_outdated_pods(&self, survey: &MeshSurvey, objects: &ClusterObjects) -> Option<Problem> {
        let count = self.status.as_ref().map(|status| status.pods.outdated).filter(|count| *count > 0)?;
        let detail =
            format!("{count} of its pods have an outdated sidecar, so some edits do not apply to them.");
        let mut pods: Vec<_> = survey.pods.iter().filter(|pod| self.may_be_outdated(pod)).collect();
        pods.retain(|pod| !pod.state.is_terminating);
        let is_full = |pod: &&SurveyedPod| pod.problems.iter().any(|found| found.code == Code::StoreFull);
        let fix = if pods.iter().any(is_full) {
            "Keep the running pods until their store fits in `kv.maxSize`, because new ones could not hold all of \
             its data. `kubectl sidecar kv export` saves it."
        } else if objects.has_prediction {
            "Restart the pods."
        } else {
            "Restart the pods, unless `kubectl sidecar check` says that this would fail or lose data."
        };
        let problem = withhold_unsafe_restart(self.problem(Code::PodsOutdated, detail, fix), &pods, objects);
        pods.retain(|pod| !self.is_used_by(pod) || pod.policy_generation < self.generation);
        (!self.is_shared()).then(|| self.note_early_pod(problem, &pods))
    }

    fn may_be_outdated(&self, pod: &SurveyedPod) -> bool {
        self.is_used_by(pod)
            || self.is_in_scope(pod)
                && pod.policy_name.is_some()
                && selector_matches(&self.pod_selector, &pod.labels)
    }

    /// Says so if one of `pods`, which lack the policy's last edit, was created at about the same time.
    fn note_early_pod(&self, mut problem: Problem, pods: &[&SurveyedPod]) -> Problem {
        let is_early = |pod: &&&SurveyedPod| {
            let times = self.changed_at.zip(pod.created_at);
            times.is_some_and(|(changed, created)| {
                changed.duration_since(created).abs() <= SAME_RELEASE_WINDOW
            })
        };
        if let Some(pod) = pods.iter().find(is_early) {
            problem.detail += &format!(" Pod {} was created just before the policy changed.", pod.name);
            problem.fix += " Helm and Kustomize apply a policy after its workload, so apply it first, or give it a \
                            versioned name that the pod template pins with `sidecar.io/policy`.";
        }
        problem
    }
}

/// Replaces the advice to restart `pods` if that would fail or lose data.
fn withhold_unsafe_restart(problem: Problem, pods: &[&SurveyedPod], objects: &ClusterObjects) -> Problem {
    let has_pod = |workload: &&Peer| {
        pods.iter().any(|pod| pod.namespace() == workload.namespace && pod.workload.name == workload.name)
    };
    let workloads = objects.workloads.iter().filter_map(WorkloadFault::unsafe_to_restart).filter(has_pod);
    let Some(names) = format_names(workloads.map(|workload| workload.display_name(Some(&problem.namespace))))
    else {
        return problem;
    };
    let fix = format!("First solve the problem of {names}, whose pods cannot be replaced safely.");
    Problem { fix, command: None, ..problem }
}
