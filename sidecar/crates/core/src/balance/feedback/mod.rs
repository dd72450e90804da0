//! Learns from the answers which backends to avoid. Performs no I/O, and is given the time.
//!
//! Workers only count each [answer](answers). One of them periodically *reviews* the counts, and gives each backend an
//! *acceptance*: the share of picks for which it is a candidate. That stays full unless a backend differs from the others
//! by more than chance explains, so equal backends are balanced as if nothing were learned, whatever the requests cost.

mod answers;
mod lingering;
mod spillover;

use std::time::Duration;

use self::answers::{Estimate, doublings};
pub(super) use self::{answers::Answers, spillover::Spillover};
use super::{method::LbAlgorithm, zone::PERMILLE};

/// The number of answers per backend after which a tier has forgotten all but 1/e of what it knew. An avoided backend
/// gives few answers, so the evidence against it fades, and it gets calls until that is renewed.
const MEMORY_ANSWERS: f32 = 200.0;
/// The time after which a tier with little traffic has forgotten all but 1/e of what it knew.
const MEMORY_TIME: Duration = Duration::from_secs(60);

/// An avoided backend keeps this acceptance, so that its recovery is noticed.
const MIN_ACCEPTANCE: f32 = 0.01;
/// Congestion raises that up to this.
const MAX_FLOOR: f32 = 0.9;
/// While over half of a tier is avoided, each doubling of its latency beyond chance gives back this much acceptance.
const CROWDING_GAIN: f32 = 4.0;
/// Chance explains this many standard errors of that rise, because it starts from each backend's lowest latency.
const CROWDING_CONFIDENCE: f32 = 12.0;
/// A latency that stays high while a backend is avoided is taken to be the normal one at this pace.
const UNLOADED_LATENCY_DOUBLING_TIME: Duration = Duration::from_secs(120);
/// An acceptance changes by at most this factor per review, because the effect shows only in the next. Backends that
/// are nearly full would otherwise take turns at being flooded.
const MAX_CHANGE: f32 = 2.0;

/// A backend with fewer successes than the average has less in flight. Its handicap is this power of that shortfall,
/// times the certainty that the backends differ. That needs no proof, because it only takes away an advantage.
const HANDICAP_STEEPNESS: f32 = 4.0;

/// A latency differs if it is this many standard errors from the median backend's.
const LATENCY_CONFIDENCE: f32 = 3.0;
/// A backend may be slower than the median one by this many doublings, which is a factor of 1.4.
const LATENCY_TOLERANCE: f32 = 0.5;
/// Each further doubling of the latency halves the acceptance this many times.
const LATENCY_STEEPNESS: f32 = 4.0;
/// Each doubling of the deviation beyond its minimum doubles the acceptance that a slow backend keeps this many times.
const DEVIATION_STEEPNESS: f32 = 2.5;
/// A backend is taken to be full if it has this many recent overloads.
const MAX_USUAL_OVERLOADS: f32 = 0.25;
/// A few answers can agree by chance, so latencies are assumed to deviate by at least this many doublings.
const MIN_DEVIATION: f32 = 0.35;

/// A period, after which the waiting requests linger, lasts at least this many of the median backend's latencies.
const LATENCIES_PER_PERIOD: f32 = 16.0;

/// The recent answers of one tier's backends.
pub(super) struct Review<'a> {
    backends: Vec<(&'a Answers, Estimate)>,
    /// The standard deviation of one backend's latencies, in doublings.
    deviation: f32,
}

impl<'a> Review<'a> {
    /// Adds the answers since the previous review, which was `elapsed` ago, to each backend's estimate.
    pub(super) fn new(backends: impl Iterator<Item = &'a Answers>, elapsed: Duration) -> Self {
        let batches: Vec<_> = backends.map(|answers| (answers, answers.take_batch())).collect();
        let count: f32 = batches.iter().map(|(_, batch)| batch.answers()).sum();
        let age = count / (MEMORY_ANSWERS * batches.len() as f32) + elapsed.div_duration_f32(MEMORY_TIME);
        // A latency that rises while a backend is avoided may be the effect of that.
        let avoids_any = batches.iter().any(|(answers, _)| answers.acceptance() < PERMILLE);
        let max_rise =
            if avoids_any { elapsed.div_duration_f32(UNLOADED_LATENCY_DOUBLING_TIME) } else { f32::INFINITY };
        let backends: Vec<_> = batches
            .into_iter()
            .map(|(answers, batch)| (answers, answers.update(batch, (-age).exp(), max_rise)))
            .collect();
        let review = Self { backends, deviation: 0.0 };
        let variance =
            review.sum(|estimate| estimate.squares) / review.sum(|estimate| estimate.degrees).max(1.0);
        Self { deviation: variance.sqrt().max(MIN_DEVIATION), ..review }
    }

