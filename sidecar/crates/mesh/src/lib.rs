//! The mesh: balances and encrypts the calls between pods, without a configured listener for each.
//!
//! [`outbound`] takes the application's connections and [`inbound`] takes the tunnels of other sidecars. Both
//! relay a connection themselves or pass it to an ordinary listener, which the runtime opens on first use.

mod access;
mod bypass;
mod destinations;
mod directory;
mod handles;
mod inbound;
mod listeners;
mod metrics;
mod outbound;
mod probes;
mod saved_lookups;
mod server_first;
mod socket_balancing;
mod state;
mod worker;

use std::{
    io, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crds::{config, names::MESH_REDIRECT_PORT, units::HttpUrl};
use futures::future::join_all;
use prometheus_client::registry::Registry;
use sidecar_base::{housekeeping::HousekeepingTimer, ticks::aligned_interval};
use sidecar_core::{config::source::ConfigUpdate, kubernetes::LookupStream, state::StateDir};
use sidecar_net::{
    BindError, ConnectionFeeder, FeederSocket, Keepalive, ListenSocket, Workers, memory,
    mesh::{EdgeTable, Lookups},
    tls::WorkloadIdentity,
};
use tokio::sync::{Mutex, mpsc};
use tokio_util::task::AbortOnDropHandle;

use self::{access::AccessUpdater, directory::Directory};
pub use self::{
    handles::{ListenerHandle, ListenerHandles, ListenerKey, ListenerRequest},
    listeners::{ListenerSpec, NO_TIMEOUT},
    metrics::DESCRIPTORS,
    probes::{AppProbe, AppProbes},
    socket_balancing::is_replaced_in_connect,
    state::{MeshOptions, MeshState, WrittenListener},
};

/// The runtime's handle to the mesh. Dropping it closes all of the mesh's connections.
pub struct Mesh {
    pub state: Arc<MeshState>,
    identity: WorkloadIdentity,
    tunnel_socket: ListenSocket,
    outbound_queue: ListenSocket,
    redirect_sockets: Vec<FeederSocket>,
    /// In a lock only so that the control loop can wait for requests while it borrows its other state.
    requests: Mutex<mpsc::Receiver<ListenerRequest>>,
    tasks: Vec<AbortOnDropHandle<()>>,
}

pub enum MeshEvent {
    ListenerNeeded(ListenerRequest),
    /// The operator has reported a change to a Service, which may have a listener.
    ServiceChanged,
}

impl Mesh {
    /// Binds the mesh's ports. Their connections wait until [`Self::apply`] has provided the directory.
    pub fn start(
        options: MeshOptions,
        identity: &WorkloadIdentity,
        state_dir: &Arc<StateDir>,
        workers: &Workers,
        registry: &mut Registry,
    ) -> Result<Self, BindError> {
        let lookups = Arc::<Lookups>::default();
        saved_lookups::restore(&lookups, state_dir);
        let (state, requests) = MeshState::new(options, identity, Arc::clone(&lookups));
        metrics::register(registry, &state);
        let (tunnel_socket, queues) =
            ListenSocket::open("mesh", &state.options.tunnel_address.into(), workers)?;
        if let Err(error) = tunnel_socket.set_keepalive(&Keepalive::MESH) {
            tracing::warn!(%error, "failed to set TCP keepalive for inbound connections");
        }
        worker::spawn_all(workers, queues, &state, inbound::serve);
        let (outbound_queue, queues) = ListenSocket::open_unbound("mesh:outbound", workers);
        worker::spawn_all(workers, queues, &state, outbound::serve);
        let redirect_sockets = match state.options.capture.redirects() {
            true => open_redirect_sockets(workers, &outbound_queue.feeder())?,
            false => Vec::new(),
        };
        let mut tasks = vec![
            tokio::spawn(monitor(Arc::clone(&state))),
            tokio::spawn(saved_lookups::save_changes(lookups, Arc::clone(state_dir))),
        ];
        tasks.extend(state.destinations.clone().map(|destinations| tokio::spawn(destinations.run())));
        Ok(Self {
            identity: identity.clone(),
            tunnel_socket,
            outbound_queue,
            redirect_sockets,
            requests: Mutex::new(requests),
            tasks: tasks.into_iter().map(AbortOnDropHandle::new).collect(),
            state,
        })
    }

    /// Returns the queue for connections to the captured ports of the mesh's Services.
    pub fn outbound_feeder(&self) -> ConnectionFeeder {
        self.outbound_queue.feeder()
    }

    /// Enforces the mode and the access rules of each update before `updates` yields it, even while draining.
    pub fn follow_access_rules(
        &mut self,
        updates: &mut mpsc::Receiver<ConfigUpdate>,
        state_dir: Arc<StateDir>,
        admin_address: SocketAddr,
    ) {
        let (sender, receiver) = mpsc::channel(1);
        let sources = mem::replace(updates, receiver);
        let updater = AccessUpdater::new(Arc::clone(&self.state), state_dir, admin_address);
        self.tasks.push(AbortOnDropHandle::new(tokio::spawn(updater.run(sources, sender))));
    }

    /// Returns the directory that was last applied.
    pub fn config(&self) -> Arc<config::Mesh> {
        Arc::clone(&self.state.directory().config)
    }

    /// Applies a new directory. Without `config`, the pod's traffic is passed through and its tunnel stays
    /// open, because other sidecars never downgrade a pod.
    pub fn apply(&self, config: Option<&config::Mesh>, operator: Option<&HttpUrl>) {
        if config.is_none() && self.state.options.needs_mesh_config() {
            return;
        }
        let operator = operator.filter(|_| config.is_some());
        let mut stream = self.state.lookup_stream.write();
        if stream.as_ref().map(|stream| &stream.url) != operator {
            drop(stream.take());
            *stream = operator.map(|url| {
                LookupStream::start(url.clone(), self.identity.clone(), Arc::clone(&self.state.lookups))
            });
        }
        drop(stream);
        self.state.set_directory(Arc::new(Directory::new(Arc::new(config.cloned().unwrap_or_default()))));
    }

    /// Waits until the mesh's listeners need the control loop.
    pub async fn next_event(&self) -> Option<MeshEvent> {
        let mut requests = self.requests.lock().await;
        tokio::select! {
            request = requests.recv() => request.map(MeshEvent::ListenerNeeded),
            () = self.state.lookups.wait_for_service_change() => Some(MeshEvent::ServiceChanged),
        }
    }

    /// Returns `None` if the listener's Service port is no longer part of the mesh.
    pub fn listener_spec(&self, key: &ListenerKey) -> Option<ListenerSpec> {
        ListenerSpec::new(key, &self.state)
    }

    pub fn handles(&self) -> &ListenerHandles {
        &self.state.handles
    }

    /// Stops accepting and lets open connections finish for at most `timeout`.
    pub async fn drain(self, timeout: Duration) {
        drop(self.requests);
        self.state.server.tunnels.drain();
        let connections = || self.state.connection_count();
        tokio::join!(
            join_all(self.redirect_sockets.into_iter().map(FeederSocket::close)),
            self.tunnel_socket.drain(timeout, connections),
            self.outbound_queue.drain(timeout, connections),
        );
    }
}

fn open_redirect_sockets(
    workers: &Workers,
    feeder: &ConnectionFeeder,
) -> Result<Vec<FeederSocket>, BindError> {
    let open = |ip: IpAddr| {
        FeederSocket::open("mesh", &SocketAddr::new(ip, MESH_REDIRECT_PORT).into(), workers, feeder)
    };
    let ipv4 = open(Ipv4Addr::LOCALHOST.into())?;
    match open(Ipv6Addr::LOCALHOST.into()) {
        Ok(ipv6) => Ok(vec![ipv4, ipv6]),
        Err(error) if error.source.kind() == io::ErrorKind::AddrInUse => Err(error),
        // The pod has no IPv6.
        Err(_) => Ok(vec![ipv4]),
    }
}

/// Sweeps the open tunnels and takes the snapshots for the traffic report, until it is dropped.
async fn monitor(state: Arc<MeshState>) {
    let mut sweep = HousekeepingTimer::default();
    let mut answers = state.lookups.changes();
    let mut snapshot = aligned_interval(EdgeTable::SNAPSHOT_INTERVAL);
    loop {
        tokio::select! {
            Ok(()) = answers.changed() => sweep.stay_active(),
            interval = sweep.tick() => {
                inbound::verify_open_tunnels(&state);
                state.server.tunnels.sweep(interval, memory::level(), &state.lookups);
                state.client.sweep(interval);
            }
            _ = snapshot.tick() => state.edges.take_snapshot(bypass::sample(&state).await),
        }
    }
}
