//! The mesh: balances and encrypts the calls to every Service in a directory, without a listener for each.
//!
//! [`outbound`] takes the application's connections and [`inbound`] takes the tunnels of other sidecars. Both
//! relay a connection themselves or pass it to an ordinary listener, which the runtime opens on first use.

mod access;
mod bypass;
mod directory;
mod handles;
mod inbound;
mod listeners;
mod metrics;
mod outbound;
mod probes;
mod state;
mod worker;

use std::{
    io, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crds::{config, mesh::MeshCapture, names::MESH_REDIRECT_PORT};
use futures::future::join_all;
use prometheus_client::registry::Registry;
use sidecar_core::{config::source::ConfigUpdate, discovery::Discovery, state::StateDir};
use sidecar_net::{
    BindError, ConnectionFeeder, FeederSocket, ListenSocket, Workers, mesh::EdgeTable, tls::WorkloadIdentity,
};
use tokio::{
    sync::{Mutex, mpsc},
    time::{Instant, Interval, MissedTickBehavior, interval_at},
};
use tokio_util::task::AbortOnDropHandle;

use self::{access::AccessUpdater, directory::Directory};
pub use self::{
    handles::{ListenerHandle, ListenerHandles, ListenerKey, ListenerRequest},
    listeners::{ListenerSpec, NO_TIMEOUT},
    metrics::DESCRIPTORS,
    probes::{AppProbe, AppProbes},
    state::{MeshOptions, MeshState, WrittenListener},
};

/// How often open tunnels are checked against the trusted CAs.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);

/// The runtime's handle to the mesh. Dropping it closes all of the mesh's connections.
pub struct Mesh {
    state: Arc<MeshState>,
    tunnel_socket: ListenSocket,
    outbound_queue: ListenSocket,
    redirect_sockets: Vec<FeederSocket>,
    /// In a lock only so that the control loop can wait for requests while it borrows its other state.
    requests: Mutex<mpsc::Receiver<ListenerRequest>>,
    tasks: Vec<AbortOnDropHandle<()>>,
}

impl Mesh {
    /// Binds the mesh's ports. Their connections wait until [`Self::apply`] has provided the directory.
    pub fn start(
        options: MeshOptions,
        identity: &WorkloadIdentity,
        workers: &Workers,
        registry: &mut Registry,
    ) -> Result<Self, BindError> {
        let (state, requests) = MeshState::new(options, identity);
        metrics::register(registry, Arc::clone(&state.edges));
        let (tunnel_socket, queues) =
            ListenSocket::open("mesh", &state.options.tunnel_address.into(), workers)?;
        worker::spawn_all(workers, queues, &state, inbound::serve);
        let (outbound_queue, queues) = ListenSocket::open_unbound("mesh:outbound", workers);
        worker::spawn_all(workers, queues, &state, outbound::serve);
        let redirect_sockets = match state.options.capture.redirects() {
            true => open_redirect_sockets(workers, &outbound_queue.feeder())?,
            false => Vec::new(),
        };
        Ok(Self {
            tunnel_socket,
            outbound_queue,
            redirect_sockets,
            requests: Mutex::new(requests),
            tasks: vec![AbortOnDropHandle::new(tokio::spawn(monitor(Arc::clone(&state))))],
            state,
        })
    }

    pub fn state(&self) -> &Arc<MeshState> {
        &self.state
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

    /// Applies a new directory. Without `config`, the pod's traffic is passed through and its tunnel stays
    /// open, because other sidecars never downgrade a pod.
    pub fn apply(&self, config: Option<&config::Mesh>, discovery: &Discovery) {
        // The operator keeps the mesh while such a pod exists, so this configuration is out of date.
        if config.is_none() && self.state.options.capture == MeshCapture::Filtered {
            return;
        }
        let config = Arc::new(config.cloned().unwrap_or_default());
        let previous = self.state.directory();
        let directory = Arc::new(Directory::new(config, self.state.options.capture, discovery, &previous));
        self.state.set_directory(directory);
    }

    /// Waits until a connection needs a listener that is not open.
    pub async fn next_request(&self) -> Option<ListenerRequest> {
        self.requests.lock().await.recv().await
    }

    /// Returns `None` if the listener's Service port is not in the directory.
    pub fn listener_spec(&self, key: &ListenerKey) -> Option<ListenerSpec> {
        ListenerSpec::new(key, &self.state.directory(), &self.state.edges)
    }

    pub fn handles(&self) -> &ListenerHandles {
        &self.state.handles
    }

    /// Stops accepting and lets open connections finish for at most `timeout`.
    pub async fn drain(self, timeout: Duration) {
        drop(self.requests);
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

/// Verifies the open tunnels and takes the snapshots for the traffic report, until it is dropped.
async fn monitor(state: Arc<MeshState>) {
    let mut verify = ticker(VERIFY_INTERVAL);
    let mut snapshot = ticker(EdgeTable::SNAPSHOT_INTERVAL);
    loop {
        tokio::select! {
            _ = verify.tick() => state.server.verify_open_tunnels(),
            _ = snapshot.tick() => state.edges.take_snapshot(bypass::sample(&state).await),
        }
    }
}

fn ticker(period: Duration) -> Interval {
    let mut ticker = interval_at(Instant::now() + period, period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticker
}
