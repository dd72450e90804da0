//! `kubectl apply` warns about mistakes in access rules.

use anyhow::{Result, ensure};
use serde_json::json;
use testkit::{
    eventually,
    manifests::{pod, with_injection_enabled},
};

use super::test_namespace;
use crate::support::{WAIT_TIMEOUT, create_service};

#[tokio::test]
async fn apply_warns_about_access_rules() -> Result<()> {
    let ns = &test_namespace("rule-warnings").await?;
    let mut policy = json!({
        "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "mesh"},
        "spec": {"capture": "Redirect", "mesh": {}},
    });
    ns.apply_policy(&policy).await?;
    create_service(&ns.cluster.client, &ns.name, "srv", ("http", 80)).await?;
    let mut server = with_injection_enabled(pod("srv", &["sleep"]));
    server["metadata"]["labels"] = json!({"app": "srv"});
    ns.apply(&[server]).await?;

    let rule = json!({"to": ["*"], "from": ["cli"], "networks": ["10.244.0.0/16"], "ports": [80]});
    policy["spec"]["mesh"] = json!({"default": "Deny", "allow": [rule]});
    let mut cluster_policy = policy.clone();
    cluster_policy["kind"] = json!("ClusterSidecarPolicy");
    cluster_policy["spec"]["namespaceSelector"] =
        json!({"matchLabels": {"kubernetes.io/metadata.name": ns.name}});
    let expected = ["or write two rules to admit both", "80 is the port of Service srv; write 8080"];
    for policy in [policy, cluster_policy] {
        eventually(WAIT_TIMEOUT, "kubectl prints the warnings", async || {
            let output = ns.kubectl(&["apply", "--dry-run=server", "-f", "-"], &policy.to_string()).await?;
            let warnings = output.require_success()?.stderr;
            ensure!(expected.iter().all(|text| warnings.contains(text)), "{warnings}");
            Ok(Some(()))
        })
        .await?;
    }
    Ok(())
}
