//! A problem leaves Events on its workload, which `kubectl describe` and `check` show after it has ended. The test
//! plays the kubelet's part.

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::Namespace;
use serde_json::{Value, json};
use testkit::eventually;

use super::test_namespace;

/// Covers two polls of the sidecars.
const TIMEOUT: Duration = Duration::from_secs(150);

/// Creates an object, and returns a reference to it as a controller.
async fn create(ns: &Namespace, object: &Value) -> Result<Value> {
    let created =
        ns.kubectl(&["create", "-o", "json", "-f", "-"], &object.to_string()).await?.require_success()?;
    let Value::Object(created) = serde_json::from_str(&created.stdout)? else {
        anyhow::bail!("not an object")
    };
    let metadata = &created["metadata"];
    Ok(
        json!([{"apiVersion": created["apiVersion"], "kind": created["kind"], "name": metadata["name"], "uid": metadata["uid"], "controller": true}]),
    )
}

async fn set_sidecar_state(ns: &Namespace, state: Value) -> Result<()> {
    let patch =
        json!({"status": {"initContainerStatuses": [{"name": "sidecar", "state": state}]}}).to_string();
    let arguments = ["patch", "pod", "web-5d-a", "--subresource=status", "--type=merge", "-p", &patch];
    ns.kubectl(&arguments, "").await?.require_success().map(drop)
}

async fn wait_for_event(ns: &Namespace, reason: &str) -> Result<()> {
    eventually(TIMEOUT, reason, async || {
        let described = ns.kubectl(&["describe", "deployment", "web"], "").await?.stdout;
        let is_found =
            described.lines().any(|line| line.contains(reason) && line.contains("ran out of memory"));
        if !is_found {
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        Ok(is_found.then_some(()))
    })
    .await
}

#[tokio::test]
async fn ended_problem_stays_on_its_deployment() -> Result<()> {
    let ns = &test_namespace("events").await?;
    ns.apply_policy(&json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "web"}, "spec": {"kv": {}}})).await?;
    let labels = json!({"app": "web", "pod-template-hash": "5d"});
    let mut pod = json!({
        "metadata": {"labels": labels, "annotations": {"sidecar.io/inject": "true"}},
        "spec": {"containers": [{"name": "app", "image": "app"}]},
    });
    let mut owners = Value::Null;
    for (kind, name) in [("Deployment", "web"), ("ReplicaSet", "web-5d")] {
        let spec = json!({"selector": {"matchLabels": labels}, "template": pod});
        let metadata = json!({"name": name, "ownerReferences": owners});
        owners =
            create(ns, &json!({"apiVersion": "apps/v1", "kind": kind, "metadata": metadata, "spec": spec}))
                .await?;
    }
    json_patch::merge(
        &mut pod,
        &json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web-5d-a", "ownerReferences": owners}}),
    );
    create(ns, &pod).await?;

    set_sidecar_state(ns, json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}})).await?;
    wait_for_event(ns, "OutOfMemory").await?;
    let during = ns.cluster.plugin(&["check", "-n", &ns.name]).await?.stdout;
    ensure!(during.matches("ran out of memory").count() == 1 && !during.contains("min ago"), "{during}");

    set_sidecar_state(ns, json!({"running": {}})).await?;
    wait_for_event(ns, "ProblemEnded").await?;
    // The policy's condition follows the next poll of the sidecars, which may come after the Event.
    eventually(TIMEOUT, "the policy recovers", async || {
        let policy =
            ns.kubectl(&["get", "sidecarpolicy", "web", "-o", "json"], "").await?.require_success()?;
        let has_recovered = !policy.stdout.contains("OOMKilled");
        if !has_recovered {
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        Ok(has_recovered.then_some(()))
    })
    .await?;
    let checked = ns.cluster.plugin(&["check", "-n", &ns.name]).await?;
    let after = checked.stdout;
    ensure!(checked.exit_code == Some(0), "{after}");
    let note = |minutes| {
        format!("note  [{}] {minutes} min ago: The sidecar of web ran out of memory. Ended after", ns.name)
    };
    ensure!((0..=2).any(|minutes| after.contains(&note(minutes))) && after.contains("Fix: Raise"), "{after}");
    ensure!(after.contains("Affected: Deployment web."), "{after}");
    Ok(())
}
