//! A stand-in for a third-party mutating webhook that runs before or after the operator's.

use std::{path::PathBuf, sync::Arc};

use anyhow::Context;
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use crds::names;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use rustls::{
    ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use serde_json::{Value, json};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{log_progress, mesh, server};

const MAX_REVIEW_BYTES: usize = 8 << 20;

#[derive(Debug, Args)]
pub struct WebhookArgs {
    /// Port to listen on.
    #[arg(long, default_value_t = 8443)]
    port: u16,
    /// Directory that contains tls.crt and tls.key.
    #[arg(long)]
    certificate_dir: PathBuf,
    /// How to mutate pods.
    #[arg(long)]
    mode: Mode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Mode {
    /// Adds a label and a container, and sets an environment variable in every existing container.
    Change,
    /// Adds an outdated sidecar to a pod that has no init container.
    AddSidecar,
    /// Adds the volume `sockets`, an `fsGroup` and a shared process namespace, as the Spark operator can.
    AddPodSettings,
    /// Puts an init container first, once, as Vault's `agent-init-first` does.
    InitFirst,
    /// Removes the sidecar.
    RemoveSidecar,
    /// Adds a proxy before all other containers, and routes their probes through it.
    Mesh,
}

impl WebhookArgs {
    pub(super) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let tls = TlsAcceptor::from(Arc::new(self.load_tls_config()?));
        let listener = server::listen_on_all(self.port).await?;
        log_progress(&format!("webhook serves port {}", self.port));
        let mode = self.mode;
        server::serve(listener, Some(tls), stop, move |request| handle_review(mode, request)).await;
        Ok(())
    }

    fn load_tls_config(&self) -> anyhow::Result<ServerConfig> {
        let certificate = self.certificate_dir.join("tls.crt");
        let key = self.certificate_dir.join("tls.key");
        let chain = CertificateDer::pem_file_iter(&certificate)
            .and_then(Iterator::collect)
            .with_context(|| format!("cannot read {}", certificate.display()))?;
        let key =
            PrivateKeyDer::from_pem_file(&key).with_context(|| format!("cannot read {}", key.display()))?;
        let config = testkit::tls::server().with_no_client_auth().with_single_cert(chain, key)?;
        Ok(config)
    }
}

async fn handle_review(mode: Mode, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let result = match Limited::new(request.into_body(), MAX_REVIEW_BYTES).collect().await {
        Ok(body) => respond(mode, &body.to_bytes()),
        Err(error) => Err(anyhow::anyhow!("cannot read the review: {error}")),
    };
    let (status, body) = match result {
        Ok(review) => (StatusCode::OK, review.to_string()),
        Err(error) => (StatusCode::BAD_REQUEST, format!("{error:#}")),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response
}

fn respond(mode: Mode, body: &[u8]) -> anyhow::Result<Value> {
    let review: Value = serde_json::from_slice(body).context("the review is not JSON")?;
    let request = review.get("request").context("the review has no request")?;
    let patch = match mode {
        Mode::Change => add_label_env_and_container(&request["object"]),
        Mode::AddSidecar => add_sidecar(&request["object"]),
        Mode::AddPodSettings => add_pod_settings(&request["object"]),
        Mode::InitFirst => prepend_init_container(&request["object"]),
        Mode::RemoveSidecar => remove_sidecar(&request["object"]),
        Mode::Mesh => mesh::injection_patch(&request["object"]),
    };
    Ok(json!({
        "apiVersion": review["apiVersion"],
        "kind": review["kind"],
        "response": {
            "uid": request["uid"],
            "allowed": true,
            "patchType": "JSONPatch",
            "patch": BASE64_STANDARD.encode(Value::from(patch).to_string()),
        },
    }))
}

fn add_label_env_and_container(pod: &Value) -> Vec<Value> {
    // Stay idempotent when reinvoked for a pod that is already patched.
    if containers(pod, "containers").any(|container| container["name"] == "late") {
        return Vec::new();
    }
    let mut patch = vec![match pod["metadata"]["labels"] {
        Value::Object(_) => json!({"op": "add", "path": "/metadata/labels/late", "value": "true"}),
        _ => json!({"op": "add", "path": "/metadata/labels", "value": {"late": "true"}}),
    }];
    for list in ["initContainers", "containers"] {
        for (index, container) in containers(pod, list).enumerate() {
            let env_path = format!("/spec/{list}/{index}/env");
            let variable = json!({"name": "LATE", "value": "true"});
            patch.push(match container["env"] {
                Value::Array(_) => json!({"op": "add", "path": format!("{env_path}/-"), "value": variable}),
                _ => json!({"op": "add", "path": env_path, "value": [variable]}),
            });
        }
    }
    let extra_container = json!({
        "name": "late",
        "image": pod["spec"]["containers"][0]["image"],
        "imagePullPolicy": "IfNotPresent",
        "args": ["sleep"],
    });
    patch.push(json!({"op": "add", "path": "/spec/containers/-", "value": extra_container}));
    patch
}

fn add_sidecar(pod: &Value) -> Vec<Value> {
    if containers(pod, "initContainers").next().is_some() {
        return Vec::new();
    }
    let sidecar = json!({
        "name": names::SIDECAR_CONTAINER,
        "image": "sidecar:old",
        "restartPolicy": "Always",
        "volumeMounts": [{"name": names::volumes::CONFIG, "mountPath": "/etc/sidecar"}],
    });
    vec![json!({"op": "add", "path": "/spec/initContainers", "value": [sidecar]})]
}

fn add_pod_settings(pod: &Value) -> Vec<Value> {
    let mut volumes = pod["spec"]["volumes"].as_array().cloned().unwrap_or_default();
    if volumes.iter().all(|volume| volume["name"] != "sockets") {
        volumes.push(json!({"name": "sockets", "emptyDir": {}}));
    }
    vec![
        json!({"op": "add", "path": "/spec/volumes", "value": volumes}),
        json!({"op": "add", "path": "/spec/securityContext", "value": {"fsGroup": 185}}),
        json!({"op": "add", "path": "/spec/shareProcessNamespace", "value": true}),
    ]
}

fn prepend_init_container(pod: &Value) -> Vec<Value> {
    let mut list: Vec<Value> = containers(pod, "initContainers").cloned().collect();
    if list.iter().any(|container| container["name"] == "first") {
        return Vec::new();
    }
    list.insert(0, json!({"name": "first", "image": pod["spec"]["containers"][0]["image"]}));
    vec![json!({"op": "add", "path": "/spec/initContainers", "value": list})]
}

fn remove_sidecar(pod: &Value) -> Vec<Value> {
    ["initContainers", "containers"]
        .into_iter()
        .filter_map(|list| {
            let index =
                containers(pod, list).position(|container| container["name"] == names::SIDECAR_CONTAINER)?;
            Some(json!({"op": "remove", "path": format!("/spec/{list}/{index}")}))
        })
        .collect()
}

fn containers<'a>(pod: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> {
    pod["spec"][list].as_array().into_iter().flatten()
}
