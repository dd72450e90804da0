//! Key-value store settings of a policy. The operator adds the peers.

use super::{SecretKeyReference, SecretReference, injection::MOUNT_PATH_PATTERN};
use crate::settings::{KvBucketSettings, KvSettings};

/// Matches the name of a store or cache, which is like that of a policy.
pub(super) const DATA_NAME_PATTERN: &str = r"^(cluster/)?[a-z0-9]+((-+|\.)[a-z0-9]+)*$";

/// An in-memory key-value store in each sidecar, with an HTTP API for the application.
#[apply(api_object)]
#[derive(Default, derive_more::Deref)]
pub struct KvSpec {
    /// Name of the store, which all policies in the namespace that use this name share. Defaults to the
    /// policy's name. To keep the data when you rename a policy, set this to the former name, which is
    /// `cluster/NAME` for a ClusterSidecarPolicy. Another name is another store.
    #[schemars(length(max = 63), regex(pattern = DATA_NAME_PATTERN))]
    pub name: Option<String>,

    #[serde(flatten)]
    #[deref]
    pub settings: KvSettings<SnapshotMount>,

    /// Keeps encrypted snapshots in an S3 bucket, so that the data outlives all pods.
    pub snapshot_bucket: Option<KvBucketSpec>,
}

/// A bucket for snapshots, and the Secrets with its keys.
#[apply(api_object)]
pub struct KvBucketSpec {
    #[serde(flatten)]
    pub settings: KvBucketSettings,

    /// Secret whose `sealKey`, of at least 16 random bytes, encrypts the snapshots. `accessKey` and `secretKey`
    /// authenticate to the store; if they are missing, the pod's identity is used.
    pub credentials_secret: SecretReference,

    /// Secret with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
    pub ca_secret: Option<SecretKeyReference>,
}

/// Where a pod persists its data across restarts.
#[apply(api_object)]
pub struct SnapshotMount {
    /// Directory under one of `injection.volumeMounts`, with space for twice the data. Each pod needs its own
    /// volume, as in a StatefulSet.
    #[schemars(length(min = 2, max = 200), regex(pattern = MOUNT_PATH_PATTERN))]
    pub mount_path: String,
}
