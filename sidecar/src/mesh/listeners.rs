//! Opens the mesh's listeners on first use, keeps them in step with the directory, and closes unused ones.
//! They have no socket and no health checks: readiness and outlier detection decide which pods get traffic.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use crds::{
    config::{HttpListener, MeshPort, Site, TcpListener},
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
    units,
};
use futures::{FutureExt, future::BoxFuture, future::join_all};
use sidecar_core::{
    balance::{BackendSet, Endpoint, HealthChecks, ListenerStatus, SiteInput},
    config::DEFAULT_ROUTE_NAME,
    discovery::Discovery,
};
use sidecar_http_balancer as http;
use sidecar_l4_proxy as l4;
use sidecar_net::{ListenSocket, Workers};
use tokio::{sync::watch, task::JoinSet, time::timeout};

use super::{
    MeshState,
    directory::{Directory, ServicePort},
    handles::{ListenerHandle, ListenerKey},
};

/// A listener without connections closes after one to two times this, which also ends its watch.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Covers the TLS handshake and the other sidecar's connection to its application.
const CONNECT_TIMEOUT: units::Duration = units::Duration::from_secs(5);
/// Replaces the timeouts that a direct connection does not have. TCP keepalive detects dead peers.
const NO_TIMEOUT: units::Duration = units::Duration::from_secs(365 * 24 * 3600);
/// Callers choose the ports of inbound listeners, so their number is limited.
const MAX_INBOUND_LISTENERS: usize = 256;

/// What the mesh's listeners share with those of the configuration.
pub(crate) struct ListenerDeps {
    pub(crate) services: http::SharedServices,
    pub(crate) http_metrics: Arc<http::HttpMetrics>,
    pub(crate) tcp_metrics: Arc<l4::Metrics>,
}

pub(super) struct OnDemandListeners {
    deps: ListenerDeps,
    state: Arc<MeshState>,
    open: HashMap<ListenerKey, OpenListener>,
    draining: JoinSet<()>,
    is_pod_terminating: bool,
}

struct OpenListener {
    listener: RunningListener,
    handle: Arc<ListenerHandle>,
    /// The directory entry that an outbound listener was built from.
    port: Option<MeshPort>,
}

enum RunningListener {
    Http(http::Listener, Arc<http::Filters>),
    Tcp(l4::TcpListener),
}

impl OnDemandListeners {
    pub(super) fn new(deps: ListenerDeps, state: Arc<MeshState>) -> Self {
        Self { deps, state, open: HashMap::new(), draining: JoinSet::new(), is_pod_terminating: false }
    }

    pub(super) fn get_or_open(
        &mut self,
        key: ListenerKey,
        discovery: &mut Discovery,
        workers: &Workers,
    ) -> Option<Arc<ListenerHandle>> {
        if let Some(open) = self.open.get(&key) {
            return Some(Arc::clone(&open.handle));
        }
        let name = key.to_string();
        let directory = self.state.directory();
        let port = find_port(&directory, &key);
        let socket = || ListenSocket::open_unbound(&name, workers);
        let start_http = |(config, resources): (HttpListener, http::ListenerResources)| {
            let filters = Arc::clone(&resources.filters);
            let listener =
                http::Listener::start(socket(), &config, resources, workers, &self.deps.http_metrics);
            RunningListener::Http(listener, filters)
        };
        let listener = match &key {
            ListenerKey::Http(target) => {
                start_http(self.outbound_http(&name, target, port?, None, discovery)?)
            }
            ListenerKey::Inbound(application) => start_http(self.inbound_http(&name, *application)?),
            ListenerKey::Tcp(target) => {
                let (config, parts) = outbound_tcp(&name, target, port?, discovery);
                RunningListener::Tcp(l4::TcpListener::start(
                    socket(),
                    &config,
                    parts,
                    workers,
                    &self.deps.tcp_metrics,
                ))
            }
        };
        let handle = match &listener {
            RunningListener::Http(http, _) => ListenerHandle::new(http.feeder(), http.synced()),
            RunningListener::Tcp(tcp) => ListenerHandle::new(tcp.feeder(), tcp.synced()),
        };
        self.state.handles.insert(key.clone(), Arc::clone(&handle));
        self.open.insert(key, OpenListener { listener, handle: Arc::clone(&handle), port: port.cloned() });
        if self.is_pod_terminating {
            self.ask_clients_to_disconnect();
        }
        Some(handle)
    }

    /// Disables keep-alive on the inbound listeners, including those that open later.
    pub(super) fn ask_clients_to_disconnect(&mut self) {
        self.is_pod_terminating = true;
        for (key, open) in &self.open {
            if let (ListenerKey::Inbound(_), RunningListener::Http(listener, _)) = (key, &open.listener) {
                listener.disable_keep_alive();
            }
        }
    }

