//! Watches the memory, descriptors and certificates of the sidecars that no fault restarts.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use crds::names::ADMIN_PORT;
use e2e::{Namespace, mesh::PROPAGATION_TIMEOUT};
use k8s_openapi::api::core::v1::Pod;
use testkit::{eventually, metric_sum, sidecar_restarts};

use crate::{
    CERTIFICATE_SECONDS,
    deployment::{CLIENTS, DENIED, IDLE_SERVER, STORAGE_SERVERS},
    timeline::{Timeline, now},
};

/// Each gauge may grow by a tenth plus this amount, which covers connection pools and the store's tombstones.
const ALLOWED_GROWTH: [(&str, u64); 2] =
    [("process_resident_memory_bytes", 2 << 20), ("process_open_fds", 8)];

fn pods() -> impl Iterator<Item = &'static str> {
    CLIENTS.into_iter().chain(STORAGE_SERVERS).chain([IDLE_SERVER, DENIED])
}

#[derive(Default)]
pub(crate) struct UsageHistory {
    samples: BTreeMap<&'static str, Vec<[u64; ALLOWED_GROWTH.len()]>>,
}

impl UsageHistory {
    pub(crate) async fn sample(&mut self, ns: &Namespace, timeline: &mut Timeline) {
        for pod in pods() {
            let Some(page) = timeline.check(pod, fetch_metrics(ns, pod).await) else { continue };
            let sample = ALLOWED_GROWTH.map(|(gauge, _)| metric_sum(&page, gauge) as u64);
            self.samples.entry(pod).or_default().push(sample);
            timeline.check(pod, ensure_current_certificate(&page));
        }
    }

    /// Compares the medians of the second and last quarters of the run. The first quarter is the warm-up.
    pub(crate) fn check_level(&self, timeline: &mut Timeline) {
        for (pod, samples) in &self.samples {
            for (index, (gauge, allowance)) in ALLOWED_GROWTH.into_iter().enumerate() {
                let medians = [0, 1, 2, 3].map(|quarter| {
                    let range = samples.len() * quarter / 4..samples.len() * (quarter + 1) / 4;
                    median(samples[range].iter().map(|sample| sample[index]).collect())
                });
                println!("{pod}: {gauge} by quarter: {medians:?}");
                let [_, early, _, late] = medians;
                if !(1..=early + early / 10 + allowance).contains(&late) {
                    timeline.add_violation(now(), format!("{pod}: {gauge} went from {early} to {late}"));
                }
            }
        }
    }
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

fn ensure_current_certificate(page: &str) -> Result<()> {
    let expiry = metric_sum(page, "sidecar_identity_expiry_timestamp_seconds") as u64;
    ensure!(expiry > now(), "the certificate has expired");
    ensure!(expiry < now() + 2 * CERTIFICATE_SECONDS, "the certificate is not short-lived");
    Ok(())
}

pub(crate) async fn check_final_state(ns: &Namespace, timeline: &mut Timeline) {
    for pod in pods() {
        timeline.check(pod, ensure_never_restarted(ns, pod).await);
    }
    for pod in CLIENTS {
        timeline.check(pod, ensure_features_were_used(ns, pod).await);
    }
}

async fn ensure_never_restarted(ns: &Namespace, pod: &str) -> Result<()> {
    let restarts = sidecar_restarts(&ns.api::<Pod>().get(pod).await?);
    ensure!(restarts == 0, "the sidecar restarted {restarts} times");
    Ok(())
}

async fn ensure_features_were_used(ns: &Namespace, pod: &str) -> Result<()> {
    let page = fetch_metrics(ns, pod).await?;
    let hits = metric_sum(&page, r#"sidecar_http_cache_requests_total{listener="minio",result="Hit""#);
    ensure!(hits > 0.0, "no read came from the cache");
    let [hedges, wins] = ["hedges", "hedge_wins"]
        .map(|name| metric_sum(&page, &format!(r#"sidecar_http_{name}_total{{listener="web""#)));
    println!("{pod}: {wins} of {hedges} hedges won");
    ensure!(wins > 0.0, "no hedge has won");
    Ok(())
}

/// Retries, because a fault may have broken the API server's connection to the pod.
pub(crate) async fn fetch_metrics(ns: &Namespace, pod: &str) -> Result<String> {
    eventually(PROPAGATION_TIMEOUT, &format!("{pod} serves its metrics"), async || {
        let (status, page) = ns.http_get(pod, ADMIN_PORT, "/metrics").await?;
        ensure!(status == 200, "{status} {page}");
        Ok(Some(page))
    })
    .await
}
