//! Runs a Strict policy with all four parts on three nodes, while a seeded schedule injects faults. The run
//! lasts SOAK_MINUTES, or until every kind of fault has occurred. SOAK_SEED repeats an earlier schedule.

#![allow(clippy::print_stdout, reason = "the soak prints its progress and figures")]

#[allow(dead_code, reason = "the soak uses only one layout")]
#[path = "../scenarios/all_parts/manifests.rs"]
mod all_parts;
mod callers;
mod deployment;
mod faults;
mod histories;
#[allow(dead_code, reason = "the soak has its own clients")]
#[path = "../multi-node/support.rs"]
mod nodes;
mod sidecars;
mod snapshots;
mod timeline;

use std::{
    env,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use e2e::{Namespace, with_operator_values};

use crate::{
    faults::{Fault, FaultKind},
    histories::Histories,
    sidecars::UsageHistory,
    timeline::{Timeline, now},
};

/// Certificates are renewed with a third of this left, which outlasts every fault.
const CERTIFICATE_SECONDS: u64 = 360;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES_PER_FAULT: usize = 4;

#[tokio::test]
async fn all_parts_survive_faults() -> Result<()> {
    let minutes = read_number("SOAK_MINUTES")?.unwrap_or(60);
    let seed = read_number("SOAK_SEED")?.unwrap_or_else(|| fastrand::u32(..).into());
    let settings = format!("SOAK_MINUTES={minutes} SOAK_SEED={seed}");
    println!("{settings}");
    let validity = format!("identity.certificateValidity={CERTIFICATE_SECONDS}s");
    with_operator_values(&[&validity], "soak", async |ns| {
        deployment::deploy(ns).await?;
        soak(ns, Duration::from_secs(minutes * 60), seed).await
    })
    .await
    .context(settings)
}

fn read_number(name: &str) -> Result<Option<u64>> {
    let value = env::var(name).ok().filter(|value| !value.is_empty());
    value.map(|value| value.parse()).transpose().with_context(|| format!("{name} must be a whole number"))
}

async fn soak(ns: &Namespace, duration: Duration, seed: u64) -> Result<()> {
    callers::start(ns).await?;
    let histories = Histories::start(seed)?;
    let started_at = Instant::now();
    let mut timeline = Timeline::new();
    let mut usage = UsageHistory::default();
    for (index, fault) in Fault::schedule(seed).enumerate() {
        for _ in 0..SAMPLES_PER_FAULT {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            usage.sample(ns, &mut timeline).await;
        }
        if index >= FaultKind::ALL.len() && started_at.elapsed() >= duration {
            break;
        }
        let start = now();
        println!("{} {fault}", timeline.format_time(start));
        let result = fault.inject(ns).await;
        timeline.add_fault(fault, start..=now());
        timeline.check("recovery", result);
    }
    let checked = histories.stop_and_check(&mut timeline).await;
    timeline.check("histories", checked);
    callers::stop_and_check(ns, &mut timeline).await;
    sidecars::check_final_state(ns, &mut timeline).await;
    usage.check_level(&mut timeline);
    timeline.check("snapshots", snapshots::check_restore(ns).await);
    timeline.into_result()
}
