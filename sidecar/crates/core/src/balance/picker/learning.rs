//! Applies the [feedback](crate::balance::feedback) of the answers to a picker's sites.

use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::{BackendPicker, SiteTiers};
use crate::balance::{feedback::Review, liveness::timestamp_millis, zone::PERMILLE};

/// Reviews are this many milliseconds apart, or one for every ten backends if that is more.
const REVIEW_INTERVAL_MILLIS: u64 = 100;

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
            self.review(Duration::from_millis(now - reviewed_at));
        }
    }

    #[cold]
    fn review(&self, elapsed: Duration) {
        self.sites.iter().for_each(|site| self.review_site(site, elapsed));
        let is_avoided = self.backends.iter().any(|backend| backend.answers.acceptance() < PERMILLE);
        self.shared.avoids_backends.store(is_avoided, Relaxed);
    }

    fn review_site(&self, site: &SiteTiers, elapsed: Duration) {
        let answers = |index: usize| &self.backends[index].answers;
        let reviews: Vec<_> =
            site.tiers.iter().map(|tier| Review::new(tier.backends().map(answers), elapsed)).collect();
        reviews.iter().for_each(|review| review.set_acceptances(self.algorithm));
        if let (Some(spillover), [local, remote, ..]) = (&site.spillover, &reviews[..]) {
            let [local_weight, remote_weight] = [0, 1].map(|tier| site.tiers[tier].total_weight());
            spillover.update(local, remote, (remote_weight / (local_weight + remote_weight)) as f32);
        }
    }
}
