//! Dual-stack clusters: captured names, IPv6 backends and peers, and pods that a Service lists once per IP
//! family.

use anyhow::{Context, Result, ensure};
use crds::names::{self, ADMIN_PORT, annotations, labels};
use e2e::{
    LoadGenerator, Namespace,
    heartbeats::{ensure_converged, heartbeat_deployment, kv_policy},
    with_namespace,
};
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::manifests::{LOAD_REPORT_PORT, backends, pod, with_injection_enabled, with_pod_annotation};

use super::names::{capture_policy, redirect_policy};

const DUAL_STACK: &[&str] = &["IPv4", "IPv6"];
const DUAL_STACK_REQUIRED: &str = "this scenario requires a dual-stack cluster; the cluster built from source is dual-stack if the machine is";

/// Python resolves a name only for the socket's address family.
const IPV6_CONNECT_SCRIPT: &str =
    "import socket; s = socket.socket(socket.AF_INET6); s.connect(('web', 80)); print(s.getpeername()[0])";

/// Deploys three dual-stack pods behind a Service with the given IP families.
async fn apply_web(ns: &Namespace, port: u16, families: &[&str]) -> Result<Service> {
    let mut web = backends("web", 3, &["--address", "::"]);
    let spec = &mut web[1]["spec"];
    spec["ipFamilyPolicy"] = json!(if families == DUAL_STACK { "RequireDualStack" } else { "SingleStack" });
    spec["ipFamilies"] = json!(families);
    spec["ports"][0]["port"] = json!(port);
    ns.apply(&web).await.context(DUAL_STACK_REQUIRED)?;
    ns.wait_for_rollout("web").await?;
    Ok(ns.api::<Service>().get("web").await?)
}

fn ipv6_cluster_ip(service: &Service) -> Result<&str> {
    let addresses = service.spec.as_ref().and_then(|spec| spec.cluster_ips.as_deref()).unwrap_or_default();
    let ipv6 = addresses.iter().find(|address| address.contains(':'));
    ipv6.map(String::as_str).context("the Service has no IPv6 address")
}

fn client_pod(url: &str) -> Value {
    with_injection_enabled(pod("client", &LoadGenerator::container_args(url, &LOAD_REPORT_PORT.to_string())))
}

/// Runs a host program inside the pod `client`.
async fn run_in_client(ns: &Namespace, command: &[&str]) -> Result<String> {
    let pod = ns.wait_for_pod_ready("client").await?;
    let address = pod.status.and_then(|status| status.pod_ip).context("the pod has no IP")?;
    ns.cluster.run_cluster_script(&[&["inside", &address], command].concat()).await
}

/// Runs curl in the client pod and returns the remote IP that it connected to.
async fn curl_remote_ip(ns: &Namespace, arguments: &[&str]) -> Result<String> {
    run_in_client(ns, &[&["curl", "-sSfo", "/dev/null", "-w", "%{remote_ip}"], arguments].concat()).await
}

/// Returns the sum of a metric from a pod's sidecar.
async fn metric(ns: &Namespace, pod: &str, series: &str) -> Result<f64> {
    let (_, page) = ns.http_get(pod, ADMIN_PORT, "/metrics").await?;
    Ok(testkit::metric_sum(&page, series))
}

/// Checks that each of the three backends gets about a third of the requests, and that none is counted twice.
async fn ensure_balanced(ns: &Namespace, load: &LoadGenerator<'_>) -> Result<()> {
    let backend_counts = load.wait_for_requests(600).await?;
    let total: u64 = backend_counts.values().sum();
    let is_even = backend_counts.values().all(|share| (total / 4..=total * 5 / 12).contains(share));
    ensure!(
        backend_counts.len() == 3 && is_even,
        "expected three backends with about a third each: {backend_counts:?}"
    );
    let weight = metric(ns, "client", "sidecar_http_backend_weight{listener=\"web\"").await?;
    ensure!(weight == 3.0, "expected a total weight of 3, got {weight}");
    load.ensure_no_failures().await.map(drop)
}

