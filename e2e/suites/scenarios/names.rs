//! Service capture: applications keep their URLs, and the Service's names or IPs are routed to the sidecar.

use anyhow::{Context, Result, ensure};
use crds::{names::annotations, policy::conditions};
use e2e::{LoadGenerator, Namespace, with_namespace};
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::manifests::{BACKEND_PORT, LOAD_REPORT_PORT, backends, pod, policy, with_injection_enabled};

/// Arguments for backends that always have requests in flight and exit abruptly.
const CRASHING_BACKEND_ARGS: &[&str] = &["--delay", "20ms", "--drain", "0s"];

/// A policy that captures `service`. It lists no backends, so traffic goes to the Service's own endpoints.
pub(super) fn capture_policy(service: &str) -> Value {
    long_drain_policy(&[json!({"name": service, "service": {"name": service, "port": 80}})])
}

/// A policy with a long drain timeout, so that open connections survive when a listener is replaced.
fn long_drain_policy(listeners: &[Value]) -> Value {
    let mut policy = policy("names", listeners);
    policy["spec"]["injection"]["drainTimeout"] = json!("2m");
    policy
}

/// A pod that continuously sends requests to `url`.
fn client_pod(name: &str, url: &str) -> Value {
    let report_port = LOAD_REPORT_PORT.to_string();
    with_injection_enabled(pod(name, &LoadGenerator::container_args(url, &report_port)))
}

async fn crash_backend(ns: &Namespace, backend: &str) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}/pods/{backend}:{BACKEND_PORT}/proxy/crash", ns.name);
    ns.kubectl(&["create", "--raw", &path, "-f", "/dev/null"], "").await?.require_failure().map(drop)
}

#[tokio::test]
async fn captured_service_survives_backend_crash() -> Result<()> {
    with_namespace("names", async |ns| {
        ns.apply(&backends("web", 3, CRASHING_BACKEND_ARGS)).await?;
        ns.apply_policy(&capture_policy("web")).await?;
        let web = ns.wait_for_rollout("web").await?;
        let full = format!("http://web.{}.svc.cluster.local/", ns.name);
        ns.apply(&[client_pod("short", "http://web/"), client_pod("full", &full)]).await?;
        let short = LoadGenerator::attach(ns, "short").await?;
        let full = LoadGenerator::attach(ns, "full").await?;
        for load in [&short, &full] {
            let backend_counts = load.wait_for_requests(300).await?;
            ensure!(
                backend_counts.len() == 3,
                "{} should reach three backends: {backend_counts:?}",
                load.pod
            );
        }
        crash_backend(ns, &web[0].name_any()).await?;
        short.wait_for_requests(200).await?;
        full.wait_for_requests(200).await?;

        // Running pods keep the captured name, and their sidecars pass the traffic through.
        ns.apply_policy(&long_drain_policy(&[])).await?;
        short.wait_for_requests(200).await?;
        ns.wait_for_rollout("web").await?;
        ns.apply_policy(&capture_policy("web")).await?;
        short.wait_for_requests(200).await?;
        full.ensure_no_failures().await?;
        short.ensure_no_failures().await.map(drop)
    })
    .await
}

/// Returns a script that connects to every alias of a Service with three clients: curl and Python (glibc
/// resolver), and Go (its own resolver).
fn connect_script(aliases: &str, pod_ip: &str) -> String {
    format!(
        r#"aliases=({aliases})
list=$(IFS=,; echo "${{aliases[*]}}")
e2e/cluster/control inside {pod_ip} curl -sSfo /dev/null -w '%{{remote_ip}}:%{{remote_port}}\n' "http://{{$list}}/"
e2e/cluster/control inside {pod_ip} python3 -c '
import socket, sys
for name in sys.argv[1:]:
    print(*socket.create_connection((name, 80)).getpeername(), sep=":")' "${{aliases[@]}}"
e2e/cluster/tools/build run -exec '../control inside {pod_ip}' ./dial "${{aliases[@]/%/:80}}""#
    )
}

#[tokio::test]
async fn all_resolvers_resolve_aliases_to_sidecar() -> Result<()> {
    with_namespace("aliases", async |ns| {
        let enforced = [("pod-security.kubernetes.io/enforce", "restricted")];
        ns.with_extra_namespace(&enforced, async |restricted| {
            restricted.apply(&backends("web", 1, &[])).await?;
            restricted.apply_policy(&capture_policy("web")).await?;
            restricted.wait_for_rollout("web").await?;
            restricted.apply(&[with_injection_enabled(pod("client", &["sleep"]))]).await?;
            let client = restricted.wait_for_pod_ready("client").await?;
            let address = client.status.and_then(|status| status.pod_ip).context("the pod has no address")?;
            let name = &restricted.name;
            let aliases = format!("web web.{name} web.{name}.svc web.{name}.svc.cluster.local");
            let reached = restricted
                .cluster
                .shell(&connect_script(&aliases, &address))
                .await?
                .require_success()?
                .stdout;
            ensure!(reached == "127.80.0.1:80\n".repeat(12), "{reached}");
            Ok(())
        })
        .await
    })
    .await
}

