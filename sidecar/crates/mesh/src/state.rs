//! The part of the mesh that the control loop shares with the worker threads.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use crds::{
    config::{MeshAccess, MeshProtocol},
    diagnosis::{Code, SidecarProblem},
    mesh::{
        MeshCapture, MeshReport, ServedPort,
        lookup::{LookupAnswer, LookupKey},
    },
    names::{ADMIN_PORT, MESH_REDIRECT_PORT},
    settings::MeshMode,
};
use futures::future::OptionFuture;
use parking_lot::RwLock;
use sidecar_core::kubernetes::LookupStream;
use sidecar_net::{
    ConnectionFeeder, ListenerEndpoint,
    limits::LogThrottle,
    mesh::{AddressPeers, EdgeTable, LocalPod, Lookups, Subscription, TunnelClient, TunnelServer},
    pod_ip,
    tls::WorkloadIdentity,
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};

use super::{
    destinations::KernelDestinations,
    directory::Directory,
    handles::{ListenerHandles, ListenerRequest},
    server_first::ServerFirstPorts,
};

const MISSING_RULES: &str = "the mesh's kernel rules are missing, so connections may bypass the sidecar";
const MISSING_RULES_FIX: &str = "recreate the pod";

/// The mesh settings that are fixed for the life of the pod.
#[derive(Debug, Clone)]
pub struct MeshOptions {
    pub capture: MeshCapture,
    /// The address that accepts tunnels. Other sidecars are expected on the same port.
    pub tunnel_address: SocketAddr,
    pub admin_port: u16,
    pub pod_uid: Option<String>,
    pub served_ports: Vec<ServedPort>,
    pub port_names: Vec<(String, u16)>,
    /// The namespace and name of the pod's ServiceAccount, for the rules while there is no certificate.
    pub account: Option<(String, String)>,
    /// The generation of the policy, if that was Strict when the pod was admitted.
    pub strict_generation: Option<i64>,
}

/// The current directory, the tunnels and the traffic counters.
pub struct MeshState {
    pub(super) options: MeshOptions,
    pub client: Arc<TunnelClient>,
    pub(super) peers: Arc<AddressPeers>,
    pub(super) lookups: Arc<Lookups>,
    pub(super) lookup_stream: RwLock<Option<LookupStream>>,
    /// `None` unless the pod has the kernel rules of [`MeshCapture::Transparent`].
    pub(super) destinations: Option<Arc<KernelDestinations>>,
    own_record: Option<Subscription>,
    /// When startup began to wait for the operator's first answers.
    startup_wait_began: OnceLock<Instant>,
    pub(super) server: TunnelServer,
    pub(super) edges: Arc<EdgeTable>,
    pub(super) handles: ListenerHandles,
    pub(super) server_first: ServerFirstPorts,
    pub(super) written_listeners: RwLock<Vec<WrittenListener>>,
    /// Connections that are being set up or relayed. Those passed to a listener are not included.
    pub(super) connections: AtomicUsize,
    pub(super) log_throttle: LogThrottle,
    /// The rules in force, which can be newer than those in the directory.
    access: RwLock<MeshAccess>,
    /// `None` until the first configuration has been applied.
    directory: watch::Sender<Option<Arc<Directory>>>,
}

/// An HTTP or TCP listener of the configuration. It serves the tunnels to its port.
#[derive(Clone)]
pub struct WrittenListener {
    pub endpoint: ListenerEndpoint,
    pub feeder: ConnectionFeeder,
    pub is_http: bool,
    pub has_tls: bool,
    /// Whether it serves only a cache group's members, over mutual TLS of its own. The mesh's rules do not apply.
    pub is_cache_group: bool,
}

impl MeshOptions {
    /// Returns `true` if the operator keeps the mesh for as long as this pod exists, so that a configuration
    /// without one is out of date.
    pub(super) fn needs_mesh_config(&self) -> bool {
        self.capture == MeshCapture::Transparent
    }

    /// Returns `true` for the sidecar's own ports, to which no tunnel leads.
    pub(super) fn is_sidecar_port(&self, port: u16) -> bool {
        (ADMIN_PORT..=MESH_REDIRECT_PORT).contains(&port)
            || port == self.admin_port
            || port == self.tunnel_address.port()
    }
}

impl MeshState {
    pub(super) fn new(
        options: MeshOptions,
        identity: &WorkloadIdentity,
        lookups: Arc<Lookups>,
    ) -> (Arc<Self>, mpsc::Receiver<ListenerRequest>) {
        let edges = Arc::<EdgeTable>::default();
        let client = TunnelClient::new(
            identity.clone(),
            options.tunnel_address.port(),
            Arc::clone(&edges),
            Arc::clone(&lookups),
        );
        let client = Arc::new(client);
        let destinations = (options.capture == MeshCapture::Transparent)
            .then(|| KernelDestinations::new(Arc::clone(&lookups)));
        if let Some(Err(error)) = &destinations {
            tracing::error!(%error, "{MISSING_RULES}; {MISSING_RULES_FIX}");
        }
        let (handles, requests) = ListenerHandles::new();
        let pod = LocalPod { account: options.account.clone(), port_names: options.port_names.clone() };
        let state = Self {
            options,
            peers: AddressPeers::install(Arc::clone(&client)),
            client,
            own_record: pod_ip().map(|ip| lookups.subscribe(LookupKey::Address(ip))),
            lookups,
            lookup_stream: RwLock::default(),
            destinations: destinations.and_then(Result::ok),
            startup_wait_began: OnceLock::new(),
            server: TunnelServer::new(identity.clone(), pod, Arc::clone(&edges)),
            edges,
            handles,
            server_first: ServerFirstPorts::default(),
            written_listeners: RwLock::default(),
            connections: AtomicUsize::new(0),
            log_throttle: LogThrottle::default(),
            access: RwLock::default(),
            directory: watch::Sender::new(None),
        };
        (Arc::new(state), requests)
    }

