//! `check -f`, `kubectl apply` and `check` say what a policy does to a running Deployment.

mod generated;
#[cfg(test)]
#[path = "../../../../src/controller/plan/tests/schema_edits.rs"]
mod schema_edits;

use std::fs;

use anyhow::{Result, ensure};
use crds::policy::SidecarPolicy;
use e2e::{CommandOutput, Namespace};
use serde_json::{Value, json};
use testkit::eventually;

use super::test_namespace;
use crate::support::{WAIT_TIMEOUT, create_service, wait_for_object};

const REJECTED: &str = "Deployment web: new pods would be rejected";

fn policy(name: &str, mut spec: Value) -> Value {
    if spec["podSelector"].is_null() {
        spec["podSelector"] = json!({"matchLabels": {"app": "web"}});
    }
    json!({"apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": name}, "spec": spec})
}

fn capture(service: &str) -> Value {
    json!({"name": service, "service": {"name": service, "port": 80}})
}

fn template() -> Value {
    json!({
        "metadata": {"labels": {"app": "web"}, "annotations": {"sidecar.io/inject": "true"}},
        "spec": {
            "containers": [{"name": "app", "image": "app", "ports": [{"containerPort": 8000}]}],
            "volumes": [{"name": "a", "emptyDir": {}}],
        },
    })
}

/// Returns a pod as the Deployment's ReplicaSet would create it.
fn replica(suffix: &str) -> Value {
    let mut pod = template();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    pod["metadata"]["name"] = json!(format!("web-5d8f-{suffix}"));
    pod["metadata"]["labels"]["pod-template-hash"] = json!("5d8f");
    pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-5d8f", "uid": "1", "controller": true}]);
    pod
}

/// Creates a namespace with the Service `backend`, the policy `web`, and the Deployment `web` with one pod.
async fn deploy(prefix: &str, spec: Value) -> Result<Namespace> {
    let ns = test_namespace(prefix).await?;
    create_service(&ns.cluster.client, &ns.name, "backend", ("http", 80)).await?;
    apply(&ns, &policy("web", spec)).await?;
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template()},
    });
    ns.apply(&[deployment, replica("first")]).await?;
    Ok(ns)
}

/// Applies a policy, and waits until the operator has seen it.
async fn apply(ns: &Namespace, policy: &Value) -> Result<SidecarPolicy> {
    ns.apply(std::slice::from_ref(policy)).await?;
    let name = policy["metadata"]["name"].as_str().unwrap_or_default();
    wait_for_object(
        &ns.cluster.client,
        &ns.name,
        name,
        "the policy is reconciled",
        |policy: &SidecarPolicy| {
            policy
                .status
                .as_ref()
                .is_some_and(|status| status.observed_generation == policy.metadata.generation)
        },
    )
    .await
}

pub(super) async fn check_file(ns: &Namespace, manifest: &Value, flags: &[&str]) -> Result<CommandOutput> {
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, manifest.to_string())?;
    let path = file.path().to_string_lossy();
    ns.cluster.plugin(&[&["check", "-n", &ns.name, "-f", &path], flags].concat()).await
}

/// Waits until a dry run of `verb` succeeds with a warning that contains `expected`.
async fn wait_for_warning(ns: &Namespace, verb: &str, manifest: &Value, expected: &str) -> Result<()> {
    eventually(WAIT_TIMEOUT, "kubectl prints the warning", async || {
        let output = ns.kubectl(&[verb, "--dry-run=server", "-f", "-"], &manifest.to_string()).await?;
        let warnings = output.require_success()?.stderr;
        ensure!(warnings.contains(expected), "no {expected:?} in {warnings:?}");
        Ok(Some(()))
    })
    .await
}

/// Requires `check -f` to fail with `expected`, and `kubectl apply` to warn with the same words.
async fn assert_predicted(ns: &Namespace, manifest: &Value, expected: &str) -> Result<()> {
    let CommandOutput { exit_code, stdout, .. } = check_file(ns, manifest, &[]).await?;
    ensure!(exit_code == Some(1) && stdout.contains(&format!("BAD   {expected}")), "{stdout}");
    wait_for_warning(ns, "apply", manifest, expected).await
}

