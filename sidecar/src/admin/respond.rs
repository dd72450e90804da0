//! Routes admin requests by method and path.

use std::{env, fs, sync::Arc, time::Duration};

use bytes::Bytes;
use crds::{admin::STATUS_PATH, mesh::MESH_PATH, names::aws};
use http_body_util::Full;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{ALLOW, CONTENT_TYPE, HeaderValue, USER_AGENT},
};
use parking_lot::Mutex;
use prometheus_client::{encoding::text::encode, registry::Registry};
use serde::Serialize;
use sidecar_mesh::{AppProbes, MeshState};
use sidecar_s3_cache::credentials;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use top_view::{Dashboard, document};

use super::{LifecyclePhase, SidecarHealth, caller::AdminCaller};

const TEXT_CONTENT_TYPE: &str = "text/plain; charset=utf-8";
const JSON_CONTENT_TYPE: &str = "application/json";
const OPEN_METRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// How long the kubelet's probe of `/ready` waits for startup to finish. A failed probe is repeated only after a
/// second, and the application waits for it. This is below the shortest timeout that a probe can have.
const STARTUP_PROBE_WAIT_TIMEOUT: Duration = Duration::from_millis(800);

/// The admin request handlers and their state.
pub struct AdminEndpoints {
    health: Arc<SidecarHealth>,
    registry: Registry,
    /// Canceled by `POST /quit`. `None` if the application may not stop the sidecar.
    pub(crate) quit_token: Option<CancellationToken>,
    /// Whether `/metrics` and the status page are restricted to processes in the pod.
    pub(crate) local_metrics: bool,
    /// The pod or host name shown on the status page.
    instance_name: String,
    status_page: Mutex<Dashboard>,
    /// Serves AWS credentials to processes in the pod.
    pub(crate) credentials: Arc<credentials::CredentialsEndpoint>,
    pub(super) app_probes: AppProbes,
    /// The source of the traffic report, if the pod is in a mesh.
    pub(crate) mesh: Option<Arc<MeshState>>,
}

impl AdminEndpoints {
    pub fn new(health: Arc<SidecarHealth>, registry: Registry) -> Self {
        let name = env::var("POD_NAME").or_else(|_| fs::read_to_string("/proc/sys/kernel/hostname"));
        let name = name.unwrap_or_default().trim().to_owned();
        Self {
            health,
            registry,
            quit_token: None,
            local_metrics: false,
            instance_name: name,
            status_page: Mutex::default(),
            credentials: Arc::default(),
            app_probes: AppProbes::from_env(),
            mesh: None,
        }
    }

    pub(super) fn keeps_caller_address(&self) -> bool {
        self.mesh.as_ref().is_some_and(|mesh| mesh.keeps_caller_address())
    }

    pub(super) async fn serve<B>(&self, request: &Request<B>, caller: AdminCaller) -> Response<Full<Bytes>> {
        let method = request.method();
        let path = request.uri().path();
        if path == aws::CREDENTIALS_ENDPOINT_PATH || path == aws::RELAY_ENDPOINT_PATH {
            return super::credentials::respond(&self.credentials, path, method, request.headers(), caller)
                .await;
        }
        if path == "/ready" && is_kubelet_probe(request) {
            let mut phase = self.health.subscribe_phase();
            let startup = phase.wait_for(|phase| !matches!(phase, LifecyclePhase::Starting(_)));
            // After a timeout, the response lists the conditions that startup is waiting for.
            let _ = timeout(STARTUP_PROBE_WAIT_TIMEOUT, startup).await;
        }
        if path != "/live" {
            self.health.refresh().await;
        }
        self.respond(method, path, caller)
    }

    pub(super) fn respond(&self, method: &Method, path: &str, caller: AdminCaller) -> Response<Full<Bytes>> {
        if let Some(quit_token) = self.quit_token.as_ref().filter(|_| path == "/quit") {
            return handle_quit(quit_token, method, caller);
        }
        let is_known_path = matches!(path, "/" | "/live" | "/ready" | "/metrics" | STATUS_PATH | MESH_PATH);
        if is_known_path && method != Method::GET && method != Method::HEAD {
            return method_not_allowed("GET, HEAD", "only GET and HEAD are allowed\n");
        }
        if self.local_metrics && caller == AdminCaller::Remote && matches!(path, "/" | "/metrics" | MESH_PATH)
        {
            let message = "only processes in the pod may access this endpoint; add a listener to the policy to allow other clients\n";
            return text_response(StatusCode::FORBIDDEN, message);
        }
        match path {
            "/" => self.handle_status_page(),
            "/live" => self.handle_live(),
            "/ready" => self.handle_ready(),
            "/metrics" => self.handle_metrics(),
            STATUS_PATH => json_response(&self.health.config_status()),
            MESH_PATH => match &self.mesh {
                Some(mesh) => json_response(&mesh.report()),
                None => text_response(StatusCode::NOT_FOUND, "this pod is not in a mesh\n"),
            },
            _ => text_response(
                StatusCode::NOT_FOUND,
                "not found; available paths are /, /live, /ready, /metrics and /status\n",
            ),
        }
    }

