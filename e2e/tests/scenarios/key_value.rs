//! The key-value store of a group of pods, and the files that come from it.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::names;
use e2e::{
    Namespace, eventually,
    manifests::{REPORT_PORT, container, deployment, opted_in, pod, pod_spec, policy, shell},
    sidecar, with_namespace,
    workload::Beats,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};

/// How long pods that can talk may take to have all of what was written.
const SPREAD: Duration = Duration::from_secs(20);

/// A policy whose pods share a store.
pub(super) fn store(name: &str) -> Value {
    let mut policy = policy(name, &[]);
    policy["spec"]["kv"] = json!({});
    policy
}

/// A Deployment whose pods each write their own key, and read those of the others. All together write four times a second,
/// and each reads as often: at the rates of the bench, a dozen sidecars that are not optimised take more than a core from the cluster.
pub(super) fn group(name: &str, replicas: u32) -> Value {
    let (rate, port) = ((4.0 / f64::from(replicas)).to_string(), REPORT_PORT.to_string());
    let beat = container("app", &["beat", "--rate", &rate, "--read-rate", "4", "--report-port", &port]);
    opted_in(deployment(name, replicas, pod_spec(&[beat])))
}

async fn beats(ns: &Namespace, pod: &str) -> Result<Beats> {
    let (status, body) = ns.http_get(pod, REPORT_PORT, "/").await?;
    ensure!(status == 200, "{pod} gives no report: {status} {body}");
    serde_json::from_str(&body).with_context(|| format!("not a report: {body}"))
}

/// What each pod has written up to now.
async fn written(ns: &Namespace, pods: &[Pod]) -> Result<BTreeMap<String, u64>> {
    let mut written = BTreeMap::new();
    for pod in pods {
        written.insert(pod.name_any(), beats(ns, &pod.name_any()).await?.written);
    }
    Ok(written)
}

