//! Configuration of the key-value store: its HTTP API, peers and snapshots.

use super::{KvBucketSettings, KvSettings, WeightedSource, form::MAX_BACKEND_SOURCES, loopback};
use crate::{
    names::KV_PEERS_PORT,
    units::{Duration, ListenAddress},
};

/// An in-memory key-value store that the application accesses over HTTP and that replicates to its peers.
#[apply(api_object_with_defaults)]
pub struct KvStore {
    /// Address of the HTTP API. `127.0.0.1` serves only local clients. Use `unix:/path` for a Unix socket.
    #[educe(Default = loopback())]
    pub address: ListenAddress,

    /// `maxSize` must be the same on all peers, so that each can hold all data. A store that is 80% full
    /// rejects client writes with 507, but still accepts replicated values.
    #[serde(flatten)]
    pub settings: KvSettings<SnapshotDirectory>,

    /// Replication group. Only stores in the same group share data. The operator sets it to
    /// `NAMESPACE/POLICY`.
    #[schemars(length(min = 1, max = 320))]
    #[educe(Default = "default")]
    pub group: String,

    /// Secret key for the digests that peers compare, so that outsiders cannot predict them. Must be the same
    /// on all peers. Defaults to a key derived from the shared key, if any.
    #[schemars(length(min = 1, max = 128))]
    pub digest_key: Option<String>,

    /// Peers to replicate with. If unset, the store is standalone.
    pub peers: Option<KvPeers>,

    /// Keeps encrypted snapshots in an S3 bucket. A store without running peers restores them before it is ready.
    pub snapshot_bucket: Option<KvBucket>,
}

/// A bucket for snapshots, and the files with its keys.
#[apply(api_object)]
pub struct KvBucket {
    #[serde(flatten)]
    pub settings: KvBucketSettings,

    /// File with the key that encrypts the snapshots, of at least 16 bytes.
    #[schemars(length(min = 1, max = 1024))]
    pub seal_key_file: String,

    /// File with the access key ID. If this and secretKeyFile are unset, credentials come from the AWS environment.
    #[schemars(length(min = 1, max = 1024))]
    pub access_key_file: Option<String>,

    /// File with the secret access key.
    #[schemars(length(min = 1, max = 1024))]
    pub secret_key_file: Option<String>,

    /// PEM file with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: Option<String>,
}

/// The peers of a store. Exactly one of `identity`, `certificate`, `sharedKeyFile` and `plainText` must be
/// set.
#[apply(api_object)]
pub struct KvPeers {
    /// Address to listen on for peers. Defaults to all addresses of the host or pod.
    pub address: Option<ListenAddress>,

    /// Port that peers connect to.
    #[serde_inline_default(KV_PEERS_PORT)]
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,

    /// Sources of peer addresses. May include this store.
    #[schemars(length(min = 1, max = MAX_BACKEND_SOURCES))]
    #[serde_with(skip_apply)]
    pub backends: Vec<WeightedSource>,

    /// Authenticates peers by their operator-issued identity. Peers in the same group are accepted.
    pub identity: Option<KvIdentity>,

    /// Authenticates peers with certificate files. Any peer signed by the CA is accepted.
    pub certificate: Option<KvCertificate>,

    /// File with a key of at least 16 bytes, shared by all peers. Traffic is encrypted using certificates
    /// derived from it.
    #[schemars(length(min = 1, max = 1024))]
    pub shared_key_file: Option<String>,

    /// Disables authentication and encryption. Anyone who can reach the port or intercept traffic can read
    /// and write all data.
    pub plain_text: bool,

    /// Time after which a new store becomes ready, though silent peers may have keys that it lacks. If unset, it waits.
    pub sync_timeout: Option<Duration>,
}

/// Identity-based peer authentication. Has no options.
#[apply(api_object)]
#[derive(Default)]
pub struct KvIdentity {}

/// The certificate and CAs for mutual TLS between peers.
#[apply(api_object)]
pub struct KvCertificate {
    /// PEM file with the certificate, followed by any intermediates. Must be valid for server and client
    /// authentication.
    #[schemars(length(min = 1, max = 1024))]
    pub certificate_file: String,

    /// PEM file with the certificate's private key.
    #[schemars(length(min = 1, max = 1024))]
    pub key_file: String,

    /// PEM file with the CAs that issue peer certificates. Use dedicated CAs: any certificate they sign is
    /// accepted.
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: String,
}

/// Where data is persisted across restarts.
#[apply(api_object)]
pub struct SnapshotDirectory {
    /// An existing directory used only by this store. It needs space for twice the size of the stored data.
    #[schemars(length(min = 1, max = 1024))]
    pub directory: String,
}

impl KvStore {
    /// Returns the address and port for Redis clients. They are not authenticated, so it is always on loopback.
    pub fn redis_socket(&self) -> Option<(ListenAddress, u16)> {
        let ip = self.address.ip().filter(|ip| ip.is_loopback());
        Some((ip.map_or_else(loopback, ListenAddress::Ip), self.settings.redis.as_ref()?.port))
    }

    /// Returns the sources of peer addresses.
    pub fn peer_sources(&self) -> &[WeightedSource] {
        self.peers.as_ref().map_or(&[], |peers| &peers.backends)
    }
}
