//! The tunnel state of destinations that are called by address, and so have no backend to hold it.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;

use super::{TunnelClient, TunnelPeer, TunnelTarget};

/// The cache is emptied at this size.
const MAX_PEERS: usize = 4096;

/// Like the kernel's redirect rules, the mesh applies to the whole process.
static FOR_OWN_REQUESTS: OnceLock<Arc<AddressPeers>> = OnceLock::new();

/// Caches the peers, so that a blocked port delays only one call.
pub struct AddressPeers {
    client: Arc<TunnelClient>,
    peers: Mutex<HashMap<TunnelTarget, Arc<TunnelPeer>>>,
}

impl AddressPeers {
    /// Creates the cache, and makes [`connect_via_mesh`](crate::connect_via_mesh) use it.
    pub fn install(client: Arc<TunnelClient>) -> Arc<Self> {
        let peers = Arc::new(Self { client, peers: Mutex::default() });
        FOR_OWN_REQUESTS.get_or_init(|| Arc::clone(&peers));
        peers
    }

    pub(crate) fn installed() -> Option<&'static Self> {
        FOR_OWN_REQUESTS.get().map(Arc::as_ref)
    }

    pub fn get(&self, target: TunnelTarget) -> Arc<TunnelPeer> {
        let mut peers = self.peers.lock();
        if peers.len() >= MAX_PEERS {
            peers.clear();
        }
        let create = |target: &TunnelTarget| TunnelPeer::new(Arc::clone(&self.client), target.clone());
        Arc::clone(peers.entry(target).or_insert_with_key(create))
    }
}
