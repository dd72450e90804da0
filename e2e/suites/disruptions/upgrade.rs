//! Pods that were injected before the operator was upgraded.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::policy::{PodCounts, SidecarPolicy};
use e2e::{LoadGenerator, Namespace, Operator, stream, with_exclusive_cluster, with_operator_values};
use serde_json::Value;
use testkit::{
    eventually, injected_sidecar,
    manifests::{backends, listener, policy, service_backend},
    sidecar_restarts,
};

/// Selects the same image by the second name in its archive. The operator treats it as different from the
/// chart's default.
const ALTERNATE_IMAGE_VALUE: &str = "sidecarImage.registry=docker.io/library";

fn policy_routing_to(service: &str) -> Value {
    policy("web", &[listener("web", 9000, &[service_backend(service)])])
}

async fn wait_for_pod_counts(ns: &Namespace, description: &str, expected: PodCounts) -> Result<()> {
    let policies = ns.api::<SidecarPolicy>();
    eventually(Duration::from_secs(20), description, async || {
        let counts = policies.get("web").await?.status.context("the policy has no status")?.pods;
        ensure!(counts == expected, "the counts are {counts:?}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test]
async fn outdated_sidecars_still_receive_edits() -> Result<()> {
    with_operator_values(&[ALTERNATE_IMAGE_VALUE], "previous", async |ns| {
        ns.apply(&[backends("blue", 1, &[]), backends("green", 1, &[])].concat()).await?;
        ns.apply_policy(&policy_routing_to("blue")).await?;
        ns.wait_for_rollout("blue").await?;
        ns.wait_for_rollout("green").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        Operator::new(&ns.cluster).install(&[]).await?;
        let pod = ns.wait_for_pod_ready("client").await?;
        let image = injected_sidecar(&pod)?.image.clone().unwrap_or_default();
        ensure!(image.starts_with("docker.io/library/"), "the pod should keep the previous image: {image}");
        wait_for_pod_counts(
            ns,
            "the pod is outdated",
            PodCounts { matched: 1, outdated: 1, ..PodCounts::default() },
        )
        .await?;
        ns.apply(&[policy_routing_to("green")]).await?;
        // The old sidecar applies the edit.
        load.wait_until_routed_only_to("green", Duration::from_secs(5)).await?;
        load.ensure_no_failures().await?;
        ensure!(sidecar_restarts(&ns.wait_for_pod_ready("client").await?) == 0, "the sidecar was restarted");
        // Recreating the pod brings it up to date.
        ns.kubectl(&["delete", "pod", "client", "--timeout=30s"], "").await?.require_success()?;
        LoadGenerator::start(ns, "client", 9000).await?;
        wait_for_pod_counts(
            ns,
            "the pod is current",
            PodCounts { matched: 1, current: 1, ..PodCounts::default() },
        )
        .await
    })
    .await
}

/// Installs the operator four times.
mod long {
    use super::*;

    #[tokio::test]
    async fn chart_upgrade_causes_no_disruption() -> Result<()> {
        with_exclusive_cluster("chart-before", async |ns| {
            let operator = Operator::new(&ns.cluster);
            operator.uninstall().await?;
            operator.install_previous_chart().await?;
            ns.apply(&backends("blue", 1, &[])).await?;
            ns.apply_policy(&policy_routing_to("blue")).await?;
            ns.wait_for_rollout("blue").await?;
            let load = LoadGenerator::start(ns, "client", 9000).await?;
            ns.with_extra_namespace(&[], async |other| {
                other.apply_policy(&stream::policy_for_pending_pods()).await?;
                stream::ensure_pods_injected_during(other, 50, operator.install(&[])).await
            })
            .await?;
            load.ensure_no_failures().await?;
            wait_for_pod_counts(
                ns,
                "the pod is current",
                PodCounts { matched: 1, current: 1, ..PodCounts::default() },
            )
            .await
        })
        .await
    }
}
