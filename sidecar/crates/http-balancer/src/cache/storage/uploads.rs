//! Stores the bodies of uploads on the disk, under keys that no request has.

use std::ops::Range;

use ring::rand::{self, SystemRandom};
use sidecar_s3_cache::{CacheKey, DiskFill, ObjectVersion};

use super::{Source, Storage};
use crate::{cache::uploads::StoredPart, stream::CachedBodyStream};

impl Storage {
    pub(in crate::cache) fn start_upload(&self, length: u64) -> Option<(CacheKey, DiskFill)> {
        let key = CacheKey(rand::generate(&SystemRandom::new()).ok()?.expose());
        let version = ObjectVersion {
            id: [0; 16],
            size: length,
            modified: 0,
            response_headers: Default::default(),
            has_complete_headers: false,
        };
        Some((key, self.disk().filter(|_| length > 0)?.start_fill(key, &version, false, 0..length)?))
    }

    pub(in crate::cache) fn evict_upload(&self, key: &CacheKey) {
        self.disk().into_iter().for_each(|disk| disk.evict(key));
    }

    /// Opens `range` of the object that consists of `parts`, if all of its bytes are stored.
    pub(in crate::cache) async fn open_upload(
        &self,
        parts: &[StoredPart],
        range: Range<u64>,
    ) -> Option<CachedBodyStream> {
        Source::Disk(self.disk()?.read_joined(parts, range).await?.without_counting_hits()).open().await
    }
}