/// Waits until the output of `check` contains all of `expected`.
async fn wait_for_check(ns: &Namespace, expected: &[&str]) -> Result<CommandOutput> {
    eventually(WAIT_TIMEOUT, "check reports the problem", async || {
        let output = ns.cluster.plugin(&["check", "-n", &ns.name]).await?;
        ensure!(expected.iter().all(|text| output.stdout.contains(text)), "{}", output.stdout);
        Ok(Some(output))
    })
    .await
}

#[tokio::test]
async fn first_route_without_catch_all_is_an_outage() -> Result<()> {
    let ns = &deploy("first-route", json!({"http": [capture("backend")]})).await?;
    let slow =
        json!({"name": "slow", "matches": [{"path": {"value": "/reports"}}], "timeouts": {"request": "60s"}});
    let mut edited = policy("web", json!({"http": [capture("backend")]}));
    edited["spec"]["http"][0]["routes"] = json!([slow]);
    assert_predicted(ns, &edited, "Deployment web: listener backend loses its catch-all route").await?;

    edited["spec"]["http"][0]["routes"] = json!([slow, {"name": "default"}]);
    let output = check_file(ns, &edited, &[]).await?.require_success()?.stdout;
    ensure!(output.contains("applies at once: http listener backend (routes)"), "{output}");
    ensure!(!output.contains("needs a restart"), "{output}");
    Ok(())
}

