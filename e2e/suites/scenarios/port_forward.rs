//! The plugin works where a firewall lets the control plane reach only the kubelet.

use anyhow::{Result, ensure};
use crds::names::ADMIN_PORT;
use e2e::{
    mesh::{mesh_policy, protocol_urls, start_web_and_client, wait_for_item, wait_until_served},
    with_namespace,
};
use serde_json::json;

#[tokio::test]
async fn plugin_falls_back_to_port_forward() -> Result<()> {
    with_namespace("port-forward", async |ns| {
        let pods = start_web_and_client(ns, &mesh_policy("Redirect", json!({}))).await?;
        // The kubelet's probes come from the API server's address, so drop only the requests that start with
        // "GET /me", which are those for /mesh and /metrics.
        let rule = format!("tcp dport {ADMIN_PORT} @ih,0,56 0x474554202f6d65 drop");
        for pod in &pods {
            ns.set_packet_filter(pod, "input", &format!("iif != lo {rule}")).await?;
        }
        wait_until_served(ns, "client", &protocol_urls("web", 80), "order").await?;
        wait_for_item(ns, "edges", &json!({"from": {"name": "pod/client"}, "security": "mTLS"})).await?;

        ns.set_packet_filter(&pods[1], "input", &rule).await?;
        let command = format!("kubectl sidecar edges client -n {}", ns.name);
        let error = ns.cluster.shell_with_plugin(&command).await?.require_failure()?;
        ensure!(error.contains("port 15470") && error.contains("firewall"), "{error}");
        Ok(())
    })
    .await
}
