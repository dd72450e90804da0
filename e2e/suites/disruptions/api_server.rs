//! Traffic continues during an API server outage, and pods are admitted as soon as it ends.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use e2e::{LoadGenerator, Namespace, Operator, with_exclusive_cluster};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::Api;
use testkit::{
    eventually,
    manifests::{backends, listener, pod, policy, service_backend, with_injection_enabled},
    sidecar_restarts,
};

use crate::killer::kill_sidecar_after;

const OUTAGE_DURATION: Duration = Duration::from_secs(30);

/// Long enough for the kubelet to report an unready replica, and for kube-proxy to remove it.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(45);

/// A shell command that exits shortly after the API server stops responding.
const WAIT_FOR_OUTAGE_SCRIPT: &str =
    "while nc -w 2 $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT </dev/null; do sleep 1; done; sleep 3";

/// Stops the API server for [`OUTAGE_DURATION`] and restarts it.
async fn run_api_server_outage(ns: &Namespace) -> Result<()> {
    ns.cluster
        .run_cluster_script(&["stop-apiserver"])
        .await
        .context("this scenario requires a cluster created by e2e/cluster/up")?;
    tokio::time::sleep(OUTAGE_DURATION).await;
    ns.cluster.run_cluster_script(&["start-apiserver"]).await.map(drop)
}

/// Waits until a new Service gets an endpoint. After an outage, each watch of Kubernetes' own controllers backs
/// off for up to a minute, which would fail the next scenario.
pub(crate) async fn wait_for_controllers(ns: &Namespace) -> Result<()> {
    ns.apply(&backends("recovered", 1, &[])).await?;
    let selector = "--selector=kubernetes.io/service-name=recovered";
    let get = ["get", "endpointslices", selector, "--output=jsonpath={..addresses}"];
    eventually(Duration::from_secs(120), "a new Service has an endpoint", async || {
        Ok((!ns.kubectl(&get, "").await?.require_success()?.stdout.is_empty()).then_some(()))
    })
    .await
}

#[tokio::test]
async fn traffic_survives_api_server_outage() -> Result<()> {
    with_exclusive_cluster("outage", async |ns| {
        ns.apply(&backends("web", 3, &["--drain", "0s"])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        ns.wait_for_rollout("web").await?;
        let steady = LoadGenerator::start(ns, "steady", 9000).await?;
        let restarted = LoadGenerator::start(ns, "restarted", 9000).await?;
        steady.ensure_no_failures().await?;
        let pod = ns.wait_for_pod_ready("restarted").await?;
        kill_sidecar_after(ns, WAIT_FOR_OUTAGE_SCRIPT, &pod).await?;
        let before = restarted.report().await?;

        run_api_server_outage(ns).await?;
        Operator::new(&ns.cluster).wait_for_recovery().await?;

        let report = steady.ensure_no_failures().await?;
        ensure!(report.max_gap_ms < 2000, "traffic was interrupted: {report:?}");
        ensure!(report.backends.len() == 3, "not all backends responded: {report:?}");
        let description = "the kubelet reports the sidecar's restart";
        eventually(Duration::from_secs(60), description, async || {
            Ok((sidecar_restarts(&ns.api::<Pod>().get("restarted").await?) == 1).then_some(()))
        })
        .await?;
        // Requests failed while the sidecar was down, but it recovered long before the API server did.
        let report = restarted.report().await?;
        ensure!(report.failed > before.failed, "expected failures while the sidecar was down: {report:?}");
        ensure!(report.max_gap_ms < 10_000, "the sidecar did not recover without the API server: {report:?}");
        let backend_counts = restarted.wait_for_requests(300).await?;
        ensure!(backend_counts.len() == 3, "not all backends respond: {backend_counts:?}");
        wait_for_controllers(ns).await
    })
    .await
}

/// After an outage, kube-proxy can take a minute to restore the `kubernetes` Service. A partition makes that
/// delay certain.
#[tokio::test]
async fn webhook_admits_pods_before_operator_reconnects() -> Result<()> {
    with_exclusive_cluster("reconnect", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
        let operator = Operator::new(&ns.cluster);
        let replicas = operator.pods().await?.into_iter().filter_map(|pod| pod.status?.pod_ip);
        let replicas = replicas.collect::<Vec<_>>().join(",");
        let service =
            Api::<Service>::namespaced(ns.cluster.client.clone(), "default").get("kubernetes").await?;
        let api_server = service
            .spec
            .and_then(|spec| spec.cluster_ip)
            .context("the kubernetes Service has no cluster IP")?;

        ns.cluster.run_cluster_script(&["part", &replicas, &api_server]).await?;
        let result = async {
            run_api_server_outage(ns).await?;
            ensure_webhook_stays_available(ns).await
        }
        .await;
        ns.cluster.run_cluster_script(&["heal", &replicas]).await?;
        result.and(operator.wait_for_recovery().await)?;
        // The replicas never saw the old API server close their watches.
        ns.apply_policy(&policy("web", &[listener("web", 9001, &[service_backend("web")])])).await?;
        wait_for_controllers(ns).await
    })
    .await
}

async fn ensure_webhook_stays_available(ns: &Namespace) -> Result<()> {
    let manifest = with_injection_enabled(pod("new", &["sleep"])).to_string();
    let start = Instant::now();
    while start.elapsed() < OBSERVATION_PERIOD {
        let create = ["create", "--dry-run=server", "-o", "yaml", "-f", "-"];
        let admitted = ns.kubectl(&create, &manifest).await?.require_success()?.stdout;
        ensure!(admitted.contains("sidecar-config"), "the pod has no sidecar: {admitted}");
        // An open connection to the webhook would hide that its Service has no endpoints.
        let replicas = Operator::new(&ns.cluster).pods().await?;
        let mut conditions = replicas.into_iter().filter_map(|pod| pod.status?.conditions).flatten();
        ensure!(
            conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True"),
            "no replica is ready {:?} after the outage",
            start.elapsed()
        );
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