    fn handle_live(&self) -> Response<Full<Bytes>> {
        if self.health.is_live() {
            text_response(StatusCode::OK, "live\n")
        } else {
            text_response(
                StatusCode::SERVICE_UNAVAILABLE,
                "the control loop is stuck and the kubelet will restart the sidecar; please report this and include the log\n",
            )
        }
    }

    fn handle_ready(&self) -> Response<Full<Bytes>> {
        match self.health.phase() {
            LifecyclePhase::Started => {
                let warnings = self.health.warnings().into_iter().map(|warning| warning + "\n");
                text_response(StatusCode::OK, "ready\n".to_owned() + &warnings.collect::<String>())
            }
            LifecyclePhase::Draining => text_response(StatusCode::SERVICE_UNAVAILABLE, "draining\n"),
            LifecyclePhase::Starting(waiting) => {
                let lines = waiting.into_iter().map(|reason| reason + "\n");
                text_response(StatusCode::SERVICE_UNAVAILABLE, lines.collect::<String>())
            }
        }
    }

    fn handle_metrics(&self) -> Response<Full<Bytes>> {
        match self.encode_metrics() {
            Ok(body) => build_response(StatusCode::OK, OPEN_METRICS_CONTENT_TYPE, body),
            Err(error) => internal_error("encode metrics", error),
        }
    }

    fn encode_metrics(&self) -> Result<String, std::fmt::Error> {
        let mut body = String::new();
        encode(&mut body, &self.registry).map(|()| body)
    }

    /// Renders the `sidecar top` view as an HTML page.
    fn handle_status_page(&self) -> Response<Full<Bytes>> {
        let notes = self.health.warnings();
        let mut status_page = self.status_page.lock();
        match status_page.render(&self.instance_name, &notes, || self.encode_metrics().unwrap_or_default()) {
            Ok(page) => {
                let mut response = Response::new(Full::from(page));
                for (name, value) in document::response_headers() {
                    response.headers_mut().insert(name, HeaderValue::from_static(value));
                }
                response
            }
            Err(error) => internal_error("render the status page", error),
        }
    }
}

fn is_kubelet_probe<B>(request: &Request<B>) -> bool {
    request.headers().get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"kube-probe/"))
}

fn handle_quit(
    quit_token: &CancellationToken,
    method: &Method,
    caller: AdminCaller,
) -> Response<Full<Bytes>> {
    if method != Method::POST {
        return method_not_allowed("POST", "only POST is allowed\n");
    }
    if caller != AdminCaller::LocalProcess {
        return text_response(
            StatusCode::FORBIDDEN,
            "only processes in the pod may stop the sidecar; connect directly to 127.0.0.1, not through a listener\n",
        );
    }
    quit_token.cancel();
    text_response(StatusCode::OK, "ending\n")
}

fn json_response(value: &impl Serialize) -> Response<Full<Bytes>> {
    match serde_json::to_string(value) {
        Ok(body) => build_response(StatusCode::OK, JSON_CONTENT_TYPE, body + "\n"),
        Err(error) => internal_error("serialize the response", error),
    }
}

fn method_not_allowed(allowed: &'static str, message: &str) -> Response<Full<Bytes>> {
    let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, message);
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