#[tokio::test]
async fn dual_stack_capture_skips_ipv6_only_clients() -> Result<()> {
    with_namespace("both", async |ns| {
        let web = apply_web(ns, 80, DUAL_STACK).await?;
        ns.apply_policy(&capture_policy("web")).await?;
        let warnings = ns.apply(&[client_pod("http://web/")]).await?;
        ensure!(
            warnings.contains("web also has an IPv6 address: IPv6-only clients call it directly"),
            "{warnings}"
        );
        let load = LoadGenerator::attach(ns, "client").await?;
        ensure_balanced(ns, &load).await?;
        let remote_ip = run_in_client(ns, &["python3", "-c", IPV6_CONNECT_SCRIPT]).await?;
        ensure!(remote_ip == ipv6_cluster_ip(&web)?, "the IPv6-only client connected to {remote_ip}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn balances_ipv6_only_backends() -> Result<()> {
    with_namespace("six", async |ns| {
        apply_web(ns, 80, &["IPv6"]).await?;
        ns.apply_policy(&capture_policy("web")).await?;
        ns.apply(&[client_pod("http://web/")]).await?;
        ensure_balanced(ns, &LoadGenerator::attach(ns, "client").await?).await
    })
    .await
}

#[tokio::test]
async fn redirects_both_ip_families() -> Result<()> {
    with_namespace("both-redirected", async |ns| {
        let web = apply_web(ns, LOAD_REPORT_PORT, DUAL_STACK).await?;
        ns.apply_policy(&redirect_policy()).await?;
        ns.apply(&[with_injection_enabled(pod("client", &["sleep"]))]).await?;
        let url = format!("http://web:{LOAD_REPORT_PORT}/");
        for (family, served) in [("-4", 1.0), ("-6", 2.0)] {
            let remote_ip = curl_remote_ip(ns, &[family, &url]).await?;
            ensure!(
                (remote_ip == ipv6_cluster_ip(&web)?) == (family == "-6"),
                "curl {family} connected to {remote_ip}"
            );
            let requests = metric(ns, "client", "sidecar_http_requests_total{listener=\"web\"").await?;
            ensure!(requests == served, "the sidecar has served {requests} requests after curl {family}");
        }
        Ok(())
    })
    .await
}

/// Builds a policy's key-value peer Service, as the operator would create it in a cluster with the given IP
/// families.
fn peer_service(ns: &Namespace, policy: &str, families: &[&str]) -> Value {
    let owner_labels = json!({
        labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::POLICY: policy, labels::POLICY_NAMESPACE: ns.name,
    });
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": names::kv_service_name(policy), "labels": owner_labels},
        "spec": {
            "clusterIP": "None", "ipFamilies": families, "ports": [{"name": "kv", "port": names::KV_PEERS_PORT}],
            "ipFamilyPolicy": if families == DUAL_STACK { "RequireDualStack" } else { "SingleStack" },
        },
    })
}

#[tokio::test]
async fn kv_peers_deduplicated_across_ip_families() -> Result<()> {
    with_namespace("both-stores", async |ns| {
        for (name, families) in [("both", DUAL_STACK), ("six", &["IPv6"])] {
            ns.apply(&[peer_service(ns, name, families)]).await.context(DUAL_STACK_REQUIRED)?;
            ns.apply_policy(&kv_policy(name)).await?;
            ns.apply(&[with_pod_annotation(heartbeat_deployment(name, 3), annotations::POLICY, name)])
                .await?;
            let pods = ns.wait_for_rollout(name).await?;
            ensure_converged(ns, &pods).await?;
            for pod in &pods {
                let peer_count = metric(ns, &pod.name_any(), "sidecar_kv_peers").await?;
                ensure!(peer_count == 2.0, "{} of {name} has {peer_count} peers", pod.name_any());
            }
        }
        Ok(())
    })
    .await
}
