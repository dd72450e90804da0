//! The mesh's part of `kubectl sidecar check`.

mod accounts;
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
pub(super) use proposed::check_proposed_policy;
pub(super) use suggestion::suggest_network_policies;
use tokio::time::Instant;

use self::pods::{CheckedPod, describe_bypasses, list_pods};
use crate::command::finding::{Finding, Severity};

/// Checks the meshed pods in `only_namespace`, or in all namespaces if it is `None`. If the user cannot list
/// pods cluster-wide, checks only `fallback_namespace`.
pub(super) async fn check_cluster(
    client: &Client,
    only_namespace: Option<&str>,
    fallback_namespace: &str,
) -> Vec<Finding> {
    let is_meshed = |pod: &CheckedPod| pod.mesh.capture.is_some();
    let pods = match list_pods(client, only_namespace, is_meshed).await {
        Err(kube::Error::Api(status)) if status.is_forbidden() && only_namespace.is_none() => {
            list_pods(client, Some(fallback_namespace), is_meshed).await
        }
        pods => pods,
    };
    // The check of all pods reports a failure to list them.
    let pods = pods.unwrap_or_default();
    let mut findings = match only_namespace.filter(|_| !pods.is_empty()) {
        Some(namespace) => accounts::check_cluster_policy_statuses(client, namespace).await,
        None => Vec::new(),
    };
    let deadline = Instant::now() + calls::TIME_LIMIT;
    for pods in pods.chunk_by(|a, b| a.namespace == b.namespace) {
        let namespace = &pods[0].namespace;
        let pods: Vec<&CheckedPod> = pods.iter().collect();
        let bypasses = describe_bypasses(&pods).into_iter().map(|text| Finding::new(Severity::Note, text));
        for Finding { severity, text } in bypasses.chain(check_namespace(client, namespace, deadline).await) {
            findings.push(Finding::new(severity, format!("mesh in namespace {namespace}: {text}")));
        }
    }
    findings
}

async fn check_namespace(client: &Client, namespace: &str, deadline: Instant) -> Vec<Finding> {
    let (mut survey, mut findings) = calls::survey_namespace(client, namespace).await;
    calls::query_strict_pods(&mut survey, client, deadline.saturating_duration_since(Instant::now())).await;
    let pods: Vec<_> = survey.pods.iter().filter(|pod| pod.mesh.capture.is_some()).collect();
    // An ingress controller that Strict mode already rejects is among the calls.
    findings.extend(exposure::check_exposed_ports(&survey, &pods, &[]));
    findings.extend(calls::check_current_calls(&survey, namespace, &pods));
    findings.extend(coverage::check_coverage(&survey, namespace, &pods));
    findings.extend(coverage::check_empty_services(&survey, namespace));
    findings.extend(network_policy::check_network_policies(Some(client), namespace, Vec::new(), &pods).await);
    findings
}
