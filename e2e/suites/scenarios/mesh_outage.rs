//! A Strict sidecar that loses the API server and the operator, and then restarts.

use anyhow::{Context, Result, ensure};
use crds::names::SIDECAR_CONTAINER;
use e2e::{
    Namespace, Operator, PacketCapture,
    mesh::{
        ensure_all, mesh_policy, pod_urls, protocol_urls, protocols_deployment, protocols_service, send,
        start_web_and_client, wait_until_served,
    },
    with_namespace,
};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::{Api, api::ListParams};
use serde_json::json;
use testkit::manifests::with_injection_enabled;

#[tokio::test]
async fn calls_continue_without_control_plane() -> Result<()> {
    with_namespace("mesh-outage", async |ns| {
        ns.with_extra_namespace(&[], async |other| check_outage(ns, other).await).await
    })
    .await
}

async fn check_outage(ns: &Namespace, other: &Namespace) -> Result<()> {
    let mut capture = PacketCapture::start(&ns.cluster).await?;
    // This mesh is not Strict, so it would serve a caller that fell back to plaintext.
    other.apply_policy(&mesh_policy("Redirect", json!({}))).await?;
    other.apply(&["used", "unused"].map(|name| protocols_service(name, "api"))).await?;
    other.apply(&["api", "worker"].map(|name| with_injection_enabled(protocols_deployment(name, 1)))).await?;
    other.apply(&[protocols_deployment("unmeshed", 1)]).await?;
    ns.apply(&["cold-1", "cold-2", "cold-3"].map(|name| protocols_service(name, "web"))).await?;
    let [web, client] = start_web_and_client(ns, &mesh_policy("Redirect", json!({"mode": "Strict"}))).await?;
    let api = other.wait_for_rollout("api").await?.remove(0);
    let worker = other.wait_for_rollout("worker").await?.remove(0);
    let unmeshed = other.wait_for_rollout("unmeshed").await?.remove(0);
    let call = async |urls: &[String]| wait_until_served(ns, "client", urls, "order").await.map(drop);
    let used = [protocol_urls("web", 80), protocol_urls(&format!("used.{}", other.name), 80)].concat();
    let unused = protocol_urls(&format!("unused.{}", other.name), 80);
    call(&used).await?;

    block_services(ns, &client, &["default"]).await?;
    call(&protocol_urls("cold-1", 80)).await.context("without the API server")?;
    block_services(ns, &client, &["default", Operator::NAMESPACE]).await?;
    call(&protocol_urls("cold-2", 80)).await.context("without the API server and the operator")?;

    ns.kill_container("client", SIDECAR_CONTAINER).await?;
    ensure_all([
        ("used Services", call(&used).await),
        ("unused Service of the namespace", call(&protocol_urls("cold-3", 80)).await),
        ("unknown address with a sidecar", call(&pod_urls(&worker)?).await),
        ("unknown address without a sidecar", call(&pod_urls(&unmeshed)?).await),
    ])?;
    let responses = send(ns, "client", &unused, "order").await?;
    ensure!(responses.values().all(Result::is_err), "an unknown cluster IP was called: {responses:#?}");

    ns.set_packet_filter(&client, "output", "accept").await?;
    call(&unused).await.context("after the outage")?;
    capture.ensure_encrypted(&[web, client, api, worker]).map(drop)
}

/// Resets a pod's connections to all Services of the given namespaces.
async fn block_services(ns: &Namespace, pod: &Pod, namespaces: &[&str]) -> Result<()> {
    let mut ips = Vec::new();
    for namespace in namespaces {
        let services = Api::<Service>::namespaced(ns.cluster.client.clone(), namespace);
        let services = services.list(&ListParams::default()).await?.into_iter();
        ips.extend(services.filter_map(|service| service.spec?.cluster_ip).filter(|ip| ip != "None"));
    }
    let ips = ips.join(", ");
    let family = if ips.contains(':') { "ip6" } else { "ip" };
    ns.set_packet_filter(pod, "output", &format!("{family} daddr {{ {ips} }} reject with tcp reset")).await
}
