//! Injection into various kinds of pods.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{LoadGenerator, Namespace, with_namespace};
use k8s_openapi::api::{batch::v1::Job, core::v1::Pod};
use kube::ResourceExt;
use serde_json::{Value, json};
use testkit::{
    eventually, injected_sidecar,
    manifests::{
        backends, container, job, listener, pod, policy, service, service_backend, shell_container,
        with_injection_enabled, with_pod_annotation,
    },
};

const JOB_TIMEOUT: Duration = Duration::from_secs(90);

/// Deploys two backends and a policy that exposes them on port 9000.
async fn deploy_web(ns: &Namespace) -> Result<()> {
    ns.apply(&backends("web", 2, &[])).await?;
    ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
    ns.wait_for_rollout("web").await.map(drop)
}

#[tokio::test]
async fn job_with_sidecar_completes() -> Result<()> {
    with_namespace("job", async |ns| {
        deploy_web(ns).await?;
        ns.apply(&[with_injection_enabled(job("once", &["get", "http://127.0.0.1:9000/"]))]).await?;
        let jobs = ns.api::<Job>();
        eventually(JOB_TIMEOUT, "the Job is complete", async || {
            let status = jobs.get("once").await?.status.unwrap_or_default();
            ensure!(status.failed.unwrap_or(0) == 0, "the Job's pod failed");
            let complete =
                status.conditions.into_iter().flatten().any(|c| c.type_ == "Complete" && c.status == "True");
            Ok(complete.then_some(()))
        })
        .await?;
        let pods = ns.pods("app=once").await?;
        let pod = pods.first().context("the Job has no pod")?;
        injected_sidecar(pod)?;
        let output = ns.logs(&pod.name_any(), "app").await?;
        ensure!(output.starts_with("200 web-"), "expected a backend response: {output}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn respects_disabled_token_automount() -> Result<()> {
    with_namespace("tokenless", async |ns| {
        deploy_web(ns).await?;
        let mut client = LoadGenerator::manifest("client", 9000);
        client["spec"]["automountServiceAccountToken"] = json!(false);
        ns.apply(&[client]).await?;
        LoadGenerator::attach(ns, "client").await?.ensure_no_failures().await?;
        let pod = ns.api::<Pod>().get("client").await?;
        injected_sidecar(&pod)?;
        let app = &pod.spec.as_ref().context("pod has no spec")?.containers[0];
        ensure!(
            app.volume_mounts.is_none(),
            "the application should have no token mount: {:?}",
            app.volume_mounts
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn sidecar_meets_restricted_pod_security() -> Result<()> {
    with_namespace("security", async |ns| {
        let enforced = [
            ("pod-security.kubernetes.io/enforce", "restricted"),
            ("pod-security.kubernetes.io/warn", "restricted"),
        ];
        ns.with_extra_namespace(&enforced, async |restricted| {
            deploy_web(restricted).await?;
            let warnings = restricted.apply(&[LoadGenerator::manifest("client", 9000)]).await?;
            ensure!(!warnings.contains("PodSecurity"), "{warnings}");
            LoadGenerator::attach(restricted, "client").await?.ensure_no_failures().await.map(drop)
        })
        .await
    })
    .await
}

#[tokio::test]
async fn preserves_volumes_init_containers_and_probes() -> Result<()> {
    with_namespace("own", async |ns| {
        deploy_web(ns).await?;
        let mount = json!([{"name": "data", "mountPath": "/data"}]);
        let mut fetch = shell_container("fetch", "wget -q -O /data/response http://127.0.0.1:9000/");
        let mut check = shell_container("check", "grep -q ^web- /data/response");
        let mut helper = container("helper", &["sleep"]);
        helper["restartPolicy"] = json!("Always");
        let mut app = container("app", &["serve", "--port", "8080"]);
        app["readinessProbe"] = json!({"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 1});
        app["livenessProbe"] = json!({"tcpSocket": {"port": 8080}});
        for container in [&mut fetch, &mut check, &mut app] {
            container["volumeMounts"] = mount.clone();
        }
        let mut manifest = pod("own", &[]);
        manifest["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
        manifest["spec"]["initContainers"] = json!([fetch, helper, check]);
        manifest["spec"]["containers"] = json!([app]);
        ns.apply(&[with_injection_enabled(manifest.clone())]).await?;
        // Readiness proves that the init containers succeeded: one reached a backend through the sidecar, and
        // a later one read the response.
        let pod = ns.wait_for_pod_ready("own").await?;
        injected_sidecar(&pod)?;
        let actual = serde_json::to_value(&pod)?;
        ensure_json_contains(&actual["spec"]["containers"], &manifest["spec"]["containers"], "containers")?;
        ensure_json_contains(
            &json!(actual["spec"]["initContainers"].as_array().map(|all| &all[1..])),
            &manifest["spec"]["initContainers"],
            "initContainers",
        )?;
        ensure_json_contains(&json!([actual["spec"]["volumes"][0]]), &manifest["spec"]["volumes"], "volumes")
    })
    .await
}

/// Checks that every value in `expected` is present and equal in `actual`, and that no list has grown.
fn ensure_json_contains(actual: &Value, expected: &Value, path: &str) -> Result<()> {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected.iter().try_for_each(|(key, value)| {
            ensure_json_contains(actual.get(key).unwrap_or(&Value::Null), value, &format!("{path}.{key}"))
        }),
        (Value::Array(actual), Value::Array(expected)) if path.ends_with("volumeMounts") => {
            // The ServiceAccount admission plugin adds the token mount.
            ensure!(
                expected
                    .iter()
                    .all(|mount| actual.iter().any(|other| ensure_json_contains(other, mount, path).is_ok())),
                "{path}: {actual:?}"
            );
            Ok(())
        }
        (Value::Array(actual), Value::Array(expected)) => {
            ensure!(
                actual.len() == expected.len(),
                "{path} has {} entries, expected {}",
                actual.len(),
                expected.len()
            );
            actual.iter().zip(expected).enumerate().try_for_each(|(index, (actual, expected))| {
                ensure_json_contains(actual, expected, &format!("{path}[{index}]"))
            })
        }
        _ => {
            ensure!(actual == expected, "{path} is {actual}, expected {expected}");
            Ok(())
        }
    }
}

#[tokio::test]
async fn top_reports_traffic_as_json() -> Result<()> {
    with_namespace("top", async |ns| {
        deploy_web(ns).await?;
        LoadGenerator::start(ns, "client", 9000).await?.wait_for_requests(50).await?;
        let top = ["exec", "client", "-c", "sidecar", "--", "sidecar", "top", "--once", "-o", "json"];
        let output = ns.kubectl(&top, "").await?.require_success()?.stdout;
        let report: Value = serde_json::from_str(&output).with_context(|| format!("not JSON: {output}"))?;
        let listener = &report["listeners"][0];
        ensure!(listener["name"] == "web", "expected the policy's listener: {output}");
        ensure!(
            listener["requests"]["total"].as_u64() >= Some(50),
            "expected at least 50 requests: {output}"
        );
        let backends = listener["sites"][0]["backends"].as_array().map_or(0, Vec::len);
        ensure!(backends == 2, "expected two backends: {output}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn deletes_pod_with_inflight_requests() -> Result<()> {
    with_namespace("delete", async |ns| {
        deploy_web(ns).await?;
        LoadGenerator::start(ns, "client", 9000).await?.wait_for_requests(50).await?;
        ns.kubectl(&["delete", "pod", "client", "--timeout=30s"], "").await?.require_success()?;
        ns.wait_for_pod_deleted("client").await
    })
    .await
}

#[tokio::test]
async fn container_mode_injects_regular_container() -> Result<()> {
    with_namespace("ordinary", async |ns| {
        deploy_web(ns).await?;
        ns.apply(&[with_pod_annotation(
            LoadGenerator::manifest("client", 9000),
            "sidecar.io/mode",
            "Container",
        )])
        .await?;
        let load = LoadGenerator::attach(ns, "client").await?;
        let pod = ns.api::<Pod>().get("client").await?;
        let spec = pod.spec.context("pod has no spec")?;
        ensure!(spec.init_containers.is_none(), "expected no init containers");
        ensure!(spec.containers.len() == 2, "expected only the application and the sidecar");
        let backend_counts = load.wait_for_requests(200).await?;
        ensure!(backend_counts.len() == 2, "both backends should respond: {backend_counts:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn inbound_listener_serves_other_pods() -> Result<()> {
    with_namespace("inbound", async |ns| {
        let mut inbound = listener("inbound", 9080, &[json!({"addresses": ["127.0.0.1:8080"]})]);
        inbound["address"] = json!("0.0.0.0");
        ns.apply_policy(&policy("web", &[inbound])).await?;
        let mut front = service("front");
        front["spec"]["ports"] = json!([{"port": 80, "targetPort": 9080}]);
        ns.apply(&[front, with_injection_enabled(pod("front", &["serve", "--port", "8080"]))]).await?;
        ns.wait_for_pod_ready("front").await?;
        let mut client_job = job("ask", &["get", "http://front/"]);
        // Allow retries, because the Service's new endpoint reaches the node shortly after the pod is ready.
        client_job["spec"]["backoffLimit"] = json!(4);
        ns.apply(&[client_job]).await?;
        let jobs = ns.api::<Job>();
        eventually(JOB_TIMEOUT, "a pod without a sidecar gets a response", async || {
            Ok(jobs.get("ask").await?.status.and_then(|status| status.succeeded).filter(|count| *count == 1))
        })
        .await
        .map(drop)
    })
    .await
}
