//! Maps the address that the application called to a Service of the configuration.

use std::{
    collections::{HashMap, HashSet},
    net::SocketAddr,
    sync::Arc,
};

use crds::config::{Mesh, MeshPort, MeshProtocol};
use sidecar_net::captured;

/// An immutable index of the mesh's configuration.
#[derive(Default)]
pub(super) struct Directory {
    pub(super) config: Arc<Mesh>,
    /// The position of each Service in `config`, by `NAMESPACE/NAME`.
    services: HashMap<Arc<str>, usize>,
    /// Service ports by cluster IP, and by the loopback address of a captured name.
    destinations: HashMap<SocketAddr, (ServicePort, MeshProtocol)>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ServicePort {
    /// `NAMESPACE/NAME`.
    pub(super) service: Arc<str>,
    pub(super) port: u16,
    /// Whether the call avoids `internalTrafficPolicy: Local`, which applies only to the cluster IP.
    pub(super) uses_all_nodes: bool,
}

impl Directory {
    pub(super) fn new(config: Arc<Mesh>) -> Self {
        let mut directory = Self { config: Arc::clone(&config), ..Self::default() };
        for (index, service) in config.services.iter().enumerate() {
            let name: Arc<str> = service.qualified_name().into();
            for port in &service.ports {
                for ip in &service.cluster_ips {
                    directory.add_destination(SocketAddr::new(*ip, port.port), &name, port);
                }
            }
            directory.services.insert(name, index);
        }
        for captured in captured::pod_ports() {
            if let Some((service, port)) = captured.find_in_mesh(&config) {
                directory.add_destination(captured.listen_addr, &service.qualified_name().into(), port);
            }
        }
        directory
    }

    fn add_destination(&mut self, address: SocketAddr, service: &Arc<str>, port: &MeshPort) {
        let destination =
            ServicePort { service: Arc::clone(service), port: port.port, uses_all_nodes: false };
        self.destinations.insert(address, (destination, port.protocol));
    }

    pub(super) fn service_names(&self) -> HashSet<Arc<str>> {
        self.services.keys().cloned().collect()
    }

    /// Returns the settings of a Service's port. `service` is `NAMESPACE/NAME`.
    pub(super) fn port(&self, service: &str, port: u16) -> Option<&MeshPort> {
        self.config.services.get(*self.services.get(service)?)?.port(port)
    }

    pub(super) fn find_service(&self, address: SocketAddr) -> Option<&(ServicePort, MeshProtocol)> {
        self.destinations.get(&address)
    }
}
