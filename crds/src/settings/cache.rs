//! S3 cache settings of an HTTP listener.

use super::{AWS_NAME_PATTERN, is_default};
use crate::units::{BucketName, ByteSize, Duration, HttpUrl, PathGlob, PathPrefix};

/// Maximum number of entries in `publicPrefixes`.
pub(crate) const MAX_PUBLIC_PREFIXES: u32 = 64;

/// Maximum value of `revalidateAfter` without `immutable`.
pub const MAX_REVALIDATE_AFTER: Duration = Duration::from_secs(3600);

/// Maximum value of `revalidateAfter` with `immutable`.
pub const MAX_IMMUTABLE_REVALIDATE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Which responses are cached, and where.
#[apply(api_object_with_defaults)]
pub struct CacheSettings {
    /// The cache on local disk, whose files are not encrypted. It is always enabled unless `bucket` is set.
    pub local: Option<LocalCache>,

    /// Time for which a client that a backend has allowed to read an object gets hits without another request
    /// to a backend. Signatures are not verified during this time, so the listener must be on a loopback
    /// address or a Unix socket, or all sites must have `awsSigv4`. At most 1h, or 24h with `immutable`. If it is
    /// unset, a group's reader that signs as its pod uses the members' time. Defaults to `0s`.
    pub revalidate_after: Option<Duration>,

    /// Limits `revalidateAfter` to the paths of objects that never change, such as `*.parquet` or `/models/*`. `*`
    /// also matches slashes. Required for `revalidateAfter` in a group.
    #[schemars(length(min = 1, max = 64))]
    pub immutable: Vec<PathGlob>,

    /// URL of an S3-compatible store for a cache that pods share, such as `http://minio-cache.storage:9000`.
    pub endpoint: Option<HttpUrl>,

    /// Name of an existing bucket in the store. Required with `endpoint`.
    pub bucket: Option<BucketName>,

    /// Signing region for requests to the store.
    #[schemars(length(min = 1, max = 64))]
    #[educe(Default = default_region())]
    pub region: String,

    /// Bucket addressing style. Path, which most services accept, puts the bucket in the path. VirtualHost
    /// uses `BUCKET.HOST`. Defaults to `Path`.
    #[serde(skip_serializing_if = "is_default")]
    pub addressing: AddressingStyle,

    /// Minimum size of a response in the bucket. Smaller responses would not be served faster from there.
    #[educe(Default = ByteSize::mebibytes(1))]
    pub min_size: ByteSize,

    /// Maximum size of a response in the bucket. At most 4Gi.
    #[educe(Default = ByteSize::gibibytes(4))]
    pub max_size: ByteSize,

    /// Maximum total size of responses in the bucket; for the disk, use `local.capacity`. The least recently
    /// read responses are evicted first. Defaults to `100Gi`.
    pub capacity: Option<ByteSize>,

    /// Memory for responses being written to the disk, and again for those being written to the bucket. A
    /// response is not cached if it is written too slowly.
    #[educe(Default = ByteSize::mebibytes(32))]
    pub fill_memory: ByteSize,

    /// Time to wait for the store's first byte before falling back to a backend.
    #[educe(Default = Duration::from_millis(250))]
    pub timeout: Duration,

    /// Path prefixes, `/PATH` or `HOST/PATH`, that all clients may read. Fresh responses (per Cache-Control
    /// or Expires) under these prefixes are served without revalidation. Stale responses are served while no
    /// backend is responding. A prefix without a host applies only to requests for an IP address or
    /// localhost.
    #[schemars(length(max = MAX_PUBLIC_PREFIXES))]
    pub public_prefixes: Vec<PathPrefix>,

    /// How to handle KMS-encrypted objects. Bypass does not cache them, because S3 may confirm a cached copy
    /// even for a client that cannot decrypt it. Allow caches them and serves them to any client that may
    /// read the object. Defaults to `Bypass`.
    #[serde(skip_serializing_if = "is_default")]
    pub kms_objects: KmsObjectPolicy,

    /// Whether each zone of a group has its own copy. Separate reads only from members in the pod's zone, and from
    /// a backend if there is none. Pooled reads from all members, so their capacities add up. Defaults to
    /// `Separate` for AWS S3, else `Pooled`.
    #[schemars(with = "CacheZones")]
    pub zones: Option<CacheZones>,
}

impl CacheSettings {
    pub fn has_bucket(&self) -> bool {
        self.bucket.is_some()
    }

    pub fn bucket_capacity(&self) -> ByteSize {
        self.capacity.clone().unwrap_or_else(|| ByteSize::gibibytes(100))
    }

    /// Returns the name of the bucket, or an empty string if there is none.
    pub fn bucket_name(&self) -> &str {
        self.bucket.as_ref().map_or("", BucketName::as_str)
    }

    /// Returns the store's URL for messages, or an empty string if there is no store.
    pub fn endpoint_without_query(&self) -> &str {
        self.endpoint.as_ref().map_or("", HttpUrl::without_query)
    }

    /// Returns the settings of the disk tier, or `None` if it is disabled. A cache with a bucket gets no disk
    /// tier by default, because its users rely on all cached data being encrypted.
    pub fn disk_tier(&self) -> Option<LocalCache> {
        let local = self.local.clone().or_else(|| (!self.has_bucket()).then(LocalCache::default));
        local.filter(|local| local.capacity.bytes() > 0)
    }

    /// Returns `revalidateAfter`, or `None` if every hit is revalidated.
    pub fn revalidation_interval(&self) -> Option<std::time::Duration> {
        self.revalidate_after.map(Duration::as_std).filter(|interval| !interval.is_zero())
    }
}

/// The disk tier of a cache.
#[apply(api_object_with_defaults)]
pub struct LocalCache {
    /// Maximum disk space, at least 1Mi. Responses larger than half of it are not stored. 0 disables the disk
    /// tier.
    #[educe(Default = ByteSize::gibibytes(1))]
    pub capacity: ByteSize,

    /// Directory for the cache's files. In a policy, it must be in one of `injection.volumeMounts`, and an
    /// emptyDir is used if unset. In a file, unset selects `$CACHE_DIRECTORY`, or else `~/.cache/sidecar`.
    #[schemars(length(min = 1, max = 1024))]
    pub directory: Option<String>,
}

// `K` is the source of the credentials.
/// Lets the sidecar fetch only the missing parts of a range that the client has signed. A backend first
/// authorizes the client's own request.
#[apply(api_object)]
pub struct CacheFill<K> {
    /// The key that signs those requests. It needs only permission to read objects.
    pub aws_sigv4: FillKeySettings<K>,
}

/// The region and credentials of a fill key.
#[apply(api_object)]
pub struct FillKeySettings<K> {
    /// Signing region of the backends.
    #[schemars(length(min = 1, max = 64), regex(pattern = AWS_NAME_PATTERN))]
    pub region: String,

    #[serde(flatten)]
    pub keys: K,
}

/// The S3 bucket addressing style.
#[apply(api_enum_with_default)]
pub enum AddressingStyle {
    #[default]
    Path,
    VirtualHost,
}

/// Whether KMS-encrypted objects are cached.
#[apply(api_enum_with_default)]
pub enum KmsObjectPolicy {
    #[default]
    Bypass,
    Allow,
}

/// Whether each zone of a cache group has its own copy.
#[apply(api_enum)]
pub enum CacheZones {
    Separate,
    Pooled,
}

pub(super) fn default_region() -> String {
    "us-east-1".to_owned()
}
