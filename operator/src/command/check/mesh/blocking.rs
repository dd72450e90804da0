//! Finds the NetworkPolicies that block the mesh's tunnel port.
//!
//! A rule that allows the port counts as allowing it for every peer, so only certain blocks are reported.

use std::collections::BTreeMap;

use crds::names::MESH_TUNNEL_PORT;
use k8s_openapi::{
    api::networking::v1::{NetworkPolicy, NetworkPolicyPort, NetworkPolicySpec},
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::{Api, Client, ResourceExt, api::ListParams};

use super::pods::{CheckedPod, name_pods};
use crate::inject::select::selector_matches;

const INGRESS: &str = "Ingress";
const EGRESS: &str = "Egress";

pub(super) async fn list_network_policies(
    client: &Client,
    namespace: &str,
) -> Result<Vec<NetworkPolicy>, kube::Error> {
    Ok(Api::namespaced(client.clone(), namespace).list(&ListParams::default()).await?.items)
}

/// Describes each set of NetworkPolicies that isolates some of `pods` without allowing the tunnel port.
pub(super) fn describe_blocking(policies: &[NetworkPolicy], pods: &[&CheckedPod]) -> Vec<String> {
    let mut blocked: BTreeMap<(&str, Vec<String>), Vec<&CheckedPod>> = BTreeMap::new();
    for pod in pods {
        for direction in [INGRESS, EGRESS] {
            let isolating = policies.iter().filter_map(|policy| {
                let spec = policy.spec.as_ref()?;
                let selects =
                    spec.pod_selector.as_ref().is_none_or(|selector| selector_matches(selector, &pod.labels));
                (selects && isolates(spec, direction)).then_some((policy, spec))
            });
            if isolating.clone().any(|(_, spec)| allows_tunnel(spec, direction)) {
                continue;
            }
            let names: Vec<String> = isolating.map(|(policy, _)| policy.name_any()).collect();
            if !names.is_empty() {
                blocked.entry((direction, names)).or_default().push(pod);
            }
        }
    }
    let describe = |((direction, names), pods): (&(&str, Vec<String>), &Vec<&CheckedPod>)| {
        format!(
            "NetworkPolicy {} blocks port {MESH_TUNNEL_PORT} in the {} of {}, so calls use plaintext in Permissive mode \
             and fail in Strict mode: allow TCP port {MESH_TUNNEL_PORT}, and restrict the callers with mesh.allow",
            names.join(", "),
            direction.to_lowercase(),
            name_pods(pods)
        )
    };
    blocked.iter().map(describe).collect()
}

fn isolates(spec: &NetworkPolicySpec, direction: &str) -> bool {
    match spec.policy_types.as_deref() {
        // The API server applies this default, so it is needed only for manifests.
        None | Some([]) => {
            direction == INGRESS || spec.egress.as_ref().is_some_and(|rules| !rules.is_empty())
        }
        Some(types) => types.iter().any(|kind| kind == direction),
    }
}

fn allows_tunnel(spec: &NetworkPolicySpec, direction: &str) -> bool {
    let allows = |ports: Option<&[NetworkPolicyPort]>| {
        ports.is_none_or(|ports| ports.is_empty() || ports.iter().any(covers_tunnel))
    };
    match direction {
        INGRESS => spec.ingress.iter().flatten().any(|rule| allows(rule.ports.as_deref())),
        _ => spec.egress.iter().flatten().any(|rule| allows(rule.ports.as_deref())),
    }
}

fn covers_tunnel(port: &NetworkPolicyPort) -> bool {
    port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
        && match &port.port {
            None => true,
            Some(IntOrString::Int(first)) => {
                (*first..=port.end_port.unwrap_or(*first)).contains(&MESH_TUNNEL_PORT.into())
            }
            Some(IntOrString::String(_)) => false,
        }
}
