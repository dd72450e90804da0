//! Runs Django and express-session on the key-value store, in three pods behind a Service. `check.py` has the
//! tests that need no cluster.

#![allow(clippy::print_stdout, reason = "the test reports its counts")]

use std::time::Duration;

use anyhow::{Result, ensure};
use crds::names::SIDECAR_CONTAINER;
use e2e::{Namespace, heartbeats::kv_policy, pod_ip, with_namespace};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;
use testkit::eventually;

const TIMEOUT: Duration = Duration::from_secs(180);

#[tokio::test]
async fn applications_share_sessions_and_counters() -> Result<()> {
    with_namespace("redis", async |ns| {
        let directory = "e2e/suites/redis/applications";
        let mut policy = kv_policy("store");
        policy["spec"]["kv"] = json!({"redis": {}});
        ns.apply_policy(&policy).await?;
        let deploy = format!(
            "archive=$({directory}/build)\ne2e/cluster/control load-images \"$archive\"\n\
             kubectl -n {} apply -f {directory}/manifests.yaml",
            ns.name
        );
        ns.cluster.shell(&deploy).await?.require_success()?;
        default_does_not_replace_value_after_restart(ns).await?;
        plugin_saves_and_restores_keys(ns).await?;
        increments_survive_partition_and_restart(ns).await?;
        sessions_survive_rollouts(ns).await
    })
    .await
}

async fn default_does_not_replace_value_after_restart(ns: &Namespace) -> Result<()> {
    let pods = ns.wait_for_rollout("web").await?;
    let pod = pods[1].name_any();
    ns.exec(&pods[0].name_any(), &["redis-cli", "set", "limit", "real"]).await?;
    tokio::try_join!(ns.exec(&pod, &["python3", "write_default.py"]), async {
        ns.exec(&pod, &["sh", "-c", "until [ -e /tmp/writing ]; do sleep 1; done"]).await?;
        ns.kill_container(&pod, SIDECAR_CONTAINER).await
    })?;
    wait_for_value(ns, &pods, "limit", "real").await
}

async fn plugin_saves_and_restores_keys(ns: &Namespace) -> Result<()> {
    let pods = ns.wait_for_rollout("web").await?;
    let pod = pods[0].name_any();
    let file = tempfile::NamedTempFile::new()?;
    ns.plugin(&format!("kv put {pod} flags/search on --ttl 1h")).await?;
    std::fs::write(&file, ns.plugin(&format!("kv export {pod} flags/")).await?)?;
    ns.plugin(&format!("kv delete {pod} flags/search")).await?;
    ensure!(ns.plugin(&format!("kv list {pod} flags/")).await?.is_empty());
    ns.plugin(&format!("kv import {pod} {}", file.path().display())).await?;
    ensure!(ns.plugin(&format!("kv list {pod} flags/")).await? == "flags/search\n");
    ensure!(ns.plugin(&format!("kv get {pod} flags/search")).await?.trim() == "on");
    let ttl: u32 = ns.exec(&pod, &["redis-cli", "ttl", "flags/search"]).await?.trim().parse()?;
    ensure!((3000..=3600).contains(&ttl), "{ttl}");
    wait_for_value(ns, &pods, "flags/search", "on").await
}

async fn increments_survive_partition_and_restart(ns: &Namespace) -> Result<()> {
    let pods = ns.wait_for_rollout("web").await?;
    let isolated = pod_ip(&pods[0])?.to_string();
    let others = format!("{},{}", pod_ip(&pods[1])?, pod_ip(&pods[2])?);
    increment(ns, &pods, "3000").await?;
    wait_for_value(ns, &pods, "count", "9000").await?;
    ns.cluster.run_cluster_script(&["part", &isolated, &others]).await?;
    let partitioned = async {
        // A write that is on its way to a primary on the other side gets an error, so each pod first finds a primary
        // with another key.
        for pod in &pods {
            ns.exec(&pod.name_any(), &["redis-cli", "set", "probe", "1"]).await?;
        }
        increment(ns, &pods, "4000").await?;
        wait_for_value(ns, &pods[..1], "count", "13000").await?;
        ns.kubectl(&["delete", "pod", &pods[1].name_any()], "").await?.require_success()
    }
    .await;
    ns.cluster.run_cluster_script(&["heal", &isolated]).await?;
    partitioned?;
    let pods = ns.wait_for_rollout("web").await?;
    increment(ns, &pods, "3000").await?;
    wait_for_value(ns, &pods, "count", "30000").await
}

async fn sessions_survive_rollouts(ns: &Namespace) -> Result<()> {
    let has_logged = async |text: &str| {
        let log = ns.logs("users", "app").await?;
        ensure!(!log.contains("Traceback"), "{log}");
        Ok(log.contains(text))
    };
    ns.wait_for_pod_ready("users").await?;
    ns.exec("users", &["touch", "/tmp/rolling"]).await?;
    while !has_logged("enough logins").await? {
        ns.kubectl(&["rollout", "restart", "deployment/web"], "").await?.require_success()?;
        ns.wait_for_rollout("web").await?;
    }
    ns.exec("users", &["rm", "/tmp/rolling"]).await?;
    eventually(TIMEOUT, "the users finish", async || Ok(has_logged("passed").await?.then_some(()))).await?;
    println!("{}", ns.logs("users", "app").await?);
    Ok(())
}

async fn increment(ns: &Namespace, pods: &[Pod], times: &str) -> Result<()> {
    let run = async |pod: &Pod| ns.exec(&pod.name_any(), &["redis-cli", "-r", times, "incr", "count"]).await;
    let replies = futures::future::try_join_all(pods.iter().map(run)).await?.concat();
    let errors: Vec<_> = replies.lines().filter(|reply| reply.parse::<u32>().is_err()).collect();
    ensure!(errors.is_empty(), "{errors:?}");
    Ok(())
}

async fn wait_for_value(ns: &Namespace, pods: &[Pod], key: &str, value: &str) -> Result<()> {
    for pod in pods.iter().map(Pod::name_any) {
        eventually(TIMEOUT, &format!("{key} is {value} in {pod}"), async || {
            Ok((ns.exec(&pod, &["redis-cli", "get", key]).await?.trim() == value).then_some(()))
        })
        .await?;
    }
    println!("{key} is {value} in {} pods", pods.len());
    Ok(())
}
