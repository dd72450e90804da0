//! Simulates the parts of a service mesh that affect other sidecars: its native sidecar starts first, and
//! proxies the kubelet's probes for all other containers.

use std::{collections::BTreeMap, env, sync::Arc, time::Duration};

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{get::KeepAliveClient, server};

/// The port on which Istio's agent serves probes.
const PROBE_PORT: u16 = 15020;
const PROBES_ENV: &str = "PROBES";
const CONTAINER_NAME: &str = "mesh-proxy";
const PROBE_FIELDS: [&str; 3] = ["startupProbe", "livenessProbe", "readinessProbe"];
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Forwards the kubelet's probes to their target containers.
#[derive(Debug, Args)]
pub struct MeshArgs {}

impl MeshArgs {
    pub(super) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let probes = env::var(PROBES_ENV).context("there are no probes")?;
        let probes: Arc<BTreeMap<String, String>> = Arc::new(serde_json::from_str(&probes)?);
        let listener = server::listen_on_all(PROBE_PORT).await?;
        server::serve(listener, None, stop, move |request| respond(Arc::clone(&probes), request)).await;
        Ok(())
    }
}

async fn respond(probes: Arc<BTreeMap<String, String>>, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let probe = async {
        let url = probes.get(request.uri().path()).context("no such probe")?;
        KeepAliveClient::new(url.parse()?)?.send_to_url(http::Method::GET, Bytes::new(), PROBE_TIMEOUT).await
    };
    let (status, body) = probe.await.unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, format!("{error:#}")));
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response
}

/// Returns the JSON patch that injects the mesh proxy, or an empty patch if the pod already has it.
pub(super) fn injection_patch(pod: &Value) -> Vec<Value> {
    let lists = ["initContainers", "containers"];
    let containers = || {
        lists.into_iter().flat_map(|list| {
            let containers = pod["spec"][list].as_array().into_iter().flatten();
            containers.enumerate().map(move |(index, container)| (list, index, container))
        })
    };
    if containers().any(|(_, _, container)| container["name"] == CONTAINER_NAME) {
        return Vec::new();
    }
    let mut patch = Vec::new();
    let mut probes = BTreeMap::new();
    for (list, index, container) in containers() {
        for probe in PROBE_FIELDS.into_iter().filter(|probe| container[probe]["httpGet"].is_object()) {
            let http_get = &container[probe]["httpGet"];
            let path = format!("/app-health/{}/{probe}", container["name"].as_str().unwrap_or_default());
            probes.insert(
                path.clone(),
                format!("http://127.0.0.1:{}{}", http_get["port"], http_get["path"].as_str().unwrap_or("/")),
            );
            let rewritten = json!({"path": path, "port": PROBE_PORT});
            patch.push(json!({"op": "replace", "path": format!("/spec/{list}/{index}/{probe}/httpGet"), "value": rewritten}));
        }
    }
    let proxy = json!({
        "name": CONTAINER_NAME,
        "image": pod["spec"]["containers"][0]["image"],
        "imagePullPolicy": "IfNotPresent",
        "restartPolicy": "Always",
        "args": ["mesh"],
        "env": [{"name": PROBES_ENV, "value": json!(probes).to_string()}],
        "startupProbe": {"tcpSocket": {"port": PROBE_PORT}, "periodSeconds": 1, "failureThreshold": 60},
    });
    // This must be the last patch operation, because inserting the proxy shifts the indices of the other init
    // containers.
    patch.push(match pod["spec"]["initContainers"] {
        Value::Array(_) => json!({"op": "add", "path": "/spec/initContainers/0", "value": proxy}),
        _ => json!({"op": "add", "path": "/spec/initContainers", "value": [proxy]}),
    });
    patch
}
