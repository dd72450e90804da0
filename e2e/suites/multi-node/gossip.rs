//! A key-value store whose members run on different nodes.

use anyhow::{Result, ensure};
use e2e::heartbeats::{ensure_converged, fetch_heartbeats, heartbeat_deployment, kv_policy};
use kube::ResourceExt;
use testkit::eventually;

use crate::support::{
    CONVERGENCE_TIMEOUT, node_name, spread_over_nodes, wait_for_node, while_disconnected, with_nodes,
};

#[tokio::test]
async fn converges_after_node_returns() -> Result<()> {
    with_nodes("gossip", async |ns| {
        ns.apply_policy(&kv_policy("group")).await?;
        let mut group = heartbeat_deployment("group", 6);
        spread_over_nodes(&mut group);
        ns.apply(&[group]).await?;
        let pods = ns.wait_for_rollout("group").await?;
        ensure_converged(ns, &pods).await?;
        let (lost, connected): (Vec<_>, Vec<_>) =
            pods.iter().cloned().partition(|pod| node_name(pod) == "node3");
        ensure!(lost.len() == 2, "expected two members on node3, found {}", lost.len());

        let reader = connected[0].name_any();
        let writer = lost[0].name_any();
        let last_seen = async || anyhow::Ok(fetch_heartbeats(ns, &reader).await?.seen.remove(&writer));
        let mut seen_while_lost = None;
        while_disconnected(ns, "node3", async || {
            ensure_converged(ns, &connected).await?;
            wait_for_node(ns, "node3", false).await?;
            seen_while_lost = last_seen().await?;
            ensure!(seen_while_lost.is_some(), "the key of {writer} disappeared with its node");
            ensure_converged(ns, &connected).await?;
            ensure!(last_seen().await? == seen_while_lost, "writes still arrive from node3");
            Ok(())
        })
        .await?;
        eventually(CONVERGENCE_TIMEOUT, "writes arrive from node3 again", async || {
            Ok((last_seen().await? > seen_while_lost).then_some(()))
        })
        .await?;
        ensure_converged(ns, &pods).await
    })
    .await
}
