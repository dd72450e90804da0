//! Applies the [feedback](crate::balance::feedback) of the answers to a picker's sites.

use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::{Backend, BackendPicker, SiteTiers, Tier};
use crate::balance::{feedback::Review, liveness::timestamp_millis, tier::MAX_RANDOM_DRAWS, zone::PERMILLE};

/// Reviews are this many milliseconds apart, or one for every ten backends if that is more.
const REVIEW_INTERVAL_MILLIS: u64 = 100;
/// The load of a backend's last rejection is forgotten at this interval, or once the backend has held that much.
const REJECTION_MEMORY: Duration = Duration::from_millis(1 << 16);

impl<D> BackendPicker<D> {
    /// Reviews the recent answers if that is due. Call this for each request or connection, so that an idle listener
    /// needs no timer.
    #[inline]
    pub fn learn(&self, now: Instant) {
        if self.backends.len() < 2 {
            return;
        }
        let now = timestamp_millis(now);
        let reviewed_at = self.shared.reviewed_at_millis.load(Relaxed);
        if now >= reviewed_at + REVIEW_INTERVAL_MILLIS.max(self.backends.len() as u64 / 10)
            && self.shared.reviewed_at_millis.compare_exchange(reviewed_at, now, Relaxed, Relaxed).is_ok()
        {
            // The clock has passed a multiple of the highest bit that has changed.
            let span = Duration::from_millis(1 << (now ^ reviewed_at).ilog2());
            self.review(Duration::from_millis(now - reviewed_at), span);
        }
    }

    /// Returns a backend that the `draw` has left out, if its queue is far shorter than the `picked` one's. Its handicap
    /// and its acceptance reflect the same errors, so only the stricter counts. A backend that is merely slow needs just
    /// a shorter queue if the picked one is full, because a slow answer is better than a rejection.
    pub(super) fn find_relief(&self, tier: &Tier, picked: usize, draw: usize) -> Option<usize> {
        let mut drawn = tier.backends().cycle().skip(draw % tier.backends().len()).take(MAX_RANDOM_DRAWS);
        let index = drawn.find(|&index| self.backends[index].answers.acceptance() < draw)?;
        let [picked, other] = [picked, index].map(|index| &*self.backends[index]);
        let waiting = |it: &Backend<D>| it.answers.lingering.waiting() + it.answers.outrun_load();
        let queue = |backend: &Backend<D>| (waiting(backend) + 1) as f32 / backend.weight() as f32;
        let is_full = picked.in_flight() + 1 == picked.answers.rejected_at.load(Relaxed);
        let acceptance = if is_full && other.answers.handicap() <= 1.0 { 1.0 } else { other.acceptance() };
        let ratio = other.answers.handicap().max(1.0 / acceptance as f32);
        (queue(picked) > ratio * queue(other)).then_some(index)
    }

    #[cold]
    fn review(&self, elapsed: Duration, span: Duration) {
        self.sites.iter().for_each(|site| self.review_site(site, elapsed, span));
        let has_outgrown = |it: &Backend<D>| it.in_flight() >= it.answers.rejected_at.load(Relaxed);
        let stale = self.backends.iter().filter(|backend| span >= REJECTION_MEMORY || has_outgrown(backend));
        stale.for_each(|backend| backend.answers.rejected_at.store(0, Relaxed));
        let is_avoided = self.backends.iter().any(|backend| backend.answers.acceptance() < PERMILLE);
        self.shared.avoids_backends.store(is_avoided, Relaxed);
    }

    fn review_site(&self, site: &SiteTiers, elapsed: Duration, span: Duration) {
        let answers = |index: usize| &self.backends[index].answers;
        let reviews: Vec<_> =
            site.tiers.iter().map(|tier| Review::new(tier.backends().map(answers), elapsed)).collect();
        reviews.iter().for_each(|review| review.set_acceptances(self.algorithm));
        reviews.iter().for_each(|review| review.end_period_if_due(span));
        if let (Some(spillover), [local, remote, ..]) = (&site.spillover, &reviews[..]) {
            let [local_weight, remote_weight] = [0, 1].map(|tier| site.tiers[tier].total_weight());
            spillover.update(local, remote, (remote_weight / (local_weight + remote_weight)) as f32);
        }
    }
}
