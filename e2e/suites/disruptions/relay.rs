//! Sidecars that watch their config and backends through the operator's relay, and their fallback when it is
//! down.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use e2e::{LoadGenerator, Operator, with_operator_values};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::DeleteParams};
use testkit::{
    eventually,
    manifests::{backends, listener, policy, service_backend},
};

const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn relay_falls_back_to_api_server() -> Result<()> {
    with_operator_values(crate::OPTIONAL_FEATURES, "relay", async |ns| {
        let operator = Operator::new(&ns.cluster);
        ns.apply(&backends("web", 2, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        let first = ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        load.ensure_no_failures().await?;
        let logs = ns.logs("client", "sidecar").await?;
        for resource in ["EndpointSlices of Service", "ConfigMap"] {
            let is_relayed = |line: &str| {
                line.contains(resource) && line.contains("watching through the operator's relay")
            };
            ensure!(logs.lines().any(is_relayed), "{resource} is not watched through the relay: {logs}");
        }
        let wait_for_backends = async |expected: &[Pod]| {
            let expected: BTreeSet<String> = expected.iter().map(ResourceExt::name_any).collect();
            eventually(CONVERGENCE_TIMEOUT, "the load reaches exactly the current pods", async || {
                let reached = load.wait_for_requests(50).await?.into_keys().collect::<BTreeSet<String>>();
                Ok((reached == expected).then_some(()))
            })
            .await
        };
        ns.apply(&backends("web", 3, &[])).await?;
        wait_for_backends(&ns.wait_for_rollout("web").await?).await?;
        load.ensure_no_failures().await?;

        operator
            .while_scaled_down(async || {
                load.ensure_no_failures().await?;
                for pod in ns.pods("app=web").await? {
                    ns.api::<Pod>().delete(&pod.name_any(), &DeleteParams::default()).await?;
                }
                let next = ns.wait_for_rollout("web").await?;
                ensure!(next.iter().all(|pod| !first.iter().any(|old| old.name_any() == pod.name_any())));
                wait_for_backends(&next).await
            })
            .await
    })
    .await
}
