//! Connects the node to the other stores in its group.
//!
//! The node decides which peers to connect to, what to send and when to disconnect. This module only does the
//! I/O, with one task per connection.

mod link;
mod network;
mod shared_key;
#[cfg(test)]
mod tests;
mod trust;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use crds::names::ADMIN_PORT;
use gossip::{CloseReason, ConnectFailure, ConnectionId, NodeOutput, PodState};
use sidecar_base::problem::Problem;
use sidecar_core::{balance::Endpoint, discovery::BackendSetReceiver};
use sidecar_net::{Socket, WorkerQueue, limits::LogThrottle, tls::ClientAuthRegistry};
use tokio::{
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{JoinSet, spawn_local, yield_now},
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

pub(super) use self::network::TcpNetwork;
use self::{
    link::{PeerLink, PeerStream},
    network::PeerNetwork,
};
pub(crate) use self::{shared_key::SharedKey, trust::PeerTrust};
use super::{local::LocalStore, problems::Isolation};

/// Inbound peer connections allowed beyond one per member. Each member connects if its clients wait for all.
const SPARE_INBOUND_CONNECTIONS: usize = 256;

/// Maximum number of peers from which a large frame is read at the same time.
const MAX_CONCURRENT_LARGE_FRAMES: usize = 8;

const FIREWALL_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Manages all peer connections.
pub(super) struct PeerManager {
    local_store: Rc<LocalStore>,
    /// `None` while peering is disabled.
    network: RefCell<Option<Rc<dyn PeerNetwork>>>,
    links: RefCell<BTreeMap<ConnectionId, Rc<PeerLink>>>,
    /// Tracks authenticated connections, so that they can be closed when their peer is no longer trusted.
    authorized_connections: Rc<ClientAuthRegistry>,
    last_connection_id: Cell<u64>,
    inbound_permits: Arc<Semaphore>,
    peak_member_count: Cell<usize>,
    large_frame_permits: Semaphore,
    /// Why the node last rejected an authenticated peer, unless one has been connected since.
    last_rejection: Cell<Option<CloseReason>>,
    log_throttles: LogThrottles,
}

/// One throttle for each message that any connection can cause.
#[derive(Debug, Default)]
struct LogThrottles {
    too_many_connections: LogThrottle,
    hangup: LogThrottle,
    untrusted_client: LogThrottle,
    untrusted_server: LogThrottle,
    failed_connect: LogThrottle,
    rejected_peer: LogThrottle,
}

impl PeerManager {
    pub(super) fn new(local: Rc<LocalStore>) -> Rc<Self> {
        Rc::new(Self {
            local_store: local,
            network: RefCell::default(),
            links: RefCell::default(),
            authorized_connections: ClientAuthRegistry::new("kv.peers".into(), Duration::ZERO),
            last_connection_id: Cell::new(0),
            peak_member_count: Cell::new(0),
            inbound_permits: Arc::new(Semaphore::new(SPARE_INBOUND_CONNECTIONS)),
            large_frame_permits: Semaphore::new(MAX_CONCURRENT_LARGE_FRAMES),
            last_rejection: Cell::new(None),
            log_throttles: LogThrottles::default(),
        })
    }

    /// Drives the node's timers, and disconnects peers that are no longer trusted. Never returns. `after_tick` runs
    /// at least once per gossip round, and by the time that it returns.
    pub(super) async fn run(self: Rc<Self>, mut after_tick: impl FnMut() -> Option<Instant>) {
        let peers = Rc::clone(&self);
        let enforcing = Rc::clone(&self.authorized_connections)
            .enforce(move || peers.network.borrow().as_ref()?.trust().client_policy());
        let _enforcing = AbortOnDropHandle::new(spawn_local(enforcing));
        let mut deadline = None;
        loop {
            self.local_store.wait_for_tick(deadline).await;
            self.local_store.node().tick(self.local_store.now());
            self.process_outputs();
            deadline = after_tick();
            // The node works in small steps; let other tasks run between them.
            if self.local_store.node().next_tick() <= self.local_store.now().monotonic {
                yield_now().await;
            }
        }
    }

    /// Sets the transport for new connections. `None` disables peering and closes all open connections.
    pub(super) fn set_network(&self, network: Option<Rc<dyn PeerNetwork>>) {
        if network.is_none() {
            for link in self.links.take().into_values() {
                link.close();
            }
        }
        self.network.replace(network);
        self.last_rejection.set(None);
    }

    /// Records why no peer is connected, or why the store cannot get its data.
    pub(super) fn diagnose_isolation(&self) {
        let stats = &self.local_store.stats;
        let awaited = self.local_store.node().awaited_members();
        if self.local_store.node().is_isolated() || !awaited.is_empty() {
            let cause = self.isolation_cause().map(|cause| match cause {
                Isolation::NotRunning | Isolation::Unreachable if !awaited.is_empty() => {
                    Isolation::Awaiting(awaited)
                }
                cause => cause,
            });
            stats.problems.lock().update_isolation(cause);
        } else {
            stats.problems.lock().update_isolation(None);
            self.last_rejection.set(None);
        }
    }

    fn isolation_cause(&self) -> Option<Isolation> {
        let network = self.network.borrow().clone()?;
        if let Err(problem) = network.trust().check() {
            return Some(Isolation::NotAccepted(problem));
        }
        let failure = self.local_store.node().connect_failure()?;
        let rejected = |reason: CloseReason, fix: &str| Problem::new(reason.to_string(), fix);
        let cause = match (failure, self.last_rejection.get()) {
            (ConnectFailure::NotRunning, _) => return Some(Isolation::NotRunning),
            (ConnectFailure::Unreachable, _) => return Some(Isolation::Unreachable),
            (_, Some(reason @ CloseReason::OtherGroup)) => {
                rejected(reason, "give all stores the same `kv.group`")
            }
            (_, Some(reason @ CloseReason::OtherKey)) => {
                rejected(reason, "give all stores the same `kv.digestKey`")
            }
            (_, Some(reason @ CloseReason::OtherVersion)) => rejected(reason, "upgrade the older sidecars"),
            _ => network.trust().mismatch(),
        };
        Some(Isolation::NotAccepted(cause))
    }

    /// Forwards peer addresses from discovery to the node.
    pub(super) async fn watch_discovery(
        self: Rc<Self>,
        mut backends: BackendSetReceiver,
        is_partial_membership: bool,
    ) {
        loop {
            let set = Arc::clone(&backends.borrow_and_update());
            if set.synced {
                *self.local_store.node().pod_states() = set.endpoints.iter().filter_map(pod_state).collect();
                let addresses = set.endpoints.iter().filter_map(|endpoint| endpoint.address.ip());
                self.set_members(addresses.collect(), is_partial_membership);
            }
            if backends.changed().await.is_err() {
                return;
            }
        }
    }

    pub(super) fn set_members(self: &Rc<Self>, addresses: Arc<[SocketAddr]>, is_partial_membership: bool) {
        let growth = addresses.len().saturating_sub(self.peak_member_count.get());
        self.peak_member_count.update(|count| count + growth);
        self.inbound_permits.add_permits(growth);
        self.local_store.node().set_members(self.local_store.now(), addresses, is_partial_membership);
        self.local_store.on_node_changed();
    }

    /// Tells the node that it runs without peers. No peer can then bring back a deleted key.
    pub(super) fn set_standalone(self: &Rc<Self>) {
        self.local_store.node().set_standalone(self.local_store.now());
        self.process_outputs();
    }

    /// Accepts connections from `incoming` until the listener stops.
    pub(super) async fn accept(self: Rc<Self>, mut incoming: WorkerQueue) {
        let mut handshakes = JoinSet::new();
        while let Some(accepted) = incoming.queue.recv().await {
            while handshakes.try_join_next().is_some() {}
            match (Arc::clone(&self.inbound_permits).try_acquire_owned(), accepted.register()) {
                // Drop the listener's connection slot, because a peer connection may outlive the listener.
                // The semaphore permit limits inbound connections instead.
                (Ok(permit), Ok((socket, _slot))) => {
                    let peers = Rc::clone(&self);
                    handshakes.spawn_local(async move { peers.serve_connection(socket, Some(permit)).await });
                }
                (Err(_), _) if self.log_throttles.too_many_connections.should_log() => {
                    tracing::warn!(
                        connections = SPARE_INBOUND_CONNECTIONS + self.peak_member_count.get(),
                        "too many inbound peer connections"
                    );
                }
                _ => {}
            }
        }
        handshakes.join_all().await;
    }

    /// Authenticates an inbound connection and, on success, serves it.
    async fn serve_connection(self: Rc<Self>, socket: Socket, permit: Option<OwnedSemaphorePermit>) {
        let network = self.network.borrow().clone();
        let Some(network) = network else { return };
        let address = socket.peer_address();
        match network.accept(socket).await {
            Ok(stream) => self.spawn_connection(stream, None, permit),
            Err(error) => {
                self.local_store.stats.record_failed_handshake();
                // Pods find each other before they have certificates, and a side without one just hangs up.
                let lacks_certificate = error.get_ref().is_some_and(|cause| cause.is::<Problem>());
                if lacks_certificate || error.kind() == io::ErrorKind::UnexpectedEof {
                    if self.log_throttles.hangup.should_log() {
                        let peer = address.map(tracing::field::display);
                        tracing::info!(peer, %error, "peer connection ended before authentication");
                    }
                } else if self.log_throttles.untrusted_client.should_log() {
                    let peer = address.map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()));
                    let peer = peer.map(tracing::field::display);
                    tracing::warn!(peer, %error, "rejected connection that failed peer authentication");
                }
            }
        }
    }

    async fn connect(self: Rc<Self>, address: SocketAddr) {
        let network = self.network.borrow().clone();
        let opened = match &network {
            Some(network) => network.connect(address).await,
            None => Err(io::ErrorKind::NotConnected.into()),
        };
        match opened {
            Ok(stream) => self.spawn_connection(stream, Some(address), None),
            Err(error) => {
                let failure = match error.kind() {
                    io::ErrorKind::ConnectionRefused => ConnectFailure::NotRunning,
                    io::ErrorKind::InvalidData => ConnectFailure::Rejected,
                    _ => ConnectFailure::Unreachable,
                };
                if let Some(network) = network.filter(|_| failure == ConnectFailure::Rejected)
                    && self.log_throttles.untrusted_server.should_log()
                {
                    let fix = network.trust().mismatch().remedy;
                    tracing::warn!(peer = %address, %error, "failed to authenticate peer; {fix}");
                } else if self.log_throttles.failed_connect.should_log() {
                    tracing::info!(peer = %address, %error, "failed to connect to peer; trying others");
                }
                self.local_store.node().on_connect_failed(self.local_store.now(), address, failure);
                self.process_outputs();
                if failure == ConnectFailure::NotRunning {
                    self.check_for_firewall(address).await;
                }
            }
        }
    }

    /// Stops waiting for a ready pod that has refused a connection, if its sidecar accepts others and so has no store.
    async fn check_for_firewall(&self, address: SocketAddr) {
        let is_awaited = self.local_store.node().awaited_members().contains(&address);
        let admin = TcpStream::connect((address.ip(), ADMIN_PORT));
        if is_awaited && matches!(timeout(FIREWALL_CHECK_TIMEOUT, admin).await, Ok(Ok(_))) {
            self.local_store.node().pod_states().remove(&address);
        }
    }

    /// Spawns a task that serves the connection until either side closes it. `permit` is set for inbound
    /// connections.
    fn spawn_connection(
        self: &Rc<Self>,
        stream: PeerStream,
        dialed: Option<SocketAddr>,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        self.last_connection_id.set(self.last_connection_id.get() + 1);
        let id = ConnectionId(self.last_connection_id.get());
        let link = Rc::new(PeerLink::default());
        self.links.borrow_mut().insert(id, Rc::clone(&link));
        self.local_store.node().on_connected(self.local_store.now(), id, dialed);
        self.process_outputs();
        let peers = Rc::clone(self);
        drop(spawn_local(async move {
            link::serve(&peers, id, &link, stream).await;
            // Only report the disconnect if the node did not close the connection itself.
            if peers.links.borrow_mut().remove(&id).is_some() {
                peers.local_store.node().on_disconnected(peers.local_store.now(), id);
                peers.process_outputs();
            }
            drop(permit);
        }));
    }

    /// Passes bytes received from a peer to the node.
    fn on_received(self: &Rc<Self>, id: ConnectionId, bytes: &[u8]) {
        self.local_store.node().on_received(self.local_store.now(), id, bytes);
        self.process_outputs();
    }

    /// Tells the node how many bytes are still queued for a peer.
    fn report_unsent_bytes(self: &Rc<Self>, id: ConnectionId, bytes: usize) {
        self.local_store.node().set_unsent_bytes(self.local_store.now(), id, bytes);
        self.process_outputs();
    }

    /// Shows all peers that this store is alive, without the node and without waiting for the links' tasks.
    pub(super) fn send_keep_alive(&self) {
        self.links.borrow().values().for_each(|link| link.send_now(gossip::build_keep_alive_frame()));
    }

    /// Executes the node's pending outputs, then wakes the tasks waiting on it.
    pub(super) fn process_outputs(self: &Rc<Self>) {
        loop {
            // Use a separate statement, so that the node is not borrowed during the match.
            let output = self.local_store.node().poll_output();
            match output {
                None => break,
                Some(NodeOutput::Connect(address)) => drop(spawn_local(Rc::clone(self).connect(address))),
                Some(NodeOutput::Send { connection, bytes }) => {
                    if let Some(link) = self.links.borrow().get(&connection) {
                        link.send(bytes);
                    }
                }
                Some(NodeOutput::Close { connection, reason }) => self.close(connection, reason),
            }
        }
        self.local_store.on_node_changed();
    }

    fn close(&self, connection: ConnectionId, reason: CloseReason) {
        let Some(link) = self.links.borrow_mut().remove(&connection) else { return };
        link.close();
        if reason.is_rejection() {
            self.last_rejection.set(Some(reason));
            if self.log_throttles.rejected_peer.should_log() {
                tracing::warn!(%reason, "rejected peer");
            }
        }
    }
}

fn pod_state(endpoint: &Endpoint) -> Option<(SocketAddr, PodState)> {
    let ready = endpoint.is_pod_ready.then_some(PodState::Ready);
    endpoint.address.ip().zip(endpoint.is_pod_terminating.then_some(PodState::Terminating).or(ready))
}
