//! TCP connections from an injected pod to the members of a headless Service.

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::{LoadGenerator, Namespace, with_namespace};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;
use testkit::eventually;
use testkit::manifests::{
    LOAD_REPORT_PORT, backends, pod, policy, shell_container, stateful_backends, with_injection_enabled,
};

/// Arguments for members that always have requests in flight and shut down gracefully.
const DRAINING_BACKEND_ARGS: &[&str] = &["--delay", "20ms", "--drain", "4s"];

async fn wait_for_members(ns: &Namespace, replicas: usize) -> Result<Vec<Pod>> {
    ns.kubectl(&["rollout", "status", "statefulset/db", "--timeout=180s"], "").await?.require_success()?;
    let mut pods = ns.pods("app=db").await?;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none());
    ensure!(pods.len() == replicas, "expected {replicas} members, found {}", pods.len());
    Ok(pods)
}

async fn scale(ns: &Namespace, replicas: usize) -> Result<()> {
    let replicas = format!("--replicas={replicas}");
    ns.kubectl(&["scale", "statefulset/db", &replicas], "").await?.require_success().map(drop)
}

#[tokio::test]
async fn connections_survive_statefulset_scaling_and_rollout() -> Result<()> {
    with_namespace("stateful", async |ns| {
        ns.apply(&stateful_backends("db", 2, DRAINING_BACKEND_ARGS)).await?;
        let mut tcp_policy = policy("db", &[]);
        tcp_policy["spec"]["tcp"] =
            json!([{"name": "db", "port": 5432, "backends": [{"service": {"name": "db", "port": 80}}]}]);
        ns.apply_policy(&tcp_policy).await?;
        wait_for_members(ns, 2).await?;
        let report_port = LOAD_REPORT_PORT.to_string();
        let arguments =
            [&LoadGenerator::container_args("http://127.0.0.1:5432/", &report_port)[..], &["--reconnect"]]
                .concat();
        ns.apply(&[with_injection_enabled(pod("client", &arguments))]).await?;
        let load = LoadGenerator::attach(ns, "client").await?;
        let backend_counts = load.wait_for_requests(200).await?;
        ensure!(backend_counts.len() == 2, "both members should serve: {backend_counts:?}");

        scale(ns, 4).await?;
        let before = wait_for_members(ns, 4).await?;
        let backend_counts = load.wait_for_requests(400).await?;
        ensure!(backend_counts.len() == 4, "all four members should serve: {backend_counts:?}");

        ns.kubectl(&["rollout", "restart", "statefulset/db"], "").await?.require_success()?;
        let after = wait_for_members(ns, 4).await?;
        ensure!(
            after.iter().all(|pod| before.iter().all(|old| old.uid() != pod.uid())),
            "not all members were replaced"
        );
        let backend_counts = load.wait_for_requests(400).await?;
        ensure!(backend_counts.len() == 4, "all new members should serve: {backend_counts:?}");

        scale(ns, 1).await?;
        for removed in ["db-1", "db-2", "db-3"] {
            ns.wait_for_pod_deleted(removed).await?;
        }
        let backend_counts = load.wait_for_requests(200).await?;
        ensure!(backend_counts.len() == 1, "only the last member should serve: {backend_counts:?}");
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn captured_port_is_open_only_while_service_has_pods() -> Result<()> {
    with_namespace("wait-for-port", async |ns| {
        ns.apply(&backends("db", 0, &[])).await?;
        let mut tcp_policy = policy("db", &[]);
        tcp_policy["spec"]["tcp"] = json!([{"name": "db", "service": {"name": "db"}}]);
        ns.apply_policy(&tcp_policy).await?;
        let mut client = with_injection_enabled(pod("client", &[]));
        client["spec"]["containers"] = json!([shell_container("app", "while :; do sleep 1; done")]);
        ns.apply(&[client]).await?;
        ns.wait_for_pod_ready("client").await?;
        let is_open = async || {
            let script = "grep -qw db /etc/hosts && { nc -w 2 db 80 -e true && echo open || echo closed; }";
            let output = ns.kubectl(&["exec", "client", "-c", "app", "--", "sh", "-c", script], "").await?;
            ensure!(!output.stdout.is_empty(), "db is not captured");
            Ok(output.stdout.trim() == "open")
        };
        ensure!(!is_open().await?, "the port is open without a database");
        for (replicas, expected) in [("--replicas=1", true), ("--replicas=0", false)] {
            ns.kubectl(&["scale", "deployment/db", replicas], "").await?.require_success()?;
            eventually(Duration::from_secs(90), replicas, async || {
                Ok((is_open().await? == expected).then_some(()))
            })
            .await?;
        }
        Ok(())
    })
    .await
}
