//! Measures the CPU that the README's policy uses without traffic.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::names::ADMIN_PORT;
use e2e::{Namespace, examples, with_namespace};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::ListParams};
use tokio::time::sleep;

const SETTLE_TIME: Duration = Duration::from_secs(45);
const SAMPLE_TIME: Duration = Duration::from_secs(90);
/// A busy store starts a round every second.
const MAX_ROUNDS: f64 = 30.0;

#[tokio::test]
async fn idle_example_rests() -> Result<()> {
    with_namespace("rest", async |ns| {
        examples::load_demo_image(&ns.cluster).await?;
        let example = include_str!("../../../deploy/examples/all-in-one.yaml");
        ns.kubectl(&["apply", "-f", "-"], example).await?.require_success()?;
        ns.wait_for_pod_ready("app-0").await?;
        for deployment in ["backend", "minio", "db", "db-standby"] {
            ns.wait_for_rollout(deployment).await?;
        }
        let pods = ns.api::<Pod>().list(&ListParams::default()).await?.items;
        sleep(SETTLE_TIME).await;
        let rounds_before = count_rounds(ns).await?;
        let mut starts = Vec::new();
        for pod in &pods {
            starts.push(sample_cpu(ns, pod).await?);
        }
        sleep(SAMPLE_TIME).await;
        for (pod, start) in pods.iter().zip(starts) {
            let end = sample_cpu(ns, pod).await?;
            let millicores =
                1e6 * (end.cpu_seconds - start.cpu_seconds) / (end.unix_millis - start.unix_millis);
            println!("{} at rest: {millicores:.2} millicores", pod.name_any());
        }
        let rounds = count_rounds(ns).await? - rounds_before;
        ensure!((1.0..MAX_ROUNDS).contains(&rounds), "the idle store started {rounds} rounds");
        Ok(())
    })
    .await
}

struct CpuSample {
    cpu_seconds: f64,
    unix_millis: f64,
}

/// Reads the kubelet's counter for the pod's sidecar, which is the source of `kubectl top`.
async fn sample_cpu(ns: &Namespace, pod: &Pod) -> Result<CpuSample> {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).context("the pod has no node")?;
    let path = format!("/api/v1/nodes/{node}/proxy/metrics/resource");
    let page = ns.cluster.kubectl(&["get", "--raw", &path], "").await?.require_success()?.stdout;
    let labels = format!(r#"container="sidecar",namespace="{}",pod="{}""#, ns.name, pod.name_any());
    let sample = find_series(&page, &format!("container_cpu_usage_seconds_total{{{labels}}}"))?;
    let (value, timestamp) = sample.split_once(' ').context("the sample has no timestamp")?;
    Ok(CpuSample { cpu_seconds: value.parse()?, unix_millis: timestamp.parse()? })
}

async fn count_rounds(ns: &Namespace) -> Result<f64> {
    let (_, page) = ns.http_get("app-1", ADMIN_PORT, "/metrics").await?;
    Ok(find_series(&page, "sidecar_kv_rounds_total")?.parse()?)
}

fn find_series<'a>(page: &'a str, series: &str) -> Result<&'a str> {
    let sample = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    sample.with_context(|| format!("{series} is missing in: {page}"))
}
