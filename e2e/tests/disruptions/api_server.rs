//! Without an API server traffic goes on.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{
    Load, Namespace, Operator, eventually,
    manifests::{backends, listener, policy, to_service},
    sidecar_restarts, with_whole_cluster,
};
use k8s_openapi::api::core::v1::Pod;

use crate::killer::kill_sidecar_after;

const OUTAGE: Duration = Duration::from_secs(30);

/// Ends once the API server has not responded for a moment.
const OUTAGE_BEGAN: &str =
    "while nc -w 2 $KUBERNETES_SERVICE_HOST $KUBERNETES_SERVICE_PORT </dev/null; do sleep 1; done; sleep 3";

/// Stops the API server, waits, and starts it again whatever happened.
async fn without_api_server(ns: &Namespace) -> Result<()> {
    ns.cluster
        .control(&["stop-apiserver"])
        .await
        .context("this scenario needs a cluster that e2e/cluster/up made")?;
    tokio::time::sleep(OUTAGE).await;
    ns.cluster.control(&["start-apiserver"]).await?;
    Operator::of(&ns.cluster).back().await
}

#[tokio::test]
async fn traffic_goes_on_without_an_api_server_and_a_sidecar_restarted_meanwhile_serves_the_last_good_set()
-> Result<()> {
    with_whole_cluster("outage", async |ns| {
        ns.apply(&backends("web", 3, &["--drain", "0s"])).await?;
        ns.apply_policy(&policy("web", &[listener("web", 9000, &[to_service("web")])])).await?;
        ns.rolled_out("web").await?;
        let steady = Load::start(ns, "steady", 9000).await?;
        let restarted = Load::start(ns, "restarted", 9000).await?;
        steady.unharmed().await?;
        let pod = ns.ready("restarted").await?;
        kill_sidecar_after(ns, OUTAGE_BEGAN, &pod).await?;
        let before = restarted.report().await?;

        without_api_server(ns).await?;

        let report = steady.unharmed().await?;
        ensure!(report.max_gap_ms < 2000, "requests went on all the time: {report:?}");
        ensure!(report.backends.len() == 3, "all backends responded: {report:?}");
        let what = "the kubelet reports the sidecar's restart";
        eventually(Duration::from_secs(60), what, async || {
            Ok((sidecar_restarts(&ns.api::<Pod>().get("restarted").await?) == 1).then_some(()))
        })
        .await?;
        // Requests of the moments without a sidecar failed; none of those after its return, long before the API server's.
        let report = restarted.report().await?;
        ensure!(report.failed > before.failed, "the sidecar was away for a moment: {report:?}");
        ensure!(report.max_gap_ms < 10_000, "it served again without the API server: {report:?}");
        let shares = restarted.more(300).await?;
        ensure!(shares.len() == 3, "all backends respond: {shares:?}");
        Ok(())
    })
    .await
}
