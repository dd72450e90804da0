//! Sidecars that follow their configuration and backends at the operator, and what they do without it.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use e2e::{
    Load, Operator, eventually,
    manifests::{backends, listener, policy, to_service},
    with_operator,
};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::DeleteParams};

const SOON: Duration = Duration::from_secs(60);

#[tokio::test]
async fn backends_come_by_the_relay_and_from_the_api_server_once_all_of_them_are_gone_without_it()
-> Result<()> {
    with_operator(crate::OPTIONAL_FEATURES, "relay", async |ns| {
        let operator = Operator::of(&ns.cluster);
        ns.apply(&backends("web", 2, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[to_service("web")])])).await?;
        let first = ns.rolled_out("web").await?;
        let load = Load::start(ns, "client", 9000).await?;
        load.unharmed().await?;
        let logs = ns.logs("client", "sidecar").await?;
        for what in ["EndpointSlices of Service", "ConfigMap"] {
            let is_relayed =
                |line: &str| line.contains(what) && line.contains("followed at the operator's relay");
            ensure!(logs.lines().any(is_relayed), "{what} is followed elsewhere: {logs}");
        }
        let serving = async |wanted: &[Pod]| {
            let wanted: BTreeSet<String> = wanted.iter().map(ResourceExt::name_any).collect();
            eventually(SOON, "the load reaches the pods that there are", async || {
                let reached = load.more(50).await?.into_keys().collect::<BTreeSet<String>>();
                Ok((reached == wanted).then_some(()))
            })
            .await
        };
        ns.apply(&backends("web", 3, &[])).await?;
        serving(&ns.rolled_out("web").await?).await?;
        load.unharmed().await?;

        operator
            .away(async || {
                load.unharmed().await?;
                for pod in ns.pods("app=web").await? {
                    ns.api::<Pod>().delete(&pod.name_any(), &DeleteParams::default()).await?;
                }
                let next = ns.rolled_out("web").await?;
                ensure!(next.iter().all(|pod| !first.iter().any(|old| old.name_any() == pod.name_any())));
                serving(&next).await
            })
            .await
    })
    .await
}
