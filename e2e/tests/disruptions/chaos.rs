//! What befalls clusters: processes that are killed, a store that hangs, a leader that is cut off, a Service that is gone, edits without end.
//! Never: an opted-in pod without its sidecar, an unrelated pod refused, a pod that cannot be deleted, an object left behind.

use std::{cell::Cell, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::names;
use e2e::{
    Load, Namespace, Operator, eventually, has_condition,
    manifests::{backends, listener, opted_in, pod, policy, to_service},
    sidecar, with_whole_cluster,
};
use k8s_openapi::api::{
    coordination::v1::Lease,
    core::v1::{ConfigMap, Pod, Service},
};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, ListParams, PostParams},
};
use serde_json::json;

use crate::stream;

const SOON: Duration = Duration::from_secs(60);
const PODS: usize = 200;

/// A pod that no scheduler takes: it is admitted, stored and deleted.
fn unscheduled(is_opted_in: bool) -> Result<Pod> {
    let mut manifest = pod("x", &["sleep"]);
    if is_opted_in {
        manifest = opted_in(manifest);
    }
    let annotations = manifest["metadata"]["annotations"].take();
    manifest["metadata"] = json!({"generateName": "x-", "labels": {"app": "x"}, "annotations": annotations});
    manifest["spec"]["schedulerName"] = json!("none");
    Ok(serde_json::from_value(manifest)?)
}

async fn web(ns: &Namespace) -> Result<()> {
    ns.apply(&[backends("blue", 1, &[]), backends("green", 1, &[])].concat()).await?;
    ns.apply_policy(&to("blue")).await?;
    ns.rolled_out("blue").await?;
    ns.rolled_out("green").await.map(drop)
}

fn to(service: &str) -> serde_json::Value {
    policy("web", &[listener("web", 9000, &[to_service(service)])])
}

