//! Behavior during an operator outage: which operations continue, which block, and how they recover.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::names;
use e2e::{LoadGenerator, Namespace, Operator, with_exclusive_cluster};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{self, ConfigMap, Pod},
};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use testkit::{
    eventually, injected_sidecar,
    manifests::{
        LOAD_REPORT_PORT, backends, container, deployment, listener, pod, pod_spec, policy, service_backend,
        with_injection_enabled,
    },
};

use crate::{identity::restarted_sidecar_keeps_identity, outage::Outage};

#[tokio::test]
async fn workloads_survive_operator_outage() -> Result<()> {
    with_exclusive_cluster("away", async |ns| {
        let (outage, control) = Outage::plan(Operator::new(&ns.cluster));
        let [a, b, c, d, e] = std::array::repeat(outage);
        let results = tokio::join!(
            control,
            ns.with_extra_namespace(&[], async |ns| other_pods_are_unaffected(ns, a)
                .await
                .context("other_pods_are_unaffected")),
            ns.with_extra_namespace(&[], async |ns| opted_in_pod_waits(ns, b)
                .await
                .context("opted_in_pod_waits")),
            ns.with_extra_namespace(&[], async |ns| broken_config_is_ignored(ns, c)
                .await
                .context("broken_config_is_ignored")),
            ns.with_extra_namespace(&[], async |ns| newer_config_is_read(ns, d)
                .await
                .context("newer_config_is_read")),
            ns.with_extra_namespace(&[], async |ns| restarted_sidecar_keeps_identity(ns, e)
                .await
                .context("restarted_sidecar_keeps_identity")),
        );
        let errors: Vec<String> = <[Result<()>; 6]>::from(results)
            .into_iter()
            .filter_map(|result| Some(format!("{:#}", result.err()?)))
            .collect();
        ensure!(errors.is_empty(), "{}", errors.join("\n\n"));
        Ok(())
    })
    .await
}

async fn deploy_web(ns: &Namespace) -> Result<()> {
    ns.apply(&backends("web", 2, &[])).await?;
    ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
    ns.wait_for_rollout("web").await.map(drop)
}

async fn other_pods_are_unaffected(ns: &Namespace, outage: Outage) -> Result<()> {
    deploy_web(ns).await?;
    LoadGenerator::start(ns, "client", 9000).await?;
    outage
        .during(async || {
            let mut annotated = pod("annotated", &["sleep"]);
            annotated["metadata"]["annotations"] = json!({"team": "data", "sidecar.io/inject": "false"});
            let mut bare = pod("bare", &["sleep"]);
            bare["metadata"] = json!({"name": "bare"});
            for (name, manifest) in [("annotated", annotated), ("bare", bare)] {
                ns.apply(&[manifest]).await?;
                let pod = ns.wait_for_pod_ready(name).await?;
                let spec = pod.spec.as_ref().context("pod has no spec")?;
                ensure!(
                    spec.init_containers.is_none() && spec.containers.len() == 1,
                    "pod {name} was mutated: {spec:?}"
                );
            }
            ns.kubectl(&["delete", "pod", "client", "--timeout=30s"], "").await?.require_success()?;
            ns.wait_for_pod_deleted("client").await?;
            ns.with_extra_namespace(&[], async |other| {
                other.apply(&[policy("web", &[])]).await?;
                let namespaces: Api<v1::Namespace> = Api::all(ns.cluster.client.clone());
                namespaces.delete(&other.name, &DeleteParams::default()).await?;
                eventually(
                    Duration::from_secs(60),
                    "a namespace that contains a policy is deleted",
                    async || Ok(namespaces.get_opt(&other.name).await?.is_none().then_some(())),
                )
                .await
            })
            .await
        })
        .await
}

async fn opted_in_pod_waits(ns: &Namespace, outage: Outage) -> Result<()> {
    deploy_web(ns).await?;
    let deployments = ns.api::<Deployment>();
    outage
        .during(async || {
            let rejection = ns
                .try_apply(&[with_injection_enabled(pod("single", &["sleep"]))])
                .await?
                .require_failure()?;
            ensure!(
                rejection.contains("inject.sidecar.io"),
                "the rejection should name the webhook: {rejection}"
            );
            let report_port = LOAD_REPORT_PORT.to_string();
            let load =
                container("app", &LoadGenerator::container_args("http://127.0.0.1:9000/", &report_port));
            ns.apply(&[with_injection_enabled(deployment("client", 1, pod_spec(&[load])))]).await?;
            eventually(Duration::from_secs(30), "the Deployment's pod is rejected", async || {
                let conditions = deployments.get("client").await?.status.and_then(|status| status.conditions);
                let is_rejected = conditions
                    .into_iter()
                    .flatten()
                    .any(|c| c.type_ == "ReplicaFailure" && c.status == "True");
                Ok(is_rejected.then_some(()))
            })
            .await?;
            ensure!(ns.pods("app=client").await?.is_empty(), "a pod was created without a sidecar");
            Ok(())
        })
        .await?;
    let client = ns.wait_for_rollout("client").await?;
    injected_sidecar(&client[0])?;
    LoadGenerator::attach(ns, &client[0].name_any()).await?.ensure_no_failures().await.map(drop)
}

