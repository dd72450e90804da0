//! Reads a sidecar's admin port through the API server's pod proxy. This needs only the caller's permissions,
//! and no network access to the pod. Where a firewall keeps the API server from reaching pods, a port-forward
//! through the kubelet is used instead.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use crds::{
    mesh::{MESH_PATH, MeshReport},
    names::ADMIN_PORT,
};
use futures::{FutureExt, future::select_ok};
use http_body_util::{BodyExt, Limited};
use hyper::{Request, StatusCode};
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client, api::Portforwarder, client::Body};
use operator_diagnosis::{
    errors::format_error,
    plain_http,
    sidecars::{self, QueryError},
};
use operator_injection::sidecar_report::SidecarReport;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use top_view::{MetricsSource, SourceError};

/// Maximum number of sidecars that a command queries concurrently.
pub(crate) const MAX_CONCURRENT_QUERIES: usize = 16;
/// Timeout for one request to a sidecar. It ends before that of a survey, whose error cannot name the cause.
const QUERY_TIMEOUT: Duration = Duration::from_millis(4_900);
/// Time that the proxy gets before a port-forward is tried as well.
const PROXY_HEAD_START: Duration = Duration::from_secs(1);
/// Maximum response size. This is enough for 16 listeners with 1,000 backends each.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// Whether a port-forward gave the last response. The proxy then gets no head start, which would add up over
/// many pods.
static IS_PROXY_BLOCKED: AtomicBool = AtomicBool::new(false);

#[derive(Debug, thiserror::Error)]
#[error(
    "no response on port {ADMIN_PORT} ({0}): if the sidecar is running, open that port to the control plane in \
     your firewall, or get permission for pods/portforward"
)]
struct PortUnreachable(String);

#[derive(Debug, thiserror::Error)]
#[error("you lack permission to get pods/proxy")]
struct ProxyForbidden;

/// The admin port of one pod's sidecar.
pub(crate) struct PodProxy {
    client: Client,
    namespace: String,
    pod: String,
}

/// A port-forward that ends when it is dropped.
struct PortForward(Portforwarder);

impl PodProxy {
    pub(crate) fn new(client: &Client, namespace: &str, pod: &str) -> Self {
        Self { client: client.clone(), namespace: namespace.to_owned(), pod: pod.to_owned() }
    }

    /// Returns the sidecar's report, or a short reason why there is none.
    pub(crate) async fn query_status(&self) -> Result<SidecarReport, String> {
        sidecars::query(|path| self.get(path)).await.map_err(|error| match error {
            QueryError::Unreachable(cause)
                if cause.is::<ProxyForbidden>() || cause.is::<PortUnreachable>() =>
            {
                cause.to_string()
            }
            _ => "no response".to_owned(),
        })
    }

    /// Returns the sidecar's traffic, `None` if it is not in a mesh, or a short reason why that is unknown.
    pub(crate) async fn query_mesh(self) -> Result<Option<MeshReport>, String> {
        let body = self.get(MESH_PATH).await.map_err(|error| match error.is::<ProxyForbidden>() {
            true => format!("{error}, or the policy sets injection.localMetrics"),
            false => error.to_string(),
        })?;
        let report = body.map(|body| serde_json::from_slice(&body)).transpose();
        report.map_err(|_| QueryError::InvalidResponse.to_string())
    }

    /// Returns the body at `path`, or `None` on 404.
    pub(crate) async fn get(&self, path: &str) -> Result<Option<Vec<u8>>, SourceError> {
        match self.get_by_either_route(path).await? {
            (StatusCode::OK, body) => Ok(Some(body)),
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (StatusCode::FORBIDDEN, _) => Err(ProxyForbidden.into()),
            (status, _) => Err(format!("the API server returned {status}").into()),
        }
    }

    async fn get_by_either_route(&self, path: &str) -> Result<(StatusCode, Vec<u8>), PortUnreachable> {
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let start_forward = CancellationToken::new();
        let mut causes = ["timed out".to_owned(), "timed out".to_owned()];
        let [proxy_cause, forward_cause] = &mut causes;
        let proxied = async {
            let response = self.get_by_proxy(path).await.map_err(|error| {
                *proxy_cause = format_error(&*error);
                start_forward.cancel();
            });
            response.inspect(|_| IS_PROXY_BLOCKED.store(false, Relaxed))
        };
        let forwarded = async {
            if !IS_PROXY_BLOCKED.load(Relaxed) {
                let _ = timeout(PROXY_HEAD_START, start_forward.cancelled()).await;
            }
            let response =
                self.get_by_port_forward(path).await.map_err(|error| *forward_cause = format_error(&*error));
            response.inspect(|_| IS_PROXY_BLOCKED.store(true, Relaxed))
        };
        if let Ok(Ok((response, _))) =
            timeout_at(deadline, select_ok([proxied.boxed(), forwarded.boxed()])).await
        {
            return Ok(response);
        }
        Err(PortUnreachable(format!("proxy: {proxy_cause}; port-forward: {forward_cause}")))
    }

    async fn get_by_proxy(&self, path: &str) -> Result<(StatusCode, Vec<u8>), SourceError> {
        let url = format!("/api/v1/namespaces/{}/pods/{}:{ADMIN_PORT}/proxy{path}", self.namespace, self.pod);
        let response = self.client.send(Request::get(url).body(Body::empty())?).await?;
        let status = response.status();
        if status.is_server_error() {
            return Err(format!("the API server returned {status}").into());
        }
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?;
        Ok((status, body.to_bytes().to_vec()))
    }

    async fn get_by_port_forward(&self, path: &str) -> Result<(StatusCode, Vec<u8>), SourceError> {
        let pods = Api::<Pod>::namespaced(self.client.clone(), &self.namespace);
        let mut forward = PortForward(pods.portforward(&self.pod, &[ADMIN_PORT]).await?);
        let stream = forward.0.take_stream(ADMIN_PORT).ok_or("the port was not forwarded")?;
        plain_http::get_over(stream, "localhost", path, MAX_RESPONSE_BYTES).await
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl MetricsSource for PodProxy {
    async fn scrape(&self) -> Result<String, SourceError> {
        Ok(String::from_utf8(self.get("/metrics").await?.ok_or("pod not found")?)?)
    }
}
