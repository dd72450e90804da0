//! Chaos scenarios: killed processes, a hung etcd, a partitioned leader, a deleted Service and a burst of
//! edits. None may leave an opted-in pod without its sidecar, reject an unrelated pod, block pod deletion or
//! leak an object.

use std::{cell::Cell, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::names;
use e2e::{LoadGenerator, Namespace, Operator, has_condition, stream, with_exclusive_cluster};
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{ConfigMap, Pod, Service},
};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, ListParams, PostParams},
};
use serde_json::json;
use testkit::{
    eventually, injected_sidecar,
    manifests::{backends, listener, pod, policy, service_backend, with_injection_enabled},
};

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POD_COUNT: usize = 200;

/// Builds a pod that is never scheduled, so it is only admitted, stored and deleted.
fn unscheduled_pod(is_opted_in: bool) -> Result<Pod> {
    let mut manifest = pod("x", &["sleep"]);
    if is_opted_in {
        manifest = with_injection_enabled(manifest);
    }
    let annotations = manifest["metadata"]["annotations"].take();
    manifest["metadata"] = json!({"generateName": "x-", "labels": {"app": "x"}, "annotations": annotations});
    manifest["spec"]["schedulerName"] = json!("none");
    Ok(serde_json::from_value(manifest)?)
}

async fn deploy_blue_green(ns: &Namespace) -> Result<()> {
    ns.apply(&[backends("blue", 1, &[]), backends("green", 1, &[])].concat()).await?;
    ns.apply_policy(&policy_routing_to("blue")).await?;
    ns.wait_for_rollout("blue").await?;
    ns.wait_for_rollout("green").await.map(drop)
}

fn policy_routing_to(service: &str) -> serde_json::Value {
    policy("web", &[listener("web", 9000, &[service_backend(service)])])
}

