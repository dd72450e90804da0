//! The S3 cache of an HTTP listener: where responses are stored, and the files with the store's keys.

use super::{
    AwsKeyFiles, BackendSource, CacheFill, CacheSettings, CacheZones, HttpListener, KvCertificate,
    WeightedSource, form::MAX_BACKEND_SOURCES,
};
use crate::{
    names::{CACHE_GROUP_PORT, aws::is_s3_host},
    units::{AccountPattern, ListenAddress},
};

/// Caches responses from a listener's backends on local disk, in a bucket, or both.
#[apply(api_object)]
#[derive(educe::Educe)]
#[educe(Default)]
pub struct Cache {
    #[serde(flatten)]
    pub settings: CacheSettings,

    /// Pools the disks of several sidecars into one cache. All must have the same listener name, cache name and
    /// backends. With `local.capacity: 0`, the sidecar is a reader, which uses the members' disks and opens no port.
    pub group: Option<Box<CacheGroup>>,

    /// Fetches only the missing parts of a signed range, with a key of the sidecar's own.
    pub fill: Option<CacheFill<AwsKeyFiles>>,

    /// Prefix for all object names, so that multiple caches can share a bucket or directory.
    #[serde(default = "default_name")]
    #[schemars(length(min = 1, max = 400))]
    #[educe(Default = default_name())]
    pub name: String,

    /// File with the access key ID for the store. If this and secretKeyFile are unset, credentials come from
    /// the AWS environment: variables, a web identity, or the instance profile.
    #[schemars(length(min = 1, max = 1024))]
    pub access_key_file: Option<String>,

    /// File with the secret access key for the store.
    #[schemars(length(min = 1, max = 1024))]
    pub secret_key_file: Option<String>,

    /// File with the key that encrypts the bucket's objects. The key must be at least 16 bytes and the same for
    /// all sidecars that share the cache. Required with `bucket`, which is not used while the file is missing.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1, max = 1024))]
    pub seal_key_file: String,

    /// PEM file with the CA certificates used to verify the store. Defaults to the Mozilla root CAs.
    #[schemars(length(min = 1, max = 1024))]
    pub ca_file: Option<String>,

    /// Keys that a CLI command read from environment variables. They replace the key files and are never
    /// serialized or deserialized.
    #[serde(skip)]
    #[serde_with(skip_apply)]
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
#[apply(api_object)]
pub struct CacheGroup {
    /// Address to listen on for the other members. Defaults to all addresses of the host or pod.
    pub address: Option<ListenAddress>,

    /// Port to listen on for the other members. The pods of a Service are called on this port too.
    #[serde_inline_default(CACHE_GROUP_PORT)]
    #[schemars(range(min = 1, max = 65535))]
    pub port: u16,

    /// Sources of the members' addresses, including this sidecar's own unless it is a reader. Weights are ignored.
    #[schemars(length(min = 1, max = MAX_BACKEND_SOURCES))]
    #[serde_with(skip_apply)]
    pub members: Vec<WeightedSource>,

    /// Authenticates members with certificate files. If unset, they need an operator-issued identity with this
    /// sidecar's ServiceAccount.
    pub certificate: Option<KvCertificate>,

    /// For a reader with an operator-issued identity, the ServiceAccount that members must have. Defaults to its own.
    pub member_account: Option<AccountPattern>,

    /// For a member with an operator-issued identity, the ServiceAccounts besides its own that may read through it.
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

    /// Returns `cache.zones` or its default. AWS bills bytes that cross zones but not those from S3, so a hit from
    /// another zone would cost more than a miss.
    pub fn cache_zones(&self) -> CacheZones {
        let mut backends = self.sites.iter().flat_map(|site| &site.backends);
        let is_aws_s3 = backends.all(
            |backend| matches!(&backend.source, BackendSource::Dns(dns) if is_s3_host(dns.host.as_str())),
        );
        let default = if is_aws_s3 { CacheZones::Separate } else { CacheZones::Pooled };
        self.cache.as_ref().and_then(|cache| cache.settings.zones).unwrap_or(default)
    }
}

/// Cache store keys supplied directly rather than through files.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, derive_ctor::ctor)]
#[debug("InlineCacheKeys")]
pub struct InlineCacheKeys {
    #[ctor(into)]
    pub access_key: String,
    #[ctor(into)]
    pub secret_key: String,
    /// Key that encrypts cached responses. If `None`, it is derived from the secret access key.
    #[ctor(default)]
    pub seal_key: Option<String>,
}

fn default_name() -> String {
    "sidecar".to_owned()
}
