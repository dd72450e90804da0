//! The mesh with the hosts file.

use anyhow::{Context, Result, ensure};
use crds::{
    mesh::{Direction, EdgeKey, EdgeProtocol, EdgeTransport},
    policy::{SidecarPolicy, conditions},
    settings::MeshMode,
};
use e2e::{
    Namespace,
    mesh::{
        POLICY_NAME, PROPAGATION_TIMEOUT, ensure_all, fetch_report, matches, mesh_policy, protocol_urls,
        protocols_deployment, protocols_service, wait_for_item, wait_for_mode, wait_until_served,
        with_account,
    },
    with_namespace,
    workload::{GRPC_PORT, HTTP_PORT, TCP_PORT},
};
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, pod, with_injection_enabled},
};

#[tokio::test]
async fn hosts_file_encrypts_and_reports_clash() -> Result<()> {
    with_namespace("mesh", async |ns| {
        let mut clash = protocols_service("clash", "web");
        clash["spec"]["ports"] = json!([{"port": LOAD_REPORT_PORT, "targetPort": HTTP_PORT}]);
        ns.apply(&[protocols_service("web", "web"), clash]).await?;
        ns.apply_policy(&mesh_policy("HostsFile", json!({}))).await?;
        let web = with_account("web", with_injection_enabled(protocols_deployment("web", 1)));
        ns.apply(&[web, with_account("client", clashing_client())].concat()).await?;
        let web = ns.wait_for_rollout("web").await?[0].name_any();
        ns.wait_for_pod_ready("client").await?;
        ensure_all([
            ("mutual TLS", check_encryption(ns).await),
            ("caller's header", check_caller_header(ns).await),
            ("tap", check_tap(ns, &web).await),
            ("stat", check_stat(ns).await),
            ("port clash", check_clash(ns).await),
            ("condition", check_condition(ns).await),
        ])
    })
    .await
}

/// A pod that keeps calling the Services `web` and `clash`, and listens on the port of `clash`.
fn clashing_client() -> Value {
    let command = format!(
        "load --url http://web/steady --url http://clash:{LOAD_REPORT_PORT}/ --report-port {LOAD_REPORT_PORT} \
         --rate 8 --concurrency 1"
    );
    let mut client = pod("client", &command.split(' ').collect::<Vec<_>>());
    client["spec"]["containers"][0]["ports"] = json!([{"containerPort": LOAD_REPORT_PORT}]);
    with_injection_enabled(client)
}

async fn check_encryption(ns: &Namespace) -> Result<()> {
    let web = format!("{}/web", ns.name);
    let expected =
        [(HTTP_PORT, EdgeProtocol::Http), (GRPC_PORT, EdgeProtocol::Http), (TCP_PORT, EdgeProtocol::Tcp)];
    let expected = expected.map(|(port, protocol)| EdgeKey {
        direction: Direction::Outbound,
        peer: web.clone(),
        service: web.clone(),
        port,
        protocol,
        transport: EdgeTransport::Tls,
    });
    eventually(PROPAGATION_TIMEOUT, "all three protocols use mutual TLS", async || {
        wait_until_served(ns, "client", &protocol_urls("web", 80), "order").await?;
        let edges = fetch_report(ns, "client").await?.edges;
        ensure!(expected.iter().all(|key| edges.iter().any(|edge| edge.key == *key)), "{edges:?}");
        Ok(Some(()))
    })
    .await?;
    let edge = json!({
        "from": {"name": "pod/client"}, "to": [{"name": "deploy/web"}], "service": web, "port": HTTP_PORT,
        "security": "mTLS", "failsInStrict": false,
    });
    wait_for_item(ns, "edges", &edge).await.map(drop)
}

async fn check_caller_header(ns: &Namespace) -> Result<()> {
    let command = ["workload", "call", "http://web/caller", "--header", "sidecar-client-id:forged"];
    let response = ns.exec("client", &command).await?;
    let expected = format!("[\"spiffe://cluster.local/ns/{}/sa/client\"]", ns.name);
    ensure!(response.lines().any(|line| line == expected), "expected {expected}, got {response}");
    Ok(())
}

async fn check_tap(ns: &Namespace, web: &str) -> Result<()> {
    let caller = format!("spiffe://cluster.local/ns/{}/sa/client", ns.name);
    for (target, expected) in [
        ("client --to web", json!({"pod": "client", "method": "GET", "path": "/steady", "status": 200})),
        (
            "deploy/web --to inbound",
            json!({"pod": web, "path": "/steady", "status": 200, "clientId": caller}),
        ),
    ] {
        let tap = format!("kubectl sidecar tap {target} --path /steady -o json -n {}", ns.name);
        let output = ns.cluster.shell_with_plugin(&format!("head -n 1 <(timeout 20 {tap})")).await?;
        let line = serde_json::from_str(&output.stdout).unwrap_or_default();
        ensure!(matches(&line, &expected), "expected {expected}, got {output:?}");
    }
    Ok(())
}

async fn check_stat(ns: &Namespace) -> Result<()> {
    wait_for_item(ns, "stat deploy --window 2s", &json!({"workload": "deploy/web", "successRate": 1.0}))
        .await?;
    wait_for_item(ns, "stat client --by path --window 2s", &json!({"path": "/steady", "successRate": 1.0}))
        .await
        .map(drop)
}

async fn check_clash(ns: &Namespace) -> Result<()> {
    // The sidecar samples sockets every ten seconds, and polling its report is cheaper than running the plugin.
    eventually(PROPAGATION_TIMEOUT, "the client's sidecar notices the direct call", async || {
        let edges = fetch_report(ns, "client").await?.edges;
        Ok(edges.iter().any(|edge| edge.key.transport == EdgeTransport::Bypassed).then_some(()))
    })
    .await?;
    let edge = json!({
        "from": {"name": "pod/client"}, "service": format!("{}/clash", ns.name), "security": "plain (bypassed)",
    });
    wait_for_item(ns, "edges", &edge).await?;
    let text = ns.plugin("edges").await?;
    let name = format!("clash:{LOAD_REPORT_PORT}");
    let names_clash = text.lines().any(|line| line.contains("pod/client") && line.contains(&name));
    ensure!(names_clash, "`edges` does not name {name}: {text}");
    Ok(())
}

async fn check_condition(ns: &Namespace) -> Result<()> {
    ns.wait_for_condition(POLICY_NAME, conditions::MUTUAL_TLS, "False").await?;
    ns.apply(&[mesh_policy("HostsFile", json!({"mode": "Strict"}))]).await?;
    wait_for_mode(ns, "client", MeshMode::Strict).await?;
    let condition = eventually(PROPAGATION_TIMEOUT, "the condition describes Strict mode", async || {
        let policy = ns.api::<SidecarPolicy>().get(POLICY_NAME).await?;
        let conditions = policy.status.context("the policy has no status")?.conditions;
        Ok(conditions.into_iter().find(|condition| {
            condition.type_ == conditions::MUTUAL_TLS
                && condition.observed_generation == policy.metadata.generation
        }))
    })
    .await?;
    ensure!(condition.status != "True", "the hosts file cannot guarantee encryption: {condition:?}");
    wait_until_served(ns, "client", &protocol_urls("web", 80), "order").await.map(drop)
}
