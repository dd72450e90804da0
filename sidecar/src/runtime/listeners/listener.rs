//! A protocol-independent interface to open and run listeners.

use std::{sync::Arc, time::Duration};

use crds::units::Address;
use futures::{FutureExt, future::BoxFuture};
use sidecar_core::{balance::ListenerStatus, config::MeshEntry, discovery::Discovery};
use sidecar_http_balancer as http;
use sidecar_kv_server as kv;
use sidecar_l4_proxy as l4;
use sidecar_net::{BindError, ConnectionFeeder, FeederSocket, ListenSocket, Workers, tls::TlsStore};
use tokio::task::JoinSet;

use super::parts::{ListenerParts, PreparedListener};

/// Operations common to all listener types.
pub(super) trait Listener: ListenerStatus + Send + Sync {
    /// Applies new settings to future connections. Does nothing if `prepared` is for a different listener
    /// type.
    fn update(&self, prepared: &PreparedListener);

    /// Asks clients to disconnect after their next response. TCP listeners do nothing, because they cannot tell
    /// where a response ends.
    fn ask_clients_to_disconnect(&self) {}

    /// Returns a handle for passing mesh tunnels to the listener, if it can serve them.
    fn feeder(&self) -> Option<ConnectionFeeder> {
        None
    }

    fn cache_group_feeder(&self) -> Option<ConnectionFeeder> {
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

/// The resources that all listeners share.
pub(super) struct ListenerHost {
    pub(super) workers: Workers,
    pub(super) discovery: Discovery,
    pub(super) metrics: AllListenerMetrics,
    pub(super) tls: TlsStore,
    pub(super) services: http::SharedServices,
    pub(super) kv_service: kv::KvService,
    /// The mesh's queue for the connections to captured ports that have no listener of their own.
    pub(super) mesh_feeder: ConnectionFeeder,
    /// Drain tasks of listeners that were removed.
    pub(super) draining: JoinSet<()>,
}

/// How connections reach an HTTP or TCP listener.
#[derive(Clone, Copy)]
pub(super) enum Binding {
    /// The listener binds its address.
    Bound,
    /// Only the mesh passes connections to it.
    Unbound,
}

impl ListenerHost {
    /// Starts a listener. For a listener of the key-value store, the store must already be running.
    pub(super) fn open(
        &self,
        prepared: &PreparedListener,
        binding: Binding,
    ) -> Result<Box<dyn Listener>, BindError> {
        let Self { workers, metrics, .. } = self;
        let open_socket = |name: &str, address: Address| match binding {
            Binding::Bound => ListenSocket::open(name, &address, workers),
            Binding::Unbound => Ok(ListenSocket::open_unbound(name, workers)),
        };
        Ok(match &prepared.parts {
            ListenerParts::Http(config, parts) => {
                // Bind this first, so that a failure leaves the clients' socket to the previous listener.
                let group = prepared
                    .config
                    .cache_group_endpoint()
                    .map(|group| open_socket(&group.name, group.address))
                    .transpose()?;
                let socket = open_socket(&config.name, config.socket_address())?;
                let mut listener =
                    http::Listener::start(socket, config, parts.clone(), workers, &metrics.http);
                if let Some(socket) = group {
                    listener.serve_cache_group(socket, workers);
                }
                Box::new(listener)
            }
            ListenerParts::Tcp(config, parts) => {
                let socket = open_socket(&config.name, config.socket_address())?;
                Box::new(l4::TcpListener::start(socket, config, parts.clone(), workers, &metrics.tcp))
            }
            ListenerParts::Udp(config, parts) => {
                Box::new(l4::UdpListener::open(config, parts.clone(), workers, &metrics.udp)?)
            }
            ListenerParts::Kv(socket) => Box::new(self.kv_service.open(socket)?),
            ListenerParts::MeshEntry(MeshEntry { name, address }) => {
                let socket = FeederSocket::open(name, &(*address).into(), workers, &self.mesh_feeder)?;
                Box::new(MeshEntrySocket(socket))
            }
        })
    }

    pub(super) fn drain_in_background(&mut self, drain: impl Future<Output = ()> + Send + 'static) {
        while self.draining.try_join_next().is_some() {}
        self.draining.spawn(drain);
    }
}

impl Listener for http::Listener {
    fn cache_group_feeder(&self) -> Option<ConnectionFeeder> {
        self.cache_group_feeder()
    }

    fn feeder(&self) -> Option<ConnectionFeeder> {
        Some(self.feeder())
    }

    fn update(&self, prepared: &PreparedListener) {
        if let ListenerParts::Http(config, parts) = &prepared.parts {
            self.update(config, parts.clone());
        }
    }

    fn ask_clients_to_disconnect(&self) {
        self.disable_keep_alive();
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
