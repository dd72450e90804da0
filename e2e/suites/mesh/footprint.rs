//! Measures what unused Services cost an idle sidecar.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result, ensure};
use crds::{mesh::MeshCapture, names::annotations};
use e2e::{
    Namespace,
    mesh::{
        fetch_report, mesh_policy, protocols_deployment, protocols_service, wait_until_served, with_account,
    },
    with_namespace,
    workload::HTTP_PORT,
};
use k8s_openapi::api::core::v1::Service;
use kube::api::PostParams;
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{pod, policy, with_injection_enabled, with_pod_annotation},
};

const SERVICES: u32 = 200;
const MAX_EXTRA_MEMORY_KIB: u64 = 2048;
const MAX_WATCHES: usize = 2;
/// Allows for the API server, the identity service and retries. One health check per Service would exceed it.
const MAX_CONNECTIONS: u64 = 20;
/// How long the sidecars idle. This covers two samples of their sockets, and several default health intervals.
const IDLE_SECONDS: f64 = 25.0;

/// The pod without a mesh. Each pod has a policy and a ServiceAccount of the same name.
const BASELINE: &str = "baseline";
const MESHED: [(&str, MeshCapture); 2] =
    [("hosts-file", MeshCapture::HostsFile), ("redirect", MeshCapture::Transparent)];

#[derive(Debug)]
struct Footprint {
    /// The memory that the process does not share. The rest of its resident memory is the binary, which all pods
    /// of a node share and which is many times larger in a debug build.
    anonymous_kib: u64,
    resident_kib: u64,
    /// The TCP connections that the pod has attempted since it started.
    connections: u64,
    /// The URLs of the open watches.
    watches: Vec<String>,
}

#[tokio::test]
async fn unused_services_cost_little() -> Result<()> {
    with_namespace("footprint", async |ns| {
        ns.apply(&[protocols_deployment("web", 1)]).await?;
        ns.wait_for_rollout("web").await?;
        create_services(ns).await?;
        start_idle_pod(ns, BASELINE, policy(BASELINE, &[])).await?;
        for (name, capture) in MESHED {
            let capture = if capture.redirects() { "Redirect" } else { "HostsFile" };
            start_idle_pod(ns, name, mesh_policy(capture, json!({}))).await?;
        }
        for (name, capture) in MESHED {
            ns.wait_for_pod_ready(name).await?;
            let report = fetch_report(ns, name).await?;
            ensure!(report.capture == capture, "{name}: {report:?}");
        }
        for (name, _) in MESHED {
            eventually(
                Duration::from_secs(60),
                &format!("{name} has idled for {IDLE_SECONDS} s"),
                async || Ok((fetch_report(ns, name).await?.seconds >= IDLE_SECONDS).then_some(())),
            )
            .await?;
        }

        let baseline = measure(ns, BASELINE).await?;
        let mut footprints = Vec::new();
        for (name, _) in MESHED {
            footprints.push((name, measure(ns, name).await?));
        }
        for (name, footprint) in footprints {
            let extra_kib = footprint.anonymous_kib.saturating_sub(baseline.anonymous_kib);
            ensure!(extra_kib < MAX_EXTRA_MEMORY_KIB, "{name} uses {extra_kib} KiB more memory");
            ensure!((1..=MAX_WATCHES).contains(&footprint.watches.len()), "{name}: {:#?}", footprint.watches);
            ensure!(
                footprint.connections <= MAX_CONNECTIONS,
                "{name} seems to check backends: {footprint:?}"
            );
            check_first_use(ns, name, &footprint).await?;
        }
        Ok(())
    })
    .await
}

/// Creates Services that all have an endpoint. The first one is headless.
async fn create_services(ns: &Namespace) -> Result<()> {
    for number in 1..=SERVICES {
        let mut service = protocols_service(&format!("service-{number}"), "web");
        service["spec"]["ports"] = json!([{"port": 80, "targetPort": HTTP_PORT}]);
        if number == 1 {
            service["spec"]["clusterIP"] = json!("None");
        }
        ns.api::<Service>().create(&PostParams::default(), &serde_json::from_value(service)?).await?;
    }
    Ok(())
}

async fn start_idle_pod(ns: &Namespace, name: &str, mut policy: Value) -> Result<()> {
    policy["metadata"]["name"] = json!(name);
    policy["spec"]["podSelector"] = json!({"matchLabels": {"app": name}});
    ns.apply_policy(&policy).await?;
    let mut pod =
        with_pod_annotation(with_injection_enabled(pod(name, &["sleep"])), annotations::POLICY, name);
    // This lets the application container read the status of the sidecar's process.
    pod["spec"]["shareProcessNamespace"] = json!(true);
    ns.apply(&with_account(name, pod)).await.map(drop)
}

/// Reads the kernel's and the API server's figures for a pod's sidecar, and prints them.
async fn measure(ns: &Namespace, pod: &str) -> Result<Footprint> {
    const SCRIPT: &str = r#"cat /proc/$(pidof sidecar | tr ' ' '\n' | sort -n | head -n 1)/status
        awk '/^Tcp: [0-9]/ {print "ActiveOpens:", $6}' /proc/net/snmp"#;
    ns.wait_for_pod_ready(pod).await?;
    let text = ns.exec(pod, &["sh", "-ec", SCRIPT]).await?;
    let field = |name: &str| {
        let value =
            text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok());
        value.with_context(|| format!("{name} is missing in: {text}"))
    };
    let footprint = Footprint {
        anonymous_kib: field("RssAnon:")?,
        resident_kib: field("VmRSS:")?,
        connections: field("ActiveOpens:")?,
        watches: list_watches(ns, pod).await?,
    };
    println!(
        "{pod}, {SERVICES} Services: {} KiB anonymous of {} KiB resident, {} outbound connections, {} watches",
        footprint.anonymous_kib,
        footprint.resident_kib,
        footprint.connections,
        footprint.watches.len(),
    );
    Ok(footprint)
}

/// Returns the URLs of a ServiceAccount's open watches, according to the API server's audit log.
async fn list_watches(ns: &Namespace, account: &str) -> Result<Vec<String>> {
    let user = format!("\"system:serviceaccount:{}:{account}\"", ns.name);
    let log = ns.cluster.audit_log().await?;
    let mut watches = BTreeMap::new();
    for line in log.lines().filter(|line| line.contains(&user)) {
        let event: Value = serde_json::from_str(line)?;
        let id = event["auditID"].to_string();
        if event["verb"] == "watch" && event["stage"] == "ResponseStarted" {
            watches.insert(id, event["requestURI"].to_string());
        } else {
            watches.remove(&id);
        }
    }
    Ok(watches.into_values().collect())
}

/// Checks that the measured sidecar does serve the last Service, and that its first use adds no watch.
async fn check_first_use(ns: &Namespace, pod: &str, idle: &Footprint) -> Result<()> {
    wait_until_served(ns, pod, &[format!("http://service-{SERVICES}/")], "").await?;
    let watches = list_watches(ns, pod).await?;
    ensure!(watches.len() <= idle.watches.len(), "{watches:#?}");
    Ok(())
}
