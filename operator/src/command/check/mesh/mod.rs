//! The mesh's part of `kubectl sidecar check`.

mod accounts;
mod blocking;
mod pods;
mod proposed;
mod suggestion;
#[cfg(test)]
mod tests;

use kube::Client;
pub(super) use proposed::check_proposed_policy;
pub(super) use suggestion::suggest_network_policies;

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
    for pods in pods.chunk_by(|a, b| a.namespace == b.namespace) {
        let namespace = &pods[0].namespace;
        let pods: Vec<&CheckedPod> = pods.iter().collect();
        let note = |text| Finding::new(Severity::Note, format!("mesh in namespace {namespace}: {text}"));
        findings.extend(describe_bypasses(&pods).into_iter().map(note));
        match blocking::list_network_policies(client, namespace).await {
            Ok(policies) => {
                findings.extend(blocking::describe_blocking(&policies, &pods).into_iter().map(note))
            }
            Err(error) => {
                findings.push(Finding::unknown(&format!("NetworkPolicies of namespace {namespace}"), &error));
            }
        }
    }
    findings
}
