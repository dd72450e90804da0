//! For generated workloads, the real API server accepts what `kubectl sidecar suggest` prints, and the real
//! webhook captures all of it. Set SUGGEST_SEED to try other workloads.

use std::{env, fs};

use anyhow::{Context, Result, ensure};
use crds::{names::annotations, policy::conditions};
use e2e::Namespace;
use fastrand::Rng;
use k8s_openapi::api::core::v1::Pod;
use kube::{ResourceExt, api::PostParams};
use serde::Deserialize;
use serde_json::{Value, json};

use super::test_namespace;

const WORKLOAD_COUNT: usize = 16;
const PASSWORD: &str = "hunter2";
/// Some of these names are not strings in YAML unless they are quoted.
const SERVICE_NAMES: [&str; 10] = ["api", "no", "on", "null", "y", "db", "true", "cart", "e1", "own"];
const LABEL_VALUES: [&str; 6] = ["1.10", "off", "0x1F", "", "1e3", "plain"];
/// The name and number of a port, and whether it speaks plaintext HTTP.
const PORTS: [(&str, u16, bool); 7] = [
    ("http", 80, true),
    ("http-api", 8080, true),
    ("grpc", 9000, true),
    ("https", 9000, false),
    ("http", 443, false),
    ("postgres", 5432, false),
    ("grpc-tls", 8080, false),
];

#[tokio::test]
async fn suggested_policies_are_accepted_and_injected() -> Result<()> {
    let seed = env::var("SUGGEST_SEED").map_or(Ok(1), |seed| seed.parse())?;
    check_seed(&test_namespace("suggest").await?, seed)
        .await
        .with_context(|| format!("with SUGGEST_SEED={seed}"))
}

async fn check_seed(ns: &Namespace, seed: u64) -> Result<()> {
    let rng = &mut Rng::with_seed(seed);
    let services = SERVICE_NAMES.map(|name| generate_service(rng, name));
    let pods: Vec<Value> =
        (0..WORKLOAD_COUNT).map(|index| generate_pod(rng, index, &ns.name, &services)).collect();
    let directory = tempfile::tempdir()?;
    let manifests = directory.path().join("manifests.json");
    fs::write(&manifests, json!({"kind": "List", "items": ([&services[..], &pods].concat())}).to_string())?;
    let arguments = ["suggest", "-n", &ns.name, "-f", &manifests.display().to_string()];
    let output = ns.cluster.plugin(&arguments).await?.require_success()?.stdout;
    ensure!(!output.contains(PASSWORD), "{output}");

    ns.apply(&services).await?;
    ns.kubectl(&["apply", "-f", "-"], &output).await?.require_success()?;
    let documents = serde_yaml::Deserializer::from_str(&output).map(Value::deserialize);
    let policies = documents.collect::<Result<Vec<_>, _>>()?;
    let mut captured_count = 0;
    for mut pod in pods {
        let name = pod["metadata"]["name"].as_str().context("no name")?.to_owned();
        let policy = policies.iter().find(|policy| policy["metadata"]["name"] == name);
        let expected = expected_listeners(&pod, &services);
        let actual = policy.map(listeners).unwrap_or_default();
        ensure!(actual == expected, "{pod} should get {expected:?}: {output}");
        if policy.is_none() {
            continue;
        }
        let (stored, _) = ns.wait_for_condition(&name, conditions::READY, "True").await?;
        ensure!(json!(stored.spec.pod_selector.match_labels) == pod["metadata"]["labels"], "{output}");
        pod["metadata"]["annotations"] = json!({annotations::INJECT: "true"});
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        let admitted = ns.api::<Pod>().create(&dry_run, &serde_json::from_value(pod)?).await?;
        let recorded = admitted.annotations();
        ensure!(recorded.get(annotations::INJECTED_POLICY) == Some(&name), "{recorded:?}");
        ensure!(!recorded.contains_key(annotations::NOT_INTERCEPTED_HOSTS), "{recorded:?}: {output}");
        captured_count += actual.len();
    }
    ensure!(captured_count >= WORKLOAD_COUNT, "too few calls were captured: {output}");
    Ok(())
}

