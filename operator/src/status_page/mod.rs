//! An HTML overview of all policies, for administrators who manage many. It is rendered from the watch
//! caches, so every replica can serve it. Each problem links to its remedy.

pub(crate) mod service_graph;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{ConnectInfo, Request},
    http::StatusCode,
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use crds::{
    names,
    policy::{PodCounts, RolloutPhase, SidecarPolicyStatus, conditions},
};
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Condition, jiff::Timestamp};
use maud::{Html, html};
use operator_diagnosis::dashboard::Dashboard;
use operator_injection::{
    index::{ConfigSyncState, Index, ObjectKey, PolicyInfo},
    inject::InjectSettings,
};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::Instant;
use top_view::document::{self, render_document};

use self::service_graph::ServiceGraph;
use crate::controller::{
    conditions::{is_problem, pluralize},
    pod_counts::{self, DriftedPod, PodDrift},
};

/// Maximum number of policies on the page. Policies with problems are listed first.
const MAX_POLICIES: usize = 300;
const MAX_PODS_PER_POLICY: usize = 20;
/// How long a rendered page is cached. The cost of rendering grows with the number of pods.
const CACHE_TTL: Duration = Duration::from_secs(1);
const SECONDS_PER_DAY: i64 = 86_400;

/// The expiry of a certificate that this replica uses.
pub(crate) struct CertificateExpiry {
    pub(crate) name: &'static str,
    /// Expiry time in seconds since the Unix epoch.
    pub(crate) expiry: Gauge,
    /// Remaining validity below which the page shows a warning.
    pub(crate) warn_before: Duration,
}

/// Renders the operator's status page.
pub(crate) struct StatusPage {
    pub(crate) index: Arc<Index>,
    pub(crate) settings: InjectSettings,
    /// 1 while this replica is the leader.
    pub(crate) leader_gauge: Gauge,
    pub(crate) certificates: Vec<CertificateExpiry>,
    pub(crate) replica_name: String,
    pub(crate) graph: Arc<ServiceGraph>,
}

/// One row of the policy table.
struct PolicyRow {
    policy: String,
    status: SidecarPolicyStatus,
    /// The first condition that indicates a problem.
    problem: Option<Condition>,
    /// Pods that need attention, each with the HTML anchor of the suggested fix.
    problem_pods: Vec<(String, &'static str)>,
}

/// Known problems as (HTML anchor, title, remedy).
const REMEDIES: [(&str, &str, &str); 6] = [
    (
        "policy",
        "A policy is not ready",
        "All or part of its current spec is not in effect, and its sidecars keep their previous \
         configuration. The message in its row says what to fix, and kubectl describe shows all of its \
         conditions.",
    ),
    (
        "missed",
        "Pods have no sidecar",
        "They were created before they were opted in, or while injection was off. Restart them, for \
         example with kubectl rollout restart, or set injection.onMissed: Restart in the policy to let \
         the operator do it.",
    ),
    (
        "behind",
        "Sidecars run a different configuration",
        "They rejected the current configuration or have not received it. kubectl sidecar status shows \
         which sidecars and why.",
    ),
    (
        "outdated",
        "Pods are outdated",
        "New pods get a sidecar with a different image, mode or resources. Restart the outdated pods \
         when convenient, or set injection.onChange: Restart in the policy to let the operator do it.",
    ),
    (
        "rollout",
        "A rollout was halted",
        "A sidecar with the new image failed, so no more pods get that image. Fix injection.image, or \
         set injection.rollout.approvedImage to the image to roll it out to all new pods.",
    ),
    (
        "certificate",
        "A certificate is about to expire",
        "Certificates are normally renewed well before they expire, so renewal must be failing. Check \
         the leader's log for the cause.",
    ),
];

impl StatusPage {
    /// Returns a router that serves the page at `/`, and the service graph at `/dashboard`. It needs the
    /// peer's address as [`ConnectInfo`].
    pub(crate) fn router(self) -> Router {
        let cached: Mutex<Option<(Instant, String)>> = Mutex::default();
        let dashboard = Dashboard::new(self.graph.clone());
        let shared = Arc::new((self, cached));
        let pages = dashboard.router("/dashboard").route(
            "/",
            get(async move || {
                let (page, cached) = &*shared;
                let mut cached = cached.lock();
                let text = match cached.take().filter(|(rendered_at, _)| rendered_at.elapsed() < CACHE_TTL) {
                    Some(fresh) => cached.insert(fresh),
                    None => cached.insert((Instant::now(), page.render(Timestamp::now()))),
                };
                (document::response_headers(), text.1.clone()).into_response()
            }),
        );
        pages.route_layer(middleware::from_fn(require_loopback))
    }

