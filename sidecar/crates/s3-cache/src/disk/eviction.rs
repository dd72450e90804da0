//! Chooses the segments to evict, with LIRS (Jiang and Zhang, 2002). Performs no I/O.
//!
//! Most of the capacity is *protected* (the paper's LIR set), and the other segments are evicted first. A
//! segment displaces the least recently used protected one only if it was used twice since that one's last
//! use. A scan never achieves that, even if it is repeated.
//!
//! LIRS assumes blocks that are read whole and keep their identity. Here, a segment counts as reused once half
//! as many bytes as it holds have been read. Evicted bytes return in other segments, so they are recognized by
//! samples.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use super::{
    index::{self, KeyPrefix},
    object::FillProgress,
    segment::Segment,
    store::FillRegistration,
};

/// The rest is the room in which new data can get a hit on its second read.
const PROTECTED_PERCENT: u64 = 80;
const SAMPLES_PER_SEGMENT: usize = 32;
const MAX_GHOSTS: usize = 256 * SAMPLES_PER_SEGMENT;

/// A byte of an object.
type Sample = (KeyPrefix, u64);

/// A segment, the space that it takes, and the history of its use.
pub(super) struct OwnedSegment {
    pub(super) segment: Arc<Segment>,
    pub(super) data_bytes: u64,
    pub(super) metadata_bytes: u64,
    is_protected: bool,
    /// The time of the use that preceded the reads that [`Segment::read_bytes`] counts.
    previous_use_ms: u64,
    /// An estimate of the bytes that had been evicted, and came back soon enough to be protected.
    returned_bytes: u64,
    samples: [Option<Sample>; SAMPLES_PER_SEGMENT],
    fills: Vec<Weak<FillProgress>>,
}

#[derive(Default)]
pub(super) struct EvictionPolicy {
    ghosts: BTreeMap<Sample, Ghost>,
    /// The earliest last use of a protected segment, or `None` if there is room for another.
    horizon_ms: Option<u64>,
    has_evicted: bool,
}

/// A sample of an evicted segment.
struct Ghost {
    last_used_ms: u64,
    represented_bytes: u64,
}

