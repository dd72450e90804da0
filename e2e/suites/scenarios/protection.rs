//! Scenarios in which a policy with default settings must protect its traffic, or fail it.

use anyhow::{Result, ensure};
use crds::names::{MESH_TUNNEL_PORT, annotations, labels};
use e2e::{
    Namespace, PacketCapture,
    mesh::{
        POLICY_NAME, ensure_rejected, mesh_policy, protocol_urls, protocols_deployment, protocols_service,
        send, url_host, wait_until_served, with_account,
    },
    with_namespace,
    workload::{HTTP_PORT, METRICS_PORT},
};
use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};
use testkit::manifests::{pod, policy, with_injection_enabled, with_pod_annotation};

const TLS_PORT: u16 = 8443;

fn default_mesh(mesh: Value) -> Value {
    let mut policy = policy(POLICY_NAME, &[]);
    policy["spec"]["mesh"] = mesh;
    policy
}

/// A pod that listens on the same ports as the servers that it calls.
fn listening_caller(name: &str) -> Value {
    let mut caller = pod(name, &["protocols"]);
    caller["spec"]["containers"][0]["ports"] =
        json!([HTTP_PORT, METRICS_PORT].map(|port| json!({"containerPort": port})));
    with_injection_enabled(caller)
}

async fn ensure_pod_is_rejected(ns: &Namespace, pod: Value, words: &[&str]) -> Result<()> {
    let error = ns.try_apply(&[pod]).await?.stderr;
    ensure!(words.iter().all(|word| error.contains(word)), "expected a rejection with {words:?}: {error}");
    Ok(())
}

#[tokio::test]
async fn rules_apply_without_mode_or_capture_to_pinned_pod() -> Result<()> {
    with_namespace("protected-rules", async |ns| {
        let mut capture = PacketCapture::start(&ns.cluster).await?;
        let mut service = protocols_service("pay", "pay");
        service["spec"]["ports"][0]["port"] = json!(HTTP_PORT);
        ns.apply(&[service]).await?;
        let rules = json!({"default": "Deny", "allow": [{"to": ["pay"], "from": ["./web"]}]});
        ns.apply_policy(&default_mesh(rules)).await?;
        let mut pinned = policy("pay-v2", &[]);
        pinned["spec"]["podSelector"] = json!({"matchLabels": {"sidecar-policy": "pinned-only"}});
        pinned["spec"]["kv"] = json!({"name": "pay"});
        ns.apply_policy(&pinned).await?;
        let pay = with_pod_annotation(
            with_injection_enabled(protocols_deployment("pay", 1)),
            annotations::POLICY,
            "pay-v2",
        );
        let callers = ["web", "other"].map(|name| with_account(name, listening_caller(name)));
        ns.apply(
            &[&with_account("pay", pay)[..], &callers.concat(), &[pod("outsider", &["sleep"])]].concat(),
        )
        .await?;
        let mut pods = ns.wait_for_rollout("pay").await?;
        for name in ["web", "other"] {
            pods.push(ns.wait_for_pod_ready(name).await?);
        }
        ns.wait_for_pod_ready("outsider").await?;

        let cluster_ip =
            ns.api::<Service>().get("pay").await?.spec.and_then(|spec| spec.cluster_ip).unwrap_or_default();
        let urls =
            [protocol_urls("pay", HTTP_PORT), protocol_urls(&url_host(cluster_ip.parse()?), HTTP_PORT)]
                .concat();
        wait_until_served(ns, "web", &urls, "order").await?;
        ensure_rejected(ns, "other", &urls).await?;
        ensure_rejected(ns, "outsider", &urls).await?;
        capture.ensure_encrypted(&pods).map(drop)
    })
    .await
}

