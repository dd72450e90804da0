//! Diagnoses the running pods and policies.

use std::collections::{BTreeMap, BTreeSet};

use crds::policy::conditions;
use kube::{Client, api::ListParams};
use operator_diagnosis::{
    diagnosis::{ClusterObjects, PERMISSIVE_MESSAGE, PastProblem, Problem, WorkloadFault},
    traffic::{MeshSurvey, SurveyedPod},
};
use operator_injection::prediction::Effect;

use super::{mesh, s3_calls::check_idle_listeners};
use crate::{
    cluster::{
        observation::{Observation, POLICIES, TIME_LIMIT},
        workloads::{list_past_problems, to_peer},
    },
    finding::{Finding, Severity},
    prediction::inputs::PredictionInputs,
};

/// Maximum number of sidecars that are queried.
const MAX_CHECKED_SIDECARS: usize = 500;

/// Checks `only_namespace`, or all namespaces if it is `None`. If the user cannot list pods cluster-wide,
/// checks only `fallback_namespace`. Returns what was checked, the problems, and those of the last hour.
pub(crate) async fn check_running(
    client: &Client,
    only_namespace: Option<&str>,
    fallback_namespace: &str,
    context_flags: &str,
) -> (Vec<Finding>, Vec<Problem>, Vec<PastProblem>) {
    let params = ListParams::default();
    let (namespace, listed) = match Observation::list(client, only_namespace, &params).await {
        Err(kube::Error::Api(status)) if status.is_forbidden() && only_namespace.is_none() => {
            (Some(fallback_namespace), Observation::list(client, Some(fallback_namespace), &params).await)
        }
        listed => (only_namespace, listed),
    };
    let mut observation = match listed {
        Ok(observation) => observation,
        Err(error) => {
            let mut observation = Observation::default();
            observation.unread.push(("pods and their problems".to_owned(), error));
            observation.list_settings(client, namespace, &params).await;
            observation
        }
    };
    let sample = sample_sidecars(&observation.survey);
    let is_sampled = |pod: &SurveyedPod| sample.contains(&(pod.namespace().to_owned(), pod.name.clone()));
    observation.query_sidecars(client, is_sampled, TIME_LIMIT).await;
    let unknown = predict_replacements(client, namespace, &mut observation.objects).await;
    let mut problems = observation.diagnose();
    problems.extend(check_idle_listeners(client, &observation.survey).await);

    let mut findings = mesh::check_cluster(client, &observation.survey).await;
    let unmeshed = observation.survey.pods.iter().filter(|pod| pod.mesh.capture.is_none());
    let bypasses = mesh::describe_bypasses(unmeshed.filter(|pod| pod.namespace() == fallback_namespace));
    findings.extend(bypasses.into_iter().map(Finding::note));
    findings.extend(unknown);
    let past = list_past_problems(client, namespace, &problems).await;
    findings.extend(past.as_ref().err().map(|error| Finding::unknown("problems of the last hour", error)));
    findings.extend(observation.unread.iter().map(|(subject, error)| match error {
        kube::Error::Api(status) if status.is_not_found() && subject == POLICIES => {
            Finding::note("the cluster has no SidecarPolicy: its CRD is not installed")
        }
        _ => Finding::unknown(subject, error),
    }));
    findings.extend(summarize_policies(&observation, namespace, &problems));
    findings.extend(summarize_sidecars(&observation.survey, &problems, context_flags));
    (findings, problems, past.unwrap_or_default())
}

