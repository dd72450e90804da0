//! The properties of a pod that are needed to interpret the mesh's reports.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use crds::{
    config::Transport,
    diagnosis::SidecarProblem,
    mesh::{MeshCapture, MeshReport, SERVED_PORTS_ENV_VAR, ServedPort},
    names::{SIDECAR_CONTAINER, annotations},
    policy::{MeshSpec, SidecarPolicy},
    s3_clients::BYPASSED_VARIABLE,
    settings::{MeshAccess, MeshAllowRule, MeshCall, MeshDecision, MeshMode, names_account},
    units::IpNetwork,
};
use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::util::intstr::IntOrString,
    jiff::Timestamp,
};
use kube::ResourceExt;
use operator_injection::{
    inject::{captured::BypassedHostname, mesh::PodMesh, opt_in, s3, services::ServicePortInfo},
    sidecar_report::{SidecarReport, sanitize},
};
use serde::Serialize;

use crate::sidecars::PodState;

/// One end of an edge, or the subject of a problem.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Peer {
    /// Empty for a node or an address.
    pub namespace: String,
    /// A workload such as `deploy/web`. If that is unknown, `sa/NAME`, `node/NAME` or an IP address.
    pub name: String,
    /// The ServiceAccount as `NAMESPACE/NAME`.
    pub account: Option<String>,
}

/// A pod, with or without a sidecar.
#[derive(Debug, Default)]
pub struct SurveyedPod {
    pub name: String,
    pub workload: Peer,
    pub labels: BTreeMap<String, String>,
    /// Empty for a pod on the host network, whose addresses are those of its node.
    pub ips: Vec<IpAddr>,
    pub(super) node_name: String,
    pub(super) node_ip: Option<IpAddr>,
    pub mesh: PodMesh,
    /// Whether the pod declines a sidecar.
    pub is_opted_out: bool,
    /// Whether the pod's own annotation asks for one.
    pub is_opted_in: bool,
    /// Describes the labels and annotations that were meant as an opt-in, but have no effect.
    pub(crate) ineffective_keys: Vec<String>,
    pub state: PodState,
    /// The containers' TCP ports. The name can be empty.
    pub port_names: Vec<(String, u16)>,
    /// The container ports that have a `hostPort`.
    pub host_ports: Vec<u16>,
    pub(super) served_ports: Vec<ServedPort>,
    /// The ports that the kubelet probes.
    pub(crate) probed_ports: Vec<u16>,
    pub not_captured: Vec<BypassedHostname>,
    /// Whether a container has the address of `spec.s3`.
    pub has_s3_clients: bool,
    /// Why the containers bypass `spec.s3`, if all do.
    pub(crate) s3_bypass_reason: Option<String>,
    pub policy_name: Option<String>,
    /// The generation of the policy when the pod was created.
    pub(crate) policy_generation: Option<i64>,
    pub created_at: Option<Timestamp>,
    pub policy: Option<Arc<SidecarPolicy>>,
    /// Whether `policy` is a proposal whose rules differ from those by which the sidecar counts denials.
    pub has_unapplied_rules: bool,
    /// `None` if the sidecar was not queried or did not respond.
    pub report: Option<MeshReport>,
    /// The sidecar's status, or why it is missing. `None` if the sidecar was not queried.
    pub status: Option<Result<SidecarReport, String>>,
    pub problems: Vec<SidecarProblem>,
}

impl Peer {
    /// Returns the name, qualified with the namespace unless that is `home`.
    pub fn display_name(&self, home: Option<&str>) -> String {
        match self.namespace.is_empty() || home == Some(&self.namespace) {
            true => self.name.clone(),
            false => format!("{}/{}", self.namespace, self.name),
        }
    }
}

impl SurveyedPod {
    pub fn new(pod: Pod) -> Self {
        let name = pod.name_any();
        let namespace = pod.namespace().unwrap_or_default();
        let workload = workload_name(&pod);
        let state = PodState::new(&pod);
        let ineffective_keys = opt_in::ineffective_keys(&pod.metadata);
        let annotations = pod.metadata.annotations.unwrap_or_default();
        let mesh = PodMesh::from_annotations(&annotations);
        let spec = pod.spec.unwrap_or_default();
        let status = pod.status.unwrap_or_default();
        let containers = || spec.init_containers.iter().flatten().chain(&spec.containers);
        let variable = |name: &str, is_sidecar: bool| {
            let owners = containers().filter(|container| (container.name == SIDECAR_CONTAINER) == is_sidecar);
            let mut variables = owners.flat_map(|container| container.env.iter().flatten());
            variables.find(|variable| variable.name == name)?.value.as_deref()
        };
        let served_ports = variable(SERVED_PORTS_ENV_VAR, true);
        let s3_bypass_reason = variable(BYPASSED_VARIABLE, true).map(sanitize);
        let account = spec.service_account_name.as_deref().unwrap_or("default");
        let ips = status.pod_ips.into_iter().flatten().filter(|_| spec.host_network != Some(true));
        let ports = containers().flat_map(|container| container.ports.iter().flatten());
        let ports =
            ports.filter(|port| Transport::from_protocol(port.protocol.as_deref()) == Some(Transport::Tcp));
        let ports = ports.filter_map(|port| Some((port, u16::try_from(port.container_port).ok()?)));
        Self {
            name,
            workload: Peer { name: workload, account: Some(format!("{namespace}/{account}")), namespace },
            labels: pod.metadata.labels.unwrap_or_default(),
            ips: ips.filter_map(|entry| entry.ip.parse().ok()).collect(),
            node_name: spec.node_name.clone().unwrap_or_default(),
            node_ip: status.host_ip.and_then(|ip| ip.parse().ok()),
            mesh,
            is_opted_out: annotations.get(annotations::INJECT).is_some_and(|value| value == "false"),
            is_opted_in: annotations.get(annotations::INJECT).is_some_and(|value| value == "true"),
            ineffective_keys,
            state,
            port_names: ports
                .clone()
                .map(|(port, number)| (port.name.clone().unwrap_or_default(), number))
                .collect(),
            host_ports: ports.filter_map(|(port, number)| port.host_port.and(Some(number))).collect(),
            served_ports: ServedPort::parse_list(served_ports.unwrap_or_default()),
            probed_ports: containers().flat_map(probed_ports).collect(),
            not_captured: BypassedHostname::from_annotations(&annotations),
            has_s3_clients: s3_bypass_reason.is_none() && variable(s3::ADDED_VARIABLE, false).is_some(),
            s3_bypass_reason,
            policy_name: annotations.get(annotations::INJECTED_POLICY).cloned(),
            policy_generation: annotations
                .get(annotations::INJECTED_GENERATION)
                .and_then(|text| text.parse().ok()),
            created_at: pod.metadata.creation_timestamp.map(|time| time.0),
            ..Self::default()
        }
    }

