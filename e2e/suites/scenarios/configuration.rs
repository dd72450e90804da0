//! Configuration updates for running sidecars.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::{names, policy::conditions};
use e2e::{LoadGenerator, with_namespace};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, backends, listener, policy, service_backend},
    sidecar_restarts,
};

/// Shorter than a kubelet volume sync, which can take over a minute. A watching sidecar needs less than a
/// second.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);

fn policy_routing_to(service: &str) -> Value {
    policy("web", &[listener("web", 9000, &[service_backend(service)])])
}

#[tokio::test]
async fn policy_edit_propagates_without_disruption() -> Result<()> {
    with_namespace("edited", async |ns| {
        ns.apply(&[backends("blue", 2, &[]), backends("green", 2, &[])].concat()).await?;
        ns.apply_policy(&policy_routing_to("blue")).await?;
        ns.wait_for_rollout("blue").await?;
        ns.wait_for_rollout("green").await?;
        ns.apply(&[
            LoadGenerator::manifest("one", 9000),
            LoadGenerator::manifest("two", 9000),
            LoadGenerator::manifest("three", 9000),
        ])
        .await?;
        let mut loads = Vec::new();
        for pod in ["one", "two", "three"] {
            loads.push(LoadGenerator::attach(ns, pod).await?);
        }
        for color in ["green", "blue"] {
            ns.apply(&[policy_routing_to(color)]).await?;
            for load in &loads {
                load.wait_until_routed_only_to(color, PROPAGATION_TIMEOUT).await?;
            }
        }
        for load in &loads {
            load.ensure_no_failures().await?;
            let pod = ns.wait_for_pod_ready(&load.pod).await?;
            ensure!(sidecar_restarts(&pod) == 0, "the sidecar of {} was restarted", load.pod);
        }
        // The pod counts can lag the condition by one status update interval.
        let policies = ns.api::<crds::policy::SidecarPolicy>();
        let counts = eventually(Duration::from_secs(15), "three pods are matched", async || {
            let status = policies.get("web").await?.status.context("the policy has no status")?;
            Ok((status.pods.matched == 3).then_some(status.pods))
        })
        .await?;
        ensure!(
            (counts.current, counts.outdated, counts.missed) == (3, 0, 0),
            "not all pods are current: {counts:?}"
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn rejected_edit_appears_in_policy_status() -> Result<()> {
    with_namespace("refused", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy_routing_to("web")).await?;
        ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        ns.wait_for_condition("web", conditions::PROGRAMMED, "True").await?;
        // The application already listens on this port, but its pod spec does not declare it.
        let listeners = [("web", 9000), ("taken", LOAD_REPORT_PORT)];
        let listeners = listeners.map(|(name, port)| listener(name, port, &[service_backend("web")]));
        ns.apply(&[policy("web", &listeners)]).await?;
        let (policy, message) = ns.wait_for_condition("web", conditions::PROGRAMMED, "False").await?;
        ensure!(
            message.contains("pod client") && message.contains(&LOAD_REPORT_PORT.to_string()),
            "{message}"
        );
        let pods = policy.status.context("the policy has no status")?.pods;
        ensure!((pods.current, pods.behind) == (0, 1), "the sidecar should be counted as behind: {pods:?}");
        ns.wait_for_condition("web", conditions::READY, "False").await?;
        ns.apply_policy(&policy_routing_to("web")).await?;
        ns.wait_for_condition("web", conditions::PROGRAMMED, "True").await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn missing_cache_credentials_appear_in_status() -> Result<()> {
    with_namespace("keyless", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        let mut cached = listener("web", 9000, &[service_backend("web")]);
        cached["cache"] =
            json!({"endpoint": "http://web", "bucket": "cache01", "credentialsSecret": {"name": "absent"}});
        ns.apply_policy(&policy("web", &[cached])).await?;
        ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        let (_, message) = ns.wait_for_condition("web", conditions::HEALTHY, "False").await?;
        ensure!(message.contains("pod client") && message.contains("bucket cache01"), "{message}");
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn reconcile_restores_broken_configmap() -> Result<()> {
    with_namespace("broken", async |ns| {
        ns.apply(&backends("web", 2, &[])).await?;
        ns.apply_policy(&policy_routing_to("web")).await?;
        ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        let configmaps = ns.api::<ConfigMap>();
        let name = names::policy_object_name("web");
        let original = configmaps.get(&name).await?.data.context("the ConfigMap has no data")?;
        let key = names::CONFIG_KEY.to_owned();
        let wait_for_repair = async || {
            eventually(Duration::from_secs(5), "the ConfigMap is restored", async || {
                Ok((configmaps.get(&name).await?.data.as_ref() == Some(&original)).then_some(()))
            })
            .await
        };
        let patch = Patch::Merge(json!({"data": {key: "http: [{name: web, port: none}]"}}));
        configmaps.patch(&name, &PatchParams::default(), &patch).await?;
        wait_for_repair().await?;
        configmaps.delete(&name, &Default::default()).await?;
        wait_for_repair().await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}
