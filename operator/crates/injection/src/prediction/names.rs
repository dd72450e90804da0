//! Reads from an injected pod which hostnames are captured (redirected to the sidecar), and which are not.

use crds::{
    captured::{CapturedPort, INTERCEPTED_PORTS_ENV_VAR},
    names::SIDECAR_CONTAINER,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::Value;

use super::workload::metadata_map;
use crate::inject::captured::{BypassedHostname, SkipReason};

/// The `name:port` pairs whose traffic goes to a pod's sidecar, grouped by how the traffic is redirected.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PodCapturedHosts {
    pub by_hosts_file: Vec<String>,
    pub by_redirect_rule: Vec<String>,
}

pub fn pod_captured_hosts(pod: &Pod) -> PodCapturedHosts {
    let spec = pod.spec.as_ref();
    let containers =
        spec.into_iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
    let mut env_vars = containers
        .filter(|container| container.name == SIDECAR_CONTAINER)
        .flat_map(|sidecar| sidecar.env.iter().flatten());
    let variable = env_vars
        .find(|variable| variable.name == INTERCEPTED_PORTS_ENV_VAR)
        .and_then(|variable| variable.value.as_deref());
    let mut captures = PodCapturedHosts::default();
    for port in CapturedPort::parse_list(variable.unwrap_or_default()) {
        let name = format!("{}:{}", port.name, port.port);
        let names =
            if port.is_redirected() { &mut captures.by_redirect_rule } else { &mut captures.by_hosts_file };
        // Skip duplicates: the same hostname and port is listed once for IPv4 and once for IPv6.
        if names.last() != Some(&name) {
            names.push(name);
        }
    }
    captures
}

/// Lists the hostnames that the policy redirects to the sidecar but that bypass the sidecar in this pod, each
/// with the reason.
pub fn bypassed_hostnames(pod: &Pod) -> Vec<String> {
    BypassedHostname::from_annotations(pod.annotations()).iter().map(BypassedHostname::describe).collect()
}

/// Lists the hostnames for which offline injection cannot tell whether their traffic would go to the sidecar,
/// each with the reason.
pub fn undetermined_hostnames(pod: &Value) -> Vec<String> {
    let entries = BypassedHostname::from_annotations(&metadata_map(pod, "annotations"));
    let unknown = entries.into_iter().filter(|bypassed| bypassed.reason == SkipReason::Unknown);
    unknown.map(|bypassed| bypassed.describe()).collect()
}
