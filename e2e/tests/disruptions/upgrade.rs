//! Pods that were injected before the operator was upgraded.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::policy::{PodCounts, SidecarPolicy};
use e2e::{
    Load, Namespace, Operator, eventually,
    manifests::{backends, listener, policy, to_service},
    sidecar, sidecar_restarts, with_operator, with_whole_cluster,
};
use serde_json::Value;

use crate::stream;

/// The image under its long name: for Kubernetes another image than the chart's default, for a node the same bits.
const OTHER_NAME: &str = "sidecarImage.registry=docker.io/library";

fn to(service: &str) -> Value {
    policy("web", &[listener("web", 9000, &[to_service(service)])])
}

async fn counts(ns: &Namespace, what: &str, expected: PodCounts) -> Result<()> {
    let policies = ns.api::<SidecarPolicy>();
    eventually(Duration::from_secs(20), what, async || {
        let counts = policies.get("web").await?.status.context("the policy has a status")?.pods;
        ensure!(counts == expected, "the counts are {counts:?}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test]
async fn sidecars_of_the_previous_image_are_counted_outdated_and_still_get_edits() -> Result<()> {
    with_operator(&[OTHER_NAME], "previous", async |ns| {
        ns.apply(&[backends("blue", 1, &[]), backends("green", 1, &[])].concat()).await?;
        ns.apply_policy(&to("blue")).await?;
        ns.rolled_out("blue").await?;
        ns.rolled_out("green").await?;
        let load = Load::start(ns, "client", 9000).await?;
        Operator::of(&ns.cluster).install(&[]).await?;
        let pod = ns.ready("client").await?;
        let image = sidecar(&pod)?.image.clone().unwrap_or_default();
        ensure!(image.starts_with("docker.io/library/"), "the pod has the image of before: {image}");
        counts(ns, "the pod is outdated", PodCounts { matched: 1, outdated: 1, ..PodCounts::default() })
            .await?;
        ns.apply(&[to("green")]).await?;
        // The edit is live in the old sidecar.
        load.reaches_only("green", Duration::from_secs(5)).await?;
        load.unharmed().await?;
        ensure!(sidecar_restarts(&ns.ready("client").await?) == 0, "the sidecar was restarted");
        // A restart of the pod brings it up to date.
        ns.kubectl(&["delete", "pod", "client", "--timeout=30s"], "").await?.accepted()?;
        Load::start(ns, "client", 9000).await?;
        counts(ns, "the pod is current", PodCounts { matched: 1, current: 1, ..PodCounts::default() }).await
    })
    .await
}

/// Installs the operator four times.
mod long {
    use super::*;

    #[tokio::test]
    async fn an_upgrade_from_the_chart_before_refuses_no_pod_and_keeps_policies_and_traffic() -> Result<()> {
        with_whole_cluster("chart-before", async |ns| {
            let operator = Operator::of(&ns.cluster);
            operator.uninstall().await?;
            operator.install_previous().await?;
            ns.apply(&backends("blue", 1, &[])).await?;
            ns.apply_policy(&to("blue")).await?;
            ns.rolled_out("blue").await?;
            let load = Load::start(ns, "client", 9000).await?;
            ns.with_another(&[], async |other| {
                other.apply_policy(&stream::policy_for_stream()).await?;
                stream::created_during(other, 50, operator.install(&[])).await
            })
            .await?;
            load.unharmed().await?;
            counts(ns, "the pod is current", PodCounts { matched: 1, current: 1, ..PodCounts::default() })
                .await
        })
        .await
    }
}
