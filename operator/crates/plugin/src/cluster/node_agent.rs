//! Detects the optional node agent, with which `capture: Redirect` works without `NET_ADMIN`.

use k8s_openapi::api::apps::v1::DaemonSet;
use kube::{Api, Client, api::ListParams};

/// Selects the DaemonSet that the chart installs with `nodeAgent.enabled`.
const NODE_AGENT_SELECTOR: &str = "app.kubernetes.io/name=sidecar-node-agent";

/// Returns `true` if the node agent is installed, and `false` if it is not or the user cannot list DaemonSets.
pub(crate) async fn is_installed(client: &Client) -> bool {
    find(client).await.unwrap_or(false)
}

/// Returns whether the node agent is installed, or `None` if the user cannot list DaemonSets.
pub(crate) async fn find(client: &Client) -> Option<bool> {
    let params = ListParams::default().labels(NODE_AGENT_SELECTOR);
    let listed = Api::<DaemonSet>::all(client.clone()).list_metadata(&params).await;
    listed.ok().map(|listed| !listed.items.is_empty())
}
