//! A Strict mesh with a pod on each node.

use anyhow::Result;
use e2e::{
    PacketCapture,
    mesh::{
        mesh_policy, pod_urls, protocol_urls, protocols_deployment, protocols_service, wait_until_served,
    },
};
use kube::ResourceExt;
use serde_json::json;
use testkit::manifests::with_injection_enabled;

use crate::support::{spread_over_nodes, with_nodes};

#[tokio::test]
async fn encrypts_calls_between_nodes() -> Result<()> {
    with_nodes("mesh", async |ns| {
        // node1 routes between the other nodes, so the capture sees all their traffic.
        let mut capture = PacketCapture::start(&ns.cluster).await?;
        ns.apply_policy(&mesh_policy("Redirect", json!({"mode": "Strict"}))).await?;
        let mut web = with_injection_enabled(protocols_deployment("web", 3));
        spread_over_nodes(&mut web);
        ns.apply(&[protocols_service("web", "web"), web]).await?;
        let pods = ns.wait_for_rollout("web").await?;
        let mut urls = protocol_urls("web", 80).to_vec();
        for pod in &pods {
            urls.extend(pod_urls(pod)?);
        }
        for pod in &pods {
            wait_until_served(ns, &pod.name_any(), &urls, "order").await?;
        }
        capture.ensure_encrypted(&pods).map(drop)
    })
    .await
}