    pub fn namespace(&self) -> &str {
        &self.workload.namespace
    }

    /// Returns the ServiceAccount as `NAMESPACE/NAME`.
    pub(super) fn account(&self) -> &str {
        self.workload.account.as_deref().unwrap_or_default()
    }

    pub fn account_name(&self) -> &str {
        self.account().rsplit('/').next().unwrap_or_default()
    }

    /// Returns `true` if the sidecar can only sample the pod's plaintext connections.
    pub fn is_sampled(&self) -> bool {
        self.mesh.capture.is_some_and(|capture| capture != MeshCapture::Transparent)
    }

    /// Returns `None` if the pod's policy could not be read.
    pub fn mesh_spec(&self) -> Option<&MeshSpec> {
        self.policy.as_ref()?.spec.mesh.as_ref()
    }

    pub fn access(&self) -> Option<&MeshAccess> {
        Some(&self.mesh_spec()?.access)
    }

    pub fn is_strict(&self) -> bool {
        self.access().is_some_and(|access| access.mode() == MeshMode::Strict)
    }

    /// Returns the rules that name the pod's account in `to`.
    pub fn allow_rules(&self) -> impl Iterator<Item = &MeshAllowRule> {
        let rules = self.access().into_iter().flat_map(|access| &access.allow);
        rules.filter(|rule| names_account(&rule.to, (self.namespace(), self.account_name())))
    }

    pub(super) fn admitted_networks(&self) -> impl Iterator<Item = &IpNetwork> {
        self.allow_rules().flat_map(|rule| &rule.networks)
    }

    /// Returns `true` if the rules admit plaintext to `port` from at least one address.
    pub fn admits_plaintext(&self, port: u16) -> bool {
        let mut sources = self.admitted_networks().map(|network| Some(network.address())).chain([None]);
        self.access().is_some_and(|access| {
            sources
                .any(|source| access.decide(&MeshCall { source, ..self.call_to(port) }) != MeshDecision::Deny)
        })
    }

    /// Returns `true` if the pod certainly rejects an account's calls to `port`. An unmeshed caller has no account.
    pub fn rejects(&self, caller: Option<(&str, &str)>, port: u16) -> bool {
        let is_denied = |access: &MeshAccess| {
            access.decide(&MeshCall { caller, ..self.call_to(port) }) == MeshDecision::Deny
        };
        self.is_strict()
            && (caller.is_some() || self.mesh.capture.is_some_and(MeshCapture::redirects))
            && !(self.mesh.skip_ports.contains(&port) || self.admits_plaintext(port))
            && self.access().is_some_and(is_denied)
    }

    /// Returns an anonymous call to one of the pod's ports.
    pub(super) fn call_to(&self, port: u16) -> MeshCall<'_> {
        let callee = (self.namespace(), self.account_name());
        MeshCall { callee, port, port_names: &self.port_names, ..MeshCall::default() }
    }

    /// Returns `true` if `mesh.exclude` lists a Service, given as `NAMESPACE/NAME`.
    pub fn excludes(&self, service: &str) -> bool {
        let mut entries = self.mesh_spec().into_iter().flat_map(|mesh| &mesh.exclude);
        entries.any(|entry| entry == service || service.split_once('/') == Some((self.namespace(), entry)))
    }

    /// Returns the container port behind a Service's TCP port.
    pub fn target_port(&self, port: &ServicePortInfo) -> Option<u16> {
        let named = self.port_names.iter().find(|(name, _)| port.target_port_name.as_ref() == Some(name));
        port.target_port
            .or(named.map(|(_, number)| *number))
            .filter(|_| port.transport == Some(Transport::Tcp))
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
        (kind, _) => sanitize(&format!("{}/{}", kind.to_ascii_lowercase(), owner.name)),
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