    /// Updates the listeners whose directory entry has changed, and closes those that have none.
    pub(super) fn apply(&mut self, directory: &Directory, discovery: &mut Discovery) {
        let changed = self.open.iter().filter(|(key, open)| open.port.as_ref() != find_port(directory, key));
        for key in changed.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let Some(mut open) = self.open.remove(&key) else { continue };
            let Some(port) = find_port(directory, &key) else {
                self.close(&key, open.listener);
                continue;
            };
            let name = key.to_string();
            match (&key, &mut open.listener) {
                (ListenerKey::Http(target), RunningListener::Http(listener, filters)) => {
                    if let Some((config, resources)) =
                        self.outbound_http(&name, target, port, Some(filters), discovery)
                    {
                        *filters = Arc::clone(&resources.filters);
                        listener.update(&config, resources);
                    }
                }
                (ListenerKey::Tcp(target), RunningListener::Tcp(listener)) => {
                    let (config, parts) = outbound_tcp(&name, target, port, discovery);
                    listener.update(&config, parts);
                }
                _ => {}
            }
            self.open.insert(key, OpenListener { port: Some(port.clone()), ..open });
        }
    }

    pub(super) fn close_unused(&mut self) {
        let is_unused =
            |open: &OpenListener| !open.handle.take_was_used() && open.listener.connections() == 0;
        for (key, open) in self.open.extract_if(|_, open| is_unused(open)).collect::<Vec<_>>() {
            self.close(&key, open.listener);
        }
    }

    /// Closes a listener. Its TCP connections stay open, as they would with kube-proxy.
    fn close(&mut self, key: &ListenerKey, listener: RunningListener) {
        while self.draining.try_join_next().is_some() {}
        self.state.handles.remove(key);
        self.draining.spawn(listener.drain(NO_TIMEOUT.as_std()));
    }

    pub(super) async fn drain(self, limit: Duration) {
        let open = join_all(self.open.into_values().map(|open| open.listener.drain(limit)));
        let _ = tokio::join!(open, timeout(limit, self.draining.join_all()));
    }

    fn outbound_http(
        &self,
        name: &str,
        target: &ServicePort,
        port: &MeshPort,
        previous: Option<&http::Filters>,
        discovery: &mut Discovery,
    ) -> Option<(HttpListener, http::ListenerResources)> {
        let config =
            HttpListener { routes: port.routes.clone(), ..http_config(name, port.port, port.http_sites()) };
        let unsent = self.state.edges.get(EdgeKey {
            direction: Direction::Outbound,
            peer: String::new(),
            service: target.service.to_string(),
            port: target.port,
            protocol: EdgeProtocol::Http,
            transport: EdgeTransport::NoBackend,
        });
        let filters = Arc::new(self.filters(&config, previous)?.with_unsent_mesh_edge(unsent));
        let sites = config.sites.iter().map(|site| SiteInput {
            name: site.name.clone(),
            backends: discovery.subscribe_for_mesh(&target.service, &site.backends),
            tls: None,
            protocol: site.settings.protocol,
        });
        let resources = http::ListenerResources { filters, sites: sites.collect(), ..Default::default() };
        Some((config, resources))
    }

    fn inbound_http(
        &self,
        name: &str,
        application: SocketAddr,
    ) -> Option<(HttpListener, http::ListenerResources)> {
        if self.open.keys().filter(|key| matches!(key, ListenerKey::Inbound(_))).count()
            >= MAX_INBOUND_LISTENERS
        {
            if self.state.log_throttle.should_log() {
                tracing::warn!(%application, "rejecting a tunnel: HTTP is already served on {MAX_INBOUND_LISTENERS} ports");
            }
            return None;
        }
        let site = Site::new("application", Vec::new());
        let set =
            BackendSet { endpoints: vec![Endpoint::new(application)], synced: true, ..BackendSet::default() };
        let backends = watch::Sender::new(Arc::new(set)).subscribe();
        let sites = vec![SiteInput { name: site.name.clone(), backends, tls: None, protocol: None }];
        let config = http_config(name, application.port(), vec![site]);
        let filters = Arc::new(self.filters(&config, None)?);
        Some((config, http::ListenerResources { filters, sites, ..Default::default() }))
    }

    fn filters(&self, config: &HttpListener, previous: Option<&http::Filters>) -> Option<http::Filters> {
        let report = |problems: Vec<_>| {
            problems.iter().for_each(|problem| tracing::error!(listener = config.name, "{problem}"));
        };
        http::Filters::new(config, &self.deps.services, previous).map_err(report).ok()
    }
}

impl RunningListener {
    fn connections(&self) -> usize {
        match self {
            Self::Http(listener, _) => listener.connections(),
            Self::Tcp(listener) => listener.connections(),
        }
    }

    fn drain(self, timeout: Duration) -> BoxFuture<'static, ()> {
        match self {
            Self::Http(listener, _) => listener.drain(timeout).boxed(),
            Self::Tcp(listener) => listener.drain(timeout).boxed(),
        }
    }
}

fn find_port<'a>(directory: &'a Directory, key: &ListenerKey) -> Option<&'a MeshPort> {
    match key {
        ListenerKey::Http(target) | ListenerKey::Tcp(target) => directory.port(&target.service, target.port),
        ListenerKey::Inbound(_) => None,
    }
}

fn http_config(name: &str, port: u16, sites: Vec<Site>) -> HttpListener {
    let mut config = HttpListener::new(name, port, sites);
    config.settings.health.enabled = false;
    config.settings.timeouts.connect = CONNECT_TIMEOUT;
    config.settings.timeouts.first_byte = NO_TIMEOUT;
    config.settings.timeouts.idle = NO_TIMEOUT;
    config
}

fn outbound_tcp(
    name: &str,
    target: &ServicePort,
    port: &MeshPort,
    discovery: &mut Discovery,
) -> (TcpListener, l4::TcpListenerParts) {
    let mut config = TcpListener::new(name, port.port, port.backends.clone());
    config.health.enabled = false;
    config.settings.timeouts.connect = CONNECT_TIMEOUT;
    config.settings.timeouts.idle = NO_TIMEOUT;
    let backends = discovery.subscribe_for_mesh(&target.service, &port.backends);
    let parts = l4::TcpListenerParts {
        tls: None,
        access_log: None,
        sites: vec![SiteInput { name: DEFAULT_ROUTE_NAME.to_owned(), backends, tls: None, protocol: None }],
        route_backends: Vec::new(),
        health_check_tls: None,
        health_checks: HealthChecks::default(),
    };
    (config, parts)
}
