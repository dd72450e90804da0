//! The admin endpoints: `/healthz` for liveness, `/readyz` for readiness of all components, and `/metrics`.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Router,
    extract::State,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use parking_lot::Mutex;
use prometheus_client::{encoding::text::encode, registry::Registry};

/// Tracks readiness per component. The process is ready when all components are.
#[derive(Debug, Clone)]
pub struct Readiness(Arc<Mutex<BTreeMap<&'static str, bool>>>);

impl Readiness {
    /// Creates a tracker with all components not ready.
    pub fn new(components: &[&'static str]) -> Self {
        Self(Arc::new(Mutex::new(components.iter().map(|component| (*component, false)).collect())))
    }

    pub fn set(&self, component: &'static str, ready: bool) {
        self.0.lock().insert(component, ready);
    }

    /// Returns the names of the components that are not ready.
    pub(crate) fn not_ready(&self) -> Vec<&'static str> {
        let components = self.0.lock();
        components.iter().filter(|(_, ready)| !**ready).map(|(component, _)| *component).collect()
    }
}

/// Returns the router for the read-only admin endpoints. `/metrics` is served only if a registry is given.
pub fn router(registry: Option<Arc<Registry>>, readiness: Readiness) -> Router {
    let health = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(handle_readyz).with_state(readiness));
    match registry {
        Some(registry) => health.route("/metrics", get(async move || metrics_response(&registry))),
        None => health,
    }
}

async fn handle_readyz(State(readiness): State<Readiness>) -> Response {
    let not_ready = readiness.not_ready();
    if not_ready.is_empty() {
        return "ok\n".into_response();
    }
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {}\n", not_ready.join(", "))).into_response()
}

/// Renders all metrics in the OpenMetrics text format.
pub(super) fn metrics_response(registry: &Registry) -> Response {
    let mut text = String::new();
    if encode(&mut text, registry).is_err() {
        return (StatusCode::INTERNAL_SERVER_ERROR, "failed to encode metrics\n").into_response();
    }
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, content_type)], text).into_response()
}
