//! The mesh in Strict mode with `capture: Redirect`, which closes the plaintext ports.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::{mesh::MeshCapture, names::labels, policy::conditions};
use e2e::{
    LoadGenerator, Namespace, PacketCapture,
    mesh::{
        POLICY_NAME, ensure_all, ensure_rejected, fetch_report, mesh_policy, probe, protocol_urls,
        protocols_deployment, protocols_service, send, wait_until_served, with_account,
    },
    with_namespace, with_operator_values,
    workload::{GRPC_PORT, HTTP_PORT, METRICS_PORT, TCP_PORT},
};
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, container, pod, with_injection_enabled},
};

/// Time allowed for the operator's next poll of the sidecars.
const POLL_TIMEOUT: Duration = Duration::from_secs(150);

/// A host through which `db-0` can be reached, and its HTTP port.
type Route = (String, u16);

#[tokio::test]
async fn encrypts_and_closes_ports() -> Result<()> {
    with_namespace("mesh-strict", async |ns| {
        let mut headless = dual_stack_service("db");
        headless["spec"]["clusterIP"] = json!("None");
        ns.apply(&[dual_stack_service("api"), headless]).await?;
        ns.apply_policy(&strict_policy(ns, &["client"])).await?;
        let meshed = |name| with_account(name, with_injection_enabled(pod(name, &["sleep"])));
        ns.apply(&[with_account("db", database()), meshed("client"), meshed("stranger")].concat()).await?;
        ns.apply(&[pod("plain", &["sleep"])]).await?;
        for pod in ["client", "stranger", "plain"] {
            ns.wait_for_pod_ready(pod).await?;
        }
        wait_for_probes(ns, true).await?;
        let mut capture = PacketCapture::start(&ns.cluster).await?;
        let routes = list_routes(ns).await?;
        let closed: Vec<_> = routes.iter().flat_map(|(host, port)| protocol_urls(host, *port)).collect();
        let open: Vec<_> = routes.iter().map(|(host, _)| format!("http://{host}:{METRICS_PORT}/")).collect();
        ensure_all([
            // This also shows that the routes work, so that the rejections below can only come from the mesh.
            ("open port", wait_until_served(ns, "plain", &open, "").await.map(drop)),
            ("meshed caller", wait_until_served(ns, "client", &closed, "order").await.map(drop)),
            ("caller without a sidecar", ensure_rejected(ns, "plain", &closed).await),
            ("packet capture", check_packets(ns, &mut capture).await),
            ("later Service", check_later_service(ns).await),
            ("allow", check_allow(ns).await),
            ("condition", check_condition(ns).await),
            ("failing probes", check_failing_probes(ns).await),
        ])
    })
    .await
}

fn strict_policy(ns: &Namespace, callers: &[&str]) -> Value {
    let callers: Vec<String> = callers.iter().map(|caller| format!("{}/{caller}", ns.name)).collect();
    let open = json!([{"to": ["db"], "ports": [METRICS_PORT]}]);
    mesh_policy(
        "Redirect",
        json!({"mode": "Strict", "allow": [{"to": ["db"], "from": callers}], "open": open}),
    )
}

fn dual_stack_service(name: &str) -> Value {
    let mut service = protocols_service(name, "db");
    service["spec"]["ipFamilyPolicy"] = json!("PreferDualStack");
    service
}

/// A StatefulSet with one pod. A container has only one readiness probe, so two idle containers add the TCP and
/// gRPC probes of the server.
fn database() -> Value {
    let mut template = protocols_deployment("db", 1)["spec"]["template"].take();
    let mut containers = vec![template["spec"]["containers"][0].take()];
    for (name, kind, port) in [("tcp", "tcpSocket", TCP_PORT), ("grpc", "grpc", GRPC_PORT)] {
        let mut idle = container(name, &["sleep"]);
        idle["readinessProbe"] = probe(kind, json!({"port": port}));
        containers.push(idle);
    }
    template["spec"]["containers"] = json!(containers);
    with_injection_enabled(json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"serviceName": "db", "selector": {"matchLabels": {"app": "db"}}, "template": template},
    }))
}

/// Waits until the HTTP, TCP and gRPC probes of `db-0` all pass or all fail.
async fn wait_for_probes(ns: &Namespace, pass: bool) -> Result<()> {
    eventually(Duration::from_secs(90), &format!("all containers of db-0 have ready={pass}"), async || {
        let status = ns.api::<Pod>().get("db-0").await?.status.unwrap_or_default();
        let containers = status.container_statuses.unwrap_or_default();
        let readiness: Vec<_> = containers.iter().map(|status| (&status.name, status.ready)).collect();
        ensure!(readiness.len() == 3 && readiness.iter().all(|(_, ready)| *ready == pass), "{readiness:?}");
        Ok(Some(()))
    })
    .await
}

/// Returns the names and addresses of `db-0` and its Service, in all IP families of the cluster.
async fn list_routes(ns: &Namespace) -> Result<Vec<Route>> {
    let host = |ip: &String| if ip.contains(':') { format!("[{ip}]") } else { ip.clone() };
    let cluster_ips = ns.api::<Service>().get("api").await?.spec.and_then(|spec| spec.cluster_ips);
    let pod_ips = ns.wait_for_pod_ready("db-0").await?.status.and_then(|status| status.pod_ips);
    let mut routes = vec![("api".to_owned(), 80), ("db-0.db".to_owned(), HTTP_PORT)];
    routes.extend(cluster_ips.context("the Service has no IP")?.iter().map(|ip| (host(ip), 80)));
    routes.extend(pod_ips.context("the pod has no IP")?.iter().map(|entry| (host(&entry.ip), HTTP_PORT)));
    Ok(routes)
}

