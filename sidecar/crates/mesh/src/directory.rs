//! Maps the address that the application called to a Service or a pod of the mesh.

use std::{
    collections::{HashMap, HashSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use crds::{
    config::{Mesh, MeshPort, MeshProtocol},
    mesh::MeshCapture,
};
use parking_lot::Mutex;
use sidecar_core::discovery::{Discovery, HeadlessPods};
use sidecar_net::{
    captured,
    mesh::{TunnelClient, TunnelPeer, TunnelTarget},
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// How long after a watch has started connections wait for its first list.
const HEADLESS_LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// The cache of tunnel states for pods of headless Services is emptied at this size.
const MAX_CACHED_PEERS: usize = 4096;

/// An immutable index of the mesh's configuration.
#[derive(Default)]
pub(super) struct Directory {
    pub(super) config: Arc<Mesh>,
    /// The position of each Service in `config`, by `NAMESPACE/NAME`.
    services: HashMap<Arc<str>, usize>,
    /// Service ports by cluster IP, and by the loopback address of a captured name.
    destinations: HashMap<SocketAddr, (ServicePort, MeshProtocol)>,
    /// One watch for each namespace that has a headless Service.
    headless: HashMap<String, HeadlessWatch>,
    peers: Arc<Mutex<HashMap<SocketAddr, Arc<TunnelPeer>>>>,
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ServicePort {
    /// `NAMESPACE/NAME`.
    pub(super) service: Arc<str>,
    pub(super) port: u16,
}

#[derive(Clone)]
struct HeadlessWatch {
    pods: watch::Receiver<Option<HeadlessPods>>,
    list_deadline: Instant,
}

impl Directory {
    /// Indexes `config`, reusing the watches of `previous`.
    pub(super) fn new(
        config: Arc<Mesh>,
        capture: MeshCapture,
        discovery: &Discovery,
        previous: &Self,
    ) -> Self {
        let mut directory =
            Self { config: Arc::clone(&config), peers: Arc::clone(&previous.peers), ..Self::default() };
        for (index, service) in config.services.iter().enumerate() {
            let name: Arc<str> = service.qualified_name().into();
            for port in &service.ports {
                for ip in &service.cluster_ips {
                    directory.add_destination(SocketAddr::new(*ip, port.port), &name, port);
                }
            }
            directory.services.insert(name, index);
            if service.headless && capture.redirects() {
                directory.headless.entry(service.namespace.clone()).or_insert_with(|| {
                    previous.headless.get(&service.namespace).cloned().unwrap_or_else(|| HeadlessWatch {
                        pods: discovery.watch_headless_pods(&service.namespace),
                        list_deadline: Instant::now() + HEADLESS_LIST_TIMEOUT,
                    })
                });
            }
        }
        for captured in captured::pod_ports() {
            if let Some((service, port)) = captured.find_in_mesh(&config) {
                directory.add_destination(captured.listen_addr, &service.qualified_name().into(), port);
            }
        }
        directory
    }

    fn add_destination(&mut self, address: SocketAddr, service: &Arc<str>, port: &MeshPort) {
        let destination = ServicePort { service: Arc::clone(service), port: port.port };
        self.destinations.insert(address, (destination, port.protocol));
    }

    pub(super) fn service_names(&self) -> HashSet<Arc<str>> {
        self.services.keys().cloned().collect()
    }

    /// Returns the settings of a Service's port. `service` is `NAMESPACE/NAME`.
    pub(super) fn port(&self, service: &str, port: u16) -> Option<&MeshPort> {
        let service = self.config.services.get(*self.services.get(service)?)?;
        service.ports.iter().find(|candidate| candidate.port == port)
    }

    pub(super) fn find_service(&self, address: SocketAddr) -> Option<&(ServicePort, MeshProtocol)> {
        self.destinations.get(&address)
    }

    /// Returns the pod of a headless Service that has this address, and the protocol of the port. Clients of a
    /// headless Service can reach any port, even one that the Service does not list.
    pub(super) async fn find_pod(
        &self,
        address: SocketAddr,
        client: &Arc<TunnelClient>,
    ) -> Option<(Arc<TunnelPeer>, MeshProtocol)> {
        for watch in self.headless.values() {
            let mut pods = watch.pods.clone();
            let Ok(Ok(pods)) = timeout_at(watch.list_deadline, pods.wait_for(Option::is_some)).await else {
                continue;
            };
            let entries = pods.iter().filter_map(|pods| pods.get(&address.ip())).flatten();
            let entries = entries.filter(|pod| self.services.contains_key(&pod.service)).map(|pod| {
                (
                    pod,
                    pod.ports.iter().find(|(port, _)| *port == address.port()).map(|(_, protocol)| *protocol),
                )
            });
            if let Some((pod, protocol)) = entries.min_by_key(|(_, protocol)| protocol.is_none()) {
                let service = Arc::clone(&pod.service);
                let target =
                    TunnelTarget { service, address, pod_uid: pod.uid.clone(), is_cluster_ip: false };
                return Some((self.peer(target, client), protocol.unwrap_or_default()));
            }
        }
        None
    }

    /// Returns the tunnel state for a pod. It is cached so that a blocked tunnel port delays only one call.
    fn peer(&self, target: TunnelTarget, client: &Arc<TunnelClient>) -> Arc<TunnelPeer> {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get(&target.address).filter(|peer| *peer.target() == target) {
            return Arc::clone(peer);
        }
        if peers.len() >= MAX_CACHED_PEERS {
            peers.clear();
        }
        let peer = TunnelPeer::new(Arc::clone(client), target);
        peers.insert(peer.target().address, Arc::clone(&peer));
        peer
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let is_overdue =
            |watch: &HeadlessWatch| watch.pods.borrow().is_none() && Instant::now() > watch.list_deadline;
        let overdue = self.headless.iter().filter(|(_, watch)| is_overdue(watch));
        let describe = |namespace| {
            format!(
                "calls to the pods of headless Services in {namespace} bypass the mesh, because their \
                 EndpointSlices cannot be read: check the pod's egress to the API server and its RoleBinding"
            )
        };
        overdue.map(|(namespace, _)| describe(namespace)).collect()
    }
}
