//! Which pods the webhook changes, and how it reports its decision.

use anyhow::{Context, Result, ensure};
use crds::names::{self, annotations};
use e2e::Namespace;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use serde_json::{Value, json};
use testkit::{
    eventually,
    manifests::{pod, with_injection_enabled, with_pod_annotation},
};

use super::{test_namespace, web_policy};
use crate::support::WAIT_TIMEOUT;

/// Returns the pod as the API server would store it, without the fields that differ between creations.
async fn dry_run_create(ns: &Namespace, namespace: &str, pod: &Value) -> Result<String> {
    let create = ["-n", namespace, "create", "--dry-run=server", "-o", "json", "-f", "-"];
    let output = ns.cluster.kubectl(&create, &pod.to_string()).await?.require_success()?;
    let mut created: Value = serde_json::from_str(&output.stdout)?;
    let metadata = created["metadata"].as_object_mut().context("the pod has no metadata")?;
    for field in ["uid", "creationTimestamp", "namespace", "managedFields"] {
        metadata.remove(field);
    }
    Ok(created.to_string())
}

#[tokio::test]
async fn injects_pod_with_controllers_config() -> Result<()> {
    let ns = &test_namespace("injected").await?;
    ns.apply_policy(&web_policy()).await?;
    ns.apply(&[with_injection_enabled(pod("client", &["sleep"]))]).await?;
    let stored = ns.api::<Pod>().get("client").await?;
    testkit::injected_sidecar(&stored)?;

    let config_map = ns.api::<ConfigMap>().get(&names::policy_object_name("web")).await?;
    let config = config_map.data.and_then(|mut data| data.remove(names::CONFIG_KEY));
    ensure!(config.context("no configuration")?.contains("10.9.0.1:9000"));
    let volumes = serde_json::to_string(&stored.spec.and_then(|spec| spec.volumes))?;
    ensure!(
        volumes.contains(&names::policy_object_name("web")),
        "the pod does not mount the ConfigMap: {volumes}"
    );

    eventually(WAIT_TIMEOUT, "the policy counts the pod", async || {
        let table =
            ns.kubectl(&["get", "sidecarpolicy", "web", "--no-headers"], "").await?.require_success()?.stdout;
        Ok((table.split_whitespace().nth(2) == Some("1")).then_some(()))
    })
    .await
}

#[tokio::test]
async fn leaves_other_pods_unchanged() -> Result<()> {
    let ns = &test_namespace("identical").await?;
    ns.apply_policy(&web_policy()).await?;
    let mut plain = pod("plain", &["sleep"]);
    // Otherwise the token volume would get a random name.
    plain["spec"]["automountServiceAccountToken"] = json!(false);
    let pods = [
        plain.clone(),
        with_pod_annotation(plain.clone(), "team", "data"),
        with_pod_annotation(plain, annotations::INJECT, "false"),
    ];
    for pod in &pods {
        // The webhook excludes kube-system.
        let with_webhook = dry_run_create(ns, &ns.name, pod).await?;
        let without_webhook = dry_run_create(ns, "kube-system", pod).await?;
        ensure!(
            with_webhook == without_webhook,
            "changed: {with_webhook}\nwithout a webhook: {without_webhook}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn rejects_annotation_typo() -> Result<()> {
    let ns = &test_namespace("typo").await?;
    ns.apply_policy(&web_policy()).await?;
    let rejection = ns
        .try_apply(&[with_pod_annotation(pod("typo", &["sleep"]), annotations::INJECT, "yes")])
        .await?
        .require_failure()?;
    for part in [annotations::INJECT, "yes", "\"true\"", "\"false\""] {
        let plain = rejection.replace('\\', "");
        ensure!(plain.contains(part), "the rejection should name {part}: {rejection}");
    }
    Ok(())
}

#[tokio::test]
async fn explains_why_no_policy_matches() -> Result<()> {
    let ns = &test_namespace("unmatched").await?;
    let mut other = web_policy();
    other["metadata"]["name"] = json!("for-others");
    other["spec"]["podSelector"] = json!({"matchLabels": {"team": "others"}});
    ns.apply_policy(&other).await?;
    let rejection =
        ns.try_apply(&[with_injection_enabled(pod("lonely", &["sleep"]))]).await?.require_failure()?;
    ensure!(rejection.contains("for-others"), "the rejection should name the policy: {rejection}");
    ensure!(rejection.contains("team=others"), "the rejection should explain the mismatch: {rejection}");
    Ok(())
}

#[tokio::test]
async fn records_decision_in_audit_log() -> Result<()> {
    let ns = &test_namespace("audited").await?;
    ns.apply_policy(&web_policy()).await?;
    ns.apply(&[with_injection_enabled(pod("audited", &["sleep"]))]).await?;
    let recorded = ns.audit_annotations("audited").await?;
    let decision =
        recorded.iter().find(|(key, _)| key.starts_with("inject.sidecar.io/") && key.contains("decision"));
    let (_, decision) = decision.with_context(|| format!("no decision in {recorded:?}"))?;
    ensure!(decision.contains("web"), "the decision should name the policy: {decision}");
    Ok(())
}
