//! The bounded in-memory view of stored objects.

use std::{sync::Arc, time::Instant};

use quick_cache::{Weighter, sync::Cache as Map};
use sidecar_http_types::message::ResponseHead;
use sidecar_s3_cache::{CacheKey, PendingLookup};

use crate::cache::record::ObjectRecord;

/// Memory budget for all entries.
const MAX_METADATA_MEMORY_BYTES: u64 = 16 << 20;
const TYPICAL_CACHE_ENTRY_BYTES: usize = 512;
/// The store splits objects into pieces of this size. The memory of an in-memory record is estimated from its
/// number of pieces, up to `MAX_PIECES_IN_MEMORY_ESTIMATE`.
const PIECE_SIZE: u64 = 4 << 20;
const MAX_PIECES_IN_MEMORY_ESTIMATE: u64 = 4096;
const MEMORY_BYTES_PER_PIECE: u64 = 28;

pub(super) type CacheEntries = Map<CacheKey, CacheEntry, EntryWeigher>;

#[derive(Clone)]
pub(super) enum CacheEntry {
    Present(Arc<ObjectRecord>),
    /// A lookup in the store's index is in progress. The second field is the origin's response, if one
    /// arrived during the lookup. That response may show that the lookup's result is outdated.
    LookupPending(PendingLookup, Option<Arc<ResponseHead>>),
    /// The store did not have the object. Holds the time at which that was determined.
    Absent(Instant),
    /// The last response was below the minimum size for caching.
    TooSmall,
}

/// Estimates the memory that an in-memory cache record uses. The estimate assumes that the whole object is
/// stored, because an entry's weight is fixed when it is inserted.
#[derive(Clone)]
pub(super) struct EntryWeigher;

impl Weighter<CacheKey, CacheEntry> for EntryWeigher {
    fn weight(&self, _: &CacheKey, state: &CacheEntry) -> u64 {
        match state {
            CacheEntry::Present(entry) => {
                let version = entry.object.version();
                768 + version.response_headers.len() as u64 * 3
                    + (version.size / PIECE_SIZE).min(MAX_PIECES_IN_MEMORY_ESTIMATE) * MEMORY_BYTES_PER_PIECE
            }
            CacheEntry::LookupPending(..) | CacheEntry::Absent(_) | CacheEntry::TooSmall => 128,
        }
    }
}

pub(super) fn new_entries() -> CacheEntries {
    Map::with_weighter(
        MAX_METADATA_MEMORY_BYTES as usize / TYPICAL_CACHE_ENTRY_BYTES,
        MAX_METADATA_MEMORY_BYTES,
        EntryWeigher,
    )
}
