//! Builds the mesh's directory of Services, in time linear in the number of Services and routes.

use std::collections::{BTreeMap, HashMap};

use crds::{
    config::{BackendSource, Mesh, MeshPort, MeshProtocol, MeshService, Site, Transport, WeightedSource},
    names,
};

use super::{
    CapturedEndpoint, PolicyResolver, ResolveError,
    routes::{RouteResolutionState, RouteResolver, RouteTarget},
};
use crate::{
    index::{EffectiveMesh, MeshBlock, ObjectKey, ServiceInfo, ServicePortInfo},
    inject::{
        captured::names::service_fqdn,
        mesh::{MeshMember, select_services},
        services::TargetPorts,
    },
};

/// The `unresolved_object` of a problem in the `mesh` block.
pub const MESH_OBJECT: &str = "mesh";

/// Name of the site that holds a port's own backends.
const MAIN_SITE: &str = "main";

impl PolicyResolver<'_> {
    /// Builds the directory. Listeners must be resolved first, because they take precedence for routes.
    pub(super) fn resolve_mesh(&mut self, mesh: &EffectiveMesh, routes: &mut RouteResolutionState) -> Mesh {
        // Grant access even to a namespace without Services, so that it is in place before the first one.
        let mut endpoint_ports = HashMap::new();
        for namespace in mesh.spec.namespaces.iter().map(String::as_str).chain([self.namespace]) {
            match self.check_exported(&ObjectKey::new(namespace, "")) {
                Ok(()) => {
                    self.endpoint_slice_namespaces.insert(namespace.to_owned());
                    endpoint_ports
                        .insert(namespace.to_owned(), self.index.endpoint_ports_by_service(namespace));
                }
                Err(error) => {
                    // A block that is no longer in a policy cannot be fixed.
                    if mesh
                        .active_blocks()
                        .flat_map(|block| &block.spec.namespaces)
                        .any(|name| name == namespace)
                    {
                        self.record_mesh_problem(error.reason, "namespaces", &error.message);
                    }
                }
            }
        }
        mesh.active_blocks().for_each(|block| self.check_excluded_services(block, mesh));
        let members = select_services(&mesh.spec, self.namespace, self.index);
        // A listener reports the status of its Service's routes. The directory still needs those routes, for
        // the pods that are older than the listener.
        let mut unreported_routes = RouteResolutionState::default();
        let to_entry = |MeshMember { namespace, name, service }| {
            let key = ObjectKey::new(namespace, name);
            let tcp_ports = service.ports.iter().filter(|port| port.transport == Some(Transport::Tcp));
            let resolve_port = |port: &ServicePortInfo| {
                let hostname = service_fqdn(&key.name, &key.namespace, self.domain);
                let endpoint = CapturedEndpoint { hostname, port: port.number, transport: Transport::Tcp };
                let has_listener = self.captured_endpoints.contains(&endpoint);
                let routes = if has_listener { &mut unreported_routes } else { &mut *routes };
                self.resolve_mesh_port(&key, &service, port, routes)
            };
            let mut ports: Vec<MeshPort> = tcp_ports.map(resolve_port).collect();
            if service.headless {
                let known = endpoint_ports.get_mut(&key.namespace).and_then(|all| all.remove(&key.name));
                ports = with_target_ports(ports, &service, known.unwrap_or_default());
            }
            MeshService {
                namespace: key.namespace,
                name: key.name,
                cluster_ips: service.cluster_ips.clone(),
                headless: service.headless,
                ports,
            }
        };
        Mesh {
            access: mesh.spec.access.clone(),
            hedging: mesh.spec.hedging.clone(),
            services: members.into_iter().map(to_entry).collect(),
        }
    }

    pub(super) fn resolve_mesh_port(
        &mut self,
        key: &ObjectKey,
        service: &ServiceInfo,
        port: &ServicePortInfo,
        routes: &mut RouteResolutionState,
    ) -> MeshPort {
        let mut entry = protocol_only_port(port.number, port.mesh_protocol);
        if !service.headless {
            let mut backend = self.service_backend(key, service, port);
            backend.session_affinity_timeout = service.affinity_timeout;
            entry.backends.push(BackendSource::Service(backend).into());
        }
        if entry.protocol == MeshProtocol::Opaque {
            RouteResolver::new(self, routes).reject_opaque_port_routes(key, port.number);
            return entry;
        }
        let mut sites = vec![Site::new(MAIN_SITE, entry.backends.clone())];
        let mut target = RouteTarget {
            name: &format!("{key}:{}", port.number),
            first_site: None,
            has_inline_routes: false,
            sites: &mut sites,
            routes: &mut entry.routes,
        };
        if RouteResolver::new(self, routes).add_attached_routes(key, port.number, &mut target) {
            let backends = sites.iter_mut().flat_map(|site| &mut site.backends);
            for backend in backends.filter_map(WeightedSource::service_mut) {
                let service = self.index.services.get(&ObjectKey::new(&backend.namespace, &backend.name));
                backend.session_affinity_timeout = service.and_then(|service| service.affinity_timeout);
            }
            entry.sites = sites;
            entry.protocol = MeshProtocol::Http;
        }
        entry
    }

    fn check_excluded_services(&mut self, block: &MeshBlock, mesh: &EffectiveMesh) {
        // The names in a cluster policy need not exist in every namespace.
        let is_cluster_scoped = names::strip_cluster_prefix(&block.policy).is_some();
        for entry in &block.spec.exclude {
            let key = match entry.split_once('/') {
                Some((namespace, name)) => ObjectKey::new(namespace, name),
                None if is_cluster_scoped => continue,
                None => ObjectKey::new(self.namespace, entry),
            };
            let message = if key.namespace != self.namespace && !mesh.spec.namespaces.contains(&key.namespace)
            {
                if is_cluster_scoped {
                    continue;
                }
                format!("Service {key} is not in a namespace of the mesh: correct or remove the entry")
            } else if self.check_exported(&key).is_ok() && self.index.services.get(&key).is_none() {
                format!("Service {key} does not exist: correct or remove the entry")
            } else {
                continue;
            };
            self.record_mesh_problem("ServiceNotFound", "exclude", &message);
        }
    }

    fn record_mesh_problem(&mut self, reason: &'static str, field: &str, message: &str) {
        let message = format!("mesh.{field}: {message}");
        self.record_problem(ResolveError { reason, unresolved_object: MESH_OBJECT.to_owned(), message });
    }
}

fn protocol_only_port(port: u16, protocol: MeshProtocol) -> MeshPort {
    MeshPort { port, protocol, backends: Vec::new(), sites: Vec::new(), routes: Vec::new() }
}

/// Adds the target ports of a headless Service, because its clients connect to those. If a number is both a
/// Service port and a target port, the target port's protocol wins.
fn with_target_ports(
    ports: Vec<MeshPort>,
    service: &ServiceInfo,
    endpoint_ports: Vec<(String, u16)>,
) -> Vec<MeshPort> {
    let mut protocols: BTreeMap<u16, MeshProtocol> =
        ports.into_iter().map(|port| (port.port, port.protocol)).collect();
    let targets = TargetPorts::with_endpoint_ports(service, endpoint_ports);
    for port in service.ports.iter().filter(|port| port.transport == Some(Transport::Tcp)) {
        protocols
            .extend(targets.target_ports_for(port).into_iter().map(|target| (target, port.mesh_protocol)));
    }
    protocols.into_iter().map(|(port, protocol)| protocol_only_port(port, protocol)).collect()
}
