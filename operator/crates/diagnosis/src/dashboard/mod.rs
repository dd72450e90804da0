//! The interactive dashboard, which both the operator and `kubectl sidecar dashboard` serve. The page is static,
//! and polls for a [`Snapshot`] of one namespace. Each server's [`DashboardSource`] decides what that reveals.

mod files;
mod graph;
mod history;
mod listeners;
mod snapshot;
mod traffic;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::State,
    http::{HeaderValue, StatusCode, Uri, header},
    middleware::map_response,
    response::{IntoResponse, Response},
    routing::get,
};
use crds::names::is_valid_object_name;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::time::Instant;

use self::history::History;
pub use self::{graph::PodMetrics, snapshot::Snapshot};

type Result<T, E = ErrorResponse> = std::result::Result<T, E>;

/// All viewers of a namespace share a snapshot for this long.
const SNAPSHOT_TTL: Duration = Duration::from_secs(4);
/// The history of the least recently viewed namespace is dropped beyond this number.
const MAX_NAMESPACES: usize = 20;
/// Trusted Types make the browser reject any attempt to parse a string as HTML.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; connect-src 'self'; img-src data:; style-src 'self'; \
    script-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'";

/// Provides the data that the viewers of a dashboard may see.
pub trait DashboardSource: Send + Sync {
    fn context(&self) -> BoxFuture<'_, PageContext>;

    /// Returns `None` while the data is still being collected. An error is shown to the viewer.
    fn snapshot<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<Option<Arc<Snapshot>>, String>>;
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PageContext {
    /// The namespace to show first.
    pub namespace: String,
    /// The namespaces with sidecars, or `None` if the viewer may not list them.
    pub namespaces: Option<Vec<String>>,
    /// Whether snapshots have pods and listeners, and requests can be tapped.
    pub has_details: bool,
    /// The flags that select the cluster in a suggested command.
    pub context_flags: String,
}

pub struct Dashboard {
    source: Arc<dyn DashboardSource>,
    /// The most recently viewed namespace is first.
    namespaces: Mutex<VecDeque<Arc<ViewedNamespace>>>,
}

#[derive(Default)]
struct ViewedNamespace {
    name: String,
    /// Locked during a refresh, so that concurrent viewers share it.
    latest: tokio::sync::Mutex<Option<(Instant, Arc<Snapshot>)>>,
    history: Mutex<History>,
}

pub type ErrorResponse = (StatusCode, String);

impl Dashboard {
    pub fn new(source: Arc<dyn DashboardSource>) -> Arc<Self> {
        Arc::new(Self { source, namespaces: Mutex::default() })
    }

    /// Returns a router that serves the page at `page_path`, and its files and data next to it.
    pub fn router(self: Arc<Self>, page_path: &str) -> Router {
        Router::new()
            .route("/api/context", get(handle_context))
            .route("/api/snapshot", get(handle_snapshot))
            .route("/api/history", get(handle_history))
            .with_state(self)
            .merge(files::router(page_path))
            .route_layer(map_response(add_security_headers))
    }

    /// Returns a current snapshot of the namespace in the query.
    pub async fn snapshot(&self, uri: &Uri) -> Result<Option<Arc<Snapshot>>> {
        let namespace = self.namespace(uri)?;
        let mut latest = namespace.latest.lock().await;
        if latest.as_ref().is_none_or(|(taken_at, _)| taken_at.elapsed() >= SNAPSHOT_TTL) {
            let snapshot = self.source.snapshot(&namespace.name).await;
            let Some(snapshot) = snapshot.map_err(|message| (StatusCode::BAD_GATEWAY, message))? else {
                return Ok(None);
            };
            namespace.history.lock().record(&snapshot);
            *latest = Some((Instant::now(), snapshot));
        }
        Ok(latest.as_ref().map(|(_, snapshot)| Arc::clone(snapshot)))
    }

    fn namespace(&self, uri: &Uri) -> Result<Arc<ViewedNamespace>> {
        let name = query_value(uri, "namespace").unwrap_or_default();
        // The name becomes part of the API server's URLs.
        if !is_valid_object_name(&name) {
            return Err((StatusCode::BAD_REQUEST, format!("{name:?} is not a valid namespace name")));
        }
        let mut namespaces = self.namespaces.lock();
        let index = namespaces.iter().position(|namespace| namespace.name == name);
        let namespace = index.and_then(|index| namespaces.remove(index));
        let namespace = namespace.unwrap_or_else(|| Arc::new(ViewedNamespace { name, ..Default::default() }));
        namespaces.push_front(Arc::clone(&namespace));
        namespaces.truncate(MAX_NAMESPACES);
        Ok(namespace)
    }
}

/// Returns a query parameter, unless it is missing or empty.
pub fn query_value(uri: &Uri, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(uri.query()?.as_bytes());
    pairs.find(|(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.into_owned())
}

async fn handle_context(State(dashboard): State<Arc<Dashboard>>) -> Result<Response> {
    json_response(&dashboard.source.context().await)
}

async fn handle_snapshot(State(dashboard): State<Arc<Dashboard>>, uri: Uri) -> Result<Response> {
    json_response(&dashboard.snapshot(&uri).await?.as_deref())
}

async fn handle_history(State(dashboard): State<Arc<Dashboard>>, uri: Uri) -> Result<Response> {
    let node = query_value(&uri, "node").unwrap_or_default();
    json_response(&dashboard.namespace(&uri)?.history.lock().points(&node))
}

fn json_response(value: &impl Serialize) -> Result<Response> {
    let body =
        serde_json::to_vec(value).map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("cache-control", "no-store"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
