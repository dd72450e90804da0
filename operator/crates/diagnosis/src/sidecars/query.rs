//! Fetches a sidecar's `/status` and `/mesh`.

use std::net::SocketAddr;

use crds::{
    admin::STATUS_PATH,
    mesh::{MESH_PATH, MeshReport},
};
use hyper::StatusCode;
use operator_injection::sidecar_report::SidecarReport;

use crate::plain_http;

/// A longer status is treated as invalid.
const MAX_RESPONSE_BYTES: usize = 128 << 10;

/// A longer mesh report is treated as invalid.
const MAX_MESH_REPORT_BYTES: usize = 4 << 20;

/// An error querying a sidecar's status.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    #[error("the sidecar is unreachable: {0}")]
    Unreachable(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the response is not from a compatible sidecar")]
    InvalidResponse,
}

/// Queries a sidecar using `get`, which returns the response body, or `None` for a 404.
pub async fn query<F>(get: impl Fn(&'static str) -> F) -> Result<SidecarReport, QueryError>
where
    F: Future<Output = Result<Option<Vec<u8>>, Box<dyn std::error::Error + Send + Sync>>>,
{
    let body = get(STATUS_PATH).await.map_err(QueryError::Unreachable)?;
    body.as_deref().and_then(SidecarReport::from_status).ok_or(QueryError::InvalidResponse)
}

/// Queries the sidecar directly at its admin address.
pub async fn query_direct(address: SocketAddr) -> Result<SidecarReport, QueryError> {
    query(|path| get_direct(address, path, MAX_RESPONSE_BYTES)).await
}

/// Fetches the mesh report directly from a sidecar's admin address. Returns `None` if the sidecar is not in a
/// mesh. The caller must apply a timeout.
pub async fn query_mesh_direct(address: SocketAddr) -> Result<Option<MeshReport>, QueryError> {
    let body =
        get_direct(address, MESH_PATH, MAX_MESH_REPORT_BYTES).await.map_err(QueryError::Unreachable)?;
    body.map(|body| serde_json::from_slice(&body).map_err(|_| QueryError::InvalidResponse)).transpose()
}

async fn get_direct(
    address: SocketAddr,
    path: &str,
    max_bytes: usize,
) -> Result<Option<Vec<u8>>, Box<dyn std::error::Error + Send + Sync>> {
    let (status, body) = plain_http::get(address, &address.to_string(), path, max_bytes).await?;
    match status {
        StatusCode::OK => Ok(Some(body)),
        StatusCode::NOT_FOUND => Ok(None),
        status => Err(format!("unexpected status {status}").into()),
    }
}
