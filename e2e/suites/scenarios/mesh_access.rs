//! Restrictions on meshed calls: the mesh's own rules, and NetworkPolicies.

use anyhow::{Result, ensure};
use crds::settings::MeshMode;
use e2e::{
    Namespace, PacketCapture,
    mesh::{
        PROPAGATION_TIMEOUT, ensure_rejected, mesh_policy, pod_urls, protocol_urls, send,
        start_web_and_client, switch_mode, url_host, wait_until_served,
    },
    pod_ip, with_namespace,
    workload::{GRPC_PORT, HTTP_PORT, METRICS_PORT, TCP_PORT},
};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use testkit::{eventually, manifests::pod};

const TUNNEL_PORT: u16 = 15472;

#[tokio::test]
async fn default_deny_admits_only_listed_requests() -> Result<()> {
    with_namespace("mesh-rules", async |ns| {
        let policy =
            |allow: Value| mesh_policy("Redirect", json!({"mode": "Strict", "default": "Deny", "allow": allow}));
        ns.apply(&[pod("plain", &["sleep"])]).await?;
        let [web, _] = start_web_and_client(ns, &policy(json!([{"to": ["misspelled"], "from": ["*/*"]}]))).await?;
        let [http, grpc, tcp] = protocol_urls("web", 80);
        wait_for_errors(ns, &[(&http, "403"), (&grpc, "gRPC status 7:"), (&tcp, "TCP call failed")]).await?;

        let plain = pod_ip(&ns.wait_for_pod_ready("plain").await?)?;
        let network = format!("{plain}/{}", if plain.is_ipv6() { 128 } else { 32 });
        let requests =
            json!([{"method": "POST", "path": {"value": "/orders"}}, {"method": "GET", "path": {"value": "/items"}}]);
        ns.apply(&[policy(json!([
            {"to": ["web"], "from": ["./client"], "ports": ["http"], "requests": requests},
            {"to": ["web"], "from": ["./*"], "requests": [{"grpcMethod": {"service": "shop.Orders", "method": "Add"}}]},
            {"to": ["web"], "networks": [network], "ports": [METRICS_PORT]},
        ]))])
        .await?;
        for (host, port) in [("web".to_owned(), 80), (url_host(pod_ip(&web)?), HTTP_PORT)] {
            let urls = protocol_urls(&host, port);
            let metrics = format!("http://{host}:{METRICS_PORT}/orders");
            wait_until_served(ns, "client", &urls[..2], "order").await?;
            let denied: [(&str, &str); 5] = [
                (&format!("http://{host}:{port}/items"), "403"),
                (&format!("http://{host}:{port}/admin"), "403"),
                (&format!("http://{host}:{port}/orders/../admin"), "403"),
                (&format!("grpc://{host}:{GRPC_PORT}/shop.Orders/Delete"), "gRPC status 7:"),
                (&metrics, "403"),
            ];
            wait_for_errors(ns, &denied).await?;
            let answer = send(ns, "client", &urls[2..], "order").await?.remove(&urls[2]);
            let is_served = matches!(&answer, Some(Ok(line)) if line.ends_with(" tcp"));
            ensure!(!is_served, "a request rule admitted a connection that is not HTTP");
            wait_until_served(ns, "plain", &[metrics], "").await?;
            ensure_rejected(ns, "plain", &urls).await?;
        }
        Ok(())
    })
    .await
}

/// Waits until the client's call to each URL fails with the given text. None may ever succeed.
async fn wait_for_errors(ns: &Namespace, expected: &[(&str, &str)]) -> Result<()> {
    let urls: Vec<String> = expected.iter().map(|(url, _)| (*url).to_owned()).collect();
    let responses = eventually(PROPAGATION_TIMEOUT, "the calls are denied", async || {
        let responses = send(ns, "client", &urls, "order").await?;
        let is_denied =
            |&(url, text): &(&str, &str)| responses[url].as_ref().is_err_and(|error| error.contains(text));
        ensure!(expected.iter().all(is_denied) || responses.values().any(Result::is_ok), "{responses:#?}");
        Ok(Some(responses))
    })
    .await?;
    ensure!(responses.values().all(Result::is_err), "a denied call was served: {responses:#?}");
    Ok(())
}

#[tokio::test]
async fn network_policy_keeps_its_meaning() -> Result<()> {
    with_namespace("mesh-filtered", async |ns| {
        let mut capture = PacketCapture::start(&ns.cluster).await?;
        let pods = start_web_and_client(ns, &mesh_policy("Redirect", json!({}))).await?;
        let [http, grpc, tcp] = protocol_urls("web", 80);
        let [pod_http, pod_grpc, pod_tcp] = pod_urls(&pods[0])?;
        let allowed = [http, tcp, pod_http, pod_tcp];
        let blocked = [grpc, pod_grpc];
        wait_until_served(ns, "client", &allowed, "order").await?;

        allow_only(ns, &pods, &format!("{HTTP_PORT}, {TCP_PORT}")).await?;
        for mode in [MeshMode::Permissive, MeshMode::Strict] {
            switch_mode(ns, mode).await?;
            let responses = send(ns, "client", &blocked, "order").await?;
            ensure!(responses.values().all(Result::is_err), "{mode:?} opens a blocked port: {responses:#?}");
            let responses = send(ns, "client", &allowed, "order").await?;
            ensure!(responses.values().all(Result::is_ok), "{mode:?} closes an allowed port: {responses:#?}");
        }

        // This is the NetworkPolicy of a mesh whose sidecars used only the tunnel port.
        allow_only(ns, &pods, &TUNNEL_PORT.to_string()).await?;
        wait_until_served(ns, "client", &[&allowed[..], &blocked].concat(), "order").await?;
        capture.ensure_encrypted(&pods).map(drop)
    })
    .await
}

/// Drops the client's packets to the server's other ports. The test cluster enforces no NetworkPolicies, so this
/// filters as a network plugin would: before the pod's own rules translate the port.
async fn allow_only(ns: &Namespace, [server, client]: &[Pod; 2], ports: &str) -> Result<()> {
    let client = pod_ip(client)?;
    let family = if client.is_ipv6() { "ip6" } else { "ip" };
    let rule = format!("iif eth0 {family} saddr {client} tcp dport != {{ {ports} }} drop");
    ns.set_packet_filter(server, "prerouting", &rule).await
}
