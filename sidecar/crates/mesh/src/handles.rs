//! How worker threads reach the mesh's listeners. A missing one is requested from the control loop.

use std::{
    collections::HashMap,
    fmt,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crds::mesh::MeshListenerName;
use parking_lot::RwLock;
use sidecar_net::{AcceptedConnection, ConnectionFeeder};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

use super::directory::ServicePort;

const REQUEST_QUEUE_CAPACITY: usize = 64;
/// How long a connection waits for the control loop, which may be applying a configuration.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a connection waits for a new listener's endpoints. It is longer than discovery takes to fall back
/// to the cluster IP.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies a listener of the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ListenerKey {
    Http(ServicePort),
    Tcp(ServicePort),
    /// Serves the HTTP tunnels to this address of the application.
    Inbound(SocketAddr),
}

/// Asks the control loop to open a listener. The reply is `None` if it cannot be opened.
pub struct ListenerRequest {
    pub key: ListenerKey,
    pub reply: oneshot::Sender<Option<Arc<ListenerHandle>>>,
}

/// A worker's handle to an open listener.
pub struct ListenerHandle {
    feeder: ConnectionFeeder,
    synced: watch::Receiver<bool>,
    was_used: AtomicBool,
}

/// The handles of the open listeners.
pub struct ListenerHandles {
    open: RwLock<HashMap<ListenerKey, Arc<ListenerHandle>>>,
    requests: mpsc::Sender<ListenerRequest>,
}

impl ListenerHandle {
    pub fn new(feeder: ConnectionFeeder, synced: watch::Receiver<bool>) -> Arc<Self> {
        Arc::new(Self { feeder, synced, was_used: AtomicBool::new(true) })
    }

    /// Returns `true` if a connection has asked for the listener since the last call.
    pub fn take_was_used(&self) -> bool {
        self.was_used.swap(false, Ordering::Relaxed)
    }
}

impl ListenerHandles {
    pub(super) fn new() -> (Self, mpsc::Receiver<ListenerRequest>) {
        let (requests, receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        (Self { open: RwLock::default(), requests }, receiver)
    }

    pub fn insert(&self, key: ListenerKey, handle: Arc<ListenerHandle>) {
        self.open.write().insert(key, handle);
    }

    pub fn remove(&self, key: &ListenerKey) {
        self.open.write().remove(key);
    }

    /// Returns a listener once it is open and knows its backends.
    pub(super) async fn get(&self, key: &ListenerKey) -> Option<Arc<ListenerHandle>> {
        let open = self.open.read().get(key).cloned();
        let handle = match open {
            Some(handle) => handle,
            None => timeout(OPEN_TIMEOUT, self.request(key)).await.ok()??,
        };
        handle.was_used.store(true, Ordering::Relaxed);
        // Without backends, the listener itself tells the client why.
        let _ = timeout(DISCOVERY_TIMEOUT, handle.synced.clone().wait_for(|synced| *synced)).await;
        Some(handle)
    }

    async fn request(&self, key: &ListenerKey) -> Option<Arc<ListenerHandle>> {
        let (reply, handle) = oneshot::channel();
        self.requests.send(ListenerRequest { key: key.clone(), reply }).await.ok()?;
        handle.await.ok()?
    }

    /// Passes a connection to a listener. Returns it if the listener cannot be opened.
    pub(super) async fn feed(
        &self,
        key: &ListenerKey,
        mut connection: AcceptedConnection,
    ) -> Result<(), AcceptedConnection> {
        // An unused listener may close just as it is needed again, so try twice.
        for _ in 0..2 {
            let Some(handle) = self.get(key).await else { break };
            match handle.feeder.feed(connection).await {
                Ok(()) => return Ok(()),
                Err(returned) => connection = returned,
            }
        }
        Err(connection)
    }
}

/// Displays the listener's name in logs and metrics.
impl fmt::Display for ListenerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http(target) | Self::Tcp(target) => {
                let scope = if target.uses_all_nodes { " on all nodes" } else { "" };
                MeshListenerName::Outbound(&format!("{}:{}{scope}", target.service, target.port)).fmt(f)
            }
            Self::Inbound(address) => {
                let family = if address.is_ipv6() { " by IPv6" } else { "" };
                MeshListenerName::Inbound(&format!("{}{family}", address.port())).fmt(f)
            }
        }
    }
}