impl EvictionPolicy {
    /// Records that `range` of an object was appended to `active`, whose size already includes it.
    pub(super) fn record_write(
        &mut self,
        active: &mut OwnedSegment,
        fill: &FillRegistration,
        range: Range<u64>,
    ) {
        let key = index::prefix(&fill.object.key);
        for (_, ghost) in self.ghosts.extract_if((key, range.start)..(key, range.end), |_, _| true) {
            if Some(ghost.last_used_ms) > self.horizon_ms {
                active.returned_bytes += ghost.represented_bytes;
            }
        }
        // Every byte of the segment has the same chance of being a sample.
        for sample in &mut active.samples {
            let offset = range.start.saturating_add(fastrand::u64(..active.data_bytes));
            if offset < range.end {
                *sample = Some((key, offset));
            }
        }
        let prefetched_bytes = fill.progress.reservation.get().map_or(0, |_| range.end - range.start);
        active.segment.unread_prefetched_bytes.fetch_add(prefetched_bytes, Relaxed);
        let progress = Arc::downgrade(&fill.progress);
        active.fills.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&progress));
        active.fills.push(progress);
        active.previous_use_ms = active.last_used_ms();
    }

    /// Removes the segment to evict from `sealed`. Returns `None` if reads in progress need all of them.
    pub(super) fn take_victim(&mut self, sealed: &mut Vec<OwnedSegment>) -> Option<OwnedSegment> {
        // The keys are cached because reads change them during the sort.
        sealed.sort_by_cached_key(|owned| (owned.last_used_ms(), owned.segment.number));
        self.update_protection(sealed);
        // A large response must not evict its own start.
        sealed.sort_by_cached_key(|owned| (owned.has_running_fill(), !owned.is_wasted(), owned.is_protected));
        let index = sealed.iter().position(|owned| owned.segment.try_begin_eviction())?;
        let victim = sealed.remove(index);
        self.remember(&victim);
        self.has_evicted = true;
        Some(victim)
    }

    /// Applies the reads since the last eviction. The least recently used segment must come first.
    fn update_protection(&mut self, sealed: &mut [OwnedSegment]) {
        // The cache is full, but the file system or the index may limit it to less than its capacity.
        let budget = sealed.iter().map(OwnedSegment::disk_bytes).sum::<u64>() / 100 * PROTECTED_PERCENT;
        self.enforce_budget(sealed, budget);
        for index in 0..sealed.len() {
            let owned = &mut sealed[index];
            if !owned.is_protected && self.has_earned_protection(owned) {
                owned.is_protected = true;
                self.enforce_budget(sealed, budget);
            }
        }
    }

    fn has_earned_protection(&self, owned: &mut OwnedSegment) -> bool {
        let is_recent = Some(owned.previous_use_ms) > self.horizon_ms;
        let is_reused = owned.segment.read_bytes.load(Relaxed) > owned.data_bytes / 2;
        let has_returned = owned.returned_bytes > owned.data_bytes / 2;
        if is_reused {
            owned.reset_history();
        }
        // The first data that this process writes needs no second use. Recovered segments have no samples.
        let is_first = !self.has_evicted && self.horizon_ms.is_none() && owned.samples[0].is_some();
        is_reused && is_recent || has_returned || is_first
    }

    /// Keeps the most recently used of the protected segments that fill `budget`, and updates the horizon.
    fn enforce_budget(&mut self, sealed: &mut [OwnedSegment], budget: u64) {
        let mut bytes = 0;
        self.horizon_ms = None;
        for owned in sealed.iter_mut().rev().filter(|owned| owned.is_protected) {
            bytes += owned.disk_bytes();
            if self.horizon_ms.is_some() {
                owned.is_protected = false;
                owned.reset_history();
            } else if bytes >= budget {
                self.horizon_ms = Some(owned.last_used_ms());
            }
        }
    }

    fn remember(&mut self, victim: &OwnedSegment) {
        if self.ghosts.len() >= MAX_GHOSTS {
            let oldest = self.ghosts.values().map(|ghost| ghost.last_used_ms).min();
            self.ghosts.retain(|_, ghost| Some(ghost.last_used_ms) > oldest);
        }
        for sample in victim.samples.into_iter().flatten() {
            let ghost = Ghost { last_used_ms: victim.last_used_ms(), represented_bytes: 0 };
            self.ghosts.entry(sample).or_insert(ghost).represented_bytes +=
                victim.data_bytes.div_ceil(SAMPLES_PER_SEGMENT as u64);
        }
    }
}

impl OwnedSegment {
    pub(super) fn new(segment: Arc<Segment>, data_bytes: u64) -> Self {
        Self {
            segment,
            data_bytes,
            metadata_bytes: 0,
            is_protected: false,
            previous_use_ms: 0,
            returned_bytes: 0,
            samples: [None; SAMPLES_PER_SEGMENT],
            fills: Vec::new(),
        }
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.data_bytes + self.metadata_bytes
    }

    fn last_used_ms(&self) -> u64 {
        self.segment.last_used_ms.load(Relaxed)
    }

    /// Returns `true` if most of the bytes were prefetched, and no client has read them.
    fn is_wasted(&self) -> bool {
        self.segment.unread_prefetched_bytes.load(Relaxed) > self.data_bytes / 2
    }

    fn has_running_fill(&self) -> bool {
        self.fills.iter().any(|fill| fill.strong_count() > 0)
    }

    fn reset_history(&mut self) {
        self.segment.read_bytes.store(0, Relaxed);
        self.returned_bytes = 0;
        self.previous_use_ms = self.last_used_ms();
    }
}
