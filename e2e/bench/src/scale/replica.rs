//! Runs the operator binary against the API server, with a serving certificate for loopback. The process is
//! killed on drop.

use std::{
    env, io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use k8s_openapi::api::{admissionregistration::v1::MutatingWebhookConfiguration, core::v1::Namespace};
use kube::{
    Api, Client,
    api::{DeleteParams, PostParams},
};
use serde_json::json;
use testkit::{apiserver::ApiServer, eventually, free_port, kill_on_parent_exit, metric_sum};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{BenchError, callgrind::Callgrind};

const NAMESPACE: &str = "sidecar-system";
const WEBHOOK_CONFIG_NAME: &str = "scale";
const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct OperatorProcess {
    process: Child,
    webhook: SocketAddr,
    pub(crate) identity: SocketAddr,
    admin: SocketAddr,
    /// The PEM-encoded serving certificate.
    certificate: String,
    _directory: tempfile::TempDir,
}

impl OperatorProcess {
    /// Starts the operator and waits until it is ready.
    pub(crate) async fn start(server: &ApiServer) -> Result<Self, BenchError> {
        Self::spawn(server, kill_on_parent_exit(&operator_path()?)).await
    }

    pub(crate) async fn start_under(server: &ApiServer, callgrind: &Callgrind) -> Result<Self, BenchError> {
        Self::spawn(server, callgrind.command(&operator_path()?)).await
    }

    async fn spawn(server: &ApiServer, mut command: Command) -> Result<Self, BenchError> {
        let namespace: Namespace = serde_json::from_value(json!({"metadata": {"name": NAMESPACE}}))?;
        Api::all(server.client().await?).create(&PostParams::default(), &namespace).await?;
        let directory = tempfile::tempdir()?;
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let certificate = certified.cert.pem();
        std::fs::write(directory.path().join("tls.crt"), &certificate)?;
        std::fs::write(directory.path().join("tls.key"), certified.signing_key.serialize_pem())?;
        let [webhook, identity, admin] =
            [(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let process = command
            .args([
                "run",
                "--namespace",
                NAMESPACE,
                "--pod-name",
                "scale",
                "--sidecar-image",
                "sidecar:1",
                "--log-level",
                "error",
            ])
            .args(["--webhook-address", &webhook.to_string(), "--identity-address", &identity.to_string()])
            .args(["--admin-address", &admin.to_string(), "--certificate-dir"])
            .arg(directory.path())
            .env("KUBECONFIG", server.kubeconfig())
            .stdin(Stdio::null())
            .spawn()?;
        let replica = Self { process, webhook, identity, admin, certificate, _directory: directory };
        eventually(STARTUP_TIMEOUT, "the operator is ready", async || {
            Ok(is_ready(admin).await.then_some(()))
        })
        .await?;
        Ok(replica)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns the total seconds that the webhook's handler took, and the number of calls. The rest of the added
    /// latency is spent in the API server and in transit.
    pub(crate) async fn admission_totals(&self) -> Result<(f64, f64), BenchError> {
        let page = fetch(self.admin, "/metrics").await?;
        let seconds = metric_sum(&page, "sidecar_operator_webhook_admission_duration_seconds_sum");
        Ok((seconds, metric_sum(&page, "sidecar_operator_webhook_admission_duration_seconds_count")))
    }

    /// Registers the operator as the mutating webhook for opted-in pods.
    pub(crate) async fn register_webhook(&self, client: &Client) -> Result<(), BenchError> {
        let configuration: MutatingWebhookConfiguration = serde_json::from_value(json!({
            "metadata": {"name": WEBHOOK_CONFIG_NAME},
            "webhooks": [{
                "name": "inject.sidecar.io",
                "admissionReviewVersions": ["v1"],
                "sideEffects": "None",
                "clientConfig": {"url": format!("https://{}/inject", self.webhook), "caBundle": STANDARD.encode(&self.certificate)},
                "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}],
                "matchConditions": [{
                    "name": "opted-in",
                    "expression": "has(object.metadata.annotations) && 'sidecar.io/inject' in object.metadata.annotations",
                }],
            }],
        }))?;
        Api::all(client.clone()).create(&PostParams::default(), &configuration).await?;
        // The API server picks up the configuration within about a second.
        tokio::time::sleep(Duration::from_secs(5)).await;
        Ok(())
    }

    pub(crate) async fn unregister_webhook(client: &Client) -> Result<(), BenchError> {
        let api = Api::<MutatingWebhookConfiguration>::all(client.clone());
        api.delete(WEBHOOK_CONFIG_NAME, &DeleteParams::default()).await?;
        Ok(())
    }
}

impl Drop for OperatorProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn operator_path() -> io::Result<PathBuf> {
    Ok(env::current_exe()?.with_file_name("operator"))
}

async fn is_ready(admin: SocketAddr) -> bool {
    fetch(admin, "/readyz").await.is_ok_and(|response| response.starts_with("HTTP/1.1 200"))
}

/// Returns the response to a GET request, including its headers.
async fn fetch(admin: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(admin).await?;
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n").as_bytes())
        .await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}
