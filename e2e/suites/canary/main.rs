//! Runs the Canary from docs/guides/routes.md with Flagger. Flagger shifts traffic through an HTTPRoute, and
//! judges each version by the latency that Prometheus scrapes from the client's sidecar.

mod tools;

use std::{fs, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, anyhow, ensure};
use e2e::{Cluster, LoadGenerator, Namespace, mesh::ensure_all, with_namespace};
use serde::Deserialize;
use serde_json::{Value, json};
use testkit::{
    eventually, free_port,
    manifests::{LOAD_REPORT_PORT, backends, pod, policy, with_injection_enabled},
    repo_root,
};

use self::tools::{Flagger, Prometheus};

const PHASE_TIMEOUT: Duration = Duration::from_secs(240);
/// A running operator checks for the Gateway API CRDs once a minute.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(90);

/// The latency limit leaves room for a busy machine.
const MAX_LATENCY_SECS: u32 = 2;
const GOOD_DELAY: &str = "1ms";
const SLOW_DELAY: &str = "3s";

#[tokio::test]
async fn flagger_promotes_and_rolls_back() -> Result<()> {
    Flagger::install_crds(&Cluster::connect().await?).await?;
    with_namespace("flagger", async |ns| {
        let metrics_address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let metrics_url = format!("http://{metrics_address}");
        let flagger = Flagger::start(ns, &metrics_url).await?;
        let mut prometheus = None;
        let scenario = async {
            let (load, client_ip) = deploy(ns, &metrics_url).await?;
            let server = prometheus.insert(Prometheus::start(metrics_address, &ns.name, client_ip.parse()?)?);
            wait_until_route_is_measured(ns, server).await?;

            release(ns, GOOD_DELAY).await?;
            let affinity = check_session_affinity(ns, &client_ip).await;
            ensure_all([
                ("session affinity", affinity),
                ("promotion", check_outcome(ns, &load, "Succeeded").await),
                ("rollback", check_rollback(ns, &load, &flagger).await),
                ("requests", load.ensure_no_failures().await.map(drop)),
            ])
        };
        let Err(error) = scenario.await else { return Ok(()) };
        let metrics = prometheus.as_ref().map(Prometheus::describe).unwrap_or_default();
        Err(anyhow!("{error:#}\n{}{metrics}{}", flagger.describe(), describe_resources(ns).await?))
    })
    .await
}

/// Hands a Deployment to Flagger and starts a client. Returns the client and its IP address.
async fn deploy<'a>(ns: &'a Namespace, metrics_url: &str) -> Result<(LoadGenerator<'a>, String)> {
    // Flagger creates the Services.
    let mut deployment = backends("orders", 1, &[]).into_iter().next().context("no Deployment")?;
    let spec = &mut deployment["spec"]["template"]["spec"];
    spec["containers"][0]["args"] = json!(server_arguments("0s"));
    spec["containers"][0]["readinessProbe"]["timeoutSeconds"] = json!(10);
    spec["terminationGracePeriodSeconds"] = json!(30);
    let [template, canary] = documented_resources(metrics_url)?;
    ns.apply(&[deployment, template, canary]).await?;
    wait_for_phase(ns, &["Initialized"]).await?;

    let listener = json!({"name": "orders", "service": {"name": "orders", "port": 80}});
    ns.apply_policy(&policy("orders", &[listener])).await?;
    let report_port = LOAD_REPORT_PORT.to_string();
    let client = pod("client", &LoadGenerator::container_args("http://orders/", &report_port));
    ns.apply(&[with_injection_enabled(client)]).await?;
    let load = LoadGenerator::attach(ns, "client").await?;
    Ok((load, read_field(ns, "pod/client", "{.status.podIP}").await?))
}

/// In a rollback, Flagger stops the pods as it changes the route, so they must serve until the change arrives.
fn server_arguments(delay: &str) -> [&str; 5] {
    ["serve", "--drain", "20s", "--delay", delay]
}

/// Returns the manual's MetricTemplate and Canary, with the shortest interval that Flagger allows.
fn documented_resources(metrics_url: &str) -> Result<[Value; 2]> {
    let page = fs::read_to_string(repo_root().join("docs/guides/routes.md"))?;
    let block = page.split("```").find(|block| block.contains("kind: Canary"));
    let yaml = block.and_then(|block| block.strip_prefix("yaml")).context("the manual has no Canary")?;
    let mut documents = serde_yaml::Deserializer::from_str(yaml).map(Value::deserialize);
    let mut template = documents.next().context("no MetricTemplate")??;
    let mut canary = documents.next().context("no Canary")??;
    template["spec"]["provider"]["address"] = json!(metrics_url);
    let analysis = &mut canary["spec"]["analysis"];
    analysis["interval"] = json!("10s");
    analysis["metrics"][0]["interval"] = json!("10s");
    analysis["metrics"][0]["thresholdRange"]["max"] = json!(MAX_LATENCY_SECS);
    Ok([template, canary])
}

