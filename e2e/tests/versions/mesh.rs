//! Upgrades a mesh whose sidecars use only the tunnel port, under load.

use anyhow::{Result, ensure};
use crds::{mesh::MeshCapture, settings::MeshMode};
use e2e::{
    Namespace, Operator, PacketCapture,
    mesh::{
        fetch_report, mesh_policy, protocols_deployment, protocols_service, start_load, wait_until_served_by,
    },
    with_exclusive_cluster,
};
use kube::ResourceExt;
use serde_json::json;
use testkit::{manifests::LOAD_REPORT_PORT, tool_path_from_script};

#[tokio::test]
async fn strict_upgrade_fails_no_request() -> Result<()> {
    with_exclusive_cluster("mesh-upgrade", async |ns| {
        upgrade(ns, MeshMode::Strict, MeshCapture::Filtered).await
    })
    .await
}

#[tokio::test]
async fn permissive_upgrade_fails_no_request() -> Result<()> {
    with_exclusive_cluster("mesh-upgrade", async |ns| {
        upgrade(ns, MeshMode::Permissive, MeshCapture::Redirect).await
    })
    .await
}

async fn upgrade(ns: &Namespace, mode: MeshMode, old_capture: MeshCapture) -> Result<()> {
    let chart = tokio::task::spawn_blocking(|| tool_path_from_script("e2e/previous/mesh", &[])).await??;
    ns.cluster.run_cluster_script(&["load-images"]).await?;
    let operator = Operator::new(&ns.cluster);
    operator.uninstall().await?;
    let old_images = ["image.tag=previous-mesh", "sidecarImage.tag=previous-mesh"];
    operator.install_other_chart(&chart.to_string_lossy(), &old_images).await?;
    ns.apply(&[protocols_service("web", "web")]).await?;
    ns.apply_policy(&mesh_policy("Redirect", json!({"mode": mode, "open": [{"ports": [LOAD_REPORT_PORT]}]})))
        .await?;
    ns.enable_injection().await?;
    ns.apply(&[protocols_deployment("web", 1)]).await?;
    let old_server = ns.wait_for_rollout("web").await?.remove(0).name_any();
    let old_client = start_load(ns, "old-client").await?;

    let mut capture = PacketCapture::start(&ns.cluster).await?;
    operator.install(&[]).await?;
    let new_client = start_load(ns, "new-client").await?;
    ns.kubectl(&["scale", "deployment/web", "--replicas=2"], "").await?.require_success()?;
    for server in ns.wait_for_rollout("web").await?.chunks(1) {
        wait_until_served_by(&old_client, server).await?;
        wait_until_served_by(&new_client, server).await?;
    }
    let pods = ns.pods("").await?;
    for name in pods.iter().map(ResourceExt::name_any) {
        let is_old = name == old_server || name == old_client.pod;
        let report = fetch_report(ns, &name).await?;
        ensure!(
            report.capture == if is_old { old_capture } else { MeshCapture::Transparent },
            "{name}: {report:?}"
        );
    }

    ns.kubectl(&["delete", "pod", &old_server, "--wait=false"], "").await?.require_success()?;
    ns.wait_for_pod_deleted(&old_server).await?;
    old_client.ensure_no_failures().await?;
    new_client.ensure_no_failures().await?;
    capture.ensure_encrypted(&pods).map(drop)
}
