//! Counts one backend's answers, and estimates its latency and error rate from them.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;

use super::lingering::Lingering;
use crate::balance::{AttemptOutcome, zone::PERMILLE};

/// This is added to every latency, so that the distance between nodes or zones does not count as slowness.
const NEGLIGIBLE_LATENCY: Duration = Duration::from_millis(2);

/// Latencies are counted in steps of this fraction of a doubling.
const STEPS_PER_DOUBLING: f32 = 256.0;

/// The earlier latencies weigh at most as much as this many new ones, so that a change shows after a few answers.
const MAX_EARLIER_SAMPLES: f32 = 8.0;

/// An error rate is known to within this many standard deviations, and this many errors.
const ERROR_CONFIDENCE: f32 = 2.0;
const CHANCE_ERRORS: f32 = 4.0;

/// A request that a hedge has outrun counts as this many in flight. Each review halves them.
const OUTRUN_LOAD: u32 = 2;

#[derive(Debug, Default)]
pub(in crate::balance) struct Answers {
    pub(in crate::balance) lingering: Lingering,
    /// The number of requests in flight at the last rejection, including the rejected one. It is 0 if unknown.
    pub(in crate::balance) rejected_at: AtomicUsize,
    /// The number of latencies in the upper half, and their sum in the lower one.
    latencies: AtomicU64,
    latency_squares: AtomicU64,
    other_errors: AtomicU32,
    overloads: AtomicU32,
    /// Stands in for the canceled requests since the last answer, which would otherwise make a stalled backend look idle.
    outrun_load: AtomicU32,
    /// By how much the handicap exceeds 1, as the bits of an `f32`.
    suspicion: AtomicU32,
    /// The share of picks for which the backend is no candidate, in thousandths.
    avoidance: AtomicUsize,
    /// Only the reviewer takes this lock.
    estimate: Mutex<Estimate>,
}

/// The answers between two reviews.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Batch {
    pub(super) samples: f32,
    pub(super) latency_sum: f32,
    /// The sum of the latencies' squared deviations from their mean.
    squares: f32,
    other_errors: f32,
    /// The answers that may mean too much load: throttling, 502 to 504, timeouts and lost connections.
    pub(super) overloads: f32,
}

/// All counts fade with age. Latencies are logarithms, so that a few long polls do not outweigh all other answers.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Estimate {
    pub(super) answers: f32,
    pub(super) errors: f32,
    pub(super) overloads: f32,
    /// The mean, in [doublings].
    pub(super) latency: f32,
    pub(super) samples: f32,
    /// The mean before it took on the requests of avoided backends. It is 0 until there is one.
    pub(super) unloaded_latency: f32,
    /// The sum of the latencies' squared deviations, and its degrees of freedom.
    pub(super) squares: f32,
    pub(super) degrees: f32,
    pub(super) last_batch: Batch,
}

impl Answers {
    #[inline]
    pub(in crate::balance) fn record(&self, outcome: AttemptOutcome, latency: Duration) {
        use AttemptOutcome as Outcome;
        match outcome {
            // A backend that refuses connections costs no call, and has its own way out of rotation.
            Outcome::ClientAborted | Outcome::ConnectFailed => return,
            Outcome::Outrun => {
                self.outrun_load.fetch_add(OUTRUN_LOAD, Relaxed);
                return self.record_latency(latency);
            }
            Outcome::Success => self.record_latency(latency),
            Outcome::ClientError | Outcome::ServerError => _ = self.other_errors.fetch_add(1, Relaxed),
            Outcome::Throttled | Outcome::Unavailable | Outcome::ConnectionLost | Outcome::TimedOut => {
                self.overloads.fetch_add(1, Relaxed);
            }
        }
        if self.outrun_load.load(Relaxed) != 0 {
            self.outrun_load.store(0, Relaxed);
        }
    }

    #[inline]
    fn record_latency(&self, latency: Duration) {
        let steps = u64::from((doublings(latency) * STEPS_PER_DOUBLING) as u16);
        self.latencies.fetch_add(1 << 32 | steps, Relaxed);
        self.latency_squares.fetch_add(steps * steps, Relaxed);
    }

