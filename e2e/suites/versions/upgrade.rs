//! Upgrades the operator and its sidecars under load, and rolls them back. Old and new sidecars call each
//! other with HTTP/1.1, gRPC and TCP.

use anyhow::{Context, Result, ensure};
use crds::{mesh::MeshCapture, names::annotations, policy::conditions, settings::MeshMode};
use e2e::{
    LoadGenerator, Namespace, Operator, PacketCapture,
    mesh::{
        POLICY_NAME, PROPAGATION_TIMEOUT, fetch_report, mesh_policy, pod_urls, protocols_deployment,
        protocols_service, send, start_load, wait_until_served_by,
    },
    with_exclusive_cluster,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;
use testkit::{eventually, manifests::LOAD_REPORT_PORT};

use crate::{PREVIOUS_VERSION, load_previous_versions, storage::Storage};
const NEW_VERSION: &str = env!("CARGO_PKG_VERSION");

#[tokio::test]
async fn strict_upgrade_and_rollback_fail_no_request() -> Result<()> {
    run(MeshMode::Strict).await
}

#[tokio::test]
async fn permissive_upgrade_and_rollback_fail_no_request() -> Result<()> {
    run(MeshMode::Permissive).await
}

/// The previous operator gives an undeclared pinned image a capture that today's operator does not know.
#[tokio::test]
async fn pods_with_undeclared_image_keep_their_traffic_and_are_outdated() -> Result<()> {
    with_exclusive_cluster("pinned", async |ns| {
        let operator = install_previous(ns, NEW_VERSION).await?;
        let image = format!("localhost/sidecar:{PREVIOUS_VERSION}");
        let mut mesh = Mesh::start(ns, MeshMode::Strict, Some(&image)).await?;
        ensure!(
            mesh.server.annotations()[annotations::MESH].contains("Filtered"),
            "{:?}",
            mesh.server.metadata
        );

        operator.install(&[]).await?;
        eventually(PROPAGATION_TIMEOUT, "`check` names the outdated pods", async || {
            let report = ns.cluster.plugin(&["check", "-n", &ns.name]).await?.stdout;
            ensure!(
                report.lines().any(|line| line.contains("outdated")) && report.contains("old-client"),
                "{report}"
            );
            Ok(Some(()))
        })
        .await?;
        mesh.replace_server("new-client").await
    })
    .await
}

/// The previous defaults were the hosts file and a dry run of the rules, which deny every call here.
#[tokio::test]
async fn changelog_steps_keep_mesh_that_relies_on_previous_defaults() -> Result<()> {
    with_exclusive_cluster("defaults", async |ns| {
        let operator = install_previous(ns, PREVIOUS_VERSION).await?;
        ns.with_extra_namespace(&[(crds::names::labels::POD_SECURITY, "restricted")], async |ns| {
            let mut policy = testkit::manifests::policy(POLICY_NAME, &[]);
            policy["spec"]["mesh"] = json!({"default": "Deny"});
            ns.apply(&[protocols_service("web", "web")]).await?;
            ns.apply_policy(&policy).await?;
            ns.enable_injection().await?;
            ns.apply(&[protocols_deployment("web", 1)]).await?;
            ns.wait_for_rollout("web").await?;
            let old_client = start_load(ns, "old-client").await?;
            let check =
                async || ns.cluster.plugin(&["check", "-n", &ns.name]).await.map(|output| output.stdout);
            let report = check().await?;
            ensure!(report.contains("forbids NET_ADMIN"), "the new plugin predicts no rejection: {report}");

            policy["spec"]["capture"] = json!("HostsFile");
            policy["spec"]["mesh"]["mode"] = json!("Permissive");
            ns.apply_policy(&policy).await?;
            let report = check().await?;
            ensure!(!report.contains("forbids NET_ADMIN"), "{report}");
            operator.install(&[]).await?;
            let new_client = start_load(ns, "new-client").await?;
            ns.kubectl(&["rollout", "restart", "deployment/web"], "").await?.require_success()?;
            let servers = ns.wait_for_rollout("web").await?;
            for client in [old_client, new_client] {
                wait_until_served_by(&client, &servers).await?;
                client.ensure_no_failures().await?;
            }
            let events = ns
                .kubectl(&["get", "events", "--field-selector=reason=FailedCreate", "-o", "name"], "")
                .await?;
            ensure!(events.require_success()?.stdout.is_empty(), "a pod was rejected");
            Ok(())
        })
        .await
    })
    .await
}

async fn install_previous<'a>(ns: &'a Namespace, sidecar_version: &str) -> Result<Operator<'a>> {
    let chart = load_previous_versions(ns).await?.join("chart");
    let operator = Operator::new(&ns.cluster);
    operator.uninstall().await?;
    let images = format!("image.tag={PREVIOUS_VERSION},sidecarImage.tag={sidecar_version}");
    operator.install_other_chart(&chart.to_string_lossy(), &[&images]).await?;
    Ok(operator)
}