    fn render(&self, now: Timestamp) -> String {
        let mut rows = self.policy_rows();
        rows.sort_by_cached_key(|row| (row.is_healthy(), row.policy.clone()));
        let unhealthy = rows.iter().filter(|row| !row.is_healthy()).count();
        let (class, state) = match unhealthy {
            _ if rows.is_empty() => ("faint", "no policies".to_owned()),
            0 => ("good", format!("{0} of {0} policies ready", rows.len())),
            unhealthy => ("bad", format!("{unhealthy} of {} policies unhealthy", rows.len())),
        };
        let role = if self.leader_gauge.get() > 0 {
            "this replica is the leader"
        } else {
            "another replica is the leader"
        };
        let certificates: Vec<(Html, bool)> =
            self.certificates.iter().map(|certificate| certificate.render_row(now)).collect();
        let certificate_expiring = certificates.iter().any(|(_, has_problem)| *has_problem);
        let main = html! {
            header {
                h1 { "sidecar operator " (env!("CARGO_PKG_VERSION")) " at " (self.replica_name) }
                span class=(class) { (state) }
                span .faint { (role) }
                a .button href="dashboard" { "Service graph" }
            }
            h2 { "Policies" }
            (render_policy_table(&rows))
            h2 { "Certificates" }
            div .table #certificates { table { tbody { @for (row, _) in &certificates { (row) } } } }
            (render_remedies(&rows, certificate_expiring))
        };
        render_document("sidecar operator", &main)
    }

    fn policy_rows(&self) -> Vec<PolicyRow> {
        let namespaced = self.index.policies.entries().into_iter().map(|(key, _)| key);
        let cluster_scoped = self.index.cluster_policies.entries().into_iter();
        let cluster_scoped =
            cluster_scoped.map(|(key, _)| ObjectKey::new("", names::qualify_cluster_policy(&key.name)));
        let infos = namespaced.chain(cluster_scoped).filter_map(|key| self.index.policy_as_written(&key));
        infos.map(|info| self.policy_row(&info)).collect()
    }

    fn policy_row(&self, info: &PolicyInfo) -> PolicyRow {
        let status = info.status().cloned().unwrap_or_default();
        let mut all = status.conditions.iter();
        let problem = all.find(|condition| condition.status != "Unknown" && is_problem(condition)).cloned();
        let keys = match info.key.namespace.as_str() {
            "" => self
                .index
                .pods
                .namespaces()
                .iter()
                .map(|namespace| ObjectKey::new(namespace, &info.key.name))
                .collect(),
            _ => vec![info.key.clone()],
        };
        // Skip the pod scan if the counts show no problems, which is the common case.
        let PodCounts { missed, outdated, behind, .. } = status.pods;
        let pods = if missed + outdated + behind > 0 { self.problem_pods(&keys) } else { Vec::new() };
        PolicyRow { policy: info.key.to_string(), status, problem, problem_pods: pods }
    }

    fn problem_pods(&self, keys: &[ObjectKey]) -> Vec<(String, &'static str)> {
        let mut pods = Vec::new();
        for key in keys {
            let Some(info) = self.index.policy(key) else { continue };
            let Ok(policy) = &info.policy else { continue };
            let drifted = pod_counts::drifted_pods(key, policy, &self.index, &self.settings).into_iter();
            pods.extend(drifted.map(|DriftedPod { pod, drift, .. }| {
                let anchor = match drift {
                    PodDrift::NotInjected => "missed",
                    PodDrift::Outdated => "outdated",
                };
                (format!("{}/{}", key.namespace, pod.name), anchor)
            }));
            // Only the leader has sidecar reports.
            let reports = self.index.sidecar_reports.get(key);
            let statuses = reports.iter().flat_map(|reports| reports.by_pod.values());
            let behind = statuses.filter(|statuses| {
                matches!(statuses.state, ConfigSyncState::Rejected(_) | ConfigSyncState::Outdated)
            });
            pods.extend(behind.map(|statuses| (format!("{}/{}", key.namespace, statuses.pod), "behind")));
        }
        pods.sort();
        pods.truncate(MAX_PODS_PER_POLICY);
        pods
    }
}

impl CertificateExpiry {
    /// Renders the table row. The flag is `true` if the certificate needs attention.
    fn render_row(&self, now: Timestamp) -> (Html, bool) {
        let expiry = self.expiry.get();
        let remaining = expiry - now.as_second();
        let has_problem = remaining < i64::try_from(self.warn_before.as_secs()).unwrap_or(i64::MAX);
        let date = Timestamp::from_second(expiry).map(|date| date.to_string()).unwrap_or_default();
        let text = match remaining {
            _ if expiry == 0 => "not issued yet".to_owned(),
            ..0 => format!("expired at {date}"),
            _ if remaining < 2 * SECONDS_PER_DAY => {
                format!("valid for {}, until {date}", pluralize(remaining / 3_600, "hour", "hours"))
            }
            _ => format!("valid for {} days, until {date}", remaining / SECONDS_PER_DAY),
        };
        let row = html! {
            tr { th scope="row" { (self.name) } td { @if has_problem { a .bad href="#certificate" { (text) } } @else { (text) } } }
        };
        (row, has_problem)
    }
}

/// Rejects other pods, because the pages describe every namespace. A port-forward arrives from loopback, and the
/// API server has authorized it.
async fn require_loopback(
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    if peer.ip().to_canonical().is_loopback() {
        return next.run(request).await;
    }
    let message = "the operator's pages are served only on loopback; open them with kubectl port-forward\n";
    (StatusCode::FORBIDDEN, message).into_response()
}

fn render_policy_table(rows: &[PolicyRow]) -> Html {
    html! {
        @if rows.is_empty() {
            p { "No policies found. " code { "kubectl apply" } " a SidecarPolicy, and annotate pods with " code { "sidecar.io/inject: \"true\"" } "." }
        } @else {
            div .table #policies {
                table {
                    thead { tr {
                        th scope="col" { "POLICY" } th scope="col" { "READY" }
                        @for title in ["PODS", "CURRENT", "BEHIND", "OUTDATED", "MISSED"] { th scope="col" .number { (title) } }
                        th scope="col" { "ROLLOUT" } th scope="col" { "PROBLEMS" }
                    } }
                    tbody {
                        @for row in rows.iter().take(MAX_POLICIES) { (row.render()) }
                        @if rows.len() > MAX_POLICIES {
                            tr { th colspan="9" { (rows.len() - MAX_POLICIES) " more; run " code { "kubectl get sidecarpolicies -A" } } }
                        }
                    }
                }
            }
        }
    }
}

