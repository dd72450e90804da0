//! `kubectl drain` of a node that runs a backend and a replica of the operator.

use anyhow::{Result, ensure};
use e2e::Operator;
use kube::ResourceExt;
use serde_json::json;
use testkit::manifests::{backends, listener, policy, service_backend};

use crate::support::{
    BACKEND_ARGS, CONVERGENCE_TIMEOUT, node_name, spread_over_nodes, start_client, with_nodes,
};

#[tokio::test]
async fn no_failures_during_drain() -> Result<()> {
    with_nodes("drain", async |ns| {
        let mut web = backends("web", 3, BACKEND_ARGS);
        spread_over_nodes(&mut web[0]);
        ns.apply(&web).await?;
        let mut policy = policy("web", &[listener("http", 9000, &[service_backend("web")])]);
        policy["spec"]["tcp"] = json!([{"name": "tcp", "port": 9001, "backends": [service_backend("web")]}]);
        ns.apply_policy(&policy).await?;
        let before = ns.wait_for_rollout("web").await?;
        ensure!(before.iter().any(|pod| node_name(pod) == "node2"), "no backend runs on node2");
        let loads = [
            start_client(ns, "http", "node1", 9000, &[]).await?,
            start_client(ns, "tcp", "node3", 9001, &["--reconnect"]).await?,
        ];

        // --force also evicts the clients of earlier scenarios, which have no controller.
        let drain = ["drain", "node2", "--force", "--delete-emptydir-data", "--timeout=5m"];
        let drained = ns.cluster.kubectl(&drain, "").await?;
        ns.cluster.kubectl(&["uncordon", "node2"], "").await?.require_success()?;
        drained.require_success()?;

        let after = ns.wait_for_rollout("web").await?;
        for load in &loads {
            let since = load.report().await?;
            for pod in &after {
                load.wait_until_routed_to(&pod.name_any(), &since, CONVERGENCE_TIMEOUT).await?;
            }
            load.ensure_no_failures().await?;
        }
        Operator::new(&ns.cluster).wait_for_rollout().await
    })
    .await
}
