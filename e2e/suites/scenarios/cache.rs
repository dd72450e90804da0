//! A cache on disk stays within the pod's memory and storage limits.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use crds::names::ADMIN_PORT;
use e2e::with_namespace;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{listener, pod, policy, shell_container, with_injection_enabled},
    metric_values,
};

/// The capacity exceeds the memory limit, so that the page cache has to be reclaimed.
const CAPACITY_MIB: u32 = 160;
const MEMORY_LIMIT: &str = "128Mi";
const OBJECT_MIB: u32 = 8;
const OBJECTS: u32 = 10 * CAPACITY_MIB / OBJECT_MIB;
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// The kubelet measures volumes once a minute, and then evicts within ten seconds.
const EVICTION_DELAY: Duration = Duration::from_secs(75);

/// Serves one file, and reads it twice under each of many URLs. Prints `done` or `failed` at the end.
fn reader_pod() -> Value {
    let script = format!(
        "dd if=/dev/urandom of=/data/object bs=1M count={OBJECT_MIB} 2>/dev/null
touch -d '2020-01-01 00:00:00' /data/object
expected=$(md5sum </data/object)
httpd -p 127.0.0.1:8081 -h /data
until wget -qO /dev/null http://127.0.0.1:9000/object; do sleep 1; done
result=done
for number in $(seq {OBJECTS}); do
  for read in first second; do
    [ \"$(wget -qO- http://127.0.0.1:9000/object?$number | md5sum)\" = \"$expected\" ] || result=failed
  done
done
echo $result
exec sleep 3600"
    );
    let mut container = shell_container("app", &script);
    container["resources"]["limits"] = json!({"ephemeral-storage": "16Mi"});
    container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let mut pod = pod("reader", &[]);
    pod["spec"]["containers"] = json!([container]);
    pod["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    with_injection_enabled(pod)
}

fn ensure_undisturbed(pod: Pod) -> Result<()> {
    let status = pod.status.context("the pod has no status")?;
    ensure!(status.phase.as_deref() == Some("Running"), "the pod has stopped: {:?}", status.message);
    for container in status.init_container_statuses.into_iter().chain(status.container_statuses).flatten() {
        ensure!(container.restart_count == 0, "{} was restarted: {:?}", container.name, container.last_state);
    }
    Ok(())
}

#[tokio::test]
async fn ten_times_capacity_stays_within_limits() -> Result<()> {
    with_namespace("disk-cache", async |ns| {
        let mut listener = listener("s3", 9000, &[json!({"addresses": ["127.0.0.1:8081"]})]);
        listener["cache"] = json!({"local": {"capacity": format!("{CAPACITY_MIB}Mi")}});
        let mut policy = policy("cached", &[listener]);
        policy["spec"]["injection"]["resources"]["limits"] = json!({"memory": MEMORY_LIMIT});
        ns.apply_policy(&policy).await?;
        ns.apply(&[reader_pod()]).await?;
        ns.wait_for_pod_ready("reader").await?;

        let output = eventually(READ_TIMEOUT, "the reader finishes", async || {
            let output = ns.logs("reader", "app").await?;
            Ok((output.contains("done") || output.contains("failed")).then_some(output))
        })
        .await?;
        ensure!(!output.contains("failed"), "a read failed or returned wrong bytes: {output}");
        let finished_at = Instant::now();
        while finished_at.elapsed() < EVICTION_DELAY {
            ensure_undisturbed(ns.api::<Pod>().get("reader").await?)?;
            tokio::time::sleep(Duration::from_secs(5)).await;
        }

        let (_, page) = ns.http_get("reader", ADMIN_PORT, "/metrics").await?;
        let mebibytes = |name| metric_values(&page, name).iter().sum::<f64>() / f64::from(1 << 20);
        let capacity = f64::from(CAPACITY_MIB);
        let written = mebibytes("sidecar_cache_written_bytes_total");
        let stored = mebibytes("sidecar_cache_stored_bytes");
        ensure!(
            written >= 9.0 * capacity,
            "only {written} MiB were written: {}",
            ns.logs("reader", "sidecar").await?
        );
        ensure!((capacity / 2.0..=capacity).contains(&stored), "{stored} MiB are stored");
        Ok(())
    })
    .await
}
