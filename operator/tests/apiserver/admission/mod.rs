//! Admission tests in which a real API server calls the operator binary, installed from
//! `deploy/sidecar-operator.yaml`.
//!
//! The operator runs as a local process with its ServiceAccount's permissions, and issues its own serving
//! certificate. The webhook's Service is an alias of localhost. No pod runs, because there is no kubelet.

mod injection;
mod other_webhooks;
mod platforms;
mod policies;
mod prediction;
mod problem_events;
mod rejections;
mod releases;
mod s3;
mod suggestions;

use std::fs;

use anyhow::{Context, Result, anyhow, ensure};
use e2e::{Cluster, Namespace};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::{api::ObjectMeta, config::Kubeconfig};
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{
    Process,
    apiserver::ApiServer,
    eventually, free_port,
    manifests::{listener, pod, policy, with_injection_enabled},
};
use tokio::sync::OnceCell;

use crate::support::{NAMESPACE, OPERATOR_SERVICE_ACCOUNT, RELEASE_MANIFEST, WAIT_TIMEOUT, create};

/// The API server and the operator that all admission tests share.
struct Installation {
    server: ApiServer,
    _operator: Process,
    _directory: TempDir,
}

/// Creates a namespace for one test. The first call installs the operator.
async fn test_namespace(prefix: &str) -> Result<Namespace> {
    static INSTALLATION: OnceCell<Result<Installation>> = OnceCell::const_new();
    let installation =
        INSTALLATION.get_or_init(install).await.as_ref().map_err(|error| anyhow!("{error:#}"))?;
    let server = &installation.server;
    let ns = Namespace {
        cluster: Cluster::for_api_server(server).await?,
        name: server.create_namespace(prefix).await?,
    };
    create_default_account(&ns.cluster, &ns.name).await?;
    Ok(ns)
}

/// Creates the `default` ServiceAccount, which the controller manager would create in a real cluster.
async fn create_default_account(cluster: &Cluster, namespace: &str) -> Result<()> {
    let metadata = ObjectMeta { name: Some("default".to_owned()), ..ObjectMeta::default() };
    create(&cluster.client, namespace, &ServiceAccount { metadata, ..ServiceAccount::default() }).await
}

/// Returns a policy that becomes Ready without any backend pod.
fn web_policy() -> Value {
    policy("web", &[listener("web", 9000, &[json!({"addresses": ["10.9.0.1:9000"]})])])
}

async fn install() -> Result<Installation> {
    let server = tokio::task::spawn_blocking(ApiServer::start_with_pod_admission).await??;
    let cluster = Cluster::for_api_server(&server).await?;
    let port = free_port();
    let release = json!({"apiVersion": "v1", "kind": "List", "items": local_release(port)?});
    cluster.kubectl(&["apply", "--server-side", "-f", "-"], &release.to_string()).await?.require_success()?;
    let established = ["wait", "--for=condition=Established", "--timeout=60s", "crd", "--all"];
    cluster.kubectl(&established, "").await?.require_success()?;

    for namespace in ["default", "kube-system"] {
        create_default_account(&cluster, namespace).await?;
    }

    let directory = tempfile::tempdir()?;
    let operator = start_operator(&server, &directory, port)?;
    // The namespace has no policy, so only a running webhook denies this pod.
    let probe = with_injection_enabled(pod("probe", &["sleep"])).to_string();
    eventually(WAIT_TIMEOUT, "the webhook responds", async || {
        let rejection =
            cluster.kubectl(&["create", "--dry-run=server", "-f", "-"], &probe).await?.require_failure()?;
        ensure!(rejection.contains("denied the request"), "{rejection}");
        Ok(Some(()))
    })
    .await
    .with_context(|| fs::read_to_string(directory.path().join("log")).unwrap_or_default())?;
    Ok(Installation { server, _operator: operator, _directory: directory })
}

/// Returns the objects of the release manifest, with the webhook pointed at `port` on localhost.
fn local_release(port: u16) -> Result<Vec<Value>> {
    let documents = serde_yaml::Deserializer::from_str(RELEASE_MANIFEST).map(Value::deserialize);
    let mut objects = documents.collect::<Result<Vec<_>, _>>()?;
    objects.retain(Value::is_object);
    for object in &mut objects {
        if object["kind"] == "Service" && object["metadata"]["name"] == "sidecar-operator-webhook" {
            object["spec"] = json!({"type": "ExternalName", "externalName": "localhost"});
        }
        for webhook in object.get_mut("webhooks").and_then(Value::as_array_mut).into_iter().flatten() {
            webhook["clientConfig"]["service"]["port"] = json!(port);
        }
    }
    Ok(objects)
}

fn start_operator(server: &ApiServer, directory: &TempDir, webhook_port: u16) -> Result<Process> {
    let mut kubeconfig = Kubeconfig::read_from(server.kubeconfig())?;
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|user| user.auth_info.as_mut()) {
        user.impersonate = Some(OPERATOR_SERVICE_ACCOUNT.to_owned());
    }
    let path = directory.path().join("kubeconfig");
    fs::write(&path, serde_json::to_string(&kubeconfig)?)?;
    Process::start("KILL", &directory.path().join("log"), |command| {
        command
            .arg(env!("CARGO_BIN_EXE_operator"))
            .args(["run", "--namespace", NAMESPACE, "--pod-name", "local", "--sidecar-image", "sidecar:test"])
            .arg(format!("--webhook-address=127.0.0.1:{webhook_port}"))
            .arg(format!("--identity-address=127.0.0.1:{}", free_port()))
            .arg(format!("--admin-address=127.0.0.1:{}", free_port()))
            .env("KUBECONFIG", &path)
    })
}
