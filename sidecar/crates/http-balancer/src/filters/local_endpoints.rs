//! Built-in endpoints that a listener serves itself, compatible with the MinIO sidekick load balancer.
//!
//! Only GET and HEAD are intercepted, so an object uploaded to one of these paths still reaches its bucket.

use crds::config::MinioCompatEndpoints;
use http::StatusCode;
use sidecar_http_types::{
    message::Method,
    reply::{LocalReply, TEXT_CONTENT_TYPE},
};

use super::{FilterAction, FilterContext, FilterResponse, sidekick_page};

/// An endpoint that the listener serves itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalEndpoint {
    Health,
    Certificates,
    Metrics,
}

const OPEN_METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PEM_CONTENT_TYPE: &str = "application/x-pem-file";

impl LocalEndpoint {
    /// Returns the enabled endpoint that a request targets, if any. `path` is the raw path, including the
    /// query.
    pub(super) fn from_request(paths: MinioCompatEndpoints, method: Method, path: &[u8]) -> Option<Self> {
        if paths == MinioCompatEndpoints::default() || !matches!(method, Method::Get | Method::Head) {
            return None;
        }
        let (endpoint, enabled) = match path.split(|byte| *byte == b'?').next() {
            Some(b"/v1/health") => (Self::Health, paths.health),
            Some(b"/v1/certificates") => (Self::Certificates, paths.certificates),
            Some(b"/.prometheus/metrics") => (Self::Metrics, paths.metrics),
            _ => return None,
        };
        enabled.then_some(endpoint)
    }

    /// Returns `true` if the endpoint needs no authentication. Health checkers have no credentials, whereas
    /// backend metrics require them.
    pub(super) fn is_public(self) -> bool {
        matches!(self, Self::Health | Self::Certificates)
    }
}

/// Answers requests for built-in endpoints.
pub(super) fn on_request(context: &FilterContext<'_>) -> FilterAction<'static> {
    let Some(endpoint) = context.local_endpoint else { return FilterAction::Continue };
    let picker = &context.upstream.backends().picker;
    FilterAction::Respond(FilterResponse::Local(match endpoint {
        LocalEndpoint::Health => health_response(picker.has_live_backend(), &picker.unavailable_message),
        LocalEndpoint::Certificates => {
            let tls = context.tls.load();
            certificates_response(tls.as_ref().and_then(|tls| tls.self_signed_pem().map(str::to_owned)))
        }
        LocalEndpoint::Metrics => {
            LocalReply::ok(OPEN_METRICS_CONTENT_TYPE, sidekick_page::render_metrics(&picker.backends))
        }
    }))
}

/// Returns 200 if any backend is live. Otherwise returns a `BackendDown` error that includes `reasons`.
fn health_response(live: bool, reasons: &str) -> LocalReply {
    if live {
        LocalReply::ok(TEXT_CONTENT_TYPE, String::new())
    } else {
        LocalReply::backend_down(reasons, "/v1/health")
    }
}

/// Returns the listener's self-signed certificate, or 404 if it has none.
fn certificates_response(pem: Option<String>) -> LocalReply {
    let not_found = || LocalReply {
        status: StatusCode::NOT_FOUND,
        ..LocalReply::ok(TEXT_CONTENT_TYPE, "this listener has no self-signed certificate\n".to_owned())
    };
    pem.map_or_else(not_found, |pem| LocalReply::ok(PEM_CONTENT_TYPE, pem))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL_ENABLED: MinioCompatEndpoints =
        MinioCompatEndpoints { health: true, certificates: true, metrics: true };

    #[test]
    fn matches_only_enabled_exact_paths() {
        for (path, endpoint) in [
            ("/v1/health", LocalEndpoint::Health),
            ("/v1/certificates", LocalEndpoint::Certificates),
            ("/.prometheus/metrics", LocalEndpoint::Metrics),
        ] {
            assert_eq!(
                LocalEndpoint::from_request(ALL_ENABLED, Method::Get, path.as_bytes()),
                Some(endpoint)
            );
            assert_eq!(
                LocalEndpoint::from_request(ALL_ENABLED, Method::Head, format!("{path}?x=/").as_bytes()),
                Some(endpoint)
            );
            assert_eq!(
                LocalEndpoint::from_request(MinioCompatEndpoints::default(), Method::Get, path.as_bytes()),
                None
            );
            for other in [
                format!("{path}/"),
                path.to_uppercase(),
                format!("/{path}"),
                format!("{path}%3f"),
                format!("/?{path}"),
            ] {
                assert_eq!(
                    LocalEndpoint::from_request(ALL_ENABLED, Method::Get, other.as_bytes()),
                    None,
                    "{other}"
                );
            }
        }
    }

    #[test]
    fn uploads_are_not_intercepted() {
        assert_eq!(LocalEndpoint::from_request(ALL_ENABLED, Method::Other, b"/v1/health"), None);
    }

    #[test]
    fn responses_reflect_backends_and_certificate() {
        assert_eq!(health_response(true, "").status, StatusCode::OK);
        let down = health_response(false, "site a: refused");
        assert_eq!(down.status, StatusCode::BAD_GATEWAY);
        assert!(down.body.contains("<Resource>/v1/health</Resource>"), "{}", down.body);
        assert_eq!(certificates_response(None).status, StatusCode::NOT_FOUND);
        assert_eq!(certificates_response(Some("PEM".to_owned())).body, "PEM");
    }
}
