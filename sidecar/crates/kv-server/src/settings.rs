//! Resolves the configuration into settings for the store thread, loading key files and attaching peer
//! discovery.

use std::{sync::Arc, time::Duration};

use crds::{
    config::{BackendSource, KvBucket, KvPeers, KvStore, WeightedSource},
    names::dns_san_for_policy,
};
use sha2::{Digest, Sha256};
use sidecar_base::{problem::Problem, watched_file::WatchedFile};
use sidecar_core::discovery::BackendSetReceiver;
use sidecar_net::tls::{self, MutualTls, TrustedPeers};
use tokio::{sync::watch, task::spawn_blocking};

use super::{
    bucket::{Bucket, S3Bucket},
    peers::{PeerTrust, SharedKey},
    snapshot_settings::SnapshotSettings,
};

/// The resolved settings that the store receives at startup and on each reconfiguration.
#[derive(Clone)]
pub(super) struct StoreSettings {
    pub(super) group: String,
    pub(super) digest_key: [u8; 16],
    pub(super) max_size: usize,
    pub(super) peers: Option<PeerSettings>,
    pub(super) snapshot: Option<SnapshotSettings>,
    source: Arc<SettingsSource>,
}

/// What the settings are derived from. It is kept to derive them again when the shared key changes.
struct SettingsSource {
    config: KvStore,
    discovered_peers: BackendSetReceiver,
    tls: tls::TlsStore,
    shared_key: Option<WatchedFile<SharedKey>>,
}

/// How peers are discovered and authenticated.
#[derive(Clone)]
pub(super) struct PeerSettings {
    pub(super) discovered_peers: BackendSetReceiver,
    /// Whether the peer list may be incomplete, which is the case when it includes static addresses.
    pub(super) may_omit_members: bool,
    pub(super) trust: PeerTrust,
}

/// Checks that the files referenced by `config` can be loaded.
pub fn validate_config(config: &KvStore, tls: &tls::TlsStore) -> Result<(), Problem> {
    let bucket = config.snapshot_bucket.iter().try_for_each(|bucket| S3Bucket::new(bucket).open().map(drop));
    bucket.map_err(|problem| problem.with_path_prefix("kv.snapshotBucket"))?;
    StoreSettings::load(config, watch::Sender::default().subscribe(), tls).map(drop)
}

impl StoreSettings {
    /// Returns the settings for a new node, with a fresh boot ID and seed.
    pub(super) fn node_settings(&self) -> gossip::NodeSettings {
        gossip::NodeSettings {
            group: self.group.clone(),
            max_size: self.max_size,
            digest_key: self.digest_key,
            boot_id: fastrand::u64(..),
            seed: fastrand::u64(..),
        }
    }

    /// Resolves `config` into settings. `tls` provides the sidecar's identity.
    pub(super) fn load(
        config: &KvStore,
        discovered_peers: BackendSetReceiver,
        tls: &tls::TlsStore,
    ) -> Result<Self, Problem> {
        let shared_key = config.peers.as_ref().and_then(|peers| peers.shared_key_file.as_ref());
        let shared_key = shared_key.map(|path| WatchedFile::load(path)).transpose();
        let shared_key = shared_key.map_err(|problem| problem.with_path_prefix("kv.peers.sharedKeyFile"))?;
        Self::from_source(&Arc::new(SettingsSource {
            config: config.clone(),
            discovered_peers,
            tls: tls.clone(),
            shared_key,
        }))
    }

    /// Returns the new settings once the file of the shared key has changed.
    pub(super) async fn reload_shared_key(&self) -> Option<Self> {
        let (source, snapshot) = (Arc::clone(&self.source), self.snapshot.clone());
        let reloaded = spawn_blocking(move || {
            match source.shared_key.as_ref()?.refresh()? {
                Ok(_) => tracing::info!("the shared key has changed; reconnecting to the peers"),
                Err(error) => tracing::error!(%error, "the shared key is broken; rejecting all peers"),
            }
            Self::from_source(&source)
                .map(|settings| Self { snapshot, ..settings })
                .inspect_err(|error| tracing::error!(%error, "failed to apply the shared key"))
                .ok()
        });
        reloaded.await.ok()?
    }