#[tokio::test]
async fn an_operator_that_is_killed_again_and_again_lets_no_pod_start_bare_and_refuses_no_other() -> Result<()>
{
    with_whole_cluster("killed", async |ns| {
        ns.apply_policy(&stream::policy_for_stream()).await?;
        let operator = Operator::of(&ns.cluster);
        let (pods, over) = (ns.api::<Pod>(), Cell::new(false));
        let killing = async {
            let own = Api::<Pod>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
            let at_once = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
            while !over.get() {
                for pod in operator.pods().await? {
                    let _ = own.delete(&pod.name_any(), &at_once).await;
                }
                // However slow the machine is, some pods get through before the next.
                eventually(SOON, "a replica is ready again", async || {
                    let back = operator.pods().await?.iter().any(|pod| has_condition(pod, "Ready"));
                    Ok((back || over.get()).then_some(()))
                })
                .await?;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Ok::<_, anyhow::Error>(())
        };
        let creating = async {
            let (asking, other) = (unscheduled(true)?, unscheduled(false)?);
            let mut refused = 0;
            for number in 0..PODS {
                // The creator of a pod tries again, as controllers do.
                while let Err(error) = pods.create(&PostParams::default(), &asking).await {
                    refused += 1;
                    ensure!(refused < 100 * PODS, "pod {number} is refused for ever: {error}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                pods.create(&PostParams::default(), &other).await.context("an unrelated pod was refused")?;
            }
            let all = pods.list(&ListParams::default()).await?.items;
            let with_sidecar = all.iter().filter(|pod| sidecar(pod).is_ok()).count();
            ensure!(
                (all.len(), with_sidecar) == (2 * PODS, PODS),
                "{with_sidecar} of {} have a sidecar",
                all.len()
            );
            ns.delete_pods().await?;
            over.set(true);
            Ok(())
        };
        let outcome = futures::future::try_join(creating, killing).await;
        operator.rolled_out().await?;
        outcome?;
        ns.kubectl(&["delete", "sidecarpolicy", "stream"], "").await?.accepted()?;
        let map = names::policy_object("stream");
        eventually(SOON, "nothing of the policy is left", async || {
            Ok(ns.api::<ConfigMap>().get_opt(&map).await?.is_none().then_some(()))
        })
        .await
    })
    .await
}

#[tokio::test]
async fn traffic_goes_on_while_etcd_hangs_and_edits_arrive_after_it() -> Result<()> {
    with_whole_cluster("etcd", async |ns| {
        web(ns).await?;
        let load = Load::start(ns, "client", 9000).await?;
        ns.cluster
            .control(&["pause-etcd"])
            .await
            .context("this scenario needs a cluster that e2e/cluster/up made")?;
        tokio::time::sleep(Duration::from_secs(20)).await;
        ns.cluster.control(&["resume-etcd"]).await?;
        eventually(SOON, "the API server takes an edit", async || {
            Ok(ns.try_apply(&[to("green")]).await?.accepted().is_ok().then_some(()))
        })
        .await?;
        load.reaches_only("green", SOON).await?;
        load.unharmed().await?;
        Operator::of(&ns.cluster).rolled_out().await
    })
    .await
}

#[tokio::test]
async fn another_replica_takes_over_from_a_leader_that_is_cut_off() -> Result<()> {
    with_whole_cluster("cut-off", async |ns| {
        web(ns).await?;
        let load = Load::start(ns, "client", 9000).await?;
        let leases = Api::<Lease>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
        let leader = async || {
            let spec = leases.get(Operator::NAME).await?.spec.context("the lease has a spec")?;
            spec.holder_identity.context("a replica leads")
        };
        let first = leader().await?;
        let pods = Operator::of(&ns.cluster).pods().await?;
        let pod = pods.iter().find(|pod| pod.name_any() == first).context("the leader is a pod")?;
        let address =
            pod.status.as_ref().and_then(|status| status.pod_ip.clone()).context("it has an address")?;
        // Packets get another address on their way out of the pod.
        let services = Api::<Service>::namespaced(ns.cluster.client.clone(), "default");
        let api_server =
            services.get("kubernetes").await?.spec.and_then(|spec| spec.cluster_ip).context("an address")?;
        ns.cluster.control(&["part", &address, &api_server]).await?;
        let outcome = async {
            eventually(SOON, "another replica leads", async || Ok((leader().await? != first).then_some(())))
                .await?;
            ns.apply(&[to("green")]).await?;
            load.reaches_only("green", SOON).await
        }
        .await;
        ns.cluster.control(&["heal", &address]).await?;
        outcome?;
        load.unharmed().await?;
        Operator::of(&ns.cluster).rolled_out().await
    })
    .await
}

#[tokio::test]
async fn after_a_storm_of_edits_the_last_one_is_in_use_and_no_request_has_failed() -> Result<()> {
    with_whole_cluster("edits", async |ns| {
        web(ns).await?;
        let load = Load::start(ns, "client", 9000).await?;
        for round in 0..30 {
            ns.apply(&[to(if round % 2 == 0 { "green" } else { "blue" })]).await?;
        }
        ns.apply(&[to("green")]).await?;
        load.reaches_only("green", SOON).await?;
        load.unharmed().await?;
        ns.condition("web", "Programmed", "True").await.map(drop)
    })
    .await
}

#[tokio::test]
async fn without_the_webhooks_service_only_pods_that_opted_in_wait() -> Result<()> {
    with_whole_cluster("no-service", async |ns| {
        ns.apply_policy(&stream::policy_for_stream()).await?;
        let services = Api::<Service>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
        services.delete(&format!("{}-webhook", Operator::NAME), &DeleteParams::default()).await?;
        let outcome = async {
            let pods = ns.api::<Pod>();
            // The API server may keep using an open connection, so the replicas are replaced to close it.
            for step in ["restart", "status"] {
                let rollout = ["-n", Operator::NAMESPACE, "rollout", step, "deployment", Operator::NAME];
                ns.cluster.kubectl(&rollout, "").await?.accepted()?;
            }
            eventually(SOON, "an opted-in pod is refused", async || {
                let created = pods
                    .create(&PostParams { dry_run: true, ..PostParams::default() }, &unscheduled(true)?)
                    .await;
                Ok(created.is_err().then_some(()))
            })
            .await?;
            pods.create(&PostParams::default(), &unscheduled(false)?)
                .await
                .context("an unrelated pod was refused")
        }
        .await;
        // The user who deleted it applies the release again.
        Operator::of(&ns.cluster).install(&[]).await?;
        outcome?;
        let pod = ns.api::<Pod>().create(&PostParams::default(), &unscheduled(true)?).await?;
        sidecar(&pod).map(drop)
    })
    .await
}
