//! Routes shift traffic to another version while the application keeps its URL.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use e2e::{LoadGenerator, Namespace, with_namespace};
use futures::future::try_join_all;
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{LOAD_REPORT_PORT, backends, pod, policy, service_backend, with_injection_enabled},
    tool_path_from_script,
};

/// Sidecars watch their config through the API server, which is under load in these tests.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The operator checks for the Gateway API CRDs once a minute.
const CRD_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// A policy that splits requests for `http://old/` between two Services by weight.
fn weighted_policy(old: u32, new: u32) -> Value {
    let site = |name: &str| json!({"name": name, "backends": [service_backend(name)]});
    let listener = json!({
        "name": "web",
        "service": {"name": "old", "port": 80},
        "sites": [site("old"), site("new")],
        "routes": [{
            "name": "all",
            "matches": [{"path": {"value": "/"}}],
            "backendRefs": [{"name": "old", "weight": old}, {"name": "new", "weight": new}],
        }],
    });
    policy("routes", &[listener])
}

/// Waits until both Services have a ready endpoint. The EndpointSlice controller can lag behind a rollout.
async fn wait_for_backends(ns: &Namespace) -> Result<()> {
    for name in ["old", "new"] {
        ns.wait_for_rollout(name).await?;
        let selector = format!("kubernetes.io/service-name={name}");
        let ready = "jsonpath={.items[*].endpoints[*].conditions.ready}";
        eventually(PROPAGATION_TIMEOUT, "the Service has a ready endpoint", async || {
            let output = ns.kubectl(&["get", "endpointslices", "-l", &selector, "-o", ready], "").await?;
            Ok(output.require_success()?.stdout.contains("true").then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn weighted_routes_shift_traffic_without_failures() -> Result<()> {
    with_namespace("routes", async |ns| {
        // Weights apply per site, regardless of its number of backends.
        ns.apply(&[backends("old", 2, &[]), backends("new", 1, &[])].concat()).await?;
        ns.apply_policy(&weighted_policy(1, 0)).await?;
        wait_for_backends(ns).await?;
        let report_port = LOAD_REPORT_PORT.to_string();
        let client = pod("client", &LoadGenerator::container_args("http://old/", &report_port));
        ns.apply(&[with_injection_enabled(client)]).await?;
        let load = LoadGenerator::attach(ns, "client").await?;
        load.wait_until_routed_only_to("old-", PROPAGATION_TIMEOUT).await?;
        ns.apply_policy(&weighted_policy(1, 1)).await?;
        load.wait_for_requests(200).await?;
        let backend_counts = load.wait_for_requests(600).await?;
        let count_for = |version: &str| {
            let matching = backend_counts.iter().filter(|(pod, _)| pod.starts_with(version));
            matching.map(|(_, count)| count).sum::<u64>()
        };
        // Allow six standard deviations around 50%.
        ensure!(
            (225..=375).contains(&(count_for("new-") * 600 / (count_for("old-") + count_for("new-")))),
            "expected about half each: {backend_counts:?}"
        );
        ns.apply_policy(&weighted_policy(0, 1)).await?;
        load.wait_until_routed_only_to("new-", PROPAGATION_TIMEOUT).await?;
        load.ensure_no_failures().await.map(drop)
    })
    .await
}

/// Number of client pods that share one route.
const CLIENT_COUNT: usize = 8;

/// An HTTPRoute that sends all requests for the Service `old` to `service`.
fn route_to(service: &str) -> Value {
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1",
        "kind": "HTTPRoute",
        "metadata": {"name": "old"},
        "spec": {
            "parentRefs": [{"group": "", "kind": "Service", "name": "old"}],
            "rules": [{"backendRefs": [{"name": service, "port": 80}]}],
        },
    })
}

async fn install_gateway_api(ns: &Namespace) -> Result<()> {
    let crds =
        tokio::task::spawn_blocking(|| tool_path_from_script("e2e/suites/conformance/crds", &[])).await??;
    let crds = crds.to_str().context("the path is not UTF-8")?;
    ns.kubectl(&["apply", "--server-side", "-k", crds], "").await?.require_success()?;
    Ok(())
}

/// Waits until the route's conditions, formatted as `TYPE=STATUS`, equal `expected`.
async fn wait_for_route_conditions(ns: &Namespace, expected: &str) -> Result<()> {
    let conditions = "{range .status.parents[*].conditions[*]}{.type}={.status} {end}";
    let template = format!("jsonpath={conditions}");
    eventually(PROPAGATION_TIMEOUT, expected, async || {
        let output =
            ns.kubectl(&["get", "httproute", "old", "-o", &template], "").await?.require_success()?;
        ensure!(output.stdout.trim() == expected, "{}", output.stdout);
        Ok(Some(()))
    })
    .await
}

#[tokio::test]
async fn http_route_shifts_traffic_transparently() -> Result<()> {
    with_namespace("http-route", async |ns| {
        install_gateway_api(ns).await?;
        ns.apply(&[backends("old", 1, &[]), backends("new", 1, &[])].concat()).await?;
        let listener = json!({"name": "web", "service": {"name": "old", "port": 80}});
        ns.apply_policy(&policy("routes", &[listener])).await?;
        wait_for_backends(ns).await?;
        let report_port = LOAD_REPORT_PORT.to_string();
        let client = pod("client", &LoadGenerator::container_args("http://old/", &report_port));
        ns.apply(&[with_injection_enabled(client)]).await?;
        let load = LoadGenerator::attach(ns, "client").await?;
        load.wait_until_routed_only_to("old-", PROPAGATION_TIMEOUT).await?;
        ns.apply(&[route_to("new")]).await?;
        load.wait_until_routed_only_to("new-", CRD_DISCOVERY_TIMEOUT).await?;
        wait_for_route_conditions(ns, "Accepted=True ResolvedRefs=True").await?;
        ns.apply(&[route_to("old")]).await?;
        load.wait_until_routed_only_to("old-", PROPAGATION_TIMEOUT).await?;
        ns.apply(&[route_to("new")]).await?;
        load.wait_until_routed_only_to("new-", PROPAGATION_TIMEOUT).await?;
        ns.kubectl(&["delete", "httproute", "old"], "").await?.require_success()?;
        load.wait_until_routed_only_to("old-", PROPAGATION_TIMEOUT).await?;
        load.ensure_no_failures().await?;
        ns.apply(&[route_to("gone")]).await?;
        wait_for_route_conditions(ns, "Accepted=True ResolvedRefs=False").await
    })
    .await
}

/// Routes requests for the Service `old` to `service`, and returns how long it takes until every client gets
/// a response from it.
async fn measure_route_change(
    ns: &Namespace,
    loads: &[LoadGenerator<'_>],
    service: &str,
    timeout: Duration,
) -> Result<Duration> {
    let before = try_join_all(loads.iter().map(LoadGenerator::report)).await?;
    let started_at = Instant::now();
    ns.apply(&[route_to(service)]).await?;
    let service = format!("{service}-");
    let all = loads.iter().zip(&before);
    try_join_all(all.map(|(load, before)| load.wait_until_routed_to(&service, before, timeout))).await?;
    Ok(started_at.elapsed())
}

#[tokio::test]
async fn route_change_propagates_without_restarts() -> Result<()> {
    with_namespace("followed-route", async |ns| {
        install_gateway_api(ns).await?;
        ns.apply(&[backends("old", 1, &[]), backends("new", 1, &[])].concat()).await?;
        let listener = json!({"name": "web", "service": {"name": "old", "port": 80}});
        ns.apply_policy(&policy("routes", &[listener])).await?;
        wait_for_backends(ns).await?;
        let names: Vec<String> = (0..CLIENT_COUNT).map(|number| format!("client-{number}")).collect();
        let report_port = LOAD_REPORT_PORT.to_string();
        let mut arguments = LoadGenerator::container_args("http://old/", &report_port);
        // Lower the rate to what the timing measurement needs.
        arguments[6] = "20";
        let clients: Vec<Value> =
            names.iter().map(|name| with_injection_enabled(pod(name, &arguments))).collect();
        ns.apply(&clients).await?;
        let loads = try_join_all(names.iter().map(|name| LoadGenerator::attach(ns, name))).await?;
        measure_route_change(ns, &loads, "new", CRD_DISCOVERY_TIMEOUT).await?;
        for service in ["old", "new", "old", "new", "old", "new"] {
            let time = measure_route_change(ns, &loads, service, PROPAGATION_TIMEOUT).await?;
            eprintln!("{CLIENT_COUNT} sidecars applied the route change in {time:.1?}");
        }
        try_join_all(loads.iter().map(LoadGenerator::ensure_no_failures)).await?;
        let restarts =
            "jsonpath={.items[*].status['initContainerStatuses','containerStatuses'][*].restartCount}";
        let output = ns.kubectl(&["get", "pods", "-o", restarts], "").await?.require_success()?;
        ensure!(output.stdout.split_whitespace().all(|count| count == "0"), "restarts: {}", output.stdout);
        Ok(())
    })
    .await
}