#[tokio::test]
async fn port_conflict_skips_capture() -> Result<()> {
    with_namespace("same-port", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.apply_policy(&capture_policy("web")).await?;
        ns.wait_for_rollout("web").await?;
        let mut client = client_pod("client", "http://web/");
        client["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80}]);
        ns.apply(&[client]).await?;
        let load = LoadGenerator::attach(ns, "client").await?;
        load.wait_for_requests(50).await?;
        let annotation = ns
            .wait_for_pod_ready("client")
            .await?
            .annotations()
            .get(annotations::NOT_INTERCEPTED_HOSTS)
            .cloned();
        let annotation = annotation.context("the pod has no annotation for uncaptured names")?;
        ensure!(annotation.contains("uses port 80 too"), "{annotation}");
        let (_, message) = ns.wait_for_condition("names", conditions::CONFLICTED, "True").await?;
        ensure!(message.contains("In pod client, web:80 is called directly"), "{message}");
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn headless_service_serves_named_target_port() -> Result<()> {
    with_namespace("headless", async |ns| {
        let mut manifests = backends("web", 2, &[]);
        manifests[1]["spec"]["clusterIP"] = json!("None");
        ns.apply(&manifests).await?;
        ns.apply_policy(&capture_policy("web")).await?;
        ns.wait_for_rollout("web").await?;
        ns.apply(&[client_pod("client", &format!("http://web:{BACKEND_PORT}/"))]).await?;
        let captured =
            ns.wait_for_pod_ready("client").await?.annotations().get(annotations::INTERCEPTED_PORTS).cloned();
        let captured = captured.context("the pod captures no name")?;
        ensure!(captured.starts_with(&format!("127.80.0.1:{BACKEND_PORT}=")), "{captured}");
        let load = LoadGenerator::attach(ns, "client").await?;
        let backend_counts = load.wait_for_requests(100).await?;
        ensure!(backend_counts.len() == 2, "expected two backends: {backend_counts:?}");
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

/// Backends whose Service uses a port on which the clients also listen.
fn backends_on_client_port() -> Vec<Value> {
    let mut web = backends("web", 3, CRASHING_BACKEND_ARGS);
    web[1]["spec"]["ports"][0]["port"] = json!(LOAD_REPORT_PORT);
    web
}

pub(super) fn redirect_policy() -> Value {
    let mut policy =
        long_drain_policy(&[json!({"name": "web", "service": {"name": "web", "port": LOAD_REPORT_PORT}})]);
    policy["spec"]["capture"] = json!("Redirect");
    policy
}

/// A client that listens on the wildcard address, on the same port that it calls.
fn listening_client() -> Value {
    let mut client = client_pod("client", &format!("http://web:{LOAD_REPORT_PORT}/"));
    client["spec"]["containers"][0]["ports"] = json!([{"containerPort": LOAD_REPORT_PORT}]);
    client
}

#[tokio::test]
async fn redirect_mode_balances_despite_port_conflict() -> Result<()> {
    with_namespace("redirected", async |ns| {
        ns.apply(&backends_on_client_port()).await?;
        ns.apply_policy(&redirect_policy()).await?;
        let web = ns.wait_for_rollout("web").await?;
        ns.apply(&[listening_client()]).await?;
        let load = LoadGenerator::attach(ns, "client").await?;
        let backend_counts = load.wait_for_requests(300).await?;
        ensure!(backend_counts.len() == 3, "expected three backends: {backend_counts:?}");
        let pod = ns.wait_for_pod_ready("client").await?;
        let annotation = pod
            .annotations()
            .get(annotations::REDIRECTED_SERVICES)
            .context("the pod has no redirected Service")?;
        ensure!(annotation.contains(&format!("{}/web", ns.name)), "{annotation}");
        crash_backend(ns, &web[0].name_any()).await?;
        load.wait_for_requests(200).await?;

        // Running pods keep their redirect rules, and their sidecars pass the redirected traffic through.
        ns.apply_policy(&long_drain_policy(&[])).await?;
        load.wait_for_requests(200).await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

#[tokio::test]
async fn baseline_namespace_skips_redirect() -> Result<()> {
    with_namespace("unredirected", async |ns| {
        let enforced = [("pod-security.kubernetes.io/enforce", "baseline")];
        ns.with_extra_namespace(&enforced, async |baseline| {
            baseline.apply(&backends_on_client_port()).await?;
            baseline.apply_policy(&redirect_policy()).await?;
            baseline.wait_for_rollout("web").await?;
            let warnings = baseline.apply(&[listening_client()]).await?;
            ensure!(warnings.contains("capture: Redirect has no effect"), "{warnings}");
            let load = LoadGenerator::attach(baseline, "client").await?;
            load.wait_for_requests(50).await?;
            load.ensure_no_failures().await.map(drop)
        })
        .await
    })
    .await
}
