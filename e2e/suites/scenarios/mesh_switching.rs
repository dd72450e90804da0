//! Switches the mesh from off through Permissive to Strict and back, under load.

use anyhow::{Context, Result, ensure};
use crds::{
    mesh::{EdgeTransport, MeshCapture},
    names::{SIDECAR_CONTAINER, annotations, labels},
    policy::conditions,
    settings::MeshMode,
};
use e2e::{
    LoadGenerator, Namespace,
    mesh::{
        POLICY_NAME, PROPAGATION_TIMEOUT, ensure_rejected, fetch_report, mesh_policy, protocol_urls,
        protocols_deployment, protocols_service, send, start_load, switch_mode, wait_for_item, wait_for_mode,
        wait_until_served, wait_until_served_by, with_account,
    },
    pod_ip, with_namespace,
    workload::{GRPC_PORT, HTTP_PORT, TCP_PORT},
};
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::DeleteParams};
use serde_json::json;
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, pod, policy},
    sidecar_restarts,
};

/// The steps after the start without sidecars. `None` switches the mesh off.
const STEPS: [Option<MeshMode>; 4] =
    [Some(MeshMode::Permissive), Some(MeshMode::Strict), Some(MeshMode::Permissive), None];

#[tokio::test]
async fn no_failures_with_redirect() -> Result<()> {
    check_switching(MeshCapture::Transparent).await
}

#[tokio::test]
async fn no_failures_with_hosts_file() -> Result<()> {
    check_switching(MeshCapture::HostsFile).await
}

#[tokio::test]
async fn mode_and_open_ports_change_without_restart() -> Result<()> {
    with_namespace("switching-live", async |ns| {
        let policy = |mode: MeshMode, open: &[u16]| mesh_policy("Redirect", json!({"mode": mode, "open": [{"ports": open}]}));
        ns.apply(&[protocols_service("web", "web"), pod("plain", &["sleep"])]).await?;
        ns.apply_policy(&policy(MeshMode::Permissive, &[LOAD_REPORT_PORT])).await?;
        ns.enable_injection().await?;
        ns.apply(&with_account("web", protocols_deployment("web", 2))).await?;
        let servers = ns.wait_for_rollout("web").await?;
        let client = start_load(ns, "client").await?;
        ns.wait_for_pod_ready("plain").await?;
        let urls = protocol_urls("web", 80);
        wait_until_served(ns, "plain", &urls, "order").await?;
        let mut edge = json!({
            "from": {"name": "pod/plain"}, "to": [{"name": "deploy/web"}], "port": TCP_PORT, "security": "plain",
            "failsInStrict": true,
        });
        wait_for_item(ns, "edges", &edge).await?;

        switch_mode(ns, MeshMode::Strict).await?;
        ensure_rejected(ns, "plain", &urls).await?;
        edge["security"] = json!("rejected");
        wait_for_item(ns, "edges", &edge).await?;
        let log = ns.kubectl(&["logs", "-lapp=web", "-c", SIDECAR_CONTAINER, "--tail=-1"], "").await?.stdout;
        let caller = pod_ip(&ns.wait_for_pod_ready("plain").await?)?.to_string();
        ensure!(log.contains(&caller), "no sidecar logged the rejection of {caller}: {log}");
        client.ensure_no_failures().await?;

        ns.apply(&[policy(MeshMode::Strict, &[LOAD_REPORT_PORT, HTTP_PORT])]).await?;
        wait_until_served(ns, "plain", &urls[..1], "order").await?;
        ensure_rejected(ns, "plain", &urls[1..]).await?;

        switch_mode(ns, MeshMode::Permissive).await?;
        let responses = send(ns, "plain", &urls, "order").await?;
        ensure!(responses.values().all(Result::is_ok), "{responses:#?}");
        wait_until_served_by(&client, &servers).await?;
        client.ensure_no_failures().await?;
        ensure!(ns.pods("app!=plain").await?.iter().all(|pod| sidecar_restarts(pod) == 0), "a sidecar restarted");
        Ok(())
    })
    .await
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

        let mut client = start_load(ns, "client-0").await?;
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
    let new_client = start_load(ns, new_client).await?;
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
        let report = fetch_report(ns, &name).await?;
        ensure!(report.capture == capture, "{name}: {report:?}");
    }
    if mode.is_some() {
        wait_until_encrypted(ns, &new_client.pod).await?;
    }
    Ok(new_client)
}

/// Updates the policy and the namespace's label, and waits until the running sidecars have the change.
async fn set_mode(ns: &Namespace, capture: MeshCapture, mode: Option<MeshMode>) -> Result<()> {
    let capture = if capture.redirects() { "Redirect" } else { "HostsFile" };
    let (policy, label) = match mode {
        Some(mode) => (
            mesh_policy(capture, json!({"mode": mode, "open": [{"ports": [LOAD_REPORT_PORT]}]})),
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
