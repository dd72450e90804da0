//! Meshed pods reach each other by any address. The meshes are Strict, so only tunneled calls succeed.

use anyhow::{Context, Result, ensure};
use e2e::{
    Namespace, PacketCapture,
    mesh::{
        ensure_all, mesh_policy, pod_urls, protocol_urls, protocols_deployment, protocols_service, send,
        start_web_and_client, url_host, wait_until_served,
    },
    pod_ip, with_namespace,
    workload::{HTTP_PORT, METRICS_PORT, TCP_PORT},
};
use k8s_openapi::api::core::v1::{Pod, Service};
use serde_json::json;
use testkit::manifests::{listener, service_backend};

#[tokio::test]
async fn one_policy_meshes_three_namespaces() -> Result<()> {
    with_namespace("mesh-three", async |first| {
        let with_second = async |second: &Namespace| {
            first
                .with_extra_namespace(&[], async |third| check_namespaces([first, second, third]).await)
                .await
        };
        let result = first.with_extra_namespace(&[], with_second).await;
        let deleted = first.kubectl(&["delete", "clustersidecarpolicy", &first.name], "").await;
        result.and(deleted?.require_success().map(drop))
    })
    .await
}

async fn check_namespaces(namespaces: [&Namespace; 3]) -> Result<()> {
    let names = namespaces.map(|ns| &ns.name);
    let mut policy = mesh_policy("Redirect", json!({"mode": "Strict"}));
    policy["kind"] = json!("ClusterSidecarPolicy");
    policy["metadata"] = json!({"name": names[0]});
    // The selector only keeps the policy away from other scenarios.
    policy["spec"]["namespaceSelector"] = json!({"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "In", "values": names}]});
    namespaces[0].apply(&[policy]).await?;
    let wait = ["wait", "--for=condition=Accepted", "--timeout=60s", "clustersidecarpolicy", names[0]];
    namespaces[0].kubectl(&wait, "").await?.require_success()?;
    let mut capture = PacketCapture::start(&namespaces[0].cluster).await?;
    for ns in namespaces {
        ns.enable_injection().await?;
        ns.apply(&[protocols_service("web", "web"), protocols_deployment("web", 1)]).await?;
    }
    let mut pods = Vec::new();
    let mut urls = Vec::new();
    for ns in namespaces {
        let pod = ns.wait_for_rollout("web").await?.remove(0);
        urls.extend([protocol_urls(&format!("web.{}", ns.name), 80), pod_urls(&pod)?].concat());
        pods.push(pod);
    }
    for ns in namespaces {
        wait_until_served(ns, "deployment/web", &urls, "order").await?;
    }
    capture.ensure_encrypted(&pods).map(drop)
}

#[tokio::test]
async fn tunnels_to_any_address() -> Result<()> {
    with_namespace("mesh-addresses", async |ns| {
        let host = format!("web.{}.svc.cluster.local", ns.name);
        let mut guarded = listener("guarded", 9001, &[service_backend("web")]);
        guarded["authentication"] = json!({"external": {"url": format!("http://{host}:{METRICS_PORT}/")}});
        let mut policy = mesh_policy("Redirect", json!({"mode": "Strict"}));
        policy["spec"]["http"] =
            json!([listener("dns", 9000, &[json!({"dns": {"host": host, "port": 80}})]), guarded]);
        let [web, _] = start_web_and_client(ns, &policy).await?;
        let call_listener = async |port| {
            wait_until_served(ns, "client", &[format!("http://127.0.0.1:{port}/")], "").await.map(drop)
        };
        ensure_all([
            ("pod IP", check_pod_ip(ns, &web).await),
            ("Service without a selector", check_manual_endpoints(ns, &web).await),
            ("node port", check_node_port(ns, &web).await),
            ("`dns` backend", call_listener(9000).await),
            ("external authorization", call_listener(9001).await),
        ])
    })
    .await
}

async fn check_pod_ip(ns: &Namespace, web: &Pod) -> Result<()> {
    let responses = send(ns, "client", &pod_urls(web)?, "order").await?;
    ensure!(responses.values().all(Result::is_ok), "the first calls should succeed: {responses:#?}");
    Ok(())
}

async fn check_manual_endpoints(ns: &Namespace, web: &Pod) -> Result<()> {
    let ip = pod_ip(web)?;
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": "primary"},
        "spec": {"ports": [{"name": "http", "port": 80}, {"name": "tcp", "port": 5432}]},
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "primary", "labels": {"kubernetes.io/service-name": "primary"}},
        "addressType": if ip.is_ipv6() { "IPv6" } else { "IPv4" },
        "endpoints": [{"addresses": [ip]}],
        "ports": [{"name": "http", "port": HTTP_PORT}, {"name": "tcp", "port": TCP_PORT}],
    });
    ns.apply(&[service, slice]).await?;
    let urls = ["http://primary/", "tcp://primary:5432"].map(str::to_owned);
    wait_until_served(ns, "client", &urls, "order").await.map(drop)
}

async fn check_node_port(ns: &Namespace, web: &Pod) -> Result<()> {
    let mut service = protocols_service("exposed", "web");
    service["spec"]["type"] = json!("NodePort");
    ns.apply(&[service]).await?;
    let node = web.status.as_ref().and_then(|status| status.host_ip.as_ref()).context("no node address")?;
    let host = url_host(node.parse()?);
    let ports = ns.api::<Service>().get("exposed").await?.spec.and_then(|spec| spec.ports);
    let ports = ports.context("the Service has no ports")?.into_iter().filter_map(|port| port.node_port);
    let urls = ["http", "grpc", "tcp"].into_iter().zip(ports);
    let urls: Vec<_> =
        urls.map(|(scheme, port)| format!("{scheme}://{host}:{port}/shop.Orders/Add")).collect();
    wait_until_served(ns, "client", &urls, "order").await.map(drop)
}