impl PolicyRow {
    fn render(&self) -> Html {
        let pods = self.status.pods;
        let ready = self.status.conditions.iter().find(|condition| condition.type_ == conditions::READY);
        let ready = ready.map_or("Unknown", |ready| ready.status.as_str());
        let count_cell = |count: u32, remedy: &str| {
            html! { td .number { @if count > 0 { a .warning href=(format!("#{remedy}")) { (count) } } @else { "0" } } }
        };
        html! {
            tr .top {
                th scope="row" { (self.policy) }
                td { @if ready == "True" { span .good { "yes" } } @else { a .bad href="#policy" { (if ready == "False" { "no" } else { "unknown" }) } } }
                td .number { (pods.matched) }
                td .number { (pods.current) }
                (count_cell(pods.behind, "behind")) (count_cell(pods.outdated, "outdated")) (count_cell(pods.missed, "missed"))
                td { @if let Some(rollout) = &self.status.rollout {
                    @if rollout.phase == RolloutPhase::Halted { a .bad href="#rollout" { "halted" } }
                    @else { (format!("{:?}", rollout.phase).to_lowercase()) }
                    @if let Some(next) = &rollout.next_image { " " code { (next) } }
                } }
                td .wide {
                    @if let Some(problem) = &self.problem { (problem.message) }
                    @if !self.problem_pods.is_empty() {
                        details id=(format!("pods-{}", self.policy)) {
                            summary { "Affected pods" }
                            @for (pod, anchor) in &self.problem_pods { div { (pod) " " a href=(format!("#{anchor}")) { (anchor) } } }
                        }
                    }
                }
            }
        }
    }

    fn is_healthy(&self) -> bool {
        self.problem.is_none() && self.problem_pods.is_empty()
    }

    fn needs_remedy(&self, remedy: &str) -> bool {
        match remedy {
            "policy" => self
                .status
                .conditions
                .iter()
                .all(|condition| condition.type_ != conditions::READY || condition.status != "True"),
            "missed" => self.status.pods.missed > 0,
            "behind" => self.status.pods.behind > 0,
            "outdated" => self.status.pods.outdated > 0,
            "rollout" => {
                self.status.rollout.as_ref().is_some_and(|rollout| rollout.phase == RolloutPhase::Halted)
            }
            _ => false,
        }
    }
}

/// Renders the remedies for the problems that currently exist.
fn render_remedies(rows: &[PolicyRow], certificate_expiring: bool) -> Html {
    let needed = |remedy: &str| {
        (remedy == "certificate" && certificate_expiring) || rows.iter().any(|row| row.needs_remedy(remedy))
    };
    let needed: Vec<_> = REMEDIES.iter().filter(|(anchor, _, _)| needed(anchor)).collect();
    html! {
        @if !needed.is_empty() {
            h2 { "Remedies" }
            dl { @for (anchor, title, remedy) in needed { dt id=(anchor) { (title) } dd { (remedy) } } }
        }
    }
}

