//! The key-value store shared by a group of pods, and files synced from it.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::names;
use e2e::{
    Namespace,
    heartbeats::{
        REPLICATION_TIMEOUT, ensure_converged, fetch_heartbeats, heartbeat_deployment, kv_policy,
        wait_for_replication, written_counts,
    },
    with_namespace,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{
    eventually, injected_sidecar,
    manifests::{pod, policy, shell_container, with_injection_enabled, with_pod_annotation},
};

#[tokio::test]
async fn replicates_through_kills_rollout_and_scaling() -> Result<()> {
    with_namespace("store", async |ns| {
        ns.apply_policy(&kv_policy("group")).await?;
        ns.apply(&[heartbeat_deployment("group", 12)]).await?;
        let first = ns.wait_for_rollout("group").await?;
        for pod in &first {
            injected_sidecar(pod)?;
        }
        ensure_converged(ns, &first).await?;

        for pod in &first[..2] {
            ns.kubectl(&["delete", "pod", &pod.name_any(), "--grace-period=0", "--force"], "")
                .await?
                .require_success()?;
        }
        ensure_converged(ns, &ns.wait_for_rollout("group").await?).await?;

        // All keys must survive the replacement of every pod that wrote them.
        let before = written_counts(ns, &ns.wait_for_rollout("group").await?).await?;
        ns.kubectl(&["rollout", "restart", "deployment/group"], "").await?.require_success()?;
        let second = ns.wait_for_rollout("group").await?;
        ensure!(second.iter().all(|pod| !before.contains_key(&pod.name_any())), "not all pods were replaced");
        wait_for_replication(ns, &second, &before).await?;

        for replicas in ["4", "12"] {
            let replicas = format!("--replicas={replicas}");
            ns.kubectl(&["scale", "deployment/group", &replicas], "").await?.require_success()?;
            ensure_converged(ns, &ns.wait_for_rollout("group").await?).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn named_store_survives_rename_and_rollback() -> Result<()> {
    with_namespace("rename", async |ns| {
        let pinned =
            |policy| with_pod_annotation(heartbeat_deployment("web", 2), names::annotations::POLICY, policy);
        ns.apply_policy(&kv_policy("web")).await?;
        ns.apply(&[pinned("web")]).await?;
        let pods = ns.wait_for_rollout("web").await?;
        ensure_converged(ns, &pods).await?;
        let written = written_counts(ns, &pods).await?;
        let mut renamed = kv_policy("shop");
        renamed["spec"]["kv"]["name"] = json!("web");
        for (old, new, policy) in [("web", "shop", renamed), ("shop", "web", kv_policy("web"))] {
            ns.kubectl(&["delete", "sidecarpolicy", old], "").await?.require_success()?;
            ns.apply_policy(&policy).await?;
            ns.apply(&[pinned(new)]).await?;
            let pods = ns.wait_for_rollout("web").await?;
            wait_for_replication(ns, &pods, &written).await?;
            ensure_converged(ns, &pods).await?;
        }
        Ok(())
    })
    .await
}

/// Runs `kubectl sidecar kv VERB deploy/web kept`, followed by `rest`.
async fn on_key(ns: &Namespace, verb: &str, rest: &str) -> Result<String> {
    ns.plugin(format!("kv {verb} deploy/web kept {rest}").trim()).await
}

#[tokio::test]
async fn only_pod_keeps_its_data_through_a_kill_and_a_blocked_rollout() -> Result<()> {
    with_namespace("blocked", async |ns| {
        ns.apply_policy(&kv_policy("web")).await?;
        ns.apply(&[heartbeat_deployment("web", 1)]).await?;
        let old = ns.wait_for_rollout("web").await?.remove(0);
        on_key(ns, "put", "value").await?;
        ns.kill_container(&old.name_any(), names::SIDECAR_CONTAINER).await?;
        let is_kept =
            async || Ok(on_key(ns, "get", "").await.is_ok_and(|value| value.trim() == "value").then_some(()));
        eventually(REPLICATION_TIMEOUT * 2, "the key after the kill", is_kept).await?;

        ns.set_packet_filter(&old, "input", "tcp dport 15471 iifname != lo drop").await?;
        ns.set_packet_filter(&old, "output", "tcp dport 15471 oifname != lo drop").await?;
        ns.kubectl(&["rollout", "restart", "deployment/web"], "").await?.require_success()?;
        let status = ns.kubectl(&["rollout", "status", "deployment/web", "--timeout=50s"], "").await?;
        ensure!(status.require_success().is_err(), "the rollout should wait for the data");
        eventually(REPLICATION_TIMEOUT * 4, "the reason", async || {
            let report = ns.cluster.plugin(&["check", "-n", &ns.name]).await?.stdout;
            Ok(report.contains("so that a rollout does not erase its data").then_some(()))
        })
        .await?;
        for hook in ["input", "output"] {
            ns.set_packet_filter(&old, hook, "accept").await?;
        }
        ensure!(ns.wait_for_rollout("web").await?[0].name_any() != old.name_any());
        eventually(REPLICATION_TIMEOUT, "the key after the rollout", is_kept).await
    })
    .await
}

#[tokio::test]
async fn first_store_does_not_wait_for_ready_pods_that_have_none() -> Result<()> {
    with_namespace("first", async |ns| {
        ns.apply_policy(&policy("web", &[])).await?;
        let plain = with_injection_enabled(pod("plain", &["sleep"]));
        ns.apply(&[plain]).await?;
        ns.wait_for_pod_ready("plain").await?;
        let mut store = kv_policy("shop");
        store["spec"]["kv"]["name"] = json!("web");
        ns.apply_policy(&store).await?;
        ns.apply(&[with_pod_annotation(heartbeat_deployment("web", 1), names::annotations::POLICY, "shop")])
            .await?;
        ns.wait_for_rollout("web").await.map(drop)
    })
    .await
}

#[tokio::test]
async fn renamed_policy_stops_the_rollout_until_the_store_is_discarded() -> Result<()> {
    with_namespace("discard", async |ns| {
        ns.apply_policy(&kv_policy("web")).await?;
        ns.apply(&[heartbeat_deployment("web", 1)]).await?;
        ns.wait_for_rollout("web").await?;
        on_key(ns, "put", "value").await?;
        ns.kubectl(&["delete", "sidecarpolicy", "web"], "").await?.require_success()?;
        ns.apply_policy(&kv_policy("shop")).await?;
        let renamed = with_pod_annotation(heartbeat_deployment("web", 1), names::annotations::POLICY, "shop");
        ns.apply(std::slice::from_ref(&renamed)).await?;
        eventually(REPLICATION_TIMEOUT, "the rejection", async || {
            let conditions = ["get", "deployment/web", "-o=jsonpath={.status.conditions}"];
            Ok(ns
                .kubectl(&conditions, "")
                .await?
                .require_success()?
                .stdout
                .contains("`kv.name: web`")
                .then_some(()))
        })
        .await?;
        ensure!(on_key(ns, "get", "").await?.trim() == "value");
        ns.apply(&[with_pod_annotation(renamed, names::annotations::DISCARD_STORE, "web")]).await?;
        ns.wait_for_rollout("web").await.map(drop)
    })
    .await
}

#[tokio::test]
async fn converges_after_network_partition() -> Result<()> {
    with_namespace("parted", async |ns| {
        ns.apply_policy(&kv_policy("group")).await?;
        ns.apply(&[heartbeat_deployment("group", 6)]).await?;
        let pods = ns.wait_for_rollout("group").await?;
        ensure_converged(ns, &pods).await?;
        let (left, right) = pods.split_at(3);
        let left_ips = join_pod_ips(left)?;
        let right_ips = join_pod_ips(right)?;
        let cluster = &ns.cluster;
        cluster.run_cluster_script(&["part", &left_ips, &right_ips]).await?;
        let partition_result = async {
            let reader = left[0].name_any();
            let writer = right[0].name_any();
            // The next write may have started before the partition, but the one after it has not. Waiting for
            // a third gives that one time to arrive.
            let first_partitioned_write = fetch_heartbeats(ns, &writer).await?.written + 2;
            eventually(REPLICATION_TIMEOUT, &format!("{writer} keeps writing"), async || {
                Ok((fetch_heartbeats(ns, &writer).await?.written > first_partitioned_write).then_some(()))
            })
            .await?;
            ensure_converged(ns, right).await?;
            ensure_converged(ns, left).await?;
            let last_seen = fetch_heartbeats(ns, &reader).await?.seen.remove(&writer);
            ensure!(
                last_seen.is_some_and(|last_seen| last_seen < first_partitioned_write),
                "writes still cross the partition: {last_seen:?}"
            );
            Ok(())
        }
        .await;
        cluster.run_cluster_script(&["heal", &left_ips]).await?;
        partition_result?;
        ensure_converged(ns, &pods).await
    })
    .await
}

fn join_pod_ips(pods: &[Pod]) -> Result<String> {
    let address = |pod: &Pod| pod.status.as_ref()?.pod_ip.clone();
    let addresses: Option<Vec<String>> = pods.iter().map(address).collect();
    Ok(addresses.context("a pod has no address")?.join(","))
}

#[tokio::test]
async fn groups_are_isolated_by_namespace() -> Result<()> {
    with_namespace("groups", async |ns| {
        ns.with_extra_namespace(&[], async |other| {
            for ns in [ns, other] {
                // The same names, so that only the namespace distinguishes them.
                ns.apply_policy(&kv_policy("group")).await?;
                ns.apply(&[heartbeat_deployment("group", 2)]).await?;
            }
            let local_pods = ns.wait_for_rollout("group").await?;
            let other_pods = other.wait_for_rollout("group").await?;
            ensure_converged(ns, &local_pods).await?;
            ensure_converged(other, &other_pods).await?;
            let seen = fetch_heartbeats(ns, &local_pods[0].name_any()).await?.seen;
            ensure!(other_pods.iter().all(|pod| !seen.contains_key(&pod.name_any())), "{seen:?}");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test]
async fn synced_files_follow_updates() -> Result<()> {
    with_namespace("files", async |ns| {
        let mut policy = kv_policy("orders");
        policy["spec"]["files"] = json!({"mountPath": "/config", "items": [
            {"key": "/services/orderService", "path": "orderService.json", "check": "Json"},
            {"configMap": {"name": "limits", "key": "limits.yaml"}, "path": "limits.yaml", "check": "Yaml"},
        ]});
        ns.apply_policy(&policy).await?;
        let limits = |max: u32| {
            json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "limits"},
                "data": {"limits.yaml": format!("most: {max}\n")},
            })
        };
        ns.apply(&[limits(1)]).await?;
        let reader = with_injection_enabled(pod("reader", &[]));
        let reader = with_container(reader, shell_container("app", "while :; do sleep 1; done"));
        let writer = with_injection_enabled(pod("writer", &["sleep"]));
        ns.apply(&[reader, writer]).await?;
        for pod in ["reader", "writer"] {
            ns.wait_for_pod_ready(pod).await?;
        }
        let wait_for_file = async |file: &str, content: &str, timeout_secs: u64| {
            let path = format!("/config/{file}");
            let description = format!("{file} has {content}");
            eventually(Duration::from_secs(timeout_secs), &description, async || {
                let read = ns.kubectl(&["exec", "reader", "-c", "app", "--", "cat", &path], "").await?;
                Ok((read.stdout.trim() == content).then_some(()))
            })
            .await
        };
        let put = async |value: &str| {
            let container = names::SIDECAR_CONTAINER;
            let command =
                ["exec", "-i", "writer", "-c", container, "--", "/sidecar", "conf", "put", "-i", "-"];
            let put = ns.kubectl(&[&command[..], &["/services/orderService"]].concat(), value).await?;
            put.require_success().map(drop)
        };
        put("{\"port\": 1}").await?;
        wait_for_file("orderService.json", "{\"port\": 1}", 20).await?;
        // Invalid JSON never replaces a valid file.
        put("{\"port\": ").await?;
        put("{\"port\": 2}").await?;
        wait_for_file("orderService.json", "{\"port\": 2}", 20).await?;
        wait_for_file("limits.yaml", "most: 1", 20).await?;
        ns.apply(&[limits(2)]).await?;
        // The kubelet syncs ConfigMaps about once a minute.
        wait_for_file("limits.yaml", "most: 2", 180).await
    })
    .await
}

fn with_container(mut pod: Value, container: Value) -> Value {
    pod["spec"]["containers"] = json!([container]);
    pod
}
