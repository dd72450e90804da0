//! An empty security setting is rejected or reported, whichever tool writes the policy.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use e2e::Cluster;
use serde_json::json;
use testkit::eventually;

use crate::support::{WAIT_TIMEOUT, cluster_with_controller};

const KINDS: [&str; 2] = ["SidecarPolicy", "ClusterSidecarPolicy"];
const EMPTY_PATH: &str = "spec.http[0].authentication";

/// Returns a policy that selects no pods. `line` ends its listener.
fn manifest(kind: &str, name: &str, line: &str) -> String {
    let namespaces = if kind == KINDS[1] { "namespaceSelector: {matchLabels: {unused: label}}" } else { "" };
    format!(
        "apiVersion: sidecar.io/v1alpha1
kind: {kind}
metadata: {{name: {name}}}
spec:
  {namespaces}
  http:
  - name: web
    port: 8000
    sites: [{{name: main, backends: [{{addresses: ['10.0.0.1:80']}}]}}]
    {line}
"
    )
}

#[tokio::test]
async fn status_reports_setting_dropped_by_client_side_apply() -> Result<()> {
    let (server, _) = cluster_with_controller().await?;
    let cluster = Cluster::for_api_server(server).await?;
    let name = server.create_namespace("empty").await?;
    let kubectl = async |arguments: &[&str], input: &str| {
        anyhow::Ok(
            cluster.kubectl(&[&["-n", &name], arguments].concat(), input).await?.require_success()?.stdout,
        )
    };
    for kind in KINDS {
        let wait_for_report = async |is_expected: bool| {
            eventually(WAIT_TIMEOUT, "the status follows the manifest", async || {
                let format = "-o=jsonpath={range .status.conditions[*]}{.type}={.status} {.message};{end}";
                let status = kubectl(&["get", kind, &name, format], "").await?;
                let is_reported = status.contains("Enforced=False") && status.contains(EMPTY_PATH);
                ensure!(status.contains("Ready=True") && is_reported == is_expected, "{kind}: {status}");
                Ok(Some(()))
            })
            .await
        };
        let apply = async |line: &str| kubectl(&["apply", "-f", "-"], &manifest(kind, &name, line)).await;
        apply("authentication:").await?;
        wait_for_report(true).await?;

        // Patches leave the annotation unchanged.
        for (operation, is_reported) in [("add", false), ("remove", true)] {
            let value = json!({"basic": {"secret": {"name": "users"}}});
            let patch = json!([{"op": operation, "path": "/spec/http/0/authentication", "value": value}]);
            kubectl(&["patch", kind, &name, "--type=json", "-p", &patch.to_string()], "").await?;
            wait_for_report(is_reported).await?;
        }

        // This changes only the annotation.
        apply("").await?;
        wait_for_report(false).await?;
        kubectl(&["delete", kind, &name], "").await?;
    }
    Ok(())
}

#[tokio::test]
async fn kubectl_helm_and_offline_check_reject_empty_setting() -> Result<()> {
    let (server, _) = cluster_with_controller().await?;
    let cluster = Cluster::for_api_server(server).await?;
    let directory = tempfile::tempdir()?;
    let chart = directory.path().display().to_string();
    let file = format!("{chart}/templates/policy.yaml");
    fs::create_dir(format!("{chart}/templates"))?;
    fs::write(format!("{chart}/Chart.yaml"), "apiVersion: v2\nname: policy\nversion: 1.0.0\n")?;
    let plugin = directory.path().join("kubectl-sidecar");
    for kind in KINDS {
        let name = server.create_namespace("empty").await?;
        fs::write(&file, manifest(kind, &name, "authentication:"))?;
        for output in [
            cluster.kubectl(&["-n", &name, "create", "-f", &file], "").await?,
            cluster.kubectl(&["-n", &name, "apply", "--server-side", "-f", &file], "").await?,
            cluster.helm(&["-n", &name, "install", "server", &chart]).await?,
            cluster.helm(&["-n", &name, "install", "client", &chart, "--server-side=false"]).await?,
        ] {
            let error = output.require_failure()?;
            ensure!(
                error.contains(EMPTY_PATH) && error.contains("set or remove this key"),
                "{kind}: {error}"
            );
        }
    }
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_operator"), &plugin)?;
    let output =
        Command::new(plugin).args(["check", "-f", &file]).env("KUBECONFIG", server.kubeconfig()).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(!output.status.success() && text.contains("set or remove this key"), "{text}");
    Ok(())
}
