//! Controls the pods that run `caller.sh`, and reads their logs. They keep calling without the API server.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::names::labels;
use e2e::{Namespace, mesh::PROPAGATION_TIMEOUT};
use kube::ResourceExt;
use serde_json::Value;
use testkit::{eventually, metric_sum};

use crate::{
    deployment::{CLIENTS, DENIED, IDLE_CONTAINER, LIVE_KEYS, NODES, UNMESHED},
    faults::FaultKind,
    sidecars::fetch_metrics,
    timeline::{Timeline, now},
};

const STRANGER_PARTS: &[&str] = &["web", "s3", "db"];
const CLIENT_PARTS: &[&str] = &["web", "s3", "db", "kv", "slow", "cold", "sessions", "idle"];
/// The longest time without a recorded call. It allows for several timeouts in a row.
pub(crate) const MAX_SILENCE: Duration = Duration::from_secs(120);

fn pods() -> impl Iterator<Item = &'static str> {
    CLIENTS.into_iter().chain([DENIED, UNMESHED])
}

pub(crate) async fn start(ns: &Namespace) -> Result<()> {
    for pod in pods() {
        ns.exec(pod, &["touch", "/tmp/start"]).await?;
    }
    Ok(())
}

pub(crate) async fn stop_and_check(ns: &Namespace, timeline: &mut Timeline) {
    let end = now();
    for pod in pods() {
        let stopped = eventually(MAX_SILENCE, "the calls have ended", async || {
            ns.exec(pod, &["sh", "-c", "touch /tmp/stop; sleep 1; test -e /tmp/stopped"]).await.map(Some)
        });
        timeline.check(pod, stopped.await);
        let Some(mut log) = timeline.check(pod, ns.logs(pod, "app").await) else { continue };
        if CLIENTS.contains(&pod) {
            log.extend(timeline.check(pod, ns.logs(pod, IDLE_CONTAINER).await));
        }
        let records: Vec<_> =
            log.lines().filter_map(|line| timeline.check(pod, Record::parse(line))).collect();
        for part in if CLIENTS.contains(&pod) { CLIENT_PARTS } else { STRANGER_PARTS } {
            check_part(timeline, pod, part, &records, end);
        }
        if CLIENTS.contains(&pod) && !records.iter().any(|record| record.outcome == "throttled") {
            timeline
                .add_violation(end, format!("{pod} was never throttled, so that fault has tested nothing"));
        }
    }
    timeline.check("store", wait_for_converged_stores(ns).await);
}

struct Record<'a> {
    time: u64,
    part: &'a str,
    outcome: &'a str,
    detail: &'a str,
}

impl<'a> Record<'a> {
    fn parse(line: &'a str) -> Result<Self> {
        let mut fields = line.splitn(4, ' ');
        let [time, part, outcome, detail] = std::array::from_fn(|_| fields.next().unwrap_or_default());
        let time = time.parse().with_context(|| format!("unexpected output {line:?}"))?;
        Ok(Self { time, part, outcome, detail: detail.trim() })
    }
}

fn check_part(timeline: &mut Timeline, pod: &str, part: &str, records: &[Record<'_>], end: u64) {
    let subject = format!("{pod} {part}");
    let node = NODES.into_iter().find(|node| pod.ends_with(node));
    // A disconnected client keeps its web server and its store, but cannot reach MinIO or Valkey.
    let needs_network = matches!(part, "s3" | "db" | "slow" | "cold" | "idle");
    let mut times = vec![timeline.start];
    let mut passed = 0;
    let mut excused = 0;
    for Record { time, outcome, detail, .. } in records.iter().filter(|record| record.part == part) {
        times.push(*time);
        let is_cut_off = needs_network && node.is_some_and(|node| timeline.was_disconnected(node, *time));
        match *outcome {
            "ok" => passed += 1,
            "failed" if is_cut_off || part == "db" && timeline.was_database_down(*time) => excused += 1,
            "failed" if detail.starts_with("UNKNOWN ") && timeline.was_store_failing_over(*time) => {
                excused += 1
            }
            "throttled" if timeline.overlaps(FaultKind::ThrottleOrigin, &(*time..=*time)) => excused += 1,
            "stale" if NODES.iter().any(|node| timeline.was_disconnected(node, *time)) => excused += 1,
            _ => timeline.add_violation(*time, format!("{subject} {outcome}: {detail}")),
        }
    }
    times.push(end);
    for pair in times.windows(2).filter(|pair| pair[1] > pair[0] + MAX_SILENCE.as_secs()) {
        timeline.add_violation(pair[0], format!("{subject}: no result for {} s", pair[1] - pair[0]));
    }
    println!("{subject}: {passed} checks passed, {excused} failures were due to a fault");
}

/// Waits until the clients list the same keys, and every member has as many as the clients left undeleted.
async fn wait_for_converged_stores(ns: &Namespace) -> Result<()> {
    eventually(PROPAGATION_TIMEOUT, "the stores have converged", async || {
        let mut lists = BTreeSet::new();
        for pod in CLIENTS {
            let list = ns.exec(pod, &["curl", "-fsS", "http://127.0.0.1:7070/keys"]).await?;
            let list: Value = serde_json::from_str(&list)?;
            // The remaining TTLs differ, because the lists are not read at the same moment.
            let keys = list["keys"].as_array().context("the list has no keys")?.iter();
            lists.insert(Vec::from_iter(keys.map(|key| format!("{} {}", key["key"], key["version"]))));
        }
        ensure!(lists.len() == 1, "the clients have different keys: {lists:?}");
        // Each client has as many sessions as other keys.
        let expected = CLIENTS.len() * 2 * LIVE_KEYS;
        for pod in ns.pods(labels::MAIN_POLICY_NAME).await?.iter().map(ResourceExt::name_any) {
            let keys = metric_sum(&fetch_metrics(ns, &pod).await?, "sidecar_kv_keys") as usize;
            ensure!(keys == expected, "{pod} has {keys} keys instead of {expected}");
        }
        Ok(Some(()))
    })
    .await
}
