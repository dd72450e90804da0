//! Deterministic simulation tests. Each run is derived from one seed; replay it with `KV_SEED=n cargo test -p
//! gossip --lib faults`.

mod caches;
mod collection;
mod counters;
mod faults;
mod generations;
mod guarantees;
mod invariant;
mod oracle;
mod order;
mod propagation;
mod rest;
mod rollouts;
mod startup;
mod world;

use self::faults::Workload;
pub(crate) use self::invariant::Invariant;
pub(crate) use self::world::World;

/// Default number of seeds in release and debug builds, respectively.
const RELEASE_AND_DEBUG_SEED_COUNTS: (u64, u64) = (3000, 35);

/// Returns the seeds to run: just `KV_SEED` if it is set, otherwise the first `KV_SEEDS` or the default
/// number.
fn seeds() -> std::ops::Range<u64> {
    match std::env::var("KV_SEED").map(|seed| seed.parse::<u64>().unwrap()) {
        Ok(seed) => seed..seed + 1,
        Err(_) => {
            let default_count = if cfg!(debug_assertions) {
                RELEASE_AND_DEBUG_SEED_COUNTS.1
            } else {
                RELEASE_AND_DEBUG_SEED_COUNTS.0
            };
            0..std::env::var("KV_SEEDS").map_or(default_count, |seeds| seeds.parse().unwrap())
        }
    }
}

#[test]
fn converges_without_resurrection_under_faults() {
    let mut totals = faults::RunStats::default();
    for seed in seeds() {
        totals += try_seed(seed, Workload::NonExpiring)
            .unwrap_or_else(|problem| panic!("reproduce with KV_SEED={seed}: {problem}"));
    }
    println!("{totals:?}");
    // Check that the rare paths were actually exercised.
    if std::env::var_os("KV_SEED").is_none() {
        let purged = totals.purged_entries as usize;
        let rewritten = totals.retimestamped_entries as usize;
        let rare_event_counts = [
            totals.advanced_watermarks,
            totals.long_outages,
            totals.snapshot_restores,
            totals.rejected_deletes,
            purged,
            rewritten,
        ];
        assert!(rare_event_counts.iter().all(|count| *count > 0), "{totals:?}");
    }
}

#[test]
fn oracle_detects_each_broken_invariant() {
    let invariants = [
        Invariant::HigherVersionWins,
        Invariant::WatermarkWaitsForMembers,
        Invariant::WatermarkRequiresCompletedRound,
        Invariant::ClockAdvancesPastPeerTimestamps,
        Invariant::ClockSurvivesRestarts,
        Invariant::ReplicationRequiresAck,
    ];
    for invariant in invariants {
        let failing_seed = invariant
            .run_while_broken(|| (0..400).find(|seed| try_seed(*seed, Workload::NonExpiring).is_err()));
        println!("{invariant:?}: {failing_seed:?}");
        assert!(failing_seed.is_some(), "{invariant:?}");
    }
}

#[test]
fn values_expire_on_time() {
    for seed in seeds() {
        let workload = if seed % 2 == 0 { Workload::Expiring } else { Workload::ExpiringWithClockJumps };
        try_seed(seed, workload).unwrap_or_else(|problem| panic!("reproduce with KV_SEED={seed}: {problem}"));
    }
}

#[test]
fn oracle_detects_late_expiry() {
    for invariant in [Invariant::TtlCountsDown, Invariant::DowntimeCountsAgainstTtl] {
        assert!(
            invariant.run_while_broken(|| (0..400).any(|seed| try_seed(seed, Workload::Expiring).is_err())),
            "{invariant:?}"
        );
    }
}

#[test]
fn oracle_detects_renewal_that_undoes_write() {
    let fails = || (0..400).any(|seed| try_seed(seed, Workload::Expiring).is_err());
    assert!(Invariant::RenewalLosesToWrites.run_while_broken(fails));
}

fn try_seed(seed: u64, workload: Workload) -> Result<faults::RunStats, String> {
    std::panic::catch_unwind(|| faults::run(seed, workload))
        .unwrap_or_else(|_| Err("the simulation panicked; see the output above".into()))
}
