//! Keeps `revalidateAfter` from giving a reader parts of two versions of an object.
//!
//! Most S3 clients read ranges without `If-Match`. If such a client gets some ranges from the cache after an
//! overwrite, and others from the origin, it cannot notice. The cache therefore remembers what it has served
//! without revalidation, and fails the ranges of a different version until the reader starts over.

use std::{
    net::IpAddr,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::Mutex;
use quick_cache::sync::Cache as Map;
use sidecar_core::balance::stable_hash;
use sidecar_http_types::message::{Method, RequestHead, ResponseHead};
use sidecar_s3_cache::CacheKey;

use super::{
    control::parse_date,
    grants::without_signature,
    key::{has_part_number, split_target},
};
use crate::upstream::read::body_range;

const MAX_READERS: usize = 16 * 1024;
/// How long ranges keep failing if the reader is not seen to start over. This covers its retries, and other
/// readers with the same identity.
const CONFLICT_DURATION: Duration = Duration::from_secs(5);
/// Allows for the rounding of `Date` and `Last-Modified`.
const DATE_TOLERANCE: Duration = Duration::from_secs(2);
/// Headers with which a client detects a new version by itself.
const VERSION_CONDITIONS: [&str; 3] = ["if-match", "if-range", "if-unmodified-since"];

pub(super) struct RangeReaders(Map<ReaderId, Arc<Mutex<UnconfirmedReads>>>);

/// An object and the client that reads it. Unlike a grant, it ignores headers that may differ between a
/// client's HEAD and its GETs.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ReaderId {
    key: CacheKey,
    address: Option<IpAddr>,
    credentials_hash: Option<u64>,
}

/// The parts of one version that a reader has received without revalidation.
struct UnconfirmedReads {
    etag_hash: u64,
    modified_hash: Option<u64>,
    /// Whether the ETag came with a part, and so may be that part's own.
    is_part_etag: bool,
    last_read_at: Instant,
    /// The range with which the reader starts, or `None` if it starts with a HEAD.
    first_range: Option<Range<u64>>,
    has_other_ranges: bool,
    first_conflict_at: Option<Instant>,
}

impl ReaderId {
    pub(super) fn new(key: CacheKey, address: Option<IpAddr>, request: &RequestHead) -> Self {
        let credentials_hash = request.fields.get("authorization").map(without_signature).map(stable_hash);
        Self { key, address, credentials_hash }
    }
}

impl RangeReaders {
    pub(super) fn new() -> Self {
        Self(Map::new(MAX_READERS))
    }

    /// Records a response, or returns `false` if it must not be delivered. `is_confirmed` means that the origin
    /// saw this request. `written_at` is the time of the last write to the object through this listener.
    pub(super) fn admit(
        &self,
        reader: ReaderId,
        request: &RequestHead,
        response: &ResponseHead,
        is_confirmed: bool,
        written_at: Option<Instant>,
    ) -> bool {
        let etag = response.fields.strong_etag().filter(|_| matches!(response.status, 200 | 206));
        let Some(etag_hash) = etag.map(stable_hash) else { return true };
        let modified_hash = response.fields.get("last-modified").map(stable_hash);
        let is_part_etag = has_part_number(request);
        let is_head = request.method == Method::Head;
        let is_part = response.status == 206 && !is_head;
        let range = is_part.then(|| body_range(response)).flatten().map(|(range, _)| range);
        let is_tracked = !is_confirmed && (is_head || is_part);
        if let Some(reads) = self.0.get(&reader) {
            let mut reads = reads.lock();
            // Ceph sends each part with its own ETag.
            let has_same_date = modified_hash.is_some() && reads.modified_hash == modified_hash;
            if reads.etag_hash == etag_hash || (is_part_etag || reads.is_part_etag) && has_same_date {
                if is_tracked {
                    reads.record(range);
                }
                return true;
            }
            if is_part
                && !VERSION_CONDITIONS.iter().any(|name| request.fields.get(name).is_some())
                && reads.may_follow_overwrite(response, written_at)
                && !reads.is_restarted_by(range.as_ref())
                && reads.first_conflict_at.get_or_insert_with(|| report_conflict(request)).elapsed()
                    < CONFLICT_DURATION
            {
                return false;
            }
            self.0.remove(&reader);
        }
        if is_tracked {
            let reads = UnconfirmedReads {
                etag_hash,
                modified_hash,
                is_part_etag,
                last_read_at: Instant::now(),
                first_range: range,
                has_other_ranges: false,
                first_conflict_at: None,
            };
            self.0.insert(reader, Arc::new(Mutex::new(reads)));
        }
        true
    }
}

impl UnconfirmedReads {
    fn record(&mut self, range: Option<Range<u64>>) {
        self.last_read_at = Instant::now();
        self.has_other_ranges |= range != self.first_range;
        if range.is_none() {
            self.first_range = None;
        }
    }

    /// Returns `false` if the version in `response` was written after the last of these reads. The origin would
    /// then have answered them in the same way.
    fn may_follow_overwrite(&self, response: &ResponseHead, written_at: Option<Instant>) -> bool {
        let date = |name: &str| response.fields.get(name).and_then(parse_date);
        // The later of the two clocks makes the version look older, which is the safe side.
        let now = date("date").into_iter().fold(SystemTime::now(), SystemTime::max);
        let age =
            date("last-modified").map(|modified_at| now.duration_since(modified_at).unwrap_or_default());
        written_at.is_none_or(|written_at| written_at < self.last_read_at)
            && age.is_none_or(|age| self.last_read_at.elapsed() < age + DATE_TOLERANCE)
    }

    /// Returns `true` if the reader repeats its only range, or returns to its first one after an error.
    fn is_restarted_by(&self, range: Option<&Range<u64>>) -> bool {
        range.is_some()
            && range == self.first_range.as_ref()
            && (!self.has_other_ranges || self.first_conflict_at.is_some())
    }
}

/// Logs the start of a conflict, and returns its time. Clients such as pyarrow show only the status.
fn report_conflict(request: &RequestHead) -> Instant {
    tracing::warn!(
        path = %split_target(request.path()).0.escape_ascii(),
        "answering 412, because revalidateAfter gave the client parts of an overwritten object; it must read \
         the object again"
    );
    Instant::now()
}