    pub fn set_written_listeners(&self, listeners: Vec<WrittenListener>) {
        *self.written_listeners.write() = listeners;
    }

    /// Returns the recent traffic, for the admin server.
    pub fn report(&self) -> MeshReport {
        let (period, edges) = self.edges.recent();
        MeshReport {
            mode: self.access.read().mode(),
            capture: self.options.capture,
            account: self.server.account().map(|account| account.to_string()),
            seconds: period.as_secs_f64(),
            edges,
            health_checks: self.edges.health_checks(),
        }
    }

    /// Returns a problem for each part of the mesh that is degraded.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        let problem =
            |message: &str, fix: &str| SidecarProblem::new(Code::MeshDegraded, "the mesh", message, fix);
        let Some(directory) = self.directory.borrow().clone() else {
            return vec![problem(
                "waiting for a configuration that has the mesh",
                "check the policy's status",
            )];
        };
        let mut problems = Vec::from_iter(self.lookup_stream.read().as_ref().and_then(LookupStream::problem));
        if self.options.capture == MeshCapture::Transparent && self.destinations.is_none() {
            problems.push(problem(MISSING_RULES, MISSING_RULES_FIX));
        }
        if directory.config.access != *self.access.read() {
            let message = "only a part of the mesh's configuration is applied";
            problems.push(problem(message, "see the log for the cause"));
        }
        problems
    }

    /// Returns `true` if the pod's calls within the mesh fail for as long as it has no certificate.
    pub fn needs_identity(&self) -> bool {
        !self.access.read().allows_downgrade()
    }

    /// Returns the namespace and name of the pod's ServiceAccount, which are empty if they are unknown.
    fn account(&self) -> (String, String) {
        let certified = self.server.account().map(|account| (account.namespace, account.name));
        certified.or_else(|| self.options.account.clone()).unwrap_or_default()
    }

    pub(super) fn directory(&self) -> Arc<Directory> {
        self.directory.borrow().clone().unwrap_or_default()
    }

    pub(super) fn set_access(&self, access: MeshAccess) {
        if let Some(destinations) = &self.destinations {
            let (namespace, name) = self.account();
            let open = (access.mode() == MeshMode::Strict).then(|| access.open_ports(&namespace, &name));
            destinations.restrict_forwarded_ports(open.as_deref());
        }
        if *self.access.read() != access {
            self.server.set_rules(&access);
            self.client.configure(&access, self.directory().service_names());
            tracing::info!(mode = ?access.mode(), rules = access.allow.len(), "mesh access rules applied");
            *self.access.write() = access;
        }
    }

    pub(super) fn set_directory(&self, directory: Arc<Directory>) {
        self.client.configure(&self.access.read(), directory.service_names());
        self.directory.send_replace(Some(directory));
    }

    pub async fn wait_until_configured(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.directory.subscribe().wait_for(Option::is_some).await;
    }

    /// Waits briefly for the answers that the application's first connections depend on.
    pub async fn wait_for_first_answers(&self) {
        if let Some(destinations) = &self.destinations
            && self.lookups.is_enabled()
            && self.server.account().is_some()
        {
            destinations.wait_for_empty_services(*self.startup_wait_began.get_or_init(Instant::now)).await;
        }
    }

    /// Returns `true` if the kernel lets the sidecar connect to the application from a caller's address.
    pub fn keeps_caller_address(&self) -> bool {
        self.destinations.is_some()
    }

    /// Returns the protocol of a container port. Callers choose the Service, so the port is HTTP if any of the
    /// pod's Services says so, and opaque only if all of them do.
    pub(super) fn declared_protocol(&self, port: u16) -> MeshProtocol {
        let (namespace, _) = self.account();
        let directory = self.directory();
        let served = self.options.served_ports.iter().filter(|served| served.container_port == port);
        let protocols = served.map(|served| {
            let service = format!("{namespace}/{}", served.service);
            directory.port(&service, served.service_port).map_or(MeshProtocol::Detect, |port| port.protocol)
        });
        // The operator also knows the Services that are newer than the pod, or have no selector.
        let protocols =
            protocols.chain(self.own_record.as_ref().and_then(|own| match own.borrow().answer()? {
                LookupAnswer::Pod(pod) if self.options.pod_uid.as_ref() == Some(&pod.uid) => {
                    Some(pod.protocol(port))
                }
                _ => None,
            }));
        let precedence = |protocol: &MeshProtocol| match protocol {
            MeshProtocol::Opaque => 0,
            MeshProtocol::Detect => 1,
            MeshProtocol::Http => 2,
        };
        protocols.max_by_key(precedence).unwrap_or_default()
    }

    pub(super) async fn wait_until_declared_http(&self, port: u16) {
        let mut directory = self.directory.subscribe();
        let mut own_record = self.own_record.clone();
        while self.declared_protocol(port) != MeshProtocol::Http {
            tokio::select! {
                _ = directory.changed() => {}
                Some(Ok(())) = OptionFuture::from(own_record.as_mut().map(Subscription::changed)) => {}
            }
        }
    }

    pub(super) fn connection_count(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}
