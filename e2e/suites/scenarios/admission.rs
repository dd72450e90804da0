//! Ways to create an injected pod. Admission without running pods is tested in
//! `operator/tests/apiserver/admission`.

use anyhow::{Result, ensure};
use crds::names::annotations;
use e2e::{LoadGenerator, with_namespace};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{
    injected_sidecar,
    manifests::{backends, listener, policy, service_backend},
};

fn web_policy() -> Value {
    policy("web", &[listener("web", 9000, &[service_backend("web")])])
}

#[tokio::test]
async fn applies_policy_and_pod_together() -> Result<()> {
    with_namespace("together", async |ns| {
        let mut objects = backends("web", 1, &[]);
        objects.push(web_policy());
        objects.push(LoadGenerator::manifest("client", 9000));
        ns.apply(&objects).await?;
        ns.wait_for_rollout("web").await?;
        LoadGenerator::attach(ns, "client").await?.wait_for_requests(100).await?;
        injected_sidecar(&ns.api::<Pod>().get("client").await?).map(drop)
    })
    .await
}

#[tokio::test]
async fn injects_pod_with_generate_name() -> Result<()> {
    with_namespace("generated", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&web_policy()).await?;
        ns.wait_for_rollout("web").await?;
        let mut client = LoadGenerator::manifest("client", 9000);
        client["metadata"] = json!({"generateName": "client-", "annotations": {annotations::INJECT: "true"}});
        ns.kubectl(&["create", "-f", "-"], &client.to_string()).await?.require_success()?;
        let pods = ns.pods("app!=web").await?;
        ensure!(pods.len() == 1, "expected one client pod, found {}", pods.len());
        injected_sidecar(&pods[0])?;
        LoadGenerator::attach(ns, &pods[0].name_any()).await?.ensure_no_failures().await.map(drop)
    })
    .await
}