    /// Sets each backend's acceptance from its errors and its latency, as far as the algorithm weighs them.
    pub(super) fn set_acceptances(&self, algorithm: LbAlgorithm) {
        if !algorithm.compares_load() {
            return self.backends.iter().for_each(|(answers, _)| answers.set_acceptance(PERMILLE));
        }
        let lowest_error_rate =
            self.estimates().map(|estimate| estimate.error_rate_bounds().1).fold(1.0, f32::min);
        let typical = self.median(|estimate| estimate.latency);
        // Callers are better off with a slow backend than with the rejections of the others.
        let has_room = self
            .median(|estimate| estimate.overloads)
            .is_some_and(|median| median.overloads < MAX_USUAL_OVERLOADS);
        // The more the requests differ, the less a slow backend matters next to its capacity.
        let min_by_latency =
            (MIN_ACCEPTANCE * (DEVIATION_STEEPNESS * (self.deviation - MIN_DEVIATION)).exp2()).min(1.0);
        let merit = |estimate: &Estimate| {
            let error_rate = estimate.error_rate_bounds().0.max(lowest_error_rate);
            let odds = |rate: f32| rate / (1.0 - rate).max(MIN_ACCEPTANCE);
            let typical = typical.filter(|_| algorithm == LbAlgorithm::Adaptive && has_room);
            let excess = typical
                .map_or(0.0, |typical| self.excess_latency(estimate, typical.latency, typical.samples));
            (odds(lowest_error_rate) / odds(error_rate)).powi(2)
                * (-LATENCY_STEEPNESS * excess).exp2().max(min_by_latency)
        };
        let best = self.estimates().map(merit).fold(f32::MIN_POSITIVE, f32::max);
        // If the others have become much slower, they may lack the capacity for what is avoided. Quick rejections are
        // then better than a queue that grows without limit.
        let congestion = typical
            .map_or(0.0, |typical| self.excess_latency(typical, typical.unloaded_latency, typical.samples));
        let floor = (MIN_ACCEPTANCE * (LATENCY_STEEPNESS * congestion).exp2()).min(MAX_FLOOR);
        let samples = self.sum(|estimate| estimate.samples).max(1.0);
        let rise = self.sum(|estimate| estimate.samples * (estimate.latency - estimate.unloaded_latency));
        let crowding = rise / samples - CROWDING_CONFIDENCE * self.deviation / samples.sqrt();
        let (count, in_use) = (self.backends.len() as f32, self.sum(merit) / best);
        let floor = floor.max((CROWDING_GAIN * crowding).min((count / 2.0 - in_use) / (count - in_use)));
        let (error_rate, certainty) = self.error_rate();
        let known = self.estimates().filter(|estimate| estimate.samples >= 0.5);
        let fastest = known.min_by(|a, b| a.latency.total_cmp(&b.latency));
        let full = fastest.filter(|fastest| fastest.overloads > MAX_USUAL_OVERLOADS);
        for (answers, estimate) in &self.backends {
            let previous = answers.acceptance() as f32 / PERMILLE as f32;
            let acceptance =
                (merit(estimate) / best).min(previous * MAX_CHANGE).max(previous / MAX_CHANGE).max(floor);
            answers.set_acceptance((acceptance * PERMILLE as f32).round() as usize);
            let successes = (estimate.answers - estimate.errors).max(0.01);
            // A slow backend has more in flight, which offsets its shortfall once the fastest one is full too.
            let excess = full.map_or(0.0, |full| self.excess_latency(estimate, full.latency, full.samples));
            let shortfall = estimate.answers * (1.0 - error_rate) / successes / excess.exp2().cbrt();
            answers.set_handicap(shortfall.max(1.0).powf(HANDICAP_STEEPNESS * certainty));
        }
    }

    /// Returns the mean error rate, and the share of the variance between the backends that chance does not explain.
    fn error_rate(&self) -> (f32, f32) {
        let rate = self.sum(|estimate| estimate.errors) / self.sum(|estimate| estimate.answers).max(1.0);
        let squares = self.sum(|estimate| (estimate.errors - estimate.answers * rate).powi(2));
        // A count that fades has half the variance of a plain one.
        let chance = self.sum(|estimate| estimate.errors) * (1.0 - rate) / 2.0;
        (rate, (1.0 - chance / squares.max(f32::MIN_POSITIVE)).max(0.0))
    }

    /// Ends a [period](lingering) if the clock has passed a multiple of a `span` that is long enough. It ends for all
    /// backends at once, or they would take turns at looking idle. The requests of one that answers none remain its load.
    pub(super) fn end_period_if_due(&self, span: Duration) {
        let typical = self.median(|estimate| estimate.latency);
        if typical.is_some_and(|typical| doublings(span) >= typical.latency + LATENCIES_PER_PERIOD.log2()) {
            let answering = self.backends.iter().filter(|(_, estimate)| estimate.last_batch.samples > 0.0);
            answering.for_each(|(answers, _)| answers.lingering.end_period());
        }
    }

    /// Returns by how many doublings a backend certainly exceeds the tolerance above the mean `latency` of some `samples`.
    fn excess_latency(&self, estimate: &Estimate, latency: f32, samples: f32) -> f32 {
        let error = self.deviation * (estimate.samples.recip() + samples.recip()).sqrt();
        (estimate.latency - latency - LATENCY_CONFIDENCE * error - LATENCY_TOLERANCE).max(0.0)
    }

    /// Returns the lower median of the backends whose latency is known. At least half of them are therefore never slow,
    /// and callers cannot stampede onto the fastest.
    fn median(&self, key: impl Fn(&Estimate) -> f32) -> Option<&Estimate> {
        let mut known: Vec<_> = self.estimates().filter(|estimate| estimate.samples >= 0.5).collect();
        let middle = known.len().checked_sub(1)? / 2;
        Some(*known.select_nth_unstable_by(middle, |a, b| key(a).total_cmp(&key(b))).1)
    }

    fn sum(&self, value: impl Fn(&Estimate) -> f32) -> f32 {
        self.estimates().map(value).sum()
    }

    fn estimates(&self) -> impl Iterator<Item = &Estimate> {
        self.backends.iter().map(|(_, estimate)| estimate)
    }
}