    #[inline]
    pub(in crate::balance) fn outrun_load(&self) -> u32 {
        self.outrun_load.load(Relaxed)
    }

    /// Returns the factor by which the backend must be less loaded than another to take a request from that one.
    #[inline]
    pub(in crate::balance) fn handicap(&self) -> f32 {
        1.0 + f32::from_bits(self.suspicion.load(Relaxed))
    }

    pub(super) fn set_handicap(&self, factor: f32) {
        self.suspicion.store((factor - 1.0).to_bits(), Relaxed);
    }

    /// Returns the share of picks for which the backend is a candidate, in thousandths.
    #[inline]
    pub(in crate::balance) fn acceptance(&self) -> usize {
        PERMILLE - self.avoidance.load(Relaxed)
    }

    pub(super) fn set_acceptance(&self, permille: usize) {
        self.avoidance.store(PERMILLE.saturating_sub(permille), Relaxed);
    }

    /// Forgets everything, because the backend has been out of rotation.
    pub(in crate::balance) fn reset(&self) {
        self.take_batch();
        *self.estimate.lock() = Estimate::default();
        self.set_acceptance(PERMILLE);
        self.set_handicap(1.0);
    }

    pub(super) fn take_batch(&self) -> Batch {
        self.outrun_load.store(self.outrun_load.load(Relaxed) / 2, Relaxed);
        let latencies = self.latencies.swap(0, Relaxed);
        let count = (latencies >> 32) as f64;
        let sum = f64::from(latencies as u32);
        let squares = self.latency_squares.swap(0, Relaxed) as f64 - sum * sum / count.max(1.0);
        Batch {
            samples: count as f32,
            latency_sum: sum as f32 / STEPS_PER_DOUBLING,
            squares: squares.max(0.0) as f32 / STEPS_PER_DOUBLING.powi(2),
            other_errors: self.other_errors.swap(0, Relaxed) as f32,
            overloads: self.overloads.swap(0, Relaxed) as f32,
        }
    }

    /// Keeps the fraction `retention` of the estimate's evidence, and adds `batch`. The unloaded latency follows the mean,
    /// but rises by at most `max_rise`.
    pub(super) fn update(&self, batch: Batch, retention: f32, max_rise: f32) -> Estimate {
        let mut estimate = self.estimate.lock();
        let earlier = (estimate.samples * retention).min(MAX_EARLIER_SAMPLES);
        let samples = earlier + batch.samples;
        let shift = (batch.latency_sum - batch.samples * estimate.latency) / batch.samples.max(1.0);
        let weight = if batch.samples > 0.0 { batch.samples / samples } else { 0.0 };
        let latency = estimate.latency + shift * weight;
        let lowest = estimate.unloaded_latency;
        let unloaded_latency = if lowest == 0.0 { latency } else { latency.min(lowest + max_rise) };
        *estimate = Estimate {
            answers: estimate.answers * retention + batch.answers(),
            errors: estimate.errors * retention + batch.other_errors + batch.overloads,
            overloads: estimate.overloads * retention + batch.overloads,
            latency,
            unloaded_latency,
            samples,
            squares: estimate.squares * retention + batch.squares + shift * shift * weight * earlier,
            degrees: estimate.degrees * retention + (batch.samples - 1.0 + earlier.min(1.0)).max(0.0),
            last_batch: batch,
        };
        *estimate
    }
}

impl Batch {
    pub(super) fn answers(&self) -> f32 {
        self.samples + self.other_errors + self.overloads
    }
}

impl Estimate {
    /// Returns the lowest and the highest error rate that could have led to these answers.
    pub(super) fn error_rate_bounds(&self) -> (f32, f32) {
        let answers = self.answers.max(1.0);
        let variance = self.errors * (1.0 - self.errors / answers).max(0.0);
        let margin = ERROR_CONFIDENCE * variance.sqrt() + CHANCE_ERRORS;
        ((self.errors - margin).max(0.0) / answers, (self.errors + margin) / answers)
    }
}

/// Returns how often a negligible latency must double to reach that latency plus this one.
#[inline]
pub(super) fn doublings(latency: Duration) -> f32 {
    (1.0 + latency.as_secs_f32() / NEGLIGIBLE_LATENCY.as_secs_f32()).log2()
}
