//! Measures how much later an application starts if its pod has a sidecar.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use crds::names::{REDIRECT_CONTAINER, SIDECAR_CONTAINER, annotations};
use e2e::{
    Namespace,
    mesh::{mesh_policy, probe},
    with_exclusive_cluster,
};
use k8s_openapi::{api::core::v1::Pod, jiff::Timestamp};
use kube::api::{DeleteParams, LogParams, PostParams};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{
        BACKEND_PORT, backends, container, listener, pod, pod_spec, policy, service_backend, shell_container,
        with_injection_enabled, with_pod_annotation,
    },
};

const ROUNDS: u32 = 7;
/// Period of the kubelet's container listing. The rounds start at different points of this period.
const RELIST_PERIOD: Duration = Duration::from_secs(1);
const LOG_TIMEOUT: Duration = Duration::from_secs(30);

/// The pods without a sidecar.
const BASELINE: &str = "baseline";
/// These pods have a minimal server with a startup probe instead of the sidecar, which shows the kubelet's share.
const PROBE_FLOOR: &str = "probe-floor";
/// Like [`PROBE_FLOOR`], with a `postStart` hook instead of the probe.
const HOOK_FLOOR: &str = "hook-floor";
/// The injected variants are named after their policies.
const PLAIN: &str = "plain";
const REDIRECT: &str = "redirect";

#[tokio::test]
async fn application_starts_after_sidecar() -> Result<()> {
    with_exclusive_cluster("startup", async |ns| {
        ns.apply(&backends("web", 1, &[])).await?;
        ns.wait_for_rollout("web").await?;
        apply_policy(ns, PLAIN, policy(PLAIN, &[listener("web", 9000, &[service_backend("web")])])).await?;
        apply_policy(ns, REDIRECT, mesh_policy("Redirect", json!({}))).await?;

        let mut samples =
            [BASELINE, PROBE_FLOOR, HOOK_FLOOR, PLAIN, REDIRECT].map(|variant| (variant, Vec::new()));
        for round in 0..ROUNDS {
            for (variant, seconds) in &mut samples {
                tokio::time::sleep(RELIST_PERIOD * round / ROUNDS).await;
                seconds.push(measure_startup(ns, variant, round).await?);
            }
        }
        let medians = samples.map(|(variant, mut seconds)| {
            seconds.sort_by(f64::total_cmp);
            (variant, seconds[seconds.len() / 2], seconds)
        });
        let baseline = medians[0].1;
        for (variant, median, seconds) in medians {
            let added = median - baseline;
            println!(
                "{variant}: {added:.2} s added to a pod's start (median {median:.2} s of {seconds:.2?})"
            );
        }
        Ok(())
    })
    .await
}

async fn apply_policy(ns: &Namespace, name: &str, mut policy: Value) -> Result<()> {
    policy["metadata"]["name"] = json!(name);
    policy["spec"]["podSelector"] = json!({"matchLabels": {"app": name}});
    ns.apply_policy(&policy).await.map(drop)
}

fn build_pod(name: &str, variant: &str) -> Value {
    let mut manifest = pod(name, &[]);
    manifest["spec"] = pod_spec(&[shell_container("app", "echo started; exec workload sleep")]);
    let mut server = container("server", &["serve"]);
    server["restartPolicy"] = json!("Always");
    match variant {
        BASELINE => return manifest,
        PROBE_FLOOR => {
            server["startupProbe"] = probe("httpGet", json!({"path": "/healthz", "port": BACKEND_PORT}));
            server["startupProbe"]["failureThreshold"] = json!(60);
        }
        HOOK_FLOOR => {
            server["lifecycle"] = json!({"postStart": {"exec": {"command": ["/bin/sh", "-c", ":"]}}})
        }
        policy => return with_pod_annotation(with_injection_enabled(manifest), annotations::POLICY, policy),
    }
    manifest["spec"]["initContainers"] = json!([server]);
    manifest
}

/// Creates a pod, and returns the seconds until its application prints its first line.
async fn measure_startup(ns: &Namespace, variant: &str, round: u32) -> Result<f64> {
    let name = format!("{variant}-{round}");
    let manifest = build_pod(&name, variant);
    let created_at = Timestamp::now();
    let created = ns.api::<Pod>().create(&PostParams::default(), &serde_json::from_value(manifest)?).await?;
    let init_containers = created.spec.and_then(|spec| spec.init_containers).unwrap_or_default();
    let redirects = init_containers.iter().any(|container| container.name == REDIRECT_CONTAINER);
    ensure!(redirects == (variant == REDIRECT), "{name} has these init containers: {init_containers:?}");

    ns.wait_for_pod_ready(&name).await?;
    let started_at = find_log_time(ns, &name, "app", "started").await?;
    let seconds_until = |time: Timestamp| time.duration_since(created_at).as_secs_f64();
    if matches!(variant, PLAIN | REDIRECT) {
        let running = seconds_until(find_log_time(ns, &name, SIDECAR_CONTAINER, "\"started\"").await?);
        let ready = seconds_until(find_log_time(ns, &name, SIDECAR_CONTAINER, "\"ready\"").await?);
        let started = seconds_until(started_at);
        println!(
            "{name}: sidecar running at {running:.2} s, ready at {ready:.2} s, application at {started:.2} s"
        );
        ensure!(ready < started, "the application of {name} started before its sidecar was ready");
    }
    ns.api::<Pod>().delete(&name, &DeleteParams::default().grace_period(1)).await?;
    ns.wait_for_pod_deleted(&name).await?;
    Ok(seconds_until(started_at))
}

/// Returns the time at which a container first printed `text`. Unlike the times in a pod's status, it has
/// fractions of a second.
async fn find_log_time(ns: &Namespace, pod: &str, container: &str, text: &str) -> Result<Timestamp> {
    let parameters =
        LogParams { container: Some(container.to_owned()), timestamps: true, ..LogParams::default() };
    eventually(LOG_TIMEOUT, &format!("container {container} of {pod} prints {text}"), async || {
        let log = ns.api::<Pod>().logs(pod, &parameters).await?;
        let line =
            log.lines().find(|line| line.contains(text)).with_context(|| format!("it printed {log}"))?;
        Ok(Some(line.split(' ').next().unwrap_or_default().parse::<Timestamp>()?))
    })
    .await
}
