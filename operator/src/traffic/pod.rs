//! The properties of a pod that are needed to interpret the mesh's reports.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use crds::{
    mesh::{MeshCapture, MeshReport, SERVED_PORTS_ENV_VAR, ServedPort},
    names::{SIDECAR_CONTAINER, annotations},
    policy::SidecarPolicy,
    settings::MeshAccess,
};
use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::util::intstr::IntOrString,
};
use kube::ResourceExt;
use serde::Serialize;

use crate::inject::{captured::BypassedHostname, mesh::PodMesh};

/// One end of an edge.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Peer {
    /// Empty for a node or an address.
    pub(crate) namespace: String,
    /// A workload such as `deploy/web`. If that is unknown, `sa/NAME`, `node/NAME` or an IP address.
    pub(crate) name: String,
    /// The ServiceAccount as `NAMESPACE/NAME`.
    pub(crate) account: Option<String>,
}

/// A pod, with or without a sidecar.
#[derive(Debug, Default)]
pub(crate) struct SurveyedPod {
    pub(crate) name: String,
    pub(crate) workload: Peer,
    pub(super) labels: BTreeMap<String, String>,
    /// Empty for a pod on the host network, whose addresses are those of its node.
    pub(crate) ips: Vec<IpAddr>,
    pub(super) node_name: String,
    pub(super) node_ip: Option<IpAddr>,
    /// `None` if the pod is not meshed.
    pub(crate) capture: Option<MeshCapture>,
    pub(super) served_ports: Vec<ServedPort>,
    /// The ports that the kubelet probes.
    pub(super) probed_ports: Vec<u16>,
    pub(crate) not_captured: Vec<BypassedHostname>,
    /// Whether more calls bypass the sidecar than `not_captured` lists.
    pub(crate) is_not_captured_truncated: bool,
    pub(super) policy_name: Option<String>,
    pub(super) policy: Option<Arc<SidecarPolicy>>,
    /// `None` if the sidecar was not queried or did not respond.
    pub(crate) report: Option<MeshReport>,
}

impl Peer {
    /// Returns the name, qualified with the namespace unless that is `home`.
    pub(crate) fn display_name(&self, home: Option<&str>) -> String {
        match self.namespace.is_empty() || home == Some(&self.namespace) {
            true => self.name.clone(),
            false => format!("{}/{}", self.namespace, self.name),
        }
    }
}

impl SurveyedPod {
    pub(super) fn new(pod: Pod) -> Self {
        let name = pod.name_any();
        let namespace = pod.namespace().unwrap_or_default();
        let workload = workload_name(&pod);
        let annotations = pod.metadata.annotations.unwrap_or_default();
        let mesh = PodMesh::from_annotations(&annotations);
        let not_captured = annotations.get(annotations::NOT_INTERCEPTED_HOSTS);
        let spec = pod.spec.unwrap_or_default();
        let status = pod.status.unwrap_or_default();
        let containers = || spec.init_containers.iter().flatten().chain(&spec.containers);
        let sidecars = containers().filter(|container| container.name == SIDECAR_CONTAINER);
        let mut variables = sidecars.flat_map(|sidecar| sidecar.env.iter().flatten());
        let served_ports = variables.find(|variable| variable.name == SERVED_PORTS_ENV_VAR);
        let served_ports = served_ports.and_then(|variable| variable.value.as_deref());
        let account = spec.service_account_name.as_deref().unwrap_or("default");
        let ips = status.pod_ips.into_iter().flatten().filter(|_| spec.host_network != Some(true));
        Self {
            name,
            workload: Peer { name: workload, account: Some(format!("{namespace}/{account}")), namespace },
            labels: pod.metadata.labels.unwrap_or_default(),
            ips: ips.filter_map(|entry| entry.ip.parse().ok()).collect(),
            node_name: spec.node_name.clone().unwrap_or_default(),
            node_ip: status.host_ip.and_then(|ip| ip.parse().ok()),
            capture: mesh.capture,
            served_ports: ServedPort::parse_list(served_ports.unwrap_or_default()),
            probed_ports: containers().flat_map(probed_ports).collect(),
            not_captured: not_captured.map(|text| BypassedHostname::parse_list(text)).unwrap_or_default(),
            is_not_captured_truncated: mesh.truncated,
            policy_name: annotations.get(annotations::INJECTED_POLICY).cloned(),
            policy: None,
            report: None,
        }
    }

    pub(crate) fn namespace(&self) -> &str {
        &self.workload.namespace
    }

    /// Returns the ServiceAccount as `NAMESPACE/NAME`.
    pub(super) fn account(&self) -> &str {
        self.workload.account.as_deref().unwrap_or_default()
    }

    pub(super) fn account_name(&self) -> &str {
        self.account().rsplit('/').next().unwrap_or_default()
    }

    /// Returns the rules that protect the pod, or `None` if its policy could not be read.
    pub(super) fn access(&self) -> Option<&MeshAccess> {
        Some(&self.policy.as_ref()?.spec.mesh.as_ref()?.access)
    }
}

/// Returns the pod's controller as `TYPE/NAME`, or the pod itself if it has none.
fn workload_name(pod: &Pod) -> String {
    let Some(owner) = pod.owner_references().iter().find(|owner| owner.controller == Some(true)) else {
        return format!("pod/{}", pod.name_any());
    };
    let hash = pod.labels().get("pod-template-hash");
    let deployment = hash.and_then(|hash| owner.name.strip_suffix(hash.as_str())?.strip_suffix('-'));
    match (owner.kind.as_str(), deployment) {
        ("ReplicaSet", Some(deployment)) => format!("deploy/{deployment}"),
        ("ReplicaSet", None) => format!("rs/{}", owner.name),
        ("StatefulSet", _) => format!("sts/{}", owner.name),
        ("DaemonSet", _) => format!("ds/{}", owner.name),
        (kind, _) => crate::sidecars::sanitize(&format!("{}/{}", kind.to_ascii_lowercase(), owner.name)),
    }
}

fn probed_ports(container: &Container) -> impl Iterator<Item = u16> {
    let probes = [&container.liveness_probe, &container.readiness_probe, &container.startup_probe];
    probes.into_iter().flatten().filter_map(|probe| {
        let port = probe.http_get.as_ref().map(|get| &get.port);
        let number = match port.or(probe.tcp_socket.as_ref().map(|socket| &socket.port)) {
            Some(IntOrString::Int(number)) => *number,
            Some(IntOrString::String(name)) => {
                container.ports.iter().flatten().find(|port| port.name.as_ref() == Some(name))?.container_port
            }
            None => probe.grpc.as_ref()?.port,
        };
        u16::try_from(number).ok()
    })
}
