//! Manifests and checks that the mesh scenarios share.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::{
    mesh::{MESH_PATH, MeshReport},
    names::{ADMIN_PORT, labels},
    settings::MeshMode,
};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, container, deployment, pod, pod_spec, policy, with_injection_enabled},
};

use crate::{
    LoadGenerator, Namespace, pod_ip,
    workload::{GRPC_PORT, HTTP_PORT, METRICS_PORT, Responses, TCP_PORT},
};

/// Time allowed for a change to reach sidecars, DNS and kube-proxy.
pub const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Name of the policy that [`mesh_policy`] returns.
pub const POLICY_NAME: &str = "mesh";

/// A policy with the given `capture` and `mesh` fields.
pub fn mesh_policy(capture: &str, mesh: Value) -> Value {
    let mut policy = policy(POLICY_NAME, &[]);
    policy["spec"]["capture"] = json!(capture);
    policy["spec"]["mesh"] = mesh;
    policy
}

/// A Deployment that runs `workload protocols`.
pub fn protocols_deployment(name: &str, replicas: u32) -> Value {
    let mut server = container("app", &["protocols"]);
    let ports = [("http", HTTP_PORT), ("grpc", GRPC_PORT), ("tcp", TCP_PORT), ("metrics", METRICS_PORT)];
    server["ports"] = json!(ports.map(|(name, port)| json!({"name": name, "containerPort": port})));
    server["readinessProbe"] = probe("httpGet", json!({"path": "/healthz", "port": "http"}));
    let mut spec = pod_spec(&[server]);
    spec["terminationGracePeriodSeconds"] = json!(30);
    deployment(name, replicas, spec)
}

/// A probe that reacts within seconds, but tolerates slow responses on a busy node.
pub fn probe(kind: &str, action: Value) -> Value {
    json!({kind: action, "periodSeconds": 1, "timeoutSeconds": 10})
}

/// A Service for the pods of [`protocols_deployment`]. Port 80 is declared as HTTP, and the protocols of the
/// other ports must be detected.
pub fn protocols_service(name: &str, app: &str) -> Value {
    let ports = json!([
        {"name": "http", "port": 80, "targetPort": "http", "appProtocol": "http"},
        {"name": "grpc", "port": GRPC_PORT},
        {"name": "tcp", "port": TCP_PORT},
        {"name": "metrics", "port": METRICS_PORT},
    ]);
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
        "spec": {"selector": {"app": app}, "ports": ports},
    })
}

/// Returns the HTTP, gRPC and TCP URLs of a Service or pod that runs `workload protocols`.
pub fn protocol_urls(host: &str, http_port: u16) -> [String; 3] {
    [
        format!("http://{host}:{http_port}/orders"),
        format!("grpc://{host}:{GRPC_PORT}/shop.Orders/Add"),
        format!("tcp://{host}:{TCP_PORT}"),
    ]
}

/// Returns the [`protocol_urls`] of a pod's IP.
pub fn pod_urls(pod: &Pod) -> Result<[String; 3]> {
    Ok(protocol_urls(&url_host(pod_ip(pod)?), HTTP_PORT))
}

pub fn url_host(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

/// Returns a new ServiceAccount, and the Pod or workload changed to run as that account.
pub fn with_account(name: &str, mut manifest: Value) -> [Value; 2] {
    let pod = if manifest["kind"] == "Pod" { &mut manifest } else { &mut manifest["spec"]["template"] };
    pod["spec"]["serviceAccountName"] = json!(name);
    [json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}}), manifest]
}

/// Applies a policy, and starts the Service `web` with one pod and the idle pod `client`. Each has a sidecar and
/// an account of its name.
pub async fn start_web_and_client(ns: &Namespace, policy: &Value) -> Result<[Pod; 2]> {
    ns.apply(&[protocols_service("web", "web")]).await?;
    ns.apply_policy(policy).await?;
    let web = with_account("web", with_injection_enabled(protocols_deployment("web", 1)));
    let client = with_account("client", with_injection_enabled(pod("client", &["sleep"])));
    ns.apply(&[web, client].concat()).await?;
    Ok([ns.wait_for_rollout("web").await?.remove(0), ns.wait_for_pod_ready("client").await?])
}

/// Starts a pod that sends ten HTTP POST requests, gRPC calls and TCP connections per second to `web`.
pub async fn start_load<'a>(ns: &'a Namespace, name: &str) -> Result<LoadGenerator<'a>> {
    let urls = protocol_urls("web", 80).join(" --url ");
    let command = format!(
        "load --url {urls} --method POST --body order --rate 30 --concurrency 2 --report-port {LOAD_REPORT_PORT}"
    );
    ns.apply(&[pod(name, &command.split(' ').collect::<Vec<_>>())]).await?;
    LoadGenerator::attach(ns, name).await
}

