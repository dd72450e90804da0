//! Kubeflow's Spark operator, installed from `chart`, and the SparkApplications that it runs.

use anyhow::{Context, Result, ensure};
use e2e::Namespace;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::eventually;

use crate::JOB_TIMEOUT;

const EXAMPLE: &str = include_str!("../../../deploy/examples/spark-application.yaml");
const RELEASE: &str = "spark-operator";
pub(crate) const ROLES: [&str; 2] = ["driver", "executor"];

/// Runs `body` while the Spark operator, installed with the extra Helm `values`, watches the namespace.
pub(crate) async fn with_spark_operator(
    ns: &Namespace,
    values: &[&str],
    body: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    let job_namespace = format!("jobNamespace={}", ns.name);
    let values = [&[job_namespace.as_str()], values].concat().join(",");
    let install = format!(
        "helm upgrade --install {RELEASE} e2e/suites/spark/chart --namespace {RELEASE} --create-namespace \
         --wait --timeout 5m --set '{values}'"
    );
    ns.cluster.shell(&install).await?.require_success()?;
    let result = body().await;
    let uninstalled = ns.cluster.helm(&["uninstall", RELEASE, "--namespace", RELEASE, "--wait"]).await;
    result.and(uninstalled?.require_success().map(drop))
}

/// A SparkApplication based on the example.
pub(crate) struct SparkApplication<'a> {
    ns: &'a Namespace,
    name: &'a str,
    pub(crate) spec: Value,
}

impl<'a> SparkApplication<'a> {
    /// Returns the example with the test image and resources that fit a small node.
    pub(crate) fn from_example(ns: &'a Namespace, name: &'a str, executors: u32) -> Result<Self> {
        let mut spec = serde_yaml::from_str::<Value>(EXAMPLE)?["spec"].take();
        spec["image"] = json!("spark:test");
        for role in ROLES {
            spec[role]["coreRequest"] = json!("100m");
            spec[role]["memory"] = json!("600m");
        }
        spec["executor"]["instances"] = json!(executors);
        // The tests inspect the executor pods afterwards.
        spec["executor"]["deleteOnTermination"] = json!(false);
        Ok(Self { ns, name, spec })
    }

    pub(crate) async fn submit(&self) -> Result<()> {
        let mut manifest: Value = serde_yaml::from_str(EXAMPLE)?;
        manifest["metadata"] = json!({"name": self.name});
        manifest["spec"] = self.spec.clone();
        // The Spark operator's pod is ready before its webhook's certificate is published.
        eventually(JOB_TIMEOUT, "the SparkApplication is accepted", async || {
            self.ns.apply(std::slice::from_ref(&manifest)).await.map(|_| Some(()))
        })
        .await
    }

    /// Waits until the application ends, requires the given final state, and returns the error message.
    pub(crate) async fn wait_for_end(&self, expected: &str) -> Result<String> {
        let get = ["get", "sparkapplication", self.name, "-o", "jsonpath={.status.applicationState}"];
        let status = eventually(JOB_TIMEOUT, "the SparkApplication ends", async || {
            let output = self.ns.kubectl(&get, "").await?.require_success()?.stdout;
            let status: Value = serde_json::from_str(&output).context("it has no state yet")?;
            ensure!(status["state"] == "COMPLETED" || status["state"] == "FAILED", "its state is {status}");
            Ok(Some(status))
        })
        .await?;
        ensure!(status["state"] == expected, "expected {expected}: {status}");
        Ok(status["errorMessage"].as_str().unwrap_or_default().to_owned())
    }

    /// Returns the driver and executor pods.
    pub(crate) async fn pods(&self) -> Result<Vec<Pod>> {
        self.ns.pods(&format!("sparkoperator.k8s.io/app-name={}", self.name)).await
    }

    /// Waits until the application is COMPLETED and all its pods have succeeded, and returns them.
    pub(crate) async fn wait_for_completion(&self) -> Result<Vec<Pod>> {
        self.wait_for_end("COMPLETED").await?;
        let pods = eventually(JOB_TIMEOUT, "all pods succeed", async || {
            let pods = self.pods().await?;
            for pod in &pods {
                let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
                ensure!(phase == Some("Succeeded"), "{} is {phase:?}", pod.name_any());
            }
            Ok(Some(pods))
        })
        .await?;
        let expected = self.spec["executor"]["instances"].as_u64().context("no executor count")? + 1;
        ensure!(u64::try_from(pods.len())? == expected, "expected {expected} pods, found {}", pods.len());
        Ok(pods)
    }
}
