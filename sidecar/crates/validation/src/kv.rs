//! Validation of the key-value store settings.

use crds::{
    config::{KvPeers, KvSettings, KvStore, MAX_KV_SIZE, MIN_KV_SIZE},
    units::Duration,
};

use super::{common, field_scope::FieldScope};

/// Minimum time between snapshots. With a shorter interval, the store would do little but write snapshots.
const MIN_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);

/// The name of the store and its client socket in logs and errors.
pub const KV_STORE_DISPLAY_NAME: &str = "key-value store";

/// The name of the socket for peer connections in logs and errors.
pub const KV_PEERS_DISPLAY_NAME: &str = "key-value peers";

/// The name of the socket for Redis clients in logs and errors.
pub const KV_REDIS_DISPLAY_NAME: &str = "key-value store (Redis)";

pub(super) fn check_kv_store(store: &KvStore, scope: &mut FieldScope<'_>) {
    let KvSettings { max_size, snapshot, .. } = &store.settings;
    if !(MIN_KV_SIZE..=MAX_KV_SIZE).contains(&max_size.bytes()) {
        let message = format!("{max_size} is out of range for a store");
        scope.field("maxSize").report(message, "use a size from 4Mi to 64Gi");
    }
    let bucket = store.snapshot_bucket.as_ref();
    for (field, interval) in [
        ("snapshot.interval", snapshot.as_ref().map(|snapshot| snapshot.interval)),
        ("snapshotBucket.interval", bucket.map(|bucket| bucket.settings.interval)),
    ] {
        if let Some(interval) = interval.filter(|interval| *interval < MIN_SNAPSHOT_INTERVAL) {
            scope.field(field).report(format!("{interval} is too short"), "use a duration of at least 1s");
        }
    }
    let mut databases = store.settings.redis.iter().flat_map(|redis| &redis.cache_databases);
    if let Some(database) = databases.find(|database| **database > 15) {
        let message = format!("database {database} does not exist");
        scope.field("redis.cacheDatabases").report(message, "use numbers from 0 to 15");
    }
    if let Some(peers) = &store.peers {
        self::check_peers(peers, &mut scope.field("peers"));
    }
}

fn check_peers(peers: &KvPeers, scope: &mut FieldScope<'_>) {
    if peers.address.as_ref().is_some_and(|address| address.ip().is_none()) {
        let remedy = "use an IP address, such as 0.0.0.0 for all interfaces";
        scope.field("address").report("peers cannot connect to a Unix socket", remedy);
    }
    let methods = [
        ("identity", peers.identity.is_some()),
        ("certificate", peers.certificate.is_some()),
        ("sharedKeyFile", peers.shared_key_file.is_some()),
        ("plainText", peers.plain_text),
    ];
    let methods: Vec<&str> = methods.iter().filter(|(_, set)| *set).map(|(name, _)| *name).collect();
    if methods.len() != 1 {
        let message = match methods.as_slice() {
            [] => "no certificate or shared key is configured for peers".to_owned(),
            several => format!(
                "{} peer authentication methods are configured: {}",
                several.len(),
                several.join(", ")
            ),
        };
        scope.report(message, "set exactly one of identity, certificate, sharedKeyFile and plainText: true");
    }
    // Pass no listen address, because a store may list itself as a peer. That lets all stores share one peer
    // list.
    common::check_sources("backends", &peers.backends, None, scope);
}