/// Waits until `servers` have answered the client in all three protocols.
pub async fn wait_until_served_by(client: &LoadGenerator<'_>, servers: &[Pod]) -> Result<()> {
    let earlier = client.report().await?;
    eventually(Duration::from_secs(30), &format!("the new servers answer {}", client.pod), async || {
        let report = client.report().await?;
        let responses = report.backends_since(&earlier);
        let is_served = |protocol: &&str| {
            servers.iter().any(|pod| responses.contains_key(&format!("{} {protocol}", pod.name_any())))
        };
        ensure!(["http", "grpc", "tcp"].iter().all(is_served), "{report:#?}");
        Ok(Some(()))
    })
    .await
}

/// Posts `body` from a pod to each URL once.
pub async fn send(ns: &Namespace, pod: &str, urls: &[String], body: &str) -> Result<Responses> {
    let mut command = vec!["workload", "send", "--method", "POST", "--body", body];
    command.extend(urls.iter().map(String::as_str));
    let output = ns.exec(pod, &command).await?;
    serde_json::from_str(&output).with_context(|| format!("invalid responses: {output}"))
}

/// Repeats [`send`] until all calls succeed.
pub async fn wait_until_served(ns: &Namespace, pod: &str, urls: &[String], body: &str) -> Result<Responses> {
    eventually(PROPAGATION_TIMEOUT, &format!("the calls from {pod} succeed"), async || {
        let responses = send(ns, pod, urls, body).await?;
        ensure!(responses.values().all(Result::is_ok), "{responses:#?}");
        Ok(Some(responses))
    })
    .await
}

/// Checks that the calls from a pod to each URL fail, and not by a timeout.
pub async fn ensure_rejected(ns: &Namespace, pod: &str, urls: &[String]) -> Result<()> {
    let responses = send(ns, pod, urls, "").await?;
    let all_rejected =
        responses.values().all(|response| response.as_ref().is_err_and(|error| !error.contains(" within ")));
    ensure!(all_rejected, "all calls from {pod} should be rejected: {responses:#?}");
    Ok(())
}

pub async fn fetch_report(ns: &Namespace, pod: &str) -> Result<MeshReport> {
    let (status, body) = ns.http_get(pod, ADMIN_PORT, MESH_PATH).await?;
    ensure!(status == 200, "failed to fetch the mesh report from {pod}: {status} {body}");
    serde_json::from_str(&body).with_context(|| format!("invalid mesh report: {body}"))
}

/// Changes the policy's mode, and waits until all sidecars of the namespace have it.
pub async fn switch_mode(ns: &Namespace, mode: MeshMode) -> Result<()> {
    let patch = json!({"spec": {"mesh": {"mode": mode}}}).to_string();
    ns.kubectl(&["patch", "sidecarpolicy", POLICY_NAME, "--type=merge", "-p", &patch], "")
        .await?
        .require_success()?;
    for pod in ns.pods(labels::MAIN_POLICY_NAME).await? {
        wait_for_mode(ns, &pod.name_any(), mode).await?;
    }
    Ok(())
}

pub async fn wait_for_mode(ns: &Namespace, pod: &str, mode: MeshMode) -> Result<()> {
    eventually(PROPAGATION_TIMEOUT, &format!("the sidecar of {pod} is in {mode:?} mode"), async || {
        Ok((fetch_report(ns, pod).await?.mode == mode).then_some(()))
    })
    .await
}

/// Waits until `kubectl sidecar COMMAND` lists an item that has all the fields of `pattern`, and returns it.
pub async fn wait_for_item(ns: &Namespace, command: &str, pattern: &Value) -> Result<Value> {
    eventually(PROPAGATION_TIMEOUT, &format!("`{command}` lists {pattern}"), async || {
        let output: Value = serde_json::from_str(&ns.plugin(&format!("{command} -o json")).await?)?;
        let item = output["items"].as_array().into_iter().flatten().find(|item| matches(item, pattern));
        item.cloned().map(Some).with_context(|| format!("it printed {output}"))
    })
    .await
}

/// Returns `true` if `value` has all the fields and list items of `pattern`.
pub fn matches(value: &Value, pattern: &Value) -> bool {
    match (value, pattern) {
        (_, Value::Object(fields)) => fields.iter().all(|(name, field)| matches(&value[name], field)),
        (Value::Array(items), Value::Array(patterns)) => {
            patterns.iter().all(|pattern| items.iter().any(|item| matches(item, pattern)))
        }
        _ => value == pattern,
    }
}

/// Combines the results of independent checks, so that one run reports all failures.
pub fn ensure_all<const N: usize>(checks: [(&str, Result<()>); N]) -> Result<()> {
    let failures: Vec<String> = checks
        .into_iter()
        .filter_map(|(name, result)| Some(format!("{name}: {:#}", result.err()?)))
        .collect();
    ensure!(failures.is_empty(), "{} of {N} checks failed:\n{}", failures.len(), failures.join("\n"));
    Ok(())
}
