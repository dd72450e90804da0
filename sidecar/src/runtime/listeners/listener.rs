//! A protocol-independent interface to running listeners.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use sidecar_core::{balance::ListenerStatus, config::MeshEntry};
use sidecar_http_balancer as http;
use sidecar_kv_server as kv;
use sidecar_l4_proxy as l4;
use sidecar_net::{BindError, ConnectionFeeder, FeederSocket, Workers};

use super::parts::{ListenerParts, PreparedListener};

/// Operations common to all listener types.
pub(super) trait Listener: ListenerStatus + Send + Sync {
    /// Applies new settings to future connections. Does nothing if `prepared` is for a different listener
    /// type.
    fn update(&self, prepared: &PreparedListener);

    /// Asks remote clients to disconnect after their next response. Loopback clients are exempt, because they
    /// run in this pod and cannot switch to another one. TCP listeners do nothing, because they cannot tell
    /// where a response ends.
    fn ask_clients_to_disconnect(&self) {}

    /// Returns a handle for passing mesh tunnels to the listener, if it can serve them.
    fn feeder(&self) -> Option<ConnectionFeeder> {
        None
    }

    /// Stops accepting and lets in-flight work finish. Anything that remains after `timeout` is closed.
    fn drain(self: Box<Self>, timeout: Duration) -> BoxFuture<'static, ()>;
}

/// The metrics of every listener type.
#[derive(Clone)]
pub(crate) struct AllListenerMetrics {
    pub(crate) http: Arc<http::HttpMetrics>,
    pub(crate) tcp: Arc<l4::Metrics>,
    pub(crate) udp: Arc<l4::UdpMetrics>,
    pub(crate) kv: kv::KvMetrics,
}

/// Binds and starts a listener. For a listener of the key-value store, `store` must already be running.
pub(super) fn open(
    prepared: &PreparedListener,
    workers: &Workers,
    metrics: &AllListenerMetrics,
    store: &kv::KvService,
    mesh: Option<&ConnectionFeeder>,
) -> Result<Box<dyn Listener>, BindError> {
    Ok(match &prepared.parts {
        ListenerParts::Http(config, parts) => {
            Box::new(http::Listener::open(config, parts.clone(), workers, Arc::clone(&metrics.http))?)
        }
        ListenerParts::Tcp(config, parts) => {
            Box::new(l4::TcpListener::open(config, parts.clone(), workers, &metrics.tcp)?)
        }
        ListenerParts::Udp(config, parts) => {
            Box::new(l4::UdpListener::open(config, parts.clone(), workers, &metrics.udp)?)
        }
        ListenerParts::Kv(socket) => Box::new(store.open(socket)?),
        ListenerParts::MeshEntry(MeshEntry { name, address }) => {
            let feeder = mesh.cloned().unwrap_or_default();
            Box::new(MeshEntrySocket(FeederSocket::open(name, &(*address).into(), workers, &feeder)?))
        }
    })
}

impl Listener for http::Listener {
    fn feeder(&self) -> Option<ConnectionFeeder> {
        Some(self.feeder())
    }

    fn update(&self, prepared: &PreparedListener) {
        if let ListenerParts::Http(config, parts) = &prepared.parts {
            self.update(config, parts.clone());
        }
    }

    fn ask_clients_to_disconnect(&self) {
        if self.address().ip().is_some_and(|address| !address.ip().is_loopback()) {
            self.disable_keep_alive();
        }
    }

    fn drain(self: Box<Self>, timeout: Duration) -> BoxFuture<'static, ()> {
        Self::drain(*self, timeout).boxed()
    }
}

impl Listener for l4::TcpListener {
    fn feeder(&self) -> Option<ConnectionFeeder> {
        Some(self.feeder())
    }

    fn update(&self, prepared: &PreparedListener) {
        if let ListenerParts::Tcp(config, parts) = &prepared.parts {
            self.update(config, parts.clone());
        }
    }

    fn drain(self: Box<Self>, timeout: Duration) -> BoxFuture<'static, ()> {
        Self::drain(*self, timeout).boxed()
    }
}

impl Listener for l4::UdpListener {
    fn update(&self, prepared: &PreparedListener) {
        if let ListenerParts::Udp(config, parts) = &prepared.parts {
            self.update(config, parts.clone());
        }
    }

    fn drain(self: Box<Self>, timeout: Duration) -> BoxFuture<'static, ()> {
        Self::drain(*self, timeout).boxed()
    }
}

/// A listener of the key-value store has no settings of its own, so `update` does nothing.
impl Listener for kv::KvListener {
    fn update(&self, _: &PreparedListener) {}

    fn drain(self: Box<Self>, timeout: Duration) -> BoxFuture<'static, ()> {
        Self::drain(*self, timeout).boxed()
    }
}

/// The socket of a captured port. Its connections belong to the mesh, which also drains them.
struct MeshEntrySocket(FeederSocket);

impl ListenerStatus for MeshEntrySocket {
    fn connections(&self) -> usize {
        0
    }
}

impl Listener for MeshEntrySocket {
    fn update(&self, _: &PreparedListener) {}

    fn drain(self: Box<Self>, _: Duration) -> BoxFuture<'static, ()> {
        self.0.close().boxed()
    }
}