fn generate_service(rng: &mut Rng, name: &str) -> Value {
    let (port_name, port, _) = PORTS[rng.usize(..PORTS.len())];
    let mut spec = json!({"selector": {"app": name}, "ports": [{"name": port_name, "port": port}]});
    if rng.u8(..6) == 0 {
        spec["clusterIP"] = json!("None");
    }
    json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec})
}

/// Returns a pod that calls some of the Services. Its annotation `calls` lists them, for the test alone.
fn generate_pod(rng: &mut Rng, index: usize, namespace: &str, services: &[Value]) -> Value {
    let mut env = vec![json!({"name": "PASSWORD", "value": format!("{PASSWORD}:1234")})];
    let mut args = Vec::new();
    let mut calls = Vec::new();
    for (number, (name, service)) in SERVICE_NAMES.iter().zip(services).enumerate() {
        if rng.u8(..3) != 0 {
            continue;
        }
        calls.push(*name);
        let suffixes = [String::new(), format!(".{namespace}"), format!(".{namespace}.svc.cluster.local")];
        let host = format!("{name}{}", suffixes[rng.usize(..suffixes.len())]);
        let port = &service["spec"]["ports"][0]["port"];
        let scheme = match service {
            _ if is_http(service) => "http",
            _ if is_postgres(service) => "postgres",
            _ => "https",
        };
        let mut set = |suffix: &str, value: String| {
            env.push(json!({"name": format!("S{number}_{suffix}"), "value": value}))
        };
        match rng.u8(..6) {
            0 => set("URL", format!("{scheme}://user:{PASSWORD}@{host}:{port}/a?token={PASSWORD}")),
            1 => set("PEERS", format!("{PASSWORD}.example.com:1,{host}:{port}")),
            2 => {
                set("HOST", host);
                set("PORT", port.to_string());
            }
            3 => {
                set("NAME", host);
                set("TARGET", format!("{scheme}://user:$(PASSWORD)@$(S{number}_NAME):{port}"));
            }
            4 => args.push(format!("--upstream={host}:{port}")),
            _ => args.extend([format!("--s{number}-host"), host]),
        }
    }
    let app = if rng.bool() { "own" } else { "client" };
    let labels =
        json!({"app": app, "id": index.to_string(), "tier": LABEL_VALUES[rng.usize(..LABEL_VALUES.len())]});
    let ports = [json!({"containerPort": ([8080, 9000, 3000][rng.usize(..3)])})];
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": format!("pod-{index}"), "labels": labels, "annotations": {"calls": calls.join(",")}},
        "spec": {"containers": [{"name": "app", "image": "app", "env": env, "args": args, "ports": ports}]},
    })
}

fn is_http(service: &Value) -> bool {
    let port = &service["spec"]["ports"][0];
    PORTS.iter().any(|(name, number, is_http)| *is_http && port["name"] == *name && port["port"] == *number)
}

fn is_postgres(service: &Value) -> bool {
    service["spec"]["ports"][0]["name"] == "postgres"
}

fn expected_listeners(pod: &Value, services: &[Value]) -> Vec<String> {
    let calls = pod["metadata"]["annotations"]["calls"].as_str().unwrap_or_default();
    let is_captured = |service: &&Value| {
        let name = &service["metadata"]["name"];
        calls.split(',').any(|called| name == called)
            && (is_http(service) || is_postgres(service))
            && service["spec"]["clusterIP"].is_null()
            && *name != pod["metadata"]["labels"]["app"]
    };
    let describe = |service: &Value| {
        let kind = if is_http(service) { "http" } else { "tcp" };
        format!("{kind} {} {}", service["metadata"]["name"], service["spec"]["ports"][0]["port"])
    };
    let mut expected: Vec<String> = services.iter().filter(is_captured).map(describe).collect();
    expected.sort();
    expected
}

fn listeners(policy: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for kind in ["http", "tcp"] {
        for listener in policy["spec"][kind].as_array().into_iter().flatten() {
            found.push(format!("{kind} {} {}", listener["service"]["name"], listener["service"]["port"]));
        }
    }
    found.sort();
    found
}