fn internal_error(action: &str, error: impl std::fmt::Display) -> Response<Full<Bytes>> {
    text_response(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to {action}: {error}\n"))
}

pub(super) fn text_response(status: StatusCode, body: impl Into<String>) -> Response<Full<Bytes>> {
    build_response(status, TEXT_CONTENT_TYPE, body.into())
}

fn build_response(status: StatusCode, content_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use crds::{
        admin::RejectedConfiguration,
        diagnosis::{Code, SidecarProblem},
    };
    use http_body_util::BodyExt;

    use super::*;
    use sidecar_core::telemetry;

    fn file_problem(message: &str) -> Vec<SidecarProblem> {
        vec![SidecarProblem::new(Code::FileOutdated, "file a", message, "create it")]
    }

    async fn body(response: Response<Full<Bytes>>) -> String {
        String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn kubelet_probe_waits_for_startup() {
        let health = Arc::new(SidecarHealth::new());
        let endpoints = AdminEndpoints::new(health.clone(), Registry::default());
        let probe = async |agent: &str| {
            let request = Request::get("/ready").header(USER_AGENT, agent).body(()).unwrap();
            let started_at = tokio::time::Instant::now();
            let response = endpoints.serve(&request, AdminCaller::Remote).await;
            (response.status(), started_at.elapsed())
        };
        assert_eq!(probe("curl/8").await, (StatusCode::SERVICE_UNAVAILABLE, Duration::ZERO));
        let (status, waited) = probe("kube-probe/1.37").await;
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(waited < Duration::from_secs(1), "the probe would time out after {waited:?}");

        let finish_startup = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            health.set_phase(LifecyclePhase::Started);
        };
        let ((status, waited), ()) = tokio::join!(probe("kube-probe/1.37"), finish_startup);
        assert_eq!(status, StatusCode::OK);
        assert!(waited < STARTUP_PROBE_WAIT_TIMEOUT, "{waited:?}");

        health.set_phase(LifecyclePhase::Draining);
        assert_eq!(probe("kube-probe/1.37").await, (StatusCode::SERVICE_UNAVAILABLE, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn status_of_resting_sidecar_is_current() {
        let health = Arc::new(SidecarHealth::new());
        let endpoints = AdminEndpoints::new(health.clone(), Registry::default());
        health.set_phase(LifecyclePhase::Started);
        tokio::spawn(async move {
            health.wait_for_refresh_request().await;
            health.set_problems(file_problem("file a is missing"));
        });
        tokio::time::sleep(Duration::from_secs(5)).await;
        let request = Request::get(STATUS_PATH).body(()).unwrap();
        let status = body(endpoints.serve(&request, AdminCaller::Remote).await).await;
        assert!(status.contains("file a is missing"), "{status}");
    }

    #[tokio::test]
    async fn ready_lists_pending_conditions_and_warnings() {
        let health = Arc::new(SidecarHealth::new());
        let endpoints = AdminEndpoints::new(health.clone(), Registry::default());
        health.set_phase(LifecyclePhase::Starting(vec!["listener a: not yet".to_owned()]));
        let response = endpoints.respond(&Method::GET, "/ready", AdminCaller::LocalProcess);
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(body(response).await, "listener a: not yet\n");
        health.set_phase(LifecyclePhase::Started);
        assert_eq!(
            endpoints.respond(&Method::GET, "/live", AdminCaller::LocalProcess).status(),
            StatusCode::OK
        );
        assert_eq!(
            body(endpoints.respond(&Method::GET, "/ready", AdminCaller::LocalProcess)).await,
            "ready\n"
        );
        health.set_problems(file_problem("file a is missing"));
        let response = endpoints.respond(&Method::GET, "/ready", AdminCaller::LocalProcess);
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(body(response).await, "ready\nfile a is missing; create it\n");
    }

    #[tokio::test]
    async fn status_reports_active_and_rejected_configs() {
        let health = Arc::new(SidecarHealth::new());
        let endpoints = AdminEndpoints::new(health.clone(), Registry::default());
        let rejected =
            RejectedConfiguration { hash: "0b".to_owned(), problems: vec!["port 80 is taken".to_owned()] };
        health.set_config_status(Some(7), Some("0a".to_owned()), vec![rejected]);
        health.set_problems(file_problem("file a is missing"));
        let response = endpoints.respond(&Method::GET, "/status", AdminCaller::LocalProcess);
        assert_eq!(response.headers()[CONTENT_TYPE], JSON_CONTENT_TYPE);
        let status: serde_json::Value = serde_json::from_str(&body(response).await).unwrap();
        let expected = serde_json::json!({
            "version": env!("CARGO_PKG_VERSION"), "generation": 7, "hash": "0a",
            "configVersion": crds::names::CONFIG_VERSION,
            "refused": [{"hash": "0b", "problems": ["port 80 is taken"]}],
            "problems": [{
                "code": "FileOutdated", "severity": "error", "subject": "file a", "message": "file a is missing",
                "fix": "create it", "failedCalls": 0, "calls": 0,
            }],
            "remarks": ["file a is missing; create it"], "starting": true,
        });
        assert_eq!(status, expected);
    }

    #[tokio::test]
    async fn status_page_is_escaped_with_strict_csp() {
        let mut registry = Registry::default();
        telemetry::metrics::ControlMetrics::register(&mut registry);
        let health = Arc::new(SidecarHealth::new());
        health.set_problems(file_problem("file <a> is missing"));
        let endpoints = AdminEndpoints::new(health, registry);
        let response = endpoints.respond(&Method::GET, "/", AdminCaller::Remote);
        assert_eq!(response.headers()[CONTENT_TYPE], "text/html; charset=utf-8");
        let policy = response.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'"), "{policy}");
        let page = body(response).await;
        assert!(page.contains("file &lt;a&gt; is missing") && page.contains("sidecar 0.1.0"), "{page}");
        assert_eq!(
            endpoints.respond(&Method::POST, "/", AdminCaller::LocalProcess).status(),
            StatusCode::METHOD_NOT_ALLOWED
        );
    }

    #[tokio::test]
    async fn local_metrics_reject_remote_callers() {
        let mut endpoints = AdminEndpoints::new(Arc::new(SidecarHealth::new()), Registry::default());
        endpoints.local_metrics = true;
        for (path, caller, status) in [
            ("/metrics", AdminCaller::Remote, StatusCode::FORBIDDEN),
            ("/", AdminCaller::Remote, StatusCode::FORBIDDEN),
            ("/metrics", AdminCaller::LocalProcess, StatusCode::OK),
            ("/metrics", AdminCaller::ForwardedByListener, StatusCode::OK),
            ("/live", AdminCaller::Remote, StatusCode::OK),
            ("/status", AdminCaller::Remote, StatusCode::OK),
        ] {
            assert_eq!(endpoints.respond(&Method::GET, path, caller).status(), status, "{path} {caller:?}");
        }
    }

    #[tokio::test]
    async fn rejects_unknown_paths_and_methods() {
        let endpoints = AdminEndpoints::new(Arc::new(SidecarHealth::new()), Registry::default());
        assert_eq!(
            endpoints.respond(&Method::POST, "/live", AdminCaller::LocalProcess).status(),
            StatusCode::METHOD_NOT_ALLOWED
        );
        assert_eq!(
            endpoints.respond(&Method::GET, "/quitquitquit", AdminCaller::LocalProcess).status(),
            StatusCode::NOT_FOUND
        );
        assert_eq!(
            endpoints.respond(&Method::POST, "/quitquitquit", AdminCaller::LocalProcess).status(),
            StatusCode::NOT_FOUND
        );
    }

    #[tokio::test]
    async fn quit_requires_opt_in_and_pod_caller() {
        let quit_token = CancellationToken::new();
        let without_quit = AdminEndpoints::new(Arc::new(SidecarHealth::new()), Registry::default());
        assert_eq!(
            without_quit.respond(&Method::POST, "/quit", AdminCaller::LocalProcess).status(),
            StatusCode::NOT_FOUND
        );
        let endpoints = AdminEndpoints { quit_token: Some(quit_token.clone()), ..without_quit };
        assert_eq!(
            endpoints.respond(&Method::POST, "/quit", AdminCaller::Remote).status(),
            StatusCode::FORBIDDEN
        );
        assert_eq!(
            endpoints.respond(&Method::GET, "/quit", AdminCaller::LocalProcess).status(),
            StatusCode::METHOD_NOT_ALLOWED
        );
        assert!(!quit_token.is_cancelled());
        assert_eq!(
            endpoints.respond(&Method::POST, "/quit", AdminCaller::LocalProcess).status(),
            StatusCode::OK
        );
        assert!(quit_token.is_cancelled());
    }

    #[tokio::test]
    async fn metrics_use_openmetrics_format() {
        let mut registry = Registry::default();
        telemetry::process::register(&mut registry);
        let control = telemetry::metrics::ControlMetrics::register(&mut registry);
        control.record_config_rejected();
        control.record_config_applied(Some(7), true);
        let endpoints = AdminEndpoints::new(Arc::new(SidecarHealth::new()), registry);
        let response = endpoints.respond(&Method::GET, "/metrics", AdminCaller::LocalProcess);
        assert_eq!(response.headers()[CONTENT_TYPE], OPEN_METRICS_CONTENT_TYPE);
        let text = body(response).await;
        for line in [
            "sidecar_config_last_reload_success 1",
            "sidecar_config_rejected_total 1",
            "sidecar_config_generation 7",
            "sidecar_build_info{version=\"0.1.0\"} 1",
        ] {
            assert!(text.lines().any(|actual| actual == line), "{line} in\n{text}");
        }
        for name in ["process_cpu_seconds_total", "process_resident_memory_bytes", "process_open_fds"] {
            assert!(text.lines().any(|line| line.starts_with(name)), "{name} in\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }
}
