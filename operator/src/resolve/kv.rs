//! The key-value store of a policy -> that of a SidecarConfig, with the other pods of the policy as its peers. Pure; no client
//! required.

use crds::{
    config::{
        AddressFamily, BackendSource, KvIdentity, KvPeers, KvStore, ServiceBackend, SnapshotDirectory,
        Transport,
    },
    names::{KV_PEERS_PORT, KV_PEERS_PORT_NAME, kv_service},
    policy::KvSpec,
};

use super::Resolver;
use crate::index::Key;

impl Resolver<'_> {
    /// `uid` is the policy's: no outsider can foresee it, and all pods of the group know it.
    pub(crate) fn kv(&mut self, policy: &Key, uid: Option<&str>, store: &KvSpec) -> KvStore {
        KvStore {
            settings: store.with(|mount| SnapshotDirectory { directory: mount.mount_path.clone() }),
            group: policy.to_string(),
            digest_key: uid.map(str::to_owned),
            peers: Some(self.peers(policy)),
            ..KvStore::default()
        }
    }

    /// By the Service that the controller makes. Until it is there, it counts as one of IPv4; the API server knows better.
    fn peers(&mut self, policy: &Key) -> KvPeers {
        let service = Key::new(&policy.namespace, kv_service(&policy.name));
        let ipv6 = self.index.services.get(&service).is_some_and(|service| service.ipv6);
        self.slices_of.insert(policy.namespace.clone());
        let source = BackendSource::Service(ServiceBackend {
            namespace: service.namespace,
            name: service.name,
            port_name: KV_PEERS_PORT_NAME.to_owned(),
            family: if ipv6 { AddressFamily::IPv6 } else { AddressFamily::IPv4 },
            transport: Transport::Tcp,
            ..ServiceBackend::default()
        });
        KvPeers {
            address: None,
            port: KV_PEERS_PORT,
            backends: vec![source.into()],
            identity: Some(KvIdentity::default()),
            certificate: None,
            shared_key_file: None,
            plain_text: false,
        }
    }
}
