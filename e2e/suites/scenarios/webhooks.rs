//! Third-party webhooks that run before or after the operator's.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use e2e::{LoadGenerator, Namespace, Operator, with_namespace};
use k8s_openapi::api::{
    admissionregistration::v1::MutatingWebhookConfiguration,
    core::v1::{EnvVar, Pod},
};
use kube::{Api, ResourceExt, api::DeleteParams};
use serde_json::json;
use testkit::{
    eventually, injected_sidecar,
    manifests::{backends, container, deployment, listener, pod_spec, policy, service_backend},
};

/// Pods with this label are sent to the third-party webhook.
const WEBHOOK_LABEL: &str = "e2e-late-webhook";

/// When the third-party webhook runs relative to the operator's. Webhooks are called in order of
/// configuration name.
#[derive(Clone, Copy, PartialEq)]
enum WebhookOrder {
    Before,
    /// Also reinvoked after the operator's webhook, so it always makes the last change.
    After,
}

/// Runs `body` with `workload webhook` deployed in this namespace in the given mode.
async fn with_webhook(
    ns: &Namespace,
    mode: &str,
    order: WebhookOrder,
    body: impl AsyncFnOnce() -> Result<()>,
) -> Result<()> {
    let host = format!("late.{}.svc", ns.name);
    let certified = rcgen::generate_simple_self_signed([host])?;
    let certificate = certified.cert.pem();
    let key = certified.signing_key.serialize_pem();
    let mut server = container("app", &["webhook", "--mode", mode, "--certificate-dir", "/tls"]);
    server["volumeMounts"] = json!([{"name": "tls", "mountPath": "/tls"}]);
    server["readinessProbe"] = json!({"tcpSocket": {"port": 8443}, "periodSeconds": 1});
    let mut spec = pod_spec(&[server]);
    spec["volumes"] = json!([{"name": "tls", "secret": {"secretName": "late"}}]);
    let (prefix, reinvocation) =
        if order == WebhookOrder::After { ("zz", "IfNeeded") } else { ("aa", "Never") };
    let name = format!("{prefix}-{}", ns.name);
    ensure!(
        (name.as_str() > Operator::NAME) == (order == WebhookOrder::After),
        "{name} does not sort in the intended order"
    );
    let webhook = json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": name},
        "webhooks": [{
            "name": "late.example.com",
            "clientConfig": {
                "service": {"name": "late", "namespace": ns.name, "port": 443},
                "caBundle": BASE64_STANDARD.encode(&certificate),
            },
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "failurePolicy": "Fail",
            "reinvocationPolicy": reinvocation,
            "timeoutSeconds": 5,
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": ns.name}},
            "objectSelector": {"matchLabels": {WEBHOOK_LABEL: mode}},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
        }],
    });
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "late"}, "stringData": {"tls.crt": certificate, "tls.key": key}});
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "late"},
        "spec": {"selector": {"app": "late"}, "ports": [{"port": 443, "targetPort": 8443}]},
    });
    ns.apply(&[secret, service, deployment("late", 1, spec), webhook]).await?;
    ns.wait_for_rollout("late").await?;
    let result = body().await;
    let configurations: Api<MutatingWebhookConfiguration> = Api::all(ns.cluster.client.clone());
    configurations.delete(&name, &DeleteParams::default()).await?;
    result
}

async fn deploy_web(ns: &Namespace) -> Result<()> {
    ns.apply(&backends("web", 2, &[])).await?;
    ns.apply_policy(&policy("web", &[listener("web", 9000, &[service_backend("web")])])).await?;
    ns.wait_for_rollout("web").await.map(drop)
}

fn labeled_client(mode: &str) -> serde_json::Value {
    let mut client = LoadGenerator::manifest("client", 9000);
    client["metadata"]["labels"][WEBHOOK_LABEL] = json!(mode);
    client
}

/// Applies the client pod, retrying until the API server can reach the third-party webhook's new Service.
async fn apply_when_webhook_ready(ns: &Namespace, mode: &str) -> Result<e2e::CommandOutput> {
    eventually(Duration::from_secs(30), "the third-party webhook responds", async || {
        let output = ns.try_apply(&[labeled_client(mode)]).await?;
        Ok((!output.stderr.contains("failed calling webhook")).then_some(output))
    })
    .await
}

#[tokio::test]
async fn injection_survives_later_webhook() -> Result<()> {
    with_namespace("late", async |ns| {
        deploy_web(ns).await?;
        with_webhook(ns, "change", WebhookOrder::After, async || {
            apply_when_webhook_ready(ns, "change").await?.require_success()?;
            let pod = ns.api::<Pod>().get("client").await?;
            let has_late_env =
                |env: &Option<Vec<EnvVar>>| env.iter().flatten().any(|variable| variable.name == "LATE");
            ensure!(
                pod.labels().get("late").is_some_and(|value| value == "true"),
                "the later webhook did not mutate the pod"
            );
            ensure!(
                has_late_env(&injected_sidecar(&pod)?.env),
                "the variable that the later webhook added to the sidecar is missing"
            );
            let spec = pod.spec.context("pod has no spec")?;
            let names: Vec<&str> = spec.containers.iter().map(|container| container.name.as_str()).collect();
            ensure!(names == ["app", "late"], "the containers are {names:?}");
            LoadGenerator::attach(ns, "client").await?.ensure_no_failures().await.map(drop)
        })
        .await
    })
    .await
}

#[tokio::test]
async fn coexists_with_service_mesh() -> Result<()> {
    for order in [WebhookOrder::Before, WebhookOrder::After] {
        with_namespace("mesh", async |ns| {
            deploy_web(ns).await?;
            with_webhook(ns, "mesh", order, async || {
                apply_when_webhook_ready(ns, "mesh").await?.require_success()?;
                let pod = ns.wait_for_pod_ready("client").await?;
                let spec = pod.spec.clone().context("pod has no spec")?;
                let names: Vec<String> =
                    spec.init_containers.into_iter().flatten().map(|container| container.name).collect();
                let expected = if order == WebhookOrder::Before {
                    ["sidecar", "mesh-proxy"]
                } else {
                    ["mesh-proxy", "sidecar"]
                };
                ensure!(names == expected, "the containers start in the order {names:?}");
                LoadGenerator::attach(ns, "client").await?.ensure_no_failures().await?;
                ensure!(testkit::sidecar_restarts(&pod) == 0, "the sidecar was restarted");
                Ok(())
            })
            .await
        })
        .await?;
    }
    Ok(())
}
