//! The part of the mesh that the control loop shares with the worker threads.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use crds::{
    config::{MeshAccess, MeshProtocol},
    mesh::{MeshCapture, MeshReport, ServedPort},
    names::{ADMIN_PORT, MESH_REDIRECT_PORT},
    settings::MeshMode,
};
use parking_lot::RwLock;
use sidecar_net::{
    ConnectionFeeder, ListenerEndpoint,
    limits::LogThrottle,
    mesh::{EdgeTable, TunnelClient, TunnelServer},
    tls::WorkloadIdentity,
};
use tokio::sync::{mpsc, watch};

use super::{
    directory::Directory,
    handles::{ListenerHandles, ListenerRequest},
};

/// The mesh settings that are fixed for the life of the pod.
#[derive(Debug, Clone)]
pub struct MeshOptions {
    pub capture: MeshCapture,
    /// The address that accepts tunnels. Other sidecars are expected on the same port.
    pub tunnel_address: SocketAddr,
    pub admin_port: u16,
    pub pod_uid: Option<String>,
    pub served_ports: Vec<ServedPort>,
}

/// The current directory, the tunnels and the traffic counters.
pub struct MeshState {
    pub(super) options: MeshOptions,
    pub(super) client: Arc<TunnelClient>,
    pub(super) server: TunnelServer,
    pub(super) edges: Arc<EdgeTable>,
    pub(super) handles: ListenerHandles,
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
}

impl MeshOptions {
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
    ) -> (Arc<Self>, mpsc::Receiver<ListenerRequest>) {
        let edges = Arc::<EdgeTable>::default();
        let client = TunnelClient::new(identity.clone(), options.tunnel_address.port(), Arc::clone(&edges));
        let (handles, requests) = ListenerHandles::new();
        let state = Self {
            options,
            client: Arc::new(client),
            server: TunnelServer::new(identity.clone(), Arc::clone(&edges)),
            edges,
            handles,
            written_listeners: RwLock::default(),
            connections: AtomicUsize::new(0),
            log_throttle: LogThrottle::default(),
            access: RwLock::default(),
            directory: watch::Sender::new(None),
        };
        (Arc::new(state), requests)
    }

    pub fn tunnel_client(&self) -> &Arc<TunnelClient> {
        &self.client
    }

    pub fn set_written_listeners(&self, listeners: Vec<WrittenListener>) {
        *self.written_listeners.write() = listeners;
    }

    /// Returns the recent traffic, for the admin server.
    pub fn report(&self) -> MeshReport {
        let (period, edges) = self.edges.recent();
        MeshReport {
            mode: self.access.read().mode,
            capture: self.options.capture,
            account: self.server.account().map(|account| account.to_string()),
            seconds: period.as_secs_f64(),
            edges,
            health_checks: self.edges.health_checks(),
        }
    }

    /// Returns a message for each part of the mesh that is degraded.
    pub fn problems(&self) -> Vec<String> {
        match &*self.directory.borrow() {
            Some(directory) => {
                let mut problems = directory.problems();
                if directory.config.access != *self.access.read() {
                    problems.push(
                        "only the mesh's mode and access rules are up to date; see the log for the cause"
                            .to_owned(),
                    );
                }
                problems
            }
            None => {
                vec!["waiting for a configuration that has the mesh; check the policy's status".to_owned()]
            }
        }
    }

    /// Returns `true` if the pod rejects plaintext calls or sends none.
    pub fn is_strict(&self) -> bool {
        self.options.capture == MeshCapture::Filtered || self.access.read().mode == MeshMode::Strict
    }

    pub(super) fn directory(&self) -> Arc<Directory> {
        self.directory.borrow().clone().unwrap_or_default()
    }

    pub(super) fn set_access(&self, access: MeshAccess) {
        if *self.access.read() != access {
            self.server.set_rules(&access);
            self.client.configure(access.mode, self.directory().service_names());
            tracing::info!(mode = ?access.mode, rules = access.allow.len(), "mesh access rules applied");
            *self.access.write() = access;
        }
    }

    pub(super) fn set_directory(&self, directory: Arc<Directory>) {
        self.client.configure(self.access.read().mode, directory.service_names());
        self.directory.send_replace(Some(directory));
    }

    pub async fn wait_until_configured(&self) {
        // This cannot fail, because `self` holds the sender.
        let _ = self.directory.subscribe().wait_for(Option::is_some).await;
    }

    /// Returns the protocol of a container port. Callers choose the Service, so the port is HTTP if any of the
    /// pod's Services says so, and opaque only if all of them do.
    pub(super) fn declared_protocol(&self, port: u16) -> MeshProtocol {
        let Some(account) = self.server.account() else { return MeshProtocol::Detect };
        let directory = self.directory();
        let served = self.options.served_ports.iter().filter(|served| served.container_port == port);
        let protocols = served.map(|served| {
            let service = format!("{}/{}", account.namespace, served.service);
            directory.port(&service, served.service_port).map_or(MeshProtocol::Detect, |port| port.protocol)
        });
        let precedence = |protocol: &MeshProtocol| match protocol {
            MeshProtocol::Opaque => 0,
            MeshProtocol::Detect => 1,
            MeshProtocol::Http => 2,
        };
        protocols.max_by_key(precedence).unwrap_or_default()
    }

    pub(super) async fn wait_until_declared_http(&self, port: u16) {
        let mut directory = self.directory.subscribe();
        while self.declared_protocol(port) != MeshProtocol::Http && directory.changed().await.is_ok() {}
    }

    pub(super) fn connection_count(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}
