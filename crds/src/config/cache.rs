//! The S3 cache of an HTTP listener: where responses are stored, and the files with the store's keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    AwsKeyFiles, CacheFill, CacheSettings, HttpListener, KvCertificate, WeightedSource,
    form::MAX_BACKEND_SOURCES,
};
use crate::{
    names::CACHE_GROUP_PORT,
    units::{AccountPattern, ListenAddress},
};

/// Caches responses from a listener's backends on local disk, in a bucket, or both.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, educe::Educe)]
#[educe(Default)]
#[serde(rename_all = "camelCase")]
pub struct Cache {
    #[serde(flatten)]
    pub settings: CacheSettings,

    /// Pools the disks of several sidecars into one cache. All must have the same listener name, cache name and
    /// backends. With `local.capacity: 0`, the sidecar is a reader, which uses the members' disks and opens no port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<Box<CacheGroup>>,

    /// Fetches only the missing parts of a signed range, with a key of the sidecar's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fill: Option<CacheFill<AwsKeyFiles>>,

    /// Prefix for all object names, so that multiple caches can share a bucket or directory.
    #[serde(default = "default_name")]
    #[schemars(length(min = 1, max = 400))]
    #[educe(Default = default_name())]
    pub name: String,

    /// File with the access key ID for the store. If this and secretKeyFile are unset, credentials come from
    /// the AWS environment: variables, a web identity, or the instance profile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub access_key_file: Option<String>,

    /// File with the secret access key for the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub secret_key_file: Option<String>,

    /// File with the key that encrypts the bucket's objects. The key must be at least 16 bytes and the same for
    /// all sidecars that share the cache. Required with `bucket`, which is not used while the file is missing.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 1024))]
    pub seal_key_file: String,

    /// PEM file with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: Option<String>,

    /// Keys that a CLI command read from environment variables. They replace the key files and are never
    /// serialized or deserialized.
    #[serde(skip)]
    pub inline_keys: Option<InlineCacheKeys>,
}

impl Cache {
    /// Creates a cache with default options. `seal_key_file` holds the key that encrypts cached objects.
    pub fn new(settings: CacheSettings, seal_key_file: String) -> Self {
        Self { settings, seal_key_file, ..Self::default() }
    }

    /// Returns `true` if the sidecar sends its reads to a group without being a member, because it has no disk.
    pub fn is_group_reader(&self) -> bool {
        self.group.is_some() && self.settings.disk_tier().is_none()
    }

    /// Creates a cache whose keys are held in memory, for CLI commands that maintain the store. By default,
    /// the encryption key is derived from the secret access key.
    pub fn with_inline_keys(settings: CacheSettings, keys: InlineCacheKeys) -> Self {
        Self { inline_keys: Some(keys), ..Self::new(settings, String::new()) }
    }
}

/// The sidecars that share their cached bytes over mutual TLS.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CacheGroup {
    /// Address to listen on for the other members. Defaults to all addresses of the host or pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<ListenAddress>,

    /// Port to listen on for the other members. The pods of a Service are called on this port too.
    #[serde(default = "default_group_port")]
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,

    /// Sources of the members' addresses, including this sidecar's own unless it is a reader. Weights are ignored.
    #[schemars(length(min = 1, max = MAX_BACKEND_SOURCES))]
    pub members: Vec<WeightedSource>,

    /// Authenticates members with certificate files. If unset, they need an operator-issued identity with this
    /// sidecar's ServiceAccount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<KvCertificate>,

    /// For a reader with an operator-issued identity, the ServiceAccount that members must have. Defaults to its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_account: Option<AccountPattern>,

    /// For a member with an operator-issued identity, the ServiceAccounts besides its own that may read through it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    pub readers: Vec<AccountPattern>,
}

impl HttpListener {
    pub fn cache_group(&self) -> Option<&CacheGroup> {
        self.cache.as_ref()?.group.as_deref()
    }

    /// Returns the cache group if this sidecar is a member, and so listens on its port.
    pub fn served_cache_group(&self) -> Option<&CacheGroup> {
        self.cache.as_ref().filter(|cache| !cache.is_group_reader())?.group.as_deref()
    }
}

/// Cache store keys supplied directly rather than through files.
#[derive(derive_more::Debug, Clone, PartialEq, Eq)]
#[debug("InlineCacheKeys")]
pub struct InlineCacheKeys {
    pub access_key: String,
    pub secret_key: String,
    /// Key that encrypts cached responses. If `None`, it is derived from the secret access key.
    pub seal_key: Option<String>,
}

impl InlineCacheKeys {
    pub fn new(access_key: impl Into<String>, secret_key: impl Into<String>) -> Self {
        Self { access_key: access_key.into(), secret_key: secret_key.into(), seal_key: None }
    }
}

fn default_name() -> String {
    "sidecar".to_owned()
}

fn default_group_port() -> u16 {
    CACHE_GROUP_PORT
}