/// Replaces `from` with `to` in the config, and adds an unknown top-level field.
fn edit_config(original: &str, from: &str, to: &str) -> Result<Value> {
    let text = original.replace(from, to);
    ensure!(text != original, "{from} not found in the configuration: {original}");
    let mut edited: Value = serde_yaml::from_str(&text)?;
    edited["soonToCome"] = json!({"nobody": "knows it yet"});
    Ok(edited)
}

async fn broken_config_is_ignored(ns: &Namespace, outage: Outage) -> Result<()> {
    deploy_web(ns).await?;
    let load = LoadGenerator::start(ns, "client", 9000).await?;
    let configmaps = ns.api::<ConfigMap>();
    let name = names::policy_object_name("web");
    let key = names::CONFIG_KEY.to_owned();
    let original = configmaps
        .get(&name)
        .await?
        .data
        .and_then(|mut data| data.remove(&key))
        .context("the ConfigMap has no configuration")?;
    let write = async |text: &str| {
        let patch = Patch::Merge(json!({"data": {key.as_str(): text}}));
        configmaps.patch(&name, &PatchParams::default(), &patch).await
    };
    outage
        .during(async || {
            write("http: [{name: web, port: none}]").await?;
            eventually(Duration::from_secs(15), "the sidecar reports the bad configuration", async || {
                let log = ns.logs("client", names::SIDECAR_CONTAINER).await?;
                Ok(log.lines().any(|line| line.contains("WARN") || line.contains("ERROR")).then_some(()))
            })
            .await?;
            let backend_counts = load.wait_for_requests(200).await?;
            ensure!(
                backend_counts.len() == 2,
                "the previous configuration should remain active: {backend_counts:?}"
            );
            load.ensure_no_failures().await.map(drop)
        })
        .await?;
    eventually(Duration::from_secs(15), "the operator restores the ConfigMap", async || {
        let data = configmaps.get(&name).await?.data.unwrap_or_default();
        Ok((data.get(&key) == Some(&original)).then_some(()))
    })
    .await?;
    load.ensure_no_failures().await.map(drop)
}

async fn newer_config_is_read(ns: &Namespace, outage: Outage) -> Result<()> {
    deploy_web(ns).await?;
    let addresses: Vec<String> = ns
        .pods("app=web")
        .await?
        .iter()
        .filter_map(|pod| Some(format!("{}:8080", pod.status.as_ref()?.pod_ip.as_ref()?)))
        .collect();
    let load = LoadGenerator::start(ns, "client", 9000).await?;
    let configmaps = ns.api::<ConfigMap>();
    let name = names::policy_object_name("web");
    let key = names::CONFIG_KEY.to_owned();
    let original = configmaps
        .get(&name)
        .await?
        .data
        .and_then(|mut data| data.remove(&key))
        .context("the ConfigMap has no configuration")?;
    outage
        .during(async || {
            let mut newer = edit_config(&original, "port: 9000", "port: 9001")?;
            newer["http"][0]["sites"][0]["backends"] = json!([{"addresses": addresses}]);
            newer["later"] = json!(true);
            let patch = Patch::Merge(json!({"data": {
                key.as_str(): serde_yaml::to_string(&newer)?,
                "sidecar.v9.yaml": "nothing: [that, this, release, reads]",
            }}));
            configmaps.patch(&name, &PatchParams::default(), &patch).await?;
            // The listener moves to another port, so requests to the old port start to fail.
            eventually(Duration::from_secs(10), "the edit takes effect", async || {
                let before = load.report().await?.failed;
                load.wait_for_requests(10).await?;
                Ok((load.report().await?.failed > before).then_some(()))
            })
            .await
        })
        .await?;
    eventually(Duration::from_secs(20), "the operator's configuration is restored", async || {
        let before = load.report().await?.failed;
        let backend_counts = load.wait_for_requests(20).await?;
        Ok((backend_counts.len() == 2 && load.report().await?.failed == before).then_some(()))
    })
    .await?;
    let pod = ns.api::<Pod>().get("client").await?;
    ensure!(testkit::sidecar_restarts(&pod) == 0, "the sidecar was restarted");
    Ok(())
}