#[tokio::test]
async fn admission_survives_repeated_operator_kills() -> Result<()> {
    with_exclusive_cluster("killed", async |ns| {
        ns.apply_policy(&stream::policy_for_pending_pods()).await?;
        let operator = Operator::new(&ns.cluster);
        let pods = ns.api::<Pod>();
        let done = Cell::new(false);
        let killing = async {
            let operator_pods = Api::<Pod>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
            let no_grace_period = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
            while !done.get() {
                for pod in operator.pods().await? {
                    let _ = operator_pods.delete(&pod.name_any(), &no_grace_period).await;
                }
                // Wait for recovery, so that some pods are admitted between kills even on a slow machine.
                eventually(RECOVERY_TIMEOUT, "a replica is ready again", async || {
                    let any_ready = operator.pods().await?.iter().any(|pod| has_condition(pod, "Ready"));
                    Ok((any_ready || done.get()).then_some(()))
                })
                .await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Ok::<_, anyhow::Error>(())
        };
        let creating = async {
            let opted_in_pod = unscheduled_pod(true)?;
            let unrelated_pod = unscheduled_pod(false)?;
            let mut rejections = 0;
            for number in 0..POD_COUNT {
                // Retry the creation, as a controller would.
                while let Err(error) = pods.create(&PostParams::default(), &opted_in_pod).await {
                    rejections += 1;
                    ensure!(
                        rejections < 100 * POD_COUNT,
                        "pod {number} is still rejected after many retries: {error}"
                    );
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                pods.create(&PostParams::default(), &unrelated_pod)
                    .await
                    .context("an unrelated pod was rejected")?;
            }
            let all = pods.list(&ListParams::default()).await?.items;
            let with_sidecar = all.iter().filter(|pod| injected_sidecar(pod).is_ok()).count();
            ensure!(
                (all.len(), with_sidecar) == (2 * POD_COUNT, POD_COUNT),
                "{with_sidecar} of {} have a sidecar",
                all.len()
            );
            ns.delete_pods().await?;
            done.set(true);
            Ok(())
        };
        let result = futures::future::try_join(creating, killing).await;
        operator.wait_for_rollout().await?;
        result?;
        ns.kubectl(&["delete", "sidecarpolicy", "stream"], "").await?.require_success()?;
        let configmap_name = names::policy_object_name("stream");
        eventually(RECOVERY_TIMEOUT, "the policy's ConfigMap is deleted", async || {
            Ok(ns.api::<ConfigMap>().get_opt(&configmap_name).await?.is_none().then_some(()))
        })
        .await
    })
    .await
}

#[tokio::test]
async fn traffic_survives_etcd_hang() -> Result<()> {
    with_exclusive_cluster("etcd", async |ns| {
        deploy_blue_green(ns).await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        ns.cluster
            .run_cluster_script(&["pause-etcd"])
            .await
            .context("this scenario requires a cluster created by e2e/cluster/up")?;
        tokio::time::sleep(Duration::from_secs(20)).await;
        ns.cluster.run_cluster_script(&["resume-etcd"]).await?;
        eventually(RECOVERY_TIMEOUT, "the API server accepts an edit", async || {
            Ok(ns.try_apply(&[policy_routing_to("green")]).await?.require_success().is_ok().then_some(()))
        })
        .await?;
        load.wait_until_routed_only_to("green", RECOVERY_TIMEOUT).await?;
        load.ensure_no_failures().await?;
        Operator::new(&ns.cluster).wait_for_rollout().await
    })
    .await
}

#[tokio::test]
async fn replica_replaces_partitioned_leader() -> Result<()> {
    with_exclusive_cluster("cut-off", async |ns| {
        deploy_blue_green(ns).await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        let leases = Api::<Lease>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
        let leader = async || {
            let spec = leases.get(Operator::NAME).await?.spec.context("the lease has no spec")?;
            spec.holder_identity.context("the lease has no holder")
        };
        let first = leader().await?;
        let pods = Operator::new(&ns.cluster).pods().await?;
        let pod =
            pods.iter().find(|pod| pod.name_any() == first).context("the leader's pod was not found")?;
        let address = pod
            .status
            .as_ref()
            .and_then(|status| status.pod_ip.clone())
            .context("the leader has no pod IP")?;
        // Block the Service IP, because packets are only translated after they leave the pod.
        let services = Api::<Service>::namespaced(ns.cluster.client.clone(), "default");
        let api_server = services
            .get("kubernetes")
            .await?
            .spec
            .and_then(|spec| spec.cluster_ip)
            .context("the kubernetes Service has no cluster IP")?;
        ns.cluster.run_cluster_script(&["part", &address, &api_server]).await?;
        let result = async {
            eventually(RECOVERY_TIMEOUT, "another replica becomes the leader", async || {
                Ok((leader().await? != first).then_some(()))
            })
            .await?;
            ns.apply(&[policy_routing_to("green")]).await?;
            load.wait_until_routed_only_to("green", RECOVERY_TIMEOUT).await
        }
        .await;
        ns.cluster.run_cluster_script(&["heal", &address]).await?;
        result?;
        load.ensure_no_failures().await?;
        Operator::new(&ns.cluster).wait_for_rollout().await
    })
    .await
}

#[tokio::test]
async fn rapid_edits_converge_without_failures() -> Result<()> {
    with_exclusive_cluster("edits", async |ns| {
        deploy_blue_green(ns).await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        for round in 0..30 {
            ns.apply(&[policy_routing_to(if round % 2 == 0 { "green" } else { "blue" })]).await?;
        }
        ns.apply(&[policy_routing_to("green")]).await?;
        load.wait_until_routed_only_to("green", RECOVERY_TIMEOUT).await?;
        load.ensure_no_failures().await?;
        ns.wait_for_condition("web", "Programmed", "True").await.map(drop)
    })
    .await
}

#[tokio::test]
async fn missing_webhook_service_blocks_only_injection() -> Result<()> {
    with_exclusive_cluster("no-service", async |ns| {
        ns.apply_policy(&stream::policy_for_pending_pods()).await?;
        let services = Api::<Service>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
        services.delete(&format!("{}-webhook", Operator::NAME), &DeleteParams::default()).await?;
        let result = async {
            let pods = ns.api::<Pod>();
            // The API server may keep using an open connection, so the replicas are replaced to close it.
            for step in ["restart", "status"] {
                let rollout = ["-n", Operator::NAMESPACE, "rollout", step, "deployment", Operator::NAME];
                ns.cluster.kubectl(&rollout, "").await?.require_success()?;
            }
            eventually(RECOVERY_TIMEOUT, "an opted-in pod is rejected", async || {
                let created = pods
                    .create(&PostParams { dry_run: true, ..PostParams::default() }, &unscheduled_pod(true)?)
                    .await;
                Ok(created.is_err().then_some(()))
            })
            .await?;
            pods.create(&PostParams::default(), &unscheduled_pod(false)?)
                .await
                .context("an unrelated pod was rejected")
        }
        .await;
        // Reapply the release to restore the Service, as a user would.
        Operator::new(&ns.cluster).install(&[]).await?;
        result?;
        let pod = ns.api::<Pod>().create(&PostParams::default(), &unscheduled_pod(true)?).await?;
        injected_sidecar(&pod).map(drop)
    })
    .await
}