#[cfg(test)]
mod tests {
    use crds::policy::SidecarPolicy;
    use serde_json::{Value, json};
    use tower::Service;

    use super::*;
    use crate::{controller::testing, telemetry};

    const NOW: i64 = 1_790_000_000;

    fn render_page(status: &Value, expiry: i64) -> String {
        new_page(status, expiry).render(Timestamp::from_second(NOW).unwrap())
    }

    fn new_page(status: &Value, expiry: i64) -> StatusPage {
        let index = Index::default();
        let info = testing::add_policy(&index, "shop", "data", "backends: [{addresses: ['10.0.0.1:80']}]");
        testing::add_pod(&index, "shop", "web-1", &[]);
        let mut policy = SidecarPolicy::clone(info.policy.as_ref().unwrap());
        policy.status = serde_json::from_value(status.clone()).unwrap();
        index
            .policies
            .set(info.key.clone(), Some(PolicyInfo { policy: Ok(Arc::new(policy)), ..(*info).clone() }));
        let certificate = CertificateExpiry {
            name: "webhook",
            expiry: Gauge::default(),
            warn_before: Duration::from_secs(3_600),
        };
        certificate.expiry.set(expiry);
        StatusPage {
            index: Arc::new(index),
            settings: testing::context().settings,
            leader_gauge: Gauge::default(),
            certificates: vec![certificate],
            replica_name: "operator-1".to_owned(),
            graph: ServiceGraph::from_fn(|| Box::pin(std::future::pending())),
        }
    }

    fn condition(type_: &str, status: &str, message: &str) -> Value {
        json!({"type": type_, "status": status, "reason": "Reason", "message": message, "lastTransitionTime": "2026-01-01T00:00:00Z"})
    }

    #[tokio::test]
    async fn shows_remedies_only_for_current_problems() {
        let mut permissive = condition("MutualTLS", "False", "");
        permissive["reason"] = json!("Permissive");
        let healthy = json!({"pods": {"matched": 1, "current": 1}, "conditions": [permissive, condition("Ready", "True", "")]});
        let html = render_page(&healthy, NOW + 10 * SECONDS_PER_DAY);
        assert!(html.contains("1 of 1 policies ready") && html.contains("valid for 10 days"), "{html}");
        assert!(!html.contains("Remedies"));

        let conditions = [
            condition("ResolvedRefs", "False", "Service <a> does not exist"),
            condition("Ready", "False", ""),
        ];
        let rollout = json!({"stableImage": "a:1", "nextImage": "a:2", "phase": "Halted", "failed": "pod x"});
        let unhealthy =
            json!({"pods": {"matched": 1, "missed": 1}, "conditions": conditions, "rollout": rollout});
        let html = render_page(&unhealthy, NOW + 60);
        for text in [
            "1 of 1 policies unhealthy",
            "Service &lt;a&gt; does not exist",
            "shop/web-1",
            "another replica is the leader",
            "<code>a:2</code>",
        ] {
            assert!(html.contains(text), "{text} in\n{html}");
        }
        for anchor in ["policy", "missed", "rollout", "certificate"] {
            assert!(html.contains(&format!("href=\"#{anchor}\"")), "{anchor}");
            assert!(html.contains(&format!("<dt id=\"{anchor}\">")), "{anchor}");
        }
        assert!(!html.contains("id=\"outdated\""));
    }

    #[tokio::test]
    async fn only_loopback_peers_get_pages() {
        let admin = telemetry::router(Some(Arc::default()), telemetry::Readiness::new(&[]));
        let mut router = admin.merge(new_page(&json!({}), NOW).router());
        let mut status = async |peer: &str, path: &str| {
            let peer = ConnectInfo(SocketAddr::new(peer.parse().unwrap(), 1));
            let request = Request::get(path).extension(peer).body(axum::body::Body::empty()).unwrap();
            router.call(request).await.unwrap().status()
        };
        for path in ["/", "/dashboard", "/api/context", "/api/snapshot?namespace=shop", "/api/history"] {
            for peer in ["10.0.0.7", "::ffff:10.0.0.7", "fd00::7"] {
                assert_eq!(status(peer, path).await, StatusCode::FORBIDDEN, "{peer} {path}");
            }
        }
        for peer in ["127.0.0.1", "::ffff:127.0.0.1", "::1"] {
            assert_eq!(status(peer, "/").await, StatusCode::OK, "{peer}");
            assert_eq!(status(peer, "/dashboard").await, StatusCode::OK, "{peer}");
        }
        for path in ["/metrics", "/healthz", "/readyz"] {
            assert_eq!(status("10.0.0.7", path).await, StatusCode::OK, "{path}");
        }
    }
}