/// Waits until each of the pods has seen all of these counts.
async fn seen_by_all(ns: &Namespace, pods: &[Pod], counts: &BTreeMap<String, u64>) -> Result<()> {
    for pod in pods {
        let name = pod.name_any();
        eventually(SPREAD, &format!("{name} has what all others wrote"), async || {
            let seen = beats(ns, &name).await?.seen;
            let has = |(writer, count): (&String, &u64)| seen.get(writer).is_some_and(|seen| seen >= count);
            Ok(counts.iter().all(has).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// All pods see each other's latest writes, and no request to a store of theirs has failed.
pub(super) async fn is_whole(ns: &Namespace, pods: &[Pod]) -> Result<()> {
    seen_by_all(ns, pods, &written(ns, pods).await?).await?;
    for pod in pods {
        let beats = beats(ns, &pod.name_any()).await?;
        ensure!(beats.failed == 0, "{}: {:?}", pod.name_any(), beats.failures);
    }
    Ok(())
}

#[tokio::test]
async fn what_one_of_twelve_pods_writes_all_read_while_pods_are_killed_rolled_and_scaled() -> Result<()> {
    with_namespace("store", async |ns| {
        ns.apply_policy(&store("group")).await?;
        ns.apply(&[group("group", 12)]).await?;
        let first = ns.rolled_out("group").await?;
        for pod in &first {
            sidecar(pod)?;
        }
        is_whole(ns, &first).await?;

        for pod in &first[..2] {
            ns.kubectl(&["delete", "pod", &pod.name_any(), "--grace-period=0", "--force"], "")
                .await?
                .accepted()?;
        }
        is_whole(ns, &ns.rolled_out("group").await?).await?;

        // None of the pods that wrote them is left, and the group still has all keys.
        let before = written(ns, &ns.rolled_out("group").await?).await?;
        ns.kubectl(&["rollout", "restart", "deployment/group"], "").await?.accepted()?;
        let second = ns.rolled_out("group").await?;
        ensure!(second.iter().all(|pod| !before.contains_key(&pod.name_any())), "all pods are new");
        seen_by_all(ns, &second, &before).await?;

        for replicas in ["4", "12"] {
            let replicas = format!("--replicas={replicas}");
            ns.kubectl(&["scale", "deployment/group", &replicas], "").await?.accepted()?;
            is_whole(ns, &ns.rolled_out("group").await?).await?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn two_halves_that_were_cut_off_from_each_other_agree_again() -> Result<()> {
    with_namespace("parted", async |ns| {
        ns.apply_policy(&store("group")).await?;
        ns.apply(&[group("group", 6)]).await?;
        let pods = ns.rolled_out("group").await?;
        is_whole(ns, &pods).await?;
        let (left, right) = pods.split_at(3);
        let (here, there) = (addresses(left)?, addresses(right)?);
        let cluster = &ns.cluster;
        cluster.control(&["part", &here, &there]).await?;
        let during = async {
            let (reader, writer) = (left[0].name_any(), right[0].name_any());
            // The next write may have begun before the cut. The one after it has not, and a third gives it time to arrive.
            let after_cut = beats(ns, &writer).await?.written + 2;
            eventually(SPREAD, &format!("{writer} goes on writing"), async || {
                Ok((beats(ns, &writer).await?.written > after_cut).then_some(()))
            })
            .await?;
            is_whole(ns, right).await?;
            is_whole(ns, left).await?;
            let heard = beats(ns, &reader).await?.seen.remove(&writer);
            ensure!(heard.is_some_and(|heard| heard < after_cut), "the halves still talk: {heard:?}");
            Ok(())
        }
        .await;
        cluster.control(&["heal", &here]).await?;
        during?;
        is_whole(ns, &pods).await
    })
    .await
}

fn addresses(pods: &[Pod]) -> Result<String> {
    let address = |pod: &Pod| pod.status.as_ref()?.pod_ip.clone();
    let addresses: Option<Vec<String>> = pods.iter().map(address).collect();
    Ok(addresses.context("a pod has no address")?.join(","))
}

#[tokio::test]
async fn groups_of_two_namespaces_never_mix() -> Result<()> {
    with_namespace("groups", async |ns| {
        ns.with_another(&[], async |other| {
            for ns in [ns, other] {
                // The same names, so that only the namespace distinguishes them.
                ns.apply_policy(&store("group")).await?;
                ns.apply(&[group("group", 2)]).await?;
            }
            let own = ns.rolled_out("group").await?;
            let others = other.rolled_out("group").await?;
            is_whole(ns, &own).await?;
            is_whole(other, &others).await?;
            let seen = beats(ns, &own[0].name_any()).await?.seen;
            ensure!(others.iter().all(|pod| !seen.contains_key(&pod.name_any())), "{seen:?}");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test]
async fn an_application_reads_its_configuration_from_a_file_that_stays_current() -> Result<()> {
    with_namespace("files", async |ns| {
        let mut policy = store("orders");
        policy["spec"]["files"] = json!({"mountPath": "/config", "items": [
            {"key": "/services/orderService", "path": "orderService.json", "check": "Json"},
            {"configMap": {"name": "limits", "key": "limits.yaml"}, "path": "limits.yaml", "check": "Yaml"},
        ]});
        ns.apply_policy(&policy).await?;
        let limits = |most: u32| {
            json!({
                "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "limits"},
                "data": {"limits.yaml": format!("most: {most}\n")},
            })
        };
        ns.apply(&[limits(1)]).await?;
        let reader = opted_in(pod("reader", &[]));
        let reader = with_container(reader, shell("app", "while :; do sleep 1; done"));
        let writer = opted_in(pod("writer", &["sleep"]));
        ns.apply(&[reader, writer]).await?;
        for pod in ["reader", "writer"] {
            ns.ready(pod).await?;
        }
        let is = async |file: &str, content: &str, within: u64| {
            let path = format!("/config/{file}");
            let what = format!("{file} has {content}");
            eventually(Duration::from_secs(within), &what, async || {
                let read = ns.kubectl(&["exec", "reader", "-c", "app", "--", "cat", &path], "").await?;
                Ok((read.stdout.trim() == content).then_some(()))
            })
            .await
        };
        let put = async |value: &str| {
            let container = names::CONTAINER;
            let command =
                ["exec", "-i", "writer", "-c", container, "--", "/sidecar", "conf", "put", "-i", "-"];
            let put = ns.kubectl(&[&command[..], &["/services/orderService"]].concat(), value).await?;
            put.accepted().map(drop)
        };
        put("{\"port\": 1}").await?;
        is("orderService.json", "{\"port\": 1}", 20).await?;
        // What is no JSON never replaces what is.
        put("{\"port\": ").await?;
        put("{\"port\": 2}").await?;
        is("orderService.json", "{\"port\": 2}", 20).await?;
        is("limits.yaml", "most: 1", 20).await?;
        ns.apply(&[limits(2)]).await?;
        // The kubelet looks at ConfigMaps about once a minute.
        is("limits.yaml", "most: 2", 180).await
    })
    .await
}

fn with_container(mut pod: Value, container: Value) -> Value {
    pod["spec"]["containers"] = json!([container]);
    pod
}
