//! Meshes a frontend and a backend that both run podinfo.

use anyhow::{Result, ensure};
use crds::policy::conditions;
use e2e::{
    Namespace,
    mesh::{PROPAGATION_TIMEOUT, ensure_all, send, wait_for_item, wait_until_served},
    with_namespace,
};
use serde_json::json;
use testkit::{eventually, manifests::pod, tool_path_from_script};

/// The frontend listens on the port that it calls, so the hosts file would miss that call.
const POLICY: &str = "apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: mesh}
spec:
  capture: Redirect
  mesh: {}
";
/// This method responds to an empty message with the gRPC status UNKNOWN, inside an HTTP 200.
const FAILING_METHOD: &str = "/status.StatusService/Status";
const WORKING_METHOD: &str = "/version.VersionService/Version";

#[tokio::test]
async fn meshed_by_six_lines_and_one_label() -> Result<()> {
    let build = tool_path_from_script("e2e/suites/mesh/podinfo/build", &[])?.display().to_string();
    with_namespace("podinfo", async |ns| {
        ns.cluster.run_cluster_script(&["load-images", &format!("{build}/podinfo.tar")]).await?;
        ns.with_named_namespace("webapp", async |webapp| {
            webapp.kubectl(&["apply", "-f", "-"], POLICY).await?.require_success()?;
            webapp.wait_for_condition("mesh", conditions::READY, "True").await?;
            let deploy = "kubectl label namespace webapp sidecar.io/inject=enabled
                          kubectl apply -n webapp -f e2e/suites/mesh/podinfo/webapp.yaml";
            webapp.cluster.shell(deploy).await?.require_success()?;
            webapp.apply(&[pod("client", &["sleep"])]).await?;
            webapp.wait_for_rollout("backend").await?;
            webapp.wait_for_rollout("frontend").await?;
            webapp.wait_for_pod_ready("client").await?;
            ensure_all([("edges", check_edges(webapp).await), ("stat", check_stat(webapp).await)])?;
            println!("{}\n{}", webapp.plugin("stat").await?, webapp.plugin("edges").await?);
            Ok(())
        })
        .await
    })
    .await
}

async fn check_edges(ns: &Namespace) -> Result<()> {
    let url = ["http://frontend/echo".to_owned()];
    // The frontend responds with a 200 even if its call to the backend fails.
    eventually(PROPAGATION_TIMEOUT, "the backend echoes a message over mutual TLS", async || {
        let responses = send(ns, "client", &url, "greeting").await?;
        ensure!(responses[&url[0]].as_ref().is_ok_and(|body| body.contains("greeting")), "{responses:?}");
        let edges = ns.plugin("edges").await?;
        for cells in
            [["pod/client", "deploy/frontend", "mTLS"], ["deploy/frontend", "deploy/backend", "mTLS"]]
        {
            ensure!(edges.lines().any(|line| cells.iter().all(|cell| line.contains(cell))), "{edges}");
        }
        Ok(Some(()))
    })
    .await
}

async fn check_stat(ns: &Namespace) -> Result<()> {
    let url = |method| [format!("grpc://backend:9999{method}")];
    wait_until_served(ns, "client", &url(WORKING_METHOD), "").await?;
    let responses = send(ns, "client", &url(FAILING_METHOD), "").await?;
    let is_unknown = responses
        .values()
        .all(|response| response.as_ref().is_err_and(|error| error.contains("gRPC status 2:")));
    ensure!(is_unknown, "expected the gRPC status UNKNOWN: {responses:?}");
    // Both sidecars report the call, but it must be counted once.
    let expected = json!({"service": "backend", "meshedPods": 1, "failedMethods": {FAILING_METHOD: 1}});
    wait_for_item(ns, "stat", &expected).await?;
    let text = ns.plugin("stat").await?;
    ensure!(text.contains(FAILING_METHOD), "`stat` does not name the failing method: {text}");
    Ok(())
}
