//! Ways to create an injected pod. Admission without running pods is tested in `operator/tests/apiserver/admission`.

use anyhow::{Result, ensure};
use crds::names::annotations;
use e2e::{
    Load,
    manifests::{backends, listener, policy, to_service},
    sidecar, with_namespace,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};

fn web() -> Value {
    policy("web", &[listener("web", 9000, &[to_service("web")])])
}

#[tokio::test]
async fn policy_and_pod_in_one_kubectl_apply_work() -> Result<()> {
    with_namespace("together", async |ns| {
        let mut all = backends("web", 1, &[]);
        all.push(web());
        all.push(Load::manifest("client", 9000));
        ns.apply(&all).await?;
        ns.rolled_out("web").await?;
        Load::of(ns, "client").await?.more(100).await?;
        sidecar(&ns.api::<Pod>().get("client").await?).map(drop)
    })
    .await
}

#[tokio::test]
async fn a_pod_with_only_a_generated_name_works() -> Result<()> {
    with_namespace("generated", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&web()).await?;
        ns.rolled_out("web").await?;
        let mut client = Load::manifest("client", 9000);
        client["metadata"] = json!({"generateName": "client-", "annotations": {annotations::INJECT: "true"}});
        ns.kubectl(&["create", "-f", "-"], &client.to_string()).await?.accepted()?;
        let pods = ns.pods("app!=web").await?;
        ensure!(pods.len() == 1, "one client, and not {}", pods.len());
        sidecar(&pods[0])?;
        Load::of(ns, &pods[0].name_any()).await?.unharmed().await.map(drop)
    })
    .await
}
