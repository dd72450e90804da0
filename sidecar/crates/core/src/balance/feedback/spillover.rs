//! Decides how many requests leave a preferred zone because of its load.
//!
//! A sidecar cannot count the other callers, so it compares the answers. A few requests always try the other zones while
//! the local ones are not quick. Each of their answers raises that share if it is better than the local ones, and lowers
//! it otherwise.

use std::{
    sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use super::{Review, answers::doublings};
use crate::balance::zone::PERMILLE;

/// The share of requests that try the other zones.
const MIN_SHARE: f32 = 0.02;

/// Local backends that answer within this time keep all requests, because another zone is not much nearer in time.
const QUICK_ANSWER: Duration = Duration::from_millis(5);

/// The local backends may be slower by this many standard deviations.
const TOLERATED_DEVIATIONS: f32 = 0.07;

/// An overloaded backend's rejection counts as this many standard deviations of latency.
const OVERLOAD_DEVIATIONS: f32 = 20.0;

/// The share's logarithm changes by this much per standard deviation of one answer, and at most `MAX_STEP` per review.
const GAIN: f32 = 0.15;
const MAX_STEP: f32 = 0.7;

#[derive(Debug, Default)]
pub(in crate::balance) struct Spillover {
    /// The logarithm of the share divided by [`MIN_SHARE`], as the bits of an `f32`.
    level: AtomicU32,
    permille: AtomicUsize,
}

impl Spillover {
    /// Returns the share of requests that leave the zone, in thousandths.
    pub(in crate::balance) fn permille(&self) -> usize {
        self.permille.load(Relaxed)
    }

    /// `max_share` is the share that the other zones would get without any preference.
    pub(in crate::balance) fn update(&self, local: &Review<'_>, remote: &Review<'_>, max_share: f32) {
        let samples = local.sum(|estimate| estimate.samples).max(f32::MIN_POSITIVE);
        let latency = local.sum(|estimate| estimate.latency * estimate.samples) / samples;
        let overload_rate =
            local.sum(|estimate| estimate.overloads) / local.sum(|estimate| estimate.answers).max(1.0);
        let tolerated = latency - TOLERATED_DEVIATIONS * local.deviation;
        let advantage = remote.sum(|estimate| {
            let batch = estimate.last_batch;
            (tolerated * batch.samples - batch.latency_sum) / local.deviation
                + OVERLOAD_DEVIATIONS * (overload_rate * batch.answers() - batch.overloads)
        });
        let level = f32::from_bits(self.level.load(Relaxed)) + (GAIN * advantage).clamp(-MAX_STEP, MAX_STEP);
        let level = level.min((max_share / MIN_SHARE).ln()).max(0.0);
        self.level.store(level.to_bits(), Relaxed);
        let is_needless = level == 0.0 && latency < doublings(QUICK_ANSWER) && overload_rate < MIN_SHARE;
        let share = if is_needless { 0.0 } else { MIN_SHARE * level.exp() };
        self.permille.store((share * PERMILLE as f32) as usize, Relaxed);
    }
}
