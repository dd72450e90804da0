//! Simulates a crash by killing a container while its pod keeps running.

use anyhow::{Context, Result};
use crds::names;
use e2e::Namespace;
use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use testkit::manifests::shell_container;

/// Starts a `hostPID` pod that runs the shell command `command`, then kills the sidecar processes of `pod`
/// once.
pub(crate) async fn kill_sidecar_after(ns: &Namespace, command: &str, pod: &Pod) -> Result<()> {
    let node =
        pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()).context("the pod is not scheduled")?;
    let id = sidecar_container_id(pod)?;
    let script = format!(
        "{command}; for p in /proc/[0-9]*; do if grep -qs {id} $p/cgroup; then kill -9 ${{p#/proc/}} && echo killed; fi; done; \
         while :; do sleep 1; done"
    );
    let mut container = shell_container("app", &script);
    container["securityContext"] = json!({"runAsUser": 0});
    let killer = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "killer"},
        "spec": {"hostPID": true, "nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]},
    });
    ns.apply(&[killer]).await?;
    ns.wait_for_pod_ready("killer").await.map(drop)
}

fn sidecar_container_id(pod: &Pod) -> Result<String> {
    let statuses =
        pod.status.as_ref().and_then(|status| status.init_container_statuses.as_deref()).unwrap_or_default();
    let id = statuses
        .iter()
        .find(|status| status.name == names::SIDECAR_CONTAINER)
        .and_then(|status| status.container_id.clone());
    let id = id.context("the sidecar has no container ID")?;
    id.rsplit('/').next().map(str::to_owned).context("malformed container ID")
}
