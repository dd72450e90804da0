//! Decides when tombstones can be collected without the risk of resurrecting a deleted key. The *low
//! watermark* is the time up to which they are collected. See `ALGORITHM.md` for the proof.
//!
//! One node completes an anti-entropy round with every member, which gives it all writes made before those
//! rounds. It then raises its low watermark to a time that is earlier than every member's clock was at the
//! start of its round. The other nodes adopt the new watermark in their own rounds. Elapsed time alone never
//! raises it.

use std::{collections::VecDeque, time::Duration};

use crate::{clock::Timestamp, store::TimeWindow, wire::LowWatermark};

/// The low watermark, and the state that decides when it may rise.
#[derive(Debug, getset::CopyGetters, Default)]
pub(crate) struct TombstoneCollector {
    /// The time up to which tombstones are collected. Entries that are not newer than this are no longer
    /// accepted.
    #[getset(get_copy = "pub(crate)")]
    watermark: LowWatermark,
    #[getset(get_copy = "pub(super)")]
    collection: Option<Collection>,
    /// Recent hybrid clock readings, each with the monotonic time at which it was taken.
    clock_samples: VecDeque<(Duration, Timestamp)>,
    /// The newest clock reading that is at least [`Timings::watermark_lag`](super::Timings::watermark_lag)
    /// old, or zero if the node has not run that long.
    #[getset(get_copy = "pub(super)")]
    clock_before_watermark_lag: Timestamp,
    /// The last known uptime of the node group: the monotonic time at which it was recorded, and the uptime
    /// in seconds at that time.
    observed_group_uptime: (Duration, u64),
}

/// A tombstone collection in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct Collection {
    /// The time window that the low watermark should reach.
    pub(super) target: TimeWindow,
    /// Earlier rounds do not count, because a member may since have been cut off and renewed old values.
    pub(super) started_at: Duration,
}

impl TombstoneCollector {
    pub(super) fn new(now: Duration) -> Self {
        Self { observed_group_uptime: (now, 0), ..Self::default() }
    }

    /// Raises the low watermark, and finishes the collection if its target is reached.
    pub(super) fn advance_watermark(&mut self, watermark: LowWatermark) {
        self.watermark = watermark;
        self.collection.take_if(|collection| collection.target <= watermark.window);
    }

    /// Sets the low watermark without the group's agreement. Used when restoring a snapshot and in standalone
    /// mode.
    pub(super) fn reset_watermark(&mut self, watermark: LowWatermark) {
        self.watermark = watermark;
    }

    pub(super) fn start_collection(&mut self, now: Duration, target: TimeWindow) {
        self.collection = Some(Collection { target, started_at: now });
    }

    pub(super) fn cancel_collection(&mut self) {
        self.collection = None;
    }

    pub(super) fn sample_clock(&mut self, now: Duration, clock: Timestamp, lag: Duration) {
        if self.clock_samples.back().is_none_or(|(last, _)| now >= *last + lag / 10) {
            self.clock_samples.push_back((now, clock));
        }
        while let Some((at, clock)) = self.clock_samples.front()
            && now >= *at + lag
        {
            self.clock_before_watermark_lag = *clock;
            self.clock_samples.pop_front();
        }
    }

    /// Returns the seconds since the group's first node started, as far as this node knows.
    pub(super) fn group_uptime_secs(&self, now: Duration) -> u64 {
        self.observed_group_uptime.1 + now.saturating_sub(self.observed_group_uptime.0).as_secs()
    }

    /// Adopts the group uptime that a peer reports if it is longer than this node's estimate.
    pub(super) fn observe_group_uptime(&mut self, now: Duration, seconds: u64) {
        if seconds > self.group_uptime_secs(now) {
            self.observed_group_uptime = (now, seconds);
        }
    }
}
