//! The operator with certificates of cert-manager, whose controllers run next to the API server: issued, renewed, and issued again after their
//! Secret is lost.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::{cell::Cell, fs::File, path::Path, process::Child, time::Duration};

use anyhow::{Context, Result};
use e2e::{
    Cluster, Namespace, Operator, dying_with_parent, eventually,
    manifests::{listener, opted_in, pod, policy},
    path_from, with_whole_cluster,
};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, PostParams},
};
use serde_json::json;

const SECRET: &str = "sidecar-operator-webhook-tls";
const CERTIFICATE: &str = "sidecar-operator-webhook";
const METRIC: &str = "sidecar_operator_serving_certificate_expiry_timestamp_seconds ";
/// Kubelets take up to a minute and a half to bring a changed Secret.
const ARRIVAL: Duration = Duration::from_secs(150);

/// Ends when it is dropped.
struct CertManager(Child);

impl CertManager {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let folder = tokio::task::spawn_blocking(|| path_from("cert-manager/build", &[])).await??;
        let crds = format!(
            "kubectl apply --server-side -f '{0}/crds' && kubectl wait --for=condition=Established --timeout=60s -f '{0}/crds'",
            folder.display()
        );
        cluster.shell(&crds).await?.accepted()?;
        let kubeconfig = cluster.control(&["kubeconfig"]).await?;
        let log = File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join("cert-manager.log"))?;
        let mut command = dying_with_parent(&folder.join("cert-manager"));
        Ok(Self(command.env("KUBECONFIG", kubeconfig).stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

impl Drop for CertManager {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// When the certificates expire that the replicas serve.
async fn served(cluster: &Cluster) -> Result<Vec<String>> {
    let mut expiries = Vec::new();
    for pod in Operator::of(cluster).pods().await? {
        let path =
            format!("/api/v1/namespaces/{}/pods/{}:8080/proxy/metrics", Operator::NAMESPACE, pod.name_any());
        let page = cluster.kubectl(&["get", "--raw", &path], "").await?.accepted()?.stdout;
        let line = page.lines().find_map(|line| line.strip_prefix(METRIC)).context("it has a certificate")?;
        expiries.push(line.to_owned());
    }
    Ok(expiries)
}

/// Has something done to the certificate, and waits until all replicas serve another one. No pod is refused meanwhile.
async fn replaced(ns: &Namespace, what: &str, change: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
    let before = served(&ns.cluster).await?;
    let over = Cell::new(false);
    let admitted = async {
        let pod: Pod = serde_json::from_value(opted_in(pod("probe", &["sleep"])))?;
        let ask = PostParams { dry_run: true, ..PostParams::default() };
        while !over.get() {
            ns.api::<Pod>().create(&ask, &pod).await.with_context(|| format!("a pod was refused: {what}"))?;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    };
    let changed = async {
        change().await?;
        eventually(ARRIVAL, what, async || {
            let now = served(&ns.cluster).await?;
            Ok(now.iter().all(|expiry| !before.contains(expiry)).then_some(()))
        })
        .await?;
        over.set(true);
        Ok(())
    };
    futures::future::try_join(admitted, changed).await.map(drop)
}

#[tokio::test]
async fn cert_manager_keeps_the_webhooks_certificate() -> Result<()> {
    with_whole_cluster("cert-manager", async |ns| {
        let _cert_manager = CertManager::start(&ns.cluster).await?;
        let operator = Operator::of(&ns.cluster);
        let outcome = async {
            operator.install(&["certificates.certManager.enabled=true"]).await?;
            ns.apply_policy(&policy("web", &[listener("web", 9000, &[json!({"addresses": ["10.9.0.1:80"]})])])).await?;
            replaced(ns, "renewed", async || {
                let due = json!({"status": {"conditions": [{
                    "type": "Issuing", "status": "True", "reason": "ManuallyTriggered", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z",
                }]}});
                let patch = due.to_string();
                let arguments = ["-n", Operator::NAMESPACE, "patch", "certificate", CERTIFICATE, "--subresource=status", "--type=merge", "-p", &patch];
                ns.cluster.kubectl(&arguments, "").await?.accepted().map(drop)
            })
            .await?;
            let secrets = Api::<Secret>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
            replaced(ns, "issued again after its Secret was lost", async || {
                secrets.delete(SECRET, &DeleteParams::default()).await?;
                Ok(())
            })
            .await?;
            Ok(())
        };
        let outcome = outcome.await;
        // And back, without an end in between.
        operator.install(&[]).await?;
        // cert-manager leaves what it made.
        let secrets = ["-n", Operator::NAMESPACE, "delete", "secret", SECRET, "sidecar-operator-ca", "--ignore-not-found"];
        ns.cluster.kubectl(&secrets, "").await?.accepted()?;
        outcome
    })
    .await
}
