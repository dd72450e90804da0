//! The mesh's part of `kubectl sidecar check`.

mod accounts;
mod api_server;
mod calls;
mod coverage;
mod exposure;
mod network_policy;
mod pods;
mod proposed;
mod suggestion;
#[cfg(test)]
mod tests;

use kube::Client;
use operator_diagnosis::traffic::{MeshSurvey, SurveyedPod};
pub(super) use pods::{Manifests, describe_bypasses};
pub(super) use proposed::{check_proposed_policy, check_proposed_webhooks, survey_proposed};
pub(super) use suggestion::suggest_network_policies;

use self::api_server::ApiServerCalls;
use crate::finding::Finding;

/// Checks the settings of each meshed namespace. The diagnosis covers what happens to their calls.
pub(super) async fn check_cluster(client: &Client, survey: &MeshSurvey) -> Vec<Finding> {
    let api_server = ApiServerCalls::new(Some(client), &[]);
    let mut findings = Vec::new();
    for namespace in survey.meshed_namespaces() {
        let pods =
            survey.pods.iter().filter(|pod| pod.namespace() == namespace && pod.mesh.capture.is_some());
        let pods: Vec<_> = pods.filter(|pod| !pod.state.is_terminating).collect();
        let mut found = check_namespace(client, survey, &namespace, &pods).await;
        found.extend(api_server.check(survey, &pods).await);
        findings
            .extend(found.iter().map(|found| found.prefixed(&format!("mesh in namespace {namespace}: "))));
    }
    findings
}

async fn check_namespace(
    client: &Client,
    survey: &MeshSurvey,
    namespace: &str,
    pods: &[&SurveyedPod],
) -> Vec<Finding> {
    let notes = describe_bypasses(pods.iter().copied()).into_iter().chain(calls::describe_sampling(pods));
    let mut findings: Vec<_> = notes.map(Finding::note).collect();
    // An ingress controller that Strict mode already rejects is among the calls.
    findings.extend(exposure::check_exposed_ports(survey, pods, &[]));
    findings.extend(coverage::check_coverage(survey, namespace, pods));
    findings.extend(network_policy::check_network_policies(Some(client), namespace, Vec::new(), pods).await);
    findings
}