async fn check_packets(ns: &Namespace, capture: &mut PacketCapture) -> Result<()> {
    let control = capture.connections_between(&ns.pods("app in (db, plain)").await?)?;
    ensure!(!control.plaintext.is_empty(), "the capture missed the calls without a sidecar: {control:?}");
    capture.ensure_encrypted(&ns.pods("app in (db, client)").await?).map(drop)
}

/// The ports are closed, so the calls succeed only if the running sidecar tunnels them.
async fn check_later_service(ns: &Namespace) -> Result<()> {
    ns.apply(&[protocols_service("later", "db")]).await?;
    wait_until_served(ns, "client", &protocol_urls("later", 80), "order").await.map(drop)
}

async fn check_allow(ns: &Namespace) -> Result<()> {
    let urls = protocol_urls("api", 80);
    let responses = send(ns, "stranger", &urls, "order").await?;
    let [http, grpc, tcp] = urls.each_ref().map(|url| responses[url].clone().err().unwrap_or_default());
    let is_denied =
        http.starts_with("403") && grpc.contains("gRPC status 7:") && tcp.contains("TCP call failed");
    ensure!(is_denied, "expected a 403, gRPC status 7 and a closed connection: {responses:#?}");
    let names_accounts = ["stranger", "db"].iter().all(|name| http.contains(&format!("{}/{name}", ns.name)));
    ensure!(names_accounts, "the response does not name both accounts: {http}");

    ns.apply(&[strict_policy(ns, &["client", "stranger"])]).await?;
    wait_until_served(ns, "stranger", &urls, "order").await.map(drop)
}

async fn check_condition(ns: &Namespace) -> Result<()> {
    let (_, message) = eventually(POLL_TIMEOUT, "the mesh is known to be encrypted", async || {
        ns.wait_for_condition(POLICY_NAME, conditions::MUTUAL_TLS, "True").await.map(Some)
    })
    .await?;
    ensure!(message.contains(&METRICS_PORT.to_string()), "the message omits the open port: {message}");
    Ok(())
}

async fn check_failing_probes(ns: &Namespace) -> Result<()> {
    wait_until_served(ns, "plain", &[format!("http://api:{METRICS_PORT}/fail")], "").await?;
    wait_for_probes(ns, false).await
}

#[tokio::test]
async fn check_fails_where_pods_need_missing_node_agent() -> Result<()> {
    with_namespace("no-agent", async |ns| {
        let label = format!("{}=restricted", labels::POD_SECURITY);
        ns.kubectl(&["label", "namespace", &ns.name, &label], "").await?.require_success()?;
        let mut policy = mesh_policy("Redirect", json!({"mode": "Strict"}));
        for selector in [json!({"matchLabels": {"app": "web"}}), json!({})] {
            policy["spec"]["podSelector"] = selector;
            ns.apply_policy(&policy).await?;
            let output =
                ns.cluster.shell_with_plugin(&format!("kubectl sidecar check -n {}", ns.name)).await?;
            let names_remedy = |line: &str| line.starts_with("BAD") && line.contains("nodeAgent.enabled");
            ensure!(output.stdout.lines().any(names_remedy), "{}", output.stdout);
            ensure!(output.require_success().is_err(), "`check` exited with 0");
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn node_agent_meshes_restricted_namespace() -> Result<()> {
    with_operator_values(&["nodeAgent.enabled=true"], "mesh-agent", async |ns| {
        // The agent also serves namespaces without a Pod Security label.
        ns.apply_policy(&mesh_policy("Redirect", json!({}))).await?;
        ns.apply(&[with_injection_enabled(pod("idle", &["sleep"]))]).await?;
        ns.wait_for_pod_ready("idle").await?;
        let idle = ns.kubectl(&["get", "pod", "idle", "-o", "json"], "").await?.require_success()?.stdout;
        ensure!(idle.contains("--wait") && !idle.contains("NET_ADMIN"), "{idle}");

        ns.with_extra_namespace(&[(labels::POD_SECURITY, "restricted")], async |restricted| {
            restricted.apply(&[protocols_service("web", "web")]).await?;
            let mesh = json!({"mode": "Strict", "open": [{"ports": [LOAD_REPORT_PORT, METRICS_PORT]}]});
            restricted.apply_policy(&mesh_policy("Redirect", mesh)).await?;
            let web = with_injection_enabled(protocols_deployment("web", 1));
            restricted.apply(&[web, pod("plain", &["sleep"])]).await?;
            restricted.wait_for_rollout("web").await?;
            restricted.wait_for_pod_ready("plain").await?;
            wait_until_served(restricted, "plain", &[format!("http://web:{METRICS_PORT}/")], "").await?;
            ensure_rejected(restricted, "plain", &protocol_urls("web", 80)).await?;

            // If the client started before its rules existed, its first requests would be rejected too.
            let report_port = LOAD_REPORT_PORT.to_string();
            let client = pod("client", &LoadGenerator::container_args("http://web/", &report_port));
            restricted.apply(&[with_injection_enabled(client)]).await?;
            LoadGenerator::attach(restricted, "client").await?.ensure_no_failures().await?;
            let report = fetch_report(restricted, "client").await?;
            ensure!(report.capture == MeshCapture::Transparent, "{report:?}");
            Ok(())
        })
        .await
    })
    .await
}