async fn wait_until_route_is_measured(ns: &Namespace, prometheus: &Prometheus) -> Result<()> {
    eventually(
        PROPAGATION_TIMEOUT,
        "Flagger's route is accepted and Prometheus has its latency",
        async || {
            let template = "{range .status.parents[*].conditions[*]}{.type}={.status} {end}";
            let conditions = read_field(ns, "httproute/orders", template).await?;
            ensure!(
                conditions == "Accepted=True ResolvedRefs=True",
                "the route's conditions are {conditions:?}"
            );
            let series = prometheus.query("sidecar_http_route_request_duration_seconds_count");
            ensure!(series.contains("orders-primary:80"), "Prometheus returned {series:?}");
            Ok(Some(()))
        },
    )
    .await
}

/// Starts a canary of a version that delays each response.
async fn release(ns: &Namespace, delay: &str) -> Result<()> {
    let path = "/spec/template/spec/containers/0/args";
    let patch = json!([{"op": "replace", "path": path, "value": server_arguments(delay)}]).to_string();
    ns.kubectl(&["patch", "deployment/orders", "--type=json", "-p", &patch], "").await?.require_success()?;
    wait_for_phase(ns, &["Progressing"]).await.map(drop)
}

/// Checks that a client with a cookie jar stays on the canary once it has reached it.
async fn check_session_affinity(ns: &Namespace, client_ip: &str) -> Result<()> {
    let curl = ["curl", "-sSf", "-m", "10", "--noproxy", "*", "-b", "", "-w", "\n", "http://orders/[1-40]"];
    let command = [&["inside", client_ip][..], &curl].concat();
    eventually(PROPAGATION_TIMEOUT, "the cookie keeps a client on the canary", async || {
        if read_field(ns, "canary/orders", "{.status.canaryWeight}").await?.parse().unwrap_or(0) == 0 {
            return Ok(None);
        }
        let output = ns.cluster.run_cluster_script(&command).await?;
        let is_primary = |pod: &&str| pod.starts_with("orders-primary-");
        let pods: Vec<&str> = output.lines().skip_while(is_primary).collect();
        ensure!(pods.len() >= 20 && !pods.iter().any(is_primary), "the responses came from:\n{output}");
        Ok(Some(()))
    })
    .await
}

async fn check_rollback(ns: &Namespace, load: &LoadGenerator<'_>, flagger: &Flagger) -> Result<()> {
    let log_offset = flagger.log().len();
    release(ns, SLOW_DELAY).await?;
    check_outcome(ns, load, "Failed").await?;
    // A check that finds no values has another message.
    let is_too_slow = flagger.log().get(log_offset..).is_some_and(|log| log.contains("advancement latency"));
    ensure!(is_too_slow, "the rollback was not caused by the canary's latency");
    Ok(())
}

/// Waits for the canary to end. Afterwards, the good version must be the primary and serve all requests.
async fn check_outcome(ns: &Namespace, load: &LoadGenerator<'_>, expected: &str) -> Result<()> {
    let phase = wait_for_phase(ns, &["Succeeded", "Failed"]).await?;
    ensure!(phase == expected, "the canary has {phase}");
    let template = "{.spec.template.spec.containers[0].args[*]}";
    let arguments = read_field(ns, "deployment/orders-primary", template).await?;
    ensure!(arguments == server_arguments(GOOD_DELAY).join(" "), "the primary runs `{arguments}`");
    load.wait_until_routed_only_to("orders-primary-", PROPAGATION_TIMEOUT).await
}

/// Waits until the canary is in one of the phases, and returns that phase.
async fn wait_for_phase(ns: &Namespace, expected: &[&str]) -> Result<String> {
    eventually(PHASE_TIMEOUT, &format!("the canary's phase is in {expected:?}"), async || {
        let phase = read_field(ns, "canary/orders", "{.status.phase}").await?;
        ensure!(expected.contains(&phase.as_str()), "the phase is {phase:?}");
        Ok(Some(phase))
    })
    .await
}

async fn read_field(ns: &Namespace, object: &str, template: &str) -> Result<String> {
    let output = ns.kubectl(&["get", object, "-o", &format!("jsonpath={template}")], "").await?;
    Ok(output.require_success()?.stdout.trim().to_owned())
}

async fn describe_resources(ns: &Namespace) -> Result<String> {
    let template = r#"jsonpath={range .items[*]}{.kind} {.spec}{"\n"}{.status}{"\n"}{end}"#;
    let output = ns.kubectl(&["get", "canaries,httproutes", "-o", template], "").await?;
    Ok(format!("--- canaries and routes\n{}{}", output.stdout, output.stderr))
}