#[tokio::test]
async fn blocked_tunnel_fails_unless_permissive_is_written() -> Result<()> {
    with_namespace("protected-tunnel", async |ns| {
        ns.apply(&[protocols_service("web", "web")]).await?;
        ns.apply_policy(&mesh_policy("HostsFile", json!({}))).await?;
        ns.apply(&[with_injection_enabled(protocols_deployment("web", 1))]).await?;
        let mut pods = ns.wait_for_rollout("web").await?;
        ns.set_packet_filter(&pods[0], "prerouting", &format!("tcp dport {MESH_TUNNEL_PORT} drop")).await?;
        let mut capture = PacketCapture::start(&ns.cluster).await?;
        ns.apply(&[with_injection_enabled(pod("client", &["sleep"]))]).await?;
        pods.push(ns.wait_for_pod_ready("client").await?);
        let urls = ["http://web/orders".to_owned()];
        let responses = send(ns, "client", &urls, "order").await?;
        ensure!(responses.values().all(Result::is_err), "{responses:?}");
        let seen = capture.connections_between(&pods)?;
        ensure!(seen.plaintext.is_empty(), "{seen:?}");

        ns.apply(&[mesh_policy("HostsFile", json!({"mode": "Permissive"}))]).await?;
        wait_until_served(ns, "client", &urls, "order").await?;
        ensure!(!capture.connections_between(&pods)?.plaintext.is_empty(), "the capture misses plaintext");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn mesh_rejects_pod_that_it_cannot_redirect() -> Result<()> {
    with_namespace("protected-redirect", async |ns| {
        ns.with_extra_namespace(&[(labels::POD_SECURITY, "baseline")], async |baseline| {
            baseline.apply_policy(&default_mesh(json!({}))).await?;
            let web = with_injection_enabled(pod("web", &["sleep"]));
            ensure_pod_is_rejected(baseline, web, &["nodeAgent.enabled", "capture: HostsFile"]).await
        })
        .await
    })
    .await
}

/// The callers and servers of `api` share one policy. The Service leads to a TLS port, so plaintext fails.
fn tls_policy(ns: &Namespace) -> Value {
    let api = json!({"name": "api", "port": HTTP_PORT});
    let site = json!({"name": "main", "backends": [{"service": api}], "tls": {"identity": {}}});
    let app = json!([{"name": "app", "backends": [{"addresses": [format!("127.0.0.1:{HTTP_PORT}")]}]}]);
    let tls = json!({"identity": {"accounts": [format!("{}/web", ns.name)]}});
    policy(
        "tls",
        &[
            json!({"name": "api", "service": api, "sites": [site]}),
            json!({"name": "external", "hostnames": ["api.example.test"], "port": HTTP_PORT, "sites": [site]}),
            json!({"name": "inbound", "address": "0.0.0.0", "port": TLS_PORT, "tls": tls, "sites": app}),
        ],
    )
}

fn tls_service() -> Value {
    let mut service = protocols_service("api", "api");
    service["spec"]["ports"] = json!([{"name": "http", "port": HTTP_PORT, "targetPort": TLS_PORT}, {"name": "metrics", "port": METRICS_PORT}]);
    service
}

#[tokio::test]
async fn port_conflict_does_not_bypass_tls() -> Result<()> {
    with_namespace("protected-tls", async |ns| {
        ns.apply(&[tls_service()]).await?;
        let mut policy = tls_policy(ns);
        ns.apply_policy(&policy).await?;
        ns.apply(&[with_injection_enabled(protocols_deployment("api", 1))]).await?;
        ns.apply(&with_account("web", listening_caller("web"))).await?;
        ns.wait_for_rollout("api").await?;
        ns.wait_for_pod_ready("web").await?;
        for host in ["api", "api.example.test"] {
            let url = format!("http://{host}:{HTTP_PORT}/caller");
            wait_until_served(ns, "web", std::slice::from_ref(&url), "").await?;
            let response = ns.exec("web", &["workload", "call", &url]).await?;
            ensure!(
                response.contains(&format!("/ns/{}/sa/web", ns.name)),
                "{host} did not get TLS: {response}"
            );
        }
        let metrics = wait_until_served(ns, "web", &[format!("http://api:{METRICS_PORT}/")], "").await?;
        ensure!(
            metrics.values().flatten().all(|body| body.starts_with("api-")),
            "the caller answered: {metrics:?}"
        );

        ns.with_extra_namespace(&[(labels::POD_SECURITY, "baseline")], async |baseline| {
            baseline.apply(&[tls_service()]).await?;
            policy["spec"]["http"].as_array_mut().map(|listeners| listeners.remove(1));
            baseline.apply_policy(&policy).await?;
            baseline.apply(&[with_injection_enabled(protocols_deployment("api", 1))]).await?;
            baseline.wait_for_rollout("api").await?;
            ensure_pod_is_rejected(baseline, listening_caller("web"), &["plaintext", "nodeAgent.enabled"])
                .await
        })
        .await
    })
    .await
}
