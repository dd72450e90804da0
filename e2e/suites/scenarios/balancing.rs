//! Load balancing of an injected pod's requests.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use e2e::{LoadGenerator, Namespace, with_namespace};
use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, Patch, PatchParams},
};
use serde_json::json;
use testkit::{
    eventually, injected_sidecar,
    manifests::{
        BACKEND_PORT, LOAD_REPORT_PORT, backends, container, deployment, listener, pod_spec, policy,
        service_backend, with_injection_enabled,
    },
};

/// Arguments for backends that always have requests in flight and exit abruptly.
const CRASHING_BACKEND_ARGS: &[&str] = &["--delay", "20ms", "--drain", "0s"];
/// Arguments for backends that always have requests in flight and shut down gracefully.
const DRAINING_BACKEND_ARGS: &[&str] = &["--delay", "20ms", "--drain", "4s"];

/// Time allowed for all traffic to move to another site.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Deploys three `web` backends and a policy that exposes them on port 9000.
async fn deploy_three_backends(ns: &Namespace, arguments: &[&str]) -> Result<Vec<Pod>> {
    ns.apply(&backends("web", 3, arguments)).await?;
    ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
    ns.wait_for_rollout("web").await
}

#[tokio::test]
async fn balances_evenly_across_three_backends() -> Result<()> {
    with_namespace("evenly", async |ns| {
        deploy_three_backends(ns, &[]).await?;
        let report_port = LOAD_REPORT_PORT.to_string();
        let load = container("app", &LoadGenerator::container_args("http://127.0.0.1:9000/", &report_port));
        ns.apply(&[with_injection_enabled(deployment("client", 1, pod_spec(&[load])))]).await?;
        let client = ns.wait_for_rollout("client").await?;
        ensure!(client.len() == 1, "expected one client pod, found {}", client.len());
        injected_sidecar(&client[0])?;
        let load = LoadGenerator::attach(ns, &client[0].name_any()).await?;
        let backend_counts = load.wait_for_requests(600).await?;
        let total: u64 = backend_counts.values().sum();
        ensure!(backend_counts.len() == 3, "expected three backends: {backend_counts:?}");
        ensure!(
            backend_counts.values().all(|share| (total / 4..=total * 5 / 12).contains(share)),
            "expected about a third each: {backend_counts:?}"
        );
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn no_failures_when_backend_killed() -> Result<()> {
    with_namespace("killed", async |ns| {
        let web = deploy_three_backends(ns, CRASHING_BACKEND_ARGS).await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        load.wait_for_requests(100).await?;
        // Crash: the process exits mid-request while its endpoint lingers. The crash request itself gets no
        // response.
        let path =
            format!("/api/v1/namespaces/{}/pods/{}:{BACKEND_PORT}/proxy/crash", ns.name, web[0].name_any());
        ns.kubectl(&["create", "--raw", &path, "-f", "/dev/null"], "").await?.require_failure()?;
        load.wait_for_requests(100).await?;
        // Force deletion: the process gets no grace period, and its clients get no warning.
        let kill = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
        ns.api::<Pod>().delete(&web[1].name_any(), &kill).await?;
        load.wait_for_requests(200).await?;
        ns.wait_for_rollout("web").await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn no_failures_during_backend_rollout() -> Result<()> {
    with_namespace("rolled", async |ns| {
        let before = deploy_three_backends(ns, DRAINING_BACKEND_ARGS).await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        ns.kubectl(&["rollout", "restart", "deployment/web"], "").await?.require_success()?;
        let after = ns.wait_for_rollout("web").await?;
        ensure!(
            after.iter().all(|pod| before.iter().all(|old| old.name_any() != pod.name_any())),
            "not all pods were replaced"
        );
        for pod in &before {
            ns.wait_for_pod_deleted(&pod.name_any()).await?;
        }
        let backend_counts = load.wait_for_requests(200).await?;
        ensure!(
            after.iter().all(|pod| backend_counts.contains_key(&pod.name_any())),
            "not all new pods respond: {backend_counts:?}"
        );
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn new_backends_get_traffic_quickly() -> Result<()> {
    with_namespace("scaled", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        ns.wait_for_rollout("web").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        scale(ns, "web", 6).await?;
        let web = ns.wait_for_rollout("web").await?;
        let ready_at = Instant::now();
        let earlier = load.report().await?;
        eventually(Duration::from_secs(5), "all six backends respond", async || {
            let backend_counts = load.report().await?.backends_since(&earlier);
            Ok(web.iter().all(|pod| backend_counts.contains_key(&pod.name_any())).then_some(()))
        })
        .await?;
        ensure!(
            ready_at.elapsed() < Duration::from_secs(5),
            "expected under five seconds, took {:?}",
            ready_at.elapsed()
        );
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn resolves_service_port_by_number_or_name() -> Result<()> {
    with_namespace("ports", async |ns| {
        ns.apply(&backends("web", 2, &[])).await?;
        let by_name = json!({"service": {"name": "web", "port": "web"}});
        let listeners =
            [listener("number", 9000, &[service_backend("web")]), listener("name", 9001, &[by_name])];
        ns.apply_policy(&policy("web", &listeners)).await?;
        ns.wait_for_rollout("web").await?;
        for (pod, port) in [("by-number", 9000), ("by-name", 9001)] {
            let report = LoadGenerator::start(ns, pod, port).await?.ensure_no_failures().await?;
            ensure!(
                report.backends.len() == 2,
                "{pod} should reach both backends on target port 8080: {report:?}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn first_live_site_gets_all_traffic() -> Result<()> {
    with_namespace("failover", async |ns| {
        ns.apply(
            &[backends("primary", 1, DRAINING_BACKEND_ARGS), backends("recovery", 1, DRAINING_BACKEND_ARGS)]
                .concat(),
        )
        .await?;
        let sites = json!([
            {"name": "primary", "backends": [service_backend("primary")]},
            {"name": "recovery", "backends": [service_backend("recovery")]},
        ]);
        ns.apply_policy(&policy("web", &[json!({"name": "web", "port": 9000, "sites": sites})])).await?;
        ns.wait_for_rollout("primary").await?;
        ns.wait_for_rollout("recovery").await?;
        let load = LoadGenerator::start(ns, "client", 9000).await?;
        load.wait_until_routed_only_to("primary", FAILOVER_TIMEOUT).await?;
        scale(ns, "primary", 0).await?;
        load.wait_until_routed_only_to("recovery", FAILOVER_TIMEOUT).await?;
        scale(ns, "primary", 1).await?;
        load.wait_until_routed_only_to("primary", FAILOVER_TIMEOUT).await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

async fn scale(ns: &Namespace, deployment: &str, replicas: u32) -> Result<()> {
    let deployments: Api<k8s_openapi::api::apps::v1::Deployment> = ns.api();
    let patch = Patch::Merge(json!({"spec": {"replicas": replicas}}));
    deployments.patch_scale(deployment, &PatchParams::default(), &patch).await?;
    Ok(())
}
