//! Service references in a policy: missing, created later, changed, or in another namespace.

use std::time::Duration;

use anyhow::{Result, ensure};
use crds::{names::annotations, policy::conditions};
use e2e::{LoadGenerator, Namespace, with_namespace};
use k8s_openapi::api::core::v1;
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{backends, listener, policy, service, service_backend},
    sidecar_restarts,
};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(15);

fn cross_namespace_policy(namespace: &str) -> Value {
    policy(
        "web",
        &[listener("web", 9000, &[json!({"service": {"name": "web", "namespace": namespace, "port": 80}})])],
    )
}

async fn set_export_to(ns: &Namespace, namespace_list: Option<&str>) -> Result<()> {
    let namespaces: Api<v1::Namespace> = Api::all(ns.cluster.client.clone());
    let patch = Patch::Merge(json!({"metadata": {"annotations": {annotations::EXPORT_TO: namespace_list}}}));
    namespaces.patch(&ns.name, &PatchParams::default(), &patch).await?;
    Ok(())
}

#[tokio::test]
async fn missing_service_returns_503_until_created() -> Result<()> {
    with_namespace("missing", async |ns| {
        ns.apply(&[policy("web", &[listener("web", 9000, &[service_backend("web")])])]).await?;
        let (_, message) = ns.wait_for_condition("web", conditions::RESOLVED_REFS, "False").await?;
        ensure!(message.contains("web"), "the condition should name the Service: {message}");
        // The pod starts anyway.
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        let report = load.report().await?;
        let text = report.failures.first().map(|failure| failure.text.clone()).unwrap_or_default();
        ensure!(report.failed == report.requests, "all requests should fail for now: {report:?}");
        ensure!(
            text.starts_with("503") && text.contains(&format!("{}/web", ns.name)),
            "expected a 503 that names the Service: {text}"
        );
        ns.apply(&backends("web", 2, &[])).await?;
        ns.wait_for_rollout("web").await?;
        load.wait_until_routed_only_to("web", RESOLVE_TIMEOUT).await?;
        ns.wait_for_condition("web", conditions::RESOLVED_REFS, "True").await?;
        let pod = ns.wait_for_pod_ready("client").await?;
        ensure!(sidecar_restarts(&pod) == 0, "the sidecar was restarted");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn follows_service_port_rename() -> Result<()> {
    with_namespace("followed", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        let mut renamed = service("web");
        renamed["spec"]["ports"][0]["name"] = json!("renamed");
        ns.apply(&[renamed]).await?;
        // The EndpointSlices now have the new port name. A sidecar that still used the old one would find no
        // backend.
        load.wait_until_routed_only_to("web", RESOLVE_TIMEOUT).await?;
        load.wait_for_requests(200).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn cross_namespace_service_requires_export() -> Result<()> {
    with_namespace("consent", async |ns| {
        ns.with_extra_namespace(&[], async |storage| {
            storage.apply(&backends("web", 1, &[])).await?;
            storage.wait_for_rollout("web").await?;
            ns.apply(&[cross_namespace_policy(&storage.name)]).await?;
            let (_, message) = ns.wait_for_condition("web", conditions::RESOLVED_REFS, "False").await?;
            for part in [storage.name.as_str(), annotations::EXPORT_TO] {
                ensure!(message.contains(part), "the condition should mention {part}: {message}");
            }
            let load = LoadGenerator::start(ns, "client", 9000).await?;
            let report = load.report().await?;
            ensure!(report.statuses.keys().eq(&[503]), "expected only 503 responses: {report:?}");

            set_export_to(storage, Some(&format!("elsewhere, {}", ns.name))).await?;
            ns.wait_for_condition("web", conditions::RESOLVED_REFS, "True").await?;
            load.wait_until_routed_only_to("web", RESOLVE_TIMEOUT).await?;

            set_export_to(storage, None).await?;
            ns.wait_for_condition("web", conditions::RESOLVED_REFS, "False").await?;
            let description = "traffic stops after the namespace revokes its export";
            eventually(RESOLVE_TIMEOUT, description, async || {
                Ok(load.wait_for_requests(20).await?.is_empty().then_some(()))
            })
            .await
        })
        .await
    })
    .await
}
