//! Remembers which version the origin has let a striped read have, so that a slow client gets all of it even after its
//! signature has expired. A member learns this from the origin or from another member, but never from a reader.

use std::time::{Duration, Instant};

use quick_cache::sync::Cache as Map;
use sidecar_s3_cache::CacheKey;

use super::EtagDigest;
use crate::cache::stripes::ReadId;

const MAX_READS: usize = 16 * 1024;
/// How long a member repeats a decision. A response that stays open for longer has to be authorized again.
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);

pub(in crate::cache) struct AuthorizedReads(Map<(ReadId, CacheKey), (EtagDigest, Instant)>);

impl AuthorizedReads {
    pub(in crate::cache) fn new() -> Self {
        Self(Map::new(MAX_READS))
    }

    /// Keeps the first decision about a read, so that using it does not extend it.
    pub(in crate::cache) fn record(&self, id: ReadId, key: CacheKey, version: EtagDigest) {
        if self.0.peek(&(id, key)).is_none() {
            self.0.insert((id, key), (version, Instant::now()));
        }
    }

    pub(in crate::cache) fn find(&self, id: ReadId, key: CacheKey) -> Option<EtagDigest> {
        let (version, authorized_at) = self.0.get(&(id, key))?;
        (authorized_at.elapsed() < MAX_AGE).then_some(version)
    }
}
