//! Tests the operator with cert-manager, whose controllers run next to the API server. Covers issuance,
//! renewal, and reissuance after the Secret is deleted.

#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::{cell::Cell, fs::File, path::Path, process::Child, time::Duration};

use anyhow::{Context, Result};
use e2e::{Cluster, Namespace, Operator, with_exclusive_cluster};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, PostParams},
};
use serde_json::json;
use testkit::{
    eventually, kill_on_parent_exit,
    manifests::{listener, pod, policy, with_injection_enabled},
    tool_path_from_script,
};

const SECRET_NAME: &str = "sidecar-operator-webhook-tls";
const CERTIFICATE_NAME: &str = "sidecar-operator-webhook";
const EXPIRY_METRIC: &str = "sidecar_operator_serving_certificate_expiry_timestamp_seconds ";
/// The kubelet can take up to 90 seconds to update a mounted Secret.
const SECRET_SYNC_TIMEOUT: Duration = Duration::from_secs(150);

/// A cert-manager process that is killed on drop.
struct CertManager(Child);

impl CertManager {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let program = tokio::task::spawn_blocking(|| {
            tool_path_from_script("e2e/suites/cert-manager/controllers/build", &[])
        })
        .await??;
        let crds = "crds=e2e/suites/cert-manager/controllers/crds.yaml
                    kubectl apply --server-side -f $crds &&
                    kubectl wait --for=condition=Established --timeout=60s -f $crds";
        cluster.shell(crds).await?.require_success()?;
        let kubeconfig = cluster.run_cluster_script(&["kubeconfig"]).await?;
        let log = File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join("cert-manager.log"))?;
        let mut command = kill_on_parent_exit(&program);
        Ok(Self(command.env("KUBECONFIG", kubeconfig).stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

impl Drop for CertManager {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the expiry time of the certificate that each replica serves.
async fn serving_cert_expiries(cluster: &Cluster) -> Result<Vec<String>> {
    let mut expiries = Vec::new();
    for pod in Operator::new(cluster).pods().await? {
        let path =
            format!("/api/v1/namespaces/{}/pods/{}:8080/proxy/metrics", Operator::NAMESPACE, pod.name_any());
        let page = cluster.kubectl(&["get", "--raw", &path], "").await?.require_success()?.stdout;
        let line = page
            .lines()
            .find_map(|line| line.strip_prefix(EXPIRY_METRIC))
            .context("the certificate expiry metric is missing")?;
        expiries.push(line.to_owned());
    }
    Ok(expiries)
}

/// Runs `change` and waits until all replicas serve a new certificate. Fails if any pod is rejected in the
/// meantime.
async fn ensure_cert_rotated(
    ns: &Namespace,
    description: &str,
    change: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    let before = serving_cert_expiries(&ns.cluster).await?;
    let done = Cell::new(false);
    let admitted = async {
        let pod: Pod = serde_json::from_value(with_injection_enabled(pod("probe", &["sleep"])))?;
        let dry_run_params = PostParams { dry_run: true, ..PostParams::default() };
        while !done.get() {
            ns.api::<Pod>()
                .create(&dry_run_params, &pod)
                .await
                .with_context(|| format!("a pod was rejected while waiting for: {description}"))?;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    };
    let changed = async {
        change().await?;
        eventually(SECRET_SYNC_TIMEOUT, description, async || {
            let now = serving_cert_expiries(&ns.cluster).await?;
            Ok(now.iter().all(|expiry| !before.contains(expiry)).then_some(()))
        })
        .await?;
        done.set(true);
        Ok(())
    };
    futures::future::try_join(admitted, changed).await.map(drop)
}

#[tokio::test]
async fn cert_manager_rotates_webhook_certificate() -> Result<()> {
    with_exclusive_cluster("cert-manager", async |ns| {
        let _cert_manager = CertManager::start(&ns.cluster).await?;
        let operator = Operator::new(&ns.cluster);
        let result = async {
            operator.install(&["certificates.certManager.enabled=true"]).await?;
            ns.apply_policy(&policy("web", &[listener("web", 9000, &[json!({"addresses": ["10.9.0.1:80"]})])])).await?;
            ensure_cert_rotated(ns, "the certificate is renewed", async || {
                let issuing_status = json!({"status": {"conditions": [{
                    "type": "Issuing", "status": "True", "reason": "ManuallyTriggered", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z",
                }]}});
                let patch = issuing_status.to_string();
                let arguments = ["-n", Operator::NAMESPACE, "patch", "certificate", CERTIFICATE_NAME, "--subresource=status", "--type=merge", "-p", &patch];
                ns.cluster.kubectl(&arguments, "").await?.require_success().map(drop)
            })
            .await?;
            let secrets = Api::<Secret>::namespaced(ns.cluster.client.clone(), Operator::NAMESPACE);
            ensure_cert_rotated(ns, "the certificate is reissued after its Secret is deleted", async || {
                secrets.delete(SECRET_NAME, &DeleteParams::default()).await?;
                Ok(())
            })
            .await?;
            Ok(())
        };
        let result = result.await;
        // Switch back to the default certificates without uninstalling.
        operator.install(&[]).await?;
        // cert-manager does not delete the Secrets that it created.
        let secrets = ["-n", Operator::NAMESPACE, "delete", "secret", SECRET_NAME, "sidecar-operator-ca", "--ignore-not-found"];
        ns.cluster.kubectl(&secrets, "").await?.require_success()?;
        result
    })
    .await
}
