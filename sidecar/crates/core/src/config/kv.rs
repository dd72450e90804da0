//! The listening sockets of the key-value store.

use crds::{
    config::KvStore,
    units::{Address, ListenAddress},
};
use sidecar_net::wildcard_address;
use validation::{KV_PEERS_DISPLAY_NAME, KV_REDIS_DISPLAY_NAME, KV_STORE_DISPLAY_NAME};

/// Whether a key-value store socket serves clients or peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KvSocketRole {
    Clients,
    RedisClients,
    Peers,
}

/// A listening socket of the key-value store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KvSocket {
    pub role: KvSocketRole,
    listen_address: ListenAddress,
    port: u16,
}

impl KvSocket {
    /// Returns the client sockets, followed by the peer socket if peers are configured.
    pub(super) fn for_store(store: &KvStore) -> impl Iterator<Item = Self> + use<> {
        let port = if store.address.ip().is_some() { store.settings.port } else { 0 };
        let clients = Self { role: KvSocketRole::Clients, listen_address: store.address.clone(), port };
        let peers = store.peers.as_ref().map(|peers| Self {
            role: KvSocketRole::Peers,
            listen_address: peers.address.clone().unwrap_or(ListenAddress::Ip(wildcard_address())),
            port: peers.port,
        });
        let redis = store.redis_socket().map(|(listen_address, port)| Self {
            role: KvSocketRole::RedisClients,
            listen_address,
            port,
        });
        std::iter::once(clients).chain(redis).chain(peers)
    }

    /// Returns the name used in logs.
    pub fn name(&self) -> &'static str {
        match self.role {
            KvSocketRole::Clients => KV_STORE_DISPLAY_NAME,
            KvSocketRole::RedisClients => KV_REDIS_DISPLAY_NAME,
            KvSocketRole::Peers => KV_PEERS_DISPLAY_NAME,
        }
    }

    pub fn address(&self) -> Address {
        self.listen_address.with_port(self.port)
    }
}
