//! Manages the operator as a user would: with Helm, this repository's chart, and the images from
//! `make image`.

use std::{env, fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::{
    apps::v1::Deployment,
    coordination::v1::Lease,
    core::v1::{Pod, Secret},
};
use kube::{
    Api,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::json;
use testkit::{eventually, manifests, repo_root};
use tokio::sync::Mutex;

use crate::{Cluster, namespace::is_rolled_out};

pub(crate) const NAMESPACE: &str = "sidecar-system";
pub(crate) const SELECTOR: &str = "app.kubernetes.io/name=sidecar-operator";
const NAME: &str = "sidecar-operator";
const CHART: &str = "charts/sidecar-operator";
const REPLICAS: i32 = 2;
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(120);

/// The chart values of the last installation by this test binary, or `None` if the state is unknown. A
/// rollout takes half a minute, so it is skipped when the next scenario needs the same values.
static INSTALLED_VALUES: Mutex<Option<Vec<String>>> = Mutex::const_new(None);

pub struct Operator<'a> {
    cluster: &'a Cluster,
}

impl<'a> Operator<'a> {
    pub const NAMESPACE: &'static str = NAMESPACE;
    pub const NAME: &'static str = NAME;

    pub fn new(cluster: &'a Cluster) -> Self {
        Self { cluster }
    }

    /// Installs the operator with the given values, unless they are already in effect.
    pub(crate) async fn ensure_installed(&self, values: &[&str]) -> Result<()> {
        let mut installed = INSTALLED_VALUES.lock().await;
        if installed.as_ref().is_some_and(|current| current == values) {
            return Ok(());
        }
        self.install_chart(CHART, values, &mut installed).await
    }

    /// Runs `helm upgrade --install` with only the given `key=value` pairs, and waits for the webhook to
    /// respond. Callers need not undo this, because each scenario installs the values that it needs.
    pub async fn install(&self, values: &[&str]) -> Result<()> {
        self.install_chart(CHART, values, &mut *INSTALLED_VALUES.lock().await).await
    }

    /// Like [`install`](Self::install), but uses the previous chart version with the current images.
    pub async fn install_previous_chart(&self) -> Result<()> {
        self.install_other_chart("e2e/suites/versions/sidecar-operator-0.1.0.tgz", &[]).await
    }

    /// Like [`install`](Self::install), but uses the chart at the given path.
    pub async fn install_other_chart(&self, chart: &str, values: &[&str]) -> Result<()> {
        let mut installed = INSTALLED_VALUES.lock().await;
        self.install_chart(chart, values, &mut installed).await?;
        *installed = None;
        Ok(())
    }

    async fn install_chart(
        &self,
        chart: &str,
        values: &[&str],
        installed: &mut Option<Vec<String>>,
    ) -> Result<()> {
        *installed = None;
        let chart = repo_root().join(chart);
        let chart = chart.to_str().context("the path of this repository is not UTF-8")?;
        let build = format!("podAnnotations.e2e-build={}", image_build_id());
        let mut arguments = vec![
            "upgrade",
            "--install",
            NAME,
            chart,
            "--namespace",
            NAMESPACE,
            "--create-namespace",
            "--wait",
            "--timeout",
            // `--force-conflicts` lets Helm take back `replicas`, which kubectl owns if a scenario has scaled
            // the Deployment.
            "3m",
            "--force-conflicts",
            "--set-string",
            &build,
        ];
        for value in values {
            arguments.extend(["--set", value]);
        }
        let file = env::var("E2E_HELM_VALUES").ok();
        if let Some(file) = &file {
            arguments.extend(["--values", file]);
        }
        self.cluster.helm(&arguments).await?.require_success()?;
        self.wait_for_rollout().await?;
        *installed = Some(values.iter().map(|&value| value.to_owned()).collect());
        Ok(())
    }

    /// Runs `helm rollback` to the previous revision.
    pub async fn roll_back(&self) -> Result<()> {
        *INSTALLED_VALUES.lock().await = None;
        let arguments = ["rollback", NAME, "--namespace", NAMESPACE, "--wait", "--timeout", "3m"];
        self.cluster.helm(&arguments).await?.require_success()?;
        self.wait_for_rollout().await
    }

    /// Runs `helm uninstall` and waits until the Secret owned by the Deployment is garbage-collected.
    pub async fn uninstall(&self) -> Result<()> {
        *INSTALLED_VALUES.lock().await = None;
        let arguments =
            ["uninstall", NAME, "--namespace", NAMESPACE, "--wait", "--timeout", "2m", "--ignore-not-found"];
        self.cluster.helm(&arguments).await?.require_success()?;
        let secrets: Api<Secret> = Api::namespaced(self.cluster.client.clone(), NAMESPACE);
        eventually(ROLLOUT_TIMEOUT, "the certificate Secret is deleted", async || {
            Ok(secrets.get_opt(&format!("{NAME}-certificates")).await?.is_none().then_some(()))
        })
        .await
    }

    /// Performs a rolling restart of the operator and waits for it to finish.
    pub async fn restart(&self) -> Result<()> {
        self.deployments().restart(NAME).await?;
        self.wait_for_rollout().await
    }

    /// Runs `body` with the operator scaled to zero, then scales it back up regardless of the result.
    pub async fn while_scaled_down(&self, body: impl AsyncFnOnce() -> Result<()>) -> Result<()> {
        self.scale(0).await?;
        let result = match self.wait_for_no_pods().await {
            Ok(()) => body().await,
            Err(error) => Err(error),
        };
        self.scale(REPLICAS).await?;
        self.wait_for_rollout().await?;
        result
    }

    pub async fn pods(&self) -> Result<Vec<Pod>> {
        let pods = Api::<Pod>::namespaced(self.cluster.client.clone(), NAMESPACE);
        Ok(pods.list(&ListParams::default().labels(SELECTOR)).await?.items)
    }

    /// Waits until all replicas are ready and the API server can reach the webhook through its Service.
    pub async fn wait_for_rollout(&self) -> Result<()> {
        let deployments = self.deployments();
        eventually(ROLLOUT_TIMEOUT, "the operator is rolled out", async || {
            Ok(is_rolled_out(&deployments.get(NAME).await?).then_some(()))
        })
        .await?;
        // A terminating replica keeps serving for a while, and the API server may still be connected to it.
        eventually(ROLLOUT_TIMEOUT, "no operator pod is terminating", async || {
            let any_terminating =
                self.pods().await?.iter().any(|pod| pod.metadata.deletion_timestamp.is_some());
            Ok((!any_terminating).then_some(()))
        })
        .await?;
        let probe = manifests::with_injection_enabled(manifests::pod("probe", &["sleep"])).to_string();
        eventually(ROLLOUT_TIMEOUT, "the webhook responds", async || {
            let output = self.cluster.kubectl(&["create", "--dry-run=server", "-f", "-"], &probe).await?;
            // The webhook denies an opted-in pod if no policy matches it, and this namespace has none. A
            // denial therefore proves that the webhook responded.
            let rejection = output.require_failure()?;
            ensure!(rejection.contains("denied the request"), "{rejection}");
            Ok(Some(()))
        })
        .await
    }

    /// Waits for the operator to recover from an API server outage. It first waits for a lease renewal,
    /// because the Deployment status is stale until pods can reach the API server again.
    pub async fn wait_for_recovery(&self) -> Result<()> {
        let leases = Api::<Lease>::namespaced(self.cluster.client.clone(), NAMESPACE);
        let lease_versions = async || {
            let leases = leases.list(&ListParams::default()).await?.items;
            Ok::<_, anyhow::Error>(
                leases.into_iter().map(|lease| lease.metadata.resource_version).collect::<Vec<_>>(),
            )
        };
        let before = lease_versions().await?;
        eventually(ROLLOUT_TIMEOUT, "an operator replica renews the leader lease", async || {
            Ok((lease_versions().await? != before).then_some(()))
        })
        .await?;
        self.wait_for_rollout().await
    }

    async fn scale(&self, replicas: i32) -> Result<()> {
        let patch = Patch::Merge(json!({"spec": {"replicas": replicas}}));
        self.deployments().patch_scale(NAME, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    async fn wait_for_no_pods(&self) -> Result<()> {
        eventually(ROLLOUT_TIMEOUT, "all operator pods are deleted", async || {
            Ok(self.pods().await?.is_empty().then_some(()))
        })
        .await
    }

    fn deployments(&self) -> Api<Deployment> {
        Api::namespaced(self.cluster.client.clone(), NAMESPACE)
    }
}

/// Returns an ID for the operator image build, so that rebuilding under the same tag triggers a rollout.
fn image_build_id() -> String {
    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| repo_root().join("target"), PathBuf::from);
    fs::read_to_string(target.join(format!("images/sidecar-operator-{}.tar.key", env!("CARGO_PKG_VERSION"))))
        .map_or_else(|_| "pulled".to_owned(), |key| key.trim().to_owned())
}
