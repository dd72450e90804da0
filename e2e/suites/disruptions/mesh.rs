//! A Strict mesh whose sidecars restart while the operator or the API server is down.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::names::SIDECAR_CONTAINER;
use e2e::{
    Namespace, Operator, container_status,
    mesh::{
        mesh_policy, pod_urls, protocol_urls, protocols_service, start_web_and_client, wait_until_served,
    },
    pod_ip, with_exclusive_cluster,
    workload::Responses,
};
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use testkit::{built_binary_path, eventually};

use crate::api_server::wait_for_controllers;

const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test]
async fn sidecars_restart_without_operator() -> Result<()> {
    with_exclusive_cluster("mesh-operator", async |ns| {
        let pods = start_mesh(ns).await?;
        Operator::new(&ns.cluster).while_scaled_down(async || restart_and_call(ns, &pods).await).await
    })
    .await
}

#[tokio::test]
async fn sidecars_restart_without_api_server() -> Result<()> {
    with_exclusive_cluster("mesh-api-server", async |ns| {
        let pods = start_mesh(ns).await?;
        ns.cluster.run_cluster_script(&["stop-apiserver"]).await?;
        let result = restart_and_call(ns, &pods).await;
        ns.cluster.run_cluster_script(&["start-apiserver"]).await?;
        Operator::new(&ns.cluster).wait_for_recovery().await?;
        result?;
        wait_for_controllers(ns).await
    })
    .await
}

async fn start_mesh(ns: &Namespace) -> Result<[Pod; 2]> {
    ns.apply(&[protocols_service("unused", "web")]).await?;
    let pods = start_web_and_client(ns, &mesh_policy("Redirect", json!({"mode": "Strict"}))).await?;
    wait_until_served(ns, "client", &protocol_urls("web", 80), "order").await?;
    Ok(pods)
}

/// Kills both sidecars, and waits until the client reaches the server again. This does not use the API server.
async fn restart_and_call(ns: &Namespace, [web, client]: &[Pod; 2]) -> Result<()> {
    for pod in [web, client] {
        let id = container_status(pod, SIDECAR_CONTAINER).and_then(|status| status.container_id.as_deref());
        ns.cluster.run_cluster_script(&["kill-container", id.context("the sidecar has no ID")?]).await?;
    }
    let urls = [protocol_urls("web", 80), protocol_urls("unused", 80), pod_urls(web)?].concat().join(" ");
    let workload = built_binary_path("workload")?;
    let send = format!("e2e/cluster/control inside {} '{}' send {urls}", pod_ip(client)?, workload.display());
    eventually(RESTART_TIMEOUT, "the calls succeed", async || {
        let responses: Responses =
            serde_json::from_str(&ns.cluster.shell(&send).await?.require_success()?.stdout)?;
        ensure!(responses.values().all(Result::is_ok), "{responses:#?}");
        Ok(Some(()))
    })
    .await
}
