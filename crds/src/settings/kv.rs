//! Key-value store settings: port, size, snapshots and the Redis protocol.

use serde_json::json;

use crate::{
    names::KV_PEERS_PORT,
    schema,
    units::{BucketName, ByteSize, Duration, HttpUrl},
};

/// Default port of the HTTP API.
pub const DEFAULT_KV_PORT: u16 = 7070;

/// Minimum store size, in bytes. A smaller store could be filled by a single large value.
pub const MIN_KV_SIZE: u64 = 4 << 20;
pub const MAX_KV_SIZE: u64 = 64 << 30;

/// An in-memory key-value store in each sidecar, with an HTTP API for the application.
#[apply(api_object_with_defaults)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "!(self.port in [15470, 15471])",
    "message": "port must not be 15470 or 15471, which the sidecar uses itself: choose another",
    "refusedIf": "`port` is 15470 or 15471, which the sidecar uses itself",
}), json!({
    "rule": "quantity(string(self.maxSize)).compareTo(quantity('4Mi')) >= 0 && quantity(string(self.maxSize)).compareTo(quantity('64Gi')) <= 0",
    "message": "maxSize must be 4Mi to 64Gi",
    "refusedIf": "`maxSize` is less than 4Mi or more than 64Gi",
}), json!({
    "rule": "!has(self.redis) || !(self.redis.port in [self.port, 15470, 15471, 15472, 15473])",
    "message": "redis.port must not be kv.port or 15470 to 15473, which the sidecar uses itself: choose another",
    "refusedIf": "`redis.port` equals `port`, or is 15470 to 15473",
})]))]
pub struct KvSettings<D> {
    /// Port of the store's HTTP API.
    #[schemars(range(min = 1, max = 65535))]
    #[educe(Default = DEFAULT_KV_PORT)]
    pub port: u16,

    /// Size of the store, of which keys and values can use 80%. Writes beyond that get 507; the rest is
    /// reserved for concurrent writes on peers. In a policy, the sidecar's memory limit must be at least 32Mi
    /// higher than this size; if you set no limit, the operator allows 64Mi of headroom.
    #[educe(Default = ByteSize::mebibytes(64))]
    pub max_size: ByteSize,

    /// Writes snapshots, so that data survives even if all sidecars stop.
    pub snapshot: Option<KvSnapshotSettings<D>>,

    /// Also serves the store to Redis clients, on loopback.
    pub redis: Option<KvRedisSettings>,
}

/// The store's port for Redis clients.
#[apply(api_object_with_defaults)]
pub struct KvRedisSettings {
    /// Port for Redis clients.
    #[schemars(range(min = 1, max = 65535))]
    #[educe(Default = 6379)]
    pub port: u16,

    /// Acknowledges a write once the reachable peers have it, or after a second.
    #[educe(Default = true)]
    pub wait_for_peers: bool,

    /// Databases, from 0 to 15, whose oldest keys are evicted when the store is full. In database 0, only keys
    /// with a TTL are evicted.
    #[schemars(length(max = 16), inner(range(max = 15)), transform = schema::atomic_list)]
    pub cache_databases: Vec<u8>,
}

/// Periodic snapshots of the key-value store.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "duration(self.interval) >= duration('1s')",
    "message": "interval must be at least 1s",
    "refusedIf": "`interval` is less than 1s",
})]))]
pub struct KvSnapshotSettings<D> {
    #[serde(flatten)]
    pub location: D,

    /// Interval between snapshots. A snapshot is also written at shutdown.
    #[serde(default = "default_snapshot_interval")]
    pub interval: Duration,
}

/// The bucket with a store's snapshots.
#[apply(api_object)]
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "duration(self.interval) >= duration('1s')",
    "message": "interval must be at least 1s",
    "refusedIf": "`interval` is less than 1s",
})]))]
pub struct KvBucketSettings {
    /// Name of an existing bucket.
    pub name: BucketName,

    /// URL of an S3-compatible store, such as `http://minio:9000`. Defaults to AWS's endpoint for `region`.
    pub endpoint: Option<HttpUrl>,

    /// Region of the bucket.
    #[serde(default = "super::cache::default_region")]
    #[schemars(length(min = 1, max = 64))]
    pub region: String,

    /// Folder in the bucket, under which each store has its own. If a policy omits it, the operator uses the UID of
    /// the namespace `kube-system`, so that clusters do not share their data.
    #[schemars(length(min = 1, max = 256))]
    pub prefix: Option<String>,

    /// Interval between snapshots while the data changes. A pod also writes one when it stops.
    #[serde(default = "default_snapshot_interval")]
    pub interval: Duration,
}

impl<D> KvSettings<D> {
    /// Returns the ports on which the store serves the application.
    pub fn client_ports(&self) -> impl Iterator<Item = u16> {
        std::iter::once(self.port).chain(self.redis.as_ref().map(|redis| redis.port))
    }

    /// Returns `true` if a policy's store listens on `port`, for the application or for peers.
    pub fn uses_port(&self, port: u16) -> bool {
        port == KV_PEERS_PORT || self.client_ports().any(|own| own == port)
    }

    /// Returns a copy with the snapshot location converted by `convert`.
    pub fn map_snapshot_location<E>(&self, convert: impl FnOnce(&D) -> E) -> KvSettings<E> {
        let snapshot = self.snapshot.as_ref();
        KvSettings {
            port: self.port,
            max_size: self.max_size.clone(),
            redis: self.redis.clone(),
            snapshot: snapshot.map(|KvSnapshotSettings { location: directory, interval }| {
                KvSnapshotSettings { location: convert(directory), interval: *interval }
            }),
        }
    }
}

pub(crate) fn default_snapshot_interval() -> Duration {
    Duration::from_secs(300)
}
