//! Tells a backend's streams and long polls from its other requests in flight. Their number says how many requests it
//! accepted some time ago. Evening that out would flood a backend that has been cold, avoided or rejecting.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// This many lingering requests count in full, because they may just be expensive. Further ones only break ties.
const FULLY_COUNTED: u64 = 8;
const TIE_BREAKER: f32 = 1.0 / 1024.0;

/// The units of the three counters that share a word: requests that await their head, lingering ones, and periods.
const WAITING: u64 = 1;
const LINGERING: u64 = 1 << 21;
const PERIOD: u64 = 1 << 42;

#[derive(Debug, Default)]
pub(in crate::balance) struct Lingering(AtomicU64);

impl Lingering {
    /// Counts a request, and returns its period for [`Self::remove`]. A stream's period is never the current one.
    #[inline]
    pub(in crate::balance) fn add(&self, is_stream: bool) -> u32 {
        let word = self.0.fetch_add(if is_stream { LINGERING } else { WAITING }, Relaxed);
        if is_stream { u32::MAX } else { (word / PERIOD) as u32 }
    }

    #[inline]
    pub(in crate::balance) fn remove(&self, period: u32) {
        let unit = |word| if word / PERIOD == u64::from(period) { WAITING } else { LINGERING };
        self.0.update(Relaxed, Relaxed, |word| word.wrapping_sub(unit(word)));
    }

    /// Counts all waiting requests as lingering from now on.
    pub(super) fn end_period(&self) {
        let change = |word| PERIOD + word % LINGERING * (LINGERING - WAITING);
        self.0.update(Relaxed, Relaxed, |word| word.wrapping_add(change(word)));
    }

    pub(in crate::balance) fn waiting(&self) -> u32 {
        (self.0.load(Relaxed) % LINGERING) as u32
    }

    /// Returns the part of the backend's load that does not count.
    #[inline]
    pub(in crate::balance) fn discount(&self) -> f32 {
        (self.0.load(Relaxed) % PERIOD / LINGERING).saturating_sub(FULLY_COUNTED) as f32 * (1.0 - TIE_BREAKER)
    }
}
