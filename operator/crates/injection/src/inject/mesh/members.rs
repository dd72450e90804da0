//! Selects the Services of a mesh, and finds those that lead to a given pod.

use std::{iter, sync::Arc};

use crds::{
    config::Transport,
    mesh::{SERVED_PORTS_ENV_VAR, ServedPort},
    names::{ADMIN_PORT, MESH_REDIRECT_PORT},
    policy::MeshSpec,
};
use itertools::Itertools;

use crate::inject::{
    InjectRequest,
    pod::{PodView, named_tcp_port},
    services::{ServiceInfo, ServiceInfoSource, ServicePortInfo},
};

/// Maximum entries in [`SERVED_PORTS_ENV_VAR`], which keeps it below the kernel's limit for one variable.
const MAX_SERVED_PORTS: usize = 1024;

/// A Service that belongs to a mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshMember {
    pub namespace: String,
    pub name: String,
    pub service: Arc<ServiceInfo>,
}

/// Returns the Services of the mesh of a policy in `namespace`, including headless ones. Those of `namespace`
/// come first, and each namespace's are sorted by name.
pub fn select_services(
    mesh: &MeshSpec,
    namespace: &str,
    services: &dyn ServiceInfoSource,
) -> Vec<MeshMember> {
    let others = mesh.namespaces.iter().map(String::as_str);
    let others = others.filter(|other| *other != namespace && services.may_use(namespace, other));
    let mut members = Vec::new();
    for owner in iter::once(namespace).chain(others) {
        let is_excluded = |name: &str| {
            mesh.exclude
                .iter()
                .any(|entry| entry.split_once('/').unwrap_or((namespace, entry)) == (owner, name))
        };
        let listed = sorted_services(services, owner).into_iter();
        let selected = listed.filter(|(name, service)| can_be_meshed(service) && !is_excluded(name));
        members.extend(selected.map(|(name, service)| MeshMember {
            namespace: owner.to_owned(),
            name,
            service,
        }));
    }
    members
}

fn sorted_services(services: &dyn ServiceInfoSource, namespace: &str) -> Vec<(String, Arc<ServiceInfo>)> {
    services.list_in_namespace(namespace).into_iter().sorted_by(|(a, _), (b, _)| a.cmp(b)).collect()
}

/// Returns `true` if the Service belongs in the directories that cover its namespace.
pub fn can_be_meshed(service: &ServiceInfo) -> bool {
    // Another proxy may have endpoints that the sidecar cannot see, so it must get the calls if there are no others.
    let is_proxied = service.has_other_proxy && !service.headless;
    !service.selector.is_empty() && !is_proxied && has_tunneled_port(service)
}

/// Returns `true` if the Service may lead to a port that a tunnel can reach.
pub fn has_tunneled_port(service: &ServiceInfo) -> bool {
    // A tunnel never leads to the sidecar's own ports, such as that of the key-value store's Service.
    let can_be_tunneled = |port: &ServicePortInfo| {
        port.transport == Some(Transport::Tcp)
            && port.target_port.is_none_or(|target| !(ADMIN_PORT..=MESH_REDIRECT_PORT).contains(&target))
    };
    // A headless Service need not list any ports.
    let has_ports = service.ports.iter().any(can_be_tunneled) || service.headless && service.ports.is_empty();
    service.external_name.is_none() && has_ports
}

/// Returns the Service ports that lead to the pod. An injected pod keeps its entries, because a restore from a
/// backup creates pods before Services.
pub(in crate::inject) fn served_ports(request: &InjectRequest<'_>) -> Vec<ServedPort> {
    let pod = PodView::new(request.pod);
    let labels = pod.labels();
    let mut served =
        ServedPort::parse_list(pod.sidecar_env(SERVED_PORTS_ENV_VAR).map_or("", |(_, value)| value));
    let mut selecting = sorted_services(request.services, request.namespace);
    selecting.retain(|(_, service)| service.selects(&labels) && can_be_meshed(service));
    for (name, service) in selecting {
        for port in service.ports.iter().filter(|port| port.transport == Some(Transport::Tcp)) {
            let resolve_name = || {
                let target = port.target_port_name.as_deref()?;
                pod.user_containers().find_map(|(_, container)| named_tcp_port(container, target))
            };
            let Some(container_port) = port.target_port.or_else(resolve_name) else { continue };
            let entry = ServedPort { container_port, service: name.clone(), service_port: port.number };
            if !served.contains(&entry) && served.len() < MAX_SERVED_PORTS {
                served.push(entry);
            }
        }
    }
    served
}
