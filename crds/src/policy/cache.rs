//! S3 cache settings of a policy. The operator adds an object name prefix, so that policies sharing a bucket
//! have separate caches.

use serde_json::json;

use super::{
    SecretKeyReference, SecretReference, aws::AwsKeysSecret, kv::DATA_NAME_PATTERN,
    secret::SECRET_NAME_PATTERN,
};
use crate::{
    settings::{CacheFill, CacheSettings},
    units::AccountPattern,
};

/// Key of the access key ID in the cache's credentials Secret.
pub const ACCESS_KEY_FIELD: &str = "accessKey";
pub const SECRET_KEY_FIELD: &str = "secretKey";
pub const ENCRYPTION_KEY_FIELD: &str = "sealKey";

/// Caches responses from the listener's backends on local disk, in a bucket that all pods of the policy
/// share, or both.
#[apply(api_object)]
// These CEL rules bind each size to a variable to lower their estimated cost. API servers before Kubernetes
// 1.34 assume that each direct field access reads 3 MiB, and would reject the CRD as too costly.
#[schemars(extend("x-kubernetes-validations" = [json!({
    "rule": "[self.maxSize].all(most, quantity(string(most)).compareTo(quantity('4Gi')) <= 0)",
    "message": "maxSize must be at most 4Gi, because an object is stored in one piece",
    "refusedIf": "`maxSize` is more than 4Gi",
}), json!({
    "rule": "[self.minSize].all(least, [self.maxSize].all(most, quantity(string(least)).compareTo(quantity(string(most))) <= 0))",
    "message": "minSize must not be larger than maxSize",
    "refusedIf": "`minSize` is larger than `maxSize`",
}), json!({
    "rule": "has(self.endpoint) == has(self.bucket) && has(self.bucket) == has(self.credentialsSecret)",
    "message": "endpoint, bucket and credentialsSecret belong together: set all three, or none to cache only on local disk",
    "refusedIf": "only some of `endpoint`, `bucket` and `credentialsSecret` are set",
})]))]
pub struct CacheSpec {
    /// Name of the cache's group, and of its data on disk and in the bucket. Defaults to `kv.name`, or else
    /// the policy's name. To keep the data when you rename a policy, set this to the former name. A policy's
    /// groups and its store have the same name.
    #[schemars(length(max = 63), regex(pattern = DATA_NAME_PATTERN))]
    pub name: Option<String>,

    #[serde(flatten)]
    pub settings: CacheSettings,

    /// Pools the disks of the pods that have the same cache name and ServiceAccount. `{}` enables it.
    pub group: Option<CacheGroupSpec>,

    /// Fetches only the missing parts of a signed range, with a key of the sidecar's own.
    pub fill: Option<CacheFill<AwsKeysSecret>>,

    /// Secret with the bucket's credentials. `sealKey` encrypts cached responses and must be at least 16
    /// random bytes (`openssl rand -base64 32`); if it is missing, the bucket is not used. `accessKey` and
    /// `secretKey` authenticate to the store; if they are missing, the pod's web identity is used.
    pub credentials_secret: Option<SecretReference>,

    /// Secret with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
    pub ca_secret: Option<SecretKeyReference>,
}

/// The pods that share their cached bytes over mutual TLS.
#[apply(api_object)]
pub struct CacheGroupSpec {
    /// Port on the pod's IP for the other members. Defaults to 15474, plus one for each earlier listener that has a
    /// group.
    #[schemars(range(min = 1, max = 65535))]
    pub port: Option<u16>,

    /// Makes the pods readers of another policy's group, which outlives them. Requires `local.capacity: 0`, and the
    /// same listener name, backends and `port` as that policy.
    pub members: Option<CacheGroupMembers>,

    /// ServiceAccounts besides the members' own that may read through the group.
    #[schemars(length(max = 64))]
    pub readers: Vec<AccountPattern>,
}

/// The pods that store a group's data.
#[apply(api_object)]
pub struct CacheGroupMembers {
    /// The members' `cache.name`, which defaults to the name of their SidecarPolicy in the same namespace.
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_NAME_PATTERN))]
    pub policy: String,

    /// The ServiceAccount that a member must have. Defaults to the one in the same namespace whose name is `policy`.
    pub account: Option<AccountPattern>,
}

impl CacheGroupMembers {
    /// Returns the members' ServiceAccount for readers in `namespace`, or `None` if that is no valid name.
    pub fn account_in(&self, namespace: &str) -> Option<AccountPattern> {
        self.account.clone().or_else(|| format!("{namespace}/{}", self.policy).parse().ok())
    }
}
