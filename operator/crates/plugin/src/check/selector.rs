//! `kubectl sidecar check -f`: finds a `podSelector` that matches nothing.

use crds::{names::annotations, policy::SidecarPolicy};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Client, api::ListParams};
use operator_injection::{
    inject::select::{is_cluster_scoped, selector_matches, selects_everything},
    prediction::{Workload, WorkloadSource},
};

use crate::cluster::injected_pods::visit_unfinished_pods;

/// Describes a `podSelector` that matches none of the `workloads`, and no pod of the cluster. Returns `None` if the
/// cluster's pods are unknown.
pub(super) async fn describe_unmatched_selector(
    policy: &SidecarPolicy,
    namespace: &str,
    workloads: &[Workload],
    client: &Client,
) -> Option<String> {
    let selector = &policy.spec.pod_selector;
    let namespace = (!is_cluster_scoped(policy)).then_some(namespace);
    let is_selected = |labels: &_, named: Option<&str>| {
        named == policy.metadata.name.as_deref() || selector_matches(selector, labels)
    };
    let is_known = |workload: &Workload| {
        workload.source != WorkloadSource::Removed
            && namespace.is_none_or(|namespace| namespace == workload.namespace)
            && is_selected(
                &workload.labels(),
                workload.template["metadata"]["annotations"][annotations::POLICY].as_str(),
            )
    };
    if selects_everything(selector) || workloads.iter().any(is_known) {
        return None;
    }
    let mut has_match = false;
    let visit = |ObjectMeta { labels, annotations, .. }| {
        let named = annotations.as_ref().and_then(|all| all.get(annotations::POLICY));
        has_match |= is_selected(&labels.unwrap_or_default(), named.map(String::as_str));
    };
    visit_unfinished_pods(client, namespace, ListParams::default(), visit).await.ok()?;
    let problem = "spec.podSelector: matches no pod in these files or the cluster";
    (!has_match).then(|| format!("{problem}; correct the labels, or create the pods"))
}
