//! Lists the hostnames whose traffic is captured (redirected to the sidecar), for `kubectl sidecar explain`
//! and `check`.

use std::{collections::BTreeSet, sync::Arc};

use crds::{
    captured::{CapturedPort, INTERCEPTED_PORTS_ENV_VAR},
    names::{SIDECAR_CONTAINER, annotations},
    policy::{CaptureMode, CapturedName},
};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use kube::{Api, Client, ResourceExt, api::ListParams};
use serde_json::Value;

use crate::{
    command::cluster::node_agent,
    index::KubePolicySource,
    inject::{
        captured::{BypassedHostname, SkipReason, allows_net_admin, net_admin_denied_message},
        mesh::PodMesh,
    },
    webhook::PolicySource,
};

/// The `name:port` pairs whose traffic goes to a pod's sidecar, grouped by how the traffic is redirected.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PodCapturedHosts {
    pub(crate) by_hosts_file: Vec<String>,
    pub(crate) by_redirect_rule: Vec<String>,
}

pub(crate) fn pod_captured_hosts(pod: &Pod) -> PodCapturedHosts {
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
pub(crate) fn bypassed_hostnames(pod: &Pod) -> Vec<String> {
    let annotation = pod.annotations().get(annotations::NOT_INTERCEPTED_HOSTS);
    annotation
        .into_iter()
        .flat_map(|text| BypassedHostname::parse_list(text))
        .map(|bypassed| bypassed.describe())
        .collect()
}

/// Lists the hostnames for which offline injection cannot tell whether their traffic would go to the sidecar,
/// each with the reason.
pub(crate) fn undetermined_hostnames(pod: &Value) -> Vec<String> {
    let annotation = pod
        .pointer("/metadata/annotations")
        .and_then(|entries| entries.get(annotations::NOT_INTERCEPTED_HOSTS));
    let entries = annotation.and_then(Value::as_str).map(BypassedHostname::parse_list).unwrap_or_default();
    let unknown = entries.into_iter().filter(|bypassed| bypassed.reason == SkipReason::Unknown);
    unknown.map(|bypassed| bypassed.describe()).collect()
}

/// The hostnames whose traffic the policies of a namespace redirect to sidecars.
#[derive(Debug, Default)]
pub(crate) struct NamespaceCapturedHosts {
    pub(crate) names: BTreeSet<String>,
    /// The reason why `capture: Redirect` has no effect in this namespace, if any.
    pub(crate) redirect_error: Option<String>,
}

pub(crate) async fn fetch_captured_hosts(
    client: &Client,
    namespace: &str,
) -> Result<NamespaceCapturedHosts, kube::Error> {
    let source = KubePolicySource { client: client.clone(), index: Arc::default() };
    let policies = source.fetch_policies(namespace).await.map_err(|error| error.source)?;
    let mut captures = NamespaceCapturedHosts::default();
    if policies.iter().any(|policy| policy.spec.capture == CaptureMode::Redirect) {
        let labels = Api::<Namespace>::all(client.clone()).get_metadata(namespace).await?.metadata.labels;
        let is_available =
            allows_net_admin(&labels.unwrap_or_default()) || node_agent::is_installed(client).await;
        captures.redirect_error = (!is_available).then(|| net_admin_denied_message(namespace));
    }
    for policy in &*policies {
        let redirects = policy.spec.capture == CaptureMode::Redirect && captures.redirect_error.is_none();
        for listener in policy.spec.capturing_listeners() {
            let name = match listener.name {
                CapturedName::Hostname(name, port) => format!("{name}:{port}"),
                CapturedName::Service(service) => {
                    let owner = service.namespace.as_deref().unwrap_or(namespace);
                    let is_redirected = redirects
                        && source
                            .fetch_service(owner, &service.name)
                            .await
                            .is_some_and(|service| !service.cluster_ips.is_empty());
                    let namespace_suffix =
                        if owner == namespace { String::new() } else { format!(".{owner}") };
                    let method_suffix = if is_redirected { " (redirected)" } else { "" };
                    format!("{}{namespace_suffix}:{}{method_suffix}", service.name, service.port)
                }
            };
            captures.names.insert(name);
        }
    }
    Ok(captures)
}

/// Lists the hostnames in a namespace whose traffic bypasses the sidecar despite a policy, each with one
/// affected pod. Meshed pods are skipped, because the checks of the mesh list theirs.
pub(crate) async fn fetch_bypassed_hostnames(
    client: &Client,
    namespace: &str,
) -> Result<Vec<String>, kube::Error> {
    let unfinished = ListParams::default().fields("status.phase!=Succeeded,status.phase!=Failed");
    let pods = Api::<Pod>::namespaced(client.clone(), namespace).list_metadata(&unfinished).await?;
    let mut examples: Vec<(String, String)> = Vec::new();
    for pod in pods.items.iter().filter(|pod| PodMesh::from_annotations(pod.annotations()).capture.is_none())
    {
        let annotation = pod.annotations().get(annotations::NOT_INTERCEPTED_HOSTS);
        for bypassed in annotation.into_iter().flat_map(|text| BypassedHostname::parse_list(text)) {
            let description = bypassed.describe();
            if examples.iter().all(|(existing, _)| *existing != description) {
                examples.push((description, pod.name_any()));
            }
        }
    }
    Ok(examples.into_iter().map(|(description, pod)| format!("in pod {pod}, {description}")).collect())
}