async fn run(mode: MeshMode) -> Result<()> {
    with_exclusive_cluster("upgrade", async |ns| {
        ns.with_extra_namespace(&[], async |minio| Box::pin(upgrade_and_roll_back(ns, minio, mode)).await)
            .await
    })
    .await
}

async fn upgrade_and_roll_back(ns: &Namespace, minio: &Namespace, mode: MeshMode) -> Result<()> {
    let operator = install_previous(ns, PREVIOUS_VERSION).await?;
    let mut storage = Storage::start(ns, minio, mode, PREVIOUS_VERSION).await?;
    let mut mesh = Mesh::start(ns, mode, None).await?;

    operator.install(&[]).await?;
    mesh.replace_server("new-client").await.context("after the upgrade")?;
    storage.replace_readers(NEW_VERSION).await.context("after the upgrade")?;

    operator.roll_back().await?;
    mesh.replace_server("rolled-back-client").await.context("after the rollback")?;
    storage.replace_readers(PREVIOUS_VERSION).await.context("after the rollback")?;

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
    async fn start(ns: &'a Namespace, mode: MeshMode, image: Option<&str>) -> Result<Self> {
        let mut policy =
            mesh_policy("Redirect", json!({"mode": mode, "open": [{"ports": [LOAD_REPORT_PORT]}]}));
        policy["spec"]["podSelector"] =
            json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["reader"]}]});
        if let Some(image) = image {
            policy["spec"]["injection"]["image"] = image.into();
        }
        ns.apply(&[protocols_service("web", "web")]).await?;
        ns.apply_policy(&policy).await?;
        ns.enable_injection().await?;
        ns.apply(&[protocols_deployment("web", 1)]).await?;
        let server = ns.wait_for_rollout("web").await?.remove(0);
        let clients = vec![start_load(ns, "old-client").await?];
        let packets = PacketCapture::start(&ns.cluster).await?;
        Ok(Self { ns, server, clients, packets })
    }

    /// Adds a client and a server of the installed version. Removes the previous server once both servers
    /// have answered every client.
    async fn replace_server(&mut self, client: &str) -> Result<()> {
        let ns = self.ns;
        let previous = self.server.name_any();
        self.clients.push(start_load(ns, client).await?);
        ns.kubectl(&["scale", "deployment/web", "--replicas=2"], "").await?.require_success()?;
        for server in ns.wait_for_rollout("web").await?.chunks(1) {
            for client in &self.clients {
                wait_until_served_by(client, server).await?;
                let responses = send(ns, &client.pod, &pod_urls(&server[0])?, "order").await?;
                ensure!(responses.values().all(Result::is_ok), "{}: {responses:#?}", client.pod);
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
            ensure!(report.capture == MeshCapture::Transparent, "{pod}: {report:?}");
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