#[tokio::test]
async fn edit_that_blocks_new_pods_names_the_workload() -> Result<()> {
    let ns = &deploy("blocked", json!({"kv": {}})).await?;
    wait_for_warning(ns, "delete", &policy("web", json!({})), REJECTED).await?;
    let mounts = json!({"volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    for spec in [
        json!({"kv": {"snapshot": {"mountPath": "/data"}}, "injection": mounts}),
        json!({"kv": {}, "podSelector": {"matchLabels": {"app": "other"}}}),
    ] {
        let edited = policy("web", spec);
        assert_predicted(ns, &edited, REJECTED).await?;
        apply(ns, &edited).await?;
        ns.kubectl(&["create", "--dry-run=server", "-f", "-"], &replica("next").to_string())
            .await?
            .require_failure()?;
        let CommandOutput { exit_code, stdout, .. } = wait_for_check(ns, &["web cannot create pods"]).await?;
        ensure!(exit_code == Some(1) && !stdout.contains("Restart the pods"), "{stdout}");
    }
    Ok(())
}

#[tokio::test]
async fn renamed_policy_is_not_restarted_into_an_empty_store() -> Result<()> {
    let ns = &deploy("renamed", json!({"kv": {}})).await?;
    let loss =
        "Deployment web: new pods would join store shop, so a restart would lose the data of store web";
    assert_predicted(ns, &policy("shop", json!({"kv": {}, "priority": 1})), loss).await?;

    apply(ns, &policy("shop", json!({"kv": {}}))).await?;
    wait_for_warning(ns, "delete", &policy("web", json!({})), loss).await?;
    ns.kubectl(&["delete", "sidecarpolicy", "web"], "").await?.require_success()?;
    let expected =
        ["would lose the data of store web", "`kv.name: web`", "kv export", "1 of its pods have an outdated"];
    let output = wait_for_check(ns, &expected).await?.stdout;
    ensure!(!output.contains("Restart the pods"), "{output}");
    Ok(())
}

#[tokio::test]
async fn check_names_pod_created_just_before_its_policy_changed() -> Result<()> {
    let ns = &deploy("early-pod", json!({"kv": {}})).await?;
    let edited = policy("web", json!({"kv": {}, "http": [capture("backend")]}));
    wait_for_warning(ns, "apply", &edited, "Deployment web: needs a restart: what is captured").await?;
    // One command applies both, in the order of Helm and Kustomize.
    ns.apply(&[replica("early"), edited]).await?;
    wait_for_check(
        ns,
        &["was created just before the policy changed", "Restart the pods", "sidecar.io/policy"],
    )
    .await
    .map(drop)
}

#[tokio::test]
async fn cluster_policy_is_predicted_in_the_namespaces_that_it_selects() -> Result<()> {
    let ns = &deploy("cluster-edit", json!({"kv": {}})).await?;
    let listener = json!({"name": "db", "port": 8000, "backends": [{"addresses": ["10.9.0.1:5432"]}]});
    let selector = json!({"matchLabels": {"kubernetes.io/metadata.name": ns.name}});
    let mut shared =
        policy("predicted", json!({"combine": true, "tcp": [listener], "namespaceSelector": selector}));
    shared["kind"] = json!("ClusterSidecarPolicy");
    let CommandOutput { exit_code, stdout, .. } = check_file(ns, &shared, &[]).await?;
    ensure!(exit_code == Some(1) && stdout.matches("would be rejected").count() == 1, "{stdout}");
    wait_for_warning(ns, "apply", &shared, "web: new pods would be rejected").await
}

#[tokio::test]
async fn kubectl_warns_about_removed_rule() -> Result<()> {
    let mesh = json!({"mode": "Strict", "default": "Deny", "allow": [{"to": ["default"], "from": ["shop/front"], "ports": [8000]}]});
    let ns = &deploy("revoked", json!({"mesh": mesh})).await?;
    let edited = policy("web", json!({"mesh": {"mode": "Strict", "default": "Deny"}}));
    let warning = "Deployment web: the mesh would deny calls that it now admits, such as from shop/front";
    wait_for_warning(ns, "apply", &edited, warning).await
}

#[tokio::test]
async fn pods_of_namespace_that_opted_out_are_not_said_to_be_rejected() -> Result<()> {
    let ns = &test_namespace("opted-out").await?;
    ns.enable_injection().await?;
    let store = policy("web", json!({"kv": {}}));
    apply(ns, &store).await?;
    let mut pod = replica("first");
    pod["metadata"]["annotations"] = json!({});
    eventually(WAIT_TIMEOUT, "the namespace opts in", async || {
        let created =
            ns.kubectl(&["create", "--dry-run=server", "-o", "json", "-f", "-"], &pod.to_string()).await?;
        Ok(created.stdout.contains("injected-policy").then_some(()))
    })
    .await?;
    ns.apply(&[pod]).await?;
    ns.kubectl(&["label", "namespace", &ns.name, "sidecar.io/inject-"], "").await?.require_success()?;
    wait_for_warning(ns, "delete", &store, "new pods would start without a sidecar: they do not opt in").await
}

#[tokio::test]
async fn pinned_version_needs_no_pods() -> Result<()> {
    let ns = &test_namespace("pinned").await?;
    let mut template = template();
    template["metadata"]["annotations"]["sidecar.io/policy"] = json!("v1");
    let spec = json!({"replicas": 0, "selector": {"matchLabels": {"app": "web"}}, "template": template});
    ns.apply(&[
        json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "web-1"}, "spec": spec}),
    ])
    .await?;
    for name in ["v1", "v2"] {
        apply(ns, &policy(name, json!({"kv": {}, "podSelector": {"matchLabels": {"pinned": "only"}}})))
            .await?;
        ns.wait_for_condition(name, "Effective", "False").await?;
    }
    let output = wait_for_check(ns, &["/v2 needs attention"]).await?.stdout;
    ensure!(!output.contains("/v1 needs attention"), "{output}");
    Ok(())
}

#[tokio::test]
async fn workload_is_explained_with_its_captured_names() -> Result<()> {
    let ns = &deploy("explained", json!({"http": [capture("backend")]})).await?;
    let output = ns.cluster.plugin(&["explain", "deploy/web", "-n", &ns.name]).await?.stdout;
    ensure!(output.contains(&format!("captured:   backend.{}.svc.cluster.local:80", ns.name)), "{output}");
    Ok(())
}
