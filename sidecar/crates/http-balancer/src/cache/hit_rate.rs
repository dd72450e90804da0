//! Reports a cache that rarely hits, with the commonest reason for its misses.

use std::{
    array,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use crds::diagnosis::{Code, SidecarProblem};
use sidecar_base::minute_window::MinuteWindow;
use sidecar_s3_cache::{ObstacleCounts, StoreObstacle};
use tokio::time::Instant;

use super::reason::MissReason;

const MIN_READS: u64 = 5;
const MIN_HIT_PERCENT: u64 = 20;
/// Every cache misses while it is being filled, so that is reported only if the misses go on for this long.
const FILL_GRACE_PERIOD: Duration = Duration::from_secs(45);

const REASON_COUNT: usize = MissReason::ALL.len();

/// The cause of misses, and its fix.
type Advice = (&'static str, &'static str);

/// Counts a listener's requests by [`MissReason`].
#[derive(Debug, Default)]
pub(crate) struct MissCounters([AtomicU64; REASON_COUNT]);

/// A cache's counters at one time.
#[derive(Clone, Copy, Default)]
pub(super) struct CacheTotals {
    pub(super) hits: u64,
    pub(super) misses: [u64; REASON_COUNT],
    pub(super) obstacles: ObstacleCounts,
}

pub(super) struct HitRateMonitor {
    hits: MinuteWindow<1>,
    misses: MinuteWindow<REASON_COUNT>,
    obstacles: MinuteWindow<{ StoreObstacle::ALL.len() }>,
    total_misses: u64,
    /// The times of the first and the last miss since the hit rate has been low.
    cold_period: Option<(Instant, Instant)>,
}

impl MissCounters {
    pub(super) fn record(&self, reason: MissReason) {
        self.0[reason as usize].fetch_add(1, Relaxed);
    }

    /// Returns the count for each of [`MissReason::ALL`].
    pub(crate) fn load(&self) -> [u64; REASON_COUNT] {
        array::from_fn(|index| self.0[index].load(Relaxed))
    }
}

impl HitRateMonitor {
    pub(super) fn new(totals: CacheTotals) -> Self {
        Self {
            hits: MinuteWindow::new([totals.hits]),
            misses: MinuteWindow::new(totals.misses),
            obstacles: MinuteWindow::new(totals.obstacles),
            total_misses: 0,
            cold_period: None,
        }
    }

    /// Takes the current counters, and returns a problem if few of the last minute's reads were hits.
    pub(super) fn update(
        &mut self,
        listener: &str,
        is_group_reader: bool,
        totals: CacheTotals,
    ) -> Option<SidecarProblem> {
        let [hits] = self.hits.update([totals.hits]);
        let misses = self.misses.update(totals.misses);
        let obstacles = self.obstacles.update(totals.obstacles);
        let sum = |counts| missed_reads(counts).map(|(_, _, count)| count).sum::<u64>();
        let total_misses = sum(totals.misses);
        let has_missed = std::mem::replace(&mut self.total_misses, total_misses) != total_misses;
        let reads = hits + sum(misses);
        let cold_period = self.cold_period.take();
        if reads < MIN_READS || hits * 100 >= reads * MIN_HIT_PERCENT {
            return None;
        }
        let now = Instant::now();
        let (first, last) = cold_period.unwrap_or((now, now));
        let last = if has_missed { now } else { last };
        self.cold_period = Some((first, last));

        let (reason, advice, _) = missed_reads(misses).max_by_key(|(_, _, count)| *count)?;
        // These are all that a lookup can tell about responses that the store has lost.
        let may_be_lost =
            matches!(reason, MissReason::FirstRead | MissReason::NotKept | MissReason::PartlyCached);
        let obstacles =
            StoreObstacle::ALL.into_iter().zip(obstacles).filter(|(_, count)| may_be_lost && *count > 0);
        let obstacle = obstacles.max_by_key(|(_, count)| *count).map(|(obstacle, _)| obstacle);
        let may_be_filling = reason == MissReason::FirstRead || may_be_lost && obstacle.is_none();
        if may_be_filling && last - first < FILL_GRACE_PERIOD {
            return None;
        }
        let (cause, fix) = match reason {
            MissReason::StoreDown if is_group_reader => (
                "its group has no members, or none that answers",
                "start the members' pods, and check that their policy selects them",
            ),
            _ => obstacle.map_or(advice, advice_for_obstacle),
        };
        let subject = format!("cache {listener}");
        let message = format!("most reads miss {subject}, because {cause}");
        Some(SidecarProblem { calls: reads, ..SidecarProblem::new(Code::CacheMisses, subject, message, fix) })
    }
}

/// Returns the reasons that count against the hit rate, each with its advice and its entry in `counts`.
fn missed_reads(counts: [u64; REASON_COUNT]) -> impl Iterator<Item = (MissReason, Advice, u64)> {
    let reasons = MissReason::ALL.iter().zip(counts);
    reasons.filter_map(|(reason, count)| Some((*reason, advice_for_reason(*reason)?, count)))
}

/// Returns `None` for requests that no cache could have served.
fn advice_for_reason(reason: MissReason) -> Option<Advice> {
    use MissReason::*;
    Some(match reason {
        Disabled | UncacheableRequest | SmallRange | UncacheableStatus | Denied | OriginError
        | NoResponse => return None,
        FirstRead => (
            "each object is read for the first time",
            "only repeated reads can hit; if different pods read the same objects, share them with \
             `cache.group` or a bucket",
        ),
        NotKept => advice_for_obstacle(StoreObstacle::NoSpace),
        Changed => {
            ("the objects change between reads", "read changing objects through a listener without a cache")
        }
        Expired => ("the responses expire between reads", "give them a strong `ETag`, or a longer `max-age`"),
        PartlyCached => (
            "each read includes bytes that are not cached yet",
            "only repeated reads can hit; read the objects in advance with `sidecar cache warm`",
        ),
        RequestHeaders => (
            "the requests' headers or signatures rule out the cached responses",
            "do not sign `If-None-Match`, or `Range` if objects have tags, locks or lifecycle rules, and do not ask \
             for checksums or versions that were not cached",
        ),
        Busy => ("too many clients read from its bucket at once", "raise `cache.fillMemory`"),
        StoreDown => advice_for_obstacle(StoreObstacle::Failing),
        Untrusted304 => (
            "a backend's 304 does not show that the caller may read the object",
            "use a backend that checks access first (MinIO: RELEASE.2024-05-27 or later)",
        ),
        UnknownLength => (
            "the responses have no `Content-Length`",
            "make the backend send it, for example by turning off compression",
        ),
        UnknownRange => (
            "the responses have no usable `Content-Range`",
            "request a single byte range, or the whole object",
        ),
        TooSmall => (
            "the objects are empty, or smaller than `cache.minSize`",
            "lower `cache.minSize`, or cache on disk with `cache.local`",
        ),
        TooLarge => ("the objects are larger than `cache.maxSize`", "raise `cache.maxSize`"),
        NoValidator => (
            "the responses have no strong `ETag`",
            "make the backend send one, or list their paths in `cache.publicPrefixes` if anyone may read them",
        ),
        NoStore => (
            "the responses have `Cache-Control: no-store` or `private`",
            "remove that directive from the objects' metadata, or read them through a listener without a cache",
        ),
        Private => (
            "the responses are specific to their caller",
            "remove `Set-Cookie` and `Vary: *`, and answer requests that have a non-S3 `Authorization` \
             header with `Cache-Control: public`",
        ),
        KmsEncrypted => ("the objects are encrypted with KMS", "set `cache.kmsObjects` to `Allow`"),
        RecentlyModified => (
            "the objects are read within two seconds of being written",
            "read changing objects through a listener without a cache",
        ),
    })
}

fn advice_for_obstacle(obstacle: StoreObstacle) -> Advice {
    match obstacle {
        StoreObstacle::Failing => (
            "its disk or bucket is failing",
            "check the volume's free space, or the bucket's address and credentials",
        ),
        StoreObstacle::NoMemory => ("it lacks the memory to store responses", "raise `cache.fillMemory`"),
        StoreObstacle::Slow => ("its store cannot keep up", "use a faster disk or a closer bucket"),
        StoreObstacle::NoSpace => (
            "the data does not fit",
            "raise `cache.local.capacity` (for a bucket, `cache.capacity`), or free space on the disk",
        ),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Adds `hits` and `misses` in each of `seconds`, stays idle for the rest of 50 s, and returns the problem.
    async fn run(
        seconds: u64,
        hits: u64,
        misses: &[(MissReason, u64)],
        obstacles: ObstacleCounts,
    ) -> Option<SidecarProblem> {
        let mut totals = CacheTotals::default();
        let mut monitor = HitRateMonitor::new(totals);
        totals.obstacles = obstacles;
        for second in 0..50 {
            if second < seconds {
                totals.hits += hits;
                misses.iter().for_each(|(reason, count)| totals.misses[*reason as usize] += count);
            }
            monitor.update("s3", false, totals);
            advance(Duration::from_secs(1)).await;
        }
        monitor.update("s3", false, totals)
    }

    #[tokio::test(start_paused = true)]
    async fn ordinary_use_is_no_problem() {
        for (seconds, hits, reason, count) in [
            (50, 0, MissReason::Denied, 9),
            (50, 0, MissReason::OriginError, 9),
            (50, 0, MissReason::UncacheableRequest, 9),
            (50, 1, MissReason::NoStore, 4),
            (4, 0, MissReason::NoStore, 1),
            (40, 0, MissReason::FirstRead, 9),
        ] {
            assert_eq!(run(seconds, hits, &[(reason, count)], [0; 4]).await, None, "{reason:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commonest_reason_has_its_own_fix() {
        for (seconds, reason, obstacles, fix) in [
            (50, MissReason::FirstRead, [0; 4], "`cache.group`"),
            (50, MissReason::FirstRead, [0, 1, 0, 2], "`cache.local.capacity`"),
            (1, MissReason::NotKept, [0, 0, 1, 0], "faster disk"),
            (1, MissReason::KmsEncrypted, [0, 0, 1, 0], "`cache.kmsObjects`"),
        ] {
            let misses = [(reason, 9), (MissReason::TooSmall, 1), (MissReason::Denied, 99)];
            let problem = run(seconds, 1, &misses, obstacles).await.unwrap();
            assert!(problem.fix.contains(fix) && problem.calls == seconds * 11, "{problem:?}");
        }
    }
}
