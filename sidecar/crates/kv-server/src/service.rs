//! The control loop's interface to the store. The store starts with the first configuration that enables it,
//! is reconfigured in place, and is suspended while a configuration disables it. Its sockets are opened and
//! closed like those of any other listener.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crds::{
    config::{KvStore, WeightedSource},
    diagnosis::SidecarProblem,
};
use sidecar_base::problem::Problem;
use sidecar_core::{
    balance::ListenerStatus,
    config::{KvSocket, KvSocketRole},
    discovery::BackendSetReceiver,
    state::StateDir,
};
use sidecar_net::{BindError, ListenSocket, Workers, tls};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::spawn_local,
    time::timeout,
};

use super::{
    KvHandle, ListenerBackends,
    api::Protocol,
    directory::{DirectoryError, SnapshotDir},
    local::LocalStore,
    metrics::{KvMetrics, StoreStats},
    persisted_clock::PersistedClock,
    settings::StoreSettings,
    snapshot_settings::SnapshotSettings,
    thread::{self, LifecycleCommand, StoreCommand},
};

/// Time allowed for the store thread to exit once everything else has stopped.
const THREAD_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// An error starting or reconfiguring the store.
#[derive(Debug, thiserror::Error)]
#[error("{}", Problem::from(self))]
pub enum KvError {
    Thread(#[source] io::Error),
    Files(#[from] Problem),
    Directory(#[from] DirectoryError),
}

impl From<&KvError> for Problem {
    fn from(error: &KvError) -> Self {
        match error {
            KvError::Thread(cause) => Self::new(
                format!("failed to spawn the key-value store thread ({cause})"),
                "check the process and memory limits",
            ),
            KvError::Files(problem) => problem.clone(),
            KvError::Directory(error) => Self::from(error),
        }
    }
}

/// Manages the lifecycle of the optional key-value store.
#[derive(Default, getset::WithSetters)]
pub struct KvService {
    metrics: KvMetrics,
    /// The source of the certificates presented to peers: the sidecar's identity, or watched files.
    #[getset(set_with = "pub")]
    tls: tls::TlsStore,
    state_dir: Arc<StateDir>,
    /// Where a store without snapshots keeps its data across restarts of the sidecar.
    pod_volume: Option<SnapshotSettings>,
    running: Option<RunningStore>,
    /// The store that the configuration has removed, in case that edit is reverted.
    suspended: Option<RunningStore>,
}

struct RunningStore {
    workers: Workers,
    store: Arc<KvHandle>,
    ready: watch::Receiver<bool>,
    stats: Arc<StoreStats>,
    /// The sources from which peers are discovered. If a new configuration has the same sources, the
    /// discovery subscription is reused.
    peer_sources: Vec<WeightedSource>,
    discovered_peers: BackendSetReceiver,
}

/// A listening socket of the store. Dropping it immediately closes the socket and all its connections.
pub struct KvListener {
    socket: ListenSocket,
    connections: Arc<AtomicUsize>,
}

/// A store configuration whose files have been loaded, ready to apply.
pub struct PreparedKvConfig {
    settings: StoreSettings,
    peer_sources: Vec<WeightedSource>,
    discovered_peers: BackendSetReceiver,
}

impl KvService {
    pub fn new(metrics: KvMetrics) -> Self {
        Self { metrics, ..Self::default() }
    }

    /// Sets the state directory, in which the store persists its clock across restarts.
    pub fn with_state_dir(self, state: &Arc<StateDir>) -> Self {
        Self { state_dir: Arc::clone(state), ..self }
    }

    /// Sets a directory that lasts as long as the state directory, which must have been set.
    pub fn with_pod_volume(self, directory: Option<PathBuf>) -> Self {
        let volume = directory.map(|directory| SnapshotSettings::for_pod_volume(directory, &self.state_dir));
        let volume = volume.transpose().inspect_err(|error| {
            tracing::error!(%error, "failed to use the key-value store's volume; a restart of the sidecar loses its copy");
        });
        Self { pod_volume: volume.unwrap_or_default(), ..self }
    }

    /// Prepares to apply `config`: loads the files that it refers to, and starts the store if it is not
    /// running. Calls `subscribe` to discover peers if the peer sources have changed.
    pub fn prepare(
        &mut self,
        config: &KvStore,
        subscribe: impl FnOnce(&[WeightedSource]) -> BackendSetReceiver,
    ) -> Result<PreparedKvConfig, KvError> {
        let sources = config.peer_sources().to_vec();
        let unchanged = self.running.as_ref().filter(|running| running.peer_sources == sources);
        let backends =
            unchanged.map_or_else(|| subscribe(&sources), |running| running.discovered_peers.clone());
        let mut settings = StoreSettings::load(config, backends.clone(), &self.tls)?;
        settings.snapshot = settings.snapshot.or_else(|| self.pod_volume.clone());
        let prepared = PreparedKvConfig { settings, peer_sources: sources, discovered_peers: backends };
        if self.running.is_none() {
            self.running = Some(match self.suspended.take() {
                Some(store) => store,
                None => RunningStore::start(&prepared, &self.metrics, &self.state_dir)?,
            });
        }
        Ok(prepared)
    }

    /// Applies a prepared configuration, keeping data and connections.
    pub fn apply(&mut self, prepared: PreparedKvConfig) {
        if let Some(running) = &mut self.running {
            running.store.send(StoreCommand::Lifecycle(LifecycleCommand::Apply(Box::new(prepared.settings))));
            (running.peer_sources, running.discovered_peers) =
                (prepared.peer_sources, prepared.discovered_peers);
        }
    }

    /// Takes the store away from its peers and its users, but keeps its data until it is prepared again.
    pub fn suspend(&mut self) {
        let Some(running) = self.running.take() else { return };
        tracing::warn!("the key-value store was removed; keeping its data until the sidecar stops");
        running.store.send(StoreCommand::Lifecycle(LifecycleCommand::Suspend));
        let discovered_peers = watch::Sender::default().subscribe();
        self.suspended = Some(RunningStore { peer_sources: Vec::new(), discovered_peers, ..running });
    }

    /// Sets the backends that `/backends` reports to clients.
    pub fn set_listener_backends(&self, listeners: Vec<ListenerBackends>) {
        if let Some(running) = &self.running {
            running.store.send(StoreCommand::SetBackends(listeners));
        }
    }

    /// Returns a handle for reading and writing from other threads.
    pub fn store(&self) -> Option<KvHandle> {
        self.running.as_ref().map(|running| KvHandle::clone(&running.store))
    }

    /// Returns the store handle that managed files use to watch keys. Every call returns the same `Arc` for
    /// as long as the store runs.
    pub fn shared_store(&self) -> Option<&Arc<KvHandle>> {
        self.running.as_ref().map(|running| &running.store)
    }

    /// Returns `true` if the store has its data, or if there is no
    /// store.
    pub fn is_ready(&self) -> bool {
        self.running.as_ref().is_none_or(|running| *running.ready.borrow())
    }

    /// Returns the memory that keys, values and tombstones take.
    pub fn stored_bytes(&self) -> u64 {
        let status = self.running.as_ref().or(self.suspended.as_ref()).map(|running| running.stats.status());
        status.map_or(0, |status| (status.used_bytes + status.tombstone_bytes) as u64)
    }

    /// Returns a problem if the store is full, and another if it is cut off from its peers.
    pub fn problems(&self) -> Vec<SidecarProblem> {
        self.running.as_ref().map(|running| running.stats.problems.lock().lasting()).unwrap_or_default()
    }

    /// Waits until the store is ready. In a pod, the startup probe limits this wait.
    pub async fn wait_until_ready(&self) {
        if let Some(running) = &self.running {
            // An error means that the store has stopped, so there is nothing to wait for.
            let _ = running.ready.clone().wait_for(|ready| *ready).await;
        }
    }

    /// Opens a socket. Must be called within the control runtime, while the store runs.
    pub fn open(&self, socket: &KvSocket) -> Result<KvListener, BindError> {
        let name = socket.name();
        let address = socket.address();
        let not_running = || BindError {
            listener_name: name.to_owned(),
            address: address.clone(),
            source: io::ErrorKind::NotConnected.into(),
        };
        let running = self.running.as_ref().ok_or_else(not_running)?;
        let (listen_socket, queues) = ListenSocket::open(name, &address, &running.workers)?;
        let connections = Arc::<AtomicUsize>::default();
        for queue in queues {
            running.store.send(match socket.role {
                KvSocketRole::Clients => {
                    StoreCommand::ServeClients(Protocol::Http, queue, Arc::clone(&connections))
                }
                KvSocketRole::RedisClients => {
                    StoreCommand::ServeClients(Protocol::Redis, queue, Arc::clone(&connections))
                }
                KvSocketRole::Peers => StoreCommand::AcceptPeers(queue),
            });
        }
        Ok(KvListener { socket: listen_socket, connections })
    }

    /// Pushes unreplicated writes to peers and writes a snapshot, in preparation for shutdown. The store
    /// keeps serving.
    pub fn replicate_and_snapshot(&self) {
        if let Some(running) = &self.running {
            running.store.send(StoreCommand::Lifecycle(LifecycleCommand::ReplicateAndSnapshot));
        }
    }

    /// Stops the store. Before that, pushes unreplicated writes to peers and writes a snapshot, for at most
    /// `grace_period`. The store's sockets must already be closed.
    pub fn shutdown(&mut self, grace_period: Duration) -> impl Future<Output = ()> + Send + 'static {
        let running = self.running.take().or_else(|| self.suspended.take());
        async move {
            let Some(running) = running else { return };
            let (reply, stopped) = oneshot::channel();
            running
                .store
                .send(StoreCommand::Lifecycle(LifecycleCommand::ReplicateAndSnapshotBeforeExit(reply)));
            if timeout(grace_period, stopped).await.is_err() {
                tracing::warn!("stopping the key-value store before all writes were replicated");
            }
            running.workers.shutdown(THREAD_SHUTDOWN_TIMEOUT).await;
        }
    }
}

impl RunningStore {
    fn start(
        prepared: &PreparedKvConfig,
        metrics: &KvMetrics,
        state: &Arc<StateDir>,
    ) -> Result<Self, KvError> {
        let directory = prepared.settings.snapshot.as_ref().map(SnapshotDir::for_settings);
        let directory = match directory.transpose() {
            // If locking the snapshot directory fails and the store has peers, start without it, because the
            // peers hold the data. Without peers, the failure is fatal, because writes would be lost on exit.
            Err(_) if prepared.settings.peers.is_some() => None,
            acquired => acquired?,
        };
        let workers = Workers::start_named("kv", 1).map_err(KvError::Thread)?;
        let (sender, commands) = mpsc::unbounded_channel();
        let (readiness, ready) = watch::channel(false);
        let stats = Arc::new(StoreStats::default());
        metrics.set_stats(&stats);
        let settings = prepared.settings.clone();
        let state = Arc::clone(state);
        let thread_stats = Arc::clone(&stats);
        if let Some(worker) = workers.worker_handles().first() {
            worker.run(move || {
                let clock =
                    PersistedClock::open(&state, directory.as_ref().map(|directory| &*directory.path));
                let local =
                    LocalStore::new(settings.node_settings(), directory.as_ref(), clock, thread_stats);
                local.publish_status();
                drop(spawn_local(thread::run(local.into(), settings, directory, commands, readiness)));
            });
        }
        Ok(Self {
            workers,
            store: Arc::new(KvHandle::new(sender)),
            ready,
            stats,
            peer_sources: prepared.peer_sources.clone(),
            discovered_peers: prepared.discovered_peers.clone(),
        })
    }
}

impl KvListener {
    /// Stops accepting and lets in-flight requests finish. Connections still open after `limit` are closed.
    pub async fn drain(self, limit: Duration) {
        let connections = self.connections;
        self.socket.drain(limit, || connections.load(Ordering::Relaxed)).await;
    }
}

impl ListenerStatus for KvListener {
    /// Returns the number of open client connections. Peer connections are not counted.
    fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }
}
