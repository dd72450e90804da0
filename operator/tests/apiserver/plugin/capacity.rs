//! `check` names a sidecar whose requests fit no node. The tests play the scheduler's part.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{Workstation, pod};

#[tokio::test]
async fn cache_that_fits_no_node_is_predicted() -> Result<()> {
    let workstation = Workstation::new().await?;
    let status = json!({"allocatable": {"ephemeral-storage": "20Gi"}});
    workstation.create(&[json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": workstation.namespace}, "status": status})])?;
    for (capacity, is_reported) in [("20Gi", true), ("18Gi", false)] {
        let listener = json!({"name": "s3", "port": 9000, "backends": [{"addresses": ["10.0.0.1:80"]}], "cache": {"local": {"capacity": capacity}}});
        let policy = json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "s3"}, "spec": {"http": [listener]}});
        let pod = pod(&json!({"name": "web", "annotations": {"sidecar.io/inject": "true"}}));
        fs::write(workstation.path("app.json"), format!("{policy}{pod}"))?;
        let output = workstation.kubectl("sidecar check -n $NS -f app.json")?;
        let warning =
            "warn  Pod web: no current node has room for its pods, because the sidecar requests 22528Mi";
        ensure!(output.succeeded && output.stdout.contains(warning) == is_reported, "{output:?}");
    }
    workstation.kubectl("delete node $NS").map(drop)
}

#[tokio::test]
async fn pending_pod_is_blamed_on_sidecar_that_requests_most() -> Result<()> {
    let workstation = Workstation::new().await?;
    let requests = |storage: &str| json!({"requests": {"ephemeral-storage": storage}});
    let unschedulable = json!({
        "type": "PodScheduled", "status": "False", "lastTransitionTime": "2020-01-01T00:00:00Z",
        "message": "0/1 nodes are available: 1 Insufficient ephemeral-storage.",
    });
    fs::write(
        workstation.path("patch.json"),
        json!({"status": {"conditions": [unschedulable]}}).to_string(),
    )?;
    for (name, own_request) in [("ours", "1Gi"), ("theirs", "50Gi")] {
        let mut pod = pod(&json!({"name": name, "annotations": {"sidecar.io/injected-policy": "s3"}}));
        pod["spec"]["containers"][0]["resources"] = requests(own_request);
        pod["spec"]["initContainers"] = json!([{"name": "sidecar", "image": "sidecar", "restartPolicy": "Always", "resources": requests("22Gi")}]);
        workstation.create(&[pod])?;
        workstation.json(&format!("patch pod {name} -n $NS --subresource status --patch-file patch.json"))?;
    }
    let output = workstation.kubectl("sidecar check -n $NS")?;
    for text in ["No node has room for pod ours, whose sidecar requests 22Gi", "`local.capacity`"] {
        ensure!(!output.succeeded && output.stdout.contains(text), "{output:?}");
    }
    ensure!(!output.stdout.contains("room for pod theirs"), "{output:?}");
    Ok(())
}