    /// Returns the settings for the same data without peers or a bucket. They hold no subscription to the peers' sources.
    pub(super) fn without_peers(&self) -> Self {
        let source = SettingsSource {
            config: KvStore { snapshot_bucket: None, ..self.source.config.clone() },
            discovered_peers: watch::Sender::default().subscribe(),
            tls: self.source.tls.clone(),
            shared_key: None,
        };
        Self { peers: None, source: Arc::new(source), ..self.clone() }
    }

    pub(super) fn redis_waits_for_peers(&self) -> bool {
        self.source.config.settings.redis.as_ref().is_none_or(|redis| redis.wait_for_peers)
    }

    pub(super) fn cache_databases(&self) -> &[u8] {
        self.source.config.settings.redis.as_ref().map_or(&[], |redis| &redis.cache_databases)
    }

    pub(super) fn bucket(&self) -> Option<&KvBucket> {
        self.source.config.snapshot_bucket.as_ref()
    }

    pub(super) fn sync_timeout(&self) -> Option<Duration> {
        Some(self.source.config.peers.as_ref()?.sync_timeout?.as_std())
    }

    pub(super) fn has_shared_key(&self) -> bool {
        self.source.shared_key.is_some()
    }

    fn from_source(source: &Arc<SettingsSource>) -> Result<Self, Problem> {
        let SettingsSource { config, discovered_peers, tls, shared_key } = &**source;
        let shared_key = shared_key.as_ref().map(|file| Arc::clone(&file.current()));
        let digest_key = match (&config.digest_key, &shared_key) {
            (Some(text), _) => Sha256::digest(text).into(),
            (None, Some(shared_key)) => shared_key.digest_key(&config.group)?,
            (None, None) => [0; 32],
        };
        let peers = config.peers.as_ref().map(|peers| {
            let is_static = |source: &WeightedSource| matches!(source.source, BackendSource::Addresses(_));
            Ok::<_, Problem>(PeerSettings {
                discovered_peers: discovered_peers.clone(),
                may_omit_members: config.peer_sources().iter().any(is_static),
                trust: resolve_trust(peers, &config.group, shared_key.as_deref(), tls)?,
            })
        });
        let mut truncated_key = [0; 16];
        truncated_key.copy_from_slice(&digest_key[..16]);
        Ok(Self {
            source: Arc::clone(source),
            group: config.group.clone(),
            digest_key: truncated_key,
            max_size: usize::try_from(config.settings.max_size.bytes()).unwrap_or(usize::MAX),
            peers: peers.transpose()?,
            snapshot: config.settings.snapshot.as_ref().map(|snapshot| SnapshotSettings {
                directory: snapshot.location.directory.clone().into(),
                interval: snapshot.interval.as_std(),
                key: None,
            }),
        })
    }
}

fn resolve_trust(
    peers: &KvPeers,
    group: &str,
    shared_key: Option<&SharedKey>,
    tls: &tls::TlsStore,
) -> Result<PeerTrust, Problem> {
    if let Some(files) = &peers.certificate {
        let certificate =
            tls.load_peer_tls(files).map_err(|problem| problem.with_path_prefix("kv.peers.certificate"))?;
        return Ok(PeerTrust::Tls(certificate));
    }
    match shared_key {
        _ if peers.identity.is_some() => Ok(match group.split_once('/') {
            Some((namespace, policy)) => {
                let group = TrustedPeers::Group(dns_san_for_policy(namespace, policy));
                PeerTrust::Tls(Arc::new(MutualTls::new(tls.identity().clone(), group, &[])))
            }
            None => PeerTrust::RejectAll,
        }),
        Some(shared_key) => Ok(PeerTrust::Tls(Arc::new(shared_key.issue_certificate(group)?))),
        None => Ok(PeerTrust::PlainText),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_trust_requires_namespaced_group() {
        let trust = |group: &str| {
            let peers = "{identity: {}, backends: [{addresses: ['10.0.0.1:15471']}]}";
            let config: KvStore =
                serde_yaml::from_str(&format!("{{group: {group}, peers: {peers}}}")).unwrap();
            let settings =
                StoreSettings::load(&config, watch::Sender::default().subscribe(), &tls::TlsStore::default());
            settings.unwrap().peers.unwrap().trust
        };
        assert!(matches!(trust("shop/web"), PeerTrust::Tls(_)));
        assert!(matches!(trust("shop"), PeerTrust::RejectAll));
    }
}
