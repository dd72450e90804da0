//! Runs health checks together if their jitter allows it. Waking an idle thread costs more CPU time than a check.
//!
//! The first check of a batch picks a random time, so different sidecars still drift apart.

use std::{collections::BTreeMap, ops::RangeInclusive};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Larger batches would save little more, and delay the other tasks of their thread.
const MAX_BATCH_SIZE: usize = 16;

/// The start time and size of each batch that has room.
#[derive(Default)]
pub(in crate::balance) struct CheckBatches(Mutex<BTreeMap<Instant, usize>>);

impl CheckBatches {
    /// Returns the time within `window` at which to run a check.
    pub(super) fn schedule(&self, window: RangeInclusive<Instant>) -> Instant {
        let (earliest, latest) = (*window.start(), *window.end());
        if earliest == latest {
            return earliest;
        }
        let mut batches = self.0.lock();
        let now = Instant::now();
        while let Some(past) = batches.first_entry().filter(|batch| *batch.key() < now) {
            past.remove();
        }
        let start = match batches.range(window).next() {
            Some((start, _)) => *start,
            None => earliest + (latest - earliest).mul_f64(fastrand::f64()),
        };
        let size = batches.entry(start).or_default();
        *size += 1;
        if *size == MAX_BATCH_SIZE {
            batches.remove(&start);
        }
        start
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, time::Duration};

    use tokio::time::sleep_until;

    use super::*;

    fn window(after: Instant) -> RangeInclusive<Instant> {
        after + Duration::from_millis(4_500)..=after + Duration::from_millis(5_500)
    }

    #[tokio::test(start_paused = true)]
    async fn checks_share_batches_within_their_windows() {
        fastrand::seed(1);
        let batches = CheckBatches::default();
        let random_start = || Instant::now() + Duration::from_millis(fastrand::u64(..5_000));
        let mut due: Vec<Instant> = std::iter::repeat_with(random_start).take(100).collect();
        let mut wakeups = BTreeMap::<Instant, usize>::new();
        for _ in 0..100 * 50 {
            let next = due.iter_mut().min().unwrap();
            sleep_until(*next).await;
            *wakeups.entry(*next).or_default() += 1;
            let window = window(*next);
            *next = batches.schedule(window.clone());
            assert!(window.contains(next));
        }
        assert!(wakeups.len() < 100 * 50 / 8, "{} wakeups", wakeups.len());
        assert_eq!(wakeups.values().max(), Some(&MAX_BATCH_SIZE));
        assert!(batches.0.lock().len() < 10);
    }

    #[tokio::test(start_paused = true)]
    async fn sidecars_that_start_together_drift_apart() {
        let starts: BTreeSet<_> =
            (0..20).map(|_| CheckBatches::default().schedule(window(Instant::now()))).collect();
        assert!(starts.len() > 15, "{starts:?}");
    }
}
