//! Reports the new pods that fit no node because of their sidecar's requests.

use k8s_openapi::api::core::v1::{Node, PodSpec};
use kube::{Api, Client, api::ListParams};
use operator_diagnosis::{
    listing::visit_all,
    sidecars::{SidecarRequest, thousandths},
};
use operator_injection::prediction::{Effect, Finding, Forecast};
use serde::Deserialize;

/// Adds only warnings, because an autoscaler may add a larger node, and none for a user who may not list the nodes.
pub(super) async fn check_capacity(client: &Client, forecast: &mut Forecast) {
    let mut nodes = Vec::new();
    let add_node = |node: Node| nodes.extend(node.status.and_then(|status| status.allocatable));
    if visit_all(&Api::all(client.clone()), ListParams::default(), add_node).await.is_err() {
        return;
    }
    for (pod, findings) in forecast.pods.iter().zip(&mut forecast.workloads) {
        let Some(spec) = pod.as_ref().and_then(|pod| PodSpec::deserialize(&pod.spec).ok()) else { continue };
        for SidecarRequest { resource, fix, amount, own, others } in SidecarRequest::find_all(&spec) {
            let largest = nodes.iter().filter_map(|node| node.get(resource)).map(thousandths).max();
            if largest.is_some_and(|largest| others <= largest && own > largest - others) {
                let message = format!(
                    "no current node has room for its pods, because the sidecar requests {amount} of {resource}"
                );
                findings.push(Finding::new(Effect::Warning, message).with_fix(fix));
            }
        }
    }
}
