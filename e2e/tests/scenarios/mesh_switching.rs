//! Switches the mesh from off through Permissive to Strict and back, under load.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::{
    mesh::{EdgeTransport, MeshCapture},
    names::{annotations, labels},
    policy::conditions,
    settings::MeshMode,
};
use e2e::{
    LoadGenerator, Namespace,
    mesh::{
        POLICY_NAME, PROPAGATION_TIMEOUT, fetch_report, mesh_policy, protocol_urls, protocols_deployment,
        protocols_service, wait_for_mode, wait_until_served,
    },
    with_namespace,
    workload::{GRPC_PORT, HTTP_PORT, TCP_PORT},
};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::DeleteParams};
use serde_json::json;
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, pod, policy},
};

/// The steps after the start without sidecars. `None` switches the mesh off.
const STEPS: [Option<MeshMode>; 4] =
    [Some(MeshMode::Permissive), Some(MeshMode::Strict), Some(MeshMode::Permissive), None];

#[tokio::test]
async fn no_failures_with_redirect() -> Result<()> {
    check_switching(MeshCapture::Redirect).await
}

#[tokio::test]
async fn no_failures_with_hosts_file() -> Result<()> {
    check_switching(MeshCapture::HostsFile).await
}

async fn check_switching(capture: MeshCapture) -> Result<()> {
    with_namespace("switching", async |ns| {
        let mut web = protocols_deployment("web", 2);
        web["spec"]["strategy"]["rollingUpdate"]["maxSurge"] = json!(2);
        ns.apply(&[protocols_service("web", "web"), web, pod("probe", &["sleep"])]).await?;
        ns.wait_for_rollout("web").await?;
        ns.wait_for_pod_ready("probe").await?;
        wait_until_served(ns, "probe", &protocol_urls("web", 80), "order").await?;
        delete_pod(ns, "probe").await?;

        let mut client = start_client(ns, "client-0").await?;
        for (step, mode) in (1..).zip(STEPS) {
            let next = run_step(ns, capture, mode, client, &format!("client-{step}")).await;
            client = next.with_context(|| format!("{capture:?}, step {step}, to {mode:?}"))?;
        }
        stop_client(ns, client).await
    })
    .await
}

/// Changes the policy and replaces all pods. The old and the new client both run throughout the servers'
/// rollout, so that each calls old and new servers. Returns the new client.
async fn run_step<'a>(
    ns: &'a Namespace,
    capture: MeshCapture,
    mode: Option<MeshMode>,
    old_client: LoadGenerator<'a>,
    new_client: &str,
) -> Result<LoadGenerator<'a>> {
    set_mode(ns, capture, mode).await?;
    let new_client = start_client(ns, new_client).await?;
    let old_servers = ns.pods("app=web").await?;
    ns.kubectl(&["rollout", "restart", "deployment/web"], "").await?.require_success()?;
    let servers = ns.wait_for_rollout("web").await?;
    for pod in &old_servers {
        ns.wait_for_pod_deleted(&pod.name_any()).await?;
    }
    for client in [&old_client, &new_client] {
        wait_until_served_by(client, &servers).await?;
    }
    stop_client(ns, old_client).await?;

    for pod in servers.iter().chain([&ns.wait_for_pod_ready(&new_client.pod).await?]) {
        let name = pod.name_any();
        if mode.is_none() {
            ensure!(!pod.annotations().contains_key(annotations::INJECTED_POLICY), "{name} has a sidecar");
            continue;
        }
        let is_filtered = capture.redirects() && mode == Some(MeshMode::Strict);
        let report = fetch_report(ns, &name).await?;
        ensure!(
            report.capture == if is_filtered { MeshCapture::Filtered } else { capture },
            "{name}: {report:?}"
        );
    }
    if mode.is_some() {
        wait_until_encrypted(ns, &new_client.pod).await?;
    }
    Ok(new_client)
}

/// Updates the policy and the namespace's label, and waits until the running sidecars have the change.
async fn set_mode(ns: &Namespace, capture: MeshCapture, mode: Option<MeshMode>) -> Result<()> {
    let (policy, label) = match mode {
        Some(mode) => (
            mesh_policy(capture.as_str(), json!({"mode": mode, "open": [{"ports": [LOAD_REPORT_PORT]}]})),
            format!("{}={}", labels::INJECT, labels::INJECT_ENABLED),
        ),
        None => (policy(POLICY_NAME, &[]), format!("{}-", labels::INJECT)),
    };
    ns.apply(&[policy]).await?;
    ns.wait_for_condition(POLICY_NAME, conditions::READY, "True").await?;
    ns.cluster
        .kubectl(&["label", "--overwrite", "namespace", &ns.name, &label], "")
        .await?
        .require_success()?;
    for pod in ns.pods(labels::MAIN_POLICY_NAME).await? {
        wait_for_mode(ns, &pod.name_any(), mode.unwrap_or_default()).await?;
    }
    Ok(())
}

/// Starts a pod that sends ten HTTP POST requests, gRPC calls and TCP connections per second.
async fn start_client<'a>(ns: &'a Namespace, name: &str) -> Result<LoadGenerator<'a>> {
    let urls = protocol_urls("web", 80).join(" --url ");
    let command = format!(
        "load --url {urls} --method POST --body order --rate 30 --concurrency 2 --report-port {LOAD_REPORT_PORT}"
    );
    ns.apply(&[pod(name, &command.split(' ').collect::<Vec<_>>())]).await?;
    LoadGenerator::attach(ns, name).await
}

async fn stop_client(ns: &Namespace, client: LoadGenerator<'_>) -> Result<()> {
    let report = client.report().await?;
    ensure!(
        report.failed == 0,
        "{} of {} calls from {} failed: {report:#?}",
        report.failed,
        report.requests,
        client.pod
    );
    delete_pod(ns, &client.pod).await
}

async fn delete_pod(ns: &Namespace, name: &str) -> Result<()> {
    ns.api::<Pod>().delete(name, &DeleteParams::default()).await?;
    ns.wait_for_pod_deleted(name).await
}

/// Waits until `servers` have answered the client in all three protocols.
async fn wait_until_served_by(client: &LoadGenerator<'_>, servers: &[Pod]) -> Result<()> {
    let earlier = client.report().await?;
    eventually(Duration::from_secs(30), &format!("the new servers answer {}", client.pod), async || {
        let report = client.report().await?;
        let responses = report.backends_since(&earlier);
        let is_served = |protocol: &&str| {
            servers.iter().any(|pod| responses.contains_key(&format!("{} {protocol}", pod.name_any())))
        };
        ensure!(["http", "grpc", "tcp"].iter().all(is_served), "{report:#?}");
        Ok(Some(()))
    })
    .await
}

async fn wait_until_encrypted(ns: &Namespace, client: &str) -> Result<()> {
    eventually(
        PROPAGATION_TIMEOUT,
        &format!("{client} uses mutual TLS for all three protocols"),
        async || {
            let edges = fetch_report(ns, client).await?.edges;
            let is_encrypted = |port: &u16| {
                edges.iter().any(|edge| edge.key.port == *port && edge.key.transport == EdgeTransport::Tls)
            };
            ensure!([HTTP_PORT, GRPC_PORT, TCP_PORT].iter().all(is_encrypted), "{edges:?}");
            Ok(Some(()))
        },
    )
    .await
}
