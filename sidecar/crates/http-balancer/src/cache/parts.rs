//! Remembers which bytes the parts of multipart objects cover, so that downloads by `partNumber` can be served from
//! the cache. Only the origin's responses tell that.

use std::{ops::Range, sync::Arc};

use quick_cache::sync::Cache as Map;
use sidecar_http_types::message::{RequestHead, ResponseHead};
use sidecar_s3_cache::{CacheKey, VersionId};

use super::{compose::has_prefix, key::wants_checksums, record::ObjectRecord};
use crate::upstream::read::body_range;

const MAX_PARTS: usize = 16 * 1024;
/// Leaves room for the part count and a checksum.
const MAX_HEADER_BYTES: usize = 256;

/// An object version, a part number, and whether checksums were requested.
type PartId = (CacheKey, VersionId, u16, bool);

pub(super) struct KnownParts(Map<PartId, Arc<Part>>);

pub(super) struct Part {
    pub(super) range: Range<u64>,
    /// The response headers that the stored head lacks.
    pub(super) headers: Vec<(String, String)>,
}

impl KnownParts {
    pub(super) fn new() -> Self {
        Self(Map::new(MAX_PARTS))
    }

    pub(super) fn find(
        &self,
        record: &ObjectRecord,
        number: u16,
        request: &RequestHead,
    ) -> Option<Arc<Part>> {
        self.0.get(&part_id(record, number, request))
    }

    /// Records the origin's response to a request for a part. It must confirm the version in `record`.
    pub(super) fn record(
        &self,
        record: &ObjectRecord,
        number: u16,
        request: &RequestHead,
        response: &ResponseHead,
    ) {
        let Some((range, size)) = body_range(response).filter(|_| response.status == 206) else { return };
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let headers: Vec<_> = response
            .fields
            .end_to_end()
            .filter(|(name, _)| {
                has_prefix(name, "x-amz-mp-parts-count") || has_prefix(name, "x-amz-checksum-")
            })
            .map(|(name, value)| (text(name), text(value)))
            .collect();
        let header_bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        if size == record.version.size && header_bytes <= MAX_HEADER_BYTES {
            self.0.insert(part_id(record, number, request), Arc::new(Part { range, headers }));
        }
    }
}

fn part_id(record: &ObjectRecord, number: u16, request: &RequestHead) -> PartId {
    (record.object.key(), record.id(), number, wants_checksums(request))
}
