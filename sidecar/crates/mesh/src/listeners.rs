//! Describes the listeners that the mesh needs, for the runtime to run. They have no socket and no health
//! checks: readiness and outlier detection decide which pods get traffic.

use std::sync::Arc;

use crds::{
    config::{HttpListener, MeshPort, Site, TcpListener, WeightedSource},
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport, lookup::LookupAnswer},
    units::Duration,
};
use sidecar_core::{
    balance::{BackendSet, Endpoint},
    config::ValidatedListener,
    discovery::{BackendSetReceiver, Discovery},
};
use sidecar_net::{
    Keepalive,
    mesh::{EdgeCounters, Subscription},
};
use tokio::sync::watch;

use super::{MeshState, directory::ServicePort, handles::ListenerKey};

/// Covers the TLS handshake and the other sidecar's connection to its application.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces the timeouts that a direct connection does not have. TCP keepalive detects dead peers.
pub const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// A listener of the mesh, as the directory or the operator currently defines it.
pub struct ListenerSpec {
    key: ListenerKey,
    /// Keeps a Service that is not in the directory up to date.
    _subscription: Option<Subscription>,
    pub config: ValidatedListener,
    /// Counts the requests that an outbound HTTP listener sends to no backend.
    pub unsent_edge: Option<Arc<EdgeCounters>>,
}

impl ListenerSpec {
    pub(super) fn new(key: &ListenerKey, state: &MeshState) -> Option<Self> {
        let name = key.to_string();
        let mut unsent_edge = None;
        let mut subscription = None;
        let config = match key {
            ListenerKey::Http(target) => {
                let port = find_port(state, target, &mut subscription)?;
                unsent_edge = Some(state.edges.get(EdgeKey {
                    direction: Direction::Outbound,
                    peer: String::new(),
                    service: target.service.to_string(),
                    port: target.port,
                    protocol: EdgeProtocol::Http,
                    transport: EdgeTransport::NoBackend,
                }));
                let mut listener = HttpListener::new(name, port.port, port.http_sites());
                listener.settings.hedging.clone_from(&state.directory().config.hedging);
                with_http_defaults(HttpListener { routes: port.routes.clone(), ..listener })
            }
            ListenerKey::Tcp(target) => {
                let port = find_port(state, target, &mut subscription)?;
                with_tcp_defaults(TcpListener::new(name, port.port, port.backends.clone()))
            }
            ListenerKey::Inbound(application) => {
                let sites = vec![Site::new("application", Vec::new())];
                with_http_defaults(HttpListener::new(name, application.port(), sites))
            }
        };
        Some(Self { key: key.clone(), _subscription: subscription, config, unsent_edge })
    }

    /// Returns the backends of one of the listener's sites. The application is reached without a tunnel.
    pub fn subscribe(&self, discovery: &mut Discovery, sources: &[WeightedSource]) -> BackendSetReceiver {
        match &self.key {
            ListenerKey::Http(target) | ListenerKey::Tcp(target) => {
                discovery.subscribe_for_mesh(&target.service, sources)
            }
            ListenerKey::Inbound(application) => {
                let endpoints = vec![Endpoint::new(*application)];
                let set = BackendSet { endpoints, synced: true, ..BackendSet::default() };
                watch::Sender::new(Arc::new(set)).subscribe()
            }
        }
    }
}

fn find_port(
    state: &MeshState,
    target: &ServicePort,
    subscription: &mut Option<Subscription>,
) -> Option<MeshPort> {
    let mut port = match state.directory().port(&target.service, target.port) {
        Some(port) => port.clone(),
        None => match subscription
            .insert(state.lookups.subscribe_to_service(&target.service)?)
            .borrow()
            .answer()?
        {
            LookupAnswer::Service(record) => record.service.port(target.port)?.clone(),
            _ => return None,
        },
    };
    if target.uses_all_nodes {
        let sources =
            port.backends.iter_mut().chain(port.sites.iter_mut().flat_map(|site| &mut site.backends));
        sources.filter_map(WeightedSource::service_mut).for_each(|backend| backend.node_local = false);
    }
    Some(port)
}

fn with_http_defaults(mut config: HttpListener) -> ValidatedListener {
    config.settings.health.enabled = false;
    config.settings.timeouts.connect = CONNECT_TIMEOUT;
    config.settings.timeouts.first_byte = NO_TIMEOUT;
    config.settings.timeouts.idle = NO_TIMEOUT;
    ValidatedListener::Http(Arc::new(config))
}

fn with_tcp_defaults(mut config: TcpListener) -> ValidatedListener {
    config.health.enabled = false;
    config.settings.timeouts.connect = CONNECT_TIMEOUT;
    config.settings.timeouts.idle = NO_TIMEOUT;
    let keep_alive = &mut config.settings.keep_alive;
    keep_alive.after = Duration::from_secs(Keepalive::MESH.idle.as_secs());
    keep_alive.interval = Duration::from_secs(Keepalive::MESH.interval.as_secs());
    keep_alive.probes = Keepalive::MESH.probes.try_into().unwrap_or(keep_alive.probes);
    ValidatedListener::Tcp(Arc::new(config))
}
