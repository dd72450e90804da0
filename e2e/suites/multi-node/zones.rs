//! Preference for backends in the client's zone or on its node.

use anyhow::{Result, ensure};
use serde_json::json;
use testkit::manifests::{listener, policy, service_backend};

use crate::support::{CONVERGENCE_TIMEOUT, deploy_web, start_client, with_nodes};

#[tokio::test]
async fn follows_service_traffic_distribution() -> Result<()> {
    with_nodes("hints", async |ns| {
        deploy_web(ns, json!({"trafficDistribution": "PreferClose"}), &[("node2", 1), ("node3", 1)]).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        // node1 has no backend, so its client can only be matched by zone.
        let zone_a = start_client(ns, "zone-a", "node1", 9000, &[]).await?;
        let zone_b = start_client(ns, "zone-b", "node3", 9000, &[]).await?;
        zone_a.wait_until_routed_only_to("web-node2", CONVERGENCE_TIMEOUT).await?;
        zone_b.wait_until_routed_only_to("web-node3", CONVERGENCE_TIMEOUT).await?;
        for (replicas, expected) in [("--replicas=0", "web-node3"), ("--replicas=1", "web-node2")] {
            ns.kubectl(&["scale", "deployment/web-node2", replicas], "").await?.require_success()?;
            zone_a.wait_until_routed_only_to(expected, CONVERGENCE_TIMEOUT).await?;
        }
        zone_a.ensure_no_failures().await?;
        zone_b.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn policy_prefers_zone_without_hints() -> Result<()> {
    with_nodes("zones", async |ns| {
        deploy_web(ns, json!({}), &[("node2", 1), ("node3", 1)]).await?;
        let mut near = listener("near", 9000, &[service_backend("web")]);
        near["trafficDistribution"] = json!("PreferSameZone");
        ns.apply_policy(&policy("web", &[near, listener("any", 9001, &[service_backend("web")])])).await?;
        let near = start_client(ns, "near", "node1", 9000, &[]).await?.ensure_no_failures().await?;
        // If the zone takes over 5 ms, 2% of the requests try the other one. The bound allows for chance.
        let remote = near.backends.iter().filter(|(pod, _)| !pod.starts_with("web-node2"));
        let remote: u64 = remote.map(|(_, count)| count).sum();
        ensure!(remote * 10 <= near.requests, "requests left the zone: {near:?}");
        let any = start_client(ns, "any", "node1", 9001, &[]).await?.ensure_no_failures().await?;
        ensure!(any.backends.len() == 2, "both zones should serve by default: {any:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn local_traffic_policy_stays_on_node() -> Result<()> {
    with_nodes("local", async |ns| {
        deploy_web(ns, json!({"internalTrafficPolicy": "Local"}), &[("node1", 1), ("node2", 1)]).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        let report = start_client(ns, "client", "node2", 9000, &[]).await?.ensure_no_failures().await?;
        ensure!(
            report.backends.keys().all(|pod| pod.starts_with("web-node2")),
            "requests left the node: {report:?}"
        );
        Ok(())
    })
    .await
}
