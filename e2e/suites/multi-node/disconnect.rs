//! A node whose packets vanish, so that its connections stay open and nothing reports an error.

use anyhow::{Context, Result, ensure};
use e2e::{LoadGenerator, Operator};
use k8s_openapi::api::coordination::v1::Lease;
use kube::{Api, ResourceExt, api::ListParams};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{backends, listener, policy, service_backend},
};

use crate::support::{
    CONVERGENCE_TIMEOUT, deploy_web, node_name, start_client, wait_for_node, while_disconnected, with_nodes,
};

fn web_listener(name: &str, port: u16) -> Value {
    listener(name, port, &[service_backend("web")])
}

/// Waits until a pod on `node` has served another request of each load generator.
async fn wait_until_served_by(loads: &[LoadGenerator<'_>], node: &str) -> Result<()> {
    for load in loads {
        load.wait_until_routed_to(&format!("web-{node}"), &load.report().await?, CONVERGENCE_TIMEOUT).await?;
    }
    Ok(())
}

#[tokio::test]
async fn idempotent_requests_survive_lost_node() -> Result<()> {
    with_nodes("lost", async |ns| {
        // Most backends are lost, so a retry is likely to pick another lost one.
        deploy_web(ns, json!({}), &[("node2", 3), ("node3", 1)]).await?;
        let mut http2 = web_listener("http2", 9001);
        http2["sites"][0]["protocol"] = json!("Http2");
        let mut put = web_listener("put", 9002);
        put["retries"] = json!({"methods": ["PUT"]});
        let mut zone = web_listener("zone", 9003);
        zone["trafficDistribution"] = json!("PreferSameZone");
        ns.apply_policy(&policy("web", &[web_listener("http1", 9000), http2, put, zone])).await?;
        let loads = [
            start_client(ns, "http1", "node1", 9000, &[]).await?,
            start_client(ns, "http2", "node1", 9001, &[]).await?,
            start_client(ns, "put", "node1", 9002, &["--method", "PUT"]).await?,
            // This client loses all backends in its zone.
            start_client(ns, "zone", "node1", 9003, &[]).await?,
            // This client loses the API server and the other nodes, and keeps its local backends.
            start_client(ns, "isolated", "node2", 9000, &[]).await?,
        ];
        wait_until_served_by(&loads, "node2").await?;
        while_disconnected(ns, "node2", async || {
            wait_for_node(ns, "node2", false).await?;
            for load in &loads[..4] {
                let backends = load.wait_for_requests(100).await?;
                ensure!(
                    backends.keys().all(|pod| pod.starts_with("web-node3")),
                    "{}: {backends:?}",
                    load.pod
                );
            }
            Ok(())
        })
        .await?;
        wait_until_served_by(&loads, "node2").await?;
        wait_until_served_by(&loads[4..], "node3").await?;
        for load in &loads {
            load.ensure_no_failures().await.with_context(|| format!("client {}", load.pod))?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn operator_survives_losing_leader_node() -> Result<()> {
    with_nodes("leader", async |ns| {
        // A drain may have left both replicas on one node.
        let operator = Operator::new(&ns.cluster);
        operator.restart().await?;
        let leases = Api::<Lease>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
        let leader = eventually(CONVERGENCE_TIMEOUT, "a replica is the leader", async || {
            let leases = leases.list(&ListParams::default()).await?;
            let holder = leases.into_iter().find_map(|lease| lease.spec?.holder_identity).unwrap_or_default();
            Ok(operator.pods().await?.into_iter().find(|pod| holder.starts_with(&pod.name_any())))
        })
        .await?;

        deploy_web(ns, json!({}), &[("node1", 1)]).await?;
        let mut next = backends("next", 1, &[]);
        next[0]["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "node1"});
        ns.apply(&next).await?;
        ns.wait_for_rollout("next").await?;
        ns.apply_policy(&policy("web", &[web_listener("web", 9000)])).await?;
        let load = start_client(ns, "client", "node1", 9000, &[]).await?;

        while_disconnected(ns, node_name(&leader), async || {
            ns.apply(&[policy("web", &[listener("web", 9000, &[service_backend("next")])])]).await?;
            load.wait_until_routed_only_to("next", CONVERGENCE_TIMEOUT).await?;
            // The API server may call the lost replica's webhook until Kubernetes removes its endpoint.
            let late = eventually(CONVERGENCE_TIMEOUT, "a new pod is injected", async || {
                start_client(ns, "late", "node1", 9000, &[]).await.map(Some)
            });
            late.await?.ensure_no_failures().await.map(drop)
        })
        .await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}
