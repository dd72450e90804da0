//! Resolves one Service that a sidecar has looked up, as its directory would list it.

use crds::{
    config::{MeshPort, MeshService, Transport, WeightedSource},
    policy::SidecarPolicySpec,
};

use super::{PolicyResolver, routes::RouteResolutionState};
use crate::index::{Index, ObjectKey, ServiceInfo, ServicePortInfo};

/// Resolves a Service with a cluster IP for the sidecars of `policy`. `is_member` is whether it belongs in
/// their directory.
pub fn resolve_looked_up_service(
    (key, service): (&ObjectKey, &ServiceInfo),
    policy: &ObjectKey,
    is_member: bool,
    index: &Index,
    domain: &str,
) -> MeshService {
    let spec = SidecarPolicySpec::default();
    let mut routes = RouteResolutionState::default();
    let resolve_port = |port: &ServicePortInfo| {
        // The owner's routes apply without an export, so their backends resolve with the owner's permissions.
        let uses_own_permissions =
            is_member || index.routes_in(&policy.namespace).any(|route| route.attaches_to(key, port));
        let namespace = if uses_own_permissions { &policy.namespace } else { &key.namespace };
        let mut resolver = PolicyResolver::new(namespace, &policy.name, &spec, index, domain);
        let mut resolved = resolver.resolve_mesh_port(key, service, port, &mut routes);
        if !is_member {
            mark_endpoints_optional(&mut resolved);
        }
        resolved
    };
    let tcp_ports = service.ports.iter().filter(|port| port.transport == Some(Transport::Tcp));
    MeshService {
        namespace: key.namespace.clone(),
        name: key.name.clone(),
        cluster_ips: service.cluster_ips.clone(),
        headless: false,
        ports: tcp_ports.map(resolve_port).collect(),
    }
}

/// Tells the sidecar that it may have no Role with which to read these endpoints from the API server.
fn mark_endpoints_optional(port: &mut MeshPort) {
    let sources = port.backends.iter_mut().chain(port.sites.iter_mut().flat_map(|site| &mut site.backends));
    sources.filter_map(WeightedSource::service_mut).for_each(|backend| backend.endpoints_optional = true);
}
