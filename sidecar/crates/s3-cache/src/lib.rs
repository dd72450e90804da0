//! Storage layer of the S3 cache: a [local directory](DiskCache), and a bucket, called the *store*, that holds
//! cached objects for all sidecars of a policy. Both are independent of HTTP and of access control.

mod breaker;
mod bucket;
pub mod credentials;
mod disk;
mod error;
mod metrics;

use std::hash::{Hash, Hasher};

use bytes::Bytes;

#[cfg(any(test, feature = "fuzzing"))]
pub use self::bucket::fuzzing;
use self::error::Result;
pub use self::{
    bucket::{
        Cache, CacheRead, CachedObject, Fill, MAX_RESPONSE_HEADERS_BYTES, ObjectClient, OriginId,
        PendingLookup, ResponseInterceptor, derive_encryption_key, is_valid_encryption_key,
        s3_client_for_local_listener,
    },
    disk::{
        DiskCache, DiskDirectory, DiskFill, DiskLease, DiskObject, DiskRead, DiskReservation, DiskRoom,
        DiskSettings,
    },
    error::{StoreError, root_cause},
    metrics::{CacheStoreMetrics, DESCRIPTORS, ObstacleCounts, StoreObstacle},
};

/// The key under which an object is stored: a SHA-256 hash of everything that identifies the object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}", hex::encode(_0))]
pub struct CacheKey(pub [u8; 32]);

/// A request looks its key up many times, and a part of a SHA-256 hash spreads as well as all of it.
impl Hash for CacheKey {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.first_chunk().copied().map_or(0, u64::from_ne_bytes));
    }
}

/// Identifies one version of an object.
pub type VersionId = [u8; 16];

/// One version of an object, as its origin describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectVersion {
    pub id: VersionId,
    /// Size of the entire object in bytes.
    pub size: u64,
    /// Last-modified time in Unix seconds. A newer version replaces an older one.
    pub modified: u64,
    pub response_headers: Bytes,
    /// Whether the stored response headers include every header that a client may ask for. When an index is
    /// updated, complete headers replace incomplete ones.
    pub has_complete_headers: bool,
}

/// The number and total size of the objects in a cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// Number of objects that are at least partially stored.
    pub objects: u64,
    /// Stored size, including encryption overhead.
    pub bytes: u64,
}

/// The result of verifying all cached objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VerifyReport {
    pub valid_objects: u64,
    /// Number of corrupt objects, which have been deleted.
    pub corrupt_objects: u64,
}

impl CacheKey {
    /// Parses a key as it is displayed, in lowercase.
    fn from_hex(text: &str) -> Option<Self> {
        let key = hex::FromHex::from_hex(text).ok()?;
        (!text.bytes().any(|digit| digit.is_ascii_uppercase())).then_some(Self(key))
    }

    /// Returns the first 32 bits of the key, which is enough to tell most objects apart.
    fn short_hash(self) -> u32 {
        let [a, b, c, d, ..] = self.0;
        u32::from_be_bytes([a, b, c, d])
    }
}
