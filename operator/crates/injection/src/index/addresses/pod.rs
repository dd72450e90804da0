//! The fields of a meshed pod that its callers and rules need. They come from the spec, which cannot be edited.

use std::net::{IpAddr, SocketAddr};

use crds::{
    config::Transport,
    mesh::{MESH_ENV_VAR, MeshCapture},
    names::{REDIRECT_CONTAINER, SIDECAR_CONTAINER},
};
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, PodStatus};

#[derive(Debug, PartialEq, Eq)]
pub struct MeshedPod {
    pub uid: String,
    pub namespace: String,
    pub account: String,
    /// Empty until the kubelet reports the addresses, and again once it has released them.
    pub ips: Vec<IpAddr>,
    /// Whether the pod accepts tunnels on the application's ports.
    pub same_port: bool,
    pub skip_ports: Vec<u16>,
    /// The containers' TCP ports. The name can be empty.
    pub ports: Vec<(String, u16)>,
    /// The node's address and the pod's own for each TCP `hostPort`.
    pub host_ports: Vec<(SocketAddr, SocketAddr)>,
    pub is_terminating: bool,
    /// Creation time in Unix seconds.
    pub created_at: i64,
}

impl MeshedPod {
    /// Returns `None` for a pod that is not meshed, or has no address of its own.
    pub fn parse(pod: Pod) -> Option<Self> {
        let spec = pod.spec.filter(|spec| spec.host_network != Some(true))?;
        let container = |name: &str| spec.init_containers.iter().flatten().find(|found| found.name == name);
        let mut variables = container(SIDECAR_CONTAINER)?.env.iter().flatten();
        let variable = variables.rfind(|variable| variable.name == MESH_ENV_VAR)?;
        let capture: MeshCapture = variable.value.as_ref()?.parse().unwrap_or_default();
        let is_terminating = pod.metadata.deletion_timestamp.is_some();
        let status = pod.status.filter(|status| !(is_terminating && lacks_sandbox(status)));
        let status = status.unwrap_or_default();
        let ips: Vec<IpAddr> =
            status.pod_ips.iter().flatten().filter_map(|entry| entry.ip.parse().ok()).collect();
        let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
        Some(Self {
            uid: pod.metadata.uid?,
            namespace: pod.metadata.namespace?,
            host_ports: host_ports(&spec, &status, &ips),
            ips,
            same_port: capture == MeshCapture::Transparent,
            skip_ports: container(REDIRECT_CONTAINER).map(skipped_ports).unwrap_or_default(),
            ports: containers.flat_map(tcp_ports).collect(),
            account: spec.service_account_name.unwrap_or_else(|| "default".to_owned()),
            is_terminating,
            created_at: pod.metadata.creation_timestamp.map_or(0, |time| time.0.as_second()),
        })
    }
}

fn host_ports(spec: &PodSpec, status: &PodStatus, pod_ips: &[IpAddr]) -> Vec<(SocketAddr, SocketAddr)> {
    let node_ips = status.host_ips.iter().flatten().filter_map(|entry| entry.ip.parse::<IpAddr>().ok());
    let ports = spec.containers.iter().flat_map(|container| container.ports.iter().flatten());
    let ports = ports.filter(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"));
    let mut mappings = Vec::new();
    for port in ports {
        let (Some(Ok(host_port)), Ok(container_port)) =
            (port.host_port.map(u16::try_from), u16::try_from(port.container_port))
        else {
            continue;
        };
        let bound_ip = port.host_ip.as_deref().and_then(|text| text.parse::<IpAddr>().ok());
        for node_ip in node_ips.clone() {
            if bound_ip.is_none_or(|ip| ip.is_unspecified() || ip == node_ip)
                && let Some(pod_ip) = pod_ips.iter().find(|ip| ip.is_ipv4() == node_ip.is_ipv4())
            {
                mappings
                    .push((SocketAddr::new(node_ip, host_port), SocketAddr::new(*pod_ip, container_port)));
            }
        }
    }
    mappings
}

fn lacks_sandbox(status: &PodStatus) -> bool {
    let mut conditions = status.conditions.iter().flatten();
    conditions.any(|condition| condition.type_ == "PodReadyToStartContainers" && condition.status == "False")
}

fn tcp_ports(container: &Container) -> impl Iterator<Item = (String, u16)> {
    let ports = container.ports.iter().flatten();
    ports
        .filter(|port| Transport::from_protocol(port.protocol.as_deref()) == Some(Transport::Tcp))
        .filter_map(|port| {
            Some((port.name.clone().unwrap_or_default(), u16::try_from(port.container_port).ok()?))
        })
}

fn skipped_ports(redirect: &Container) -> Vec<u16> {
    let pairs = redirect.args.as_deref().unwrap_or_default().windows(2);
    pairs.filter(|pair| pair[0] == "--skip-port").filter_map(|pair| pair[1].parse().ok()).collect()
}
