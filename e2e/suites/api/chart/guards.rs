//! No client opens a listener by leaving a guard empty or misspelling it in an edit, even while the operator is down.

use std::fs;

use anyhow::{Result, ensure};
use crds::empty_settings::SECURITY_SETTINGS;
use e2e::Cluster;
use testkit::{apiserver::ApiServer, eventually};

use super::{CHART, POLICY_SYNC_TIMEOUT, helm, kubectl};

const GUARDED: &str = "authentication: {apiKeys: {secret: {name: clients}}, allow: [{names: [admin]}]}";

/// Each of these would admit a client that [`GUARDED`] denies.
const MISTAKES: [&str; 6] = [
    "authentication:",
    "authentication: {}",
    "authentification: {apiKeys: {secret: {name: clients}}}",
    "authentication: {apiKeys: {secret: {name: clients}}, allow: }",
    "authentication: {apiKeys: {secret: {name: clients}}, allow: []}",
    "authentication: {apiKeys: {secret: {name: clients}}, alow: [{names: [admin]}]}",
];

fn manifest(kind: &str, name: &str, guard: &str) -> String {
    format!(
        "apiVersion: sidecar.io/v1alpha1
kind: {kind}
metadata: {{name: {name}}}
spec:
  http:
  - name: inbound
    address: 0.0.0.0
    port: 8080
    sites: [{{name: app, backends: [{{addresses: ['127.0.0.1:3000']}}]}}]
    {guard}
"
    )
}

#[tokio::test]
async fn guard_is_only_removed_on_purpose() -> Result<()> {
    let server = tokio::task::spawn_blocking(ApiServer::start_without_crds).await??;
    let cluster = Cluster::for_api_server(&server).await?;
    kubectl(&cluster, &["create", "namespace", super::NAMESPACE], "").await?;
    helm(&cluster, "install", &[]).await?.require_success()?;
    for kind in ["SidecarPolicy", "ClusterSidecarPolicy"] {
        eventually(POLICY_SYNC_TIMEOUT, "a new policy with an empty guard is rejected", async || {
            let empty = manifest(kind, "new", MISTAKES[0]);
            let output = cluster.kubectl(&["apply", "--dry-run=server", "-f", "-"], &empty).await?;
            let error = output.require_failure()?;
            ensure!(error.contains(r#""authentication":null"#) && error.contains("set or remove"), "{error}");
            Ok(Some(()))
        })
        .await?;
    }
    check_kubectl_apply(&cluster).await?;
    check_client_side_helm(&cluster).await?;
    check_patches(&cluster).await
}

async fn check_kubectl_apply(cluster: &Cluster) -> Result<()> {
    for (name, mode) in [("client", "--server-side=false"), ("server", "--server-side")] {
        let apply = async |guard: &str, validation: &str| {
            cluster
                .kubectl(&["apply", mode, validation, "-f", "-"], &manifest("SidecarPolicy", name, guard))
                .await
        };
        apply(GUARDED, "--validate=strict").await?.require_success()?;
        for mistake in MISTAKES {
            apply(mistake, "--validate=strict").await?.require_failure()?;
        }
        apply(MISTAKES[2], "--validate=false").await?.require_failure()?;
        apply("", "--validate=strict").await?.require_success()?;
    }
    Ok(())
}

async fn check_client_side_helm(cluster: &Cluster) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let chart = directory.path().display().to_string();
    fs::create_dir(format!("{chart}/templates"))?;
    fs::write(format!("{chart}/Chart.yaml"), "apiVersion: v2\nname: policy\nversion: 1.0.0\n")?;
    let upgrade = async |manifest: String| {
        fs::write(format!("{chart}/templates/policy.yaml"), manifest)?;
        cluster.helm(&["upgrade", "--install", "orders", &chart, "--server-side=false"]).await
    };
    let policy = |guard: &str| manifest("SidecarPolicy", "orders", guard);
    upgrade(policy(GUARDED)).await?.require_success()?;
    for mistake in MISTAKES {
        upgrade(policy(mistake)).await?.require_failure()?;
    }
    let error = upgrade(policy("")).await?.require_failure()?;
    let annotation = "sidecar.io/remove: http.inbound.authentication";
    ensure!(error.contains(annotation), "{error}");
    let confirmed =
        policy("").replace("{name: orders}", &format!("{{name: orders, annotations: {{{annotation}}}}}"));
    upgrade(confirmed).await?.require_success().map(drop)
}

async fn check_patches(cluster: &Cluster) -> Result<()> {
    let policy = "apiVersion: sidecar.io/v1alpha1
kind: SidecarPolicy
metadata: {name: patched}
spec:
  mesh: {mode: Strict, allow: [{to: [a], from: [a/b]}]}
  http: [{name: web, port: 8000, sites: [{name: app, tls: {}, backends: [{addresses: ['10.0.0.1:443']}]}]}]
  tcp:
  - name: db
    port: 5432
    tls: {certificateSecret: {name: a}, clientCa: {secret: {name: a}}}
    backends: [{addresses: ['10.0.0.1:5432']}]
";
    kubectl(cluster, &["apply", "-f", "-"], policy).await?;
    let patch = async |operation: String| {
        let patch = format!("--patch=[{operation}]");
        cluster
            .kubectl(&["patch", "sidecarpolicy/patched", "--dry-run=server", "--type=json", &patch], "")
            .await
    };
    let remove = |pointer: &str| format!(r#"{{"op": "remove", "path": "/spec/{pointer}"}}"#);
    for (pointer, path) in [
        ("mesh", "mesh"),
        ("mesh/allow", "mesh.allow"),
        ("mesh/mode", "mesh.mode"),
        ("http/0/sites/0/tls", "http.web.sites.tls"),
        ("tcp/0/tls/clientCa", "tcp.db.tls.clientCa"),
    ] {
        let error = patch(remove(pointer)).await?.require_failure()?;
        ensure!(error.contains(&format!("removes {path},")), "{error}");
    }
    let deny = r#"--patch={"spec": {"mesh": {"default": "Deny"}}}"#;
    kubectl(cluster, &["patch", "sidecarpolicy/patched", "--type=merge", deny], "").await?;
    let error = patch(remove("mesh/default")).await?.require_failure()?;
    ensure!(error.contains("removes mesh.default,"), "{error}");
    // A listener that is gone admits nobody.
    patch(remove("tcp/0")).await?.require_success().map(drop)
}

#[test]
fn admission_policy_names_every_security_setting() -> Result<()> {
    let template = fs::read_to_string(format!("{CHART}/templates/guardpolicy.yaml"))?;
    let keys = template.split("$listenerGuards").next().unwrap_or_default();
    for name in SECURITY_SETTINGS.iter().flat_map(|(_, names)| *names) {
        ensure!(keys.contains(&format!("\"{name}\"")), "add {name} to $keys in guardpolicy.yaml");
    }
    Ok(())
}