/// Adds the workloads whose next pods would be rejected or lose their store's data. Returns a note if some
/// objects could not be read.
async fn predict_replacements(
    client: &Client,
    namespace: Option<&str>,
    objects: &mut ClusterObjects,
) -> Option<Finding> {
    let mut inputs = PredictionInputs::new(true);
    let is_complete = inputs.read_scope(client, namespace).await;
    // A user who may not read the policies cannot know whether one would select a new pod.
    if !is_complete && inputs.change.before.policies().next().is_none() {
        inputs.workloads.clear();
    }
    inputs.change.after = inputs.change.before.clone();
    // Without a policy or a sidecar, the namespace may be one that the operator excludes.
    let has_policy = |namespace: &str| objects.policies.iter().any(|policy| policy.namespace == namespace);
    inputs.workloads.retain(|workload| !workload.running.is_empty() || has_policy(&workload.namespace));
    inputs.read_sidecar_settings(client).await;
    inputs.read_what_redirection_depends_on(client).await;
    let rejected: Vec<_> =
        objects.workloads.iter().filter_map(WorkloadFault::unsafe_to_restart).cloned().collect();
    for (workload, findings) in inputs.workloads.iter().zip(inputs.predict().workloads) {
        let peer = to_peer(&workload.namespace, &workload.kind, &workload.name);
        let mut obstacles = findings.into_iter().filter(|_| !rejected.contains(&peer));
        let obstacle = obstacles.find(|found| matches!(found.effect, Effect::Rejection | Effect::DataLoss));
        objects.workloads.extend(obstacle.map(|finding| WorkloadFault::Unreplaceable(peer, finding)));
    }
    objects.has_prediction = inputs.unread.is_empty();
    let unread = inputs.unread.first().filter(|_| !objects.policies.is_empty())?;
    Some(Finding::note(format!("some pods may not be replaceable: {}", unread.text)))
}

/// Chooses the pods to query, so that every policy's first pod comes before any policy's second.
fn sample_sidecars(survey: &MeshSurvey) -> BTreeSet<(String, String)> {
    let mut counts = BTreeMap::<_, usize>::new();
    let mut ranked = Vec::new();
    for pod in survey.pods.iter().filter(|pod| pod.policy_name.is_some()) {
        let count = counts.entry((pod.namespace(), &pod.policy_name)).or_default();
        ranked.push((*count, (pod.namespace().to_owned(), pod.name.clone())));
        *count += 1;
    }
    ranked.sort();
    ranked.into_iter().take(MAX_CHECKED_SIDECARS).map(|(_, pod)| pod).collect()
}

/// Counts the healthy policies, and says what each mesh guarantees.
fn summarize_policies(
    Observation { objects, survey, .. }: &Observation,
    namespace: Option<&str>,
    problems: &[Problem],
) -> Vec<Finding> {
    let policies: Vec<_> = objects.policies.iter().filter(|policy| !policy.is_shared()).collect();
    let healthy = policies.iter().filter(|policy| policy.is_healthy(survey, problems)).count();
    let total = policies.len();
    let mut findings = Vec::new();
    if healthy > 0 {
        let place = namespace.map(|namespace| format!(" in namespace {namespace}")).unwrap_or_default();
        let (noun, verb) = if total == 1 { ("policy", "is") } else { ("policies", "are") };
        findings.push(Finding::ok(format!("{healthy} of {total} {noun}{place} {verb} healthy")));
    }
    for policy in policies {
        let Some(found) =
            policy.condition(conditions::MUTUAL_TLS).filter(|found| !conditions::is_problem(found))
        else {
            continue;
        };
        let is_as_requested = found.status == "True" || found.message == PERMISSIVE_MESSAGE;
        let severity = if is_as_requested { Severity::Ok } else { Severity::Note };
        findings.push(Finding::new(severity, format!("{}: {}", policy.display_name(), found.message)));
    }
    findings
}

fn summarize_sidecars(survey: &MeshSurvey, problems: &[Problem], context_flags: &str) -> Option<Finding> {
    let sidecars = survey.pods.iter().filter(|pod| pod.policy_name.is_some());
    let responded = sidecars.clone().filter(|pod| matches!(pod.status, Some(Ok(_)))).count();
    let total = sidecars.count();
    if total > MAX_CHECKED_SIDECARS {
        let text = format!(
            "only {responded} of {total} sidecars were queried: `kubectl sidecar status{context_flags}` queries all \
             of them"
        );
        return Some(Finding::note(text));
    }
    let text =
        format!("{responded} of {total} sidecars report no problem with their backends or recent calls");
    (responded > 0 && problems.is_empty()).then(|| Finding::ok(text))
}
