//! Upgrades the operator and its sidecars under load, and rolls them back. The older sidecars use only the
//! mesh's tunnel port.

use anyhow::{Context, Result, ensure};
use crds::{mesh::MeshCapture, policy::conditions, settings::MeshMode};
use e2e::{
    LoadGenerator, Namespace, Operator, PacketCapture,
    mesh::{
        POLICY_NAME, fetch_report, mesh_policy, protocols_deployment, protocols_service, start_load,
        wait_until_served_by,
    },
    with_exclusive_cluster,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;
use testkit::manifests::LOAD_REPORT_PORT;

use crate::{OLD_VERSION, load_previous_versions, storage::Storage};

const NEW_VERSION: &str = env!("CARGO_PKG_VERSION");

#[tokio::test]
async fn strict_upgrade_and_rollback_fail_no_request() -> Result<()> {
    run(MeshMode::Strict, MeshCapture::Filtered).await
}

#[tokio::test]
async fn permissive_upgrade_and_rollback_fail_no_request() -> Result<()> {
    run(MeshMode::Permissive, MeshCapture::Redirect).await
}

async fn run(mode: MeshMode, old_capture: MeshCapture) -> Result<()> {
    with_exclusive_cluster("upgrade", async |ns| {
        ns.with_extra_namespace(&[], async |minio| {
            Box::pin(upgrade_and_roll_back(ns, minio, mode, old_capture)).await
        })
        .await
    })
    .await
}

async fn upgrade_and_roll_back(
    ns: &Namespace,
    minio: &Namespace,
    mode: MeshMode,
    old_capture: MeshCapture,
) -> Result<()> {
    let chart = load_previous_versions(ns).await?.join(OLD_VERSION).join("chart");
    let operator = Operator::new(&ns.cluster);
    operator.uninstall().await?;
    let old_images = format!("image.tag={OLD_VERSION},sidecarImage.tag={OLD_VERSION}");
    operator.install_other_chart(&chart.to_string_lossy(), &[&old_images]).await?;
    let mut storage = Storage::start(ns, minio, mode, OLD_VERSION).await?;
    let mut mesh = Mesh::start(ns, mode).await?;

    operator.install(&[]).await?;
    mesh.replace_server("new-client", MeshCapture::Transparent).await.context("after the upgrade")?;
    storage.replace_readers(NEW_VERSION).await.context("after the upgrade")?;

    operator.roll_back().await?;
    mesh.replace_server("rolled-back-client", old_capture).await.context("after the rollback")?;
    storage.replace_readers(OLD_VERSION).await.context("after the rollback")?;

    storage.ensure_no_failures().await?;
    mesh.ensure_no_failures().await
}

/// A server, and a client from each version that has been installed so far.
struct Mesh<'a> {
    ns: &'a Namespace,
    server: Pod,
    clients: Vec<LoadGenerator<'a>>,
    packets: PacketCapture,
}

impl<'a> Mesh<'a> {
    async fn start(ns: &'a Namespace, mode: MeshMode) -> Result<Self> {
        let mut policy =
            mesh_policy("Redirect", json!({"mode": mode, "open": [{"ports": [LOAD_REPORT_PORT]}]}));
        policy["spec"]["podSelector"] =
            json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["reader"]}]});
        ns.apply(&[protocols_service("web", "web")]).await?;
        ns.apply_policy(&policy).await?;
        ns.enable_injection().await?;
        ns.apply(&[protocols_deployment("web", 1)]).await?;
        let server = ns.wait_for_rollout("web").await?.remove(0);
        let clients = vec![start_load(ns, "old-client").await?];
        Ok(Self { ns, server, clients, packets: PacketCapture::start(&ns.cluster).await? })
    }

    /// Adds a client and a server of the installed version. Removes the previous server once both servers
    /// have answered every client.
    async fn replace_server(&mut self, client: &str, capture: MeshCapture) -> Result<()> {
        let ns = self.ns;
        let previous = self.server.name_any();
        self.clients.push(start_load(ns, client).await?);
        ns.kubectl(&["scale", "deployment/web", "--replicas=2"], "").await?.require_success()?;
        for server in ns.wait_for_rollout("web").await?.chunks(1) {
            for client in &self.clients {
                wait_until_served_by(client, server).await?;
            }
        }
        let pods = ns.pods("app!=reader").await?;

        let remove_first = "controller.kubernetes.io/pod-deletion-cost=-1";
        ns.kubectl(&["annotate", "pod", &previous, remove_first], "").await?.require_success()?;
        ns.kubectl(&["scale", "deployment/web", "--replicas=1"], "").await?.require_success()?;
        ns.wait_for_pod_deleted(&previous).await?;
        self.server = ns.wait_for_rollout("web").await?.remove(0);
        for pod in [client, &self.server.name_any()] {
            let report = fetch_report(ns, pod).await?;
            ensure!(report.capture == capture, "{pod}: {report:?}");
        }
        ns.wait_for_condition(POLICY_NAME, conditions::READY, "True").await?;
        self.ensure_no_failures().await?;
        self.packets.ensure_encrypted(&pods).map(drop)
    }

    async fn ensure_no_failures(&self) -> Result<()> {
        for client in &self.clients {
            client.ensure_no_failures().await.with_context(|| client.pod.clone())?;
        }
        Ok(())
    }
}
