//! The pods of a workload pool their caches.

use std::time::Duration;

use anyhow::{Result, ensure};
use crds::names::ADMIN_PORT;
use e2e::{
    Namespace,
    mesh::{mesh_policy, with_account},
    with_exclusive_cluster, with_namespace,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{
        deployment, listener, pod_spec, policy, service, service_backend, shell_container,
        with_injection_enabled,
    },
    metric_values,
};

const SHARDS: u32 = 8;
const SHARD_MIB: u32 = 4;
const READ_TIMEOUT: Duration = Duration::from_secs(180);

fn origin() -> Value {
    let script = format!(
        "dd if=/dev/urandom of=/data/shard bs=1M count={SHARD_MIB} 2>/dev/null
touch -d '2020-01-01 00:00:00' /data/shard
md5sum </data/shard >/data/sum
exec httpd -f -p 8081 -h /data"
    );
    let mut server = shell_container("app", &script);
    server["ports"] = json!([{"name": "http", "containerPort": 8081}]);
    server["readinessProbe"] = json!({"tcpSocket": {"port": 8081}, "periodSeconds": 1});
    server["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let mut spec = pod_spec(&[server]);
    spec["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    deployment("origin", 1, spec)
}

fn group_policy() -> Value {
    let mut listener = listener("s3", 9000, &[service_backend("origin")]);
    listener["cache"] = json!({"group": {}, "local": {"capacity": "64Mi"}});
    policy("cached", &[listener])
}

/// Returns pods that read all shards at once.
fn readers(name: &str, replicas: u32) -> Value {
    let script = format!(
        "result=done
for number in $(seq {SHARDS}); do
  sum=$(wget -qO- http://127.0.0.1:9000/shard?$number | md5sum)
  [ \"$sum\" = \"$(wget -qO- http://127.0.0.1:9000/sum)\" ] || result=failed
done
echo $result
exec sleep 3600"
    );
    with_injection_enabled(deployment(name, replicas, pod_spec(&[shell_container("app", &script)])))
}

/// Starts readers with an account of their name, and returns them when they have finished.
async fn run_readers(ns: &Namespace, name: &str, replicas: u32) -> Result<Vec<Pod>> {
    ns.apply(&with_account(name, readers(name, replicas))).await?;
    wait_for_readers(ns, name).await
}

async fn wait_for_readers(ns: &Namespace, name: &str) -> Result<Vec<Pod>> {
    let pods = ns.wait_for_rollout(name).await?;
    for pod in &pods {
        let output = eventually(READ_TIMEOUT, "the reader finishes", async || {
            Ok(Some(ns.logs(&pod.name_any(), "app").await?).filter(|output| !output.is_empty()))
        })
        .await?;
        ensure!(output.trim() == "done", "a read failed or returned wrong bytes: {output}");
    }
    Ok(pods)
}

/// Returns the pods' sum of a byte counter, as a multiple of the size of all shards.
async fn copies(ns: &Namespace, pods: &[Pod], metric: &str) -> Result<f64> {
    let mut bytes = 0.0;
    for pod in pods {
        let (_, page) = ns.http_get(&pod.name_any(), ADMIN_PORT, "/metrics").await?;
        bytes += metric_values(&page, metric).iter().sum::<f64>();
    }
    Ok(bytes / f64::from((SHARDS * SHARD_MIB) << 20))
}

#[tokio::test]
async fn eight_pods_start_together_and_download_one_copy() -> Result<()> {
    with_exclusive_cluster("cache-group", async |ns| {
        ns.apply(&[service("origin"), origin()]).await?;
        ns.apply_policy(&group_policy()).await?;
        ns.wait_for_rollout("origin").await?;
        let pods = run_readers(ns, "model", 8).await?;
        let downloaded = copies(ns, &pods, "sidecar_http_received_bytes_total").await?;
        println!("the origin sent {downloaded:.2} copies");
        ensure!(downloaded <= 1.3, "the origin sent {downloaded} copies");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn cached_bytes_stay_in_their_zone() -> Result<()> {
    with_namespace("cache-group-zones", async |ns| {
        ns.apply(&[service("origin"), origin()]).await?;
        let mut policy = group_policy();
        policy["spec"]["http"][0]["cache"]["zones"] = json!("Separate");
        ns.apply_policy(&policy).await?;
        ns.wait_for_rollout("origin").await?;
        for (name, zone) in [("first", "a"), ("second", "b"), ("third", "c"), ("neighbor", "a")] {
            let mut readers = readers(name, 1);
            readers["spec"]["template"]["metadata"]["labels"]["topology.kubernetes.io/zone"] = json!(zone);
            ns.apply(&with_account("model", readers)).await?;
            let pods = wait_for_readers(ns, name).await?;
            let shared = copies(ns, &pods, "sidecar_http_cache_group_received_bytes_total").await?;
            ensure!((shared > 0.0) == (name == "neighbor"), "{name} got {shared} copies from other pods");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn added_group_works_in_strict_mesh_within_one_account() -> Result<()> {
    with_namespace("cache-group-mesh", async |ns| {
        ns.apply(&[service("origin")]).await?;
        let rules =
            json!({"mode": "Strict", "default": "Deny", "allow": [{"to": ["origin"], "from": ["./*"]}]});
        ns.apply_policy(&mesh_policy("Redirect", rules)).await?;
        ns.apply(&with_account("origin", with_injection_enabled(origin()))).await?;
        ns.wait_for_rollout("origin").await?;
        let mut added = group_policy();
        added["spec"]["combine"] = json!(true);
        ns.apply_policy(&added).await?;
        for (account, replicas) in [("model", 3), ("stranger", 1)] {
            let pods = run_readers(ns, account, replicas).await?;
            let shared = copies(ns, &pods, "sidecar_http_cache_group_received_bytes_total").await?;
            ensure!((shared > 0.0) == (replicas > 1), "{account} got {shared} copies from other pods");
        }
        Ok(())
    })
    .await
}
