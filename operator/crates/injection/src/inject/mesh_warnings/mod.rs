//! Finds the mistakes in a policy's mesh that the schema accepts. `kubectl apply`, `kubectl sidecar check` and
//! the policy's status all report these warnings.

mod ports;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use crds::{
    config::{Mesh, SidecarConfig},
    names,
    policy::{MeshSpec, SidecarPolicy},
    settings::{MeshAccess, MeshMode, MeshRulePort},
    units::IpNetwork,
};
use kube::ResourceExt;
use validation::{Problem, find_ineffective_settings};

use crate::inject::{select::choose_policy, services::ServiceInfo};

/// The known state of one namespace in which a policy applies.
#[derive(Debug, Default)]
pub struct MeshNamespace {
    pub name: String,
    /// The namespace's policies, which may include another version of the checked one.
    pub policies: Vec<Arc<SidecarPolicy>>,
    pub services: Vec<(String, Arc<ServiceInfo>)>,
    /// The meshed workloads that have the checked policy, or would get it.
    pub workloads: Vec<MeshWorkload>,
}

/// One pod, or several that differ only in their addresses.
#[derive(Debug)]
pub struct MeshWorkload {
    pub account: String,
    pub labels: BTreeMap<String, String>,
    /// The containers' TCP ports. The name can be empty.
    pub ports: Vec<(String, u16)>,
    pub ips: Vec<IpAddr>,
}

/// Returns `false` if [`mesh_warnings`] finds nothing for the policy, whatever its namespaces contain.
pub(crate) fn can_have_warnings(policy: &SidecarPolicy) -> bool {
    policy.spec.mesh.as_ref().is_some_and(|mesh| {
        mesh.access.has_rules()
            || !mesh.access.open.is_empty()
            || !mesh.skip_ports.is_empty()
            || !mesh.skip_networks.is_empty()
    })
}

/// Returns the warnings for the mesh of `policy`, which applies in `namespaces`.
pub fn mesh_warnings(policy: &SidecarPolicy, namespaces: &[MeshNamespace]) -> Vec<Problem> {
    let Some(mesh) = policy.spec.mesh.as_ref().filter(|_| can_have_warnings(policy)) else {
        return Vec::new();
    };
    // Another policy of the same pods may set the mode or the capture.
    let is_set = |condition: fn(&SidecarPolicy) -> bool| {
        condition(policy) || namespaces.iter().any(|namespace| any_combination(policy, namespace, condition))
    };
    let enforces_rules = mesh.access.has_rules()
        && is_set(|policy| {
            policy.spec.mesh.as_ref().is_some_and(|mesh| mesh.access.mode() == MeshMode::Strict)
        });
    let access = mesh.access.clone();
    let config = SidecarConfig { mesh: Some(Mesh { access, ..Mesh::default() }), ..SidecarConfig::default() };
    let mut warnings = find_ineffective_settings(&config);
    if !policy.spec.combine && !is_set(|policy| policy.spec.redirects()) {
        check_hosts_file(mesh, enforces_rules, &mut warnings);
    }
    check_skipped_ports(mesh, &mut warnings);
    check_pod_networks(&mesh.access, namespaces, &mut warnings);
    ports::check_ports(&policy.spec, &mesh.access, namespaces, &mut warnings);
    warnings.into_iter().map(|warning| warning.with_path_prefix("spec")).collect()
}

/// Returns `true` if a workload gets `policy` in a combination that satisfies `condition`. Without workloads,
/// the policy's selector supplies the labels.
fn any_combination(
    policy: &SidecarPolicy,
    namespace: &MeshNamespace,
    condition: fn(&SidecarPolicy) -> bool,
) -> bool {
    let name = policy.name_any();
    let mut policies = namespace.policies.clone();
    policies.retain(|other| other.metadata.name != policy.metadata.name);
    if !policies.iter().any(|other| condition(other)) {
        return false;
    }
    let mut checked = policy.clone();
    checked.metadata.namespace = Some(namespace.name.clone());
    if let Some(stored) = namespace.policies.iter().find(|other| other.metadata.name == policy.metadata.name)
    {
        checked.metadata.creation_timestamp.clone_from(&stored.metadata.creation_timestamp);
    }
    policies.push(Arc::new(checked));
    let selected = policy.spec.pod_selector.match_labels.clone().unwrap_or_default();
    let labels = namespace.workloads.iter().map(|workload| &workload.labels);
    labels.chain(namespace.workloads.is_empty().then_some(&selected)).any(|labels| {
        choose_policy(&policies, &namespace.name, labels, &BTreeMap::new()).is_ok_and(|combined| {
            names::is_part_of_combined_policy(&name, &combined.name_any()) && condition(&combined)
        })
    })
}

fn check_hosts_file(mesh: &MeshSpec, enforces_rules: bool, warnings: &mut Vec<Problem>) {
    if enforces_rules {
        warnings.push(Problem::for_field(
            "capture",
            "with the hosts file, any pod can bypass the rules by calling the application in plaintext",
            "set capture: Redirect, or close the ports with `kubectl sidecar check --network-policy`",
        ));
    }
    let remedy = "set capture: Redirect, or remove the field";
    let skips = [("mesh.skipPorts", mesh.skip_ports.len()), ("mesh.skipNetworks", mesh.skip_networks.len())];
    for (path, _) in skips.into_iter().filter(|(_, count)| *count > 0) {
        warnings.push(Problem::for_field(path, "has no effect with the hosts file", remedy));
    }
    for (index, _) in mesh.access.allow.iter().enumerate().filter(|(_, rule)| !rule.networks.is_empty()) {
        let message = "with the hosts file, plaintext callers from every network reach the application";
        warnings.push(Problem::for_field(format!("mesh.allow[{index}].networks"), message, remedy));
    }
}

fn check_skipped_ports(mesh: &MeshSpec, warnings: &mut Vec<Problem>) {
    for (index, rule) in mesh.access.allow.iter().enumerate() {
        if let Some(port) =
            mesh.skip_ports.iter().find(|port| rule.ports.contains(&MeshRulePort::Number(**port)))
        {
            warnings.push(Problem::for_field(
                format!("mesh.allow[{index}].ports"),
                format!("port {port} is also in skipPorts, so no rule applies to it"),
                "remove it from one of the lists",
            ));
        }
    }
}

/// Reports the ranges that contain all of the policy's pods, and so probably other pods too.
fn check_pod_networks(access: &MeshAccess, namespaces: &[MeshNamespace], warnings: &mut Vec<Problem>) {
    let is_pod_network = |network: &&IpNetwork| {
        let workloads = namespaces.iter().flat_map(|namespace| &namespace.workloads);
        let ips = workloads.flat_map(|workload| &workload.ips);
        let mut ips = ips.filter(|ip| ip.is_ipv4() == network.address().is_ipv4()).peekable();
        let address_bits = if network.address().is_ipv4() { u32::BITS } else { u128::BITS };
        (1..address_bits).contains(&network.prefix_len())
            && ips.peek().is_some()
            && ips.all(|ip| network.contains(*ip))
    };
    for (index, rule) in access.allow.iter().enumerate() {
        // A rule with `from` has its own warning, and one with `requests` makes only those public.
        if rule.from.is_empty()
            && rule.requests.is_empty()
            && let Some(network) = rule.networks.iter().find(is_pod_network)
        {
            warnings.push(Problem::for_field(
                format!("mesh.allow[{index}].networks"),
                format!("{network} contains the pods' own addresses, and admits any pod there in plaintext"),
                "narrow it, name the callers in from, or list the public ports in open",
            ));
        }
    }
}
