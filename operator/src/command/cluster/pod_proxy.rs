//! Reads a sidecar's admin port through the API server's pod proxy. This needs only the caller's permissions,
//! and no network access to the pod.

use std::time::Duration;

use crds::{
    mesh::{MESH_PATH, MeshReport},
    names::ADMIN_PORT,
};
use http_body_util::{BodyExt, Limited};
use hyper::{Request, StatusCode};
use kube::{Client, client::Body};
use tokio::time::timeout;
use top_view::{MetricsSource, SourceError};

use crate::sidecars::{self, QueryError, SidecarReport};

/// Maximum number of sidecars that a command queries concurrently.
pub(crate) const MAX_CONCURRENT_QUERIES: usize = 16;
/// Timeout for one request to a sidecar.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum response size. This is enough for 16 listeners with 1,000 backends each.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
#[error("you lack permission to get pods/proxy")]
struct ProxyForbidden;

/// The admin port of one pod's sidecar.
pub(crate) struct PodProxy {
    client: Client,
    base_path: String,
}

impl PodProxy {
    pub(crate) fn new(client: &Client, namespace: &str, pod: &str) -> Self {
        let base_path = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{ADMIN_PORT}/proxy");
        Self { client: client.clone(), base_path }
    }

    /// Returns the sidecar's report, or a short reason why there is none.
    pub(crate) async fn query_status(&self) -> Result<SidecarReport, String> {
        sidecars::query(|path| self.get(path)).await.map_err(|error| match error {
            QueryError::Unreachable(cause) if cause.is::<ProxyForbidden>() => cause.to_string(),
            _ => "no response".to_owned(),
        })
    }

    /// Returns the sidecar's traffic, `None` if it is not in a mesh, or a short reason why that is unknown.
    pub(crate) async fn query_mesh(&self) -> Result<Option<MeshReport>, String> {
        let body = self.get(MESH_PATH).await.map_err(|error| match error.is::<ProxyForbidden>() {
            true => format!("{error}, or the policy sets injection.localMetrics"),
            false => error.to_string(),
        })?;
        let report = body.map(|body| serde_json::from_slice(&body)).transpose();
        report.map_err(|_| QueryError::InvalidResponse.to_string())
    }

    /// Returns the body at `path`, or `None` on 404.
    async fn get(&self, path: &str) -> Result<Option<Vec<u8>>, SourceError> {
        let request = Request::get(format!("{}{path}", self.base_path)).body(Body::empty())?;
        let response = timeout(QUERY_TIMEOUT, self.send(request)).await;
        response.map_err(|_| format!("no response within {} s", QUERY_TIMEOUT.as_secs()))?
    }

    async fn send(&self, request: Request<Body>) -> Result<Option<Vec<u8>>, SourceError> {
        let response = self.client.send(request).await?;
        match response.status() {
            StatusCode::OK => Ok(Some(
                Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?.to_bytes().to_vec(),
            )),
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::FORBIDDEN => Err(ProxyForbidden.into()),
            status => Err(format!("the API server returned {status}").into()),
        }
    }
}

impl MetricsSource for PodProxy {
    async fn scrape(&self) -> Result<String, SourceError> {
        Ok(String::from_utf8(self.get("/metrics").await?.ok_or("pod not found")?)?)
    }
}
