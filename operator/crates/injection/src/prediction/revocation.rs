//! Finds the callers that an edit of a Strict mesh locks out. Only the sidecars know whether they still call.

use crds::{
    policy::SidecarPolicySpec,
    settings::{MeshCall, MeshDecision, MeshMode, MeshRulePort},
};
use serde_json::Value;

use super::{Effect, Finding, Workload};

/// Stands for the ports that neither a rule nor the pod names.
const OTHER_PORT: u16 = 0;

/// Tries the callers and ports of the rules that `new` lacks, and reports the first call that is no longer admitted.
pub(super) fn check_revocation(
    workload: &Workload,
    old: &SidecarPolicySpec,
    new: &SidecarPolicySpec,
) -> Option<Finding> {
    let (old, new) = (&old.mesh.as_ref()?.access, &new.mesh.as_ref()?.access);
    if [old, new].iter().any(|access| access.mode() != MeshMode::Strict) {
        return None;
    }
    let spec = &workload.template["spec"];
    let callee = (workload.namespace.as_str(), spec["serviceAccountName"].as_str().unwrap_or("default"));
    let containers = spec["containers"].as_array().into_iter().flatten();
    let declared = containers.filter_map(|container| container["ports"].as_array()).flatten();
    let named = |port: &Value| {
        Some((port["name"].as_str()?.to_owned(), port["containerPort"].as_u64()?.try_into().ok()?))
    };
    let port_names: &Vec<(String, u16)> = &declared.filter_map(named).collect();
    let is_lost = |caller: Option<(&str, &str)>, source, port| {
        let call = MeshCall { caller, source, callee, port, port_names };
        old.decide(&call) != MeshDecision::Deny && new.decide(&call) == MeshDecision::Deny
    };
    let mut open_ports = old.open.iter().flat_map(|rule| &rule.ports);
    let mut lost = open_ports
        .find(|port| is_lost(None, None, **port))
        .map(|port| format!("unmeshed callers to port {port}"));
    for rule in old.for_namespace(callee.0).allow.iter().filter(|rule| !new.allow.contains(rule)) {
        let numbers = rule.ports.iter().filter_map(|port| match port {
            MeshRulePort::Number(number) => Some(*number),
            MeshRulePort::Name(name) => Some(port_names.iter().find(|named| named.0 == *name)?.1),
        });
        let loses = |caller: Option<(&str, &str)>, source| {
            numbers.clone().chain([OTHER_PORT]).any(|port| is_lost(caller, source, port))
        };
        let account =
            || rule.from.iter().map(ToString::to_string).find(|from| loses(from.split_once('/'), None));
        let network = || rule.networks.iter().find(|network| loses(None, Some(network.address())));
        lost = lost.or_else(account).or_else(|| network().map(ToString::to_string));
    }
    let lost = lost.or_else(|| {
        is_lost(Some(("*", "*")), None, OTHER_PORT).then(|| "the callers that no rule names".to_owned())
    })?;
    let message = format!("the mesh would deny calls that it now admits, such as from {lost}");
    Some(
        Finding::new(Effect::Warning, message)
            .with_fix("`kubectl sidecar check -f` fails if such calls are in use"),
    )
}
